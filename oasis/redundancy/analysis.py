"""The steps of a redundancy analysis, each cached so that an interrupted run resumes."""

import functools
import itertools
import json
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import torch
from tqdm import tqdm

import oasis
from oasis.core import runs
from oasis.core.progress import logger
from oasis.core.provenance import code_version
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.store import Store, log_cached
from oasis.core.runs.timing.machine import processor_name
from oasis.errors import UserError
from oasis.networks.deploy.dispatch import remove_graphs
from oasis.networks.inference import forward_clip, is_frame_wise
from oasis.networks.key_frames import use_key_frames
from oasis.networks.loader import LoadedModel
from oasis.redundancy import quality
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing.breakdown import cost_by_part
from oasis.redundancy.executing.execution import Batch, Evaluator, Result, run_batch
from oasis.redundancy.executing.timing import Timer
from oasis.redundancy.executing.workers import Workers
from oasis.redundancy.inputs.original_model import OriginalModel, use_default_dtype
from oasis.redundancy.inputs.samples import Clips, Cropping, Sample, are_builtin, load_samples, read_samples
from oasis.redundancy.inputs.scenes import Scenes, sample_scenes
from oasis.redundancy.options import MIN_SIDE, Options, Workload
from oasis.redundancy.ranking import exact, temporal
from oasis.redundancy.ranking.axis import Plan, Variant
from oasis.redundancy.ranking.planning import plan_axes
from oasis.redundancy.reducing.reduction import Reducer
from oasis.redundancy.reducing.verification import HeldOut, Verifier
from oasis.score.metrics import of_tensors

METHOD = 6
"""Recorded with the results; raise it when rankings or scores change."""
IMAGE_CROP, VIDEO_CROP = (64, 64), (48, 48)
"""Default crops in LQ pixels. A single-image model runs on one frame of each clip, so it gets a larger one."""


@dataclass(frozen=True, kw_only=True)
class Analysis:
    """Everything that was measured. `record` says on what, and `reducer` can build reduced models."""

    loaded: LoadedModel
    record: Mapping[str, Any]
    plans: Mapping[str, Plan]
    executed: Sequence[tuple[Variant, Result]]
    failures: Sequence[tuple[Variant, str]]
    parts: Sequence[Mapping[str, Any]]
    reducer: Reducer


@dataclass(frozen=True)
class Data:
    """The clips of an analysis, as `load_samples` takes them."""

    lq: Clips | None = None
    gt: Clips | None = None
    calibration: Clips | None = None
    scenes: tuple[Scenes, Scenes] | None = None
    """The calibration scenes and the held-out scenes, once footage without ground truth is divided."""

    def divided(self, options: Options) -> "Data":
        """Return the same data; as scenes if it is the user's footage without ground truth, and long enough."""
        if self.lq is None or self.gt is not None or are_builtin(self.lq, self.gt):
            return self
        scenes = sample_scenes(self.lq, options.max_clips, options.frames, calibrates=self.calibration is None)
        calibration = scenes[0].frames if scenes and self.calibration is None else self.calibration
        return Data(scenes[1].frames, None, calibration, scenes) if scenes else self


