"""Serializable descriptions of a model: where it comes from, and how it is called."""

import json
import os
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, fields
from typing import Any

from oasis.core.convention_options import ConventionOptions
from oasis.core.options import check_options
from oasis.errors import UserError
from oasis.networks import cells


@dataclass(frozen=True, kw_only=True)
class Convention(ConventionOptions):
    """How a model is called. Fields that are None are detected by a short trial, or take their default.

    Attributes:
        layout: Axes of the input: batch, time, channels, height, width. Without ``t`` the model takes single frames.
        value_range: ``"0..1"``, ``"-1..1"`` or ``"0..255"``.
        channels: ``"rgb"``, ``"bgr"``, or ``"y"`` for BT.601 luma (chroma is then upsampled bicubically).
        scale: The ratio of output to input size.
        pre_upsample: Upsample the input bicubically by this factor first, as SRCNN and VDSR expect.
        window: The model restores one frame from this many. Without ``t`` in the layout they are stacked as channels.
        window_target: Index of the restored frame within the window. Defaults to the centre.
        window_padding: Fills windows at the ends of a clip; the modes are named as in BasicSR.
        size_multiple: Height and width are padded to a multiple of this, and the output is cropped.
        min_size: Smaller frames are padded.
        lost_pixels: The output is this much lower and narrower than `scale` times the input, as without padding in the
            convolutions. Frames get a border that makes up for it, half on each side.
        frame_multiple: Allowed clip lengths, such as ``4`` or ``"8n+1"``. The last frame is repeated to reach one.
        min_frames: Shorter clips are padded.
        max_frames: Longer clips are split into chunks.
        output_key: The index, key or attribute of the frames in a result that is not a tensor, such as ``"0"``.
        output_layout: Axes of the output, if they differ from those of the input.
        output_range: Value range of the output, if it differs from that of the input.
        stateful: The model keeps state between calls, which is reset after every clip.
        cell: The model restores one frame per call and takes several arguments, with these roles, as in
            ``"frame,previous,state:64"``. `layout` then describes its frames.
        redirect_cuda: The model calls ``.cuda()`` or names the device ``"cuda"``; use the model's device instead.
        align_corners: The default of ``grid_sample`` is ``align_corners=True``, as it was before PyTorch 1.3.
    """

    def __post_init__(self) -> None:
        """Normalize alternative spellings, such as ``"(b, t, c, h, w)"`` and ``(-1, 1)``, and validate."""
        check_options(self)
        if self.window_target is not None and not 0 <= self.window_target < (self.window or 0):
            raise UserError(f"window_target is {self.window_target}; it must be an index into window={self.window}")
        shortest = self.padded_length(1)
        if self.max_frames and shortest > self.max_frames:
            raise UserError(f"max_frames is {self.max_frames}, but the shortest allowed clip has {shortest} frames")
        if self.cell is not None:
            object.__setattr__(self, "cell", re.sub(r"\s", "", self.cell))
            cells.parse(self.cell)
            if self.window:
                raise UserError("--cell and --window exclude each other; join frames as in --cell previous+frame+next")

    def declared(self) -> dict[str, Any]:
        """Return the fields of the calling convention that are set."""
        return {field.name: value for field in fields(Convention) if (value := getattr(self, field.name)) is not None}

    @property
    def is_complete(self) -> bool:
        """Whether the model can be called without a trial."""
        needed = (self.layout, self.value_range, self.scale, self.size_multiple, self.min_size, self.stateful)
        return None not in needed

    @property
    def takes_clips(self) -> bool:
        """Whether the model is given whole clips: in one call, or as a cell that is run over the frames."""
        return bool(self.cell) or ("t" in (self.layout or "t") and not self.window)

    @property
    def is_frame_wise(self) -> bool:
        """Whether the output for a frame depends on that frame alone."""
        return not (self.takes_clips or self.window or self.stateful)

    @property
    def target_index(self) -> int:
        """The index of the restored frame within a sliding window."""
        return (self.window or 1) // 2 if self.window_target is None else self.window_target

    def padded_length(self, frames: int) -> int:
        """Return the shortest allowed clip length of at least `frames`."""
        rule = re.fullmatch(r"([1-9]\d*)(?:[nk](?:\+(\d+))?)?", str(self.frame_multiple or 1))
        if rule is None:
            raise UserError(f"frame_multiple is {self.frame_multiple!r}; write a number or a rule such as 8n+1")
        frames = max(frames, self.min_frames or 1)
        return frames + (int(rule[2] or 0) - frames) % int(rule[1])

    @property
    def margin(self) -> int:
        """The input pixels that are added on each side to make up for `lost_pixels`."""
        return -(-(self.lost_pixels or 0) // (2 * (self.scale or 1)))

    def padded_side(self, pixels: int) -> int:
        """Return the smallest allowed height or width of at least `pixels`, without the `margin`."""
        return self.network_side(pixels + 2 * self.margin) - 2 * self.margin

    def network_side(self, pixels: int) -> int:
        """Return the smallest height or width of at least `pixels` that the network itself takes."""
        pixels = max(pixels, self.min_size or 1)
        return pixels + -pixels % (self.size_multiple or 1)


@dataclass(frozen=True)
class ModelSpec(Convention):
    """A model that any process can load. It also takes the fields of `Convention` as keyword arguments.

    Attributes:
        source: A published name, a weights file that spandrel supports, an ONNX file, an OASIS or reduced-model
            folder, ``diffusers:PATH``, ``file.py:Name`` or ``package.module:Name``.
        weights: A checkpoint to load into the model.
        weights_key: Selects one of several state dicts in the checkpoint, such as ``"params"``.
    """

    source: str
    weights: str | None = None
    weights_key: str | None = None

    def __post_init__(self) -> None:
        """Store paths as text, and validate the convention."""
        object.__setattr__(self, "source", os.path.expanduser(self.source))
        if self.weights is not None:
            object.__setattr__(self, "weights", os.path.expanduser(self.weights))
        elif self.weights_key is not None:
            raise UserError(f"--weights-key {self.weights_key} needs --weights")
        super().__post_init__()

    def to_json(self) -> dict[str, Any]:
        """Return the fields that are set, as a dictionary that `json.dumps` accepts."""
        return {"source": self.source} | {name: value for name, value in asdict(self).items() if value is not None}

    def to_text(self) -> str:
        """Return one string that `from_text` and the loader accept: the source alone, or JSON if there is more."""
        stored = self.to_json()
        return self.source if len(stored) == 1 else json.dumps(stored)

    @classmethod
    def from_text(cls, text: str) -> "ModelSpec":
        """Rebuild a spec from the result of `to_text`."""
        return cls.from_json(text) if text.startswith('{"') else cls(text)

    @classmethod
    def from_json(cls, stored: Mapping[str, Any] | str) -> "ModelSpec":
        """Rebuild a spec from the result of `to_json`, or from that result as JSON text.

        Raises:
            UserError: If a field is unknown, missing or invalid.
        """
        try:
            return cls(**(json.loads(stored) if isinstance(stored, str) else stored))
        except (TypeError, json.JSONDecodeError) as error:
            raise UserError(f"invalid model description: {error}") from error


def format_layout(layout: str) -> str:
    """Return ``"btchw"`` as ``"(b, t, c, h, w)"``."""
    return f"({', '.join(layout)})"


def describe(convention: Convention, declared: Convention) -> str:
    """Describe a convention as text, marking as assumed all that was neither declared nor established by shapes."""

    def guess(text: str, field: str, option: str = "") -> str:
        is_declared = getattr(declared, field) is not None
        return text if is_declared else f"{text} (assumed; see --{(option or field).replace('_', '-')})"

    target = guess(f"index {convention.target_index}", "window_target")
    padding = guess(f"{convention.window_padding or 'replicate'} padding", "window_padding")
    rule = str(convention.frame_multiple)
    optional = {
        guess(f"a recurrent cell with the arguments {convention.cell}", "cell"): convention.cell,
        f"one frame from a window of {convention.window} ({target}, {padding})": convention.window,
        "on bicubically upsampled input": convention.pre_upsample,
        guess(f"output in {convention.output_range}", "output_range"): convention.output_range,
        f"output as {format_layout(str(convention.output_layout))}": convention.output_layout,
        guess(f"frames at [{convention.output_key}] of the result", "output_key"): convention.output_key is not None,
        f"edges repeated for the {convention.lost_pixels} output pixels that it loses (assumed half on each side)": (
            convention.lost_pixels
        ),
        f"sides padded to a multiple of {convention.size_multiple}": (convention.size_multiple or 1) > 1,
        f"sides padded to at least {convention.min_size}": (convention.min_size or 1) > 1,
        f"clip lengths padded to {rule + 'n' if rule.isdecimal() else rule}": convention.frame_multiple,
        f"clips padded to at least {convention.min_frames} frames": convention.min_frames,
        f"chunks of at most {convention.max_frames} frames": convention.max_frames,
        "state reset after every clip": convention.stateful,
        "its CUDA calls run on the chosen device": convention.redirect_cuda,
        "grid_sample aligns corners by default": convention.align_corners,
    }
    scale = f"x{convention.scale}"
    required = [
        format_layout(str(convention.layout)),
        guess(scale, "scale", "pre_upsample") if convention.scale == 1 and not declared.pre_upsample else scale,
        guess((convention.channels or "rgb").upper(), "channels"),
        guess(f"values in {convention.value_range}", "value_range"),
    ]
    return ", ".join([*required, *filter(optional.get, optional)])
