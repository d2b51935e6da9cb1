"""Search for the protocol of reported values: cheap metrics first, other decoders and regions only if those fail."""

import math
import statistics
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from oasis.data.degrade import recipes
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError
from oasis.score import registry, workload
from oasis.score.explain import all_protocols, by_ffmpeg, matching
from oasis.score.explain.by_ffmpeg import FilterValue
from oasis.score.explain.matching import Candidate, Finding, Reading
from oasis.score.explain.reported import ReportedValue
from oasis.score.metrics.meter import Result
from oasis.score.request import ClipJob, Plan, has_coarse_chroma

POLICIES = ("common", "as-is", "crop:left=0,top=0", "resize")
"""Alignment policies to try for outputs that do not match their ground truth."""
FACTORS = (1, 100, 1000, 10)
"""Factors by which published tables scale small values."""


@dataclass(frozen=True, kw_only=True)
class SlowMetricMatch:
    """The closest protocol found for a slow metric (not PSNR or SSIM): its name, value and scale `factor`.

    `problem` says why there is no value.
    """

    reported: ReportedValue
    name: str = ""
    value: float = math.nan
    factor: int = 1
    problem: str = ""

    @property
    def distance(self) -> float:
        """The distance of the scaled value from the reported one; infinite if there is no value."""
        return math.inf if self.problem else abs(self.value * self.factor - self.reported.value)

    @property
    def fits(self) -> bool:
        """Whether the scaled value matches the reported one."""
        return self.distance <= 0.5 * self.reported.unit + 2e-4 * self.factor


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """The result of a protocol search. `finding` is None if neither PSNR nor SSIM was reported."""

    finding: Finding | None
    others: tuple[SlowMetricMatch, ...]
    readings: tuple[Reading, ...]
    rejection: str = ""
    by_ffmpeg: tuple[FilterValue, ...] = ()

    @property
    def explained(self) -> bool:
        """Whether a protocol gives all reported values."""
        is_pixel_explained = self.finding is None or self.finding.explained or bool(self.by_ffmpeg)
        return is_pixel_explained and all(other.fits for other in self.others)


def find_protocol(plan: Plan, reported: Sequence[ReportedValue], workers: int) -> Outcome:
    """Try protocols until one gives the reported values.

    Raises ValueError if clips are missing or cannot be compared.
    """
    pixel_values = [value for value in reported if value.family in matching.PROTOCOLS]
    slow = [value for value in reported if value not in pixel_values]
    plan = _needed_clips(plan, reported, needs_gt=bool(pixel_values))
    if not pixel_values:
        return Outcome(finding=None, others=_match_slow_metrics(plan, slow, None, workers), readings=())
    finding, readings, rejection = _search_readings(plan, pixel_values, workers)
    return Outcome(
        finding=finding,
        others=_match_slow_metrics(plan, slow, finding.best, workers),
        readings=readings,
        rejection=rejection,
        by_ffmpeg=() if finding.explained else by_ffmpeg.find_parts(plan, pixel_values),
    )


def _search_readings(
    plan: Plan, reported: Sequence[ReportedValue], workers: int
) -> tuple[Finding, tuple[Reading, ...], str]:
    """Try one way of decoding and aligning the clips after another, until PSNR and SSIM are explained.

    Returns the finding, the readings that could be scored, and the reason why the first rejected one failed. Raises
    UserError if none can be scored.
    """
    readings: list[Reading] = []
    finding = None
    rejection = ""
    for reading in _read_clips(plan, workers):
        if problems := [tried for tried in reading.clips if tried.problem]:
            rejection = rejection or f"{problems[0].clip}: {problems[0].problem}"
            continue
        readings.append(reading)
        finding = matching.search(readings, reported)
        if finding.explained:
            break
    if finding is None:
        raise UserError(rejection)
    return finding, tuple(readings), rejection


def _needed_clips(plan: Plan, reported: Sequence[ReportedValue], *, needs_gt: bool) -> Plan:
    """Restrict the plan to the clips that reported values refer to; a mean needs all clips."""
    requested = {value.clip for value in reported}
    jobs = tuple(job for job in plan.jobs if "" in requested or job.clip in requested)
    if needs_gt and not jobs[0].has_reference:
        raise UserError("--printed: PSNR and SSIM need the ground truth; run: oasis score OUTPUTS GT --printed VALUES")
    missing = {
        "output": [job.clip for job in jobs if job.output is None],
        "ground truth": [job.clip for job in jobs if job.has_reference and not job.reference and not job.rendered],
    }
    for what, names in missing.items():
        if names:
            raise UserError(
                f"--printed: a mean needs all clips, but there is no {what} for {', '.join(names)}; pass per-clip "
                f"values for the other clips, such as CLIP:{reported[0].family}={reported[0].text}"
            )
    return replace(plan, jobs=jobs)


def _read_clips(plan: Plan, workers: int) -> Iterator[Reading]:
    """Lazily yield the scores for each way in which the clips may have been decoded and aligned."""
    first = all_protocols.try_clips(plan, workers)
    yield Reading(first)
    paths = (path for job in plan.jobs for path in (job.output, job.reference) if path)
    opencv = not plan.jobs[0].opencv and any(map(has_coarse_chroma, paths))
    rejected = any(tried.problem for tried in first)
    if rejected and plan.jobs[0].policy == "none":
        yield from _read_aligned_clips(plan, workers, opencv=opencv)
    if opencv and not rejected:
        yield Reading(all_protocols.try_clips(plan, workers, opencv=True), ("--opencv",), 0)


