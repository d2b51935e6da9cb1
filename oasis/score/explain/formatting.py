"""Format the result of a protocol search: a summary, a table, a command and a paragraph for a paper."""

import math
import shlex
import textwrap
from collections.abc import Iterator, Sequence

import oasis
from oasis.core.files import tables
from oasis.core.runs.formatting import counted
from oasis.score import registry
from oasis.score.explain import by_ffmpeg, matching
from oasis.score.explain.matching import Candidate, Finding
from oasis.score.explain.protocol_search import Outcome, SlowMetricMatch
from oasis.score.explain.reported import ReportedValue
from oasis.score.request import Plan

WIDTH = 100


def answer(plan: Plan, outcome: Outcome, command: Sequence[str], input_note: str = "") -> list[str]:
    """Format the result. `command` is the start of the scoring command, and `input_note` describes the LQ input."""
    finding = outcome.finding
    if outcome.by_ffmpeg and outcome.explained:
        return _answer_of_ffmpeg(plan, outcome)
    chosen = finding.best if finding else None
    names = [*(chosen.measures if chosen else ()), *(other.name for other in outcome.others if not other.problem)]
    argv = [*command, "--metrics", ",".join(dict.fromkeys(names))]
    if chosen:
        argv += [*chosen.reading.options, *(["--mean", "frames"] if chosen.mean == "frames" else [])]
    verdict = list(_verdict(outcome, chosen, input_note))
    lines = [*_wrap(*verdict), "", *_table(outcome, chosen)]
    if finding and finding.explained and (alternatives := list(_alternatives(finding))):
        lines += ["", *_wrap(*alternatives)]
    read = outcome.readings[0].clips if outcome.readings else plan.jobs
    clips = counted(len(read), "clip")
    frames = f", {sum(clip.frames for clip in outcome.readings[0].clips)} frames" if outcome.readings else ""
    paragraph = f"I scored the outputs ({clips}{frames}) with oasis-vsr {oasis.__version__}. {' '.join(verdict)}"
    return lines + _command_and_paragraph(shlex.join(argv) if names else "", paragraph)


def _answer_of_ffmpeg(plan: Plan, outcome: Outcome) -> list[str]:
    matches = outcome.by_ffmpeg
    parts = " and ".join(f'"{match.part}" of its {match.reported.family} filter' for match in matches)
    values = _list_values([match.reported for match in matches])
    sentence = (
        f"{values} {'is' if len(matches) == 1 else 'are'} what ffmpeg prints: "
        f"{parts}. ffmpeg uses the stored planes without conversion, and 8x8 windows for SSIM."
    )
    rows = [("clip", "ffmpeg", "reported", "measured")]
    rows += [
        (match.reported.clip or "mean", match.part, match.reported.text, f"{match.value:.6g}") for match in matches
    ]
    lines = [*_wrap(sentence), "", *(f"  {row}" for row in tables.align_columns(rows))]
    return lines + _command_and_paragraph(by_ffmpeg.command(plan), sentence, ", one clip at a time")


def _command_and_paragraph(command: str, paragraph: str, how: str = "") -> list[str]:
    """Format the end of an answer: the command, unless it is empty, and a paragraph to paste."""
    lines = []
    if command:
        lines += ["", f"This command uses that protocol{how}:", f"  {command}"]
        paragraph += f" Command: `{command}`"
    return [*lines, "", "To paste into an issue:", *_wrap(paragraph, indent="  ")]


def _verdict(outcome: Outcome, chosen: Candidate | None, input_note: str) -> Iterator[str]:
    if outcome.finding:
        yield from _verdict_on_psnr_and_ssim(outcome.finding)
    yield from map(_verdict_on_slow_metric, outcome.others)
    if input_note:
        yield f"{input_note[0].upper()}{input_note[1:]}."
    if outcome.rejection and chosen and chosen.reading.options:
        yield f"Without alignment, the outputs were rejected: {outcome.rejection.rstrip('.')}."


def _verdict_on_psnr_and_ssim(finding: Finding) -> Iterator[str]:
    values = _list_values(finding.reported)
    share = _share(finding.false_match_rate)
    if finding.explained:
        yield f"{values} {'is' if len(finding.reported) == 1 else 'are'} {_describe(finding.best)}."
        yield (
            f"By coincidence, {share} wrong values would match a protocol at least this common "
            f"({finding.tried} protocols were tried)."
        )
        return
    yield f"No protocol explains {values}."
    if finding.fitting:
        yield (
            f"{finding.others} of {finding.tried} protocols match, first {_describe(finding.fitting[0])}; but "
            f"{share} wrong values would match such an uncommon protocol by coincidence. More digits, "
            "another metric or per-clip values would settle it."
        )
    yield f"The closest common protocol is {_describe(finding.nearest)}. {_describe_residual(finding)}"
    yield "The remaining difference must come from the outputs: other weights, another input, or lossy compression."


