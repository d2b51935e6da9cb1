"""Format the result of a protocol search: a summary, a table, a command and a paragraph for a paper."""

import math
import shlex
import textwrap
from collections.abc import Iterator, Sequence

import oasis
from oasis.files import tables
from oasis.score import registry
from oasis.score.explain import by_ffmpeg, search
from oasis.score.explain.question import OtherMeasure, Outcome
from oasis.score.explain.reported import Printed
from oasis.score.explain.search import Finding, Try
from oasis.score.request import Plan

WIDTH = 100


def answer(plan: Plan, outcome: Outcome, command: Sequence[str], made: str = "") -> list[str]:
    """Format the result. `command` is the start of the scoring command, and `made` describes the LQ input."""
    finding = outcome.finding
    if outcome.by_ffmpeg and outcome.explained:
        return _answer_of_ffmpeg(plan, outcome)
    chosen = finding.best if finding else None
    names = [*(chosen.measures if chosen else ()), *(each.name for each in outcome.others if not each.problem)]
    words = [*command, "--metrics", ",".join(dict.fromkeys(names))]
    if chosen:
        words += [*chosen.reading.options, *(["--mean", "frames"] if chosen.mean == "frames" else [])]
    line = shlex.join(words)
    verdict = list(_verdict(outcome, chosen, made))
    lines = [*_wrap(*verdict), "", *_table(outcome, chosen)]
    if finding and finding.explained and chosen and (rivals := list(_alternatives(finding, chosen))):
        lines += ["", *_wrap(*rivals)]
    if names:
        lines += ["", "This command uses that protocol:", f"  {line}"]
    read = outcome.readings[0].clips if outcome.readings else plan.jobs
    clips = "1 clip" if len(read) == 1 else f"{len(read)} clips"
    frames = f", {sum(clip.frames for clip in outcome.readings[0].clips)} frames" if outcome.readings else ""
    paragraph = f"I scored the outputs ({clips}{frames}) with oasis-vsr {oasis.__version__}. {' '.join(verdict)}"
    if names:
        paragraph += f" Command: `{line}`"
    return [*lines, "", "To paste into an issue:", *_wrap(paragraph, indent="  ")]


def _answer_of_ffmpeg(plan: Plan, outcome: Outcome) -> list[str]:
    found = outcome.by_ffmpeg
    parts = " and ".join(f'"{each.part}" of its {each.printed.family} filter' for each in found)
    sentence = (
        f"{_list_values([each.printed for each in found])} {'is' if len(found) == 1 else 'are'} what ffmpeg prints: "
        f"{parts}. ffmpeg uses the stored planes without conversion, and 8x8 windows for SSIM."
    )
    rows = [("clip", "ffmpeg", "reported", "measured")]
    rows += [(each.printed.clip or "mean", each.part, each.printed.text, f"{each.value:.6g}") for each in found]
    line = by_ffmpeg.command(plan)
    return [
        *_wrap(sentence),
        "",
        *(f"  {row}" for row in tables.align_columns(rows)),
        "",
        "This command uses that protocol, one clip at a time:",
        f"  {line}",
        "",
        "To paste into an issue:",
        *_wrap(f"{sentence} Command: `{line}`", indent="  "),
    ]


def _verdict(outcome: Outcome, chosen: Try | None, made: str) -> Iterator[str]:
    if outcome.finding:
        yield from _verdict_on_psnr_and_ssim(outcome.finding)
    yield from map(_verdict_on_other_measure, outcome.others)
    if made:
        yield f"{made[0].upper()}{made[1:]}."
    if outcome.refused and chosen and chosen.reading.options:
        yield f"Without alignment, the outputs were rejected: {outcome.refused.rstrip('.')}."


def _verdict_on_psnr_and_ssim(finding: Finding) -> Iterator[str]:
    wanted = _list_values(finding.printed)
    if finding.explained:
        yield f"{wanted} {'is' if len(finding.printed) == 1 else 'are'} {_describe(finding.best)}."
        yield (
            f"By coincidence, {_share(finding.luck)} wrong values would match a protocol at least this common "
            f"({finding.tried} protocols were tried)."
        )
        return
    yield f"No protocol explains {wanted}."
    if finding.fitting:
        yield (
            f"{finding.others} of {finding.tried} protocols match, first {_describe(finding.fitting[0])}; but "
            f"{_share(finding.luck)} wrong values would match such an uncommon protocol by coincidence. More digits, "
            "another metric or per-clip values would settle it."
        )
    yield f"The closest common protocol is {_describe(finding.nearest)}. {_left(finding, finding.nearest)}"
    yield "The remaining difference must come from the outputs: other weights, another input, or lossy compression."


def _verdict_on_other_measure(other: OtherMeasure) -> str:
    if other.problem:
        return f"{other.printed}: not tried, because {other.problem}."
    times = f" times {other.factor}" if other.factor > 1 else ""
    if other.fits:
        return f"{other.printed} is {other.name}{times}."
    value = f"{other.value * other.factor:.{_digits(other.printed.unit) + 2}f}"
    return f"{other.printed} matches no known protocol; the closest is {other.name}{times}, which gives {value}."