@exact_float32()
def run_analysis(
    loaded: LoadedModel,
    data: Data,
    options: Options,
    work: Path,
    *,
    workload: Workload | None = None,
    workers: int = 1,
    engine: dist.Engine = "local",
) -> Analysis:
    """Rank the units of a model on calibration clips, and score variants of it on held-out clips.

    Args:
        loaded: The model. Its exact redundancy is removed in place, and it gets the type in which users run it.
        data: The clips.
        options: What to analyse.
        work: The cache. Each combination of model, clips and options gets its own subfolder.
        workload: On what the result's `reducer` times and verifies models.
        workers: Processes that execute variants. A model that exists only in memory uses this process.
        engine: Whether they run on this machine or on a Ray cluster.

    Raises:
        UserError: If the clips do not fit, or if the model gives no finite output for them.
    """
    model = loaded.model
    remove_graphs(use_key_frames(model, None))
    identity, data = _identity(loaded, options.device), data.divided(options)
    options, cropping, profile = _with_defaults(loaded, data, options, Cache(Store(work), identity))
    calibration, held_out = load_samples(data.lq, data.gt, data.calibration, cropping)
    calibration += data.scenes[0].smooth_samples(cropping) if data.scenes else []
    held_out = held_out if is_frame_wise(model) else _longest(held_out)
    frames = min(len(sample.lq) for sample in held_out)
    options, held_out = replace(options, frames=frames), [sample.part(slice(frames)) for sample in held_out]
    network = OriginalModel(model, [sample.with_length(frames) for sample in calibration], options)
    if not any(network.selects(name) for name, _ in network.root.named_modules()):
        names = ", ".join(name for name, _ in network.root.named_children())
        raise UserError(f"--modules {options.modules!r} matches no module; the top-level modules are {names}")
    folds = exact.simplify(network)
    evaluator = _evaluator(network, held_out)
    record = identity | _record(network, evaluator)
    key = runs.hash_of_values(**record, folds=folds)[:12]
    with Store(work / key).opened(record) as store:
        cache = Cache(store, {"analysis": key})
        stored = cache.record("plans", lambda: _plans_and_parts(network, profile), profile=profile)
        plans = {name: Plan.from_json(plan) for name, plan in stored["plans"].items()}
        if use_default_dtype(model, options.device):  # units are ranked in float32, but variants compare in this type
            if network.is_simplified:
                use_default_dtype(network.given, options.device)
            evaluator = _evaluator(network, held_out)
        pool = Workers(key=key, spec=loaded.spec, folds=folds, count=workers, engine=engine)
        results = _execute(network, plans, evaluator, cache, pool)
    sources = HeldOut(
        data.lq, data.gt, [sample.name for sample in evaluator.samples], cropping, data.scenes and data.scenes[1]
    )
    timer = Timer(network, cache, workload or Workload(), sources.sizes[0])
    verifier = Verifier(network, sources, timer, cache, record["ground_truth"], evaluator.lpips_device)
    costs = {"flops": network.given_count.total, "parameters": network.given_count.parameters}
    return Analysis(
        loaded=loaded,
        record={**record, **costs, "dtype": str(model.dtype).removeprefix("torch."), "folded": bool(folds)},
        plans=plans,
        executed=[(variant, result) for variant, result in results if "error" not in result],
        failures=[(variant, result["error"]) for variant, result in results if "error" in result],
        parts=stored["parts"],
        reducer=Reducer(loaded, network, folds, plans, evaluator, timer, verifier, cache),
    )


def _with_defaults(
    loaded: LoadedModel, data: Data, options: Options, cache: Cache
) -> tuple[Options, Cropping, temporal.Profile]:
    """Fill in what the user left open; the temporal sensitivity chooses the length of the clips."""
    model = loaded.model
    cropping = Cropping(
        frames=options.frames or temporal.PROFILE_FRAMES,
        crop=options.crop or (IMAGE_CROP if is_frame_wise(model) else VIDEO_CROP),
        scale=model.scale,
        max_clips=options.max_clips,
        degradation=options.degradation
        or ("standard" if loaded.capabilities.is_oasis and model.scale == 4 else "bicubic"),
    )
    needs_profile = ("frames" in options.axes or options.frames is None) and not is_frame_wise(model)
    profile = _profile(loaded, data, cropping, options.device, cache) if needs_profile else []
    frames = options.frames or (temporal.clip_length(profile) if profile else temporal.MIN_LENGTH)
    if options.crop is None and options.frames is None:  # longer clips get smaller crops, at about the same cost
        factor = (temporal.MIN_LENGTH / frames) ** 0.5
        height, width = (max(MIN_SIDE, round(side * factor / 8) * 8) for side in cropping.crop)
        cropping = replace(cropping, crop=(height, width))
    runtime = options.runtime or ("openvino" if options.device == "cpu" else "torch")
    options = replace(options, crop=cropping.crop, degradation=cropping.degradation, runtime=runtime)
    return options, replace(cropping, frames=frames), profile


def _profile(loaded: LoadedModel, data: Data, cropping: Cropping, device: str, cache: Cache) -> temporal.Profile:
    samples = read_samples(data.lq, data.gt, cropping)
    key = {"clips": {sample.name: sample.digest for sample in samples}, "cropping": asdict(cropping)}
    compute = functools.partial(temporal.profile_model, loaded.model, data.lq, data.gt, cropping, device)
    try:
        output = forward_clip(loaded.model, samples[0].part(slice(temporal.MIN_LENGTH)).input(device))
    except (RuntimeError, ValueError, AssertionError, UserError, MemoryError):  # nothing identifies the model then
        return compute()
    return cache.record("profile", lambda: {"rows": compute()}, output=_fingerprint(output), **key)["rows"]


def _fingerprint(output: torch.Tensor) -> float:
    """Return a number that stands for all the code and data on which an output depends."""
    return round(quality.psnr_between(quality.to_frames(output), torch.zeros(1, 3, 1, 1)), 3)


def _longest(samples: Sequence[Sample]) -> list[Sample]:
    """Leave out short clips: cutting the others to their length would hide what a model uses other frames for."""
    length = max(len(sample.lq) for sample in samples)
    if short := [sample.name for sample in samples if len(sample.lq) < length]:
        warnings.warn(
            f"skipped {', '.join(short)}: fewer than {length} frames; lower --frames to use them", stacklevel=2
        )
    return [sample for sample in samples if len(sample.lq) == length]


