"""Turn a finished training run into a model folder: weights, head statistics, routing, scores, card."""

import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import UInt8
from matplotlib.figure import Figure
from scipy.fft import dctn, idctn
from torch import Tensor

from oasis.core import files
from oasis.core.files.dataframes import read_csv
from oasis.core.pages import charts
from oasis.core.pages.html import render_template
from oasis.data import builtin, clips
from oasis.data.degrade import recipes
from oasis.data.video.source import count_frames, frame_arrays
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.errors import UserError, errors_as_warnings
from oasis.heads.models import load
from oasis.heads.probe import measure_heads
from oasis.model import tensors
from oasis.model.checkpoint import save
from oasis.model.configs import OasisConfig, with_stored_window
from oasis.model.loading import load_model, mark_as_trained
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.unshuffle import crop_clip, pad_clip
from oasis.model.vae import FastDecoder
from oasis.networks.upscaling import upscale
from oasis.routing import RoutingTable
from oasis.routing.decide import route_heads
from oasis.routing.heads import parse_local_patterns, read_heads, share_of_specialised_heads
from oasis.routing.rules import parse_rule
from oasis.score import intervals
from oasis.score.metrics import perceptual, pixel
from oasis.score.metrics.meter import measure_frames
from oasis.train.dataset import BUILTIN_SHAPE
from oasis.train.encoder import WanEncoder
from oasis.train.run import read_run_record
from oasis.train.shards import Shards
from oasis.train.stages import CropSize
from oasis.train.videos import holds_crops, reduce_by_2

SEGMENT = 17
PROFILED_CROP = 48, 80
"""Rows and columns of the clips on which the heads are measured."""
SEGMENTS = 3
METRICS = {
    "psnr_y": partial(measure_frames, pixel.make, "psnr@y"),
    "gmsd": partial(measure_frames, perceptual.make, "gmsd@pyiqa"),
    "ms_ssim": partial(measure_frames, pixel.make, "ms_ssim@pyiqa"),
}
MS_SSIM_SIDE = 161
"""Minimum frame side at which the window of MS-SSIM fits into its fifth scale."""
DIRECTION = {"psnr_y": 1, "gmsd": -1, "ms_ssim": 1}
"""1 where more is better, -1 where less is."""
_CURVES = {
    "explained": "share of the linear skip's error explained",
    "pixel": "pixel loss",
    "loss": "weighted sum of losses",
}


def publish(
    model: Oasis,
    run: Path,
    check: Mapping[str, Path] | None,
    *,
    rule: str,
    routing: Path | None = None,
    device: str = "cpu",
    shards: Path | None = None,
) -> Path:
    """Write RUN/model, which `load_model` takes by its folder, and return it.

    The weights are stored as float16, and all measurements use the stored weights. A model trained with `routing` keeps
    its patterns; a dense model is routed by `rule`. `check` has held-out videos. RUN/notes.md, if it exists, is added
    to the card. Heads are profiled on the built-in clips or, if the model specifies a tile, on crops of that size from
    `shards`, because a head's pattern depends on the input size.
    """
    crops = _crops_of_tile(model.config, shards)
    folder = run / "model"
    heads_csv = folder / "heads.csv"
    weights_sha256 = save(model, folder, trained=True, dtype=torch.float16)
    patterns = model.config.dit.local_patterns
    if routing is not None:
        table = mark_as_trained(RoutingTable.load(routing), weights_sha256)
        stored = [pattern.name for pattern in table.patterns.values()]
        _measure_heads(folder, with_stored_window(patterns, stored), crops, device)
        table.save(folder / "routing.json")
    elif previous_table := reusable_routing(folder, weights_sha256):
        table = previous_table
    else:
        _measure_heads(folder, patterns, crops, device)
        table = route_heads(read_heads(heads_csv), parse_rule(rule), heads_csv_sha256=files.sha256(heads_csv))
        table.save(folder / "routing.json")
    statistics = read_heads(heads_csv)
    with errors_as_warnings("loss.png"), files.replacing_file(folder / "loss.png") as temporary_file:
        plot_loss(run / "log.csv").savefig(temporary_file, dpi=120, metadata={"Software": None})
    methods: dict[str, Callable[[HeldOutPair], Tensor]] = {
        "bicubic": upscale_bicubically,
        "in-band": remove_in_band_errors,
        "dense": upscaling_method(load_model(folder).model.to(device)),
        "routed": upscaling_method(load_model(folder, table).model.to(device)),
    }
    files.write_csv(folder / "scores.csv", score_methods(methods, list(held_out_pairs(check))))
    notes = run / "notes.md"
    settings = read_run_record(run)["settings"]
    crop_sizes = [CropSize(**size) for stage in settings["stages"] for size in stage["sizes"]]
    has_builtin = settings["crops"].get("built-in", True) and holds_crops(BUILTIN_SHAPE, crop_sizes)
    builtin_names = builtin.builtin_clip_names("train") if has_builtin else ()
    text = render_card(
        scores=read_csv(folder / "scores.csv"),
        share=share_of_specialised_heads(statistics),
        table=table,
        hours=hours_of_stages(run / "log.csv"),
        clips=[*builtin_names, *sorted(settings["crops"]["videos"])],
        config=model.config,
        settings=settings,
        profiled_crops=len(crops),
        patterns=list(statistics["pattern"].unique()),
        trained_routed=routing is not None,
        notes=notes.read_text(encoding="utf-8").strip() if notes.exists() else "",
    )
    files.write_text(folder / "README.md", text)
    return folder


