"""Optical flow of a pair of frames: torchvision's RAFT, and OpenCV's DIS and Farneback, which need no weights."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from jaxtyping import Float, Float32, UInt8
from numpy import ndarray
from torch import Tensor, nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode

from oasis.data import opencv, weights
from oasis.score.metrics.loading import fill_network, kept_loaded, load_tensors, naming_wrong_file
from oasis.score.metrics.meter import NoScore, exact_inference

Image = Float[Tensor, "1 3 h w"]
RAFT_SIDE = 128
_MAX_PIXELS_OF_BOTH_WAYS = 1280 * 720
"""Up to this size a GPU computes both flows as a batch. The correlations of each take 1.1 GB there, and 18 at 1440p."""
CUDNN_BATCH = 2**16 - 1
OPENCV_SIDE = 32
_DIS_PRESET_SIDE = 64
"""On smaller frames DIS may overwrite its own settings, so that an estimator cannot be used again."""
TORCHVISION = "raft_large_torchvision"
THINGS = "raft_things_official"


@dataclass(frozen=True, kw_only=True)
class Raft:
    """RAFT with the settings in which published scripts differ.

    `updates`: number of refinements. `sees`: range to which images in [0, 1] are mapped; RAFT was trained on [-1, 1].
    """

    network: nn.Module
    updates: int = 20
    sees: tuple[float, float] = (-1.0, 1.0)
    device: str = "cpu"

    def __call__(self, first: Image, second: Image, *, both_ways: bool = False) -> Float32[Tensor, "ways h w 2"]:
        """Return the flow (dx, dy) in pixels of `first` to `second`, RGB in [0, 1], and with `both_ways` the reverse.

        `pad_to_eight` pads both, and the flow is cropped. Raises ValueError if a side is below 128 pixels.
        """
        height, width = first.shape[-2:]
        check_frame_size("RAFT", RAFT_SIDE, height, width)
        low, high = self.sees
        images = pad_to_eight(torch.cat([first, second]).to(self.device) * (high - low) + low)
        with exact_inference():
            flows = final_flows(self.network, images, 1 + both_ways, self.updates)
        top, left = (images.shape[-2] - height) // 2, (images.shape[-1] - width) // 2
        return flows[..., top : top + height, left : left + width].permute(0, 2, 3, 1).contiguous()


def final_flows(network: Any, images: Float[Tensor, "2 3 h w"], ways: int, updates: int) -> Float[Tensor, "ways 2 h w"]:
    """Return the last flow of torchvision's forward pass, which encodes the images for each way and upsamples all."""
    from torchvision.models.optical_flow.raft import make_coords_grid, upsample_flow

    features = network.feature_encoder(images)
    inputs = features[:ways], features.flip(0)[:ways], images[:ways]
    count = ways if not images.is_cpu and images[0, 0].numel() <= _MAX_PIXELS_OF_BOTH_WAYS else 1
    flows = []
    for source, target, image in zip(*(tensor.split(count) for tensor in inputs), strict=True):
        network.corr_block.build_pyramid(source, target)
        hidden, context = network.context_encoder(image).tensor_split([network.update_block.hidden_state_size], dim=1)
        hidden, context = hidden.tanh(), context.relu()
        start = end = make_coords_grid(len(image), *source.shape[2:], device=images.device)
        for _ in range(updates):
            with images.device, _SplitGridSample():  # or torchvision waits for the GPU to copy a grid from the CPU
                correlations = network.corr_block.index_pyramid(end)
            hidden, step = network.update_block(hidden, context, correlations, end - start)
            end = end + step
        network.corr_block.corr_pyramid = []  # gigabytes
        flows.append(upsample_flow(end - start, network.mask_predictor(hidden) if network.mask_predictor else None))
    return torch.cat(flows)


