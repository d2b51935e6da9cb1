"""Import user code that is named as ``file.py:Name(arguments)``, and build the module or function that it names."""

import contextlib
import gc
import inspect
import warnings
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from types import MethodType, ModuleType
from typing import Any

import torch
from torch import nn

from oasis.attention.capture.fused import stand_in_finder
from oasis.core.observer import cuda_calls
from oasis.core.runs import user_code
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.loading import restrictions

_MAX_REBUILT_PARAMETERS = 50_000_000
"""Parameters up to which a model is built twice to see whether its weights are random."""


@dataclass
class UserCode:
    """A module of the user, and an expression that builds a model from it.

    Attributes:
        root: The folder from which a dotted `location` is imported, instead of the working directory.
        deferred: Packages whose ``__init__.py`` is known to fail.
        is_restricted: `location` and `expression` come from a file, and may only name an architecture.
        redirects_cuda: Importing or building uses CUDA, which this machine lacks.
        pretends_cuda: The constructor leaves out layers unless it is told that CUDA is available.
    """

    location: str
    expression: str
    root: Path | None = None
    deferred: Collection[str] = ()
    is_restricted: bool = False
    redirects_cuda: bool = False
    pretends_cuda: bool = False
    module: ModuleType = field(init=False)
    scope: user_code.ImportScope = field(init=False)

    def load(self) -> Any:
        """Import the code afresh, and return what the expression names. Random weights are always the same."""
        if self.is_restricted:
            restrictions.check_import(self.location)
        try:
            return self._load()
        except (AssertionError, RuntimeError, TypeError) as error:
            if self.redirects_cuda or torch.cuda.is_available() or not cuda_calls.is_cuda_error(error):
                raise
        self.redirects_cuda = True
        return self._load()

    def has_random_weights(self, target: object) -> bool:
        """Return whether building a module again with another seed gives other weights than those of `target`."""
        parameters = [parameter for parameter in _parameters(target) if not nn.parameter.is_lazy(parameter)]
        if not 0 < sum(parameter.numel() for parameter in parameters) < _MAX_REBUILT_PARAMETERS:
            return False
        with seeded(1):
            return not all(map(torch.equal, parameters, _parameters(self._build()[0])))

    def _load(self) -> Any:
        with seeded():
            with self._devices():
                self.module, self.scope = user_code.import_source(
                    self.location, self.root, self.deferred, stand_in_finder
                )
            with warnings.catch_warnings(record=True) as caught:
                target, queried_cuda = self._build()
        if queried_cuda and not self.pretends_cuda and (complete := self._build_as_with_cuda(target)) is not None:
            del target
            gc.collect()
            return complete
        for warning in caught:
            warnings.showwarning(warning.message, warning.category, warning.filename, warning.lineno)
        return target

    def _build_as_with_cuda(self, target: object) -> Any:
        """Return the model that a machine with CUDA would build, if it has more layers than `target`."""
        self.pretends_cuda = True
        with contextlib.suppress(Exception), seeded():  # such as an extension that is not compiled
            complete = self._build()[0]
            if len(_parameters(complete)) > len(_parameters(target)):
                return complete
        self.pretends_cuda = False
        return None

    def _build(self) -> tuple[Any, bool]:
        """Return the model, and whether it asked for CUDA on a machine without it."""
        with self.scope.entered(), self._devices():
            if torch.cuda.is_available():
                return _instantiate(self._evaluate(), self.expression), False
            with cuda_calls.availability(self.pretends_cuda) as callers:
                return _instantiate(self._evaluate(), self.expression), bool(callers)

    def _evaluate(self) -> Any:
        if not self.is_restricted:
            return user_code.evaluate(self.module, self.expression)
        target = user_code.evaluate(self.module, self.expression, restrictions.check_call)
        restrictions.check_model(target)
        return target

    def _devices(self) -> contextlib.AbstractContextManager[None]:
        is_needed = self.redirects_cuda or self.pretends_cuda
        return cuda_calls.redirected(torch.device("cpu")) if is_needed else contextlib.nullcontext()


def module_of(target: object) -> tuple[nn.Module, str] | None:
    """Return a module and the name of the method to call, if `target` is a module or a method of one."""
    if isinstance(target, MethodType) and isinstance(target.__self__, nn.Module):
        return target.__self__, target.__name__
    if isinstance(target, nn.DataParallel):
        return target.module, ""
    return (target, "") if isinstance(target, nn.Module) else None


def _parameters(target: object) -> list[nn.Parameter]:
    owner = module_of(target)
    return list(owner[0].parameters()) if owner else []


def _instantiate(target: Any, expression: str) -> Any:
    """Instantiate a class, and call a factory function that needs no arguments."""
    if not (inspect.isclass(target) or inspect.isfunction(target)):
        return target
    parameters = inspect.signature(target).parameters.values()
    variadic = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    required = [p.name for p in parameters if p.default is p.empty and p.kind not in variadic]
    if inspect.isclass(target) and required:
        example = ", ".join(f"{name}=..." for name in required)
        raise UserError(
            f"its constructor needs arguments; name it as '{expression}({example})', and write an options object as "
            'a dictionary, such as {"scale": 4}'
        )
    takes_frames = required or any(parameter.kind is parameter.VAR_POSITIONAL for parameter in parameters)
    return target() if inspect.isclass(target) or not takes_frames else target
