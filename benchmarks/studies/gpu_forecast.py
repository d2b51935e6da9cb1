"""Fit the rates of the GPU forecast on some published measurements, and judge it on those of other model families.

Every model in reports/results/gpu/measurements.csv is rebuilt without weights and traced, which takes about ten
minutes. The forecasts go into forecasts.csv beside that file, and the ranges of the errors into the package.

Arguments:
    --fit                            only fit the rates on the calibration rows, and write them into the package
    --clones FOLDER                  folder with clones of Wan2.2, and of the SOURCES in gpu_scripts.py with their
                                     environments in .venv (default: keep the stored forecasts that need them)
    --only BUILDER...                repeat only the rows of this builder, such as script
    --out OUT=runs/gpu-forecast      cache of the traces
"""

import json
import math
import sys
import warnings
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from gpu_models import MEASUREMENTS, Row, stages_of
from gpu_scripts import Clones
from pages import efficiency_rows
from pages.forecast_errors import median_errors
from scipy.optimize import least_squares
from tqdm import tqdm

from oasis.cli.programs import run_script
from oasis.core import files, runs
from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu import autocast, device, estimate, kernels
from oasis.profiling.gpu.accuracy import ACCURACY_FILE, COVERAGE, Accuracy
from oasis.profiling.gpu.api import forecast
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.module_costs import scope_of
from oasis.profiling.gpu.rates import RATES, RATES_FILE, Rates, seconds_of
from oasis.profiling.scripts.cost_table import redundancy_of_trace, table_of_trace
from oasis.profiling.trace.model import Trace as ScriptTrace

LIMITS = Rates(
    memory_share=1,
    cache_share=1,
    strided=4,  # 128 lanes, and some 32 instructions to compute the addresses
    transposed=1,  # one line of the cache in a cycle
    moments=4,
    rows=0.02,  # the two reductions of a block take at least 50 cycles
    depthwise=256,  # a multiply-add in every lane
    depthwise_last=256,
    unaligned=1,
    masked=1,
    host_gb=50,
)
"""What the hardware allows. The GPUs of the calibration wait for their memory, so they hardly bound some rates."""
FORECASTS = MEASUREMENTS.with_name("forecasts.csv")
KEY = ["model", "gpu", "dtype", "layout", "input"]
FIGURES = ["forecast_seconds", "forecast_gib", "seconds_at_peak_rate"]
NEED_CLONES = ("script", "official-wan", "comfy-seedvr2")
Trace = dict[str, Any]
"""The FLOPs and peak bytes of a measured run, and its distinct queues of kernels with their numbers."""


def trace(row: Row) -> Trace:
    """Run the model of a measurement on shapes alone."""
    queues: Any = Counter()
    flops, peak = 0.0, 0
    for stage in stages_of(row):
        estimated = forecast(stage.module, *stage.inputs, gpu=row["gpu"], autocast=stage.autocast)
        assert estimated.trace is not None
        (run,) = estimated.trace.runs
        outputs = run.calls[0].module_calls[0].returned if stage.keeps_output else ()
        flops += stage.times * estimated.count.total
        peak = max(peak, estimated.peak_bytes + stage.resident + sum(storage.bytes for storage, _ in outputs))
        for queue in estimate.launch_queues_of(scope_of(estimated.trace.metadata, run), estimate.Launches()):
            launches = Counter(kernel for _, kernel in queue.elements())
            queues[tuple(sorted(launches.items()))] += stage.times
    return {"flops": flops, "peak": peak, "queues": list(queues.items())}


def cached_trace(row: Row, folder: Path) -> Trace:
    modules = (autocast, device, kernels, sys.modules["gpu_models"])
    code = [files.sha256(Path(str(module.__file__))) for module in modules]
    model = [row[name] for name in ("model", "builder", "options", "input", "dtype", "layout")]
    path = folder / f"{runs.hash_of_values(model=model, code=code)}.json"
    if not path.exists():
        files.write_text(path, json.dumps(trace(row)))
    return json.loads(path.read_text(encoding="utf-8"))


def seconds(traced: Trace, gpu: Gpu, rates: Rates = RATES) -> float:
    total = 0.0
    for launches, times in traced["queues"]:
        queue = {("", kernels.Kernel(*kernel)): number for kernel, number in launches}
        total += times * sum(seconds_of([queue], gpu, rates).values())
    return total


def fit_rates(rows: pd.DataFrame) -> Rates:
    """Minimise the logarithmic errors, with little weight on outliers."""

    def errors(logarithms: np.ndarray) -> list[float]:
        rates = Rates(*np.exp(logarithms).tolist())
        return [math.log(seconds(x.trace, x.device, rates) / x.seconds) for x in rows.itertuples()]

    upper = np.log(LIMITS)
    fitted = least_squares(errors, upper - 0.5, bounds=(-np.inf, upper), loss="soft_l1", f_scale=0.1, ftol=1e-3)
    return Rates(*(float(f"{value:.3g}") for value in np.exp(fitted.x)))


