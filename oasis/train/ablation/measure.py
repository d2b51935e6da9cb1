"""`oasis ablate`: train model variants (arms) with several seeds, and score them on held-out clips.

The routing ablation fine-tunes a model with each routing. The schedule ablation trains from scratch, or fine-tunes if a
model is given. Arms are evaluated on the built-in clips or on real videos, optionally after each part of the training.
An interrupted run can be resumed.
"""

import functools
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import torch

import oasis
from oasis.core import files
from oasis.core.files import tables
from oasis.core.progress import logger
from oasis.core.provenance import code_version
from oasis.core.runs import legacy
from oasis.core.runs.store import SETTINGS_FILE, Store
from oasis.core.runs.timing import machine
from oasis.core.runs.timing.rounds import measure
from oasis.data import prepare
from oasis.data.video.reading import read_clip
from oasis.errors import UserError
from oasis.heads.profile import measure as profiling
from oasis.heads.profile.plan import ProfileRequest
from oasis.model.checkpoint import save
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.routing import decide
from oasis.routing.heads import PATTERNS, read_heads
from oasis.routing.rules import Choices
from oasis.train import legacy as training_legacy
from oasis.train import run as training
from oasis.train import stages
from oasis.train.ablation import heldout, quality
from oasis.train.ablation.arms import CONSTANT, SCHEDULE_ARMS, Arm, choose_arms, routing_arms, schedule_arms
from oasis.train.ablation.request import AblationRequest
from oasis.train.selection import held_out_videos
from oasis.train.shards import Shards
from oasis.train.stages import FAMILIES, PRESETS, Stage
from oasis.train.videos import hashes_of_videos

ROUNDS = 6
COMMAND = "oasis ablate"

_WORK_ENTRIES = ("heads", "outputs", "quality", "routings", "scores", "stages.json", "test", "train", "trained")
"""Entries of the work folder, in addition to one subfolder per recipe."""


def run_ablation(request: AblationRequest, work: Path, out: Path, *, workers: int) -> None:
    """Train and score all arms, and write the results.

    Args:
        request: The settings.
        work: The folder for checkpoints and cached scores, which a resumed run reuses.
        out: The CSV file of results. It is rewritten after every seed.
        workers: The number of scoring processes.

    Raises:
        UserError: Before training, if the videos are too small or `work` contains a run with other settings.
    """
    videos = None
    if request.videos is not None:
        recipes = request.recipes or [names[-1] for names in _training_recipes(request)]
        crops = Shards(request.shards).index
        unseen = held_out_videos(request.videos, crops["videos"].values(), crops.get("first_frames", ()))
        videos = list(quality.degrade_videos(dict(list(unseen.items())[: request.clips]), recipes, request.frames))
    if not legacy.find_settings_file(work / SETTINGS_FILE).exists():
        taken = [work / name for name in (*_WORK_ENTRIES, *(request.recipes or ()))]
        files.check_overwrite(taken, advice="pass another folder as --work")
    with files.locked_folder(work):
        record = _record(request)
        _check_settings(request, record, work)
        for seeds in range(1, request.seeds + 1):  # finished seeds are cached, so each round adds one seed
            rows = _ablation_rows(replace(request, seeds=seeds), videos, work, workers)
            tables.write_rows(out, tables.Ablation, rows, record)


def _record(request: AblationRequest) -> dict[str, Any]:
    """Return the provenance header of the results: weights, training stages, and training and evaluation data."""
    if request.videos is None:
        test_clips = request.builtin_names("test")
    else:
        test_clips = list(hashes_of_videos(request.videos, with_test_clips=True))
    return {
        "oasis": oasis.__version__,
        "torch": torch.__version__,
        "weights_sha256": load_model(request.studied_model).weights_sha256,
        "stages": [asdict(stage) for stage in request.training_stages()],
        "crops": Shards(request.shards).index,
        "profiled_on": request.profiled or request.builtin_names("train"),
        "judged_on": test_clips,
        "frames": request.frames,
        "trained_in_bf16": PRESETS[request.preset].bf16 if request.bf16 is None else request.bf16,
        "processor": machine.processor_name(request.device),
    }


