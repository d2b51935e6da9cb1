"""The union of the stored scores of several folders. A method that two have gets one row if it reproduced."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import fmean
from typing import Any

from oasis.benchmark.experiment.record import RecordedRow
from oasis.benchmark.joining.reproduction import MethodRun, ScoreFile, compare
from oasis.benchmark.joining.sources import Source
from oasis.core.files.tables import Score
from oasis.core.pages.html import file_name
from oasis.data.cards.methods import MethodCard


@dataclass
class JoinedRow:
    """A row of the joined tables, with its card, its first folder, and the scores of all folders."""

    row: RecordedRow
    card: MethodCard
    source: Source
    run: MethodRun


@dataclass
class Union:
    """The rows of some folders by their names, and a sentence on each method that two of them have."""

    rows: dict[str, JoinedRow] = field(default_factory=dict)
    verdicts: list[str] = field(default_factory=list)

    def add(self, source: Source) -> None:
        """Add the rows of a folder, and fill its `names`."""
        main = source.selection.chosen(source.selection.request.tables.main.methods, "tables.main")[0]
        for row in (row for row in source.selection.rows if source.files.get(row.name)):
            card, run = source.cards[row.name], source.run_of(row)
            if joined := self._row_that_it_reproduces(source, card, run):
                joined.run = joined.run._replace(files=[*joined.run.files, *run.files])
                joined.row = replace(joined.row, is_shown=joined.row.is_shown or row in main)
            else:
                card = self._distinct(card, source.label)
                own = replace(row, name=card.name, title=card.title, is_shown=row in main)
                joined = self.rows[card.name] = JoinedRow(own, card, source, run)
            source.names[row.name] = joined.card.name
        for joined in (joined for joined in self.rows.values() if joined.source is source):
            group, control_of = (source.names.get(name, "") for name in (joined.row.group, joined.row.control_of))
            joined.row = replace(joined.row, group=group, control_of=control_of)

    def _row_that_it_reproduces(self, source: Source, card: MethodCard, run: MethodRun) -> JoinedRow | None:
        """Compare a method with those of earlier folders that have its name or title, and then its identity."""

        def is_namesake(joined: JoinedRow) -> bool:
            return joined.card.name.casefold() == card.name.casefold() or joined.card.title == card.title

        others = (joined for name, joined in self.rows.items() if name not in source.names.values())
        for joined in sorted(others, key=is_namesake, reverse=True):
            if is_namesake(joined) or joined.run.identities & run.identities:
                verdict = compare(joined.run, run)
                pair = f"{joined.card.title} of {joined.source.label} and {card.title} of {source.label}"
                self.verdicts.append(f"{pair}: {verdict.text}")
                if verdict.is_same:
                    return joined
        return None

    def _distinct(self, card: MethodCard, label: str) -> MethodCard:
        names, titles = set(map(str.casefold, self.rows)), {joined.card.title for joined in self.rows.values()}
        while card.name.casefold() in names or card.title in titles:
            card = replace(card, name=file_name(f"{card.name}-{label}"), title=f"{card.title} ({label})")
        return card


def without_repeats(files: Sequence[ScoreFile]) -> list[ScoreFile]:
    """Return each file of a method with only the rows that count: the first of their key that has a value."""
    chosen: dict[tuple[type, str, str, str], Score] = {}
    for row in sorted((row for file in files for row in file.rows), key=lambda row: row.value is None):
        chosen.setdefault((type(row), row.dataset, row.measure, row.clip), row)
    kept = set(map(id, chosen.values()))
    return [file._replace(rows=[row for row in file.rows if id(row) in kept]) for file in files]


def merged(files: Iterable[ScoreFile], method: str) -> list[ScoreFile]:
    """Return one file of a method for each dataset and folder, as a single run would have written it."""
    groups = defaultdict[tuple[str, str], list[ScoreFile]](list)
    for file in (file for file in files if file.rows):
        groups[file.folder, file.fingerprint["dataset"]].append(file)
    return [
        parts[0]._replace(
            rows=[replace(row, method=method) for part in parts for row in part.rows],
            fingerprint=_merged_fingerprint(parts) | {"method": method},
        )
        for parts in groups.values()
    ]


def _merged_fingerprint(parts: Sequence[ScoreFile]) -> dict[str, Any]:
    """Return the first fingerprint with the clips, the metrics and the warnings of all."""
    fingerprint = dict(parts[0].fingerprint)
    if len(parts) == 1:
        return fingerprint
    for name, value in (item for part in parts[1:] for item in part.fingerprint.items()):
        if isinstance(value, Mapping):
            fingerprint[name] = {**value, **fingerprint.get(name, {})}
    fingerprint["clips"] = list(dict.fromkeys(row.clip for part in parts for row in part.rows))
    stated = [part.conditions for part in parts]
    frames = [sum({row.clip: row.frames for row in part.rows}.values()) for part in parts]

    def mean(values: Sequence[Any]) -> float | None:
        return None if None in values or not any(frames) else fmean(values, frames)

    return replace(
        stated[0],
        part=max((one.part for one in stated), key=len),
        warnings=tuple(dict.fromkeys(text for one in stated for text in one.warnings)),
        caveats=tuple(dict.fromkeys(text for one in stated for text in one.caveats)),
        seconds=mean([one.seconds for one in stated]),
        computed=mean([one.computed for one in stated]),
        material=stated[0].material if len({one.material for one in stated}) == 1 else "",
    ).added_to(fingerprint)
