"""`oasis harm`: head importance by ablation, as a front end of `oasis.heads.head_ablation`.

On every clip, each head is restricted to a local pattern alone, then each layer as a whole, then a random sample of
pairs of heads. Variants are batched by the first layer that changes. `page` shows which statistics predict the error.
"""

import functools
import itertools
import json
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import torch
from einops import einsum
from jaxtyping import Float
from torch import Tensor

from oasis.attention.kernels import attend
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs
from oasis.core import files
from oasis.core.files import tables
from oasis.core.pages.sections import Section
from oasis.core.provenance import code_version
from oasis.core.runs import dist
from oasis.core.runs.result_folders import replacing_results
from oasis.core.runs.store import Store
from oasis.core.runs.timing.results import time_functions
from oasis.core.runs.timing.rounds import StoppingRule
from oasis.data import clips
from oasis.errors import UserError
from oasis.heads import models
from oasis.heads.head_ablation import Batch, HeadAblation, HeadVariant
from oasis.heads.studies.harm import page as harm_page
from oasis.heads.studies.report import Report, StudyRequest
from oasis.routing import Pattern
from oasis.routing.heads import PATTERNS, parse_local_patterns
from oasis.score.devices import torch_threads

STOPPING_RULE = StoppingRule(spread=0.05, seconds=10.0)


@dataclass(frozen=True, kw_only=True)
class HarmRequest(StudyRequest):
    """Which heads to restrict on which clips.

    `pairs` is the number of pairs of heads, drawn with `seed`. Diffusers models read the clean clip if there is one.
    """

    cut: clips.ClipSelection = field(default_factory=lambda: clips.ClipSelection(clips=4))
    patterns: tuple[str, ...] = PATTERNS
    pairs: int = 64
    backend: str = "folded"

    def __post_init__(self) -> None:
        parse_local_patterns(self.patterns)
        if self.pairs < 0 or self.seed < 0:
            raise UserError(f"--pairs is {self.pairs} and --seed is {self.seed}; use integers of at least 0")

    @property
    def ablation(self) -> HeadAblation:
        """The model and the clips."""
        names = ("model", "data", "cut", "device", "backend", "diffusers")
        return HeadAblation(**{name: getattr(self, name) for name in names})


def write_for_report(report: Report) -> None:
    """Write the report section for `oasis study`."""
    run(HarmRequest(**vars(report.request)), report.work / "chunks", report.out / "harm", workers=report.workers)


def run(request: HarmRequest, work: Path, out: Path, *, workers: int = 1, engine: dist.Engine = "local") -> Section:
    """Ablate the heads, and write the report into `out`, with latency.csv for `oasis route --latency`.

    A resumed run reuses the finished jobs in `work`, which only one program may use at a time.
    """
    with files.locked_folder(work):
        grid = write_harm_tables(request, work, out, workers=workers, engine=engine)
        # Cached with the jobs, because it depends on the same settings.
        times = Store(work / "chunks").file("latency.csv", functools.partial(time_patterns, request, grid))
        files.write_text(out / times.name, times.read_text(encoding="utf-8"))
        return harm_page.write_page(out)


def write_harm_tables(
    request: HarmRequest, work: Path, out: Path, *, workers: int = 1, engine: dist.Engine = "local"
) -> Grid:
    """Write heads.csv, harms.csv and changes.csv into `out`, and return the token grid of the clips.

    A resumed run reuses the finished jobs in `work`. Rows are in the order of the request, so interruptions and the
    number of workers do not change a byte.
    """
    ablation = request.ablation
    adapter, loaded_clips = ablation.subject, ablation.load_clips()
    grid = models.common_grid(adapter, [(clip.name, clip.lq) for clip in loaded_clips])
    patterns = parse_local_patterns(request.patterns, adapter.description.text)
    for pattern in patterns:
        if attended_pairs(pattern, grid) == attended_pairs(replace(GLOBAL, text=pattern.text), grid):
            raise UserError(
                f"pattern {pattern.name} covers the whole token grid {grid} (t, h, w) and changes nothing; "
                "use longer clips or a smaller window"
            )
    settings = {
        **ablation.fingerprint(loaded_clips),
        "patterns": [pattern.name for pattern in patterns],
        "pairs": request.pairs,
        "seed": request.seed,
        "backend": request.backend,
    }
    if request.diffusers is not None:  # `oasis frontier` runs the model in the same way
        settings["asked"] = json.loads(json.dumps(asdict(request.diffusers), default=str))
        if not request.diffusers.enlarge:  # recorded only where it is set
            del settings["asked"]["enlarge"]
    store = Store(work / "chunks")
    store.check_settings(settings, code_version.current())
    clip_count, layers = len(loaded_clips), adapter.description.shape[0]
    planned = plan_head_changes(adapter.description.shape, patterns, pairs=request.pairs, seed=request.seed)
    batches = []
    for layer in range(layers):
        variants = [change.variant for change in planned if change.first_layer == layer]
        batches.append(Batch(variants, functools.partial(_output_changes, number=layer, patterns=patterns)))
    results = ablation.execute(batches, clip_count, store, workers=workers, engine=engine)
    settings |= {"grid": [grid.t, grid.h, grid.w]}
    statistics = functools.partial(ablation.head_statistics, loaded_clips, patterns)
    heads_csv = store.record("heads", lambda: {"csv": files.csv_of_dataframe(statistics(), 9)})["csv"]
    changes = [tables.OutputChange(**row) for part in results for row in part["changes"]]
    rows = [_harm_rows(part) for part in results]  # each in the order of `planned`
    harms = [next(rows[clip * layers + change.first_layer]) for clip in range(clip_count) for change in planned]
    with replacing_results(out, "harm") as folder:
        tables.write_rows(folder / "changes.csv", tables.OutputChange, changes, settings)
        files.write_text(folder / "heads.csv", heads_csv)
        tables.write_rows(folder / "harms.csv", tables.Harm, harms, settings)
    return grid