def _read_aligned_clips(plan: Plan, workers: int, *, opencv: bool) -> Iterator[Reading]:
    """Yield the scores under each of `POLICIES` and, with `opencv`, also with OpenCV's decoder if the policy fits."""
    for policy in POLICIES:
        aligned = all_protocols.try_clips(plan, workers, policy=policy)
        cost = 0 if policy == "common" else 1
        yield Reading(aligned, ("--align", policy), cost)
        if opencv and not any(tried.problem for tried in aligned):
            both = all_protocols.try_clips(plan, workers, policy=policy, opencv=True)
            yield Reading(both, ("--align", policy, "--opencv"), cost)


def _match_slow_metrics(
    plan: Plan, reported: Sequence[ReportedValue], best: Candidate | None, workers: int
) -> tuple[SlowMetricMatch, ...]:
    """Compute the slow metrics, with the decoding and averaging that were found for PSNR and SSIM."""
    jobs = [_read_as(job, best.reading) if best else job for job in plan.jobs]
    matches: list[SlowMetricMatch] = []
    for family in dict.fromkeys(value.family for value in reported):
        matches += _try_family(jobs, [value for value in reported if value.family == family], best, workers)
    return tuple(matches)


def _read_as(job: ClipJob, reading: Reading) -> ClipJob:
    """Return a job that reads and aligns its clip as a reading did."""
    policy = reading.options[1] if "--align" in reading.options else job.policy
    return replace(job, policy=policy, opencv=job.opencv or "--opencv" in reading.options)


def _try_family(
    jobs: Sequence[ClipJob], reported: Sequence[ReportedValue], best: Candidate | None, workers: int
) -> list[SlowMetricMatch]:
    """Try the protocols of one family until all its reported values are found, and return the nearest for each."""
    tried: dict[ReportedValue, list[SlowMetricMatch]] = {value: [] for value in reported}
    for name in _protocols_to_try(reported):
        results = _score_clips(jobs, name, workers)
        for value in reported:
            if not value.protocol or value.protocol == name:
                tried[value].append(_compare(value, name, results, best))
        if all(candidates and _nearest(candidates).fits for candidates in tried.values()):
            break
    return [_nearest(tried[value]) for value in reported]


def _protocols_to_try(reported: Sequence[ReportedValue]) -> list[str]:
    """Return the stated protocols, or else all of the family, the standard one first: others may be much slower."""
    stated = dict.fromkeys(value.protocol for value in reported if value.protocol)
    family = sorted(registry.metrics_of_family(reported[0].family), key=lambda metric: not metric.usual)
    return list(stated) or [metric.name for metric in family]


def _score_clips(jobs: Sequence[ClipJob], name: str, workers: int) -> dict[str, Result]:
    """Return the results of one metric by clip, in the order of the jobs."""
    scored = workload.score_clips([replace(job, measures=(name,)) for job in jobs], workers)
    results = {number: scores.values[name] for number, scores in scored}
    return {job.clip: results[number] for number, job in enumerate(jobs)}


def _nearest(candidates: Sequence[SlowMetricMatch]) -> SlowMetricMatch:
    return min(candidates, key=lambda match: (not match.fits, match.distance))


def _compare(
    reported: ReportedValue, name: str, results: Mapping[str, Result], best: Candidate | None
) -> SlowMetricMatch:
    selected = {reported.clip: results[reported.clip]} if reported.clip else results
    problem = next((result.reason for result in selected.values() if result.status != "ok"), "")
    if problem:
        return SlowMetricMatch(reported=reported, name=name, problem=problem)
    values, lengths = [], []
    for result in selected.values():
        chosen = matching.choose_frames(best.frames, len(result.series)) if best and result.series else None
        series = result.series[chosen.start : chosen.stop] if chosen else result.series
        values.append(statistics.fmean(series) if series else result.value)
        lengths.append(max(1, len(series)))
    mean = statistics.fmean(values, lengths if best and best.mean == "frames" else None)
    return _nearest([SlowMetricMatch(reported=reported, name=name, value=mean, factor=factor) for factor in FACTORS])


def describe_input(plan: Plan) -> str:
    """Identify the degradation of the LQ input from the first frame of one clip; return "" without an input."""
    job = next((job for job in plan.jobs if job.lq and job.reference), None)
    if job is None or job.lq is None or job.reference is None:
        return ""
    gt, lq = (next(iter(frame_arrays(path))) for path in (job.reference, job.lq))
    if gt.shape[:2] != (recipes.SCALE * lq.shape[0], recipes.SCALE * lq.shape[1]):
        return f"the input ({lq.shape[1]}x{lq.shape[0]}) is not a quarter of the size of the ground truth"
    errors = {
        name: float(np.abs(make(gt).astype(int) - lq).mean())
        for name, make in recipes.FIXED.items()
        if name not in ("bi", "bd")
    }
    name = min(errors, key=errors.__getitem__)
    others = ", ".join(other for other in errors if other != name)
    if errors[name] < 0.01:
        caveat = f"papers that use another degradation ({others}) report different numbers"
        return f"the input was generated with {name}; {caveat}"
    return (
        f"the input matches no noise-free recipe of `oasis degrade` (the closest is {name}, off by {errors[name]:.2g} "
        "grey levels); a paper's numbers hold only for its own input"
    )
