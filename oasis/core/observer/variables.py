"""Notice which environment variables Python code reads."""

from __future__ import annotations

import collections
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any


def observing_methods(on_read: Callable[[str], None], on_listing: Callable[[], None]) -> dict[str, Any]:
    """Return replacements for methods of the class of `os.environ`.

    Args:
        on_read: Gets the name of each variable that is looked up, whether or not it is set.
        on_listing: Is called when all variables are listed or copied. The lookups that this causes are not reported.
    """
    look_up, list_names = type(os.environ).__getitem__, type(os.environ).__iter__
    thread = threading.local()

    def observed_lookup(environment: Any, name: Any) -> Any:
        listed = getattr(thread, "listed", None)
        if listed and listed[0] == name:
            listed.popleft()
        elif isinstance(name, (str, bytes)):
            on_read(os.fsdecode(name))
        return look_up(environment, name)

    def observed_listing(environment: Any) -> Iterator[Any]:
        names = list(list_names(environment))
        on_listing()
        thread.listed = collections.deque(names)
        return iter(names)

    return {"__getitem__": observed_lookup, "__iter__": observed_listing}
