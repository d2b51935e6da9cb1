"""Least-squares refitting: a layer that loses input channels predicts them from those that remain."""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.networks.deploy.calibration import TRANSPOSED, sample_patches
from oasis.networks.inference import hooked
from oasis.networks.reduced.layers import channel_dim, filters, remaining

MAX_PATCH_FEATURES = 1200
MAX_PATCH_ENTRIES = 64_000_000
"""Limits on one Gram matrix of whole patches, and on all together. Beyond them, single pixels are used."""
ROWS_PER_FEATURE = 20
"""Patches that are sampled for each feature; with less than half as many, single pixels are used."""
RIDGE = 1e-3
PREDICTOR_RIDGE = 0.03


@dataclass
class Gram:
    """Second moments of a layer's input features; the last feature is the constant 1."""

    total: Any = 0
    rows: int = 0

    def add(self, features: Float[Tensor, "n d"]) -> None:
        """Add rows of features."""
        features = F.pad(features.float(), (0, 1), value=1.0)
        self.total = self.total + features.T @ features
        self.rows += len(features)

    @property
    def moments(self) -> Float[Tensor, "d d"]:
        """The mean products, in float64 on the CPU: most GPUs are slow at that precision."""
        return self.total.cpu().double() / self.rows


class InputStatistics:
    """Gram matrices of the inputs of some layers over the calibration clips, of pixels and of whole patches."""

    def __init__(
        self, root: nn.Module, names: Sequence[str], passes: Sequence[Callable[[], object]], frames: int
    ) -> None:
        """Record the inputs of the layers `names` during some forward passes over so many `frames` each."""
        self._pixels = {name: Gram() for name in names}
        self._patches = {name: Gram() for name in _layers_with_patches(root, names)}
        self._frames = frames * len(passes)
        self._predictors: dict[str, tuple[Tensor, Tensor]] = {}
        self._generator = torch.Generator().manual_seed(0)
        with hooked(root, names, before=self._record), torch.no_grad():
            for run in passes:
                run()

    def _record(self, name: str, layer: Any, args: Sequence[Tensor], _: Any) -> None:
        if not args:
            return
        self._pixels[name].add(args[0].movedim(channel_dim(layer, args[0]), -1).flatten(0, -2))
        if name in self._patches:
            rows = ROWS_PER_FEATURE * layer.weight[0].numel() * args[0].shape[:-3].numel() // self._frames + 1
            patches = sample_patches(layer, args[0].reshape(-1, *args[0].shape[-3:]), rows, self._generator)
            self._patches[name].add(patches.flatten(1))

    def predictor(self, name: str) -> tuple[Float[Tensor, "c"], Float[Tensor, "c c"]]:
        """Return the means of a layer's input channels, and a matrix that maps centred inputs to their residuals.

        A residual is the part of a channel that the others cannot predict, rescaled to the variance of the channel.
        """
        if name not in self._predictors:
            gram = self._pixels[name]
            moments = gram.moments
            means = moments[-1, :-1]
            covariance = moments[:-1, :-1] - torch.outer(means, means)
            variance = covariance.diagonal().clamp(min=0) + 1e-6 * moments.diagonal()[:-1] + 1e-30
            precision = torch.linalg.inv(covariance + PREDICTOR_RIDGE * variance.diag())
            residual_variance = ((precision @ covariance) * precision).sum(1).abs() + 1e-6 * precision.diagonal()
            residuals = precision * (variance / residual_variance).sqrt()[:, None]
            self._predictors[name] = means.to(gram.total), residuals.to(gram.total)
        return self._predictors[name]

    @torch.no_grad()
    def refit(self, name: str, layer: Any, removed: Collection[int]) -> None:
        """Change a layer's other weights, in place, so that they stand in for the input channels `removed`."""
        kernel = filters(layer)
        weight = kernel.cpu().double().reshape(*kernel.shape[:2], -1)
        _, channels, taps = weight.shape
        gram = self._patches.get(name)
        # A transposed convolution turns a constant into a periodic pattern, which its bias cannot produce.
        has_bias = layer.bias is not None and not isinstance(layer, TRANSPOSED)
        if gram is not None and 2 * gram.rows >= ROWS_PER_FEATURE * channels * taps:
            lost = [channel * taps + tap for channel in removed for tap in range(taps)]
            change = weight.flatten(1)[:, lost] @ _regression(gram, lost, has_bias)
            weight_change, bias_change = change[:, :-1], change[:, -1]
        elif self._pixels[name].rows:
            lost = list(removed)
            change = torch.einsum("olt,lc->oct", weight[:, lost], _regression(self._pixels[name], lost, has_bias))
            weight_change, bias_change = change[:, :-1], change[:, -1].sum(1)
        else:
            return
        kernel += weight_change.reshape(kernel.shape).to(kernel)
        if has_bias:
            layer.bias += bias_change.to(layer.bias)


def _regression(gram: Gram, lost: list[int], with_constant: bool) -> Float[Tensor, "lost d"]:
    """Return the ridge regression of some features on the others; columns of the lost features are zero."""
    moments = gram.moments
    means = moments[-1] if with_constant else torch.zeros_like(moments[-1])
    covariance = moments - torch.outer(means, means)
    others = remaining(len(moments) - 1, lost)
    known = covariance[others][:, others]
    ridge = (
        RIDGE * known.diagonal().clamp(min=float(known.diagonal().median())) + 1e-7 * moments.diagonal()[others] + 1e-30
    )
    coefficients = moments.new_zeros(len(lost), len(moments))
    coefficients[:, others] = torch.linalg.solve(known + ridge.diag(), covariance[others][:, lost]).T
    coefficients[:, -1] = means[lost] - coefficients @ means
    return coefficients


def _layers_with_patches(root: nn.Module, names: Iterable[str]) -> list[str]:
    """Return the convolutions whose patches are small enough to record, smallest first."""
    sizes = {
        name: layer.weight[0].numel()
        for name in names
        if isinstance(layer := root.get_submodule(name), nn.Conv2d)
        and layer.kernel_size != (1, 1)
        and (layer.dilation, layer.padding_mode) == ((1, 1), "zeros")
        and not isinstance(layer.padding, str)
    }
    chosen, entries = [], 0
    for name in sorted(sizes, key=sizes.__getitem__):
        entries += sizes[name] ** 2
        if sizes[name] <= MAX_PATCH_FEATURES and entries <= MAX_PATCH_ENTRIES:
            chosen.append(name)
    return chosen
