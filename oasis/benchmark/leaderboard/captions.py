"""What tables say about their scores. Exact and sampled tables get the same warnings from the same rows."""

import re
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence

import pandas as pd

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import FRAGMENT, REPORTED, BoardTable, Column, legend
from oasis.benchmark.leaderboard.columns import WON_BY_BLUR, family
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED
from oasis.score import bit_depth, undefined_frames

ALL_DATASETS = "All datasets"
IS_MISSING = " is missing "
MAX_CLIPS = 3
MAX_REASON_LENGTH = 250
_ALIGNMENTS = {
    "as-is": "Shifts and colour changes were not corrected (--align as-is)",
    "unregistered": "Alignment with the input was not checked",
    "common": "Scored on the pixels and frames that the outputs have in common (--align common)",
}
_FINDINGS = {
    "tuned on crops of Vid4": "tuned on crops of Vid4",
    "was profiled on clips of the same names": "routing profiled on clips of the same names",
    "was profiled on": "routing profiled on the test clips",
    "drifts from its input on": "drifts from its input",
    "equals the ground truth on": "equals the ground truth",
    "lacks frames of": "lacks some frames",
    "would mix two versions": "changed during the run",
}
"""Parts of the warnings that concern a single method, and what a caption says for each."""


def finding_in(warning: str) -> str:
    """Return the few words for a warning about a method, or "" for any other."""
    return next((brief for part, brief in _FINDINGS.items() if part in warning), "")


def shortened(warning: str) -> str:
    """Return a warning in a few words, to follow the title of its method."""
    text = finding_in(warning) or textwrap.shorten(re.sub(r" \(--.*?\)", "", warning), 80, placeholder=" ...")
    return re.sub(r"^[A-Z](?=[a-z])", lambda match: match[0].lower(), text)


def failing_methods(scores: pd.DataFrame) -> set[str]:
    """Return the methods with failed clips or undefined frames, unless the others have as many there.

    A black output has no NIQE but a perfect warping error, so such a method must not lead in any column.
    """
    tried = scores[scores["status"] != "unavailable"]
    lost = tried["reason"].map(undefined_frames.count).astype(float).mask(tried["status"] == "failed", float("inf"))
    rivals = lost.groupby([tried["measure"], tried["clip"]], observed=True)
    unavoidable = rivals.transform("min").where(rivals.transform("size") > 1, 0)
    return set(tried["method"][lost > unavoidable])


