"""Turn a scoring request into one job per clip."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Literal, NamedTuple

from oasis.data import clips
from oasis.data.cards.dataset import DatasetCard
from oasis.data.video import containers
from oasis.errors import UserError
from oasis.score import custom_metrics, registry
from oasis.score.align import policy
from oasis.score.align.matrix import is_untagged_video
from oasis.score.align.policy import Fit
from oasis.score.custom_metrics import CustomMetric
from oasis.score.discovery import BUILTIN, LocatedClips, find_clips_to_score
from oasis.score.pairing import PairedFrames, frame_numbers

Mean = Literal["clips", "frames"]


@dataclass(frozen=True, kw_only=True)
class ScoreRequest:
    """What to score. None means that an option was not given.

    Attributes:
        outputs: A clip or a folder of clips.
        metrics: Built-in metrics, custom ones (see `custom_metrics.resolve`), and the names of `functions`.
        generated: Whether `gt` is also generated video. Such videos drift apart, so they are not aligned.
        opencv: Decode with OpenCV, as most published scripts do. Its colours differ for subsampled chroma.
        names: Rules for renaming the outputs; see `clips.rename_clips`.
        mean: Average over clips, or over all frames.
        functions: In-memory custom metrics.
        scale: The size of the outputs relative to `lq`. Defaults to the dataset's scale.
    """

    outputs: Path
    dataset: str | None = None
    gt: Path | None = None
    lq: Path | None = None
    metrics: str | None = None
    method: str | None = None
    align: str = ""
    generated: bool = False
    opencv: bool = False
    names: tuple[str, ...] = ()
    limit: int | None = None
    mean: Mean = "clips"
    device: str = "cpu"
    threads: int = 1
    functions: tuple[CustomMetric, ...] = ()
    scale: int | None = None


@dataclass(frozen=True, kw_only=True)
class KnownClip:
    """A clip whose files are already known, with fields as in `ClipJob`; `frames` is its length."""

    name: str
    output: Path | None
    truth: Path | None
    lq: Path | None
    scale: int
    frames: int
    numbers: tuple[int, ...] = ()
    trusts_reference: bool = False


class Region(NamedTuple):
    """The part of its reference that an output covers. `paired` marks the paired frames, or is None for all."""

    paired: PairedFrames | None
    fit: Fit


class FrameSample(NamedTuple):
    """Some frames of a clip.

    Attributes:
        paired: The frames that are read from the output and from its reference.
        scored: For each metric, the positions among those that it scores; for a pair, that of the later frame.
        checks_alignment: Whether to check the alignment: on the beginning of a whole output, or on the frames read.
    """

    paired: PairedFrames
    scored: Mapping[str, Sequence[int]]
    checks_alignment: bool


@dataclass(frozen=True, kw_only=True)
class ClipJob:
    """One clip to score.

    Attributes:
        others: The outputs of other methods, if only the region common to all is scored.
        reference: The ground-truth file. None if there is none, if it is missing (see `has_reference`), or if it is
            `rendered`, as for the built-in clips.
        lq: The method's input, if known.
        lengths: The allowed numbers of frames, or empty if none is confirmed.
        native: The expected output width and height, for datasets without ground truth.
        scale: The expected upscaling factor, for such datasets.
        opencv: As in `ScoreRequest`.
        regions: The region that each of `others` covers (None if it cannot be compared), if already known.
        own: The custom metrics among `measures`.
        sample: The frames to score, if not all.
        numbers: `pairing.frame_numbers` of the reference, the input and the output, in this order.
        trusts_reference: Whether an untagged reference is known to be decoded like the method's input.
    """

    clip: str
    output: Path | None
    others: tuple[Path, ...] = ()
    reference: Path | None
    has_reference: bool
    rendered: bool
    lq: Path | None
    lengths: tuple[int, ...]
    native: tuple[int, int] | None
    scale: int
    measures: tuple[str, ...]
    policy: str
    generated: bool
    opencv: bool = False
    regions: tuple[Region | None, ...] | None = None
    own: tuple[CustomMetric, ...] = field(default=(), repr=False)  # a job's repr is in every metric's cache key
    sample: FrameSample | None = None
    numbers: tuple[int, ...] = field(default=(), repr=False)  # the hashes of the files cover them
    trusts_reference: bool = field(default=False, repr=False)  # the benchmark's keys cover it
    device: str
    threads: int


def has_untagged_video(job: ClipJob) -> bool:
    """Return whether the alignment check has to choose the colour matrix of one of a job's clips."""
    compared = job.reference if job.has_reference else job.lq
    if compared is None or job.opencv or job.generated:
        return False
    return is_untagged_video(job.output) or (not job.trusts_reference and is_untagged_video(compared))