def _describe(found: Try) -> str:
    """Return "psnr@y-crop8 and ssim@y-crop8 (...)", with what is unusual in words."""
    parts = []
    if found.border:
        parts.append(f"{found.border} pixels cropped from each border")
    if found.frames:
        parts.append(registry.find(f"psnr@y{found.frames}").what.rpartition("; ")[2])
    if found.mean == "pooled":
        parts.append("PSNR of the mean squared error of each clip")
    if found.mean == "frames":
        parts.append("mean over all frames, not over clips")
    if found.reading.options:
        parts.append(" ".join(found.reading.options))
    return " and ".join(found.measures) + (f" ({', '.join(parts)})" if parts else "")


def _left(finding: Finding, chosen: Try) -> str:
    parts = []
    for each, value in zip(finding.printed[:4], chosen.values, strict=False):
        digits = max(_digits(each.unit), 2)
        unit = registry.measures_of_family(each.family)[0].unit
        size = f"{abs(each.value - value):.{digits}f}{f' {unit}' if unit else ''}"
        label = f"{each.family} of {each.clip}" if each.clip else each.family
        parts.append(f"{label} {size} {'higher' if each.value > value else 'lower'}")
    return f"Compared with it, the reported values have {' and '.join(parts)}."


def _table(outcome: Outcome, chosen: Try | None) -> list[str]:
    rows = [("clip", "metric", "reported", "measured")]
    if chosen and outcome.finding:
        names = dict(zip((name.partition("@")[0] for name in chosen.names), chosen.measures, strict=True))
        rows += [
            (each.clip or "mean", names[each.family], each.text, f"{value:.{max(4, _digits(each.unit) + 1)}f}")
            for each, value in zip(outcome.finding.printed, chosen.values, strict=True)
        ]
    for other in outcome.others:
        measured = "-" if other.problem else f"{other.value * other.factor:.4f}"
        rows.append((other.printed.clip or "mean", other.name, other.printed.text, measured))
    return [f"  {line}" for line in tables.align_columns(rows)]


def _alternatives(finding: Finding, chosen: Try) -> Iterator[str]:
    """Describe other protocols that give the same digits, and which value would distinguish them from `chosen`."""
    rivals = [each for each in finding.fitting[1:] if each.cost <= chosen.cost + 1][:3]
    same = [each for each in rivals if _difference(finding, chosen, each)[0] < 0.05]
    if same:
        yield f"Practically identical: {'; '.join(map(_describe, same))}."
    for each in rivals:
        if each in same:
            continue
        _, where, one, two = _difference(finding, chosen, each)
        digits = min(6, max(2, math.ceil(-math.log10(abs(one - two) + 1e-9)) + 1))
        verb = "match" if len(each.names) > 1 else "matches"
        yield f"{_describe(each)} also {verb}. {where} distinguishes them: {two:.{digits}f}, not {one:.{digits}f}."


def _difference(finding: Finding, one: Try, two: Try) -> tuple[float, str, float, float]:
    """Return the largest difference between two tries in units of the last digit, its label, and both values."""
    units = {each.family: each.unit for each in finding.printed}
    clips = ["", *(clip.clip for clip in one.reading.clips)]
    if len(clips) == 2:
        clips = [""]
    asked = [
        Printed(family=family, value=0, unit=units.get(family, 1e-4 if family == "ssim" else 0.01), clip=clip)
        for family in search.PROTOCOLS
        for clip in clips
    ]
    values = [search.value_of(candidate, asked) for candidate in (one, two)]
    rows = zip(asked, *values, strict=True)
    differences = [(abs(a - b) / query.unit, query, a, b) for query, a, b in rows if math.isfinite(a - b)]
    size, query, a, b = max(differences, key=lambda difference: difference[0])
    label = f"The {query.family.upper()} of {query.clip}" if query.clip else f"The mean {query.family.upper()}"
    is_known = any((value.family, value.clip) == (query.family, query.clip) for value in finding.printed)
    return size, f"{label}, with more digits," if is_known else label, a, b


def _list_values(printed: Sequence[Printed]) -> str:
    return " and ".join(map(str, printed)) if len(printed) <= 4 else f"all {len(printed)} reported values"


def _share(luck: float) -> str:
    if luck < 0.001:
        return "less than one in 1000"
    return f"one in {round(1 / luck)}" if luck < 0.4 else "most"


def _digits(unit: float) -> int:
    return max(0, round(-math.log10(unit)))


def _wrap(*texts: str, indent: str = "") -> list[str]:
    wrapper = textwrap.TextWrapper(
        WIDTH, initial_indent=indent, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False
    )
    return [line for text in texts for line in wrapper.wrap(text)]