def _harm_rows(record: dict[str, Any]) -> Iterator[tables.Harm]:
    """Yield the rows of harms.csv from the record of one batch."""
    for row in record["rows"]:
        dense, ablated = row.pop("psnr_y_dense"), row.pop("psnr_y")
        yield tables.Harm(**row, psnr_y_loss=None if dense is None else dense - ablated)


@dataclass(frozen=True, kw_only=True)
class HeadChange:
    """Heads (layer, head) that change together, and the new pattern of each."""

    kind: tables.HarmKind
    heads: tuple[tuple[int, int], ...]
    patterns: tuple[Pattern, ...]

    @property
    def first_layer(self) -> int:
        """The first layer that changes."""
        return min(layer for layer, _ in self.heads)

    @property
    def columns(self) -> dict[str, str]:
        """The columns `layers`, `heads` and `patterns` of harms.csv."""
        if self.kind == "layer":
            return {"layers": str(self.first_layer), "heads": tables.ALL_HEADS, "patterns": self.patterns[0].name}
        layers, heads = (",".join(map(str, numbers)) for numbers in zip(*self.heads, strict=True))
        return {"layers": layers, "heads": heads, "patterns": ",".join(pattern.name for pattern in self.patterns)}

    @property
    def variant(self) -> HeadVariant:
        """The variant to execute."""
        return HeadVariant(dict(zip(self.heads, self.patterns, strict=True)), {"kind": self.kind, **self.columns})


def plan_head_changes(
    shape: tuple[int, int], patterns: Sequence[Pattern], *, pairs: int, seed: int
) -> list[HeadChange]:
    """Return the changes to measure: every head, every layer, then `pairs` random pairs of heads, or all of them.

    `shape`: (layers, heads). Half of the pairs lie in one layer, half in two. The two heads of a pair get random
    patterns.
    """
    layers, heads = map(range, shape)
    all_heads = list(itertools.product(layers, heads))
    planned = [
        HeadChange(kind="head", heads=(head,), patterns=(pattern,)) for head in all_heads for pattern in patterns
    ]
    planned += [
        HeadChange(kind="layer", heads=tuple((layer, head) for head in heads), patterns=(pattern,) * len(heads))
        for layer, pattern in itertools.product(layers, patterns)
    ]
    all_pairs = list(itertools.combinations(all_heads, 2))
    within = [(one, other) for one, other in all_pairs if one[0] == other[0]]
    across = [(one, other) for one, other in all_pairs if one[0] != other[0]]
    generator = np.random.default_rng(seed)
    for candidates, count in ((within, pairs - pairs // 2), (across, pairs // 2)):
        options = len(candidates) * len(patterns) ** 2
        for number in sorted(generator.choice(options, size=min(count, options), replace=False)) if options else ():
            pair_index, pattern_index = divmod(int(number), len(patterns) ** 2)
            pair_patterns = tuple(patterns[index] for index in divmod(pattern_index, len(patterns)))
            planned.append(HeadChange(kind="pair", heads=candidates[pair_index], patterns=pair_patterns))
    return planned


def _output_changes(
    dense: models.DenseForward, clip: str, *, number: int, patterns: Sequence[Pattern]
) -> dict[str, Any]:
    return {"changes": [asdict(row) for row in output_changes_of_layer(dense, clip, number, patterns)]}


@torch.inference_mode()
def output_changes_of_layer(
    dense: models.DenseForward, clip: str, number: int, patterns: Sequence[Pattern]
) -> Iterator[tables.OutputChange]:
    """Yield how much each pattern changes the output of each head in a layer, without a whole attention matrix."""
    layer = dense.layer(number)
    stream = _root_mean_square(layer.tokens)
    for pattern in patterns:
        difference = (layer.output - layer.output_under(pattern))[:, :, pattern.text :]
        for head, columns in enumerate(layer.columns):
            residual_change = einsum(difference[:, head], columns, "b n d, c d -> b n c") * layer.gate
            yield tables.OutputChange(
                clip=clip,
                layer=number,
                head=head,
                pattern=pattern.name,
                out_change=_root_mean_square(difference[:, head]),
                write_change=_root_mean_square(residual_change) / stream,
            )


def _root_mean_square(vectors: Float[Tensor, "b n c"]) -> float:
    """Return the root of the mean squared length of tokens."""
    return float(vectors.double().square().sum(dim=-1).mean().sqrt())


@torch_threads(1)
def time_patterns(request: HarmRequest, grid: Grid, path: Path) -> None:
    """Time the attention of one layer under each pattern of a run, at a token grid, and write timing rows.

    Inputs are random, which does not change the time. A row times a whole layer; `heads` in the fingerprint is its
    number of heads.
    """
    description = request.ablation.subject.description
    heads = description.shape[1]
    generator = torch.Generator().manual_seed(0)
    shape = (1, heads, description.text + grid.tokens, description.head_dim)
    q, k, v = (torch.randn(shape, generator=generator).to(request.device) for _ in range(3))
    local = sorted(parse_local_patterns(request.patterns, description.text), key=lambda pattern: pattern.name)
    calls = {
        pattern.name: functools.partial(attend, q, k, v, (pattern,) * heads, grid, backend=request.backend)
        for pattern in (replace(GLOBAL, text=description.text), *local)
    }
    timings = time_functions(
        calls, STOPPING_RULE, request.device, what="attention", case=str(grid), backend=request.backend, frames=0
    )
    timings.about = {"heads": heads, "head_dim": description.head_dim}
    timings.write(path)
