"""Command-line options that every command with --model or --method shares: --weights and the calling convention."""

import argparse
import re
from typing import TYPE_CHECKING, Any

from oasis.cli.parser import Parser
from oasis.core.convention_options import ConventionOptions
from oasis.core.options import usage_of

if TYPE_CHECKING:
    from oasis.networks.spec import ModelSpec

MODEL_HELP = (
    "file.py:Name or package.module:Name (see --weights), a published network such as basicvsr-reds4, a weights file "
    "that spandrel supports, an .onnx file, an OASIS or reduced-model folder, or diffusers:PATH"
)
_USAGE = f"""
    A short trial detects most of the calling convention; declare the rest.
    --weights FILE     checkpoint, as saved by BasicSR, mmagic, KAIR, Lightning, torch.save, safetensors or torch.onnx
    --weights-key KEY  state dict to use if there are several, such as params (default: EMA)
    {usage_of(ConventionOptions)}
"""
_SWITCHES = {"stateless": {"stateful": False}, "align_corners": {"align_corners": True}}


class _ModelOption(argparse.Action):
    """Stores an option in `model_options`, under the number of the --method that precedes it."""

    def __call__(self, parser: Any, namespace: argparse.Namespace, values: Any, option: str | None = None) -> None:
        methods = getattr(namespace, "method", None)
        number = max(len(methods) - 1, 0) if isinstance(methods, list) else 0
        options = _SWITCHES.get(self.dest, {self.dest: values})
        namespace.model_options = namespace.model_options | {number: namespace.model_options.get(number, {}) | options}


def add_model_options(parser: Parser, title: str = "your own model", *, as_text: bool = False) -> None:
    """Add --weights and the options of the calling convention to a command; `model_spec` reads them.

    With `as_text`, their values are neither converted nor checked, so that they may be placeholders.
    """
    for action in parser.add_usage(f"[{title}]{_USAGE}", action=_ModelOption, default=argparse.SUPPRESS):
        if action.dest in _SWITCHES:
            action.nargs = 0
        elif as_text:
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
