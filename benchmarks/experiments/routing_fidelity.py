"""Measure fidelity against time for routings chosen at random, by KL, by importance, and with summary keys.

    python benchmarks/experiments/routing_fidelity.py TESTSETS

TESTSETS holds the clips that CALIBRATION and HELD_OUT name. All methods get the same calibration clips and windows.
On each held-out clip, the dense and all routed models run in turns on one thread, and CPU time is measured. Finished
calibrations and cases are kept in --work; delete that folder to measure again. LPIPS needs `oasis fetch lpips`.
"""

import argparse
import copy
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import matplotlib
import pandas as pd
import torch
import torch.nn.functional as F
from matplotlib.figure import Figure
from torch import Tensor
from torchvision.transforms.functional import center_crop, gaussian_blur

import oasis
from oasis import adapters, heads
from oasis.core import files
from oasis.core.pages import plotting
from oasis.core.runs.allocator import keep_freed_memory
from oasis.core.runs.timing.rounds import measure, thread_clock
from oasis.data.degrade.stages import downscale_bicubic
from oasis.data.video.reading import read_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads.models import default_patterns, load
from oasis.heads.probe import measure_heads
from oasis.heads.profile.summaries import profile_adapter, profile_summaries
from oasis.redundancy import quality
from oasis.redundancy.inputs.samples import Sample
from oasis.routing import RoutingTable, decide
from oasis.routing.candidates import Candidates
from oasis.routing.heads import parse_local_patterns, read_heads
from oasis.routing.rules import Choices, default_rule, parse_rule
from oasis.score.metrics import of_tensors
from oasis.score.metrics.pixel import luma

CALIBRATION = ("vid4/foliage.mkv", "vid4/walk.mkv", "videolq/000.mkv", "videolq/012.mp4")
HELD_OUT = ("vid4/calendar.mkv", "reds4/011_truth.mp4", "videolq/035.mp4", "videolq/044.mkv")
BUDGETS = (0.15, 0.25, 0.5)
FRAMES, CROP = 17, (48, 80)
DAMAGED, BLUR, NOISE = slice(5, 9), 2.0, 15.0
"""The frames of one latent frame, and the standard deviations of their blur in LQ pixels and noise in 8-bit levels."""
TILE = 32
"""The side of the tiles among which the worst is found, in output pixels."""
IMAGENET_MEAN, IMAGENET_STD = torch.tensor([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]])[..., None, None]
Scorer = Callable[[Tensor], dict[str, Any]]


