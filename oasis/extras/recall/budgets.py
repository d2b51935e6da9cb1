"""Export sparsity budgets per layer, head and step as settings for inference engines."""

import itertools
import json
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from statistics import NormalDist
from typing import Any, NamedTuple

import pandas as pd

from oasis.core import files
from oasis.core.runs.formatting import format_ranges
from oasis.extras.recall import schedules
from oasis.extras.recall.schedules import DENSE, Needs
from oasis.routing import densities

STA_TILE = (6, 8, 8)
"""Tile size (frames, height, width) of Sliding Tile Attention, in SGLang and formerly in FastVideo."""
Settings = dict[str, Any]


class Reader(NamedTuple):
    """An inference engine that reads a settings file.

    `tried_with` is the engine version that the file was checked against, `use` says how to pass the file, and `make`
    builds the settings. `blocks` lists the kernel's block sizes; if empty, settings are written for any size. A
    `strict` engine rejects unknown keys, so its file cannot include `tried_with`.
    """

    engine: str
    tried_with: str
    use: str
    make: Callable[[Needs], Settings]
    blocks: Sequence[tuple[int, ...]] = ()
    strict: bool = False


def _tau(density: float) -> float:
    """Return the threshold at which Sol-Attn keeps at least this share of the blocks, if scores are Gaussian.

    Sol-Attn keeps blocks that score more than `tau` standard deviations above the mean: 16 % at 1.0, 7 % at 1.5. The
    ComfyUI node accepts non-negative multiples of 0.05.
    """
    return math.floor(20 * NormalDist().inv_cdf(1 - min(density, 0.5))) / 20


def _comfyui(needs: Needs) -> Settings:
    """The node compares noise levels, so its bounds lie halfway between two steps."""
    schedule = schedules.cheapest(needs.of("needed"))
    count, sparse = len(needs.steps), schedule.steps
    start = max(sparse.start - 0.5, 0) / count if sparse else 1.0
    end = 1.0 if sparse.stop == count else (sparse.stop - 0.5) / count
    return {
        "tau": _tau(schedule.density),
        "start_percent": round(start, 3),
        "end_percent": round(end, 3),
        "dense_blocks": format_ranges(schedule.dense_layers),
    }


def _sol_attn(needs: Needs) -> Settings:
    schedule = schedules.cheapest(needs.of("needed"), to_the_end=True)
    return {
        "tau": _tau(schedule.density),
        "dense_steps": schedule.steps.start,
        "dense_layers": format_ranges(schedule.dense_layers),
    }


def _subblock(needs: Needs) -> Settings:
    schedule = schedules.cheapest(needs.of("needed_subblocks"), to_the_end=True, first_layers=True)
    return {
        "sparsity": round(1 - schedule.density, 2),
        "skip_first_steps": schedule.steps.start,
        "skip_first_layers": len(schedule.dense_layers),
    }


def _sparge(needs: Needs) -> Settings:
    """SpargeAttn rounds its block count down, so the ratio is set just above the required one."""
    enough = schedules.density_for_all(needs.of("needed_mean"))
    return {"topk": min(math.floor(100 * enough + 1e-6) + 1, 100) / 100}


def _cubes(needs: Needs) -> Settings:
    by_step = schedules.needed_by_most(needs.of("needed_mean"), "step")
    ratios = [1.0 if ratio > DENSE else math.ceil(100 * ratio - 1e-6) / 100 for ratio in by_step]
    return {"local_cube_size": list(needs.blocks), "topk_ratio_list": ratios}


def _sliding_tiles(needs: Needs) -> Settings:
    rows = needs.rows
    sides = rows["window"].str.split("x", expand=True).astype(int).groupby([rows["layer"], rows["head"], rows["step"]])
    return {
        f"{step}_{layer}_{head}": window
        for (layer, head), windows in sides.max().groupby(level=["layer", "head"])
        for step, window in enumerate(needs.for_run(windows.to_numpy()).tolist())
    }


def _rainfusion(needs: Needs) -> Settings:
    schedule = schedules.cheapest(needs.of("needed_mean"))
    block_sparse = {
        "sparsity": round(1 - schedule.density, 2),
        "start_step": schedule.steps.start,
        "end_step": len(needs.steps) - schedule.steps.stop,  # number of dense steps at the end
        "skip_layers": schedule.dense_layers,
    }
    return {"per_role": {"self": {"backend": "RAINFUSION_ATTN", "block_sparse": block_sparse}}}


def _vsa(needs: Needs) -> Settings:
    cubes = math.ceil(schedules.density_for_all(needs.of("needed_mean")) * needs.rows["blocks"].max() - 1e-6)
    return {"per_role": {"self": {"backend": "FASTVIDEO_VSA", "fastvideo_vsa_topk": cubes}}}