@dataclass(frozen=True, kw_only=True)
class Plan:
    """One job per clip, in the order of the dataset.

    Attributes:
        clips: Which clips of the dataset these are, such as "all".
        notes: Messages for the user.
        left_out: The notes about clips that are skipped.
        caveats: Messages to print next to the scores.
    """

    method: str
    card: DatasetCard
    jobs: tuple[ClipJob, ...]
    measures: tuple[str, ...]
    profile: registry.Profile | None
    clips: str
    notes: tuple[str, ...]
    left_out: tuple[str, ...] = ()
    caveats: tuple[str, ...] = ()
    own: tuple[CustomMetric, ...] = ()
    mean: Mean = "clips"
    device: str
    threads: int


def plan(request: ScoreRequest) -> Plan:
    """Return the plan for one method. Raises the errors of `plan_all_methods`, and UserError for several methods."""
    method_plans = plan_all_methods(request)
    if len(method_plans) > 1:
        method_folders = ", ".join(str(request.outputs / item.method) for item in method_plans)
        raise UserError(f"{request.outputs} contains several methods; pass one of them: {method_folders}")
    return method_plans[0]


def plan_all_methods(request: ScoreRequest) -> tuple[Plan, ...]:
    """Find the clips and check the request; there are several plans if a folder holds several methods.

    Raises ValueError or FileNotFoundError if no clip can be scored.
    """
    metrics, custom = custom_metrics.resolve(request.metrics) if request.metrics else (None, ())
    request = replace(request, metrics=metrics, functions=custom_metrics.unique([*request.functions, *custom]))
    located = find_clips_to_score(
        request.outputs,
        request.gt,
        request.lq,
        dataset=request.dataset,
        rules=request.names,
        needs_gt=any(registry.find(name).needs_gt for name in registry.parse_names(metrics or "basic")),
    )
    return side_by_side([_plan_of_method(request, located, method) for method in located.outputs])


def plan_known_clips(
    method: str,
    card: DatasetCard,
    known: Sequence[KnownClip],
    names: tuple[str, ...],
    *,
    align: str,
    device: str,
    functions: tuple[CustomMetric, ...] = (),
) -> Plan:
    """Return a plan for known clips of a dataset, whose lengths and sizes need not match the card.

    A single-frame clip gets only the per-frame metrics among `names`, if there are any. `functions` are the custom
    metrics among `names`.
    """
    without_motion = tuple(name for name in names if registry.find(name).single_frames) or names

    def job_of(clip: KnownClip) -> ClipJob:
        return ClipJob(
            clip=clip.name,
            output=clip.output,
            reference=clip.truth,
            has_reference=clip.truth is not None,
            rendered=False,
            lq=clip.lq,
            lengths=(),
            native=None,
            scale=clip.scale,
            measures=names if clip.frames > 1 else without_motion,
            policy=align,
            generated=False,
            own=functions,
            numbers=clip.numbers,
            trusts_reference=clip.trusts_reference,
            device=device,
            threads=1,
        )

    return Plan(
        method=method,
        card=card,
        jobs=tuple(map(job_of, known)),
        measures=names,
        profile=None,
        clips="all" if len(known) == card.clips.count else f"{len(known)} of {card.clips.count}",
        notes=(),
        own=functions,
        device=device,
        threads=1,
    )


