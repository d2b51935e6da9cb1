"""Measure, per head, the attention mass that a key selection preserves and the density that the head needs."""

import itertools
import math
import warnings
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import pandas as pd
import torch
import torch.nn.functional as F
from jaxtyping import Bool, Float, Int
from torch import Tensor

from oasis.attention.positions.tokens import Tokens
from oasis.core import files
from oasis.core.runs.result_folders import replacing_results
from oasis.errors import UserError
from oasis.extras.recall import budgets, kernels
from oasis.extras.recall.blocks import Blocks, partition_into_blocks
from oasis.extras.recall.choices import ESTIMATES, Choice, grid_tokens, parse_choice, unmasked_blocks, unmasked_scores
from oasis.extras.recall.functions import UserFunction
from oasis.extras.recall.saved_tensors import Layout, read_calls
from oasis.extras.recall.summary import Summary, summary_without_page
from oasis.heads import AttentionCall
from oasis.heads.models import load
from oasis.networks.pipelines.loading import DiffusersOptions

if TYPE_CHECKING:
    from oasis.data.clips import ClipSelection

PAIRS = 2**26
"""Maximum number of query-key pairs measured per head; longer sequences use a sample of the queries."""
MIN_BLOCKS = 4
"""Minimum number of query blocks to measure."""
PAIRS_AT_ONCE = 2**23
"""Query-key pairs held in memory at once (a few copies of 32 MB); a single head may exceed this."""
ENGINE_ESTIMATES = ("mean", "subblocks")
"""The block scoring methods that engines use; the required density is measured for each."""


@dataclass(frozen=True, kw_only=True)
class RecallRequest:
    """A request to measure a key `choice` (see `choices.ALLOWED`) on saved attention inputs or on a model.

    `paths` has one file or folder of queries, keys and values per clip; see `read_calls` for `tokens` and `layout`.
    Without paths, `model` is run on the clips of `data`. `blocks` is the kernel's block size: one length, query and key
    lengths, or the frames, height and width of a cube. `share` is the attention mass that a budget must retain per
    head. `run_steps` is the number of denoising updates to export budgets for, by default the number measured. `kernel`
    is the MODULE:NAME of a function to evaluate too, with the signature of `scaled_dot_product_attention`.
    """

    choice: str
    paths: tuple[Path, ...] = ()
    tokens: Tokens | None = None
    layout: Layout = "hnd"
    model: str = "tiny"
    data: str = "builtin-test"
    cut: "ClipSelection | None" = None
    blocks: tuple[int, ...] = (64,)
    share: float = 0.9
    run_steps: int | None = None
    device: str = "cpu"
    diffusers: DiffusersOptions | None = None
    command: str = ""
    kernel: str | None = None


