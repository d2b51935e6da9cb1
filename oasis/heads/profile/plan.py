"""The settings of `oasis profile`, and their validation against the model and the clips."""

import hashlib
import json
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial

import numpy as np
import torch
from torch import Tensor

import oasis
from oasis.attention.patterns.grid import Grid
from oasis.attention.statistics import QUERIES
from oasis.core import files, runs
from oasis.data import builtin, clips
from oasis.data.clips import LoadedClip
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError
from oasis.heads.models import ModelAdapter, common_grid, load, upscalers
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.models.upscalers import UpscalerAdapter
from oasis.heads.profile import summaries
from oasis.heads.profile.recording import choose_clip
from oasis.heads.profile.startup import RenderedClips
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.routing import FRAME, Pattern
from oasis.routing.heads import IMPORTANCE, PATTERNS, parse_local_patterns
from oasis.routing.rules import DEFAULT_BUDGET, STATISTICS, Choices, Rule, default_rule, parse_rule


@dataclass(frozen=True, kw_only=True)
class ProfileRequest:
    """The settings of `oasis profile`.

    Attributes:
        model: The model, as named on the command line.
        data: The clips. Upscalers read low-quality clips. Other pipelines read the ground truth if there is one,
            as for built-in clips, and otherwise the clip itself.
        rule: The routing rule; by default a budget of half the dense attention FLOPs.
        patterns: The candidate local patterns.
        frames: The maximum number of frames per clip.
        crop: The maximum height and width.
        queries: Queries sampled per latent frame for diagnostics. Routing statistics use all queries.
        steps: The timesteps of density.csv, noisiest first.
        run_steps: The length of the sampling run that reads density.csv, if `steps` is a subset of it.
        backend: The attention backend of an OASIS model.
        device: Where the model runs.
        diffusers: How to run a diffusers model.
        command: The command line, for run.json.
        time: Also count the FLOPs of the dense and the routed forward pass on one clip.
        statistic: The column of heads.csv that the rule minimises.
        importance: Add the column `importance` to heads.csv; implied if it is the `statistic`.
        summaries: Also write a routing with summary keys.
        run_size: The frames, height and width that this routing is chosen for. By default it is the crop, and for
            an OASIS model on a GPU the tile that it was trained at.
        rounds: Timed rounds of the comparison of the dense and routed models on held-out frames; 0 skips it.
        explorer_detail: Scales the number of attention weights that the head explorer stores; 0 leaves it out.
        explorer_clip: The name of the explorer's clip; by default the one with the most colour and motion.
        bench: The words of the command that scores a routing, up to the routing's path.
    """

    model: str = "tiny"
    data: str = "builtin"
    rule: str | None = None
    patterns: tuple[str, ...] = PATTERNS
    frames: int = 17
    crop: tuple[int, int] = (48, 80)
    queries: int = QUERIES
    steps: tuple[float, ...] | None = None
    run_steps: int | None = None
    backend: str = "folded"
    device: str = "cpu"
    diffusers: DiffusersOptions | None = None
    command: str = ""
    time: bool = False
    statistic: str = "kl_mean"
    importance: bool = False
    summaries: bool = False
    run_size: tuple[int, int, int] | None = None
    rounds: int = 0
    explorer_detail: float = 0.0
    explorer_clip: str | None = None
    bench: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.statistic not in (allowed := (*STATISTICS, IMPORTANCE)):
            raise UserError(f"--statistic is {self.statistic!r}, but must be one of: {', '.join(allowed)}")
        if self.run_size and not self.summaries:
            raise UserError("--run-size only applies to the choice of summary keys; add --summaries, or remove it")
        for option, value in (("--rounds", self.rounds), ("--explorer-detail", self.explorer_detail)):
            if not 0 <= value < math.inf:
                raise UserError(f"{option} is {value}; pass a positive number, or 0 to turn it off")

    @property
    def needs_importance(self) -> bool:
        """Whether heads.csv gets the column `importance`."""
        return self.importance or self.statistic == IMPORTANCE

    @property
    def cut(self) -> clips.ClipSelection:
        """The frames and crop that are taken from each clip."""
        return clips.ClipSelection(frames=self.frames, crop=self.crop)


@dataclass(frozen=True, kw_only=True)
class ProfilePlan:
    """A validated request with its loaded model and clips (name, frames); `started` is when loading began.

    `thumbnails` are of the whole frames. `explored` is the clip of the head explorer, and `run_grid` the token grid
    that summaries are chosen for.
    """

    request: ProfileRequest
    adapter: ModelAdapter
    clips: Sequence[tuple[str, Tensor]]
    thumbnails: Mapping[str, str]
    patterns: Sequence[Pattern]
    rule: Rule
    run_timesteps: Sequence[float]
    started: float
    explored: LoadedClip
    run_grid: Grid | None = None

    @property
    def settings_sha256(self) -> str:
        """A hash of everything that the tables depend on."""
        request = self.request
        settings = {
            "subject": asdict(self.adapter.description),
            "clips": [(name, frames.shape, _sha256_of_pixels(frames)) for name, frames in self.clips],
            "patterns": [pattern.name for pattern in self.patterns],
            "rule": str(self.rule),
            "queries": request.queries,
            "steps": [request.steps, list(self.run_timesteps)],
            "device": runs.device_name(request.device),
            "oasis": oasis.__version__,
            "torch": torch.__version__,
        }
        if request.needs_importance or request.statistic != ProfileRequest.statistic:  # other hashes stay valid
            settings["statistic"] = [request.statistic, request.needs_importance]
        if request.summaries:
            settings["summaries"] = str(self.run_grid) if self.run_grid else True
        return files.sha256_of_text(json.dumps(settings, default=str))