def reusable_routing(folder: Path, weights_sha256: str) -> RoutingTable | None:
    """Return the routing table from a previous call, if it matches these weights and the current heads.csv.

    A run that fine-tunes with a table can only resume with the identical file, and a regenerated table could record
    different versions.
    """
    path, heads_csv = folder / "routing.json", folder / "heads.csv"
    if not (path.exists() and heads_csv.exists()):
        return None
    table = RoutingTable.load(path)
    measured = table.weights_sha256, table.probe.get("heads_csv_sha256")
    return table if measured == (weights_sha256, files.sha256(heads_csv)) else None


def _crops_of_tile(config: OasisConfig, shards: Path | None) -> list[tuple[str, Tensor]]:
    if config.tile is None or shards is None:
        return []
    frames, height, width = config.tile
    size = CropSize(batch=1, frames=frames, height=config.scale * height, width=config.scale * width)
    stored = Shards(shards)
    return stored.lq_crops(size) if size.name in stored.index["counts"] else []


def _measure_heads(folder: Path, patterns: Sequence[str], crops: Sequence[tuple[str, Tensor]], device: str) -> None:
    """Write heads.csv for a model folder, from named LQ crops or, if there are none, the built-in clips."""
    adapter = load(str(folder), device=device)
    selection = clips.ClipSelection(frames=SEGMENT, crop=PROFILED_CROP)
    crops = crops or [(clip.name, clip.lq) for clip in clips.load_selected_clips("builtin", selection)]
    statistics = measure_heads(adapter, crops, parse_local_patterns(patterns)).heads
    files.write_csv(folder / "heads.csv", statistics, 9)


@torch.no_grad()
def publish_decoder(model: Oasis, run: Path, check: Mapping[str, Path] | None, encoder: WanEncoder) -> Path:
    """Write RUN/decoder.safetensors, in float16, and RUN/scores.csv, its scores on latents from `encoder`."""
    assert isinstance(model.vae, FastDecoder)
    decoder, patch = model.vae, (1, 1, 1)

    def decode_pair(pair: HeldOutPair) -> UInt8[Tensor, "t 3 y x"]:
        lq, hr = (rearrange(to_network(x), "t c h w -> 1 c t h w").to(model.device) for x in (pair.lq, pair.hr))
        clip = decoder.decode(encoder.encode(pad_clip(hr, 1, patch)), pad_clip(lq, model.scale, patch))
        return from_network(rearrange(crop_clip(clip, lq.shape[2:], model.scale), "1 c t h w -> t c h w").cpu())

    tensors.write_file(run / "decoder.safetensors", decoder.state_dict(), torch.float16)
    scored = score_methods({"bicubic": upscale_bicubically, "decoder": decode_pair}, list(held_out_pairs(check)))
    files.write_csv(run / "scores.csv", scored)
    return run / "decoder.safetensors"


