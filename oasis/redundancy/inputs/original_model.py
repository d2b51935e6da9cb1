"""The model under analysis, with its calibration clips and what several axes need to know about it."""

import fnmatch
import functools
from collections.abc import Mapping, Sequence
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.data.clips import hash_pixels
from oasis.errors import UserError
from oasis.networks.deploy.deployment import CHANNELS_LAST, EAGER, Deployment
from oasis.networks.deploy.export import agrees
from oasis.networks.deploy.quantization import Int8Parameters
from oasis.networks.inference import forward_clip, is_frame_wise, root_of
from oasis.networks.state import copy_module
from oasis.networks.upscaler import default_dtype
from oasis.profiling.flops import count_flops
from oasis.profiling.trace.counts import FlopCount
from oasis.redundancy.inputs.refit import InputStatistics
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Options

ALREADY_ONNX = "it is an ONNX file already; name its PyTorch source to prune or quantise it"
_TRACE_SIDE = 32
_LARGE_PROBE = (67, 99)
"""Height and width of the second input for tracing. Odd sides show how a model rounds when it downsamples."""


def is_lossless(model: nn.Module, deployment: Deployment, lq: Float[Tensor, "1 3 t h w"]) -> bool:
    """Return whether a model runs in a deployment, and gives the same output but for rounding."""
    expected = forward_clip(model, lq)
    try:
        with deployment.installed(model):
            return agrees(forward_clip(model, lq), expected)
    except RuntimeError:  # a model that calls `view` may not take channels-last tensors
        return False


def untimed_deployment(model: nn.Module, lq: Float[Tensor, "1 3 t h w"]) -> Deployment:
    """Return how passes run that are only scored: channels-last on a CPU if possible, which is usually faster."""
    channels_last = Deployment(CHANNELS_LAST)
    is_worth_trying = lq.is_cpu and has_convolutions(model)
    return channels_last if is_worth_trying and is_lossless(model, channels_last, lq) else Deployment(EAGER)


def has_convolutions(model: nn.Module) -> bool:
    """Return whether the memory format of a model's weights can matter."""
    return any(isinstance(layer, nn.Conv2d) for layer in model.modules())


def use_default_dtype(model: nn.Module, device: str) -> bool:
    """Give a model the 16-bit type in which `oasis upscale` would run it, in place; return whether it has one."""
    dtype = default_dtype(model, device)
    if dtype in (None, torch.float32):
        return False
    model.to(dtype).register_forward_pre_hook(_cast_input)
    return True


def _cast_input(model: Any, args: tuple[Tensor, ...]) -> tuple[Tensor, ...]:
    return args[0].to(model.dtype), *args[1:]


class OriginalModel:
    """A loaded model and the clips on which its units are ranked and refitted.

    Attributes:
        model: The original model, in the loader's calling convention. Variants are built from copies.
        root: The user's module inside it.
        given: The model as the user gave it, to which FLOPs, speed and verification refer. It is `model` itself, unless
            `exact.simplify` has changed that.
        exact_findings: What `exact.simplify` found, by label.
        frame_slice: The frames of each sample that are needed: all, or only one for a single-image model.
        calibration: The calibration samples, cut to these frames.
        clip_length: The number of frames in each held-out clip.
        cached_statistics: The results of `input_statistics`, by their layers.
        int8_parameters: The int8 parameters of the original's layers, once `static_int8` has calibrated them.
    """

    def __init__(self, model: nn.Module, calibration: Sequence[Sample], options: Options) -> None:
        self.model, self.root, self.options = model, root_of(model), options
        self.given = model
        self.exact_findings: dict[str, str] = {}
        self.frame_slice = slice(1) if is_frame_wise(model) else slice(None)
        self.calibration = [sample.part(self.frame_slice) for sample in calibration]
        self.clip_length = options.frames or len(calibration[0].lq)
        self.cached_statistics: dict[tuple[str, ...], InputStatistics] = {}
        self.int8_parameters: Mapping[str, Int8Parameters] | None = None
        self._outputs: dict[tuple[str, object], Tensor] = {}

    @property
    def is_simplified(self) -> bool:
        """Whether exact redundancy was removed from `model`."""
        return self.given is not self.model

    def copy(self) -> nn.Module:
        """Return an independent copy of the model."""
        return copy_module(self.model)

    def selects(self, name: str) -> bool:
        """Return whether --modules allows changing a module."""
        patterns = self.options.modules.split(",")
        return any(fnmatch.fnmatchcase(name, glob) or fnmatch.fnmatchcase(name, f"{glob}.*") for glob in patterns)

    def inputs(self, max_clips: int | None = None) -> list[Float[Tensor, "1 3 t h w"]]:
        """Return the inputs of the first calibration clips, or of all."""
        return [sample.input(self.options.device) for sample in self.calibration[:max_clips]]

    @functools.cached_property
    def example(self) -> Float[Tensor, "1 3 t h w"]:
        """The first calibration input."""
        return self.calibration[0].input(self.options.device)

    @functools.cached_property
    def small_example(self) -> Float[Tensor, "1 3 t h w"]:
        """A small input for tracing; it has all frames, so that every recurrent path runs."""
        return self.example[..., :_TRACE_SIDE, :_TRACE_SIDE].contiguous()

    @functools.cached_property
    def scoring_deployment(self) -> Deployment:
        """How the model and its variants run in passes that are only scored."""
        return untimed_deployment(self.model, self.small_example)

    def output(self, sample: Sample) -> Float[Tensor, "1 3 t y x"]:
        """Return the original's output for a crop, on the CPU; it is cached."""
        key = hash_pixels(sample.lq).sha256, self.model.dtype
        if key not in self._outputs:
            with self.scoring_deployment.installed(self.model):
                self._outputs[key] = forward_clip(self.model, sample.input(self.options.device)).cpu()
        return self._outputs[key]

    @functools.cached_property
    def probes(self) -> list[Float[Tensor, "1 3 _ _ _"]]:
        """Inputs of two sizes and lengths for tracing, because some layers run only on large frames or long clips."""
        height, width = _LARGE_PROBE
        frames = 2 if self.example.shape[2] > 2 else 3
        frames = 1 if is_frame_wise(self.model) else frames
        size = frames, max(height, self.example.shape[3]), max(width, self.example.shape[4])
        large = F.interpolate(self.example, size=size, mode="trilinear")
        try:
            forward_clip(self.model, large)
        except (RuntimeError, ValueError, AssertionError, UserError, MemoryError):  # the model takes only one size
            return [self.small_example]
        return [self.small_example, large]

    @functools.cached_property
    def count(self) -> FlopCount:
        """The FLOPs of the model on `example`."""
        return count_flops(self.model, self.example)

    @functools.cached_property
    def given_count(self) -> FlopCount:
        """The FLOPs of `given` on `example`."""
        return count_flops(self.given, self.example) if self.is_simplified else self.count

    @functools.cached_property
    def flops(self) -> dict[str, int]:
        """FLOPs of every module of `root` on `example`, children included."""
        names = {module: name for name, module in self.model.named_modules()}
        return {name: self.count.by_module.get(names[module], 0) for name, module in self.root.named_modules()}

    def input_statistics(self, layers: Sequence[str]) -> InputStatistics:
        """Return the second moments of some layers' inputs over the calibration clips; they are cached."""
        key = tuple(layers)
        if key not in self.cached_statistics:
            passes = [functools.partial(forward_clip, self.model, lq) for lq in self.inputs()]
            with self.scoring_deployment.installed(self.model):
                self.cached_statistics[key] = InputStatistics(self.root, layers, passes, self.example.shape[2])
        return self.cached_statistics[key]
