"""Finished outputs as a benchmark method."""

import contextlib
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from oasis import runs, video
from oasis.benchmark.datasets import Dataset, is_lossy, plain_name
from oasis.benchmark.inference import Written
from oasis.benchmark.inputs import Clip, first_frames, hash_if_readable
from oasis.benchmark.method_types import Method, Output
from oasis.data import clips, layout
from oasis.errors import UserError
from oasis.video import folders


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

    def input_files(self) -> list[Path]:
        """Return its folder."""
        return [self.folder]

    def cached_output(self, clip: Clip) -> Output | None:
        """Return the user's file, unless only its first frames are scored."""
        path = self.paths[clip.dataset].get(clip.name)
        return super().cached_output(clip) if path and clip.is_truncated else Output(path)

    def write_output(self, clip: Clip) -> Written:
        """Cut the user's file to the length of the clip."""
        target = clip.output_path(self.name, suffix="") / "frames"  # `first_frames` keeps a record beside its result
        return Written(first_frames(self.paths[clip.dataset][clip.name], clip.size.frames, target, clip.matrix))

    def _cache_key(self, clip: Clip) -> dict[str, Any]:
        return {"source": [hash_if_readable(self.paths[clip.dataset][clip.name]), clip.matrix]}
