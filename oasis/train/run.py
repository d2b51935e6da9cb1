"""Run or resume a training from its settings: data, initialisation and stages."""

import json
import math
import platform
import warnings
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, replace
from importlib.metadata import version
from pathlib import Path
from typing import Any, Literal

import torch

from oasis.core import files
from oasis.core.files.backups import keeping_replaced
from oasis.core.options import WHOLE
from oasis.core.runs.store import SETTINGS_FILE, Store
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError
from oasis.model import tensors
from oasis.model.checkpoint import CONFIG, read_config
from oasis.model.configs import MODELS, OasisConfig
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis, network_without_values
from oasis.routing import RoutingTable
from oasis.train import legacy, memory_estimate, sanity_checks, state
from oasis.train.dataset import BUILTIN_SHAPE, CropSource, training_clips
from oasis.train.encoder import WanEncoder, encoder_config, read_encoder
from oasis.train.forecast import Forecast, matmul_speed, repeats_per_crop
from oasis.train.initialisation import load_backbone, load_trained_model, load_vae, new_model, reopen_gates
from oasis.train.loop import TrainingRun, train
from oasis.train.parallel import Parallel, Processes, device_of_process, join_processes
from oasis.train.perceptual import load_features
from oasis.train.selection import held_out_videos
from oasis.train.shards import Shards
from oasis.train.stages import (
    PRESETS,
    SCHEDULES,
    Preset,
    Stage,
    need_latents,
    need_motion,
    read_stages,
    sizes_of,
    write_stages,
)
from oasis.train.videos import fingerprints_of_videos, hashes_of_videos, holds_crops, map_videos

SEED = 2026
MAX_REPEATS = 50
"""How often a pretrained transformer may see a crop without a warning."""
_PACKAGES = ("torch", "numpy", "av", "diffusers", "opencv-python-headless")


@dataclass(frozen=True, kw_only=True)
class TrainingSettings:
    """The settings of a run; None stands for the preset's choice.

    Crops come from `shards`, or from the built-in clips and those in `videos`. `start` is a model to fine-tune, with
    `routing` if given. `backbone` and `vae` are Wan2.1 weight files. `embedding` initialises the patch embedding, for
    which the backbone has no matching weights. `encoder` is Wan's VAE, for crops without latents. `stages` is a file in
    the format of stages.json. `features` is the network of the perceptual loss. `trial=False` skips the sanity checks
    that some presets begin with, and `with_builtin=False` leaves out the built-in clips.
    """

    preset: str
    videos: Path | None = None
    shards: Path | None = None
    start: str | None = None
    routing: Path | None = None
    backbone: Path | None = None
    vae: Path | None = None
    encoder: Path | None = None
    schedule: str | None = None
    stages: Path | None = None
    embedding: Literal["least-squares", "random"] = "least-squares"
    features: str | None = None
    seed: int = SEED
    bf16: bool | None = None
    device: str = "cpu"
    parallel: Parallel = "ddp"
    trial: bool = True
    with_builtin: bool = True

    def __post_init__(self) -> None:
        WHOLE.check(seed=self.seed)
        if self.shards is not None and self.videos is not None:
            raise UserError(
                "--shards cannot be combined with --videos, because shards already contain the training crops; "
                "remove one of them"
            )
        if self.shards is not None and not self.with_builtin:
            raise UserError("--no-builtin cannot change the crops of --shards; pass it to `oasis shards` instead")
        if self.routing is not None and self.start is None:
            raise UserError(
                "--routing needs --start, because a routing table only applies to the weights that were profiled"
            )
        if self.preset == "fast-decoder" and self.encoder is None:
            raise UserError(
                "--preset fast-decoder needs --encoder, because it learns to decode the latents of Wan2.1's VAE"
            )
        if self.start is not None and (self.backbone is not None or self.vae is not None):
            raise UserError(
                "--start cannot be combined with --backbone or --vae, because the model of --start already includes "
                "both"
            )

    def chosen_stages(self, preset: Preset) -> tuple[Stage, ...]:
        """Return the stages: those of the file, or the preset's, the routed ones if there is a routing."""
        if self.stages is not None:
            return read_stages(self.stages)
        return preset.routed if self.routing is not None else preset.stages

    def chosen_preset(self, folder: Path) -> Preset:
        """Return the preset with these overrides, in the form in which the run in `folder` began with it."""
        preset = legacy.preset_of_run(self.preset, folder, None if self.stages else self.shards) or PRESETS[self.preset]
        return replace(
            preset,
            schedule=SCHEDULES[self.schedule] if self.schedule else preset.schedule,
            bf16=preset.bf16 if self.bf16 is None else self.bf16,
            features=self.features or preset.features,
        )


