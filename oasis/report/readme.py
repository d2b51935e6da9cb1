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


def key_frame_rows(stored: Path) -> tuple[pd.DataFrame, pd.DataFrame]:
    """Return the atlas's rows of Vid4, and those of VideoLQ, whose clips are numbered and have no ground truth."""
    clips = pd.read_csv(stored / "key_frames.csv", dtype={"clip": str}).query("step == 1")
    is_videolq = clips["clip"].str.fullmatch(r"\d{3}") & clips["original_psnr"].isna()
    return clips[clips["clip"].isin(("calendar", "city", "foliage", "walk"))], clips[is_videolq]


def with_current_tables(text: str, rows: Rows, stored: Path) -> str:
    """Return `text` with every `BLOCK` filled: "speed" from the atlas's folder `stored`, a dataset from `rows`."""

    def table(name: str) -> str:
        if name == "speed":
            return _speed_table(rows, *key_frame_rows(stored))
        if name not in scored_datasets(rows):
            raise UserError(f"README.md has a generated table of {name!r}, which has no scores. Remove that block.")
        board = scored_datasets(rows)[name].table
        columns = [
            one._replace(main=one.main and one.key.startswith(("lpips", "psnr", "time"))) for one in board.columns
        ]
        short = markdown_board(replace(board, columns=tuple(columns)), lambda line: escape_markdown(line.title))
        return f"*{escape_markdown(board.title)}:*\n\n{short.strip()}"

    return BLOCK.sub(lambda block: f"{block[1]}\n{table(block[2])}\n\n{block[3]}", text)


def _speed_table(rows: Rows, vid4: pd.DataFrame, videolq: pd.DataFrame) -> str:
    lines = []
    for name, clips in vid4.groupby("network", sort=False):
        title = rows.cards[name].title if name in rows.cards else str(name)
        psnr, lpips = ((clips[f"key_frames_{key}"] - clips[f"original_{key}"]).mean() for key in ("psnr", "lpips"))
        speeds = map(_speed, (clips, videolq[videolq["network"] == name]))
        lines.append([escape_markdown(title.partition(" (")[0]), *speeds, f"{psnr:+.2f} dB", f"{lpips:+.3f}"])
    return markdown_table(["Network", "Vid4", "Real footage (VideoLQ)", "PSNR-Y, Vid4", "LPIPS, Vid4"], lines, "lr")


def _speed(clips: pd.DataFrame) -> str:
    if clips.empty:
        return "\N{EN DASH} (not measured)"
    speed, computed = (
        clips["original_seconds"].sum() / clips["key_frames_seconds"].sum(),
        clips["computed"] @ clips["frames"],
    )
    return f"**{speed:.1f}x** ({computed:.0f}/{clips['frames'].sum()})"
