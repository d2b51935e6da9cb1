"""The settings of a benchmark run."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.score import measures
from oasis.score.align import policy

What: TypeAlias = str | Path | ModelSpec | LoadedModel | Callable[..., Any]
"""A method: a name that OASIS knows, a model, a folder of outputs, FILE.py:NAME, a command, or a function."""
Say: TypeAlias = Callable[[str], Any]


@dataclass(frozen=True, kw_only=True)
class BenchRequest:
    """What to compare on what: `data` is a folder with test sets or with plain clips, None for the built-in clips.

    `methods`: names, see `choose_methods`; `named`: methods under names of one's own, "" to name one by itself. Without
    both the default ones run. `model`: the OASIS that "oasis" stands for. `sets`, `inputs`: see `find_sets`. `clips`
    and `frames` of each set; None: all. `metrics`: in place of those of each set. `align`: as in `oasis score`.
    `may_download`: missing weights first. `timed`: networks are timed. `cache`: reuse outputs of earlier runs.
    `versions`: cache keys of in-memory methods by title, "" for all. `reported`: a CSV file of results from other
    papers. `figure`: places for the qualitative figure.
    """

    data: Path | None = None
    model: str = "tiny"
    methods: tuple[str, ...] | None = None
    named: tuple[tuple[str, What], ...] = ()
    sets: tuple[str, ...] | None = None
    inputs: str | None = None
    clips: int | None = None
    frames: int | None = None
    metrics: str | None = None
    align: str = ""
    device: str = "cpu"
    may_download: bool = False
    timed: bool = True
    cache: bool = True
    versions: tuple[tuple[str, str], ...] = ()
    reported: Path | None = None
    figure: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        for option, value, least in (("--clips", self.clips, 1), ("--limit", self.frames, 2)):
            if value is not None and (not isinstance(value, int) or value < least):
                raise UserError(f"{option} is {value!r}; it must be an integer of at least {least}")
        measures.parse_names(self.metrics or "basic")
        policy.parse_policy(self.align or "none")

    @property
    def allowed(self) -> policy.Policy:
        """The differences that `align` allows."""
        return policy.parse_policy(self.align or "none")

    @property
    def studies_heads(self) -> bool:
        """Whether the heads of OASIS are studied, too: if "oasis" is named, and by default on the built-in clips."""
        if self.methods is None:
            return not self.named and self.data is None
        return "oasis" in self.methods
