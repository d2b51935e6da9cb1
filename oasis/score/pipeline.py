"""One pass from the decoded frames of several outputs to their metrics.

    a thread for each clip          a few threads              the calling thread
    decode, hash and sketch   ──►   crop, and stack a    ──►   copy it to the device, and
    (`decoded`)                     batch in pinned memory     launch the kernels of all metrics

Each arrow is a bounded queue. The outputs advance in step, so that they share the work on the ground truth.
"""

import contextlib
import functools
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from tqdm import tqdm

from oasis.core.runs.precision import default_dtypes
from oasis.core.runs.threads import map_ahead, read_ahead
from oasis.data.video.upright import Pixels
from oasis.errors import UserError
from oasis.score import custom_meter, registry
from oasis.score.alignment import Proposal
from oasis.score.comparison import ClipPart
from oasis.score.metrics.groups import MeterGroup, make_meters
from oasis.score.metrics.meter import Frame, Result
from oasis.score.results import errors_as_results, results_of_error

STACKING_THREADS = 2
Outcome = dict[str, Result] | Exception
Frames = tuple[Frame, Frame | None, Frame | None]
"""A frame of an output, of its ground truth and of its input."""


class Refuted(Exception):
    """The alignment check has rejected a comparison while it was being scored."""


@default_dtypes()
def measure_together(proposals: Sequence[Proposal]) -> list[Outcome]:
    """Return for each comparison the results of its job's metrics, or why its frames could not all be scored."""
    opened = proposals[0].comparison.opened
    job, threads = opened.job, min(STACKING_THREADS, opened.decoders.threads)
    outputs = [_Output(proposal) for proposal in proposals]
    steps = map_ahead(functools.partial(_to_frames, job.device), _read_in_step(outputs), threads)
    total = max(output.frames for output in outputs)
    with contextlib.closing(read_ahead(steps, 1)) as ahead:
        for step in tqdm(ahead, job.clip, total, leave=False, unit="frame", delay=2, disable=None):
            for output, frames in step:
                output.add(*frames)
    return [output.finish() for output in outputs]


class _Output:
    """The meters of one output. After an `error`, it gets no more frames."""

    def __init__(self, proposal: Proposal) -> None:
        comparison = proposal.comparison
        self.frames = len(comparison.fit.output_frames)
        self.error: Exception | None = None
        self._proposal = proposal
        self._values: dict[str, Result] = {}
        self._groups: list[MeterGroup] = []
        try:
            self._make_meters()
        except Exception as error:  # such as a damaged frame in the search for scene cuts
            self.error = error
        self._metrics = {names: registry.find(names[0]) for names, _ in self._groups}
        self.needs_input = any(metric.needs == "input" for metric in self._metrics.values())
        self.part, self.gt = comparison.part("output"), comparison.part("reference")
        self.lq = comparison.part("lq") if self.needs_input or not self.gt else None

    def _make_meters(self) -> None:
        """Create the meters, and the results of the metrics that cannot run."""
        comparison = self._proposal.comparison
        job, setting = comparison.opened.job, comparison.setting()
        for name in job.measures:
            with errors_as_results([name], self._values):
                comparison.check_missing_frames(registry.find(name))
                comparison.check_needs(registry.find(name))
                if registry.find_custom(name):
                    self._groups.append(MeterGroup((name,), custom_meter.make_meter(name, job.own, setting)))
        built_in = [name for name in job.measures if name not in self._values and not registry.find_custom(name)]
        groups, errors = make_meters(built_in, setting)
        self._groups = groups + self._groups
        for name, error in errors.items():
            self._values |= results_of_error([name], error)

    def _working_groups(self, *, is_last: bool) -> list[MeterGroup]:
        if not self.error and self._proposal.is_refuted(wait=is_last):
            self.error = Refuted()
        return [] if self.error else [group for group in self._groups if group.names[0] not in self._values]

    def add(self, output: Frame, gt: Frame | None, lq: Frame | None) -> None:
        """Pass a frame to all meters. One that raises an error gets that as its result, and no more frames."""
        for names, meter in self._working_groups(is_last=False):
            metric = self._metrics[names]
            other = lq if metric.needs == "input" else gt
            with errors_as_results(names, self._values):
                meter.add(*((output.rounded, other and other.rounded) if metric.rounds else (output, other)))

    def finish(self) -> Outcome:
        """Fetch the values from the device."""
        # DOVER does its work now, so it comes after the other meters have been freed.
        groups = sorted(self._working_groups(is_last=True), key=lambda group: group.names[0].startswith("dover@"))
        self._groups = []
        while groups:
            names, meter = groups.pop(0)
            with errors_as_results(names, self._values):
                self._values |= meter.result()
        return self.error or self._values


Step = tuple[list[_Output], Mapping[ClipPart, Pixels]]


def _read_in_step(outputs: Sequence[_Output]) -> Iterator[Step]:
    """Yield the outputs that have another frame, and the next image of each part of a clip that they need."""
    parts = {output: list(filter(None, (output.part, output.gt, output.lq))) for output in outputs}
    readers = {part: part.read() for own in parts.values() for part in own}
    for number in range(max(output.frames for output in outputs)):
        images: dict[ClipPart, Pixels] = {}
        errors: dict[ClipPart, Exception] = {}
        running = [output for output in outputs if number < output.frames and not output.error]
        for part in {part for output in running for part in parts[output]}:
            try:
                images[part] = next(readers[part])
            except StopIteration:
                errors[part] = UserError("a clip has lost frames while it was being scored; run the command again")
            except Exception as error:
                errors[part] = error
        for output in (output for output in running if not errors.keys().isdisjoint(parts[output])):
            output.error = next(errors[part] for part in parts[output] if part in errors)
        if not (running := [output for output in running if not output.error]):
            return
        yield running, images


def _to_frames(device: str, step: Step) -> list[tuple[_Output, Frames]]:
    """Return the frames of a step. The outputs with one ground truth, size and type form a batch."""
    outputs, images = step

    @functools.cache
    def reference(part: ClipPart) -> Frame:
        return Frame.batch([part.cut(images[part])], device)[0]

    batches = defaultdict[object, dict[_Output, Pixels]](dict)
    for output in outputs:
        assert output.part
        image = output.part.cut(images[output.part])
        batches[output.gt, image.shape, image.dtype][output] = image
    frames = []
    for batch in batches.values():
        for output, frame in zip(batch, Frame.batch(list(batch.values()), device), strict=True):
            gt = output.gt and reference(output.gt)
            resized: Callable[[], Frame] | None = output.lq and functools.partial(reference, output.lq)
            frame.source = gt.itself if gt else resized
            frames.append((output, (frame, gt, resized() if resized and output.needs_input else None)))
    return frames
