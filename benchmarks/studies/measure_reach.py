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

from pathlib import Path

from scripts import run_script

from oasis.cli.options import check_result_folder
from oasis.data.clips import ClipSelection
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.reach import measure
from oasis.model.loading import load_model

FRAMES, CROP = 17, (40, 64)
"""The number of frames, and the height and width of the centre crop, taken from every video."""


def measure_reach(lq: Path, gt: Path, model: str, out: Path) -> None:
    check_result_folder(out, "reach.csv")
    selection = ClipSelection(frames=FRAMES, crop=CROP, truth=str(gt))
    section = measure.run(OasisAdapter(load_model(model)), measure.read_degraded_clips(lq, selection), out)
    print("\n".join([*(finding.text for finding in section.findings), str(out / "index.html")]))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, measure_reach))
