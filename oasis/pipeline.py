"""An OASIS model with the interface of a diffusers pipeline."""

import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, Self

import numpy as np
import torch
from einops import rearrange
from jaxtyping import UInt8
from PIL import Image
from torch import Tensor

from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError
from oasis.model.checkpoint import save
from oasis.model.loading import load_model, select_routing
from oasis.model.oasis import Oasis
from oasis.model.tiling import Tiling
from oasis.networks.upscaling import upscale
from oasis.routing import RoutingTable

Video = Sequence[Image.Image] | np.ndarray | Tensor


@dataclass(frozen=True)
class OasisPipelineOutput:
    """The upscaled video as `frames[0]`, as in the outputs of diffusers' pipelines.

    By output type, `frames` is a list of one list of PIL images, an array "b t y x c" or a tensor "b t c y x", float32
    in [0, 1].
    """

    frames: list[list[Image.Image]] | np.ndarray | Tensor


class OasisPipeline:
    """Upscale videos with an OASIS model, with the same result as `oasis upscale` at the same precision.

    This is not a subclass of `DiffusionPipeline`, which stores one folder per component and looks unknown names up on
    the Hugging Face Hub. Here a model is one local folder, and it is loaded strictly.

    Args:
        model: The network.
        trained: Whether its weights were trained for super-resolution.
        routing: The routing table that was applied to `model`, if any. `save_pretrained` stores it.
    """

    def __init__(self, model: Oasis, *, trained: bool, routing: RoutingTable | None = None) -> None:
        self.model, self.trained, self.routing = model, trained, routing

    @classmethod
    def from_pretrained(
        cls,
        source: str | Path,
        *,
        torch_dtype: torch.dtype = torch.float32,
        routing: RoutingTable | str | Path | None = None,
    ) -> Self:
        """Load a model on the CPU. Nothing is downloaded, and untrained weights give a warning.

        Args:
            source: A checkpoint folder, or the name of a built-in model such as "tiny" or "tiny-routed".
            torch_dtype: Precision of the network.
            routing: A routing table, its routing.json, or "none". By default all heads are dense, unless the model was
                trained with a routing.

        Returns:
            The pipeline.

        Raises:
            UserError: If the checkpoint is invalid, or the routing table belongs to other weights.
            FileNotFoundError: If a file is missing.
        """
        table = select_routing(source, routing)
        loaded = load_model(source, table, dense=True)
        if not loaded.trained:
            warnings.warn(f"{source}: these weights were not trained for super-resolution", stacklevel=2)
        return cls(loaded.model.to(torch_dtype), trained=loaded.trained, routing=table)

    @property
    def device(self) -> torch.device:
        """The device of the network."""
        return self.model.device

    @property
    def dtype(self) -> torch.dtype:
        """The dtype of the network."""
        return self.model.dtype

    def to(self, *place: Any, **options: Any) -> Self:
        """Move or convert the network, with the arguments of `torch.nn.Module.to`, and return the pipeline."""
        self.model.to(*place, **options)
        return self

    def __call__(
        self, video: Video, *, output_type: Literal["pil", "np", "pt"] = "pil", tiling: Tiling | None = None
    ) -> OasisPipelineOutput:
        """Upscale one video by the model's scale factor.

        Args:
            video: A list of RGB PIL images, an array (T, H, W, 3) or a tensor (T, 3, H, W). Values are uint8, or floats
                in [0, 1], which are rounded to 8 bits.
            output_type: "pil", "np" or "pt"; see `OasisPipelineOutput`.
            tiling: Chunk and tile sizes. Defaults to those of `oasis upscale`.

        Returns:
            An output whose `frames[0]` is the upscaled video.

        Raises:
            UserError: If the video is empty or has another shape, dtype or value range.
        """
        if output_type not in ("pil", "np", "pt"):
            raise UserError(f"output_type is {output_type!r}; choose one of pil, np, pt")
        clip = _as_frames(video)
        tiling = tiling or self.model.tiling(*clip.shape[2:])
        frames = [frame.cpu() for frame in upscale(self.model, clip, tiling, find_cuts=True)]
        if output_type == "pil":
            images = [Image.fromarray(rearrange(frame, "c y x -> y x c").numpy()) for frame in frames]
            return OasisPipelineOutput([images])
        clip = torch.stack(frames)[None].float() / 255
        return OasisPipelineOutput(clip if output_type == "pt" else rearrange(clip, "b t c y x -> b t y x c").numpy())

    def save_pretrained(self, folder: str | Path) -> None:
        """Save the model in its current dtype, with routing.json if it is routed.

        Args:
            folder: The checkpoint folder to write, which `from_pretrained` can load.
        """
        digest = save(self.model, Path(folder), trained=self.trained, dtype=self.dtype)
        if self.routing is not None:
            replace(self.routing, weights_sha256=digest).save(Path(folder) / "routing.json")


def _as_frames(video: Video) -> UInt8[Tensor, "t 3 h w"]:
    if isinstance(video, Tensor):
        clip = video
    else:
        array = video if isinstance(video, np.ndarray) else _stack_images(video)
        clip = frames_to_tensor(np.ascontiguousarray(array)) if array.ndim == 4 else torch.empty(0)  # refused below
    if clip.ndim != 4 or clip.shape[1] != 3 or 0 in clip.shape:
        raise UserError(
            f"video is a {type(video).__name__} of shape {tuple(getattr(video, 'shape', ()))}; expected at least one "
            "RGB frame, as a list of images, an array (T, H, W, 3) or a tensor (T, 3, H, W)"
        )
    if clip.is_floating_point():
        if not bool(((clip >= 0) & (clip <= 1)).all()):
            raise UserError("video has floats outside [0, 1]; pass uint8, or floats from 0 to 1")
        clip = (clip.float() * 255).round().to(torch.uint8)
    if clip.dtype is not torch.uint8:
        dtype = str(clip.dtype).removeprefix("torch.")
        raise UserError(f"video has the dtype {dtype}; pass uint8, or floats from 0 to 1")
    return clip


def _stack_images(images: Sequence[Image.Image]) -> np.ndarray:
    images = list(images)
    if not images or not all(isinstance(image, Image.Image) for image in images):
        raise UserError(
            f"video is a {type(images).__name__} of {len(images)} items; expected a non-empty list of PIL images"
        )
    for number, image in enumerate(images):
        if image.mode != "RGB" or image.size != images[0].size:
            raise UserError(
                f"video has frame {number} of mode {image.mode} and size {image.size}; all frames must be RGB and of "
                f"size {images[0].size}"
            )
    return np.stack([np.asarray(image) for image in images])
