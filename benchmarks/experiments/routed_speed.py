"""Measure the time that routing saves in two trained models, and what their outputs lose.

Heads are profiled on one video and the routing is evaluated on another:

    python benchmarks/experiments/routed_speed.py --profile foliage.mkv --test calendar.mkv

"wan" is the miniature Wan of diffusers in oasis/assets on 17 frames; "dinov2" is facebook/dinov2-small on the first
frame at 700x700 pixels, which needs transformers. Dense and routed forwards alternate, on one thread. Times are CPU
times, and "attention" is the whole self-attention module with its projections.
"""

import argparse
import contextlib
import itertools
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from torch import Tensor, nn

import oasis
from oasis import adapters, heads
from oasis.core import files
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing.results import TOTAL
from oasis.core.runs.timing.rounds import Measurement, in_rounds
from oasis.data.video.reading import read_clip
from oasis.heads.models import load
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import parse_rule

IMAGENET_MEAN, IMAGENET_STD = torch.tensor([[0.485, 0.456, 0.406], [0.229, 0.224, 0.225]])[..., None, None]


class Case(NamedTuple):
    """A model, its inputs for a video, the patterns to choose from, and how the names of its self-attentions end."""

    model: nn.Module
    inputs: Callable[[Path], dict[str, Any]]
    patterns: tuple[str, ...]
    attention: str


def wan() -> Case:
    """Return the miniature Wan, which predicts the flow of a noised clip."""
    adapter: Any = load(f"diffusers:{Path(oasis.__file__).parent / 'assets' / 'wan-small'}")

    def inputs(path: Path) -> dict[str, Any]:
        frames = read_clip(path, 17).frames
        return dict(adapter.arguments(frames[..., : frames.shape[2] // 16 * 16, : frames.shape[3] // 16 * 16]))

    return Case(adapter.transformer, inputs, ("frame", "window-3x5x5"), ".attn1")


def dinov2() -> Case:
    """Return pretrained DINOv2-small."""
    from transformers import AutoModel

    def inputs(path: Path) -> dict[str, Any]:
        image = F.interpolate(read_clip(path, 1).frames / 255, (700, 700), mode="bicubic", antialias=True)
        return {"pixel_values": (image - IMAGENET_MEAN) / IMAGENET_STD}

    return Case(AutoModel.from_pretrained("facebook/dinov2-small"), inputs, ("window-10x10",), ".attention")


def choose_routing(case: Case, clip: Path, rule: str) -> RoutingTable:
    """Profile the heads on a clip, and choose their patterns by a rule."""
    table = heads.HeadTable(case.model, case.patterns)
    inputs = case.inputs(clip)
    with heads.watch(case.model, table):
        case.model(**inputs)
    with tempfile.TemporaryDirectory() as folder:
        table.save(path := Path(folder) / "heads.csv")
        return decide.route_heads(read_heads(path), parse_rule(rule), heads_csv_sha256=files.sha256(path))


def attention_clock(case: Case, hooks: contextlib.ExitStack) -> Callable[[Callable[[], object]], dict[str, float]]:
    """Return a clock of CPU time that also reports the time inside the self-attention modules."""
    moments: list[float] = []
    for name, module in case.model.named_modules():
        if name.endswith(case.attention):
            hooks.enter_context(module.register_forward_pre_hook(lambda *_: moments.append(-time.process_time())))
            hooks.enter_context(module.register_forward_hook(lambda *_: moments.append(time.process_time())))

    def clock(function: Callable[[], Any]) -> dict[str, float]:
        moments.clear()
        start = time.process_time()
        function()
        return {TOTAL: time.process_time() - start, "attention": sum(moments)}

    return clock


def report(name: str, case: Case, args: argparse.Namespace) -> None:
    """Print the time and the error of one routed model."""
    table, inputs = choose_routing(case, args.profile, args.rule), case.inputs(args.test)
    outputs: dict[str, Tensor] = {}
    summaries: list[str] = []
    switches = itertools.cycle(
        [
            lambda: adapters.route(case.model, table, method=args.method, check_weights=False),
            lambda: summaries.append(adapters.unroute(case.model)),
        ]
    )

    def forward(kind: str) -> Callable[[], None]:
        return lambda: outputs.update({kind: case.model(**inputs)[0]})

    with contextlib.ExitStack() as hooks:
        hooks.enter_context(exact_float32())
        clock = attention_clock(case, hooks)

        def time_once(kind: str) -> dict[str, float]:
            next(switches)()
            return clock(forward(kind))

        times = in_rounds({kind: partial(time_once, kind) for kind in ("routed", "dense")}, args.rounds)
    dense, routed = outputs["dense"], outputs["routed"]
    print(f"{summaries[-1]}\n  routing        {table.spread}, priced at {table.ratio:.3f} of dense attention FLOPs")
    for phase in times["dense"][0]:
        seconds = {kind: [phases[phase] for phases in rounds] for kind, rounds in times.items()}
        dense_time = Measurement.of(seconds["dense"], seconds["routed"], "rounds")
        speedup = dense_time.ratio or float("nan")
        print(f"  {phase:14s} {1 / speedup:.3f} of dense ({dense_time.p50:.2f} s), {speedup:.2f} times as fast")
    print(f"  output change  {(routed - dense).norm() / dense.norm():.2%} (relative L2)")
    if name == "dinov2":
        cosine = F.cosine_similarity(routed[0], dense[0], dim=-1)
        print(f"  cosine         {cosine[0]:.4f} for the class token, {cosine[1:].mean():.4f} for patches on average")


def main() -> None:
    """Run the experiment."""
    cases = {"wan": wan, "dinov2": dinov2}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--profile", type=Path, required=True, help="video on which the heads are profiled")
    parser.add_argument("--test", type=Path, required=True, help="video on which time and error are measured")
    parser.add_argument("--models", nargs="+", choices=cases, default=list(cases))
    parser.add_argument("--rule", default="budget:ratio=0.5", help="routing rule (default: %(default)s)")
    parser.add_argument("--method", choices=("processor", "hook"), default="processor")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    torch.set_num_threads(1)
    with torch.no_grad():
        for name in args.models:
            report(name, cases[name](), args)


if __name__ == "__main__":
    main()
