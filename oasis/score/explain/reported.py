"""Parse reported values: `psnr=27.24,ssim=0.8251`, or a paper's table as CSV."""

import csv
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.core.files import records
from oasis.errors import UserError
from oasis.score import registry

MEANS = re.compile(r"(average|avg\.?|mean|all|overall|total)( .*)?", re.IGNORECASE)
"""Matches the labels of a table's mean row."""


@dataclass(frozen=True, kw_only=True)
class ReportedValue:
    """A reported value.

    Attributes:
        unit: One step of its last digit.
        clip: The clip, or "" for the mean over all clips.
        protocol: A full metric name such as psnr@y, if the user gave one.
        text: The value as it was written.
    """

    family: str
    value: float
    unit: float
    clip: str = ""
    protocol: str = ""
    text: str = ""

    def __str__(self) -> str:
        """Return "calendar: psnr 22.13"."""
        return f"{self.clip}: {self.family} {self.text}" if self.clip else f"{self.family} {self.text}"


def read_reported_values(
    text: str, clips: Sequence[str], method: str, dataset: str = ""
) -> tuple[list[ReportedValue], list[str]]:
    """Return the values of `--printed`, and notes on how they were understood.

    `text` is a list of values or the path of a table. `clips` are the valid clip names. `method` selects the row of a
    table with one row per method, and `dataset` the column of a table with several test sets. Raises UserError for
    invalid input.
    """
    path = Path(text)
    if path.suffix.lower() in (".csv", ".tsv", ".txt") or ("=" not in text and path.exists()):
        cells = list(_read_table(path, clips, method, dataset))
        where = str(path)
    else:
        cells = list(_read_list(text))
        where = "--printed"
    known = {clip.casefold(): clip for clip in clips}
    reported = []
    for clip, name, number in cells:
        if clip and clip.casefold() not in known:
            raise UserError(f"{where}: there is no clip {clip!r}; the clips are {', '.join(clips)}")
        reported.append(replace(parse_value(name, number, where), clip=known[clip.casefold()] if clip else ""))
    if not reported:
        advice = "pass values such as psnr=27.24,ssim=0.8251, or a table with such columns"
        raise UserError(f"{where}: no value was found; {advice}")
    unique: dict[tuple[str, str, str], ReportedValue] = {}
    for value in reported:
        if unique.setdefault((value.clip, value.family, value.protocol), value) != value:
            raise UserError(
                f"{where}: {value} was already given as {unique[value.clip, value.family, value.protocol].text}"
            )
    return _correct_mistakes(list(unique.values()))