_SGLANG, _VLLM_OMNI = "SGLang 1.0.1", "vLLM-Omni 0.30.0"
_POWERS = (1, 2, 4, 8, 16, 32, 64)
READERS = {
    "comfyui.json": Reader(
        "ComfyUI",
        "ComfyUI at commit 0250c90 (read, not run)",
        "enter the values in the node Model Sparse Attention, with the method sol-attn; they assume the scheduler "
        "simple",
        _comfyui,
    ),
    "sglang-sol-attn.json": Reader(
        "SGLang, Sol-Attn", _SGLANG, "pass --attention-backend sol_attn --attention-backend-config FILE", _sol_attn
    ),
    "sglang-subblock.json": Reader(
        "SGLang, SubBlock",
        _SGLANG,
        "pass --attention-backend subblock_sparse_attn --attention-backend-config FILE",
        _subblock,
        [(64,), (64, 64)],
    ),
    "spargeattn.json": Reader(
        "SpargeAttn",
        _SGLANG,
        "pass --attention-backend sparge_attn --attention-backend-config FILE, or topk= of SpargeAttn's own functions",
        _sparge,
        [(128, 64), (64, 128)],
    ),
    "sglang.json": Reader(
        "SGLang, cubes",
        _SGLANG,
        "pass --attention-backend cube_sparse_attn --attention-backend-config FILE; the file has one ratio per "
        "update, and SGLang up to 0.5.21 makes 49 updates in 50 steps",
        _cubes,
        [(4, 4, 4), *itertools.product(_POWERS, repeat=3)],
    ),
    "fastvideo.json": Reader(
        "SGLang, sliding tiles",
        _SGLANG,
        "set SGLANG_DIFFUSION_ATTENTION_CONFIG=FILE and pass --attention-backend sliding_tile_attn "
        "--attention-backend-config STA_mode=STA_INFERENCE,mask_strategy_file_path=FILE",
        _sliding_tiles,
        [STA_TILE],
        strict=True,
    ),
    "vllm-omni.json": Reader(
        "vLLM-Omni, RainFusion",
        _VLLM_OMNI,
        'pass --diffusion-attention-config "$(cat FILE)"; only on Ascend NPUs, with blocks of 128',
        _rainfusion,
        strict=True,
    ),
    "vllm-omni-vsa.json": Reader(
        "vLLM-Omni, VSA",
        _VLLM_OMNI,
        'pass --diffusion-attention-config "$(cat FILE)"; only for videos of the measured size',
        _vsa,
        [(4, 8, 8)],
        strict=True,
    ),
}
"""The engine for each JSON file; see docs/extras.md#sparse-attention for the fields."""
_SVOO = {
    "file": "density.csv",
    "engine": "SVOO",
    "use": "pass --sparsity_csv_path FILE",
    "tried_with": "SVOO at commit e4ae67b",
}
ENGINES = {_SVOO["file"]: _SVOO["engine"]} | {name: reader.engine for name, reader in READERS.items()}
"""The engine name for every exported file."""


def write_budgets(folder: Path, rows: pd.DataFrame, blocks: Sequence[int], run_steps: int | None = None) -> None:
    """Write the files in `ENGINES` from the rows of recall.csv, and engines.csv with usage instructions.

    The budgets are for a run of `run_steps` updates; see `Needs`. Engines whose kernel does not support `blocks` get no
    file, and density.csv requires the same number of heads in every layer. Raises `UserError` if a measured step is
    outside the run.
    """
    needs = Needs(rows, tuple(blocks), run_steps)
    lines = [_write_settings(folder / name, reader, needs) for name, reader in READERS.items()]
    heads = needs.of("needed")
    shape = [rows[axis].nunique() for axis in ("layer", "head")]
    if len(heads) == len(needs.steps) * math.prod(shape) and rows["layer"].max() < shape[0]:
        densities.write(folder / _SVOO["file"], heads.to_numpy().reshape(-1, *shape))
        lines.append(_SVOO)
    table = pd.DataFrame(lines, columns=["engine", "file", "use", "tried_with"])
    files.write_csv(folder / "engines.csv", table.sort_values("file", key=pd.isna, kind="stable"))


def _write_settings(path: Path, reader: Reader, needs: Needs) -> Mapping[str, str]:
    """Write the settings for an engine if its blocks were measured, and return its row of engines.csv."""
    if reader.blocks and needs.blocks not in reader.blocks:
        return {"engine": reader.engine, "use": f"measure with --blocks {'x'.join(map(str, reader.blocks[0]))}"}
    settings = reader.make(needs)
    if not reader.strict:
        settings["tried_with"] = reader.tried_with
    files.write_text(path, json.dumps(settings, indent=1) + "\n")
    return {"engine": reader.engine, "file": path.name, "use": reader.use, "tried_with": reader.tried_with}
