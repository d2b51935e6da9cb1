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
from oasis.benchmark.builtin_methods import Method
from oasis.benchmark.datasets import BenchedSet, is_lossy, plain_name
from oasis.benchmark.inputs import Clip, first_frames, hash_if_there
from oasis.benchmark.request import Say
from oasis.benchmark.stopwatch import Lap, Stopwatch
from oasis.data import clips, layout
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.upscale.job import FinishedSegments
from oasis.upscale.planning import UpscaleOptions, upscale_file
from oasis.video import folders


class Output(NamedTuple):
    """A clip's output path (None if missing), its run time if known, and whether it came from the cache."""

    path: Path | None
    lap: Lap | None = None
    kept: bool = False


class Entrant(ABC):
    """A benchmark method. `name` is used in score files and file names, `title` in tables."""

    gets_input = True
    """Whether the benchmark runs the method itself, and therefore knows its input."""
    uses_cache = True
    """Whether outputs of an earlier run may be reused."""
    profiled: ModelSpec | LoadedModel | None = None
    """The model to count and time, if there is one. A spec must be loaded in a process of its own."""
    skipped_sets: frozenset[str] = frozenset()

    def __init__(self, name: str, title: str) -> None:
        self.name, self.title = name, title

    @cached_property
    def identity(self) -> str:
        """A hash that changes with the method. Subclasses override either this or `identity_on`."""
        raise NotImplementedError

    def identity_on(self, benched: BenchedSet) -> str:
        """Return a hash that changes whenever the method's outputs for a dataset may change."""
        return self.identity

    @abstractmethod
    def output(self, clip: Clip, say: Say) -> Output:
        """Return the output for a clip, computing it unless it is cached. Raises UserError if the method fails."""

    def prepare(self, sets: Sequence[BenchedSet]) -> Iterator[str]:
        """Yield notes for the user before the run. Raises UserError if the method suits none of the datasets."""
        return iter(())

    def release(self) -> None:  # noqa: B027
        """Free any resources held between clips."""

    def takes_part(self, benched: BenchedSet) -> bool:
        """Return whether the method gets a row in the dataset's table."""
        return benched.name not in self.skipped_sets

    def skip_other_scales(self, scale: int, sets: Sequence[BenchedSet], *, may_downscale: bool) -> Iterator[str]:
        """Leave out the datasets whose scale is not the model's (or a divisor of it, with `may_downscale`).

        Yields a message for each, and raises UserError if no dataset is left.
        """
        scales = [(each, size.scale) for each in sets for size in each.sizes.values()]
        others = [(each, needed) for each, needed in scales if (scale % needed if may_downscale else scale != needed)]
        reasons = {each.name: f"{self.title} upscales x{scale}, but {each.card.title} is x{n}" for each, n in others}
        if reasons and len(reasons) == len(sets):
            remedy = "pass --data with pairs of that scale in gt/ and lq/"
            if scale == 1:
                remedy = f"if it expects upsampled input, pass --pre-upsample {others[0][1]}; otherwise {remedy}"
            raise UserError(f"{reasons[others[0][0].name]}; {remedy}")
        self.skipped_sets = frozenset(reasons)
        yield from (f"{reason}; it is skipped on that dataset" for reason in reasons.values())

    def caveats(self, benched: BenchedSet) -> list[str]:
        """Return caveats for the caption of the dataset's table."""
        return []

    def card(self) -> MethodCard:
        """Return the method card."""
        return MethodCard(name=self.name, title=self.title, parameters=None, kind="own", ran_by="oasis bench", note="")


class NetworkEntrant(Entrant):
    """A network that `oasis upscale` runs."""

    def __init__(self, method: Method, device: str) -> None:
        super().__init__(method.name, method.title)
        self.method, self.device = method, device

    @cached_property
    def loaded(self) -> LoadedModel:
        """The network, loaded once."""
        return self.method.load(self.device)

    @cached_property
    def identity(self) -> str:
        """A hash of its weights and its routing."""
        recipe = Path(self.method.model, "reduced.json")
        extra = self.method.routing or (recipe if self.method.is_path and recipe.is_file() else None)
        routing = files.sha256(extra) if extra else ""
        return runs.hash_of_values(name=self.loaded.model.name, weights=self.loaded.weights_sha256, routing=routing)

    @cached_property
    def profiled(self) -> LoadedModel:
        """The model to count and time."""
        return self.loaded

    def prepare(self, sets: Sequence[BenchedSet]) -> Iterator[str]:
        """Load a file or folder now, so that one that does not fit is rejected before any work."""
        if self.method.is_path and self.method.routing is None:
            yield from self.skip_other_scales(self.loaded.model.scale, sets, may_downscale=True)
            yield from self.loaded.assumed

    def card(self) -> MethodCard:
        """Return the method card."""
        return self.method.card(self.loaded)

    def output(self, clip: Clip, say: Say) -> Output:
        """Upscale a clip losslessly. A clip that is resumed from an earlier run has no run time."""
        out, network = clip.output_path(self.name), self.loaded
        if not self.uses_cache:
            out.unlink(missing_ok=True)
            shutil.rmtree(FinishedSegments.beside(out).folder, ignore_errors=True)
        was_begun = FinishedSegments.beside(out).folder.exists()
        options = UpscaleOptions(scale=min(clip.size.scale, network.model.scale), streams="none")
        stopwatch = Stopwatch()
        made = upscale_file(network, clip.lq, out, options, log=say)
        times = runs.Store(out.parent / "checked")
        if made.new:
            times.put(clip.stem, {"lap": None if was_begun else stopwatch.lap()})
        lap = (times.get(clip.stem) or {}).get("lap")
        return Output(out, Lap(*lap) if lap else None, kept=not made.new)


