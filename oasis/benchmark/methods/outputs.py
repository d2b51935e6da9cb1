"""Finished outputs as a benchmark method."""

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from oasis.benchmark.datasets.discovery import Dataset, plain_name
from oasis.benchmark.datasets.inputs import BenchClip, first_frames
from oasis.benchmark.leaderboard.datasets import accepted_clip_names, card_of, dataset_name, input_name
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.inference import Written
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.records import OutputRecord
from oasis.core import runs
from oasis.core.provenance.identity import Identity
from oasis.data.pairs import words_of
from oasis.data.video.entries import visible_entries
from oasis.errors import UserError
from oasis.score.align.matrix import is_untagged_video
from oasis.score.output_matching import find_outputs, match_only_output, match_outputs


class OutputsMethod(Method):
    """A folder of existing outputs, laid out as SET/CLIP, or as CLIP if the dataset is unambiguous."""

    gets_input = False

    def __init__(self, title: str, folder: Path, rules: Sequence[str] = ()) -> None:
        """`rules` are the values of --names."""
        super().__init__(title)
        self.rules = rules
        self.folder = folder
        self.paths: dict[str, dict[str, Path]] = {}
        self._hashes: dict[str, str] = {}

    @property
    def version(self) -> Identity:
        """Only its kind. Each of its scores belongs to the file that was scored."""
        return Identity({"the kind of method": "finished outputs"})

    def identity_on(self, dataset: Dataset) -> str:
        """Return a hash of its outputs of a dataset."""
        if dataset.name not in self._hashes:
            by_clip = {clip: hash_if_readable(path) for clip, path in self.paths[dataset.name].items()}
            self._hashes[dataset.name] = runs.hash_of_values(outputs=by_clip)
        return self._hashes[dataset.name]

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Find the outputs of all clips, and say what was matched and what is missing."""
        self.paths = {dataset.name: self._outputs_of_dataset(dataset, sets) for dataset in sets}
        if not any(self.paths.values()):
            first = sets[0]
            example = f"{first.name}/{first.clips[0]}" if len(sets) > 1 else first.clips[0]
            raise UserError(
                f"{self.folder} contains no output for any benchmark clip; name the videos or folders of frames after "
                f"the clips, such as {self.folder / example}.mkv, or map their names with --names"
            )
        self._check_each_has_one_input()
        for dataset in sets:
            yield from self._describe_matches(dataset)
            if missing := [clip for clip in dataset.clips if clip not in self.paths[dataset.name]]:
                lacking = ", ".join(missing) if self.applies_to(dataset) else "all"
                yield f"{self.title} has no output for {lacking} of {dataset.card.title} in {self.folder}"

    def _check_each_has_one_input(self) -> None:
        owners: dict[Path, str] = {}
        for dataset, paths in self.paths.items():
            if shared := next((path for path in paths.values() if owners.setdefault(path, dataset) != dataset), None):
                raise UserError(
                    f"{shared} is ambiguous: it may be an output for {owners[shared]} or for {dataset}; put the "
                    "outputs into folders with these names, or choose one with --sets"
                )

    def _describe_matches(self, dataset: Dataset) -> Iterator[str]:
        """Yield one example for each pattern of the outputs' paths."""
        by_pattern = defaultdict(list)
        for clip, path in self.paths[dataset.name].items():
            by_pattern[tuple(str(path.relative_to(self.folder)).rsplit(clip, 1))].append(f"{clip} to {path}")
        for first, *more in by_pattern.values():
            yield f"{self.title}: matched {first}" + (f", and {len(more)} more likewise" if more else "")

    def _outputs_of_dataset(self, dataset: Dataset, sets: Sequence[Dataset]) -> dict[str, Path]:
        inside = list(filter(Path.is_dir, visible_entries(self.folder))) if self.folder.is_dir() else []
        dataset_folders = [entry for entry in inside if plain_name(entry.name) in dataset.spellings]
        dataset_folders.sort(key=lambda entry: entry.name != dataset.name)  # vid4-bd before Vid4
        folder = dataset_folders[0] if dataset_folders else self.folder
        below = find_outputs(folder)
        paths = [path for path in below if not _is_for_other_input(path.relative_to(self.folder.parent).parts, dataset)]
        other_sets = [] if dataset_folders else [other for other in sets if other is not dataset]
        foreign = {entry for entry in inside for other in other_sets if plain_name(entry.name) in other.spellings}
        paths = [path for path in paths if foreign.isdisjoint(path.parents)]
        other_clips = {clip for other in other_sets for clip in other.clips}.union(dataset.card.clips.names or ())
        matched = match_outputs(folder, paths, dataset.clips, self.rules, other_clips)
        if not matched and dataset.card.clips.count == 1 and not other_sets:
            return match_only_output(folder, paths, dataset.clips[0], self.rules)
        return matched

    def applies_to(self, dataset: Dataset) -> bool:
        """Return whether it has any output of a dataset."""
        return bool(self.paths[dataset.name])

    def input_files(self) -> list[Path]:
        """Return its folder."""
        return [self.folder]

    def supplied_output(self, clip: BenchClip) -> Path | None:
        """Return the user's file for a clip, if there is one."""
        return self.paths[clip.dataset].get(clip.name)

    def cached_output(self, clip: BenchClip) -> MethodOutput | None:
        """Return the user's file, unless only its first frames are scored."""
        path = self.supplied_output(clip)
        if path and clip.is_truncated:
            return super().cached_output(clip)
        return MethodOutput(path, record=OutputRecord(sha256=hash_if_readable(path) if path else ""))

    def write_output(self, clip: BenchClip, frames: Sequence[int], earlier: MethodOutput | None) -> Written:
        """Cut the user's file to the length of the clip."""
        target = clip.scratch_path(self.name, "")
        return Written(first_frames(self.paths[clip.dataset][clip.name], clip.size.frames, target, clip.matrix))

    def _settings_for(self, clip: BenchClip) -> object:
        path = self.supplied_output(clip)
        return [path and hash_if_readable(path), clip.matrix or ("untagged" if is_untagged_video(path) else None)]


def _is_for_other_input(parts: Sequence[str], dataset: Dataset) -> bool:
    """Return whether a path names another LQ input, or another dataset with such clips: many have a clip 000."""
    words = {word for part in parts for word in (part.lower(), *words_of(part))}
    named = {dataset_name(word) for word in words if card_of(word)}
    rivals = [name for name in named if (accepted_clip_names(name) or set()).intersection(dataset.clips)]
    if rivals and card_of(dataset.name) and dataset_name(dataset.name) not in named:
        return True
    inputs = {input_name(word) for word in words} | {word[:2] for word in words if re.fullmatch(r"b[id](x\d)?", word)}
    return any(inputs) and input_name(dataset.name) not in ("", *inputs)
