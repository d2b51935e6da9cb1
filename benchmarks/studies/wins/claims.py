"""Test well-known claims against all published table columns that bear on them."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import pandas as pd
from wins import printed

ONE_STEP = ("DOVE", "FlashVSR", "OASIS", "SeedVR2")
MANY_STEPS = ("MGLD-VSR", "STAR", "SeedVR", "Upscale-A-Video", "VEnhancer")
NO_DIFFUSION = ("DBVSR", "Real-ESRGAN", "RealBasicVSR", "RealViformer")
FRAME_BY_FRAME = ("ResShift", "SD-x4-Upscaler", "StableSR")
CLAIMS = {
    "Video diffusion in one step beats that in many": (ONE_STEP, MANY_STEPS),
    "Video diffusion beats networks without diffusion": (ONE_STEP + MANY_STEPS, NO_DIFFUSION),
    "Video diffusion beats diffusion frame by frame": (ONE_STEP + MANY_STEPS, FRAME_BY_FRAME),
}
"""For each claim, the method families that it calls better, and those that it calls worse."""
KINDS = {
    "PSNR, SSIM, VMAF": ("PSNR", "SSIM", "VMAF"),
    "LPIPS, DISTS": ("LPIPS", "DISTS"),
    "no-reference": ("NIQE", "MUSIQ", "CLIP-IQA", "DOVER", "DOVER-technical", "FasterVQA"),
}
CLEAN_INPUT = (
    ("MMAGIC-RGB(reds4-model)", "REDS4-BIx4", "BasicVSR++", "IconVSR"),
    ("MMAGIC-RGB(reds4-model)", "REDS4-BIx4", "IconVSR", "BasicVSR"),
    ("MMAGIC-Y(vimeo-BD-model)", "UDM10-BDx4", "BasicVSR++", "IconVSR"),
    ("MMAGIC-Y(vimeo-BD-model)", "UDM10-BDx4", "IconVSR", "BasicVSR"),
    ("BASICSR-RGB", "REDS4-BIx4", "EDVR-L", "EDVR-M"),
    ("PFNL-MATLAB-Y", "UDM10-BDx4", "PFNL", "DUF-52L"),
)
"""PSNR gains between networks trained for their test input, as (protocol, dataset, better, worse)."""


class Count(NamedTuple):
    """The numbers of published columns that support a claim, are inconclusive, and contradict it."""

    significant: int
    inconclusive: int
    opposite: int

    def __str__(self) -> str:
        return f"{self.verdict} ({self.significant}, {self.inconclusive}, {self.opposite})"

    @property
    def verdict(self) -> str:
        """Return the overall verdict of the columns."""
        if min(self.significant, self.opposite) >= sum(self) / 5:
            return "depends on the table"
        if self.significant > sum(self) / 2:
            return "stands"
        if self.opposite > sum(self) / 2:
            return "the opposite stands"
        return "cannot be told"


def count_columns(rows: pd.DataFrame, claim: str, kind: str, spreads: Mapping[str, float]) -> Count:
    """Test a claim on every published column, comparing the best method of each side."""
    chosen = rows[rows["protocol"].isin(printed.PAPERS) & rows["metric"].isin(KINDS[kind])]
    better, worse = (
        chosen[chosen["family"].isin(side)].groupby([*printed.COLUMN, "clips"])["merit"].max() for side in CLAIMS[claim]
    )
    tested = printed.add_significance((better - worse).dropna().rename("lead").reset_index(), spreads)
    significant = tested[tested["carried"]]
    return Count(
        int((significant["lead"] > 0).sum()), len(tested) - len(significant), int((significant["lead"] < 0).sum())
    )


def leads_on_clean_input(rows: pd.DataFrame) -> Iterator[dict[str, object]]:
    """Yield the leads of CLEAN_INPUT, as `printed.add_significance` takes them."""
    psnr = rows[rows["metric"].str.startswith("PSNR")].set_index(["protocol", "dataset", "method"]).sort_index()
    values = psnr["value"].to_dict()
    for protocol, dataset, first, second in CLEAN_INPUT:
        yield {
            "dataset": dataset,
            "metric": "PSNR",
            "clips": printed.count_clips(dataset),
            "first": first,
            "second": second,
            "lead": values[protocol, dataset, first] - values[protocol, dataset, second],
        }
