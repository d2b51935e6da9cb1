"""Perceptual, no-reference and structural quality metrics from lpips and pyiqa.

The lpips package is BSD-licensed. pyiqa is PolyForm-Noncommercial, and is imported only when one of its metrics is
requested. NIQE, LPIPS and the networks on a CPU have faster implementations: `niqe`, `lpips_features`, `cpu_networks`.
"""

import functools
import itertools
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import scipy.io
import torch
from einops import einsum, rearrange
from jaxtyping import Float, UInt8
from numpy import ndarray
from torch import Tensor, nn

from oasis.core.luma import BT601_LIMITED
from oasis.core.observer.patching import patched
from oasis.core.runs import allocator
from oasis.data import weights
from oasis.data.video.source import frame_arrays
from oasis.errors import UserError
from oasis.score import registry
from oasis.score.metrics import costs, cpu_networks, loading, lpips_features, niqe, sharing
from oasis.score.metrics.batch import Pixels, as_images
from oasis.score.metrics.cpu_networks import Features
from oasis.score.metrics.meter import (
    Frame,
    Framewise,
    Score,
    Setting,
    batched,
    exact_inference,
    known,
    measure_clip,
    scored_region,
)

COMPARED_FRAMES = 4
"""Number of evenly spaced frames that `distances_between_files` compares."""
_RELEASE_SECONDS = 2.0
"""A network that took longer for a frame starts the next with a trimmed heap, which lowers the peak memory."""
Distance = Callable[[Float[Tensor, "1 3 h w"], Float[Tensor, "1 3 h w"]], Float[Tensor, ""]]


def make(names: Sequence[str], setting: Setting) -> Framewise:
    """Return the meter of `names`.

    Raises `weights.MissingWeights` without weights, ValueError for a clip that is too short.
    """
    return Framewise({name: _make_score(registry.split_frames(name)[0], setting) for name in names}, setting)


def lpips_network(net: lpips_features.Backbone, device: str = "cpu") -> Distance:
    """Return LPIPS v0.1 (Zhang et al. 2018, the package lpips) as a function of two frames, RGB in [0, 1].

    Raises `weights.MissingWeights` without the weights of its backbone, ValueError for wrong ones.
    """
    network = _load_lpips(net, weights.find_weights(lpips_features.WEIGHTS[net]), device)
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
    if not paths:  # these can be undefined for a frame
        function = _pyiqa_metric(name.removesuffix("@pyiqa"), device)
        return lambda output, reference: float(function(output.tensor, known(reference).tensor))
    if metric.name.startswith("lpips@"):
        network = lpips_features.load("vgg" if name == "lpips@vgg" else "alex", device)
        score = partial(_lpips, name, network, scored_region(name, setting))
    elif name == "dists@pyiqa":
        score = partial(_dists, name, _load_dists(paths[0], paths[1], device))
    else:
        score = partial(_rate, _NETWORKS[name](*paths, device))

    seconds = 0.0

    def with_trimmed_heap(outputs: Pixels, reference: Frame | None) -> Tensor:
        nonlocal seconds
        if seconds > _RELEASE_SECONDS:
            allocator.release_freed_memory()
        start = time.perf_counter()
        values = score(outputs, reference)
        seconds = time.perf_counter() - start
        return values

    return batched(name, with_trimmed_heap)


def _rate(network: nn.Module, outputs: Pixels, reference: Frame | None) -> Tensor:
    return network(as_images(outputs)).flatten()


def _shared_features(name: str, gt: Frame, compute: Callable[[], Features]) -> Features:
    """Return the features of a ground-truth frame: those that all outputs share, or else one part at a time."""
    if sharing.is_on() and costs.shared_bytes(name, *gt.rgb.shape[:2]):
        return sharing.once(name, gt, lambda: list(compute()))
    return compute()