def _plans_and_parts(network: OriginalModel, profile: temporal.Profile) -> dict[str, Any]:
    plans = plan_axes(network, network.options.axes, profile)
    return {"plans": {name: asdict(plan) for name, plan in plans.items()}, "parts": cost_by_part(network)}


def _evaluator(network: OriginalModel, samples: Sequence[Sample]) -> Evaluator:
    """Run the original on the held-out clips; those for which it returns NaN are left out."""
    device = network.options.device
    if "regions" not in network.options.axes:
        samples = [sample.part(network.frame_slice) for sample in samples]
    try:
        outputs = [network.output(sample) for sample in samples]
    except (MemoryError, torch.OutOfMemoryError) as error:
        raise UserError("the model does not fit into memory; use a smaller --crop or fewer --frames") from error
    finite = [index for index, output in enumerate(outputs) if output.isfinite().all()]
    if not finite:
        raise UserError("the model returns NaN or infinity for every clip; check --weights and --value-range")
    if len(finite) < len(samples):
        names = ", ".join(sample.name for index, sample in enumerate(samples) if index not in finite)
        warnings.warn(f"the model returns NaN or infinity for {names}; these clips are left out", stacklevel=2)
    with_lpips = of_tensors.lpips_function(device) is not None
    return Evaluator([samples[index] for index in finite], [outputs[index] for index in finite], device, with_lpips)


def _identity(loaded: LoadedModel, device: str) -> dict[str, Any]:
    """Return what every result depends on, whatever the clips and options."""
    identity = {
        "method": METHOD,
        "model": loaded.name,
        "weights_sha256": loaded.weights_sha256,
        "trained": loaded.trained,
        "spec": loaded.spec and {**loaded.spec.to_json(), "source": None, "weights": None},
        "code_sha256": loaded.code_sha256 if loaded.spec else None,
        "dependencies_sha256": loaded.dependencies_sha256,
        "processor": processor_name(device),
        "oasis": oasis.__version__,
        "oasis_sha256": code_version.current(),
        "torch": torch.__version__,
    }
    return dict(json.loads(json.dumps(identity)))


def _record(network: OriginalModel, evaluator: Evaluator) -> dict[str, Any]:
    """Return what else decides the rankings and the scores."""
    record = {
        "output_psnr": list(map(_fingerprint, evaluator.outputs)),
        "options": asdict(network.options),
        "scored_in": network.scoring_deployment.mode,
        "calibration": {sample.name: sample.digest for sample in network.calibration},
        "held_out": {sample.name: sample.digest for sample in evaluator.samples},
        "frames_scored": len(evaluator.samples[0].lq[network.frame_slice]),
        "ground_truth": evaluator.samples[0].gt is not None,
        "lpips": evaluator.with_lpips,
        "self_distance": evaluator.with_lpips and min(evaluator.outputs[0].shape[3:]) >= quality.MIN_LPIPS_SIDE,
    }
    return dict(json.loads(json.dumps(record)))


def _execute(
    network: OriginalModel, plans: Mapping[str, Plan], evaluator: Evaluator, cache: Cache, workers: Workers
) -> list[tuple[Variant, Result]]:
    """Return the result of every variant. Those that the cache lacks are executed now."""
    batches = [batch for plan in plans.values() for batch in plan.batches]
    missing = [[item for item in batch if cache.get("variant", **asdict(item)) is None] for batch in batches]
    variants, count = list(itertools.chain(*batches)), sum(map(len, missing))
    log_cached(cache.store.folder, len(variants) - count, len(variants))
    tasks = [Batch.of(network, batch, evaluator) for batch in missing if batch]
    if workers.are_useful(len(tasks), network.options.device):
        outcomes = workers.run(network, tasks)
    else:
        outcomes = enumerate(run_batch(network, task) for task in tasks)
    with tqdm(total=count, desc="executing", unit="variant", leave=False) as bar:
        for index, outcome in outcomes:
            batch = tasks[index].variants
            if isinstance(outcome, LostJob):
                logger.info(f"warning: {batch[0].axis}: {outcome}; use fewer --workers or a smaller --crop")
                outcome = [{"error": "its worker ran out of memory or was killed"}] * len(batch)
            for variant, result in zip(batch, outcome, strict=True):
                cache.record("variant", result.copy, **asdict(variant))
            bar.update(len(batch))
    lost = {"error": "its result cannot be read back; check the disk"}
    return [(variant, cache.record("variant", lost.copy, **asdict(variant))) for variant in variants]
