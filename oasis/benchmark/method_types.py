"""The interface of a benchmark method, built-in networks, folders of outputs, and the base class for user code."""

import contextlib
import shutil
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from oasis import files, runs, video
from oasis.benchmark.datasets import Dataset, is_lossy, plain_name
from oasis.benchmark.drift_check import record_drift
from oasis.benchmark.inputs import Clip, first_frames, hash_if_readable
from oasis.benchmark.network_choices import NetworkChoice
from oasis.benchmark.request import Log
from oasis.benchmark.stopwatch import Elapsed, Stopwatch
from oasis.data import clips, layout
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.upscale.job import FinishedSegments
from oasis.upscale.planning import UpscaleOptions, upscale_file
from oasis.video import folders


class Output(NamedTuple):
    """A clip's output: its path (None if missing), its run time if known, whether it was cached, and any error.

    With key frames, `computed` is the share of its pixels that went through the network.
    """

    path: Path | None
    elapsed: Elapsed | None = None
    cached: bool = False
    error: str = ""
    computed: float | None = None


Written = tuple[Path, Elapsed, float | None]
"""The `path`, `elapsed` and `computed` of a new `Output`."""


class Method(ABC):
    """A benchmark method. `name` is used in score files and file names, `title` in tables."""

    gets_input = True
    """Whether the benchmark runs the method itself, and therefore knows its input."""
    uses_cache = True
    """Whether outputs of an earlier run may be reused."""
    profiled: ModelSpec | LoadedModel | None = None
    """The model to count and time, if there is one. A spec must be loaded in a process of its own.

    If a method that gets input has none, all user methods are timed with file I/O, so that they compare.
    """
    skipped_sets: frozenset[str] = frozenset()

    def __init__(self, name: str, title: str) -> None:
        self.name, self.title = name, title

    @cached_property
    def identity(self) -> str:
        """A hash that changes with the method. Only a method without code may override `identity_on` instead."""
        raise NotImplementedError

    def identity_on(self, dataset: Dataset) -> str:
        """Return a hash that changes whenever the method's outputs for a dataset may change."""
        return self.identity

    @abstractmethod
    def output(self, clip: Clip, log: Log) -> Output:
        """Return the output for a clip, computing it unless it is cached. Raises UserError if the method fails."""

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Yield notes for the user before the run. Raises UserError if the method suits none of the datasets."""
        return iter(())

    def release(self) -> None:  # noqa: B027
        """Free any resources held between clips."""

    def applies_to(self, dataset: Dataset) -> bool:
        """Return whether the method gets a row in the dataset's table."""
        return dataset.name not in self.skipped_sets

    def skip_other_scales(self, scale: int, sets: Sequence[Dataset], *, may_downscale: bool) -> Iterator[str]:
        """Leave out the datasets whose scale is not the model's (or a divisor of it, with `may_downscale`).

        Yields a message for each, and raises UserError if no dataset is left.
        """
        scales = [(dataset, size.scale) for dataset in sets for size in dataset.sizes.values()]
        others = [
            (dataset, needed) for dataset, needed in scales if (scale % needed if may_downscale else scale != needed)
        ]
        reasons = {
            dataset.name: f"{self.title} upscales x{scale}, but {dataset.card.title} is x{n}" for dataset, n in others
        }
        if reasons and len(reasons) == len(sets):
            remedy = "pass --data with pairs of that scale in gt/ and lq/"
            if scale == 1:
                remedy = f"if it expects upsampled input, pass --pre-upsample {others[0][1]}; otherwise {remedy}"
            raise UserError(f"{reasons[others[0][0].name]}; {remedy}")
        self.skipped_sets = frozenset(reasons)
        yield from (f"{reason}; it is skipped on that dataset" for reason in reasons.values())

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return caveats for the caption of the dataset's table."""
        return []

    def card(self) -> MethodCard:
        """Return the method card."""
        ran_by = "oasis bench" if self.gets_input else "its user"
        return MethodCard(name=self.name, title=self.title, parameters=None, kind="own", ran_by=ran_by, note="")