def _lpips(
    name: str, network: lpips_features.Lpips, region: tuple[slice, slice], outputs: Pixels, reference: Frame | None
) -> Tensor:
    gt, (rows, columns) = known(reference), region
    of_gt = _shared_features(name, gt, lambda: network.features(gt.pixels[:, rows, columns]))
    return network.distance(network.features(outputs[:, rows, columns]), of_gt)


def _dists(name: str, network: Any, outputs: Pixels, reference: Frame | None) -> Tensor:
    gt = known(reference)
    if outputs.is_cpu:
        return cpu_networks.dists(network, as_images(outputs), gt.tensor, partial(_shared_features, name, gt))[None]
    features = network.forward_once(as_images(outputs)), network.forward_once(gt.tensor)
    with patched(network, {"forward_once": lambda given: given}):
        return network(*features).flatten()


@loading.kept_loaded
def _pyiqa_metric(family: str, device: str) -> nn.Module:
    """Return pyiqa's module with its default options, which papers use."""
    import pyiqa  # slow to import, and under a licence of its own

    return pyiqa.create_metric(family, device=device).net


@loading.kept_loaded
def _load_lpips(net: str, path: Path, device: str) -> nn.Module:
    import lpips

    with loading.without_trunk_downloads():
        network = lpips.LPIPS(net=net, pretrained=False, pnet_rand=True, verbose=False)
    # The package's own loader for its linear layers fails from torch 2.16 on.
    network.load_state_dict(loading.load_tensors(Path(lpips.__file__).parent / f"weights/v0.1/{net}.pth"), strict=False)
    with loading.naming_wrong_file(path, "LPIPS's backbone"):
        loading.fill_network(network.net, _backbone_tensors(path, network.net))
    return network.eval().requires_grad_(False).to(device)


@loading.kept_loaded
def _load_dists(path: Path, backbone: Path, device: str) -> nn.Module:
    architecture = loading.pyiqa_class("DISTS")
    with loading.without_trunk_downloads():
        network = architecture(pretrained=False)
    state = {name: value for name, value in network.state_dict().items() if not value.is_meta}
    with loading.naming_wrong_file(path, "DISTS"):
        parameters = loading.load_tensors(path)
        if set(parameters) != {"alpha", "beta"}:
            raise UserError(f"it contains {', '.join(parameters)} instead of alpha and beta")
    with loading.naming_wrong_file(backbone, "DISTS's backbone"):
        return loading.fill_network(network, state | parameters | _backbone_tensors(backbone, network)).to(device)


def _backbone_tensors(path: Path, network: nn.Module) -> dict[str, Tensor]:
    """Load torchvision's backbone tensors under `network`'s names, such as slice2.5 for features.5."""
    stored = loading.load_tensors(path)
    missing = [name for name, value in network.state_dict().items() if value.is_meta]
    return {name: stored[f"features.{name.partition('.')[2]}"] for name in missing}


@loading.kept_loaded
def _load_clipiqa(path: Path, device: str) -> nn.Module:
    with loading.clip_importable():
        from pyiqa.archs import clip_model, clipiqa_arch
    with loading.naming_wrong_file(path, "CLIP RN50"), torch.random.fork_rng(devices=[]):
        network = _build_clip(clip_model.build_model, loading.load_tensors(path))
        network.visual.attnpool.forward = partial(_pool_by_attention, network.visual.attnpool)
        with patched(clipiqa_arch, {"load": lambda *_: network}):  # which needs torch.jit.load
            metric = clipiqa_arch.CLIPIQA().eval()
    _encode_prompts_once(network.to(device), metric.prompt_pairs.to(device))
    if device == "cpu":
        network.encode_image = lambda image, _: cpu_networks.clip_embedding(network.visual, image)
    return _with_constants_on(device, metric)


def _with_constants_on(device: str, network: nn.Module) -> nn.Module:
    """Move a network with its plain tensors, which pyiqa would otherwise copy for each frame, waiting for the GPU."""
    vars(network).update({name: value.to(device) for name, value in vars(network).items() if isinstance(value, Tensor)})
    return network.to(device)


