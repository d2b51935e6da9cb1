"""What a result depends on, in named parts, so that a change can be explained."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from oasis.core import runs


@dataclass(frozen=True)
class Identity:
    """The hash or text of each part, under the name by which messages call it, such as "the weights" or "net.py"."""

    parts: Mapping[str, str]

    @cached_property
    def key(self) -> str:
        """A hash of all parts."""
        return runs.hash_of_values(parts=self.parts)

    def changes_since(self, earlier: Mapping[str, str]) -> list[str]:
        """Return the parts that were changed, added or removed."""
        return [name for name in {**self.parts, **earlier} if self.parts.get(name) != earlier.get(name)]