def side_by_side(plans: Sequence[Plan]) -> tuple[Plan, ...]:
    """Link the plans of several methods: under `--align common`, each job gets the outputs of the other methods."""
    outputs = [{job.clip: job.output for job in item.jobs} for item in plans]

    def with_others(job: ClipJob, number: int) -> ClipJob:
        if not policy.parse_policy(job.policy).common:
            return job
        others = (by_clip.get(job.clip) for index, by_clip in enumerate(outputs) if index != number)
        return replace(job, others=tuple(filter(None, others)))

    return tuple(
        replace(item, jobs=tuple(with_others(job, number) for job in item.jobs)) for number, item in enumerate(plans)
    )


def _plan_of_method(request: ScoreRequest, located: LocatedClips, method: str) -> Plan:
    metrics = request.metrics or ("blind" if located.truth is None else "basic")
    metric_names = registry.parse_names(metrics)
    names = located.names[: request.limit]
    left_out = tuple(_notes_on_clips(request, located, method))
    return Plan(
        method="-".join(filter(None, (request.method, method))) or clips.clip_name(request.outputs),
        card=located.card,
        jobs=tuple(_job_of_clip(request, located, method, name, metric_names) for name in names),
        measures=metric_names,
        profile=registry.PROFILES.get(" ".join(registry.split_words(metrics))),
        clips="all" if names == located.names else f"first {len(names)} of {len(located.names)}",
        notes=(*_notes_on_metrics(request), *left_out),
        left_out=left_out,
        caveats=tuple(_caveats(request, located.outputs[method].clips)),
        own=request.functions,
        mean=request.mean,
        device=request.device,
        threads=request.threads,
    )


def _job_of_clip(
    request: ScoreRequest, located: LocatedClips, method: str, name: str, metric_names: tuple[str, ...]
) -> ClipJob:
    card = located.card
    output, lq = located.outputs[method].clips.get(name), located.inputs.get(name)
    reference = None if located.truth is None else located.truth.get(name)
    return ClipJob(
        clip=name,
        output=output,
        reference=reference,
        has_reference=located.truth is not None,
        rendered=card.task == BUILTIN,
        lq=lq,
        lengths=() if "clips" in card.uncertain else card.clips.lengths(name),
        native=card.size("hr_size", name),
        scale=request.scale or card.scale or 1,
        measures=metric_names,
        policy=str(policy.parse_policy(request.align or "none")),
        generated=request.generated,
        opencv=request.opencv,
        own=request.functions,
        numbers=frame_numbers(reference, lq, output),
        device=request.device,
        threads=request.threads,
    )


def _caveats(request: ScoreRequest, outputs: Mapping[str, Path]) -> Iterator[str]:
    video = None if request.opencv else next(filter(has_coarse_chroma, outputs.values()), None)
    if video:
        yield (
            f"{video}: its chroma is subsampled, so scripts that decode it with OpenCV, as most published ones do, "
            "get slightly different colours and scores; use --opencv to match them"
        )


def has_coarse_chroma(path: Path) -> bool:
    """Return whether a file is a video with subsampled chroma, which decoders upsample differently."""
    if path.is_dir() or not containers.is_video(path):
        return False
    with contextlib.suppress(ValueError, OSError), containers.open_video(path) as (_, video):
        stored = video.codec_context.format
        return stored is not None and not stored.is_rgb and 0 < (stored.chroma_width(64) or 0) < 64
    return False


def _notes_on_metrics(request: ScoreRequest) -> Iterator[str]:
    for word in dict.fromkeys(registry.split_words(request.metrics or "")):
        if "@" not in word and word not in registry.PROFILES:
            (name,) = registry.parse_names(word)
            yield f"{word} means {name}: {registry.find(name).what}"
    for metric in request.functions:
        yield f"{metric.name} is {registry.find(metric.name).what}"


def _notes_on_clips(request: ScoreRequest, located: LocatedClips, method: str) -> Iterator[str]:
    outputs = located.outputs[method]
    differing = [
        (request.outputs, "skipped because they are the ground truth or the input", located.no_outputs),
        (request.outputs, "skipped because they are not clips of the dataset", sorted(outputs.extra)),
        (request.outputs, "no output for", [name for name in located.names if name not in outputs.clips]),
        (request.lq, "no input for", [name for name in located.names if request.lq and name not in located.inputs]),
    ]
    for path, what, names in differing:
        if names:
            yield f"{path}: {what}: {', '.join(names)}"