def _build_clip(build: Callable[[dict[str, Tensor]], Any], state: dict[str, Tensor]) -> Any:
    """Return `build(state).float()` without a second copy of the weights. `build` rounds most of them to float16."""
    with torch.device("meta"):
        network = build({name: tensor.to("meta") for name, tensor in state.items()})
    used = {name: state[name] for name in network.state_dict() if name in state}
    for name, parameter in network.named_parameters():
        if parameter.dtype == torch.float16:
            used[name].data.copy_(used[name].half())
    for block in network.transformer.resblocks:
        block.attn_mask = network.build_attention_mask()
    return loading.fill_network(network, used)


def _encode_prompts_once(clip: Any, prompts: Tensor) -> None:
    """Replace CLIP's text encoder, which has 250 MB of weights, with its output."""
    with exact_inference():
        embeddings = clip.encode_text(prompts)
    clip.encode_text = lambda _: embeddings
    del clip.transformer, clip.token_embedding
    loading.fill_network(clip, {name: tensor.clone() for name, tensor in clip.state_dict().items()})  # unmaps the file


def _pool_by_attention(pool: Any, features: Float[Tensor, "b c h w"], *_: bool) -> Float[Tensor, "b e"]:
    """Return CLIP's attention pooling without positions. pyiqa's takes quadratic time, for queries that it discards."""
    tokens = rearrange(features, "b c h w -> b (h w) c")
    tokens = torch.cat([tokens.mean(dim=1, keepdim=True), tokens], dim=1)
    query = rearrange(pool.q_proj(tokens[:, 0]), "b (heads d) -> b heads d", heads=pool.num_heads)
    to_key, to_value = (layer.weight.unflatten(0, (pool.num_heads, -1)) for layer in (pool.k_proj, pool.v_proj))
    # With a single query, no token needs to be projected. The keys' bias cancels in the softmax.
    logits = einsum(query, to_key, "b heads d, heads d c -> b heads c") @ tokens.mT / query.shape[-1] ** 0.5
    values = einsum(logits.softmax(dim=-1) @ tokens, to_value, "b heads c, heads d c -> b heads d")
    return pool.c_proj(values.flatten(1) + pool.v_proj.bias)


@loading.kept_loaded
def _load_koniq_network(name: str, path: Path, device: str, **options: float) -> nn.Module:
    # Import first, or its module would keep the functions that `without_trunk_downloads` patches.
    architecture = loading.pyiqa_class(name)
    with loading.without_trunk_downloads():
        network = architecture(pretrained=False, **options)
    with loading.naming_wrong_file(path, name):
        loading.fill_network(network, loading.load_tensors(path))
    if name == "MUSIQ" and device == "cpu":
        cpu_networks.reduce_musiq_memory(network)
    return _with_constants_on(device, network)


# Loaders of pyiqa's networks, called with the weight paths and the device. 0.8 is the scale that pyiqa's `maniqa` uses
# with these weights.
_NETWORKS: dict[str, Callable[..., nn.Module]] = {
    "clipiqa@pyiqa": _load_clipiqa,
    "musiq@pyiqa": partial(_load_koniq_network, "MUSIQ"),
    "maniqa@pyiqa": partial(_load_koniq_network, "MANIQA", scale=0.8),
}


@loading.kept_loaded
def _load_nrqm(path: Path, crop: int = 0, colour: str = "yiq") -> Score:
    architecture = loading.pyiqa_class("NRQM")
    with loading.naming_wrong_file(path, "NRQM"):
        network = architecture(crop_border=crop, color_space=colour, pretrained_model_path=str(path))
    return lambda frame, _: float(network(frame.tensor.cpu()))


