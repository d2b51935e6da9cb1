"""Report section on the heads that restore heavily degraded frames."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import pandas as pd
from matplotlib.colors import Normalize
from matplotlib.figure import Figure

from oasis.core.files.dataframes import read_csv
from oasis.core.pages import charts
from oasis.core.pages.sections import Section, write_section
from oasis.score.intervals import Mean, mean_with_interval


def write_page(folder: Path, record: Mapping[str, Any]) -> Section:
    """Write the report section from reach.csv in `folder`."""
    rows = read_csv(folder / "reach.csv", dtype={"clip": str, "attention": str}, keep_default_na=False)
    quality = rows.pivot(index="clip", columns=["quality", "attention"], values="psnr_y")
    losses = pd.concat({kind: quality[kind].rsub(quality[kind]["dense"], axis=0) for kind in ("bad", "good")}, axis=1)

    def loss(kind: str, attention: str) -> Mean:
        """Return the PSNR-Y loss in dB of the "bad" or "good" frames under an attention variant."""
        return mean_with_interval(losses[kind, attention].dropna())

    single_heads = losses["bad"].drop(columns=["dense", "own frame", "none"])
    by_head = single_heads.mean()
    return write_section(
        folder,
        "reach",
        figures={
            **({"heads": partial(draw_heads, by_head)} if len(by_head) else {}),
            "reach": partial(draw_clips, losses),
        },
        record=record,
        loss=loss,
        order=by_head.sort_values(ascending=False).index.tolist(),
        shares=(by_head.clip(lower=0).sort_values(ascending=False) / by_head.clip(lower=0).sum()).cumsum(),
        clips=int(losses["bad", "own frame"].count()),
        clips_by_head=single_heads.count().min(),
    )


def draw_heads(by_head: "pd.Series[float]") -> Figure:
    """Draw the loss on damaged frames when a single head is restricted to its own frame, by layer and head."""
    keys = by_head.index.str.split(".", expand=True)
    cells = pd.Series(by_head.to_numpy(), [keys.get_level_values(level).astype(int) for level in (0, 1)]).unstack()
    norm = Normalize(0, max(float(by_head.max()), 0.01))
    label = "PSNR-Y loss on damaged frames (dB)"
    return charts.heat_maps({"": cells}, norm=norm, label=label, xlabel="head", ylabel="layer")


def draw_clips(losses: pd.DataFrame) -> Figure:
    """Draw each clip's gain from attention across frames, for damaged and undamaged frames."""
    rows = losses.xs("own frame", axis=1, level="attention").sort_values("bad", ascending=False)
    rows = rows.rename_axis("row").reset_index().melt("row", var_name="series").dropna()
    series = rows["series"].map({"bad": "damaged frames", "good": "undamaged frames"})
    return charts.interval_dots(rows.assign(series=series), xlabel="PSNR-Y gain from attention across frames (dB)")