class OutputsEntrant(Entrant):
    """A folder of existing outputs, laid out as SET/CLIP, or as CLIP if the dataset is unambiguous."""

    gets_input = False

    def __init__(self, name: str, title: str, folder: Path) -> None:
        super().__init__(name, title)
        self.folder = folder
        self.paths: dict[str, dict[str, Path]] = {}
        self._hashes: dict[str, str] = {}

    def identity_on(self, benched: BenchedSet) -> str:
        """Return a hash of its outputs of a dataset."""
        if benched.name not in self._hashes:
            by_clip = {clip: hash_if_there(path) for clip, path in self.paths[benched.name].items()}
            self._hashes[benched.name] = runs.hash_of_values(outputs=by_clip)
        return self._hashes[benched.name]

    def prepare(self, sets: Sequence[BenchedSet]) -> Iterator[str]:
        """Find the outputs of all clips, and say which are missing."""
        counts = Counter(clip for benched in sets for clip in benched.clips)
        shared = {clip for clip, count in counts.items() if count > 1}
        self.paths = {benched.name: self._outputs_of_set(benched, shared) for benched in sets}
        if not any(self.paths.values()):
            first = sets[0]
            example = f"{first.name}/{first.clips[0]}" if len(sets) > 1 else first.clips[0]
            raise UserError(
                f"{self.folder} contains no output for any benchmark clip; name the videos or folders of frames after "
                f"the clips, such as {self.folder / example}.mkv"
            )
        for benched in sets:
            if missing := [clip for clip in benched.clips if clip not in self.paths[benched.name]]:
                lacking = ", ".join(missing) if self.takes_part(benched) else "all"
                yield f"{self.title} has no output for {lacking} of {benched.card.title} in {self.folder}"

    def _outputs_of_set(self, benched: BenchedSet, shared: set[str]) -> dict[str, Path]:
        inside = folders.visible_entries(self.folder) if self.folder.is_dir() else []
        named = [each for each in inside if each.is_dir() and plain_name(each.name) in benched.spellings]
        named.sort(key=lambda each: each.name != benched.name)  # vid4-bd before Vid4
        try:
            found = clips.find_clips(named[0] if named else self.folder)
            by_name = {name.replace("/", "-"): path for name, path in found.items()}
            matched = layout.find_dataset_clips(benched.card, self.folder, "outputs", clips_by_name=by_name).clips
        except (FileNotFoundError, ValueError):  # no clips, or none of this set
            return {}
        return {clip: path for clip, path in matched.items() if clip in benched.clips and (named or clip not in shared)}

    def takes_part(self, benched: BenchedSet) -> bool:
        """Return whether it has any output of a dataset."""
        return bool(self.paths[benched.name])

    def caveats(self, benched: BenchedSet) -> list[str]:
        """Return a caveat if the outputs are lossily compressed, which affects the scores."""
        with contextlib.suppress(OSError, ValueError):  # unreadable clips are reported in their rows
            if any(is_lossy(video.clip_info(path, frames=1).decoder) for path in self.paths[benched.name].values()):
                return [f"The outputs of {self.title} are lossily compressed"]
        return []

    def output(self, clip: Clip, say: Say) -> Output:
        """Return the output, cut to the length of the clip."""
        path = self.paths[clip.dataset].get(clip.name)
        if path is not None and clip.is_cut:
            path = first_frames(path, clip.size.frames, clip.output_path(self.name, suffix=""), clip.matrix)
        return Output(path)

    def card(self) -> MethodCard:
        """Return the method card."""
        return MethodCard(name=self.name, title=self.title, parameters=None, kind="own", ran_by="its user", note="")


class CalledEntrant(Entrant):
    """User code, whose outputs are cached until its `identity` or its input changes."""

    @abstractmethod
    def write_output(self, clip: Clip) -> tuple[Path, Lap]:
        """Produce the output for a clip; return its path and how long that took."""

    def output(self, clip: Clip, say: Say) -> Output:
        """Return the cached output, or compute a new one."""
        folder = clip.output_path(self.name).parent
        input_hashes = [self.identity, hash_if_there(clip.lq)]
        is_cached = True

        def run() -> dict[str, Any]:
            nonlocal is_cached
            is_cached = False
            folder.mkdir(parents=True, exist_ok=True)
            path, lap = self.write_output(clip)
            return {"path": str(path.relative_to(folder)), "lap": lap}

        def fingerprint(record: Mapping[str, Any]) -> dict[str, Any]:
            path = record.get("path")  # missing if a built-in network had this name before
            return {"of": input_hashes, "made": path and hash_if_there(folder / path)}

        record = runs.Store(folder / "checked").refresh(clip.stem, run, fingerprint, force=not self.uses_cache)
        return Output(folder / record["path"], Lap(*record["lap"]), kept=is_cached)
