"""What a model can do. Callers ask this value, and never for the class of a model."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from oasis.keyframes.settings import KeyFrameSettings
from oasis.model.oasis import Oasis


@dataclass(frozen=True, kw_only=True)
class Capabilities:
    """What the loader declares about a model. Each callable runs a trial once, and gives None if that fails.

    Attributes:
        scale: The upscaling factor.
        context: The other frames on which an output depends: none, a sliding window, those that reach it through a
            state that is passed from frame to frame, or the whole clip.
        window: How many frames before and after its own a sliding window reads.
        max_frames: The most output frames that one call of the network gives; None for any number.
        is_tiled: Its default chunks and tiles are part of the method, as in diffusion models.
        is_resumable: Its state is explicit, so it can run through a whole video, and be stopped on the way.
        is_oasis: It is an unchanged `Oasis`, which routes its own attention heads.
        is_user_code: It calls a user's module or function by its `convention`.
        key_frames: Its settings, if it runs on key frames only.
        crop_radius: With so many pixels of context, a crop gives the pixels of the whole frame; None if it never does.
        takes_crops: Whether a crop with little context comes close enough to be blended into a frame.
        is_deterministic: Whether equal frames give equal outputs.
    """

    scale: int
    context: Literal["none", "window", "recurrent", "clip"] = "clip"
    window: tuple[int, int] = (0, 0)
    max_frames: int | None = None
    is_tiled: bool = False
    is_resumable: bool = False
    is_oasis: bool = False
    is_user_code: bool = False
    key_frames: KeyFrameSettings | None = None
    crop_radius: Callable[[], int | None] = field(default=lambda: None, compare=False, repr=False)
    takes_crops: Callable[[], bool | None] = field(default=lambda: False, compare=False, repr=False)
    is_deterministic: Callable[[], bool | None] = field(default=lambda: False, compare=False, repr=False)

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
        """Whether it may carry a state through a clip for longer than it was trained to."""
        return not (self.gives_single_frames or self.is_tiled)


def capabilities_of(model: Any) -> Capabilities:
    """Return what a model declares. A module that declares nothing gets its clips as a diffusion model does."""
    declared = getattr(model, "capabilities", None)
    if isinstance(declared, Capabilities):
        return declared
    return Capabilities(scale=getattr(model, "scale", 1), is_tiled=True, is_oasis=isinstance(model, Oasis))
