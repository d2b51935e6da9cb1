"""PSNR and SSIM from ffmpeg's filters, which work on the stored planes and use other SSIM windows."""

import glob
import math
import re
import shlex
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from oasis.data.video import ffmpeg
from oasis.score.explain.reported import ReportedValue
from oasis.score.request import Plan

PARTS = {"psnr": ("average", "y"), "ssim": ("All", "Y")}
"""What the filters print for all planes, and for luma."""
_DIGITS = 1e-6


class FilterValue(NamedTuple):
    """A reported value, the matching field of ffmpeg's output, and that field's value at full precision."""

    reported: ReportedValue
    part: str
    value: float


def find_parts(plan: Plan, reported: Sequence[ReportedValue]) -> tuple[FilterValue, ...]:
    """Match each reported value to a field of ffmpeg's output; return nothing unless all of them match."""
    lines = {}
    for job in plan.jobs:
        if not (job.output and job.reference):
            return ()
        succeeded, text = ffmpeg.run_ffmpeg(*_arguments(job.output, job.reference))
        lines[job.clip] = _read_lines(text if succeeded else "")
    for index in range(2):  # all planes for all metrics, or luma for all
        matches = tuple(_filter_value(entry, PARTS[entry.family][index], lines) for entry in reported)
        if all(abs(value - entry.value) <= entry.unit / 2 + _DIGITS for entry, _, value in matches):
            return matches
    return ()


def _filter_value(reported: ReportedValue, part: str, lines: Mapping[str, Mapping[str, float]]) -> FilterValue:
    """Return a part of ffmpeg's lines for the clip of a reported value, or its mean over all clips."""
    clips = [reported.clip] if reported.clip else list(lines)
    values = [lines[clip].get(f"{reported.family} {part}", math.nan) for clip in clips]
    return FilterValue(reported, part, statistics.fmean(values))


def _arguments(output: Path, reference: Path) -> list[str]:
    return [*_input(output), *_input(reference), "-lavfi", "[0:v][1:v]psnr;[0:v][1:v]ssim", "-f", "null", "-"]


def _input(path: Path) -> list[str]:
    if not path.is_dir():
        return ["-i", str(path)]
    suffix = next((entry.suffix for entry in sorted(path.iterdir()) if entry.suffix), "")
    return ["-pattern_type", "glob", "-i", f"{glob.escape(str(path))}/*{suffix}"]


def _read_lines(text: str) -> dict[str, float]:
    """Return the numbers of the lines "PSNR y:35.1 ... average:36.3" and "SSIM Y:0.95 (13.2) ... All:0.96 (14.1)"."""
    values = {}
    for family in PARTS:
        line = re.search(rf"\] {family.upper()} (.*)", text)
        for part, number in re.findall(r"(\w+):([\d.]+)", line[1] if line else ""):
            values[f"{family} {part}"] = float(number)
    return values


def command(plan: Plan) -> str:
    """Return the command that prints the values of the first clip."""
    job = plan.jobs[0]
    assert job.output and job.reference
    return shlex.join(["ffmpeg", *_arguments(job.output, job.reference)])