def _load_niqe(to_luma: Callable[[Frame], Float[ndarray, "h w"]], path: Path, crop: int = 0) -> Score:
    """Return NIQE with the parameters of MATLAB's file or of BasicSR's."""
    with loading.naming_wrong_file(path, "NIQE"):
        stored = scipy.io.loadmat(path) if path.suffix == ".mat" else np.load(path)
        suffix = "prisparam" if path.suffix == ".mat" else "pris_param"
        mean, covariance = stored[f"mu_{suffix}"].ravel(), stored[f"cov_{suffix}"]
    inner = slice(crop, -crop or None)

    def score(frame: Frame, _: Frame | None) -> float:
        strips = (Frame(frame.rgb[top : top + niqe.BLOCK]) for top in range(0, len(frame.rgb), niqe.BLOCK))
        luma = np.concatenate([np.rint(255 * to_luma(strip)) for strip in strips])
        return niqe.niqe(luma[inner, inner], mean, covariance)

    return score


# Luma in [0, 1] in each package's precision, which decides how halves are rounded; one pixel changes NIQE by 1e-4.
def _luma_of_basicsr(frame: Frame) -> Float[ndarray, "h w"]:
    levels = (frame.rgb.astype(np.float32) / 255) @ (255 * BT601_LIMITED) + 16
    return levels.astype(np.float32) / 255


def _luma_of_pyiqa(frame: Frame, colour: str = "yiq") -> Float[ndarray, "h w"]:
    from pyiqa.utils.color_util import to_y_channel

    return to_y_channel(frame.tensor, color_space=colour)[0, 0].numpy()


@loading.kept_loaded
def _load_brisque(path: Path) -> Score:
    from pyiqa.archs.brisque_arch import brisque

    with loading.naming_wrong_file(path, "BRISQUE"):
        coefficients, vectors = loading.load_tensors(path)
    return lambda frame, _: float(brisque(frame.tensor.cpu(), sv_coef=coefficients, sv=vectors))


@loading.kept_loaded
def _load_brisque_imquality(path: Path) -> Score:
    """Return imquality's regression on pyiqa's features of rounded full-range luma, at full and half size."""
    from pyiqa.archs.brisque_arch import natural_scene_statistics
    from pyiqa.matlab_utils import imresize

    with loading.naming_wrong_file(path, "BRISQUE"), np.load(path) as stored:
        keys = ("sv", "sv_coef", "rho", "gamma", "feat_min", "feat_max")
        vectors, coefficients, rho, gamma, low, high = (stored[key].astype(np.float64) for key in keys)

    def brisque(frame: Frame, _: Frame | None) -> float:
        luma = rearrange(torch.from_numpy(frame.y_full.round()), "h w -> 1 1 h w")
        half = imresize(luma, scale=0.5, antialiasing=True)
        features = torch.cat([natural_scene_statistics(luma), natural_scene_statistics(half)], dim=-1).numpy()
        scaled = 2 * (features - low) / (high - low) - 1
        return float(coefficients @ np.exp(-gamma * ((scaled - vectors) ** 2).sum(axis=1)) - rho)

    return brisque


def _load_perceptual_index(nrqm_path: Path, niqe_path: Path) -> Score:
    """Return pyiqa's PI, which cuts 4 pixels off every border and takes limited-range luma for both of its parts."""
    parts = _load_nrqm(nrqm_path, 4, "ycbcr"), _load_niqe(partial(_luma_of_pyiqa, colour="ycbcr"), niqe_path, 4)
    return lambda frame, _: (10 - parts[0](frame, None) + parts[1](frame, None)) / 2


# They always run on the CPU. Their parameters are read by scipy and numpy, never unpickled.
_STATISTICS: dict[str, Callable[..., Score]] = {
    "niqe@pyiqa": partial(_load_niqe, _luma_of_pyiqa),
    "niqe@basicsr": partial(_load_niqe, _luma_of_basicsr),
    "brisque@pyiqa": _load_brisque,
    "brisque@imquality": _load_brisque_imquality,
    "nrqm@pyiqa": _load_nrqm,
    "pi@pyiqa": _load_perceptual_index,
}
