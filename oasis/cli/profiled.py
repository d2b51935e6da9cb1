"""What `oasis profile` prints from, for a model or a script."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from oasis.routing import RoutingTable


class Profiled(NamedTuple):
    """A finished profile.

    Attributes:
        table: Its routing.
        folder: Its results.
        next_command: The command to run next, with the user's own paths and secrets, which the folder leaves out.
    """

    table: RoutingTable
    folder: Path
    next_command: str

    @classmethod
    def with_bench_command(
        cls, table: RoutingTable, folder: Path, words: Sequence[str], *, has_summaries: bool
    ) -> "Profiled":
        """Return a profile whose next command is `words`, followed by the path of its best routing."""
        from oasis.heads.profile.answer import FILES, ROUTED, SUMMARIES

        return cls(table, folder, shlex.join([*words, str(folder / FILES[SUMMARIES if has_summaries else ROUTED])]))
