"""Load and call a user's block selector or kernel. Their exceptions are input errors, not test failures."""

import importlib
import sys
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from torch import Tensor

from oasis.errors import UserError


@dataclass(frozen=True)
class UserFunction:
    """A user's function of tensors, with its `role` (such as "kernel") and its `name` (MODULE:NAME)."""

    role: str
    name: str
    function: Callable[..., Any]

    @classmethod
    def named(cls, role: str, function: str | Callable[..., Any], allowed: str) -> "UserFunction":
        """Wrap a callable, or import one from MODULE:NAME. On failure, raises `UserError` quoting `allowed`."""
        if not isinstance(function, str):
            return cls(role, getattr(function, "__name__", type(function).__name__), function)
        module, _, name = function.partition(":")
        sys.path.insert(0, "")  # the current folder, as for `python -m`
        try:
            loaded = getattr(importlib.import_module(module.removesuffix(".py")), name)
        except (Exception, SystemExit) as error:
            raise UserError(
                f"{role} {function!r} cannot be loaded as a function ({_describe(error)}); use {allowed}"
            ) from error
        finally:
            sys.path.remove("")
        if not callable(loaded):
            raise UserError(f"{role} {function!r} is not a function; use {allowed}")
        return cls(role, function, loaded)

    @property
    def title(self) -> str:
        """The name used in messages."""
        return f"{self.role} {self.name!r}"

    def __call__(self, where: str, *tensors: Tensor, **options: Any) -> Any:
        """Call the function on copies, since kernels may modify their input. Raises `UserError` on failure."""
        try:
            return self.function(*(tensor.clone() for tensor in tensors), **options)
        except (Exception, SystemExit) as error:
            shape = " x ".join(map(str, tensors[0].shape))
            raise UserError(
                f"{self.title} failed on {where}, with queries of shape {shape}: {_describe(error)}"
            ) from error


def _describe(error: BaseException) -> str:
    """Format an exception as one line, with its location in the first user file of the traceback."""
    text = " ".join(f"{type(error).__name__}: {error}".split()).removesuffix(":")
    stack = traceback.extract_tb(error.__traceback__)
    frames = [frame for frame in stack if frame.filename != __file__ and "importlib" not in frame.filename]
    if not frames:
        return text
    last = [frame for frame in frames if frame.filename == frames[0].filename][-1]
    return f"{text}, in line {last.lineno} of {Path(last.filename).name}"
