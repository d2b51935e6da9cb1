"""All differences between the versions of Python and torch that a script's environment may have.

This file has those of Python, and `pytorch` has those of torch. Our code calls them in place of the newer functions.
Nothing is added to Python or to torch, so a script that tests for a feature gets the true answer.
"""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, NamedTuple, TypeVar

T = TypeVar("T")
PACKAGE = __name__.partition(".")[0]
"""The name of our top-level package. In the process of a script it is not `oasis`; see `oasis.core.observer`."""


class Floor(NamedTuple):
    """The oldest versions of Python and torch on which some work runs."""

    python: tuple[int, int]
    torch: tuple[int, int]

    def is_met(self, torch_version: str) -> bool:
        """Return whether the running Python and a version of torch are new enough."""
        return sys.version_info >= self.python and release_of(torch_version) >= self.torch

    def __str__(self) -> str:
        return "Python {}.{} and torch {}.{}".format(*self.python, *self.torch)


MODULES = Floor(python=(3, 8), torch=(1, 12))
"""The floor for what needs only the calls of modules: time and parameters."""
OPERATORS = Floor(python=(3, 9), torch=(2, 0))
"""The floor for what needs every operator: FLOPs, GPU estimates, heads and routing."""


def release_of(version: str) -> tuple[int, ...]:
    """Return the major and minor number of a version such as "2.0.1+cu117"."""
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


if TYPE_CHECKING or sys.version_info < (3, 10):
    zip_strict = zip
else:
    zip_strict = functools.partial(zip, strict=True)


def pairwise(values: Iterable[T]) -> Iterator[tuple[T, T]]:
    """Return each value with the next, as `itertools.pairwise` does from Python 3.10 on."""
    listed = list(values)
    return zip(listed, listed[1:])