def _verdict_on_slow_metric(other: SlowMetricMatch) -> str:
    if other.problem:
        return f"{other.reported}: not tried, because {other.problem}."
    times = f" times {other.factor}" if other.factor > 1 else ""
    if other.fits:
        return f"{other.reported} is {other.name}{times}."
    value = f"{other.value * other.factor:.{_digits(other.reported.unit) + 2}f}"
    return f"{other.reported} matches no known protocol; the closest is {other.name}{times}, which gives {value}."


def _describe(candidate: Candidate) -> str:
    """Return "psnr@y-crop8 and ssim@y-crop8 (...)", with what is unusual in words."""
    parts = []
    if candidate.border:
        parts.append(f"{candidate.border} pixels cropped from each border")
    if candidate.frames:
        parts.append(registry.find(f"psnr@y{candidate.frames}").what.rpartition("; ")[2])
    if candidate.mean == "pooled":
        parts.append("PSNR of the mean squared error of each clip")
    if candidate.mean == "frames":
        parts.append("mean over all frames, not over clips")
    if candidate.reading.options:
        parts.append(" ".join(candidate.reading.options))
    return " and ".join(candidate.measures) + (f" ({', '.join(parts)})" if parts else "")


def _describe_residual(finding: Finding) -> str:
    parts = []
    for reported, value in zip(finding.reported[:4], finding.nearest.values, strict=False):
        digits = max(_digits(reported.unit), 2)
        unit = registry.metrics_of_family(reported.family)[0].unit
        size = f"{abs(reported.value - value):.{digits}f}{f' {unit}' if unit else ''}"
        label = f"{reported.family} of {reported.clip}" if reported.clip else reported.family
        parts.append(f"{label} {size} {'higher' if reported.value > value else 'lower'}")
    return f"Compared with it, the reported values have {' and '.join(parts)}."


def _table(outcome: Outcome, chosen: Candidate | None) -> list[str]:
    rows = [("clip", "metric", "reported", "measured")]
    if chosen and outcome.finding:
        names = dict(zip((name.partition("@")[0] for name in chosen.names), chosen.measures, strict=True))
        rows += [
            (entry.clip or "mean", names[entry.family], entry.text, f"{value:.{max(4, _digits(entry.unit) + 1)}f}")
            for entry, value in zip(outcome.finding.reported, chosen.values, strict=True)
        ]
    for other in outcome.others:
        measured = "-" if other.problem else f"{other.value * other.factor:.4f}"
        rows.append((other.reported.clip or "mean", other.name, other.reported.text, measured))
    return [f"  {line}" for line in tables.align_columns(rows)]


def _alternatives(finding: Finding) -> Iterator[str]:
    """Describe other protocols that give the same digits, and which value would distinguish them from the best."""
    alternatives = [other for other in finding.fitting[1:] if other.cost <= finding.best.cost + 1][:3]
    same, distinguishable = [], []
    for other in alternatives:
        size, where, one, two = _difference(finding, finding.best, other)
        if size < 0.05:
            same.append(_describe(other))
            continue
        digits = min(6, max(2, math.ceil(-math.log10(abs(one - two) + 1e-9)) + 1))
        verb = "match" if len(other.names) > 1 else "matches"
        values = f"{two:.{digits}f}, not {one:.{digits}f}"
        distinguishable.append(f"{_describe(other)} also {verb}. {where} distinguishes them: {values}.")
    if same:
        yield f"Practically identical: {'; '.join(same)}."
    yield from distinguishable


def _difference(finding: Finding, one: Candidate, two: Candidate) -> tuple[float, str, float, float]:
    """Return the largest difference between two candidates in units of the last digit, its label, and both values."""
    units = {value.family: value.unit for value in finding.reported}
    clips = ["", *(clip.clip for clip in one.reading.clips)]
    if len(clips) == 2:
        clips = [""]
    queries = [
        ReportedValue(family=family, value=0, unit=units.get(family, 1e-4 if family == "ssim" else 0.01), clip=clip)
        for family in matching.PROTOCOLS
        for clip in clips
    ]
    values = [matching.value_of(candidate, queries) for candidate in (one, two)]
    rows = zip(queries, *values, strict=True)
    differences = [(abs(a - b) / query.unit, query, a, b) for query, a, b in rows if math.isfinite(a - b)]
    size, query, a, b = max(differences, key=lambda difference: difference[0])
    label = f"The {query.family.upper()} of {query.clip}" if query.clip else f"The mean {query.family.upper()}"
    is_known = any((value.family, value.clip) == (query.family, query.clip) for value in finding.reported)
    return size, f"{label}, with more digits," if is_known else label, a, b


def _list_values(reported: Sequence[ReportedValue]) -> str:
    return " and ".join(map(str, reported)) if len(reported) <= 4 else f"all {len(reported)} reported values"


def _share(rate: float) -> str:
    if rate < 0.001:
        return "less than one in 1000"
    return f"one in {round(1 / rate)}" if rate < 0.4 else "most"


def _digits(unit: float) -> int:
    return max(0, round(-math.log10(unit)))


def _wrap(*texts: str, indent: str = "") -> list[str]:
    wrapper = textwrap.TextWrapper(
        WIDTH, initial_indent=indent, subsequent_indent=indent, break_on_hyphens=False, break_long_words=False
    )
    return [line for text in texts for line in wrapper.wrap(text)]
