"""Command-line options that every command with --model or --method shares: --weights and the calling convention."""

import argparse
import re
from typing import TYPE_CHECKING, Any

from oasis.core.files import existing_path

if TYPE_CHECKING:
    from oasis.networks.spec import ModelSpec

MODEL_HELP = (
    "file.py:Name or package.module:Name (see --weights), a published network such as basicvsr-reds4, a weights file "
    "that spandrel supports, an .onnx file, an OASIS or reduced-model folder, or diffusers:PATH"
)
_RANGES = ("0..1", "-1..1", "0..255")
_OPTIONS: dict[str, dict[str, Any]] = {
    "weights": {
        "metavar": "FILE",
        "type": existing_path,
        "help": "checkpoint, as saved by BasicSR, mmagic, KAIR, Lightning, torch.save, safetensors or torch.onnx",
    },
    "weights_key": {"metavar": "KEY", "help": "state dict to use if there are several, such as params (default: EMA)"},
    "layout": {"metavar": "AXES", "help": "axes of the input, such as btchw, bcthw, tchw, or bchw for single frames"},
    "value_range": {"choices": _RANGES, "help": "range of pixel values (default: 0..1, unless that clearly fails)"},
    "channels": {"choices": ("rgb", "bgr", "y"), "help": "channel order, or y for luma only (default: rgb)"},
    "pre_upsample": {"metavar": "N", "type": int, "help": "upsample the input bicubically first, as for SRCNN"},
    "window": {"metavar": "N", "type": int, "help": "the model restores one frame from a sliding window of N"},
    "window_target": {"metavar": "INDEX", "type": int, "help": "index of that frame in the window (default: centre)"},
    "window_padding": {
        "choices": ("replicate", "reflection", "reflection_circle"),
        "help": "fills windows at the ends of a clip, as in BasicSR (default: replicate)",
    },
    "cell": {
        "metavar": "ROLES",
        "help": "run a recurrent cell over the clip; the role of each argument, as in frame,previous,state:64",
    },
    "size_multiple": {"metavar": "N", "type": int, "help": "pad height and width to a multiple of N"},
    "min_size": {"metavar": "N", "type": int, "help": "pad height and width to at least N"},
    "lost_pixels": {"metavar": "N", "type": int, "help": "the output lacks a border: N pixels in height and in width"},
    "frame_multiple": {"metavar": "RULE", "help": "pad clips to a length such as 4 (a multiple) or 8n+1"},
    "min_frames": {"metavar": "N", "type": int, "help": "pad clips to at least N frames"},
    "max_frames": {"metavar": "N", "type": int, "help": "split clips into chunks of at most N frames"},
    "output_key": {"metavar": "KEY", "help": "index or key of the frames in a tuple or dict result"},
    "output_range": {"choices": _RANGES, "help": "range of the output, if it differs from that of the input"},
    "align_corners": {"nargs": 0, "help": "make align_corners=True the default of grid_sample, as before PyTorch 1.3"},
    "stateless": {
        "nargs": 0,
        "help": "the model keeps no state between calls; the benchmark then loads it once, not for every clip",
    },
}
_SWITCHES = {"stateless": {"stateful": False}, "align_corners": {"align_corners": True}}


class _ModelOption(argparse.Action):
    """Stores an option in `model_options`, under the number of the --method that precedes it."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, values: Any, option: str | None = None) -> None:
        methods = getattr(namespace, "method", None)
        number = max(len(methods) - 1, 0) if isinstance(methods, list) else 0
        name = self.option_strings[0].removeprefix("--").replace("-", "_")
        options = _SWITCHES.get(name, {name: values})
        namespace.model_options = namespace.model_options | {number: namespace.model_options.get(number, {}) | options}


def add_model_options(parser: argparse.ArgumentParser, title: str = "your own model", *, as_text: bool = False) -> None:
    """Add --weights and the options of the calling convention to a command; `model_spec` reads them.

    With `as_text`, their values are neither converted nor checked, so that they may be placeholders.
    """
    group = parser.add_argument_group(title, "A short trial detects most of the calling convention; declare the rest.")
    for name, options in _OPTIONS.items():
        flag = f"--{name.replace('_', '-')}"
        action = group.add_argument(flag, action=_ModelOption, default=argparse.SUPPRESS, **options)
        if as_text:
            action.metavar = "|".join(action.choices or ()) or ("INT" if action.type is int else action.metavar)
            action.type = action.choices = None
    parser.set_defaults(model_options={})
    parser._negative_number_matcher = re.compile(r"-\.?\d")  # so that -1..1 is a value, not an option


def model_options(args: argparse.Namespace, number: int = 0) -> dict[str, Any]:
    """Return the `ModelSpec` fields that were given, for --model or for the --method with this number."""
    return dict(getattr(args, "model_options", {}).get(number, {}))


def model_spec(args: argparse.Namespace, source: str | None = None) -> "ModelSpec":
    """Return the model that --model (or `source`) and the options of `add_model_options` describe."""
    from oasis.networks.spec import ModelSpec

    return ModelSpec(str(source or args.model), **model_options(args))


def model_text(args: argparse.Namespace) -> str:
    """Return `model_spec` as one string that the loaders accept, for requests that store text."""
    return model_spec(args).to_text() if model_options(args) else str(args.model)