def forecast_run(settings: TrainingSettings, folder: Path) -> tuple[list[str], list[str]]:
    """Return the lines of `oasis train --dry-run` and the resource shortages, without writing anything."""
    preset = settings.chosen_preset(folder)
    plan = settings.chosen_stages(preset)
    processes = Processes.from_environment(settings.device, settings.parallel)
    processes.check_stages(plan)
    crops = preset.crops if settings.videos is None and settings.stages is None else None
    if settings.shards is not None:
        shards = Shards(settings.shards)
        _check_shards(shards, settings.preset, preset, plan)
        crops = shards.index["counts"]
    table = None if settings.routing is None else RoutingTable.load(settings.routing)
    speed = matmul_speed(preset.config, settings.device, preset.bf16)
    forecast = Forecast(preset=preset, stages=plan, table=table, crops=crops, processes=processes)
    lines = list(forecast.lines(folder, settings.device, speed))
    return lines, memory_estimate.shortages(preset.config, plan, folder, processes, max(forecast.peak_bytes.values()))


def run_training(
    settings: TrainingSettings, folder: Path, *, after_stage: Callable[[Stage, Oasis], object] | None = None
) -> Oasis:
    """Train by the settings and return the model; a run of the same settings in `folder` is resumed.

    `after_stage`: see `TrainingRun`; for one process.
    """
    preset = settings.chosen_preset(folder)
    plan = settings.chosen_stages(preset)
    is_new = not (folder / state.FILE).exists()
    # Run the cheap checks first, because loading clips takes minutes.
    processes = Processes.from_environment(settings.device, settings.parallel)
    processes.check_stages(plan)
    if is_new and (shortages := memory_estimate.shortages(preset.config, plan, folder, processes)):
        raise UserError(f"{'; '.join(shortages)}; free some space or use a larger machine. Nothing was trained")
    features = load_features(preset.features) if any("perceptual" in stage.losses for stage in plan) else None
    source = _open_crop_source(settings, preset, plan)
    folder.mkdir(parents=True, exist_ok=True)
    with (
        join_processes(settings.device, settings.parallel) as group,
        files.locked_folder(folder) if group.is_first else nullcontext(),
    ):
        if group.is_first:
            Store(folder).check_settings(
                _settings_record(settings, preset, plan, source),
                made_on=_machine_record(settings.device, group.world),
                plan=legacy.plan_of_run(settings.preset, folder, None if settings.stages else settings.shards),
            )
            with keeping_replaced(folder, [folder / "stages.json"]):
                write_stages(folder / "stages.json", plan)
            state.remove_unfinished(folder)
        group.wait_for_all()
        encoder = None
        if settings.encoder is not None:
            encoder = read_encoder(settings.encoder, encoder_config(preset.config)).to(group.device)
        run = TrainingRun(
            source=source,
            schedule=preset.schedule,
            stages=plan,
            folder=folder,
            seed=settings.seed,
            bf16=preset.bf16,
            features=features,
            encoder=encoder,
            processes=group,
            after_stage=after_stage,
        )
        model = _initial_model(settings, preset, source, plan, folder, encoder)
        model.dit.checkpointing = preset.checkpointing
        pretrained = model.config.velocity and (settings.start or settings.backbone)
        if is_new and pretrained and preset.trial and settings.trial:
            sanity_checks.run_sanity_checks(model, run)
        model = train(model, run)
    if group.shards > 1:
        model = _unsharded(model, folder)
    model.dit.checkpointing = False
    if model.config.velocity:
        model.config = replace(model.config, tile=_largest_tile(model.config, plan))
    return model.eval()


