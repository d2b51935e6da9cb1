"""Write the offline HTML page of a comparison: image slider, detail crops, metrics and commands."""

import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image

from oasis.benchmark.leaderboard.cells import BoardTable, Column, Line, TableCell, three_digits
from oasis.benchmark.leaderboard.site import ASSET_FOLDER, STYLES
from oasis.core import files, runs
from oasis.core.files.redaction import clean_command
from oasis.core.pages.html import link_address, render_template
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.store import Store
from oasis.data.video.source import frame_arrays
from oasis.data.weights import WEIGHTS
from oasis.extras.compare.excerpt import FRAMES_FOLDER, SCALE, Excerpt, Region, busiest_region, enlarged
from oasis.extras.compare.upscalers import DRIFT, FLICKER, SHIFT, UpscaledExcerpt
from oasis.score import registry
from oasis.upscaling.job import format_time

DETAIL = (48, 64)
"""Height and width, in input pixels, of the detail crops that are shown side by side."""
GT_LABEL = "ground truth"
NAMES = {FLICKER: "Flicker", SHIFT: "Colour shift", DRIFT: "Colour drift"}
NOTE = (
    "Click a heading to sort. Flicker is unwanted change between frames; blur also lowers it. Colour differences "
    "from the input are in delta E, where 2.3 is just noticeable."
)
NOTE_ON_OTHERS = (
    "Outputs made elsewhere include the compression loss of their files; outputs made here are lossless. The times "
    "of the former were supplied by the user, not measured here, and may come from another machine."
)


def write_page(excerpt: Excerpt, outputs: Sequence[UpscaledExcerpt], answer: str, best: str) -> Path:
    """Write index.html and its assets to the comparison folder. `best` is the model shown first."""
    source, folder = excerpt.source, excerpt.folder
    _write_scripts_and_styles(folder / "site")
    frames = list(frame_arrays(excerpt.clip))
    numbers = sorted({0, len(frames) // 2, len(frames) - 1})
    detail = busiest_region(frames, *DETAIL)
    images_by_name = {
        output.name: _frame_images(folder, output.clip, output.scale, numbers, detail) for output in outputs
    }
    if excerpt.gt:
        images_by_name[GT_LABEL] = _frame_images(folder, excerpt.gt, SCALE, numbers, detail)
    times = [format_time(float((excerpt.first + number) / source.fps)) for number in numbers]
    moments = []
    for index, (number, time) in enumerate(zip(numbers, times, strict=True)):
        shots = [(name, name, {"frame": images[index], "slice": ""}) for name, images in images_by_name.items()]
        label = f"frame {number + 1}, at {time}"
        moments.append({"dataset": source.path.name, "title": "", "name": label, "shots": shots})
    height, width = frames[0].shape[:2]
    page = render_template(
        "extras/compare/comparison.html.j2",
        film=source.path.name,
        answer=answer,
        shown=f"{len(frames)} frames from {times[0]} on, cropped to the {width}x{height} pixels with the most detail "
        "and motion.",
        clips=moments,
        best={source.path.name: best},
        details=[(name, images[-1]) for name, images in images_by_name.items()],
        table=_score_table(outputs, source.frames),
        commands=[
            (
                output.name,
                WEIGHTS[output.name].what if output.name in WEIGHTS else "",
                clean_command(upscale_command(source.path, output.name)),
            )
            for output in outputs
            if not output.origin
        ],
    )
    files.write_text(folder / "index.html", page)
    return folder / "index.html"


def upscale_command(path: Path, model: str) -> str:
    """Return the shell command that upscales the whole video."""
    return shlex.join(["oasis", "upscale", str(path), "--model", model])


def _write_scripts_and_styles(site: Path) -> None:
    """Write the leaderboard's scripts and styles, plus the styles specific to this page."""
    site.mkdir(exist_ok=True)
    for name in ("board.js", "viewer.js"):
        files.write_text(site / name, (ASSET_FOLDER / name).read_text(encoding="utf-8"))
    styles = (path.read_text(encoding="utf-8") for path in (*STYLES, Path(__file__).with_name("comparison.css")))
    files.write_text(site / "style.css", "".join(styles))


def _frame_images(folder: Path, clip: Path, scale: int, numbers: Sequence[int], detail: Region) -> list[str]:
    """Write frames of a clip and a detail crop of the middle one, unless up to date; return their URLs."""
    store = Store(folder / FRAMES_FOLDER / clip.parent.name)
    paths = [store.folder / f"{name}.png" for name in (*numbers, "detail")]
    rows, columns = enlarged(detail, scale)
    corners = [rows.start, rows.stop, columns.start, columns.stop]
    made_of = runs.hash_of_values(clip=files.sha256(clip), frames=list(numbers), detail=corners)

    def write_images() -> None:
        frames = [frame for number, frame in enumerate(frame_arrays(clip)) if number in numbers]
        middle = frames[len(frames) // 2]
        store.folder.mkdir(parents=True, exist_ok=True)
        for path, image in zip(paths, [*frames, middle[rows, columns]], strict=True):
            with files.replacing_file(path) as temporary:
                Image.fromarray(np.ascontiguousarray(image)).save(temporary)

    def fingerprint(_: object) -> dict[str, Any]:
        return {"made_of": made_of, "sha256": {path.name: files.sha256(path) for path in paths if path.exists()}}

    store.refresh("pictures", write_images, fingerprint)
    return [link_address(*path.relative_to(folder).parts) for path in paths]


def _score_table(outputs: Sequence[UpscaledExcerpt], frames: int) -> BoardTable:
    metrics = [registry.find(name) for name in dict.fromkeys(name for output in outputs for name in output.values)]
    columns = [
        Column("Seconds per frame", "", "lower", "for whole frames, on this machine under its current load"),
        Column("Whole video", "", "lower", f"{frames} frames at that speed"),
    ]
    for metric in metrics:
        title = NAMES.get(metric.name) or metric.label
        columns.append(Column(title, metric.name, metric.better, f"{metric.name}: {metric.what}"))
    lines = []
    for output in outputs:
        cells = _cells_of_time(output, frames)
        for metric in metrics:
            value = output.values.get(metric.name)
            cells.append(TableCell() if value is None else TableCell(three_digits(value), "", value))
        lines.append(Line(output.name, output.name, "", "", tuple(cells)))
    origins = [f"{output.name} is {output.origin}." for output in outputs if output.origin]
    notes = (NOTE, *origins, NOTE_ON_OTHERS) if origins else (NOTE,)
    return BoardTable(name="", title="Upscalers", columns=tuple(columns), lines=tuple(lines), notes=notes)


def _cells_of_time(output: UpscaledExcerpt, frames: int) -> list[TableCell]:
    """Return the cells for time per frame and total time, marking times that were not measured here."""
    if output.seconds is None:
        return [TableCell(), TableCell()]
    texts = three_digits(output.seconds), format_duration(output.seconds * frames)
    return [TableCell(f"{text} (stated)" if output.origin else text, "", output.seconds) for text in texts]