class _SplitGridSample(TorchFunctionMode):
    """Splits batches that cuDNN's `grid_sample` rejects (pytorch/pytorch#88380). RAFT's has an item per 8x8 cell."""

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if function is not functional.grid_sample or len(args[0]) <= CUDNN_BATCH:
            return function(*args, **(kwargs or {}))
        count = min(CUDNN_BATCH, (2**31 - 1) // args[0][0].numel())  # it also indexes with 32 bits
        parts = zip(args[0].split(count), args[1].split(count), strict=True)
        return torch.cat([function(*part, **kwargs) for part in parts])


def load_raft(name: str, device: str, *, training: bool = False) -> nn.Module:
    """Return torchvision's RAFT-large with the weights TORCHVISION or THINGS. It stays loaded, and must not be changed.

    Raises `weights.MissingWeights` if they are not on this machine, ValueError if the file holds another network's.
    """
    return _load_raft(name, weights.find_weights(name), device, training)


@kept_loaded
def _load_raft(name: str, path: Path, device: str, training: bool) -> nn.Module:
    from torchvision.models.optical_flow import raft_large

    with torch.device("meta"):
        network = raft_large(weights=None, progress=False)
    with naming_wrong_file(path, "RAFT-large"):
        state = load_tensors(path)
        if name == THINGS:
            state = {new: tensor for old, tensor in state.items() if (new := torchvision_name(old))}
        return fill_network(network, state).to(device).train(training)


def torchvision_name(name: str) -> str | None:
    """Return torchvision's name of an entry of raft-*.pth (princeton-vl/RAFT@2888e15), None for a duplicate.

    The norm of a residual block's shortcut is stored twice, as `norm3` and `downsample.1`.
    """
    if ".norm3." in name:
        return None
    for pattern, replacement in _TORCHVISION_NAMES:
        name = re.sub(pattern, replacement, name)
    return name


_TORCHVISION_NAMES = (
    (r"^module\.", ""),
    (r"^fnet\.", "feature_encoder."),
    (r"^cnet\.", "context_encoder."),
    (r"^(\w+_encoder)\.conv1\.", r"\1.convnormrelu.0."),
    (r"^(\w+_encoder)\.norm1\.", r"\1.convnormrelu.1."),
    (r"^(\w+_encoder)\.conv2\.", r"\1.conv."),
    (r"\.(layer\d\.\d)\.conv(\d)\.", r".\1.convnormrelu\2.0."),
    (r"\.(layer\d\.\d)\.norm(\d)\.", r".\1.convnormrelu\2.1."),
    (r"\.encoder\.convc(\d)\.", r".motion_encoder.convcorr\1.0."),
    (r"\.encoder\.convf(\d)\.", r".motion_encoder.convflow\1.0."),
    (r"\.encoder\.conv\.", ".motion_encoder.conv.0."),
    (r"\.gru\.conv([zrq])\.", r".recurrent_block.convgru1.conv\1."),
    (r"\.gru\.conv([zrq])(\d)\.", r".recurrent_block.convgru\2.conv\1."),
    (r"^update_block\.mask\.0\.", "mask_predictor.convrelu.0."),
    (r"^update_block\.mask\.2\.", "mask_predictor.conv."),
)


def pad_to_eight(image: Float[Tensor, "n c h w"]) -> Float[Tensor, "n c y x"]:
    """Repeat the borders up to multiples of 8: half on either side, an odd pixel at the bottom or right."""
    below, right = (-image.shape[-2] % 8, -image.shape[-1] % 8)
    return functional.pad(image, (right // 2, right - right // 2, below // 2, below - below // 2), mode="replicate")


def dis_estimator() -> Any:
    """Return OpenCV's DIS estimator, preset medium."""
    cv2 = opencv.load_opencv()
    return cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)


def dis_flow(
    first: UInt8[ndarray, "h w"], second: UInt8[ndarray, "h w"], estimator: Any = None
) -> Float32[ndarray, "h w 2"]:
    """Return OpenCV's DIS flow (dx, dy) in pixels of two grey images, preset medium.

    Pass one `dis_estimator` to several calls to reuse its buffers. Raises ValueError if a side is below 32.
    """
    check_frame_size("OpenCV's flow", OPENCV_SIDE, *first.shape)
    if estimator is None or min(first.shape) < _DIS_PRESET_SIDE:
        estimator = dis_estimator()
    return estimator.calc(first, second, None)


def farneback_flow(first: UInt8[ndarray, "h w"], second: UInt8[ndarray, "h w"]) -> Float32[ndarray, "h w 2"]:
    """Return Farneback's flow (dx, dy) in pixels of two grey images, with the parameters of thunil/TecoGAN@bc747a4.

    Raises ValueError if a side is below 32 pixels.
    """
    check_frame_size("OpenCV's flow", OPENCV_SIDE, *first.shape)
    return opencv.load_opencv().calcOpticalFlowFarneback(
        first, second, None, pyr_scale=0.5, levels=3, winsize=15, iterations=3, poly_n=5, poly_sigma=1.2, flags=0
    )


def check_frame_size(what: str, min_side: int, height: int, width: int) -> None:
    """Raise ValueError if frames are too small; below 32 pixels OpenCV's DIS crashes the process or returns NaN."""
    if min(height, width) < min_side:
        raise NoScore(f"{what} needs at least {min_side}x{min_side} pixels, got {height}x{width}")