def accuracy_of(rows: pd.DataFrame) -> Accuracy:
    """Return the ranges that hold all blind rows, and `COVERAGE` of the others."""

    def factors(name: str) -> list[float]:
        all_ratios = (rows[name] / rows[f"forecast_{name}"]).dropna()
        is_blind = rows["split"] == "blind"
        ratios, blind = all_ratios[~is_blind], all_ratios[is_blind]
        low = np.quantile(ratios, (1 - COVERAGE) / 2, method="lower")
        high = np.quantile(ratios, (1 + COVERAGE) / 2, method="higher")
        return [math.floor(1000 * min(low, *blind, 1.0)) / 1000, math.ceil(1000 * max(high, *blind, 1.0)) / 1000]

    gpus = sorted({device.title for device in rows.dropna(subset="seconds")["device"]})
    precisions = sorted({"tf32" if dtype == "float32" else "half" for dtype in rows["dtype"]})
    return Accuracy(factors("seconds"), factors("gib"), gpus, precisions, rows["seconds"].min())


def bytes_before(recorded: ScriptTrace, gpu: Gpu, part: str) -> int:
    """Return the memory that is in use when a part of a script first runs."""
    memory = redundancy_of_trace(recorded, [gpu]).memory
    start = next(steps.start for name, steps in memory.stages if name == part)
    return int(memory.in_use[start - 1])


def figures_of_script(row: Row, out: Path) -> tuple[float, float, float]:
    """Return the seconds, the peak bytes and the FLOPs of a script, or of the `part` that its options name.

    With the option `increase`, the peak leaves out what is in use before that part.
    """
    size = tuple(map(int, row["input"].split("x")[2:]))
    options = json.loads(row["options"])
    name, repeats, is_increase = options.pop("part", ""), options.pop("repeats", 1), options.pop("increase", False)
    recorded = Clones(row["clones"], out).trace(size=size, gpu=row["gpu"], **options)
    table = table_of_trace(recorded, [row["device"]])
    if not name:
        figures = efficiency_rows.figures_of(table, repeats)
        return figures["estimated_seconds"], table.total.estimated_peak_bytes or 0, figures["flops"]
    part = next(part for part in table.parts() if part.module == name)
    before = bytes_before(recorded, row["device"], name) if is_increase else 0
    return part.estimated_seconds or 0, (part.estimated_peak_bytes or 0) - before, part.flops or 0


def figures_of(row: Row, out: Path) -> list[float]:
    """Return the `FIGURES` of a measurement."""
    if row["builder"] == "script":
        time, peak, flops = figures_of_script(row, out)
    else:
        traced = cached_trace(row, out)
        time, peak, flops = seconds(traced, row["device"]), traced["peak"], traced["flops"]
    return [time, peak / 2**30, flops / row["device"].half_tflops / 1e12]


def gpu_forecast(fit: bool, clones: Path | None, only: list[str], out: Path) -> None:
    if fit and (only or clones):
        raise UserError("--fit changes every forecast; run it alone, and then again without it but with --clones")
    warnings.simplefilter("ignore")  # those of the models
    out.mkdir(parents=True, exist_ok=True)
    rows = pd.read_csv(MEASUREMENTS).merge(pd.read_csv(FORECASTS)[KEY + FIGURES], how="left", validate="1:1")
    rows["device"] = rows["gpu"].map(load_gpu)
    if fit:
        calibration = rows[rows["split"] == "calibration"].copy()
        calibration["trace"] = [cached_trace(row, out) for row in tqdm(calibration.to_dict("records"), disable=None)]
        rates = fit_rates(calibration)
        files.write_text(RATES_FILE, json.dumps(rates._asdict(), indent=2) + "\n")
        return
    builders = set(only or rows["builder"]).difference(() if clones else NEED_CLONES)
    for index, row in enumerate(tqdm(rows.to_dict("records"), disable=None)):
        if row["builder"] in builders:
            rows.loc[index, FIGURES] = figures_of({**row, "clones": clones}, out)
    held_out = rows[rows["split"] != "calibration"]
    accuracies = {group: accuracy_of(part)._asdict() for group, part in held_out.groupby("group")}
    files.write_text(ACCURACY_FILE, json.dumps(accuracies, indent=2) + "\n")
    rows = rows.drop(columns=["device", "builder", "options", "source", "parameters"])
    files.write_text(FORECASTS, rows.to_csv(index=False, float_format="%.5g"))
    print(median_errors(rows).to_string(float_format="%.1f"))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, gpu_forecast))