class Tiny:
    """The transformer of OASIS tiny. With `damaged`, four held-out frames are blurred and noisy, and scored alone."""

    def __init__(self, data: Path, *, damaged: bool) -> None:
        self.data, self.damaged = data, damaged
        self.adapter = load("tiny")
        self.clips = [(name, self.sample(name).lq) for name in CALIBRATION]

    def sample(self, name: str) -> Sample:
        """Return the centre crop of a clip; all but VideoLQ are ground truth, which is downscaled."""
        frames = read_clip(self.data / name, FRAMES).frames
        lq, gt = center_crop(frames, CROP).clone(), None
        if not name.startswith("videolq"):
            gt = center_crop(frames, [4 * side for side in CROP])
            lq = frames_to_tensor(downscale_bicubic(gt.permute(0, 2, 3, 1).numpy(), "double"))
        if self.damaged and name in HELD_OUT:
            noise = NOISE * torch.randn(lq[DAMAGED].shape, generator=torch.Generator().manual_seed(0))
            lq[DAMAGED] = (gaussian_blur(lq[DAMAGED].float(), 13, BLUR) + noise).round().clamp(0, 255).byte()
        return Sample(name=name, lq=lq, gt=gt)

    def candidates(self, gradients: bool) -> Candidates:
        """Measure the candidates on the calibration input."""
        patterns = parse_local_patterns(default_patterns("tiny"))
        return profile_adapter(self.adapter, self.clips, patterns, gradients=gradients)

    def write_head_statistics(self, patterns: list[str], path: Path) -> None:
        """Write the KL divergences on the calibration input."""
        files.write_csv(path, measure_heads(self.adapter, self.clips, parse_local_patterns(patterns)).heads, 9)

    def forward(self, name: str, table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return the forward pass on a clip, routed by a table or dense."""
        return self.adapter.routed(self.sample(name).lq, table)

    def scorer(self, name: str) -> Scorer:
        """Return a function that scores an output for a clip."""
        sample, scored = self.sample(name), DAMAGED if self.damaged else slice(None)
        dense = self.adapter.dense(sample.lq)
        reference = dense.pixels(dense.latents)

        def score(latents: Tensor) -> dict[str, Any]:
            clip = dense.pixels(latents)
            squares = ((luma(255 * clip) - luma(255 * reference))[scored] / 255).square()
            scores = {
                "psnr_to_dense": float(-10 * squares.mean().log10()),
                "worst_tile": float(-10 * F.avg_pool2d(squares, TILE).max().log10()),
            }
            if sample.gt is None:
                return scores
            return scores | {
                "psnr": of_tensors.psnr_y(clip[scored], sample.gt[scored]),
                "lpips": of_tensors.lpips(clip[scored], sample.gt[scored], "cpu"),
                "flicker": quality.flicker(clip, sample),
            }

        return score


class Dinov2:
    """DINOv2-small on the first frame of each clip at 700x700 pixels, calibrated on one frame."""

    def __init__(self, data: Path) -> None:
        from transformers import AutoModel

        self.data, self.model = data, AutoModel.from_pretrained("facebook/dinov2-small")
        self.calibrate = self.forward(CALIBRATION[0], None)

    def candidates(self, gradients: bool) -> Candidates:
        """Measure the candidates on the calibration input."""
        return profile_summaries(self.model, self.calibrate, ["window-10x10"], gradients=gradients)

    def write_head_statistics(self, patterns: list[str], path: Path) -> None:
        """Write the KL divergences on the calibration input."""
        table = heads.HeadTable(self.model, patterns)
        with heads.watch(self.model, table):
            self.calibrate()
        table.save(path)

    def forward(self, name: str, table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return the forward pass on a clip, routed by a table or dense."""
        image = F.interpolate(read_clip(self.data / name, 1).frames / 255, (700, 700), mode="bicubic", antialias=True)
        model, pixels = self.model, (image - IMAGENET_MEAN) / IMAGENET_STD
        if table is not None:
            model = copy.deepcopy(model, {id(weight): weight for weight in model.parameters()})
            adapters.route(model, table)
        return lambda: model(pixel_values=pixels)[0]

    def scorer(self, name: str) -> Scorer:
        """Return a function that scores an output for a clip."""
        dense = self.forward(name, None)()

        def score(output: Tensor) -> dict[str, Any]:
            cosine = F.cosine_similarity(output[0], dense[0], dim=-1)
            return {
                "change": float(100 * (output - dense).norm() / dense.norm()),
                "class_cosine": float(cosine[0]),
                "worst_cosine": float(cosine.min()),
            }

        return score


CASES: dict[str, Callable[[Path], Tiny | Dinov2]] = {
    "tiny": partial(Tiny, damaged=False),
    "tiny-damaged": partial(Tiny, damaged=True),
    "dinov2": Dinov2,
}
PANELS = {
    "tiny": ("OASIS tiny, real clips", "psnr_to_dense", "PSNR-Y to the dense output (dB)"),
    "tiny-damaged": ("OASIS tiny, damaged frames", "psnr_to_dense", "PSNR-Y to the dense output (dB)"),
    "dinov2": ("DINOv2-small", "change", "change of the output (%, relative L2)"),
}
LABELS = {
    "summaries": "with summaries, by importance",
    "importance": "plain, by importance",
    "kl": "plain, by KL",
    "random": "plain, at random",
}


def calibrated(case: Tiny | Dinov2, path: Path, *, gradients: bool) -> Candidates:
    """Return the stored candidates, measuring them first if needed."""
    if not path.exists():
        case.candidates(gradients).save(path)
    return Candidates.load(path)


def routings(case: Tiny | Dinov2, folder: Path) -> dict[str, RoutingTable | None]:
    """Return the routings to compare by "METHOD BUDGET", after None for the dense model."""
    summaries = calibrated(case, folder / "summaries.csv", gradients=True)
    plain = Candidates(summaries.rows[~summaries.rows["pattern"].str.contains("summary")])
    if not (path := folder / "heads.csv").exists():
        case.write_head_statistics([name.partition("+")[0] for name in plain.rows["pattern"].unique()], path)
    by_kl = Choices.of(read_heads(path))
    tables: dict[str, RoutingTable | None] = {"dense 1": None}
    for budget in BUDGETS:
        tables[f"summaries {budget}"] = summaries.route(budget)
        tables[f"importance {budget}"] = plain.route(budget)
        tables[f"kl {budget}"] = decide.route(by_kl, parse_rule(f"budget:ratio={budget}"))
        tables[f"random {budget}"] = decide.route(by_kl, parse_rule(f"random-within:seed=0,ratio={budget}"))
    tables["summaries-without-gradients 0.25"] = calibrated(case, folder / "changes.csv", gradients=False).route(0.25)
    if isinstance(case, Tiny):  # what `oasis profile` chooses without options
        builtin = Choices.of(read_heads(Path(oasis.__file__).parent / "assets" / "tiny" / "heads.csv"))
        tables["default 0.5"] = decide.route(builtin, default_rule(builtin))
    return tables


def judge(case: Tiny | Dinov2, tables: Mapping[str, RoutingTable | None], clip: str, rounds: int) -> pd.DataFrame:
    """Return the time and scores of every routing on one clip."""
    score, outputs = case.scorer(clip), dict[str, Tensor]()  # the scorer's dense pass is the warm-up

    def keep(name: str, forward: Callable[[], Tensor]) -> None:
        outputs[name] = forward()

    functions = {name: partial(keep, name, case.forward(clip, table)) for name, table in tables.items()}
    times = measure(functions, rounds, warm_up=0, clock=thread_clock)
    rows = []
    for name, table in tables.items():
        method, budget = name.split()
        cost = {"flops": table.ratio if table else 1.0, "time": times[name].ratio}
        rows.append({"method": method, "budget": float(budget), "clip": clip, **cost, **score(outputs[name])})
    return pd.DataFrame(rows)


def over_clips(rows: pd.DataFrame) -> pd.DataFrame:
    """Return the median time, the worst of the worst places, and the mean of every other score."""
    keys = ["case", "method", "budget"]
    how = {name: "min" if name.startswith("worst") else "mean" for name in rows if name not in (*keys, "clip")}
    return rows.groupby(keys, sort=False, as_index=False).agg(how | {"time": "median"})


@matplotlib.rc_context(plotting.STYLE)
def draw(means: pd.DataFrame) -> Figure:
    """Return one panel of fidelity against time for each case; better routings lie to the upper left."""
    figure, cases = Figure((plotting.WIDTH, 3.6), layout="constrained"), means.groupby("case", sort=False)
    for axes, (case, rows) in zip(figure.subplots(1, len(cases), squeeze=False)[0], cases, strict=True):
        title, column, unit = PANELS[str(case)]
        for (method, label), color, marker in zip(LABELS.items(), plotting.COLORS, plotting.MARKERS, strict=False):
            axes.plot("time", column, data=rows[rows["method"] == method], color=color, marker=marker, label=label)
        for _, row in rows[rows["method"] == "summaries"].iterrows():
            axes.annotate(row["budget"], (row["time"], row[column]), (-14, 6), textcoords="offset points", size=8)
        axes.set(title=title, xlabel="measured time (share of dense)", ylabel=unit)
        axes.yaxis.set_inverted(column == "change")
        axes.margins(0.1)
        axes.grid(color="0.9")
    figure.legend(*figure.axes[0].get_legend_handles_labels(), loc="outside lower center", ncols=4, frameon=False)
    return figure


def main() -> None:
    """Run the experiment."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path, metavar="TESTSETS")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--rounds", type=int, default=1, help="timed rounds on each clip (default: %(default)s)")
    parser.add_argument("--work", type=Path, default=Path("runs/routing-fidelity"), help="folder for all results")
    args = parser.parse_args()
    keep_freed_memory()
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    for name in args.cases:
        if not (path := args.work / name / "scores.csv").exists():
            case = CASES[name](args.data)
            tables = routings(case, args.work / name.removesuffix("-damaged"))
            path.parent.mkdir(exist_ok=True)
            files.write_csv(path, pd.concat(judge(case, tables, clip, args.rounds) for clip in HELD_OUT))
    by_case = {name: pd.read_csv(args.work / name / "scores.csv") for name in args.cases}
    rows = pd.concat(by_case, names=["case"]).reset_index("case")
    files.write_csv(args.work / "routing_fidelity.csv", rows)
    files.write_bytes(args.work / "routing-fidelity.png", plotting.render_figure(draw(over_clips(rows)), "png"))
    print(over_clips(rows).round(4).to_string(index=False, na_rep=""))


if __name__ == "__main__":
    main()
