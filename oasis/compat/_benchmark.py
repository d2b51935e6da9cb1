"""Functions of earlier versions of the benchmark, built on their successors. Imported only when one is used."""

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from oasis.compat._exports import _get
from oasis.files import tables

MAX_PROBLEMS = 5


def score_outputs(method: Any, prepared: Any, outputs: Sequence[Any], request: Any, workers: int, log: Any) -> Any:
    """Score the outputs of one method, in the order of the clips."""
    return score_plan(_plan(method, prepared, outputs, request, log), prepared, workers)


def plans_on_common_region(outputs: Mapping[Any, Any], prepared: Any, request: Any, log: Any) -> dict[Any, Any]:
    """Plan the scoring of several methods on what all their outputs show."""
    plans = [_plan(method, prepared, made, request, log) for method, made in outputs.items()]
    return dict(zip(outputs, _get("score.request:side_by_side")(plans), strict=True))


def score_plan(plan: Any, prepared: Any, workers: int) -> Any:
    """Score one method on one dataset, with a cache in the work folder."""
    out = prepared.work / "scores" / prepared.dataset / plan.method
    outcome = _get("score.scoring:score_method")(plan, out, workers=workers)
    return _get("benchmark.planning.scores:Scored")(list(outcome.scores), outcome.fingerprint)


def _plan(method: Any, prepared: Any, outputs: Sequence[Any], request: Any, log: Callable[[str], Any]) -> Any:
    scores, find_region = _get("benchmark.planning.scores:"), _get("score.clip:find_region")
    plan = scores.plan_scoring(method, prepared, prepared.clips, request)
    jobs = [replace(job, output=output.path) for job, output in zip(plan.jobs, outputs, strict=True)]
    for job in jobs if method.gets_input else ():
        if job.output and not find_region(job) and find_region(scores.uncorrected(job)):
            log(f"{method.title} fails the alignment check on {job.clip}; it is scored without correction")
            return replace(plan, jobs=tuple(map(scores.uncorrected, jobs)))
    return replace(plan, jobs=tuple(jobs))


def in_scenes(inner: Callable[..., Any], *, find_cuts: bool) -> Callable[..., Any]:
    """Call a stream for each scene."""

    def stream(frames: Iterable[Any]) -> Iterator[Any]:
        cuts = 0

        def scene_of(frame: Any) -> int:
            nonlocal cuts
            cuts += frame.starts_scene
            return cuts

        for _, scene in itertools.groupby(_get("stack.cuts:with_cuts")(frames) if find_cuts else frames, scene_of):
            yield from inner(scene)

    return stream


def profile_methods(methods: Sequence[Any], datasets: Sequence[Any], request: Any, results: Any) -> dict[str, Any]:
    """Count and time all models, add the rows to the results, and return the costs by name."""
    store = _get("results.store:ResultStore")(datasets[0].work)
    profiler = _get("benchmark.costs.method_profiling:CostProfiler")(request, store, results.log)
    profiler.profile(methods, datasets)
    for export in profiler.exports:
        results.put_rows(*export, request.device, ())
    return {method.name: profiler.costs[method.identity] for method in methods if method.identity in profiler.costs}


def time_networks(networks: Sequence[Any], device: str, work: Path, *, attention: bool) -> Path:
    """Time built-in networks against each other, and return a file of rows."""
    timing = _get("benchmark.costs.timing:")
    names = {network.identity: network.name for network in networks}
    calls = timing.time_together(networks, device, attention=attention)
    named = [replace(call, subject=names.get(call.subject, call.subject)) for call in calls]
    rows, busy = timing.timing_rows(named, device)
    path = work / "times" / f"{networks[0].run}.csv"
    path.parent.mkdir(parents=True, exist_ok=True)
    tables.write_rows(path, tables.Timing, rows, timing.describe_machine(device) | {"busy": busy})
    return path


def survey(rows: Sequence[Any], inference_of: Callable[..., Any]) -> Iterator[Any]:
    """Yield the item of each clip of some rows."""
    for row in rows:
        planner = _get("benchmark.planning.planner:Planner")(row.request, {}, ())
        planner.inference = inference_of
        yield from (planner.item(row, name, dict.fromkeys(job.measures)) for name, job in row.jobs.items())


def recorded_drift(clip: Any, out: Path) -> int | None:
    """Return the frame from which an earlier version found an output to drift."""
    return _get("results.legacy:output_record")(out.parent, clip.stem)["drift"]


def _previews(clip: Any, path: Path | None) -> Any:
    record = _get("results.records:OutputRecord")(sha256=path and _get("results.file_hashes:hash_if_readable")(path))
    output = _get("benchmark.methods.base:MethodOutput")(path, record=record)
    return _get("benchmark.planning.previews:ClipPreviews")(clip, output, None)


def write_clip_previews(clip: Any, method: str, output: Path) -> None:
    """Write the previews of an output and of its ground truth into the work folder."""
    _previews(clip, output).write()


def are_current(clip: Any, method: str, output: Path | None) -> bool:
    """Return whether `write_clip_previews` has nothing to do."""
    return not _previews(clip, output).are_missing


def copy_previews(clip: Any, method: str, folder: Path) -> None:
    """Copy the previews of a method's output into a folder."""
    _previews(clip, clip.output_path(method)).copy(method, folder)


def write_frame_previews(clip: Any, method: str, output: Any, frame: int, folder: Path) -> None:
    """Write one frame of an output and of its ground truth into a folder."""
    previews = _get("benchmark.planning.previews:ClipPreviews")(clip, output, frame)
    previews.write()
    previews.copy(method, folder)


def frame_folder(clip: Any, method: Any, frame: int) -> Path:
    """Return a folder for `write_frame_previews`."""
    return clip.work / "pictures" / clip.dataset / clip.stem / f"{method.name}-{frame}-{method.output_key(clip)[:16]}"