def score_notes(scores: pd.DataFrame, names: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield methods with the reasons that their rows give, failures first. `names` labels the metrics."""
    reasons = scores["reason"].astype(str)
    noted = scores[~reasons.isin(("", *bit_depth.NOTES)) & ~reasons.str.startswith(NOT_SAMPLED)]
    metrics = defaultdict[tuple[str, str], list[str]](list)
    for status, verb in {"failed": "failed on", "ok": "on", "unavailable": "not scored on"}.items():
        for (method, metric), part in noted[noted["status"] == status].groupby(["method", "measure"], observed=True):
            for text in _describe_clips(part):
                metrics[str(method), f"{verb} {text}"].append(names[str(metric)])
    for (method, text), affected in metrics.items():
        yield method, f"{'all metrics' if len(affected) == len(names) > 1 else ', '.join(affected)} {text}"


def _describe_clips(rows: pd.DataFrame) -> Iterator[str]:
    """Yield the first reasons of some rows, each with its clips."""
    by_reason = rows.groupby("reason", observed=True, sort=False)["clip"].unique()
    for reason, clips in by_reason.head(MAX_CLIPS).items():
        where = f"{len(clips)} clips" if len(clips) > MAX_CLIPS else ", ".join(clips)
        yield f"{where}: {textwrap.shorten(str(reason), MAX_REASON_LENGTH).replace('`', '').rstrip('.')}"
    if len(by_reason) > MAX_CLIPS:
        yield "further clips: see the scores per clip"


def alignment_notes(scores: pd.DataFrame) -> Iterator[tuple[str, str]]:
    """Yield methods with each `--align` option under which they were scored."""
    aligned = scores.loc[~scores["align"].isin(("none", "")), ["method", "align"]].drop_duplicates()
    for method, policy in aligned.itertuples(index=False):
        for option in policy.split(";"):
            if frames := re.fullmatch(r"frames:start=0,count=(\d+)", option):
                yield method, f"Scored on the first {frames[1]} frames of each clip"
            else:
                yield method, _ALIGNMENTS.get(option, f"Scored under --align {option}")


def dataset_label(table: BoardTable) -> str:
    """Return the title of a table's dataset, with a mark if the table covers only a part of it."""
    return _title(table) + FRAGMENT * table.is_partial


def _title(table: BoardTable) -> str:
    return table.dataset_title or datasets.title(table.name)


def paper_caption(table: BoardTable, sources: Sequence[BoardTable]) -> str:
    """Return a caption: the title, the marks, and what a reader needs to understand the numbers.

    Args:
        table: The table that gets the caption.
        sources: The tables of the datasets that it shows. `notes_by_tables` has all their details.
    """
    return f"{opening(table, sources)}. {explanations(table)}".strip()


def opening(table: BoardTable, sources: Sequence[BoardTable]) -> str:
    """Return the first words of a caption. That of one of the `sources` names its dataset."""
    if any(table.name == source.name for source in sources):
        return f"Quantitative comparison on {textwrap.shorten(dataset_label(table), 60, placeholder=' ...')}"
    return table.title


def explanations(table: BoardTable) -> str:
    """Return the sentences of a caption after its first."""
    sentences = legend([table])
    if table.is_partial:
        sentences.append(f"{FRAGMENT}\N{NO-BREAK SPACE}Only part of the dataset")
    if any(line.is_reported for line in table.lines):
        sentences.append(f"{REPORTED}\N{NO-BREAK SPACE}Reported by others{_ranking_of_reported(table)}")
    sentences += dict.fromkeys(filter(None, [*map(_short_definition, table.columns), *table.cost_settings]))
    return " ".join(f"{sentence}." for sentence in sentences)


def _ranking_of_reported(table: BoardTable) -> str:
    if not any(column.measure for column in table.columns):
        return ""
    return ", ranked separately" if table.ranks_reported_apart else ", not tested for significance"


def _short_definition(column: Column) -> str:
    """Return what a column's numbers are, or "" if its name says so."""
    name = re.sub(r" \(.*?\)", "", column.name, count=1)
    if column.measure is not None and column.measure.unit.startswith("x1e"):
        return f"{name} {column.brief}, {column.unit}" if column.brief else f"{name} is {column.unit}"
    return column.brief and f"{name} {column.brief}"


def _definition(column: Column) -> str:
    """Return the protocol and the unit of a column. Papers give different metrics the same name."""
    if column.measure is None:
        return column.note and f"{column.name}: {column.note}"
    details = [column.note or column.key, column.unit]
    if family(column.key) in WON_BY_BLUR:
        details.append("favours blurry outputs")
    if family(column.key) == "ewarp_excess":
        details.append("that of the output minus that of the ground truth")
    details.append(column.brief.removeprefix("is "))
    return f"{column.name}: {', '.join(filter(None, details))}"


def notes_by_tables(tables: Sequence[BoardTable], *, with_captions: bool = True) -> dict[str, list[str]]:
    """Return every sentence on some tables once, under the titles of the datasets for which it holds.

    Without `with_captions`, the sentences that a screen shows below each table are left out.
    """
    titles = defaultdict[str, list[str]](list)
    for table in tables:
        title = _title(table)
        if sum(_title(other) == title for other in tables) > 1:
            title = table.title
        for sentence in _sentences_on(table, with_captions=with_captions):
            titles[sentence].append(title)
    notes = defaultdict[str, list[str]](list)
    for sentence, names in titles.items():
        notes[ALL_DATASETS if len(names) == len(tables) > 1 else "; ".join(names)].append(sentence)
    return {**notes, **_definitions(tables)}


def _sentences_on(table: BoardTable, *, with_captions: bool) -> list[str]:
    caveats = table.caveats[len(table.caption) :]
    if with_captions:
        caveats = (table.title if table.is_partial else table.coverage, *table.caveats)
    return list(filter(None, dict.fromkeys((*caveats, *table.remarks))))


def _definitions(tables: Sequence[BoardTable]) -> dict[str, list[str]]:
    """Return the definition of each column once, with its datasets if another dataset defines it otherwise."""
    titles = defaultdict[tuple[str, str], dict[str, None]](dict)
    for table in tables:
        for column in filter(_definition, table.columns):
            titles[column.name, _definition(column)][_title(table)] = None
    counts = Counter(name for name, _ in titles)
    texts = []
    for (name, text), names in titles.items():
        texts.append(text if counts[name] == 1 else f"{text} (for {'; '.join(names)})")
    omitted = {note.partition(IS_MISSING)[0]: note for table in reversed(tables) for note in table.notes}
    texts += omitted.values()
    return {"Columns": texts} if texts else {}
