"""Input files for the examples of docs/metrics.md."""

import functools
from pathlib import Path

from user_files import clips

from oasis import cli


def scores(path: Path, *, noise: int = 1) -> None:
    """Write the scores.csv of an earlier `oasis score`."""
    earlier = path.parent / f".earlier-{path.stem}"
    clips(earlier / "outputs", noise=noise)
    clips(earlier / "truth")
    folders = [str(earlier / "outputs"), str(earlier / "truth")]
    assert cli.main(["score", *folders, "--metrics", "psnr,ssim", "--workers", "1", "--out", str(earlier / "out")]) == 0
    (earlier / "out" / "scores.csv").rename(path)


WEIGHTS = ("alexnet", "vgg16", "dists")
FILES = {
    **dict.fromkeys(("dense", "routed"), functools.partial(clips, noise=1)),
    "scores.csv": scores,
    "theirs.csv": functools.partial(scores, noise=2),
}
