"""Record full-size VSR methods on a simulated A100, and store the traces behind the efficiency report.

With --clones it takes about half an hour and resumes. It needs neither a GPU nor weights.

Arguments:
    --clones FOLDER                  folder with clones of DOVE, SeedVR, FlashVSR, STAR and Upscale-A-Video, each with
                                     its environment in .venv (default: keep the stored traces of their scripts)
    --out OUT=runs/gpu-forecast      cache of hollow weights and traces; delete it after changing the recorder
"""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from gpu_scripts import Clones
from pages.efficiency_rows import FITTING, FITTING_OPTIONS, GPU, MEMORY_SIZE, SIZES
from torch import nn

import oasis
from oasis import networks
from oasis.cli.programs import run_script
from oasis.model.configs import WAN_1_3B, WAN_1_3B_FAST
from oasis.profiling.presets import preset_without_values
from oasis.profiling.trace.file import SUFFIX, save_trace
from oasis.profiling.trace.model import Trace
from oasis.routing.shares import THIRDS, read_or_build_table

TRACES = Path(__file__).resolve().parents[2] / "reports" / "traces"
PRESETS = {
    "OASIS, dense": (WAN_1_3B, ""),
    "OASIS, routed": (WAN_1_3B, THIRDS),
    "OASIS, routed with summaries": (WAN_1_3B, "global=1,frame+summary256=1,window-3x5x5+summary256=1"),
    "OASIS, routed, fast decoder": (WAN_1_3B_FAST, THIRDS),
}
SCRIPTS: dict[str, dict[str, Any]] = {
    "DOVE": {"recipe": "dove", "removed": "--is_vae_st"},
    "SeedVR2-3B": {"recipe": "seedvr2"},
    "FlashVSR-Tiny": {"recipe": "flashvsr"},
    "DOVE, tiled": {"recipe": "dove"},
    "Upscale-A-Video": {"recipe": "upscale-a-video", "added": "--no_llava --inference_steps 1"},
    "STAR": {"recipe": "star", "added": "--steps 2 --solver_mode normal"},
}
"""A sampler runs few steps, which `pages.efficiency_rows.REPEATS` multiplies."""


def path_of_trace(folder: Path, method: str, size: str) -> Path:
    """Return the file of a method's trace at one of the `SIZES`."""
    return folder / f"{re.sub(r'[^a-z0-9]+', '-', method.lower())}-{size}{SUFFIX}"


def trace_module(module: nn.Module, size: tuple[int, ...]) -> Trace:
    clip = torch.empty(1, 3, *size, device="meta", dtype=next(module.parameters()).dtype)
    trace = oasis.forecast(module, clip, gpu=GPU).trace
    assert trace is not None
    return trace.with_metadata(size=size, scale=4)


def our_modules() -> Iterator[tuple[str, nn.Module]]:
    for method, (config, shares) in PRESETS.items():
        table = read_or_build_table(shares, config.name, config.dit.layers, config.dit.heads) if shares else None
        yield method, preset_without_values(config, table, torch.bfloat16)
    network: Any = networks.build("realbasicvsr").eval()
    yield "RealBasicVSR", network.to(memory_format=torch.contiguous_format)


def record_scripts(clones: Clones) -> None:
    for name, size in SIZES.items():
        for method, options in SCRIPTS.items():
            trace = clones.trace(size=size, gpu=GPU, **options)
            save_trace(trace.with_metadata(title=method), path_of_trace(TRACES, method, name), is_compact=True)
    for method, added in FITTING_OPTIONS.items():
        trace = clones.trace(size=SIZES[MEMORY_SIZE], gpu=GPU, added=added, **SCRIPTS[method])
        path = path_of_trace(TRACES / FITTING, method, MEMORY_SIZE)
        save_trace(trace.with_metadata(title=method), path, is_compact=True)


def efficiency(clones: Path | None, out: Path) -> None:
    if clones:
        record_scripts(Clones(clones, out))
    for name, size in SIZES.items():
        for method, module in our_modules():
            trace = trace_module(module, size).with_metadata(title=method, is_routed="routed" in method)
            save_trace(trace, path_of_trace(TRACES, method, name), is_compact=True)
    print(f"wrote {TRACES}; benchmarks/studies/write_pages.py updates the page and its figures")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, efficiency))