def _check_settings(request: AblationRequest, record: dict[str, Any], work: Path) -> None:
    """Raise ValueError if `work` holds a study with other settings."""
    names = ("study", "preset", "seeds", "device", "parts", "profiled", "patterns", "schedule", "recipes")
    settings = {name: getattr(request, name) for name in names}
    settings |= {"model": request.studied_model, "start": request.start, "arms": request.arms}
    stored_form = training_legacy.ablation_settings(
        asdict(request) | {"model": request.studied_model, "start": request.start}, record
    )
    results = (*_WORK_ENTRIES, *(request.recipes or ()))
    legacy.upgrade_settings(work / SETTINGS_FILE, record | settings, stored_form)
    Store(work).check_settings(record | settings, code_version.current(), results=results)


def _ablation_rows(
    request: AblationRequest, videos: Sequence[quality.DegradedClip] | None, work: Path, workers: int
) -> Iterator[tables.Ablation]:
    """Train all arms, and yield their scores on `videos`, or on the built-in clips if that is None."""
    if request.study == "routing" or videos is None:
        for split in ("train", "test"):
            prepare.prepare_builtin_clips(work / split, dataset=f"builtin-{split}", names=request.builtin_names(split))
    arms, untrained = _arms_of_routings(request, work) if request.study == "routing" else _arms_of_schedules(request)
    all_arms = list(untrained)
    for seed, arm in itertools.product(range(request.seeds), arms):
        all_arms += train_arm(request, arm, seed, work)
    if videos is None:
        recipes = [names[0] for names in _training_recipes(request)]
        scores = heldout.score_arms(request, all_arms, recipes, work, workers)
    else:
        scores = quality.score_arms(all_arms, videos, work, request.device)
    seconds = _relative_seconds(request, untrained, work) if request.study == "routing" else {}
    model = load_model(request.studied_model).model.config.name
    all_steps = sum(stage.steps for stage in request.training_stages())
    for arm in all_arms:
        row = functools.partial(
            tables.Ablation,
            study=request.study,
            model=model,
            arm=arm.name,
            rule=arm.rule,
            control=int(arm.control),
            seed=arm.seed,
            steps=0 if arm.seed is None else arm.steps or all_steps,
            attention_flops_ratio=arm.flops_ratio,
            kl_total=_kl_of_routing(request, arm, work),
            seconds_ratio=seconds.get(arm.name),
        )
        for score in scores[arm.folder]:
            yield row(lq=score.quality, clip=score.clip, measure=score.measure, value=score.value)


def _arms_of_routings(request: AblationRequest, work: Path) -> tuple[list[Arm], list[Arm]]:
    """Return the arms to train, and the same arms with the initial weights, which are scored before training."""
    chosen = choose_arms(routing_arms(_profile_heads(request, work, work / "heads")), request.arms)
    _check_routings(chosen, work)
    arms = [replace(arm, schedule=request.schedule or CONSTANT) for arm in chosen]
    return arms, [replace(arm, model=request.studied_model) for arm in arms]


def _arms_of_schedules(request: AblationRequest) -> tuple[list[Arm], list[Arm]]:
    """Return the arms to train, and an arm for the initial model if there is one."""
    arms = choose_arms(schedule_arms(), request.arms or SCHEDULE_ARMS)
    if request.start is None:
        return arms, []
    return arms, [Arm(name="untrained", rule="none", control=True, model=request.start)]


def _check_routings(arms: Sequence[Arm], work: Path) -> None:
    """Raise `UserError` if `work` has arms with other routings, as happens when the profiled clips change."""
    routings = {arm.name: "/".join(arm.table.layers) for arm in arms if arm.table is not None}
    stored = Store(work).record("arms", lambda: routings)
    for name, layers in routings.items():
        if stored.get(name, layers) != layers:
            raise UserError(
                f"{work} contains a run in which the arm {name} had another routing, probably from other profiled "
                "clips. Delete the folder or pass another --work."
            )


