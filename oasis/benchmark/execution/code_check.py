"""After the code of OASIS or a library has changed, find out whether it still gives the outputs that are stored.

Most edits and updates change no pixel, and running every clip again would take hours. So a few clips are upscaled
again: the longest one of each frame size, among those that the same version has made. Only if all of them come out
as before are the method's other outputs reused.
"""

import contextlib
import math
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.execution.jobs import Execution
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.planning.plan import Item
from oasis.benchmark.planning.planner import Planner
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.progress import logger
from oasis.benchmark.store.records import ScoreRecord
from oasis.core.provenance import code_version
from oasis.core.runs import limits
from oasis.core.runs.executor import Executor
from oasis.data.clips import HashingFrames
from oasis.data.video.source import frame_arrays


@dataclass(frozen=True, eq=False)
class _Outdated:
    """A stored output that other code has made."""

    row: BenchRow
    clip: BenchClip
    output: MethodOutput

    @property
    def frames(self) -> Sequence[int]:
        return self.output.frames or range(self.clip.size.frames)

    @property
    def topic(self) -> object:
        """The topic of the note which says that the present code alters the method's outputs."""
        versions = [self.output.record.code, code_version.current()]
        return ["code that changes the outputs", self.row.method.definition, versions]

    def is_reproduced(self) -> bool:
        """Return whether the row now has an output with the same pixels."""
        new, old = self.row.outputs.get(self.clip.name), self.output
        if not (new and new.path and old.path) or new.frames != old.frames:
            return False
        if new.record.sha256 == old.record.sha256:
            return True
        with contextlib.suppress(OSError, ValueError):  # another encoder writes the same pixels as other bytes
            earlier = self._scored_pixels() if old.is_deleted else {_hash_of_pixels(old.path)}
            return _hash_of_pixels(new.path) in earlier
        return False

    def _scored_pixels(self) -> set[str]:
        """Return the hashes of the pixels from which its stored scores were computed."""
        row, name = self.row, self.clip.name
        metrics = () if row.peers else row.jobs[name].measures
        keys = (row.score_key(name, metric, self.output.record.sha256) for metric in metrics)
        return {record.facts["output_sha256"] for key in keys for record in row.store.find(ScoreRecord, key)}


def _hash_of_pixels(path: Path) -> str:
    frames = HashingFrames(frame_arrays(path, keep_depth=True))
    deque(frames, maxlen=0)
    return frames.content().sha256


class CodeCheck:
    """The check of one method, on those of its stored outputs that a run could use."""

    def __init__(self, method: Method, rows: Sequence[BenchRow]) -> None:
        self.method = method
        self.rows = rows
        self._outdated = [one for row in rows if row.method is method for one in _outdated_outputs(row)]
        groups = defaultdict[object, list[_Outdated]](list)
        for one in self._outdated:
            groups[one.clip.size[1:], one.output.record.code].append(one)
        self._checked = [max(group, key=lambda one: len(one.frames)) for group in groups.values()]
        if any(one.row.store.recall(one.topic) for one in self._checked):
            self._checked = []

    def describe(self) -> Iterator[str]:
        """Yield what has changed and what will be checked, if anything."""
        if self._checked:
            yield (
                f"{self.method.title}: the code of OASIS or a library has changed; {len(self._checked)} of its "
                f"{len(self._outdated)} stored outputs are computed again, and the others are reused if these are equal"
            )

    def run(self, planner: Planner, executor: Executor, deadline: float = math.inf) -> set[str]:
        """Run the check if it fits. Return the datasets whose outputs have proved to be the same."""
        if not self._checked:
            return set()
        items = [self._item(planner, one) for one in self._checked]
        planned = planner.forecast_items(items, executor.resources)
        free = limits.free_disk(self.rows[0].prepared.work)
        seconds = sum(one.output.record.seconds or 0.0 for one in self._checked)
        if any(planned.obstacles(free)) or time.monotonic() + 2 * seconds > deadline:
            return set()
        for line in self.describe():
            logger.info(line)
        Execution(planned, self.rows, executor, is_round=True).run()
        if not all(one.is_reproduced() for one in self._checked):
            if all(one.row.outputs[one.clip.name].path for one in self._checked):  # a failure proves nothing
                for one in self._checked:
                    one.row.store.note(one.topic, True)
            logger.info(f"{self.method.title}: the outputs differ, so it runs again")
            return set()
        logger.info(f"{self.method.title}: the outputs are equal, so the stored results are reused")
        self._confirm()
        return {one.clip.dataset for one in self._outdated}

    def _item(self, planner: Planner, one: _Outdated) -> Item:
        item = planner.item(one.row, one.clip.name, {"psnr@y": one.output.frames})
        computed = self.method.frames_computed(one.frames, one.clip.size.frames)
        inference = replace(planner.inference(one.row, one.clip), frames=computed)
        return replace(item, inference=inference, metrics=(), sample={}, lacks_previews=False)

    def _confirm(self) -> None:
        """Record the outputs that were not checked once more, as those of the present code."""
        store = self.rows[0].store
        first = self._checked[0]
        fresh = first.row.outputs[first.clip.name].record
        for one in (one for one in self._outdated if one not in self._checked):
            record = one.output.record
            confirmed = replace(record, code=fresh.code, is_confirmed=True, has_environment=True)
            store.add(self.method.output_key(one.clip), replace(confirmed, files={**record.files, **fresh.files}))
            if output := self.method.cached_output(one.clip):
                one.row.set_output(one.clip.name, output)


def _outdated_outputs(row: BenchRow) -> Iterator[_Outdated]:
    """Yield the outputs of other code that the row lacks, but no whole clip where a sample is cheaper than a check."""
    for name, clip in row.clips.items():
        current = row.outputs.get(name)
        if (current and current.frames is None) or (output := row.method.outdated_output(clip)) is None:
            continue
        if output.frames is None:
            is_sampled = (row.request.sample or clip.size.frames) < clip.size.frames
            is_useful = not is_sampled or row.method.needs_whole_clips
        else:
            is_useful = current is None
        if is_useful:
            yield _Outdated(row, clip, output)
