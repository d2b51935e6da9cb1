"""Export scores as a Hugging Face model index and as a leaderboard submission."""

import re
from pathlib import Path
from typing import Any

import yaml

import oasis
from oasis.core import files
from oasis.core.files import tables
from oasis.core.files.tables import Score
from oasis.data import cards
from oasis.data.cards.dataset import DatasetCard
from oasis.score import registry
from oasis.score.execution import ScoreOutcome
from oasis.score.request import Plan
from oasis.score.summary import MetricMean

MODEL_INDEX = "model-index.yaml"
LEADERBOARD = "leaderboard"
"""The folder whose content is copied into reports/ for a pull request."""
_HEADER = "# Written by `oasis score`"


def write_results(plan: Plan, outcome: ScoreOutcome, folder: Path) -> tuple[Path, ...]:
    """Write the metrics that have a value for every clip in both forms; return what was written.

    The leaderboard takes whole test sets that have a card in `oasis datasets list`, and no custom metrics.
    """
    means = [mean for mean in outcome.means if mean.mean is not None]
    written = []
    if means and _may_write(folder / MODEL_INDEX):
        text = yaml.safe_dump({"model-index": [model_index(plan, means)]}, sort_keys=False, allow_unicode=True)
        files.write_text(folder / MODEL_INDEX, f"{_HEADER}, for the metadata of a model's README.md.\n{text}")
        written.append(folder / MODEL_INDEX)
    ranked = {mean.measure for mean in means if not registry.find_custom(mean.measure)}
    if ranked and plan.clips == "all" and _is_known_dataset(plan.card):
        _write_contribution(plan, outcome.paths[0], ranked, folder)
        written.append(folder / LEADERBOARD)
    return tuple(written)


def remove_results(folder: Path) -> None:
    """Remove the results that `write_results` wrote earlier, but keep the user-edited method card."""
    if _may_write(folder / MODEL_INDEX):
        (folder / MODEL_INDEX).unlink(missing_ok=True)
    try:
        fingerprint, _ = tables.read_texts(folder / "scores.csv", Score)
    except (OSError, ValueError):
        return
    _contributed_scores(folder, str(fingerprint.get("method")), str(fingerprint.get("dataset"))).unlink(missing_ok=True)


def model_index(plan: Plan, means: list[MetricMean]) -> dict[str, Any]:
    """Return an entry of `model-index`, as huggingface/hub-docs specifies it in modelcard.md.

    Deviations from the standard protocol are added to the dataset's name, which the model page displays.
    """
    deviations = []
    if plan.clips != "all":
        deviations.append(f"{plan.clips} clips")
    if plan.jobs[0].policy != "none":
        deviations.append(f"aligned by {plan.jobs[0].policy}")
    if plan.jobs[0].opencv:
        deviations.append("read by OpenCV")
    if plan.mean == "frames":
        deviations.append("mean over all frames")
    result = {
        "task": {"type": "video-to-video", "name": "Video Super-Resolution"},
        "dataset": {"type": _slug(plan.card.name), "name": ", ".join([plan.card.title, *deviations])},
        "metrics": [_metric(mean) for mean in means],
    }
    return {"name": plan.method, "results": [result]}


def _metric(mean: MetricMean) -> dict[str, Any]:
    metric = registry.find(mean.measure)
    family, _, protocol = mean.measure.partition("@")
    return {
        "type": family,
        "value": float(mean.format()),
        "name": f"{metric.label or family} ({protocol})",
        "config": protocol,
        "args": {"clips": mean.n_ok, "version": metric.version, "oasis": oasis.__version__},
    }


def _is_known_dataset(card: DatasetCard) -> bool:
    try:
        return card.task != "own" and cards.load(card.name) == card
    except (OSError, ValueError):  # a user's own dataset
        return False


def _write_contribution(plan: Plan, scores: Path, ranked: set[str], folder: Path) -> None:
    rows, fingerprint = tables.read_rows(scores, Score)
    fingerprint.pop("own", None)
    fingerprint["measures"] = {name: version for name, version in fingerprint["measures"].items() if name in ranked}
    path = _contributed_scores(folder, plan.method, plan.card.name)
    path.parent.mkdir(parents=True, exist_ok=True)
    tables.write_rows(path, Score, [row for row in rows if row.measure in ranked], fingerprint)
    card = folder / LEADERBOARD / "methods" / f"{_slug(plan.method)}.yaml"
    if not card.exists():
        card.parent.mkdir(exist_ok=True)
        files.write_text(card, _method_card(plan.method))


def _contributed_scores(folder: Path, method: str, dataset: str) -> Path:
    return folder / LEADERBOARD / "results" / "others" / f"{_slug(method)}-{_slug(dataset)}.csv"


def _method_card(method: str) -> str:
    """Return a method card template with only the name filled in."""
    names = yaml.safe_dump({"name": method, "title": method}, allow_unicode=True)
    return (
        f"{_HEADER}: fill in what you know.\n{names}"
        'venue: ""  # such as CVPR 2026\n'
        'link: ""  # https://...\n'
        "parameters: null  # their number\n"
        "kind: published\n"
        "ran_by: not stated  # the program and its version, the machine, and who ran it\n"
        'note: ""\n'
    )


def _may_write(path: Path) -> bool:
    """Return whether there is no such file, or one that `write_results` wrote."""
    return not path.exists() or (path.is_file() and path.read_bytes().startswith(_HEADER.encode()))


def _slug(name: str) -> str:
    """Return a name as part of a file's name, or of an identifier on Hugging Face."""
    return re.sub(r"[^A-Za-z0-9_.-]+", "-", name).strip("-.") or "unnamed"
