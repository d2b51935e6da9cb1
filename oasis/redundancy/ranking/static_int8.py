"""Calibrate the int8 parameters of a network's layers, and attach them to a variant."""

import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, nn

from oasis.networks.deploy import quantization
from oasis.networks.deploy.calibration import Pass, collect_statistics
from oasis.networks.deploy.denoising import NoiseFilter, filters_of
from oasis.networks.deploy.quantization import Int8Forward, Int8Parameters
from oasis.networks.inference import forward_clip, root_of
from oasis.redundancy import quality
from oasis.redundancy.inputs import generated_clips
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, Sample

TYPICAL_ERROR, MIN_ERROR = 1e-3, 3e-5
"""Mean squared errors in 0..1: that assumed without ground truth (30 dB), and the least that counts (45 dB)."""
GENERATED_FRAMES = 3
EXTREME_WEIGHT = 0.2
"""The weight of all extreme frames, relative to that of all others. By their own error they would hardly count."""
_clips = WeakKeyDictionary[OriginalModel, list[tuple[Sample, float, bool]]]()
_denoised = WeakKeyDictionary[OriginalModel, Mapping[str, Int8Parameters]]()


def generated_cropping(network: OriginalModel) -> Cropping:
    """Return the size, length and degradation of the generated clips that calibrate."""
    frames, height, width = network.example.shape[2:]
    return Cropping(
        frames=min(frames, GENERATED_FRAMES),
        crop=(height, width),
        scale=int(network.model.scale),  # type: ignore[arg-type]
        max_clips=network.options.max_clips,
        degradation=network.options.degradation or "bicubic",
    )


def parameters_of_original(network: OriginalModel) -> Mapping[str, Int8Parameters]:
    """Return the int8 parameters of all layers of the original that can be quantised; they are cached."""
    if network.int8_parameters is None:
        modules = network.root.named_modules()
        names = [name for name, layer in modules if isinstance(layer, quantization.LAYERS) and network.selects(name)]
        network.int8_parameters = _calibrate(network, network.model, names)
    return network.int8_parameters


def attach_int8(
    network: OriginalModel, model: nn.Module, names: Iterable[str], *, symmetric: bool = False, denoised: bool = False
) -> None:
    """Make layers of a variant compute in int8, in place. A pruned variant is calibrated again.

    With `symmetric`, the variant is calibrated for TensorRT's rules, and loses any int8 layers that it had.
    With `denoised`, it is calibrated for flat regions at the expense of strong edges, and gets a `NoiseFilter`.
    """
    names = list(names)
    if symmetric:
        detach_int8(model)
    if symmetric or not _is_copy(model, network.model):
        parameters = _calibrate(network, model, names, symmetric=symmetric, masking=denoised)
    elif denoised:
        if network not in _denoised:
            _denoised[network] = _calibrate(network, model, list(parameters_of_original(network)), masking=True)
        parameters = _denoised[network]
    else:
        parameters = parameters_of_original(network)
    exact = _frames_for_noise(network, model) if denoised else []
    for name in parameters.keys() & names:
        layer = root_of(model).get_submodule(name)
        vars(layer)["forward"] = Int8Forward(layer, parameters[name])
    if denoised:
        model.register_forward_hook(NoiseFilter.fit(_frames_for_noise(network, model), exact))


def _frames_for_noise(network: OriginalModel, model: nn.Module) -> list[Tensor]:
    """Return a model's outputs for the last calibration clips, which may be the flattest, and for smooth ones."""
    clips = *network.calibration[-3:], *generated_clips.smooth_samples("train", generated_cropping(network))
    with network.scoring_deployment.installed(model):
        return [quality.to_frames(forward_clip(model, clip.input(network.options.device))) for clip in clips]


def detach_int8(model: nn.Module) -> None:
    """Let all layers compute in floating point again, without a noise filter, in place."""
    for key in filters_of(model):
        del model._forward_hooks[key]
    for layer in model.modules():
        if isinstance(vars(layer).get("forward"), Int8Forward):
            del vars(layer)["forward"]


def _is_copy(model: nn.Module, original: nn.Module) -> bool:
    state, expected = (dict(module.named_parameters()) for module in (model, original))
    return state.keys() == expected.keys() and all(torch.equal(state[name], expected[name]) for name in state)


def _calibrate(
    network: OriginalModel, model: nn.Module, names: Sequence[str], *, symmetric: bool = False, masking: bool = False
) -> Mapping[str, Int8Parameters]:
    modules = dict(root_of(model).named_modules())  # some layers may have gone with a removed block
    layers = {name: modules[name] for name in names if name in modules and not quantization.exclusion(modules[name])}
    if not layers:
        return {}
    device = str(next(iter(layers.values())).weight.device)
    passes = [
        Pass(functools.partial(forward_clip, model, sample.input(device)), len(sample.lq), weight, is_extreme)
        for sample, weight, is_extreme in _weighted_clips(network)
    ]
    with network.scoring_deployment.installed(model):
        statistics = collect_statistics(layers, passes, masking=masking)
    return {
        name: quantization.quantize(layers[name], statistics.pop(name), symmetric=symmetric)
        for name in list(statistics)
    }


def _weighted_clips(network: OriginalModel) -> list[tuple[Sample, float, bool]]:
    """Return the calibration clips and generated ones, the weight of each, and whether it is extreme.

    The loss in decibels is the added error divided by the original's own, so the weight is the inverse of that.
    """
    if network not in _clips:
        cropping = generated_cropping(network)
        short = replace(cropping, frames=min(cropping.frames, 2))
        generated = *generated_clips.smooth_samples("train", cropping), *generated_clips.drawn_samples("train", short)
        clips = [
            (sample, TYPICAL_ERROR / _squared_error(output, sample), False)
            for sample in (*network.calibration, *generated)
            if (output := network.output(sample)).isfinite().all()
        ]
        extremes = generated_clips.extreme_samples(short)
        total = EXTREME_WEIGHT * sum(weight * len(sample.lq) for sample, weight, _ in clips)
        _clips[network] = clips + [(sample, total / len(extremes) / len(sample.lq), True) for sample in extremes]
    return _clips[network]


def _squared_error(output: Tensor, sample: Sample) -> float:
    if sample.gt is None:
        return TYPICAL_ERROR
    return max(MIN_ERROR, float((quality.to_frames(output) - sample.gt / 255).square().mean()))
