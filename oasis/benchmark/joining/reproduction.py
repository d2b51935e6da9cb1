"""Whether two runs of a method gave the same scores, and what differs between them if not."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from oasis.benchmark.leaderboard import columns, datasets
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.core.files.tables import Score
from oasis.core.runs.formatting import counted, list_names
from oasis.score import registry


class ScoreFile(NamedTuple):
    """The rows of one method on one dataset, and their fingerprint. `folder` is its place in results/."""

    folder: str
    kind: type[Score]
    rows: Sequence[Score]
    fingerprint: dict[str, Any]

    @property
    def conditions(self) -> Conditions:
        """The conditions that its fingerprint states."""
        return Conditions.of_fingerprint(self.fingerprint, self.folder)


class MethodRun(NamedTuple):
    """A method in one run: its score files, and the hashes of `RecordedRow.origins`.

    One that `is_supplied` is a folder of finished outputs.
    """

    files: Sequence[ScoreFile]
    origins: Mapping[str, str]
    is_supplied: bool = False

    @property
    def identities(self) -> set[str]:
        """The hashes of the method, or of the outputs that the user supplied."""
        return {file.conditions.made_by.partition(" ")[0] for file in self.files} - {""}

    @property
    def outputs(self) -> dict[tuple[str, str], str]:
        """The hashes of its outputs, by dataset and clip."""
        return {(row.dataset, row.clip): row.output_sha256 for row, _ in self.scores().values() if row.output_sha256}

    def scores(self) -> dict[tuple[str, str, str], tuple[Score, dict[str, Any]]]:
        """Return its exact scores with their fingerprints, by dataset, metric and clip."""
        exact = ((row, file.fingerprint) for file in self.files if file.kind is Score for row in file.rows)
        return {(row.dataset, row.measure, row.clip): (row, stated) for row, stated in exact if row.value is not None}


class Verdict(NamedTuple):
    """Whether two runs may share a row of the tables, and a sentence on why."""

    is_same: bool
    text: str


def compare(first: MethodRun, second: MethodRun) -> Verdict:
    """Compare the scores that two runs share. They reproduce if each differs by less than half of its last digit."""
    ours, theirs = first.scores(), second.scores()
    shared = sorted(ours.keys() & theirs.keys())
    if not shared:
        return _without_shared_scores(first, second)

    def excess(key: tuple[str, str, str]) -> float:
        one, other = ours[key][0].value or 0.0, theirs[key][0].value or 0.0
        return 0.0 if one == other else abs(one - other) * 10 ** columns.reported_decimals(registry.find(key[1]))

    pairs = [(ours[key], theirs[key]) for key in shared]
    has_other_data = any(_data_of(*one) != _data_of(*other) for one, other in pairs if _have_data(one, other))
    dataset, metric, clip = worst = max(shared, key=excess)
    if excess(worst) < 0.5 and not has_other_data:
        return Verdict(True, f"reproduced in {counted(len(shared), 'score')}")
    values = " against ".join(f"{run[worst][0].value:.{registry.find(metric).digits}f}" for run in (ours, theirs))
    where = f"{registry.find(metric).title} of {clip} in {datasets.title(dataset)} is {values}"
    causes = [*(["the data"] if has_other_data else []), *_other_origins(first, second), *_other_scoring(pairs)]
    if causes:
        return Verdict(False, f"NOT reproduced: {where}. What differs: {'; '.join(dict.fromkeys(causes))}")
    if any(one[0].output_sha256 != other[0].output_sha256 for one, other in pairs):
        known = (
            "the same weights, code and packages" if first.origins and second.origins else "no record of their origin"
        )
        return Verdict(False, f"NOT reproduced: {where}. The outputs differ, with the same data and {known}")
    return Verdict(False, f"NOT reproduced: {where}. The outputs are the same, but were aligned or scored otherwise")


def _without_shared_scores(first: MethodRun, second: MethodRun) -> Verdict:
    """Judge by the outputs of shared clips, or else by the methods. Finished outputs have nothing but their name."""
    ours, theirs = first.outputs, second.outputs
    if first.identities & second.identities:
        return Verdict(True, "no score to compare; it is the same method")
    if clips := ours.keys() & theirs.keys():
        is_same = all(ours[clip] == theirs[clip] for clip in clips)
        return Verdict(is_same, f"no score to compare; the outputs {'are the same' if is_same else 'differ'}")
    if first.is_supplied and second.is_supplied:
        return Verdict(True, "no clip to compare; finished outputs of one name are taken for one method")
    return Verdict(False, "no score to compare; it is not known to be the same method")


_Scored = tuple[Score, dict[str, Any]]


def _data_of(row: Score, fingerprint: Mapping[str, Any]) -> tuple[str, str]:
    return row.reference_sha256, (fingerprint.get("lq_sha256") or {}).get(row.clip, "")


def _have_data(one: _Scored, other: _Scored) -> bool:
    """Return whether both have recorded the same parts of their data."""
    return list(map(bool, _data_of(*one))) == list(map(bool, _data_of(*other)))


def _other_origins(first: MethodRun, second: MethodRun) -> Iterator[str]:
    if first.origins and second.origins:
        kinds = sorted(first.origins.keys() | second.origins.keys())
        yield from (f"the method's {kind}" for kind in kinds if first.origins.get(kind) != second.origins.get(kind))


def _other_scoring(pairs: Sequence[tuple[_Scored, _Scored]]) -> Iterator[str]:
    """Yield what differs in the software that ran and scored a method."""
    for (one, ours), (other, theirs) in pairs:
        if one.version != other.version:
            yield f"the code of {one.measure}"
        weights = ours.get("weights", {}), theirs.get("weights", {})
        if any(weights[0].get(name) != weights[1].get(name) for name in registry.find(one.measure).weights):
            yield f"the weights of {one.measure}"
        if ours.get("own", {}).get(one.measure) != theirs.get("own", {}).get(one.measure):
            yield f"the code of {one.measure}"
        here, there = ours.get("environment", {}), theirs.get("environment", {})
        if here.get("source_sha256") != there.get("source_sha256"):
            yield f"the code of OASIS ({here.get('oasis')} against {there.get('oasis')})"
        packages = here.get("packages", {}), there.get("packages", {})
        if names := [name for name in packages[0] if packages[0][name] != packages[1].get(name)]:
            versions = [f"{name} {packages[0][name]} against {packages[1].get(name)}" for name in names]
            yield f"the packages ({list_names(versions)})"
        if here.get("device") != there.get("device"):
            yield f"the device ({here.get('device')} against {there.get('device')})"