def _read_list(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the clip, metric and number of each value. A comma separates values only if a name follows it."""
    pieces = text.split("=")
    if len(pieces) < 2:
        raise UserError(f"--printed is {text!r}; expected values such as psnr=27.24,ssim=0.8251, or a table (.csv)")
    name = pieces[0]
    for number, piece in enumerate(pieces[1:], 2):
        value, following = piece, ""
        if number < len(pieces):
            match = re.fullmatch(r"\s*(.*?)[\s,;]+([^\s,;]+)\s*", piece)
            if match is None:
                raise UserError(f"--printed {text}: separate the values in {name.strip()}={piece} with a comma")
            value, following = match.groups()
        clip, _, metric = name.strip().rpartition(":")
        yield clip.strip(), metric.strip(), value.strip()
        name = following


def parse_value(name: str, text: str, where: str = "--printed") -> ReportedValue:
    """Parse a reported number and its precision; decimal commas, "dB" and "%" are accepted."""
    family, protocol = _family(name, where)
    match = re.fullmatch(r"[*\s]*([+-]?\d*(?:[.,]\d+)?)\s*(%|dB)?[*\s]*", text, re.IGNORECASE)
    if match is None or not re.search(r"\d", match[1]):
        raise UserError(f"{where}: {name} is {text!r}; expected the number as it was reported, such as 27.24")
    number = match[1].replace(",", ".")
    digits = len(number.partition(".")[2])
    value = float(number)
    if match[2] == "%":
        value /= 100
        digits += 2
    return ReportedValue(family=family, protocol=protocol, value=value, unit=10.0**-digits, text=text.strip(" *"))


def _family(name: str, where: str) -> tuple[str, str]:
    """Return the family of a metric as tables call it, and its full name if that is given."""
    if "@" in name:
        full = registry.find(name.lower()).name
        return full.partition("@")[0], full
    word = re.sub(r"[^a-z0-9]", "", name.casefold())
    for family in registry.FAMILIES:
        if re.match(rf"{family.replace('_', '')}(?![a-z]{{3}})", word):
            return family, ""
    suggestion = registry.suggest(word, registry.FAMILIES) or f"; choose from {', '.join(sorted(registry.FAMILIES))}"
    raise UserError(f"{where}: {name!r} is not a metric{suggestion}")


def is_metric(name: str) -> bool:
    """Return whether the name of a column is that of a metric."""
    try:
        return bool(_family(name, ""))
    except ValueError:
        return False


def _correct_mistakes(reported: list[ReportedValue]) -> tuple[list[ReportedValue], list[str]]:
    """Correct common mistakes in tables: swapped PSNR and SSIM columns, and fractions given as percentages."""
    notes = []
    by_clip: dict[str, dict[str, ReportedValue]] = {}
    for value in reported:
        by_clip.setdefault(value.clip, {})[value.family] = value
    pairs = [(row["psnr"], row["ssim"]) for row in by_clip.values() if row.keys() >= {"psnr", "ssim"}]
    if pairs and all(psnr.value <= 1 < ssim.value for psnr, ssim in pairs):
        notes.append("PSNR and SSIM seem to be swapped, so they are read the other way round")
        other = {"psnr": "ssim", "ssim": "psnr"}
        reported = [replace(value, family=other.get(value.family, value.family), protocol="") for value in reported]
    result = []
    for value in reported:
        maximum = max(metric.bounds[1] for metric in registry.metrics_of_family(value.family))
        if value.value > maximum == 1:
            if value.value > 100:
                allowed = "it must be at most 1, or at most 100 as a percentage"
                raise UserError(f"--printed: {value.family} is {value.text}; {allowed}")
            notes.append(f"{value} is read as {value.value / 100:.6g}")
            value = replace(value, value=value.value / 100, unit=value.unit / 100)
        result.append(value)
    return result, notes


def _read_table(path: Path, clips: Sequence[str], method: str, dataset: str) -> Iterator[tuple[str, str, str]]:
    """Yield clip ("" for the mean), measure and number of each cell of a table.

    A row is a clip or a method, and a column a metric, a clip or a test set; cells of the latter two may hold
    "27.24/0.8251". Tables of `oasis score` have a row for each value.
    """
    rows = read_cells(path, clips)
    for start, header in enumerate([cell.casefold() for cell in row] for row in rows[:2]):
        if {"clip", "measure", "value"} <= set(header):
            clip, metric, value = map(header.index, ("clip", "measure", "value"))
            yield from ((row[clip], row[metric], row[value]) for row in rows[start + 1 :] if row[value])
            return
    known = {clip.casefold() for clip in clips}
    if dataset.casefold() not in known:
        rows = _columns_of_dataset(path, rows, dataset, known)
    top = next((index for index, row in enumerate(rows) if _is_header(row, known)), None)
    if top is None and any(map(MEANS.fullmatch, rows[0][1:])):
        top = 0
    if top is None:
        raise UserError(
            f"{path}: none of the columns ({', '.join(rows[0][1:12])}) is a metric or a clip; expected columns such "
            f"as psnr, {clips[0]} or average, or the test set given by --dataset"
        )
    for row in _rows_of_method(path, rows[top + 1 :], clips, method):
        yield from _read_row(rows[top], row, known)


def _is_header(row: list[str], clips: Collection[str]) -> bool:
    return any(is_metric(cell) or cell.casefold() in clips for cell in row[1:])


def _words(text: str) -> list[str]:
    return re.findall(r"[^\W_]+", text.casefold())


def _columns_of_dataset(path: Path, rows: list[list[str]], dataset: str, clips: Collection[str]) -> list[list[str]]:
    """Keep only the first column and those under the test set's name, or all if the first row does not name it.

    The name heads either a column of means, or the first of several columns that the next row labels.
    """
    sets, *below = rows
    words = _words(dataset)
    mentions = [i for i, cell in enumerate(sets) if i and words and words[0] in _words(cell) and not is_metric(cell)]
    exact = [index for index in mentions if set(words) <= set(_words(sets[index]))]
    columns = exact or mentions  # vid4-bd is "Vid4 (BD)", or "Vid4"
    if not columns or not below:
        return rows
    if len({sets[index] for index in columns}) > 1:
        headings = " and ".join(sets[index] for index in columns)
        raise UserError(f"{path}: the columns {headings} could each be {dataset}; keep only one of them")
    start = columns[0]
    stop = next((index for index in range(start, len(sets)) if sets[index] not in ("", sets[start])), None)
    part = [[row[0], *row[start:stop]] for row in below]
    return part if _is_header(part[0], clips) else [[sets[0], "average"], *part]


def _label(row: list[str]) -> str:
    return next((cell for cell in row if cell), "")


def _rows_of_method(path: Path, body: list[list[str]], clips: Sequence[str], method: str) -> list[list[str]]:
    """Return all rows if they are clips and their mean, and otherwise only the method's row."""
    known = {clip.casefold() for clip in clips}
    labels = list(map(_label, body))
    if known.isdisjoint(map(str.casefold, labels)):
        return [_row_of_method(path, body, labels, method)] if len(body) > 1 else body
    for label in labels:
        if label.casefold() not in known and not MEANS.fullmatch(label):
            raise UserError(f"{path}: there is no clip {label!r}; rows must be named {', '.join(clips)}, or average")
    return body


def _read_row(header: list[str], row: list[str], clips: Collection[str]) -> Iterator[tuple[str, str, str]]:
    label = _label(row)
    clip_of_row = label if label.casefold() in clips else ""
    for index, (name, text) in enumerate(zip(header, row, strict=False)):
        if not re.search(r"\d", text) or (index == 0 and not is_metric(name)):
            continue
        if MEANS.fullmatch(name):
            yield from (("", metric, number) for metric, number in _split_pair(text, label))
        elif name.casefold() in clips:
            yield from ((name, metric, number) for metric, number in _split_pair(text, label))
        elif is_metric(name):
            yield clip_of_row, name, text


def _split_pair(text: str, label: str) -> list[tuple[str, str]]:
    """Return the metrics and numbers of a cell such as "27.24/0.8251", of which the larger is the PSNR."""
    numbers = re.split(r"\s*[/|]\s*", text)
    if len(numbers) == 1:
        return [(label if is_metric(label) else "psnr", text)]
    return list(zip(("psnr", "ssim", "lpips"), numbers, strict=False))


def _row_of_method(path: Path, body: list[list[str]], labels: list[str], method: str) -> list[str]:
    letters = [re.sub(r"[^\w]|_", "", name.casefold()) for name in (method, *labels)]
    same = [row for row, label in zip(body, letters[1:], strict=True) if label == letters[0]]
    if len(same) != 1:
        advice = f"select a row with --method: {', '.join(labels[:12])}"
        raise UserError(f"{path}: expected one row named {method!r}, but found {len(same)}; {advice}")
    return same[0]


def read_cells(path: Path, names: Collection[str] = ()) -> list[list[str]]:
    """Return the cells of a table without its title. Its columns may be metrics, or have one of `names`."""
    if not path.is_file():
        raise FileNotFoundError(2, "No such file or directory", str(path))
    known = {name.casefold() for name in (*names, "clip", "measure", "value") if name}
    sheet = records.read_sheet(path, lambda name: name.casefold() in known or is_metric(name))
    if not sheet.header:
        raise UserError(f"{path} is empty; expected a table with columns such as psnr and ssim")
    # The line above the header may group its columns, by test set.
    groups = [row for row in csv.reader(sheet.above[-1:], delimiter=sheet.separator) if any(map(str.strip, row[1:]))]
    return [[cell.strip() for cell in row] for row in (*groups, sheet.header, *(row for _, row in sheet.rows))]