@dataclass(frozen=True, kw_only=True)
class HeldOutPair:
    """One held-out segment: its group ("built-in" or "real"), its clip's name, LQ and HR frames."""

    group: str
    name: str
    lq: UInt8[Tensor, "t 3 h w"]
    hr: UInt8[Tensor, "t 3 y x"]


def held_out_pairs(real: Mapping[str, Path] | None) -> Iterator[HeldOutPair]:
    """Yield the held-out built-in clips, and segments of the `real` videos, each degraded at random."""
    for name in builtin.builtin_clip_names("test"):
        clip = builtin.render_clip(name)
        yield HeldOutPair(group="built-in", name=name, lq=frames_to_tensor(clip.lq), hr=frames_to_tensor(clip.hr))
    for number, (clip_name, path) in enumerate((real or {}).items()):
        length, frames, passed = count_frames(path), frame_arrays(path), 0
        count = min(SEGMENTS, max(1, length // SEGMENT))
        for segment, start in enumerate(np.linspace(0, max(0, length - SEGMENT), count).astype(int)):
            # One segment at a time: a video of some minutes is larger than memory.
            hr = np.stack(list(itertools.islice(frames, start - passed, start - passed + SEGMENT)))
            passed = start + SEGMENT
            if min(hr.shape[1:3]) >= 720:
                hr = reduce_by_2(hr)
            hr = hr[:, : hr.shape[1] // 4 * 4, : hr.shape[2] // 4 * 4]
            recipe = recipes.draw_recipe("standard", np.random.default_rng((number, segment)), *hr.shape[:3])
            lq = np.stack(list(recipes.apply_recipe(recipe, hr, seed=1000 * number + segment)))
            name = f"{clip_name}-{start}"
            yield HeldOutPair(group="real", name=name, lq=frames_to_tensor(lq), hr=frames_to_tensor(hr))


def score_methods(methods: Mapping[str, Callable[[HeldOutPair], Tensor]], pairs: Sequence[HeldOutPair]) -> pd.DataFrame:
    """Return rows (group, clip, method, measure, value); methods return HR frames for a pair.

    Clips that are too small for MS-SSIM have no row of it.
    """
    rows = []
    for pair, (name, method) in itertools.product(pairs, methods.items()):
        output, gt = (rearrange(frames, "t c h w -> t h w c").numpy() for frames in (method(pair), pair.hr))
        columns = {"group": pair.group, "clip": pair.name, "method": name}
        for metric, compare in METRICS.items():
            if metric != "ms_ssim" or min(gt.shape[1:3]) >= MS_SSIM_SIDE:
                rows.append(columns | {"measure": metric, "value": compare(output, gt)})
    return pd.DataFrame(rows)


def upscale_bicubically(pair: HeldOutPair) -> UInt8[Tensor, "t 3 y x"]:
    """Upscale by 4 with the bicubic filter (a = -0.75, torch's), pixel centres aligned as areas."""
    return from_network(F.interpolate(to_network(pair.lq), scale_factor=4, mode="bicubic"))


def remove_in_band_errors(pair: HeldOutPair) -> UInt8[Tensor, "t 3 y x"]:
    """Return bicubic frames without the errors that the LQ grid could represent: an upper limit, not a method."""
    return correct_in_band_errors(upscale_bicubically(pair), pair.hr, scale=4)


def upscaling_method(model: Oasis) -> Callable[[HeldOutPair], Tensor]:
    """Return the model as a method, with the tiles that `oasis upscale` uses."""
    return lambda pair: torch.stack(list(upscale(model, pair.lq, model.tiling(*pair.lq.shape[2:])))).cpu()


def gains(scores: pd.DataFrame, method: str, baseline: str = "bicubic") -> pd.DataFrame:
    """Return the mean gain of `method` with a 95 % confidence interval over clips, positive where `method` is better.

    Rows (group, measure, baseline, method, gain, low, high, clips, won).
    """
    table = scores.pivot_table(index=["group", "measure", "clip"], columns="method", values="value")
    rows = []
    for (group, metric), values in table.groupby(level=["group", "measure"], sort=False):
        difference = ((values[method] - values[baseline]) * DIRECTION[str(metric)]).droplevel(["group", "measure"])
        gain = intervals.mean_with_interval(difference)
        means = {baseline: values[baseline].mean(), method: values[method].mean()}
        interval = {"gain": gain.value, "low": gain.low, "high": gain.high}
        counts = {"clips": len(difference), "won": int((difference > 0).sum())}
        rows.append({"group": group, "measure": metric, **means, **interval, **counts})
    return pd.DataFrame(rows)


def correct_in_band_errors(
    upscaled: UInt8[Tensor, "t 3 y x"], hr: UInt8[Tensor, "t 3 y x"], scale: int
) -> UInt8[Tensor, "t 3 y x"]:
    """Return `upscaled` with its errors below the Nyquist frequency of the LQ grid corrected from the ground truth.

    Frequencies are those of each frame's 2-D DCT-II, which reflects frames at their borders: rows below y / scale and
    columns below x / scale. Detail above them cannot come from one LQ frame: it comes from aliasing that moves between
    frames, or is guessed. ValueError if the frames differ in shape or are no multiple of `scale`.
    """
    y, x = hr.shape[-2:]
    if upscaled.shape != hr.shape or y % scale or x % scale:
        raise UserError(
            f"the frames of shape {tuple(upscaled.shape)} and {tuple(hr.shape)} must have the same shape, with sides "
            f"that are multiples of {scale}"
        )
    frames = []
    for output, gt in zip(upscaled, hr, strict=True):  # frame by frame, for memory
        error = dctn(gt.double().numpy() - output.double().numpy(), axes=(-2, -1), norm="ortho")
        error[:, y // scale :] = 0
        error[:, :, x // scale :] = 0
        frames.append(output + torch.from_numpy(idctn(error, axes=(-2, -1), norm="ortho")))
    return torch.stack(frames).round().clamp(0, 255).to(torch.uint8)


def plot_loss(log: Path) -> Figure:
    """Draw the training log, one panel per stage: its main value and the running median."""
    curves = []
    for stage, rows in pd.read_csv(log).groupby("stage", sort=False):
        column = next(name for name in _CURVES if rows[name].notna().any())
        median = rows[column].rolling(21, min_periods=1).median()
        for series, values in (("every tenth step", rows[column]), ("running median", median)):
            panel = f"{stage}: {_CURVES[column]}"
            curves.append(pd.DataFrame({"panel": panel, "series": series, "x": rows["step"], "value": values}))
    small_dots = {"marker": ".", "markersize": 2}  # a single point is invisible without a marker
    styles = {"every tenth step": small_dots | {"color": "0.75", "linewidth": 0.8}, "running median": small_dots}
    return charts.line_chart(pd.concat(curves), styles=styles, beside=2, xlabel="step")


def hours_of_stages(log: Path) -> dict[str, float]:
    """Return the hours of every stage of a training log."""
    return {str(stage): seconds / 3600 for stage, seconds in pd.read_csv(log).groupby("stage")["seconds"].max().items()}


def render_card(scores: pd.DataFrame, **variables: Any) -> str:
    """Return the model card as Markdown; `variables`: the other variables of its template."""
    segments = scores.loc[scores["group"] == "real", "clip"]  # named like their videos, with the number of a frame
    videos = sorted({str(name).rpartition("-")[0] for name in segments})
    network = network_without_values(variables["config"])
    numbers = {
        "all": sum(tensor.numel() for tensor in network.state_dict().values()),
        "buffers": sum(buffer.numel() for buffer in network.buffers()),
    }
    variables |= {"scores": scores, "gains": gains, "videos": videos, "numbers": numbers}
    return render_template("train/published.md.j2", str, **variables)
