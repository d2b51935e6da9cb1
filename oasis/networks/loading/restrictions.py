"""What a stored description of a model may import and call: an architecture, and nothing else.

A command line comes from the user, but the recipe of a reduced model may come from anybody.
"""

import inspect
import os
import sys
from types import FunctionType, MethodType
from typing import Any

from torch import nn

from oasis.core.runs.user_code import is_library_file
from oasis.errors import UserError

_HARMLESS_METHODS = (nn.Module.eval, nn.Module.float, nn.Module.half, nn.Module.cpu)


class NotAnArchitectureError(UserError):
    """A recipe names something other than an architecture."""


def check_import(location: str) -> None:
    """Reject a file or module that a recipe must not import."""
    if location.endswith(".py"):
        is_rejected = is_library_file(os.path.realpath(location)) or os.path.basename(location) == "__main__.py"
    else:
        is_rejected = location.partition(".")[0] in sys.stdlib_module_names or "__main__" in location.split(".")
    if is_rejected:
        raise NotAnArchitectureError(
            f"a recipe can only name an architecture, and {location} is a library or a program"
        )


def check_call(target: Any) -> None:
    """Reject what a recipe must not call: anything but a module class, or a function in the user's own files."""
    is_module_class = inspect.isclass(target) and issubclass(target, nn.Module)
    if not (is_module_class or _is_users(target) or getattr(target, "__func__", None) in _HARMLESS_METHODS):
        name = getattr(target, "__qualname__", type(target).__name__)
        raise NotAnArchitectureError(
            f"a recipe can only name an architecture, and {name} is neither a torch module nor defined in your code"
        )


def check_model(target: Any) -> None:
    """Reject what a recipe must not use as a model. A module is allowed, and so are the methods of its own class."""
    if isinstance(target, MethodType) and isinstance(target.__self__, nn.Module):
        is_allowed = target.__name__ == "forward" or _is_users(target)
        is_allowed |= not hasattr(nn.Module, target.__name__) and not target.__module__.startswith("torch.")
    else:
        is_allowed = isinstance(target, nn.Module)
    if not is_allowed:
        check_call(target)


def _is_users(target: Any) -> bool:
    target = inspect.unwrap(target.__func__ if isinstance(target, MethodType) else target)
    if isinstance(target, FunctionType):
        path = target.__code__.co_filename
    else:
        owner = target if inspect.isclass(target) else type(target)
        path = getattr(sys.modules.get(owner.__module__), "__file__", None) or ""
    return os.path.isfile(path) and not is_library_file(path)