def _unsharded(sharded: Oasis, folder: Path) -> Oasis:
    """Return the model of a finished FSDP run. Its weights are mapped, and take no memory until they are used."""
    finished = state.load(folder, mmap=True)
    assert finished is not None
    model = network_without_values(sharded.config)
    model.load_state_dict(finished.model, assign=True)
    model.dit.patterns = sharded.dit.patterns
    model.dit.head_order = sharded.dit.head_order
    return model


def _largest_tile(config: OasisConfig, plan: Sequence[Stage]) -> tuple[int, int, int] | None:
    """Return the largest LQ clip that a transformer has been trained on, in this run or before."""
    sizes = sizes_of([stage for stage in plan if stage.trains != "decoder"])
    tiles = [(size.frames, size.height // config.scale, size.width // config.scale) for size in sizes]
    if config.tile is not None:
        tiles.append(config.tile)
    return max(tiles, key=math.prod, default=None)


def _open_crop_source(settings: TrainingSettings, preset: Preset, plan: Sequence[Stage]) -> CropSource:
    shards = None if settings.shards is None else Shards(settings.shards)
    encodes = preset.config.vae.kind == "small" or settings.encoder is not None
    if need_latents(plan) and not encodes and not (shards and shards.index["latents"]):
        raise UserError(
            f"{preset.config.name} has no encoder: the loss 'latent' and decoder training need --encoder, or shards "
            "with latents (oasis shards --encoder)"
        )
    if shards is not None:
        _check_shards(shards, settings.preset, preset, plan)
        return shards
    device, sizes = device_of_process(settings.device), sizes_of(plan)
    clips = training_clips(
        settings.videos,
        preset.family,
        moving=need_motion(plan),
        device=device,
        sizes=sizes,
        with_builtin=settings.with_builtin,
    )
    if clips.motions is not None and len(clips.motions) < len(clips.clips):
        raise UserError(
            f"{settings.videos}: the optical flow of these videos, which the loss 'warped' needs, does not fit in "
            "memory; prepare the crops with `oasis shards` and train with --shards"
        )
    return clips


def _check_shards(shards: Shards, preset_name: str, preset: Preset, plan: Sequence[Stage]) -> None:
    """Raise UserError if the shards lack what a stage needs, and warn if they suit the run badly."""
    shards.check(sizes_of(plan))
    for stage in plan:
        if stage.compares_pixels and not all(map(shards.has_pixels, stage.sizes)):
            raise UserError(
                f"{shards.folder}: stage {stage.name} has a loss on pixels, but these shards contain only latents; "
                "recreate them with `oasis shards --stages FILE` and the same stages"
            )
    for name, times in repeats_per_crop(plan, shards.index["counts"]).items():
        if preset.trial and times > MAX_REPEATS:
            warnings.warn(
                f"{shards.folder}: each of the {shards.index['counts'][name]} crops of size {name} will be seen "
                f"{times:.0f} times, so the model may overfit; create more with `oasis shards --crops`",
                stacklevel=2,
            )
    if shards.index["family"] != preset.family:
        warnings.warn(
            f"{shards.folder}: these crops have the degradation {shards.index['family']!r}, but the preset "
            f"{preset_name} is for {preset.family!r}; run `oasis shards --preset {preset_name}` to match it",
            stacklevel=2,
        )
    if need_motion(plan) and not shards.index["motion"]:
        raise UserError(
            f"{shards.folder}: these shards contain no optical flow, which the loss 'warped' needs; recreate them "
            "with `oasis shards --stages FILE` and the same stages"
        )


def _initial_model(
    settings: TrainingSettings,
    preset: Preset,
    source: CropSource,
    plan: tuple[Stage, ...],
    folder: Path,
    encoder: WanEncoder | None = None,
) -> Oasis:
    """Return the network before its first step; where a state is resumed from, only its shape matters.

    `encoder`: for crops without latents, to which the first layer of a backbone is fitted.
    """
    resumes = (folder / state.FILE).exists()
    if settings.start is not None:
        model = load_trained_model(settings.start, settings.routing, preset)
        if not resumes:
            reopen_gates(model, source, plan[0].sizes[0], settings.seed)
        return model
    if resumes:
        config = legacy.config_of_state(preset.config, folder)
        return network_without_values(config).to_empty(device=device_of_process(settings.device))
    sizes = tuple(sizes_of(plan))
    model = new_model(preset, source, sizes, settings.seed)
    if settings.vae is not None:
        load_vae(model, settings.vae)
    if settings.backbone is not None:
        explained = load_backbone(
            model, settings.backbone, source, sizes, settings.seed, embedding=settings.embedding, encoder=encoder
        )
        if explained is not None:
            files.write_text(folder / "embedding.json", json.dumps({"r_squared_by_latent": explained.tolist()}) + "\n")
    return model


def _settings_record(
    settings: TrainingSettings, preset: Preset, plan: tuple[Stage, ...], source: CropSource
) -> dict[str, Any]:
    """Return the settings with hashes in place of the paths of files, and the origin of the crops."""
    record = asdict(settings) | {"schedule": asdict(preset.schedule), "bf16": preset.bf16, "features": preset.features}
    hashes = {"routing": files.sha256, "backbone": tensors.sha256, "vae": tensors.sha256, "encoder": tensors.sha256}
    record |= {name: sha256(record[name]) for name, sha256 in hashes.items() if record[name] is not None}
    if settings.start in MODELS:  # a name wins over a folder of the same name; its weights depend on the version
        record["start"] = load_model(settings.start).weights_sha256
    elif settings.start is not None and Path(settings.start).is_dir():
        record["start"] = read_config(Path(settings.start) / CONFIG)[0].weights_sha256
    record["stages"] = [asdict(stage) for stage in plan]
    for name in ("videos", "shards", "device", "parallel", "trial"):  # these change rounding at most
        del record[name]
    del record["with_builtin"]  # recorded with the crops
    if isinstance(source, Shards):
        return record | {"crops": source.index}
    videos = hashes_of_videos(settings.videos) if settings.videos else {}
    builtin_clips = settings.with_builtin and holds_crops(BUILTIN_SHAPE, sizes_of(plan))
    return record | {"crops": {"family": preset.family, "built-in": builtin_clips, "videos": videos}}


def find_held_out(folder: Path, settings: TrainingSettings) -> dict[str, Path]:
    """Return the clips in `folder` that neither this run nor that of its starting model trains on, by name.

    Raises:
        UserError: If there are none, or if one could not be read when training is over.
    """
    sources = [] if settings.shards is None else [Shards(settings.shards).index]
    if videos := settings.videos:
        sources.append({"videos": hashes_of_videos(videos), "first_frames": fingerprints_of_videos(videos)})
    if settings.start and (Path(settings.start).parent / state.FILE).is_file():
        sources.append(read_run_record(Path(settings.start).parent)["settings"]["crops"])
    hashes = {digest for source in sources for digest in source["videos"].values()}
    first_frames = [fingerprint for source in sources for fingerprint in source.get("first_frames", ())]
    held_out = held_out_videos(folder, hashes, first_frames)
    list(map_videos(lambda path: sum(1 for _ in frame_arrays(path)), held_out.values(), "checking held-out videos"))
    return held_out


def _machine_record(device: str, processes: int) -> dict[str, Any]:
    """Return hardware and versions, which change rounding alone."""
    return {
        "python": platform.python_version(),
        **{name: version(name) for name in _PACKAGES},
        "device": torch.cuda.get_device_name() if device.startswith("cuda") else "cpu",
        "threads": torch.get_num_threads(),
        "processes": processes,
    }


def read_run_record(folder: Path) -> dict[str, Any]:
    """Return the record of a run from its folder."""
    return json.loads((folder / SETTINGS_FILE).read_text(encoding="utf-8"))
