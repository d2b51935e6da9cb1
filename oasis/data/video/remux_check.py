"""Check a remuxed video against its source, and choose fallbacks for streams that were not copied completely."""

import contextlib
import math
import tempfile
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path

import av
from av.stream import Stream

from oasis.data.video import containers, ffmpeg, streams
from oasis.data.video.colour import UNSPECIFIED_MATRICES
from oasis.data.video.source import Source, describe_source
from oasis.data.video.stream_contents import SLACK, Contents, describe_losses, late_streams, read_contents
from oasis.data.video.streams import StreamPlan
from oasis.data.video.target import Target

_USUAL_CHARSET = "Windows-1252"  # of subtitles that are no UTF-8


@dataclass(frozen=True, kw_only=True)
class Original:
    """The audio and subtitle streams of a source that an output with this `suffix` should contain, by index.

    `length` is the output's duration in seconds if it is shorter than the source, else None. `late` lists streams that
    start too late to be copied. `delay` is the time in seconds from the start of a recording to its first copied
    stream.
    """

    source: Source
    suffix: str
    length: Fraction | None
    contents: Mapping[int, Contents]
    names: Mapping[int, str]
    late: Sequence[str] = ()
    delay: Fraction = Fraction(0)

    @classmethod
    def read(cls, source: Source, target: Target, length: Fraction | None) -> "Original":
        """Read the streams of `source` that `target` copies."""
        if not target.carried:
            return cls(source=source, suffix=target.suffix, length=length, contents={}, names={})
        end = math.inf if length is None else float(length + (source.origin or source.start))
        with containers.open_video(source.path) as (container, video):
            carried = [container.streams[number] for number, _ in target.carried]
            names = {
                stream.index: streams.describe_stream(stream)
                for stream in carried
                if stream.type in streams.CONVERTIBLE
            }
            delay = _delay_of_streams(source, [stream for stream in carried if stream.index != video.index])
            contents = read_contents(container, names, end)
            late = late_streams(container)
        return cls(
            source=source, suffix=target.suffix, length=length, contents=contents, names=names, late=late, delay=delay
        )

    def losses_of(self, path: Path, plans: Sequence[StreamPlan]) -> dict[int, list[str]]:
        """Describe what is missing from each copied stream in `path`, where the copies follow the video."""
        indices = {plan.number: index for index, plan in enumerate(plans, 1) if plan.number in self.contents}
        if not indices:
            return {}
        with containers.open_file(path) as container:
            copies = read_contents(container, [index for index in indices.values() if index < len(container.streams)])
        copy_of = {number: copies.get(index, Contents()) for number, index in indices.items()}
        losses = {number: describe_losses(self.contents[number], copy) for number, copy in copy_of.items()}
        return {number: reasons for number, reasons in losses.items() if reasons}

    def better_plans(self, plans: Sequence[StreamPlan], suspects: Container[int], folder: Path) -> list[StreamPlan]:
        """Replace the plan of each suspect stream by the best one that works, or drop the stream if none does.

        Each candidate is tested by writing the entire stream on its own into `folder`.
        """
        with tempfile.TemporaryDirectory(dir=folder, prefix=".streams-") as trials:
            trial = Path(trials, f"stream{self.suffix}")
            best = (self._best_plan(plan, trial) if plan.number in suspects else plan for plan in plans)
            return [plan for plan in best if plan is not None]

    def _best_plan(self, planned: StreamPlan, trial: Path) -> StreamPlan | None:
        """Return the first plan that copies a stream completely, else the most complete, or None if all fail."""
        tried = []
        for plan in self._with_fallbacks(planned):
            if (copy := self._write_alone(plan, trial)) is None:
                continue
            losses = describe_losses(self.contents[plan.number], copy)
            if not losses:
                return plan
            tried.append(((round(copy.seconds), copy.lines, -len(losses)), plan))
        return max(tried, key=lambda pair: pair[0])[1] if tried else None

    def _with_fallbacks(self, planned: StreamPlan) -> list[StreamPlan]:
        """Return a stream's original plan, followed by its fallbacks."""
        if layout := self.contents[planned.number].widest_layout:
            encoders = streams.ENCODERS[self.suffix]["audio"]
            return [planned, *(replace(planned, codec=name, layout=layout) for name in encoders)]
        if not self.contents[planned.number].lines:
            return [planned]
        converted = replace(planned, codec=streams.ENCODERS[self.suffix]["subtitle"][0])
        return list(dict.fromkeys([planned, converted, replace(converted, charset=_USUAL_CHARSET)]))

    def _write_alone(self, plan: StreamPlan, trial: Path) -> Contents | None:
        """Write one stream of the source to a file and summarise the result, or return None if ffmpeg fails."""
        arguments = [*plan.input_options(), "-i", f"file:{self.source.path}", *plan.output_options(0, 0)]
        if self.length is not None:
            arguments += ["-t", f"{float(self.length):.6f}"]
        try:
            ffmpeg.run_checked(trial, *streams.LENIENT, *arguments, f"file:{trial}")
            with containers.open_file(trial) as container:
                return read_contents(container, [0])[0] if container.streams else Contents()
        except (ffmpeg.FfmpegFailed, av.FFmpegError):
            return None

    def notes(self, target: Target, plans: Sequence[StreamPlan], losses: Mapping[int, Sequence[str]]) -> list[str]:
        """Return the target's notes, updated for the plans actually used and for what is still missing."""
        taken = {plan.number: plan for plan in plans}
        changed = [number for number, codec in target.carried if taken.get(number) != StreamPlan(number, codec)]
        outdated = tuple(f"stream {number}: " for number in changed)
        notes = [note for note in target.notes if not note.startswith(outdated)]
        for number, name in self.names.items():
            facts = [self._describe_change(taken.get(number))] if number in changed else []
            if self.contents[number].damaged > SLACK:
                facts.append(f"{self.contents[number].damaged:.1f} s of it cannot be decoded in the source")
            notes += [f"{name}: {fact}" for fact in (*facts, *losses.get(number, ()))]
        remedy = (
            "to keep it, first remux the source with ffmpeg -probesize 2G -analyzeduration 2G -i IN -map 0 -c copy "
            "OUT.mkv"
        )
        return notes + [f"{name}: lost, because it only starts midway through the file; {remedy}" for name in self.late]

    def _describe_change(self, plan: StreamPlan | None) -> str:
        if plan is None:
            return f"lost, because ffmpeg can neither copy nor convert all of it to {self.suffix}"
        if plan.charset:
            return f"converted to {plan.codec}; its text is not UTF-8, and was read as {plan.charset}"
        layout = f", {plan.layout}" if plan.layout else ""
        return f"converted to {plan.codec}{layout}, because copying it was incomplete"


def _delay_of_streams(source: Source, carried: Sequence[Stream]) -> Fraction:
    starts = [
        stream.start_time * stream.time_base for stream in carried if stream.start_time is not None and stream.time_base
    ]
    return Fraction(0) if source.origin is None or not starts else max(min(starts) - source.origin, Fraction(0))


def count_stored_frames(path: Path) -> int:
    """Return how many frames a joined video holds, without decoding them; 0 if it cannot be read."""
    with contextlib.suppress(ValueError), containers.open_video(path) as (container, video):
        return sum(1 for packet in container.demux(video) if packet.size)
    return 0


def describe_changed_colours(path: Path, source: Source, target: Target) -> list[str]:
    """Describe how the bit depth and colour tags of a joined video unexpectedly differ from the source."""
    output = describe_source(path, frames=0)
    notes = []
    if output.bits < min(source.bits, target.bits):
        notes.append(f"{source.bits} bits per sample: the output has only {output.bits}")
    for name in ("primaries", "transfer"):
        before, after = getattr(source.tags, name), getattr(output.tags, name)
        if before not in UNSPECIFIED_MATRICES and after != before:
            notes.append(f"the colour tag {name} ({before} in H.273): lost, the output has {after}")
    return notes