class NetworkMethod(Method):
    """A network that `oasis upscale` runs."""

    def __init__(self, choice: NetworkChoice, device: str) -> None:
        super().__init__(choice.name, choice.title)
        self.choice, self.device = choice, device

    @cached_property
    def loaded(self) -> LoadedModel:
        """The network, loaded once."""
        return self.choice.load(self.device)

    @cached_property
    def identity(self) -> str:
        """A hash of its weights and its routing."""
        recipe = Path(self.choice.model, "reduced.json")
        extra = self.choice.routing or (recipe if self.choice.is_path and recipe.is_file() else None)
        routing = files.sha256(extra) if extra else ""
        return runs.hash_of_values(name=self.loaded.model.name, weights=self.loaded.weights_sha256, routing=routing)

    @cached_property
    def profiled(self) -> LoadedModel:  # type: ignore[override]
        """The model to count and time."""
        return self.loaded

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Load a file or folder now, so that one that does not fit is rejected before any work."""
        if self.choice.is_path and self.choice.routing is None:
            yield from self.skip_other_scales(self.loaded.model.scale, sets, may_downscale=True)
            yield from self.loaded.assumed

    def card(self) -> MethodCard:
        """Return the method card."""
        return self.choice.card(self.loaded)

    def output(self, clip: Clip, log: Log) -> Output:
        """Upscale a clip losslessly. A clip that is resumed from an earlier run has no run time."""
        out, network = clip.output_path(self.name), self.loaded
        if not self.uses_cache:
            out.unlink(missing_ok=True)
            shutil.rmtree(FinishedSegments.beside(out).folder, ignore_errors=True)
        was_begun = bool(FinishedSegments.beside(out).notes())
        options = UpscaleOptions(scale=min(clip.size.scale, network.model.scale), streams="none", restarts=False)
        stopwatch = Stopwatch()
        result = upscale_file(network, clip.lq, out, options, log=log)
        times = runs.Store(out.parent / "checked")
        if result.new:
            times.put(clip.stem, {"lap": None if was_begun else stopwatch.elapsed()})
        record_drift(network.model, clip, out)
        elapsed = (times.get(clip.stem) or {}).get("lap")
        computed = result.record.get("computed") if network.capabilities.key_frames else None
        return Output(out, Elapsed(*elapsed) if elapsed else None, cached=not result.new, computed=computed)


class OutputsMethod(Method):
    """A folder of existing outputs, laid out as SET/CLIP, or as CLIP if the dataset is unambiguous."""

    gets_input = False

    def __init__(self, name: str, title: str, folder: Path) -> None:
        super().__init__(name, title)
        self.folder = folder
        self.paths: dict[str, dict[str, Path]] = {}
        self._hashes: dict[str, str] = {}

    def identity_on(self, dataset: Dataset) -> str:
        """Return a hash of its outputs of a dataset."""
        if dataset.name not in self._hashes:
            by_clip = {clip: hash_if_readable(path) for clip, path in self.paths[dataset.name].items()}
            self._hashes[dataset.name] = runs.hash_of_values(outputs=by_clip)
        return self._hashes[dataset.name]

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Find the outputs of all clips, and say which are missing."""
        counts = Counter(clip for dataset in sets for clip in dataset.clips)
        shared = {clip for clip, count in counts.items() if count > 1}
        self.paths = {dataset.name: self._outputs_of_dataset(dataset, shared) for dataset in sets}
        if not any(self.paths.values()):
            first = sets[0]
            example = f"{first.name}/{first.clips[0]}" if len(sets) > 1 else first.clips[0]
            raise UserError(
                f"{self.folder} contains no output for any benchmark clip; name the videos or folders of frames after "
                f"the clips, such as {self.folder / example}.mkv"
            )
        for dataset in sets:
            if missing := [clip for clip in dataset.clips if clip not in self.paths[dataset.name]]:
                lacking = ", ".join(missing) if self.applies_to(dataset) else "all"
                yield f"{self.title} has no output for {lacking} of {dataset.card.title} in {self.folder}"

    def _outputs_of_dataset(self, dataset: Dataset, shared: set[str]) -> dict[str, Path]:
        inside = folders.visible_entries(self.folder) if self.folder.is_dir() else []
        dataset_folders = [entry for entry in inside if entry.is_dir() and plain_name(entry.name) in dataset.spellings]
        dataset_folders.sort(key=lambda entry: entry.name != dataset.name)  # vid4-bd before Vid4
        try:
            paths = clips.find_clips(dataset_folders[0] if dataset_folders else self.folder)
            by_name = {name.replace("/", "-"): path for name, path in paths.items()}
            matched = layout.find_dataset_clips(dataset.card, self.folder, "outputs", clips_by_name=by_name).clips
        except (FileNotFoundError, ValueError):  # no clips, or none of this set
            return {}
        return {
            clip: path
            for clip, path in matched.items()
            if clip in dataset.clips and (dataset_folders or clip not in shared)
        }

    def applies_to(self, dataset: Dataset) -> bool:
        """Return whether it has any output of a dataset."""
        return bool(self.paths[dataset.name])

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return a caveat if the outputs are lossily compressed, which affects the scores."""
        with contextlib.suppress(OSError, ValueError):  # unreadable clips are reported in their rows
            if any(is_lossy(video.clip_info(path, frames=1).decoder) for path in self.paths[dataset.name].values()):
                return [f"The outputs of {self.title} are lossily compressed"]
        return []

    def output(self, clip: Clip, log: Log) -> Output:
        """Return the output, cut to the length of the clip."""
        path = self.paths[clip.dataset].get(clip.name)
        if path is not None and clip.is_truncated:
            path = first_frames(path, clip.size.frames, clip.output_path(self.name, suffix=""), clip.matrix)
        return Output(path)


class UserCodeMethod(Method):
    """User code, whose outputs are cached until its `identity` or its input changes."""

    @abstractmethod
    def write_output(self, clip: Clip) -> Written:
        """Produce the output for a clip."""

    def output(self, clip: Clip, log: Log) -> Output:
        """Return the cached output, or compute a new one."""
        folder = clip.output_path(self.name).parent
        input_hashes = [self.identity, hash_if_readable(clip.lq)]
        is_cached = True

        def run() -> dict[str, Any]:
            nonlocal is_cached
            is_cached = False
            folder.mkdir(parents=True, exist_ok=True)
            path, elapsed, computed = self.write_output(clip)
            return {"path": str(path.relative_to(folder)), "lap": elapsed, "computed": computed}

        def fingerprint(record: Mapping[str, Any]) -> dict[str, Any]:
            path = record.get("path")  # missing if a built-in network had this name before
            return {"of": input_hashes, "made": path and hash_if_readable(folder / path)}

        record = runs.Store(folder / "checked").refresh(clip.stem, run, fingerprint, force=not self.uses_cache)
        return Output(folder / record["path"], Elapsed(*record["lap"]), is_cached, computed=record.get("computed"))
