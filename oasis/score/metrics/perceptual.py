"""Perceptual, no-reference and structural quality metrics from lpips and pyiqa.

The lpips package is BSD-licensed. pyiqa is PolyForm-Noncommercial, and is imported only when one of its metrics is
requested.
"""

import functools
import itertools
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Literal
from unittest import mock

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from numpy import ndarray
from torch import Tensor, nn

from oasis.data import weights
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.metrics.feature_cache import with_cached_gt
from oasis.score.metrics.loading import (
    clip_importable,
    fill_network,
    load_tensors,
    naming_wrong_file,
    pyiqa_class,
    without_trunk_downloads,
)
from oasis.score.metrics.meter import Frame, Framewise, Setting, known, measure_clip, scored_region
from oasis.video.luma import BT601_LIMITED
from oasis.video.source import frame_arrays

COMPARED_FRAMES = 4
"""Number of evenly spaced frames that `distances_between_files` compares."""
Score = Callable[[Frame, Frame | None], float]
Distance = Callable[[Float[Tensor, "1 3 h w"], Float[Tensor, "1 3 h w"]], Float[Tensor, ""]]


def make(names: Sequence[str], setting: Setting) -> Framewise:
    """Return the meter of `names`.

    Raises `weights.MissingWeights` without weights, ValueError for a clip that is too short.
    """
    return Framewise({name: _make_score(registry.split_frames(name)[0], setting) for name in names}, setting)


def lpips_network(net: Literal["alex", "vgg"], device: str = "cpu") -> Distance:
    """Return LPIPS v0.1 (Zhang et al. 2018, the package lpips) as a function of two frames, RGB in [0, 1].

    Raises `weights.MissingWeights` without the weights of its backbone, ValueError for wrong ones.
    """
    network = _load_lpips(net, weights.find_weights({"alex": "alexnet", "vgg": "vgg16"}[net]), device)
    return lambda first, second: network(first.to(device), second.to(device), normalize=True).squeeze()


