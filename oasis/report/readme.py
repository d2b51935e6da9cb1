"""Fill the README's tables from the stored rows, so that it repeats no figure by hand."""

import re
from dataclasses import replace
from pathlib import Path

import pandas as pd

from oasis.errors import UserError
from oasis.files.markdown import markdown_table
from oasis.report.board.measured import scored_datasets
from oasis.report.board.rows import Rows
from oasis.report.escaping import escape_markdown
from oasis.report.table_formats import markdown_board

BLOCK = re.compile(r"(<!-- generated: (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)
SHOWN = ("lpips", "psnr", "time")


def key_frame_rows(stored: Path) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Return the atlas's rows of Vid4, and those of VideoLQ, whose clips are numbered and have no ground truth."""
    clips = pd.read_csv(stored / "key_frames.csv", dtype={"clip": str}).query("step == 1")
    is_videolq = clips["clip"].str.fullmatch(r"\d{3}") & clips["original_psnr"].isna()
    return clips[clips["clip"].isin(("calendar", "city", "foliage", "walk"))], clips[is_videolq]


def outdated_readme(rows: Rows, folder: Path) -> dict[Path, str]:
    """Return the README beside a report with its new text, if a `BLOCK` ("speed" or a dataset) is out of date."""
    path, stored = folder.resolve().parent / "README.md", folder / "redundancy"
    text = path.read_text(encoding="utf-8") if path.is_file() and (stored / "key_frames.csv").is_file() else ""
    current = BLOCK.sub(lambda block: f"{block[1]}\n{_table(block[2], rows, stored)}\n\n{block[3]}", text)
    return {} if current == text else {path: current}


def _table(name: str, rows: Rows, stored: Path) -> str:
    if scored := scored_datasets(rows).get(name):
        shown = [one._replace(main=one.main and one.key.startswith(SHOWN)) for one in scored.table.columns]
        short = markdown_board(replace(scored.table, columns=tuple(shown)), lambda line: escape_markdown(line.title))
        return f"*{escape_markdown(scored.table.title)}:*\n\n{short.strip()}"
    if name != "speed":
        raise UserError(f"README.md has a generated table of {name!r}, which has no scores. Remove that block.")
    (vid4, videolq), lines = key_frame_rows(stored), []
    for network, clips in vid4.groupby("network", sort=False):
        title = rows.cards[network].title if network in rows.cards else str(network)
        psnr, lpips = ((clips[f"key_frames_{key}"] - clips[f"original_{key}"]).mean() for key in ("psnr", "lpips"))
        speeds = map(_speed, (clips, videolq[videolq["network"] == network]))
        lines.append([escape_markdown(title.partition(" (")[0]), *speeds, f"{psnr:+.2f} dB", f"{lpips:+.3f}"])
    return markdown_table(["Network", "Vid4", "Real footage (VideoLQ)", "PSNR-Y, Vid4", "LPIPS, Vid4"], lines, "lr")


def _speed(clips: pd.DataFrame) -> str:
    before, after, frames = clips[["original_seconds", "key_frames_seconds", "frames"]].sum()
    computed = clips["computed"] @ clips["frames"]
    return f"**{before / after:.1f}x** ({computed:.0f}/{frames:.0f})" if frames else "\N{EN DASH} (not measured)"
