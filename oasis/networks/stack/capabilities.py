"""What a model can do. Callers ask this value, and never for the class of a model."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, Protocol

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.model.oasis import Oasis
from oasis.model.tiling import Tiling
from oasis.networks.keyframes.settings import KeyFrameSettings


class Model(Protocol):
    """What the stack needs of every model: the `model` of a `LoadedModel`. The rest is in its `Capabilities`."""

    @property
    def device(self) -> torch.device:
        """The device of its input."""

    @property
    def dtype(self) -> torch.dtype:
        """The type of its input."""

    def tiling(self, height: int, width: int) -> Tiling:
        """Return its default chunks and tiles."""

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip in [-1, 1]."""

    def __call__(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Call `forward` with the module's hooks."""


class Recurrence(Protocol):
    """A recurrent network with an explicit state. Its frames are ``(1, 3, h, w)`` in [-1, 1]."""

    stored_channels: int
    """The channels that it stores per frame until that frame is upscaled; 0 if it looks only one frame ahead."""

    def features_ahead(self, frames: Iterable[Tensor]) -> Iterator[Any]:
        """Yield what each frame needs of the later ones, in a form that only `upscale_forward` reads."""

    def upscale_forward(
        self, frames: Iterable[Tensor], ahead: Iterable[Any], past: tuple[Tensor, Tensor] | None = None
    ) -> Iterator[tuple[Tensor, Tensor]]:
        """Yield each upscaled frame with its features. `past` is the preceding frame with its features."""


class SlidingWindow(NamedTuple):
    """A network that restores a frame from its neighbours.

    Attributes:
        windows: Yields the window of each frame of a scene, padded at the ends of the scene.
        upscale: Returns the output for a window.
    """

    windows: Callable[[Iterable[Tensor]], Iterator[Sequence[Tensor]]]
    upscale: Callable[[Sequence[Tensor]], Float[Tensor, "3 y x"]]


@dataclass(frozen=True, kw_only=True)
class Capabilities:
    """What the loader declares about a model. The last four run a trial once, and give None if that fails.

    Attributes:
        scale: The upscaling factor.
        context: The other frames on which an output depends: none, a sliding window, those that reach it through a
            state that is passed from frame to frame, or the whole clip.
        window: How many frames before and after its own a sliding window reads.
        max_frames: The most output frames that one call of the network gives; None for any number.
        is_tiled: Its default chunks and tiles are part of the method, as in diffusion models.
        is_scored_whole: Its authors score whole clips nevertheless, and use tiles only where memory is short.
        prefers_bfloat16: Its authors run it in bfloat16.
        seed: The seed of its published script.
        is_oasis: It is an unchanged `Oasis`, which routes its own attention heads.
        is_user_code: It calls a user's module or function by its `convention`.
        key_frames: Its settings, if it runs on key frames only.
        sliding_window: How to call it for one frame, if its context is a window.
        recurrence: Its passes over a clip, if its state is explicit.
        upscale_lazily: Upscales the frames of a clip in less memory than one call takes, if it can.
        isolated: Calls in this context leave no trace in the model or in the random generators.
        crop_radius: With so many pixels of context, a crop gives the pixels of the whole frame; None if it never does.
        takes_crops: Whether a crop with little context comes close enough to be blended into a frame.
        is_deterministic: Whether equal frames give equal outputs.
        carries_state: Whether a state passes through its clips, where the context leaves that open.
    """

    scale: int
    context: Literal["none", "window", "recurrent", "clip"] = "clip"
    window: tuple[int, int] = (0, 0)
    max_frames: int | None = None
    is_tiled: bool = False
    is_scored_whole: bool = False
    prefers_bfloat16: bool = False
    seed: int = 0
    is_oasis: bool = False
    is_user_code: bool = False
    key_frames: KeyFrameSettings | None = None
    sliding_window: SlidingWindow | None = field(default=None, compare=False, repr=False)
    recurrence: Recurrence | None = field(default=None, compare=False, repr=False)
    upscale_lazily: Callable[[Iterable[Tensor]], Iterator[Tensor]] | None = field(
        default=None, compare=False, repr=False
    )
    isolated: Callable[[], AbstractContextManager[None]] = field(default=nullcontext, compare=False, repr=False)
    crop_radius: Callable[[], int | None] = field(default=lambda: None, compare=False, repr=False)
    takes_crops: Callable[[], bool | None] = field(default=lambda: False, compare=False, repr=False)
    is_deterministic: Callable[[], bool | None] = field(default=lambda: False, compare=False, repr=False)
    carries_state: Callable[[], bool | None] = field(default=lambda: None, compare=False, repr=False)

    @property
    def is_resumable(self) -> bool:
        """Whether it can run through a whole video, and be stopped on the way."""
        return self.recurrence is not None

    @property
    def is_frame_wise(self) -> bool:
        """Whether the output for a frame depends on that frame alone."""
        return self.context == "none"

    @property
    def gives_single_frames(self) -> bool:
        """Whether any output frame can be computed without the others, each at the same cost."""
        return self.context in ("none", "window")

    @property
    def may_drift(self) -> bool:
        """Whether it may carry a state through a clip for longer than it was trained to. This may run a trial."""
        return not (self.gives_single_frames or self.is_tiled) and self.carries_state() is not False


def capabilities_of(model: object) -> Capabilities:
    """Return what a model declares. A module that declares nothing gets its clips as a diffusion model does."""
    match model:  # by structure, because wrappers such as that of `torch.compile` only forward attributes
        case object(capabilities=Capabilities() as declared):
            return declared
        case object(scale=int(scale)):
            return Capabilities(scale=scale, is_tiled=True, is_oasis=isinstance(model, Oasis))
    return Capabilities(scale=1, is_tiled=True)
