"""The kinds of stored results. Their fields are JSON values, and none holds the name of a method."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

from oasis.core.files.tables import Status


@dataclass(frozen=True, kw_only=True)
class ResultRecord:
    """A stored result. `KIND` names the folder of its class."""

    KIND: ClassVar[str]


@dataclass(frozen=True, kw_only=True)
class OutputRecord(ResultRecord):
    """The output of a method for a clip. It outlives its file.

    Attributes:
        path: The file, relative to the work folder.
        sha256: Its hash, under which its scores are stored.
        run: Identifies the run that made it.
        frames: The numbers of its frames, if it has only a sample.
        shares: For each frame, the share of its pixels that went through the network.
        extends: The hashes of earlier outputs with the same pixels, whose scores hold for it too.
        seconds: The time from file to file.
        frame_seconds: A model's time per frame without start-up and file I/O, for the forecast of later jobs.
        computed: With key frames, the mean of `shares`.
        drift: The frame from which it drifts from its input, if it does.
        is_short: Whether a command wrote fewer frames than it got.
        is_lossy: Whether a command compressed it lossily.
        code: The version of the code of OASIS that made it, for `oasis.core.provenance.code_version`.
        is_confirmed: Whether other code made it, which gave the same pixels in a check of other clips.
        edited: The files of the method that changed while it ran. Such an output is never reused.
        files: The states of its `dependencies`, other than those in a model's identity. A command's files are named
            from its folder.
        has_environment: Whether variables and packages were observed.
        is_observed: Whether the command's use of files could be observed.
    """

    KIND = "outputs"

    path: str = ""
    sha256: str = ""
    run: str = ""
    frames: Sequence[int] | None = None
    shares: Sequence[float] = ()
    extends: Sequence[str] = ()
    seconds: float | None = None
    frame_seconds: float | None = None
    computed: float | None = None
    drift: int | None = None
    is_short: bool = False
    is_lossy: bool = False
    code: str = ""
    is_confirmed: bool = False
    edited: Sequence[str] = ()
    files: Mapping[str, str] = field(default_factory=dict)
    has_environment: bool = False
    is_observed: bool = True


@dataclass(frozen=True, kw_only=True)
class ScoreRecord(ResultRecord):
    """What one metric gave for an output, or for some of its frames.

    Attributes:
        is_whole: Whether the whole clip was scored.
        value: The score of the whole clip.
        frames: The scored frames; for a pair, the first.
        values: Their scores, None where the metric is undefined.
        reason: Why there is no value, or a note on it.
        misalignment: The finding of the alignment check, if it was scored in spite of one.
        facts: The fields of `oasis.score.clip.ClipFacts`.
        origin: The version of OASIS that scored it.
        dependencies: For a custom metric, the states of all that it has used.
    """

    KIND = "scores"

    is_whole: bool
    status: Status = "ok"
    value: float | None = None
    frames: Sequence[int] = ()
    values: Sequence[float | None] = ()
    reason: str = ""
    misalignment: str = ""
    facts: Mapping[str, Any] = field(default_factory=dict)
    origin: Mapping[str, str] = field(default_factory=dict)
    dependencies: Mapping[str, str] | None = None


@dataclass(frozen=True, kw_only=True)
class NoteRecord(ResultRecord):
    """Something that is costly or impossible to find out again, such as the identity that a name had."""

    KIND = "notes"

    value: Any
