"""Time reduced image networks beside NNCF's `quantize_with_accuracy_control`, at the same tolerance.

    pip install nncf
    python benchmarks/experiments/reduced_against_nncf.py --gt Vid4/GT --runs runs/atlas/rlfn runs/atlas/span-48

Each run is a folder that `oasis redundancy` wrote for a published network. NNCF gets the same calibration clips, the
same criterion and 7-bit weights. Both models are then scored on whole frames and on the smooth test clips. NNCF's
counts even if it fails there. An interrupted run resumes. NNCF is not a dependency of OASIS.
"""

import argparse
import functools
import json
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from torch import Tensor

from oasis.core import files
from oasis.core.runs.store import Store
from oasis.core.runs.timing.rounds import measure
from oasis.networks import loader
from oasis.networks.deploy.runtime import Session, import_openvino
from oasis.networks.reduced.graphs import MODEL_FILE
from oasis.redundancy import quality
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.exporting import export_frame
from oasis.redundancy.inputs import generated_clips
from oasis.redundancy.inputs.samples import Cropping, Sample, load_samples, read_samples
from oasis.redundancy.options import MAX_SIDE, Tolerance
from oasis.redundancy.reducing.reduction import TARGET
from oasis.redundancy.reducing.verification import GENERATED_SIZE

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "nncf.csv"
ROUNDS = 9
Upscaler = Callable[[Tensor], Tensor]


@dataclass(frozen=True)
class Case:
    """One frame of a group of clips, with the original's output and scores."""

    group: str
    sample: Sample
    original: Tensor
    baseline: Mapping[str, Any]


def cases_of(groups: Mapping[str, Sequence[Sample]], original: Upscaler) -> list[Case]:
    pairs = [(group, sample, original(sample.lq / 255).clamp(0, 1)) for group in groups for sample in groups[group]]
    return [Case(group, sample, output, quality.scores(output, sample.gt, "cpu")) for group, sample, output in pairs]


def score(upscale: Upscaler, cases: Iterable[Case]) -> list[dict[str, Any]]:
    return [
        {"group": case.group}
        | quality.compare(upscale(case.sample.lq / 255).clamp(0, 1), case.original, case.sample, case.baseline, "cpu")
        for case in cases
    ]


def tolerance_used(rows: Sequence[Mapping[str, Any]]) -> float:
    """Return the largest share of any limit that a model uses on any group."""
    groups = [[row for row in rows if row["group"] == group] for group in {row["group"] for row in rows}]
    return max(max(quality.tolerance_used(mean_scores(group), Tolerance()).values()) for group in groups)


def quantize_with_nncf(
    graph: bytes, calibration: Sequence[Case], synthetic: Sequence[Sample], allowance: float, path: Path
) -> None:
    os.environ.update(CI="true", NNCF_CI="1")  # NNCF and OpenVINO's converter send telemetry otherwise
    import nncf

    def validate(compiled: Any, cases: Iterable[Case]) -> tuple[float, list[float]]:
        rows = score(lambda image: torch.from_numpy(compiled(image.numpy())[0]), cases)
        return -tolerance_used(rows), [-tolerance_used([row]) for row in rows]

    openvino = import_openvino()
    images = [(sample.lq / 255).numpy() for sample in (*(case.sample for case in calibration), *synthetic)]
    quantized = nncf.quantize_with_accuracy_control(
        openvino.Core().read_model(graph),
        nncf.Dataset(images),
        nncf.Dataset(calibration, lambda case: (case.sample.lq / 255).numpy()),
        validate,
        max_drop=allowance,
        subset_size=len(images),
        advanced_quantization_parameters=nncf.AdvancedQuantizationParameters(overflow_fix=nncf.OverflowFix.ENABLE),
    )
    openvino.save_model(quantized, path, compress_to_fp16=False)


def upscaler(session: Session) -> Upscaler:
    return lambda image: session(image)[0]


def compare(run: Path, gt: Path, work: Path) -> dict[str, Any]:
    """Return the rows of one network: lossless, NNCF and OASIS."""
    record = json.loads((run / "redundancy.json").read_text(encoding="utf-8"))
    model, options = loader.load(record["model"]).model, record["options"]
    graph = export_frame(model)
    sessions = {"lossless": Session(graph), "oasis": Session(run / "reduced" / MODEL_FILE)}
    crops = Cropping(
        frames=1, crop=tuple(options["crop"]), scale=model.scale, max_clips=6, degradation=options["degradation"]
    )
    whole = read_samples(None, gt, replace(crops, crop=(MAX_SIDE, MAX_SIDE)))
    known = {
        "calibration": load_samples(None, gt, None, crops)[0],
        "smooth": generated_clips.smooth_samples("train", crops),
    }
    unseen = {"held-out": whole, "smooth": generated_clips.smooth_samples("test", replace(crops, crop=GENERATED_SIZE))}
    calibration, test = (cases_of(groups, upscaler(sessions["lossless"])) for groups in (known, unseen))
    path = work / f"{record['model']}.xml"
    if not path.exists():
        quantize_with_nncf(graph, calibration, generated_clips.drawn_samples("train", crops), TARGET, path)
    sessions["nncf"] = Session(path)
    image = whole[0].lq / 255
    calls: dict[str, Callable[[], object]] = {"eager": functools.partial(model, 2 * image[:, :, None] - 1)}
    times = measure(calls | {name: functools.partial(session, image) for name, session in sessions.items()}, ROUNDS)
    rows = []
    for name, session in sessions.items():
        scores = score(upscaler(session), test)
        changes = {
            group: mean_scores([row for row in scores if row["group"] == group])["psnr_change"] for group in unseen
        }
        row = {"network": record["model"], "method": name, "speed": 1 / (times[name].ratio or 1)}
        row |= {"psnr_change": changes["held-out"], "psnr_change_smooth": changes["smooth"]}
        rows.append(row | {"tolerance_used": tolerance_used(scores), "threads": torch.get_num_threads()})
    return {"rows": rows}


@torch.no_grad()
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="ground truth of Vid4")
    parser.add_argument("--runs", type=Path, nargs="+", required=True, help="result folders of `oasis redundancy`")
    parser.add_argument("--work", type=Path, default=Path("runs/nncf"), help="folder for NNCF's models")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to write")
    args = parser.parse_args()
    args.work.mkdir(parents=True, exist_ok=True)
    store, rows = Store(args.work), []
    for run in args.runs:
        name = files.sha256(run / "reduced" / MODEL_FILE)[:16]
        rows += store.record(name, functools.partial(compare, run, args.gt, args.work))["rows"]
    files.write_csv(args.out, pd.DataFrame(rows), 4)
    print(pd.DataFrame(rows).to_string())


if __name__ == "__main__":
    main()
