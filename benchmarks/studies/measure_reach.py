"""Measure which attention heads restore damaged frames from their neighbours.

    oasis degrade clean/ lq/ --recipe uneven --seed 1
    python benchmarks/studies/measure_reach.py lq/ clean/

A centre crop of every video is upscaled with dense attention, with all heads restricted to their own latent frame, with
one head restricted at a time, and without self-attention. The result is a section of the report on heads; run
`oasis study --pages` afterwards to update the combined page.

Arguments:
    lq FOLDER            output of `oasis degrade --recipe uneven`, with its JSON records
    gt FOLDER            ground-truth videos with the same names
    --model MODEL=tiny   a dense OASIS model
    --out OUT=reports/heads/reach  folder for the report section
"""

from collections.abc import Iterator
from pathlib import Path

from oasis.cli.programs import run_script
from oasis.core.files import records
from oasis.core.files.manifest import check_result_folder
from oasis.data import clips
from oasis.data.clips import ClipSelection
from oasis.errors import UserError
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.reach import measure
from oasis.heads.studies.reach.measure import RECIPE, UnevenClip
from oasis.model.loading import load_model

FRAMES, CROP = 17, (40, 64)
"""The number of frames, and the height and width of the centre crop, taken from every video."""


def read_degraded_clips(lq: Path, selection: ClipSelection) -> Iterator[UnevenClip]:
    """Yield videos written by `oasis degrade --recipe uneven`; raise `UserError` for another recipe."""
    paths = clips.find_clips(lq)
    for clip in clips.load_selected_clips(str(lq), selection):
        path = paths[clip.name].with_name(f"{paths[clip.name].name}.json")
        recipe = records.parse_file(path, lambda file: file.value)["recipe"]
        if recipe["name"] != RECIPE:
            raise UserError(
                f"{path}: the recipe is {recipe['name']!r}, but this study needs damaged frames. "
                f"Degrade the videos with `oasis degrade --recipe {RECIPE}`."
            )
        yield clip, recipe["drawn"]["bad"][: len(clip.lq)]


def measure_reach(lq: Path, gt: Path, model: str, out: Path) -> None:
    check_result_folder(out, "reach", "reach.csv")
    selection = ClipSelection(frames=FRAMES, crop=CROP, truth=str(gt))
    section = measure.run(OasisAdapter(load_model(model)), read_degraded_clips(lq, selection), out)
    print("\n".join([*(finding.text for finding in section.findings), str(out / "index.html")]))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, measure_reach))