def _sha256_of_pixels(frames: Tensor) -> str:
    return hashlib.sha256(frames.contiguous().numpy().tobytes()).hexdigest()


def make_plan(
    request: ProfileRequest, pool: ThreadPoolExecutor | None, rendered: RenderedClips = dict, *, every_grid: bool = True
) -> ProfilePlan:
    """Load the model and clips, and validate the request before anything is measured.

    Without `every_grid`, the plan has only the layers of a network's most common token grid, as the ablations do.
    """
    started = time.monotonic()
    rule = None if request.rule is None else parse_rule(request.rule)
    parse_local_patterns(request.patterns)  # before the model is loaded
    adapter = load(request.model, options=request.diffusers, backend=request.backend, device=request.device)
    run_timesteps = adapter.run_timesteps(request.run_steps) if request.run_steps else request.steps or ()
    for timestep in request.steps or ():
        with adapter.at_timestep(timestep):  # raises if the model does not support it
            pass
    selected, thumbnails = [], {}
    for clip in _load_clips(request, pool, rendered()):
        selected.append(clips.crop_clip(clip, request.cut, adapter.description.clean, adapter.description.enlarge))
        thumbnails[clip.name] = clip.thumbnail
    cropped = [(clip.name, clip.lq) for clip in selected]
    has_frames = False
    if every_grid and isinstance(adapter, UpscalerAdapter):
        adapter = adapter.whole(cropped[0][1])
        has_frames = any(grid.t > 1 for grid in adapter.grids(cropped[0][1]))
    grid, names = common_grid(adapter, cropped), request.patterns
    if (has_frames or grid.t > 1) and names == upscalers.PATTERNS:  # the default, chosen before the grid was known
        names = (FRAME.name, *names)
    patterns = parse_local_patterns(names, adapter.description.text)
    if not isinstance(adapter, UpscalerAdapter) or adapter.has_one_shape(cropped[0][1]):
        rule = _check_rule_is_feasible(rule, patterns, grid, adapter.description.shape)
    plan = ProfilePlan(
        request=request,
        adapter=adapter,
        clips=cropped,
        thumbnails=thumbnails,
        patterns=patterns,
        rule=rule or Rule(name="budget", parameters={"ratio": DEFAULT_BUDGET}),
        run_timesteps=run_timesteps,
        started=started,
        explored=choose_clip(selected, request.explorer_clip),
        run_grid=_run_grid(request, adapter),
    )
    if request.summaries:
        summaries.check(adapter, cropped[0][1], patterns, plan.rule, plan.run_grid)
    return plan


def _run_grid(request: ProfileRequest, adapter: ModelAdapter) -> Grid | None:
    """Return the token grid that summaries are chosen for, or None for that of the crop."""
    size = request.run_size
    if size is None and request.summaries and request.device != "cpu" and isinstance(adapter, OasisAdapter):
        size = adapter.loaded.model.config.tile
    return size and adapter.grid(torch.zeros(size[0], 3, *size[1:], dtype=torch.uint8))


def _load_clips(
    request: ProfileRequest, pool: ThreadPoolExecutor | None, rendered: Mapping[str, builtin.BuiltinClip]
) -> Iterator[clips.LoadedClip]:
    """Yield the clips of a request, without rendering those in `rendered` again."""

    def load_clip(render: Callable[[str], clips.LoadedClip], name: str) -> clips.LoadedClip:
        if name not in rendered:
            return render(name)
        lq, hr = (frames_to_tensor(frames) for frames in (rendered[name].lq, rendered[name].hr))
        return clips.LoadedClip(name=name, lq=lq, hr=hr, fps=builtin.FPS)

    def mapper(render: Callable[[str], clips.LoadedClip], names: Sequence[str]) -> Iterator[clips.LoadedClip]:
        return (pool.map if pool else map)(partial(load_clip, render), names)

    return clips.load_clips(request.data, frames=request.frames, mapper=mapper)


def _check_rule_is_feasible(rule: Rule | None, patterns: Sequence[Pattern], grid: Grid, shape: tuple[int, int]) -> Rule:
    """Return the rule or the default rule; raise `UserError` if no head statistics could satisfy it."""
    choices = Choices.of_patterns(patterns, grid, np.zeros((*shape, len(patterns))))
    rule = rule or default_rule(choices)
    rule.choose(choices)
    return rule