class RecallTable:
    """Collects the rows of recall.csv from saved attention calls or, via `heads.watch`, from a running model.

    See `RecallRequest` for the arguments; `kernel` may also be a callable. Set `clip` to name the next input. In a
    padded batch of texts, each text counts as a clip.
    """

    layers = 1  # a minimum; see `heads.Observer`
    whole_layers = True

    def __init__(
        self,
        choice: str,
        blocks: Sequence[int] = (64,),
        share: float = 0.9,
        run_steps: int | None = None,
        kernel: str | Callable[..., Any] | None = None,
    ) -> None:
        self.choose = parse_choice(choice)
        self.record: dict[str, Any] = {"choice": choice, "trained": True}
        self.kernel = None if kernel is None else UserFunction.named("kernel", kernel, kernels.ALLOWED)
        if self.kernel:
            self.record["kernel"] = self.kernel.name
        self.blocks = blocks
        self.share = share
        self.run_steps = run_steps
        self.clip = "clip"
        self.rows: list[dict[str, Any]] = []
        self.first_steps: dict[str, int] = {}  # per clip, since a watched model's step count is not reset

    def __call__(self, call: AttentionCall) -> None:
        """Add a row for each head, ignoring cross-attention and channel attention."""
        if call.layer is None:
            return
        if call.cache or call.rest:
            what = "calls with cached keys" if call.cache else "windows that are smaller than the largest"
            warnings.warn(f"a RecallTable leaves out {what}; a HeadTable measures them", stacklevel=1)
        if call.cache:
            return
        first = self.first_steps.setdefault(self.clip, call.step)
        for clip, part in call.texts(self.clip):
            rows = measure_call(part, self.choose, self.blocks, self.share, self.kernel)
            self.rows += [{"clip": clip, **row, "step": row["step"] - first} for row in rows]

    def save(self, folder: Path | str) -> Summary:
        """Write recall.csv, index.html and the files in `budgets.ENGINES` to a folder, and return a summary.

        Results of an earlier run are moved to a subfolder replaced-N. Raises `UserError` if no self-attention was
        recorded, or if the folder holds results of another command.
        """
        if not self.rows:
            raise UserError(
                "no self-attention was recorded, so there is nothing to write; run the model inside the watch() "
                "block first"
            )
        rows = pd.DataFrame(self.rows).sort_values(["clip", "step", "layer", "head"], ignore_index=True)
        with replacing_results(Path(folder), "recall", *budgets.ENGINES) as temporary:
            files.write_csv(temporary / "recall.csv", rows, 5)
            budgets.write_budgets(temporary, rows, self.blocks, self.run_steps)
            if not all(map(find_spec, ("matplotlib", "scipy"))):  # the light package
                return summary_without_page(rows, self.record)
            from oasis.extras.recall import page

            return page.write_page(temporary, rows, self.record, self.share)


def measure(request: RecallRequest, out: Path) -> Summary:
    """Write recall.csv, the budgets and the page to `out`, and return the summary for the terminal."""
    table = RecallTable(request.choice, request.blocks, request.share, request.run_steps, request.kernel)
    table.record["command"] = request.command
    for path in request.paths:
        table.clip = str(path)
        table.first_steps[table.clip] = 0  # keep the step numbers given in the files
        for call in read_calls(path, request.tokens, request.layout, request.device):
            table(call)
    if not request.paths:
        from oasis.data import clips  # imported lazily: saved attention inputs do not need PyAV

        selection = request.cut or clips.ClipSelection()
        adapter = load(request.model, options=request.diffusers, device=request.device)
        description = adapter.description
        table.record |= {"trained": description.trained, "model": description.name}
        selected = clips.load_selected_clips(
            request.data, selection, clean=description.clean, enlarge=description.enlarge
        )
        for clip in selected:
            table.clip = clip.name
            with torch.inference_mode():
                adapter.run(clip.lq, table)
    return table.save(out)


@torch.inference_mode()
def measure_call(
    call: AttentionCall, choose: Choice, size: Sequence[int], share: float, kernel: UserFunction | None = None
) -> Iterator[dict[str, Any]]:
    """Yield one row per head, averaged over queries; long sequences use a sample of the query blocks.

    `kept` is the fraction of the attention mass on grid tokens that the choice retains; `best` and `nearest` are the
    same for as many of the best and of the nearest blocks. `density` is the fraction of blocks that a kernel computes,
    which is also the mass that random blocks retain. `error` is the relative error of the head's output.

    `needed` is the lowest density at which the best blocks retain `share`, and `needed_ESTIMATE` is the same for blocks
    ranked by an estimate. `window` is the smallest window of cubes that retains `share`. `on_KIND` is the mass on
    tokens outside the grid, which are never skipped. Blocks that the model itself masks, as in causal attention, are
    not counted.

    With a `kernel`, rows also have the values of `kernels.errors` and `kernel_mismatch`, the kernel's error against
    exact attention to the chosen keys.
    """
    if not all(bool(torch.isfinite(x).all()) for x in (call.query, call.key, call.value)):
        raise UserError(
            f"{call.module}: the queries, keys or values contain NaN or infinity; check the input, or run the model "
            "in float32"
        )
    where = grid_tokens(call)
    count = where.stop - where.start
    grid = None if call.tokens is None else call.tokens.grid
    blocks = partition_into_blocks(size, count, grid, call.query.device)
    output = None if kernel is None else kernels.run(kernel, call)
    chosen = _spread_blocks(blocks, call.key.shape[2], with_last=kernel is not None)
    means, measured = _mean_over_queries(call, choose, blocks, chosen, output)
    length = means.pop("length").clamp(min=torch.finfo(torch.float64).tiny)
    means["error"] = (means["error"] / length).sqrt()
    for name in ("needed", *(f"needed_{estimate}" for estimate in ENGINE_ESTIMATES)):
        too_few = (means[name] < share - 1e-5).sum(dim=-1)
        means[name] = (too_few + 1).clamp(max=blocks.count).double() / blocks.count
    if output is not None:
        longer = torch.maximum(length, means.pop("sparse_length"))  # rounding grows with the output
        means["kernel_mismatch"] = (means["kernel_mismatch"] / longer).sqrt()
        means |= kernels.errors(call, output)
    windows = means.pop("windows", None)
    for head in range(call.query.shape[1]):
        row = {name: float(values[head]) for name, values in means.items()}
        window = {} if windows is None else {"window": _smallest_window(windows[head], blocks.shape, share)}
        key = {"step": call.step, "layer": call.layer, "head": head, "module": call.module}
        yield {**key, "tokens": count, "queries": measured, **row, **window, "blocks": blocks.count}