def _training_recipes(request: AblationRequest) -> Sequence[Sequence[str]]:
    """Return the recipes of the training crops: those of uniform degradation, then those of uneven degradation."""
    return FAMILIES[Shards(request.shards).index["family"]]


def train_arm(request: AblationRequest, arm: Arm, seed: int, work: Path) -> list[Arm]:
    """Train an arm with one seed, resuming an interrupted training and skipping a finished one.

    Returns:
        An arm for the checkpoint after each scored stage, followed by one for the final checkpoint.
    """
    run_folder = work / "trained" / f"{arm.name}-seed-{seed}"
    scored = request.scored_stages()
    arm = replace(arm, seed=seed, model=str(run_folder / "model"))
    arms = [replace(arm, steps=steps, model=str(run_folder / "after" / name)) for name, steps in scored.items()]
    if (run_folder / "model").exists():
        return [*arms, arm]

    def save_scored_stage(stage: Stage, model: Oasis) -> None:
        if stage.name in scored:
            (run_folder / "after").mkdir(exist_ok=True)
            save(model, run_folder / "after" / stage.name, trained=True, dtype=torch.float16)

    logger.info(f"ablation: training {arm.folder}")
    for folder in (work / "trained", work / "routings"):
        folder.mkdir(exist_ok=True)
    plan, table = work / "stages.json", work / "routings" / f"{arm.name}.json"
    # Without a stages file, dense arms would use the preset's stages for dense models.
    stages.write_stages(plan, request.training_stages())
    if arm.table is not None:
        arm.table.save(table)
    settings = training.TrainingSettings(
        preset=request.preset,
        shards=request.shards,
        start=request.start,
        routing=None if arm.table is None else table,
        stages=plan,
        schedule=arm.schedule,
        seed=seed,
        bf16=request.bf16,
        device=request.device,
    )
    model = training.run_training(settings, run_folder, after_stage=save_scored_stage)
    save(model, run_folder / "model", trained=True, dtype=torch.float16)
    return [*arms, arm]


def _relative_seconds(request: AblationRequest, arms: Sequence[Arm], work: Path) -> dict[str, float]:
    """Return each arm's runtime relative to the first arm. Training does not change it, so it is measured once."""

    def measure_ratios() -> dict[str, float | None]:
        first_clip = work / "test" / "lq" / request.builtin_names("test")[0]
        lq = read_clip(first_clip).frames[: request.frames]
        networks = {arm.name: arm.load(request.device) for arm in arms}
        calls = {name: functools.partial(quality.upscale_clip, network, lq) for name, network in networks.items()}
        return {name: time.ratio for name, time in measure(calls, ROUNDS, device=request.device).items()}

    return Store(work).record("seconds", measure_ratios)


def _profile_heads(request: AblationRequest, work: Path, folder: Path, model: str | None = None) -> Path:
    """Profile a model's heads unless the result is cached, and return the path of heads.csv."""
    profile_request = ProfileRequest(
        model=model or request.studied_model,
        data=request.profiled or str(work / "train" / "lq"),
        patterns=request.patterns or PATTERNS,
        frames=request.frames,
        device=request.device,
        command=COMMAND,
    )
    return profiling.find_or_write_profile(profile_request, folder)


def _kl_of_routing(request: AblationRequest, arm: Arm, work: Path) -> float | None:
    """Return the total KL in nats of the arm's routing, measured with the arm's own weights.

    Intermediate checkpoints get None, because profiling them would take as long as scoring them.
    """
    if arm.table is None:
        return 0.0
    if arm.steps is not None:
        return None
    folder = work / "heads" if arm.seed is None else Path(arm.model).parent / "profile"
    heads = read_heads(_profile_heads(request, work, folder, arm.model))
    return decide.total_loss(Choices.of(heads), arm.table)