def distances_between_files(
    names: str, lengths: Mapping[Path, int], device: str
) -> dict[str, Callable[[Path, Path], float]]:
    """Return a distance function of two videos for each metric. `lengths` gives each video's frame count.

    Raises UserError for a metric that is not a distance between frames.
    """
    compared = registry.parse_names(names)
    for name in compared:
        metric = registry.find(name)
        if metric.better != "lower" or metric.needs != "reference" or metric.module != "perceptual":
            allowed = "a distance between frames: lpips, dists or gmsd"
            raise UserError(f"--metrics is {name}, but --references needs {allowed}")

    @functools.cache
    def frames_of(path: Path) -> list[UInt8[ndarray, "h w 3"]]:
        return list(itertools.islice(frame_arrays(path), 0, None, -(-lengths[path] // COMPARED_FRAMES)))

    def distance(name: str, one: Path, other: Path) -> float:
        frames = frames_of(one), frames_of(other)
        return measure_clip(make, [name], *frames, clip=one.name, device=device)[name].value

    return {name: functools.partial(distance, name) for name in compared}


def _make_score(name: str, setting: Setting) -> Score:
    if name == "clipiqa@dove":
        of_rgb = _make_score("clipiqa@pyiqa", setting)
        return lambda output, _: of_rgb(output.stored, None)
    metric, device = registry.find(name), setting.device
    paths = [weights.find_weights(weight) for weight in metric.weights]
    if name in _STATISTICS:
        return _STATISTICS[name](*paths)
    if metric.name.startswith("lpips@"):
        network = lpips_network("vgg" if name == "lpips@vgg" else "alex", device)
    elif name == "dists@pyiqa":
        network = with_cached_gt(_load_dists(*paths, device), weights.hash_weights("vgg16"))
    elif name in _NETWORKS:
        network = _NETWORKS[name](*paths, device)
    else:
        network = _pyiqa_metric(name.removesuffix("@pyiqa"), device)
    rows, columns = scored_region(name, setting)

    def score(output: Frame, reference: Frame | None) -> float:
        inputs = [output] if metric.needs == "nothing" else [output, known(reference)]
        return float(network(*(frame.tensor[..., rows, columns].to(device) for frame in inputs)))

    return score


@functools.cache
def _pyiqa_metric(family: str, device: str) -> nn.Module:
    """Return pyiqa's module with its default options, which papers use."""
    import pyiqa  # slow to import, and under a licence of its own

    return pyiqa.create_metric(family, device=device).net


@functools.cache
def _load_lpips(net: str, path: Path, device: str) -> nn.Module:
    import lpips

    with without_trunk_downloads():
        network = lpips.LPIPS(net=net, pretrained=False, pnet_rand=True, verbose=False)
    # The package's own loader for its linear layers fails from torch 2.16 on.
    network.load_state_dict(load_tensors(Path(lpips.__file__).parent / f"weights/v0.1/{net}.pth"), strict=False)
    with naming_wrong_file(path, "LPIPS's backbone"):
        fill_network(network.net, _backbone_tensors(path, network.net))
    return network.eval().requires_grad_(False).to(device)


@functools.cache
def _load_dists(path: Path, backbone: Path, device: str) -> nn.Module:
    architecture = pyiqa_class("DISTS")
    with without_trunk_downloads():
        network = architecture(pretrained=False)
    state = {name: value for name, value in network.state_dict().items() if not value.is_meta}
    with naming_wrong_file(path, "DISTS"):
        parameters = load_tensors(path)
        if set(parameters) != {"alpha", "beta"}:
            raise UserError(f"it contains {', '.join(parameters)} instead of alpha and beta")
    with naming_wrong_file(backbone, "DISTS's backbone"):
        return fill_network(network, state | parameters | _backbone_tensors(backbone, network)).to(device)


def _backbone_tensors(path: Path, network: nn.Module) -> dict[str, Tensor]:
    """Load torchvision's backbone tensors under `network`'s names, such as slice2.5 for features.5."""
    stored = load_tensors(path)
    missing = [name for name, value in network.state_dict().items() if value.is_meta]
    return {name: stored[f"features.{name.partition('.')[2]}"] for name in missing}


@functools.cache
def _load_clipiqa(path: Path, device: str) -> nn.Module:
    with clip_importable():
        from pyiqa.archs import clip_model, clipiqa_arch
    with naming_wrong_file(path, "CLIP RN50"), torch.random.fork_rng(devices=[]):
        network = clip_model.build_model(load_tensors(path)).float()
        network.visual.attnpool.forward = partial(_pool_by_attention, network.visual.attnpool)
        with mock.patch.object(clipiqa_arch, "load", lambda *_: network):  # which needs torch.jit.load
            return clipiqa_arch.CLIPIQA().eval().to(device)


def _pool_by_attention(pool: Any, features: Float[Tensor, "b c h w"], *_: bool) -> Float[Tensor, "b e"]:
    """Return CLIP's attention pooling without positions. pyiqa's takes quadratic time, for queries that it discards."""
    tokens = rearrange(features, "b c h w -> b (h w) c")
    tokens = torch.cat([tokens.mean(dim=1, keepdim=True), tokens], dim=1)
    projected = pool.q_proj(tokens[:, :1]), pool.k_proj(tokens), pool.v_proj(tokens)
    query, key, value = (rearrange(x, "b n (heads d) -> b heads n d", heads=pool.num_heads) for x in projected)
    return pool.c_proj(nn.functional.scaled_dot_product_attention(query, key, value).flatten(1))


@functools.cache
def _load_koniq_network(name: str, path: Path, device: str, **options: float) -> nn.Module:
    # Import first, or its module would keep the functions that `without_trunk_downloads` patches.
    architecture = pyiqa_class(name)
    with without_trunk_downloads():
        network = architecture(pretrained=False, **options)
    with naming_wrong_file(path, name):
        return fill_network(network, load_tensors(path)).to(device)


# Loaders of pyiqa's networks, called with the weight paths and the device. 0.8 is the scale that pyiqa's `maniqa` uses
# with these weights.
_NETWORKS: dict[str, Callable[..., nn.Module]] = {
    "clipiqa@pyiqa": _load_clipiqa,
    "musiq@pyiqa": partial(_load_koniq_network, "MUSIQ"),
    "maniqa@pyiqa": partial(_load_koniq_network, "MANIQA", scale=0.8),
}


@functools.cache
def _load_niqe_or_nrqm(name: str, path: Path, crop: int = 0, colour: str = "yiq") -> Score:
    architecture = pyiqa_class(name)
    with naming_wrong_file(path, name):
        network = architecture(crop_border=crop, color_space=colour, pretrained_model_path=str(path))
    return lambda frame, _: float(network(frame.tensor))


@functools.cache
def _load_niqe_basicsr(path: Path) -> Score:
    """Return pyiqa's NIQE of BasicSR's luma against BasicSR's parameters: equal to BasicSR's own within 1e-5."""
    from pyiqa.archs.niqe_arch import calculate_niqe

    with naming_wrong_file(path, "NIQE"), np.load(path) as stored:
        mean, covariance = (torch.from_numpy(stored[key]) for key in ("mu_pris_param", "cov_pris_param"))

    def niqe(frame: Frame, _: Frame | None) -> float:
        # In BasicSR's precision, which decides how halves are rounded; a single pixel changes NIQE by 1e-4.
        levels = (frame.rgb.astype(np.float32) / 255) @ (255 * BT601_LIMITED) + 16
        luma = levels.astype(np.float32) / 255
        grey = rearrange(torch.from_numpy(luma), "h w -> 1 1 h w")
        return float(calculate_niqe(grey, mu_pris_param=mean, cov_pris_param=covariance))

    return niqe


@functools.cache
def _load_brisque(path: Path) -> Score:
    from pyiqa.archs.brisque_arch import brisque

    with naming_wrong_file(path, "BRISQUE"):
        coefficients, vectors = load_tensors(path)
    return lambda frame, _: float(brisque(frame.tensor, sv_coef=coefficients, sv=vectors))


@functools.cache
def _load_brisque_imquality(path: Path) -> Score:
    """Return imquality's regression on pyiqa's features of rounded full-range luma, at full and half size."""
    from pyiqa.archs.brisque_arch import natural_scene_statistics
    from pyiqa.matlab_utils import imresize

    with naming_wrong_file(path, "BRISQUE"), np.load(path) as stored:
        keys = ("sv", "sv_coef", "rho", "gamma", "feat_min", "feat_max")
        vectors, coefficients, rho, gamma, low, high = (stored[key].astype(np.float64) for key in keys)

    def brisque(frame: Frame, _: Frame | None) -> float:
        luma = rearrange(torch.from_numpy(frame.y_full.round()), "h w -> 1 1 h w")
        half = imresize(luma, scale=0.5, antialiasing=True)
        features = torch.cat([natural_scene_statistics(luma), natural_scene_statistics(half)], dim=-1).numpy()
        scaled = 2 * (features - low) / (high - low) - 1
        return float(coefficients @ np.exp(-gamma * ((scaled - vectors) ** 2).sum(axis=1)) - rho)

    return brisque


def _load_perceptual_index(nrqm: Path, niqe: Path) -> Score:
    """Return pyiqa's PI, which cuts 4 pixels off every border and takes limited-range luma for both of its parts."""
    parts = [_load_niqe_or_nrqm(name, path, crop=4, colour="ycbcr") for name, path in (("NRQM", nrqm), ("NIQE", niqe))]
    return lambda frame, _: (10 - parts[0](frame, None) + parts[1](frame, None)) / 2


# They always run on the CPU. Their parameters are read by scipy and numpy, never unpickled.
_STATISTICS: dict[str, Callable[..., Score]] = {
    "niqe@pyiqa": partial(_load_niqe_or_nrqm, "NIQE"),
    "niqe@basicsr": _load_niqe_basicsr,
    "brisque@pyiqa": _load_brisque,
    "brisque@imquality": _load_brisque_imquality,
    "nrqm@pyiqa": partial(_load_niqe_or_nrqm, "NRQM"),
    "pi@pyiqa": _load_perceptual_index,
}
