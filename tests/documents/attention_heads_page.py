"""Input files for the examples of docs/attention-heads.md."""

import functools
from pathlib import Path

import pandas as pd
from user_files import ROOT, clips, reduced_clips


def profiled_run(heads_csv: Path, *, first: int) -> None:
    """Write the table of an earlier `oasis profile`: some clips of the tiny model's own."""
    heads = pd.read_csv(ROOT / "oasis" / "assets" / "tiny" / "heads.csv", comment="#")
    heads[heads["clip"].isin(heads["clip"].unique()[first::2])].to_csv(heads_csv, index=False)


FILES = {
    "runs/a/heads.csv": functools.partial(profiled_run, first=0),
    "runs/b/heads.csv": functools.partial(profiled_run, first=1),
    "lq": functools.partial(reduced_clips, names=("a", "b"), size=80),
    "clean": functools.partial(clips, names=("a", "b"), size=80),
}
