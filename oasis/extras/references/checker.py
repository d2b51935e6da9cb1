"""Regression tests of generated videos in pytest: the object behind the `oasis_references` fixture."""

import time
from pathlib import Path, PurePosixPath
from typing import Any

import pytest

from oasis.errors import UserError
from oasis.extras.references import faults, figure, regression, runs
from oasis.extras.references.localisation import ChangeLocation
from oasis.extras.references.regression import SketchedPrompt
from oasis.extras.references.sketch import Sketch


class References:
    """The references in a folder. If `recorded` is a list, new videos are recorded and reported in it.

    If `tried` is a list, it receives a report on which faults would be caught in each video that passes.
    """

    def __init__(self, folder: Path, recorded: list[str] | None, figures: Path, tried: list[str] | None = None) -> None:
        self.folder, self.recorded, self.figures = folder, recorded, figures
        self.tried = tried

    def check(self, video: Any, prompt: str) -> None:
        """Fail unless a video differs from the references of its prompt by no more than noise.

        `video` is a path, an array, a tensor or a list of images, and may hold latents. `prompt` is a name such as
        "wan-t2v/hiker". The check also fails if there are too few references to decide, unless the video is identical
        to one of them.
        """
        parts = PurePosixPath(prompt).parts
        if not parts or ".." in parts or prompt.startswith("/"):
            raise UserError(f"invalid prompt name {prompt!r}; use a name, or a relative path of names separated by '/'")
        paths = runs.runs_in(self.folder / prompt)
        references, new = runs.sketch_together(paths, video)
        checked = SketchedPrompt(name=prompt, references=references, names=[path.name for path in paths], new=new)
        if self.recorded is not None:
            self.recorded.append(self._record(checked))
            return
        others = self._others(prompt)
        finding = regression.evaluate_prompts([checked, *others]).findings[0]
        if finding.answer == "noise":
            if self.tried is not None:
                self.tried += faults.try_faults(checked, video, "the new video", others).lines()
            return
        lines = [str(finding), *finding.notes]
        if finding.location:
            lines.append(str(self._draw(video, checked, paths[0], finding.location)))
        if finding.more:
            lines.append(
                "record more known-good runs, preferably on other GPUs or days, with pytest --record-references"
            )
        pytest.fail("\n".join(lines), pytrace=False)

    def _record(self, checked: SketchedPrompt) -> str:
        """Add a run to the references, and return a line that says so."""
        new = checked.new
        folder = self.folder / checked.name
        for name, reference in zip(checked.names, checked.references, strict=True):
            if reference.fingerprint == new.fingerprint:
                return f"{folder / name} is identical to the new run, so the test passes and nothing is recorded"
        if checked.references and checked.references[0].shape != new.shape:
            raise UserError(
                f"{folder}: its references differ from the new run in size or length; remove them before you record"
            )
        finding = regression.evaluate_prompts([checked]).findings[0]
        path = folder / f"{time.strftime('%Y-%m-%d', time.gmtime())}_{new.fingerprint[:8]}{runs.SKETCH}"
        folder.mkdir(parents=True, exist_ok=True)
        runs.write_sketch(path, new)
        doubt = f"; {finding.why}. Remove it unless you know that the run is good"
        return f"{path}: recorded{doubt if finding.answer == 'changed' else ''}"

    def _others(self, prompt: str) -> list[SketchedPrompt]:
        """Load the other prompts' sketches to estimate variation across prompts; videos are too slow to read."""
        groups: dict[Path, list[Sketch]] = {}
        for path in sorted(self.folder.rglob(f"*{runs.SKETCH}")):
            if path.parent != self.folder / prompt:
                groups.setdefault(path.parent, []).append(runs.read_sketch(path))
        return [
            SketchedPrompt(name=str(folder), references=group, names=[str(folder)] * len(group), new=group[0])
            for folder, group in groups.items()
            if len({sketch.shape for sketch in group}) == 1
        ]

    def _draw(self, video: Any, checked: SketchedPrompt, reference: Path, location: ChangeLocation) -> Path:
        """Draw where a change begins, and return the path of the image."""
        path = self.figures / "changed.png"
        source = Path(video) if isinstance(video, str | Path) else None
        row = figure.Row(checked.name, location, (reference, checked.references[0]), (source, checked.new))
        figure.write_figure(path, [row])
        return path
