"""Run upscalers on an excerpt as `oasis upscale` does, time and score them, and recommend one."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import torch

from oasis.benchmark.leaderboard.cells import three_digits
from oasis.core.pages.html import file_name
from oasis.core.runs.timing.rounds import seconds_of
from oasis.data import weights
from oasis.data.video.source import describe_source
from oasis.data.video.upright import Pixels
from oasis.extras.compare.excerpt import CLIP, Excerpt
from oasis.networks.loaded import LoadedModel
from oasis.networks.upscaler import Network
from oasis.score import registry
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_method
from oasis.upscaling.defaults import REASON, RECOMMENDED
from oasis.upscaling.estimate import computed_share
from oasis.upscaling.planning import UpscaleOptions, upscale_file

FLICKER = "ewarp@dis-output-full-occ-x1000"
SHIFT, DRIFT = "colour@shift", "colour@drift"
GT_METRICS = ("lpips@alex", "psnr@y")
"""The first available metric decides which output is best; LPIPS agrees with viewers more often."""
_TRIAL_SHAPE = (1, 3, 4, 48, 48)  # shape of the clip that is used to time networks


@dataclass(frozen=True, kw_only=True)
class UpscaledExcerpt:
    """A model's output for an excerpt, with the seconds per full frame and the metric values.

    `origin` describes the file of an output made by another program, and is "" otherwise. For such outputs, `seconds`
    is the stated time, or None.
    """

    name: str
    clip: Path
    scale: int
    seconds: float | None
    origin: str = ""
    values: Mapping[str, float] = field(default_factory=dict)


def estimate_seconds(model: Network, excerpt: Excerpt) -> float:
    """Estimate the seconds that a model needs for an excerpt by timing a small clip."""
    clip = describe_source(excerpt.clip)
    trial = torch.zeros(_TRIAL_SHAPE, device=model.device, dtype=model.dtype)
    with torch.inference_mode():
        model(trial[:, :, :1])  # the first call takes longer
        seconds = seconds_of(lambda: model(trial), model.device)
    return seconds * _processed_pixels(model, len(clip.times), clip.height, clip.width) / (trial.numel() / 3)


def _processed_pixels(model: Network, frames: int, height: int, width: int) -> int:
    """Return the number of pixels that a model processes for a clip, counting tile overlaps repeatedly."""
    calls = model.tiling(height, width).calls((frames, height, width))
    return sum(t * h * w * times for (t, h, w), times in calls.items())


def output_path(name: str, excerpt: Excerpt) -> Path:
    """Return the path of a model's output."""
    return excerpt.folder / "outputs" / file_name(name) / CLIP


def upscale_excerpt(
    loaded: LoadedModel,
    name: str,
    excerpt: Excerpt,
    progress: Callable[[int], Any],
    previews: Iterable[Sequence[Pixels]] = (),
) -> UpscaledExcerpt:
    """Upscale an excerpt, or reuse an earlier result. `progress` is as in `upscale_file`.

    `previews` are frames sampled from the video. They are used to estimate how much of it is static and therefore
    skipped.
    """
    model = loaded.model
    source = describe_source(excerpt.clip)
    original = excerpt.source
    out = output_path(name, excerpt)
    finished = upscale_file(loaded, excerpt.clip, out, UpscaleOptions(find_cuts=False), progress=progress)
    frames = len(source.times)
    whole, cropped = (_processed_pixels(model, frames, clip.height, clip.width) for clip in (original, source))
    moving = computed_share(model, original, previews) / finished.record.get("computed", 1.0)
    seconds = finished.record["seconds"] / frames * (whole / cropped) * moving
    return UpscaledExcerpt(name=name, clip=out, scale=model.scale, seconds=seconds)


def with_scores(upscaled: UpscaledExcerpt, excerpt: Excerpt) -> UpscaledExcerpt:
    """Add flicker and colour metrics to an output, and full-reference metrics if there is a ground truth."""
    gt_metrics = registry.PROFILES["verify"].measures if excerpt.gt else ()
    needed = {name: registry.find(name).weights for name in gt_metrics}
    available = [name for name in needed if all(weights.weights_state(weight) == "here" for weight in needed[name])]
    method = upscaled.clip.parent
    request = ScoreRequest(
        outputs=method,
        gt=excerpt.gt and excerpt.gt.parent,
        lq=excerpt.clip.parent,
        scale=upscaled.scale,
        metrics=" ".join((*available, FLICKER, SHIFT, DRIFT)),
        method=method.name,
        align="as-is",  # already aligned, and colour changes must be measured, not corrected
        threads=torch.get_num_threads(),
    )
    rows = score_method(request, excerpt.folder / "scores" / method.name).scores
    return replace(upscaled, values={row.measure: row.value for row in rows if row.value is not None})


def recommend(outputs: Sequence[UpscaledExcerpt]) -> tuple[str, str]:
    """Return a recommendation sentence and the recommended model's name ("" if it was not compared).

    With a ground truth this is the model closest to it; otherwise it is `RECOMMENDED`.
    """
    for metric in map(registry.find, GT_METRICS):
        values = {output.name: output.values[metric.name] for output in outputs if metric.name in output.values}
        if len(values) == len(outputs) > 1:
            best, second, *_ = sorted(values, key=values.__getitem__, reverse=metric.better == "higher")
            best_value, second_value = (three_digits(values[name]) for name in (best, second))
            numbers = f"{metric.label} {best_value}; {second} {second_value}"
            return f"On these frames {best} is closest to the ground truth ({numbers}).", best
    if any(output.name == RECOMMENDED for output in outputs):
        return f"Recommended: {RECOMMENDED}, {REASON}.", RECOMMENDED
    is_downloaded = weights.weights_state(RECOMMENDED) == "here"
    remedy = f"add it with --models {RECOMMENDED}" if is_downloaded else f"download it with `oasis fetch {RECOMMENDED}`"
    return f"Recommended: {RECOMMENDED}, {REASON}. It is not compared here; {remedy}.", ""