def _spread_blocks(blocks: Blocks, keys: int, with_last: bool) -> list[int]:
    """Return evenly spaced query blocks to measure. `with_last` includes the last, where kernels tend to fail."""
    count = blocks.queries.count
    size = int(blocks.queries.of_token.bincount().max())
    number = min(count, max(MIN_BLOCKS, PAIRS // (keys * size)))
    chosen = [int((index + 0.5) * count / number) for index in range(number)]
    return [*chosen[:-1], count - 1] if with_last else chosen


class _QueryBlock(NamedTuple):
    """A query block, with the keys that the choice leaves visible and each estimate's key block scores."""

    number: int
    tokens: Int[Tensor, "r"]
    visible: Bool[Tensor, "#b #heads #r n"]
    scores: Mapping[str, Float[Tensor, "b heads blocks"]]


def _mean_over_queries(
    call: AttentionCall, choose: Choice, blocks: Blocks, chosen: Sequence[int], output: Tensor | None
) -> tuple[dict[str, Tensor], int]:
    """Average `_measure_block` over the chosen query blocks; also return the number of queries."""
    estimates = {name: unmasked_scores(ESTIMATES[name][0], call, blocks, chosen) for name in ENGINE_ESTIMATES}
    sums: dict[str, Any] = defaultdict(float)
    measured = 0
    for index, (number, visible) in enumerate(zip(chosen, choose(call, blocks, chosen), strict=True)):
        scores = {name: scores[:, :, index] for name, scores in estimates.items()}
        block = _QueryBlock(number, blocks.queries.tokens(number), visible, scores)
        at_once = max(1, PAIRS_AT_ONCE // (len(call.key) * len(block.tokens) * call.key.shape[2]))
        parts = [
            _measure_block(call, slice(head, head + at_once), block, blocks, output)
            for head in range(0, call.query.shape[1], at_once)
        ]
        for name in parts[0]:
            sums[name] += torch.cat([part[name] for part in parts]).double().cpu() * len(block.tokens)
        measured += len(block.tokens)
    return {name: total / measured for name, total in sums.items()}, measured


def _measure_block(
    call: AttentionCall, heads: slice, block: _QueryBlock, blocks: Blocks, output: Tensor | None
) -> dict[str, Float[Tensor, "heads ..."]]:
    """Compute the values of `measure_call` for one query block, averaged over the batch.

    Errors are still squared, and `needed` holds the retained mass at every density. `output` is the kernel's output.
    """
    where = grid_tokens(call)
    attention = call.scores(block.tokens + where.start, heads).softmax(dim=-1)
    value = call.value[:, heads].to(attention)
    dense = attention @ value
    numbers: dict[str, Tensor] = {}
    if call.tokens is not None:
        others = {kind: part for kind, part in call.tokens.slices.items() if part != where}
        numbers = {f"on_{kind}": attention[..., part].sum(-1).mean(-1) for kind, part in others.items()}
    weights = 1 / (len(block.tokens) * attention[..., where].sum(dim=-1, keepdim=True))
    of_blocks = blocks.sums((weights.mT @ attention[..., where])[:, :, 0])
    visible = block.visible if block.visible.shape[1] == 1 else block.visible[:, heads]
    masked = attention.clone()
    masked[..., where] *= visible
    sparse = (masked @ value / masked.sum(dim=-1, keepdim=True)).nan_to_num(0)  # no keys, no output
    unmasked = unmasked_blocks(call, blocks, block.number)
    executed = ((blocks.sums(visible.any(dim=2).float()) > 0) & unmasked).sum(-1).expand(of_blocks.shape[:2])
    best = of_blocks.sort(dim=-1, descending=True).values.cumsum(-1)
    distances = blocks.distances(block.number).masked_fill(~unmasked, torch.inf)
    nearest = of_blocks[..., distances.argsort(stable=True)].cumsum(-1)
    # Index by fraction of unmasked blocks, so that query blocks with few and many visible keys can be averaged.
    last = -(-torch.arange(1, blocks.count + 1, device=best.device) * unmasked.sum() // blocks.count) - 1
    numbers |= {
        "kept": (weights * masked[..., where].sum(dim=-1, keepdim=True)).sum(dim=(-2, -1)),
        "best": _sum_of_first(best, executed),
        "nearest": _sum_of_first(nearest, executed),
        "density": executed / unmasked.sum(),
        "error": _mean_square(sparse - dense),
        "length": _mean_square(dense),
        "needed": best[..., last],
    }
    for name, scores in block.scores.items():
        order = scores[:, heads].argsort(dim=-1, descending=True)
        numbers[f"needed_{name}"] = of_blocks.gather(-1, order).cumsum(-1)[..., last]
    if output is not None:
        numbers["kernel_mismatch"] = _mean_square(output[:, heads][:, :, block.tokens + where.start] - sparse)
        numbers["sparse_length"] = _mean_square(sparse)
    if len(blocks.shape) == 3:
        numbers["windows"] = _mass_in_windows(of_blocks, blocks, block.number)
    return {name: values.mean(dim=0) for name, values in numbers.items()}


def _mean_square(vectors: Float[Tensor, "b heads r d"]) -> Float[Tensor, "b heads"]:
    return vectors.double().square().mean(dim=(-2, -1))


def _sum_of_first(sums: Float[Tensor, "b heads blocks"], count: Int[Tensor, "b heads"]) -> Float[Tensor, "b heads"]:
    return F.pad(sums, (1, 0)).gather(-1, count[..., None])[..., 0]


def window_sizes(count: int) -> list[int]:
    """Return the allowed window sizes along an axis: odd numbers of cubes, or the whole axis."""
    return sorted({*range(1, count, 2), count})


def _mass_in_windows(
    of_blocks: Float[Tensor, "b heads blocks"], blocks: Blocks, block: int
) -> Float[Tensor, "b heads t h w"]:
    """Return the attention mass in windows of every size around a cube; windows shift inwards at borders."""
    inside = []
    for count, position in zip(blocks.shape, torch.unravel_index(torch.tensor(block), blocks.shape), strict=True):
        centres = [min(max(int(position), size // 2), max(count - 1 - size // 2, 0)) for size in window_sizes(count)]
        distance = (torch.arange(count) - torch.tensor(centres)[:, None]).abs()
        inside.append((distance <= torch.tensor(window_sizes(count))[:, None] // 2).to(of_blocks))
    return torch.einsum("bhxyz,ix,jy,kz->bhijk", of_blocks.unflatten(-1, blocks.shape), *inside)


def _smallest_window(mass: Float[Tensor, "t h w"], shape: Sequence[int], share: float) -> str:
    """Return the window of the fewest cubes that holds this share of the attention, such as `1x3x3`."""
    sizes = itertools.product(*(window_sizes(count) for count in shape))
    enough = [size for size, held in zip(sizes, mass.flatten().tolist(), strict=True) if held >= share - 1e-5]
    return "x".join(map(str, min(enough, key=math.prod, default=tuple(shape))))
