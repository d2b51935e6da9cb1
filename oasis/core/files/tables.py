"""Result tables: dataclass rows as CSV, with their provenance (the fingerprint) as JSON in the last column.

Every kind of row that several parts of the project read is defined here.
"""

import json
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path
from types import NoneType
from typing import Any, Literal, TypeVar, cast, get_args, get_origin, get_type_hints

from oasis.core import files
from oasis.core.files import cells, records
from oasis.core.files.records import TextTable
from oasis.errors import UserError, prefixed

FORMAT = 1
Row = TypeVar("Row")
Status = Literal["ok", "failed", "unavailable"]
What = Literal["attention", "model", "pipeline", "decoder"]
Cache = Literal["warm", "cold"]
CostKind = Literal["dense", "useful", "executed"]
Study = Literal["routing", "schedule"]
HarmKind = Literal["head", "pair", "layer"]
_SHARE, _POSITIVE = (1e-12, 1), (1e-12, 1e12)
ALL_HEADS = "all"  # stands for all heads of a layer in the rows of `Harm`
# Statistics whose sums over heads are columns of `ExecutedRouting`; the last is each head's importance by ablation.
TOTALS = ("kl_mean", "kl_rel", "out_err", "write_change", "latent_mse")


def write_rows(path: Path, row_type: type[Row], rows: Iterable[Row], fingerprint: Mapping[str, Any]) -> None:
    """Write rows of a dataclass with their fingerprint, as `cells.csv_of_rows` does, atomically.

    Fields are texts, numbers or None. Equal rows give equal bytes.
    """
    columns = [field.name for field in fields(row_type)]  # type: ignore[arg-type]
    texts = ([getattr(row, name) for name in columns] for row in rows)
    kind = getattr(row_type, "KIND", None)
    header = {"format": FORMAT, "kind": kind} if kind else {"format": FORMAT}
    files.write_text(path, cells.csv_of_rows(columns, texts, {**header, **fingerprint}))


def read_rows(path: Path, row_type: type[Row]) -> tuple[list[Row], dict[str, Any]]:
    """Return the rows of a table and its fingerprint, which is empty for user-written tables (types without a KIND).

    Raises:
        UserError: If a line or field is invalid.
    """
    fingerprint, table = read_texts(path, row_type)
    return parse_rows(path, row_type, table), fingerprint


def parse_rows(path: Path, row_type: type[Row], table: TextTable) -> list[Row]:
    """Return the rows that `read_texts` found in a file; errors as in `read_rows`."""
    parsers = {name: _cell_parser(name, hint) for name, hint in get_type_hints(row_type).items()}
    rows = []
    for line, texts in zip(table.lines, table.rows, strict=True):
        with prefixed(f"{path}, line {line}"):
            values = {name: parse(text) for (name, parse), text in zip(parsers.items(), texts, strict=True)}
            rows.append(row_type(**values))
    return rows


def align_columns(rows: Iterable[Sequence[str]], *, right: bool = False) -> list[str]:
    """Format rows as aligned columns. With `right`, all columns but the first are right-aligned."""
    table = list(rows)
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    justify = str.rjust if right else str.ljust
    lines = []
    for first, *others in table:
        cells = map(justify, others, widths[1:])
        lines.append("  ".join([first.ljust(widths[0]), *cells]).rstrip())
    return lines


def read_texts(path: Path, row_type: type) -> tuple[dict[str, Any], TextTable]:
    """Return a table's fingerprint and its unparsed rows. Raises UserError if it is another kind of table."""
    hints = get_type_hints(row_type)
    numbers = {name: not {int, float}.isdisjoint(get_args(hint) or (hint,)) for name, hint in hints.items()}
    table = records.read_csv_texts(path, numbers)
    if table.header != list(numbers):
        raise UserError(f"{path} has the columns {', '.join(table.header)}; expected {', '.join(numbers)}")
    if not hasattr(row_type, "KIND"):
        return {}, table
    if not table.fingerprint:
        problem = f"the column {cells.FINGERPRINT!r} is missing or empty"
        raise UserError(f"{path}: {problem}; OASIS tables record their provenance there, so use the original file")
    try:
        fingerprint = dict(json.JSONDecoder().raw_decode(table.fingerprint)[0])
    except (ValueError, TypeError) as error:
        reason = "its fingerprint, the JSON in the last column, is corrupted"
        raise UserError(f"{path}: {reason}; use the original file") from error
    if row_type is Score and fingerprint.get("kind") == Estimate.KIND:
        advice = "run `oasis bench` without --sample and --budget, and pass a file of results/measured"
        raise UserError(f"{path} has estimates from a sample, which cannot stand for scores; {advice}")
    if (fingerprint.get("format"), fingerprint.get("kind")) != (FORMAT, row_type.KIND):
        raise UserError(f"{path} is not a table of {row_type.KIND or 'scores'} in format {FORMAT}")
    return fingerprint, table


def _cell_parser(name: str, hint: Any) -> Callable[[str], Any]:
    """Return a parser for the cells of a column. Its errors name the column, the value and what is allowed."""
    types = get_args(hint) or (hint,)
    parse: Callable[[str], Any]
    if get_origin(hint) is Literal:
        parse, allowed = partial(_parse_choice, types), ", ".join(types)
    else:
        parse, allowed = next(parser for kind, parser in _PARSERS.items() if kind in types)
    texts_of_none = ("", "NA") if NoneType in types else ()  # the second as R writes it

    def parse_cell(text: str) -> Any:
        try:
            return None if text in texts_of_none else parse(text)
        except ValueError:
            raise UserError(f"{name} is {text!r}; allowed: {allowed}") from None

    return parse_cell


def _parse_choice(choices: Sequence[str], text: str) -> str:
    if text.strip() not in choices:
        raise UserError(text)
    return text.strip()


def _parse_boolean(text: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise UserError(text)
    return text.lower() == "true"


def _parse_number(text: str) -> float:
    if math.isnan(number := float(text)):
        raise UserError(text)
    return number


_PARSERS: dict[type, tuple[Callable[..., Any], str]] = {
    str: (str, "a string"),
    bool: (_parse_boolean, "true, false"),
    int: (records.parse_integer, "an integer"),
    float: (_parse_number, "a number"),
}


def _check_limits(row: Any, **limits: tuple[float, float]) -> None:
    for name, (low, high) in limits.items():
        if not low <= (value := getattr(row, name)) <= high:
            raise UserError(f"{name} is {value}; allowed: {low:g} to {high:g}")


@dataclass(frozen=True, kw_only=True)
class Score:
    """The value of one metric on one clip, or the reason why there is none.

    Attributes:
        version: The version of the metric's definition.
        frames: The number of scored frames (or pairs), or 0 for metrics of the whole clip.
        align: The alignment policy that was applied, or "none".
        output_sha256: The hash of the decoded output, or "" if there is none.
        reference_sha256: The same for the ground truth.
    """

    KIND = cast(str | None, None)

    method: str
    dataset: str
    clip: str
    measure: str
    version: int
    status: Status
    value: float | None
    frames: int
    align: str
    output_sha256: str
    reference_sha256: str
    reason: str

    def __post_init__(self) -> None:
        if (self.status == "ok") != (self.value is not None):
            allowed = "a row must have a value exactly if its status is 'ok'"
            raise UserError(f"status is {self.status!r} with the value {self.value}; {allowed}")


@dataclass(frozen=True, kw_only=True)
class Estimate(Score):
    """A `Score` from a random sample of a clip's frames. No reader of scores accepts it.

    Attributes:
        population: How many frames or pairs the clip has, or 1 for a metric of the whole clip.
        sample: The scores by frame, such as "12=5.25 71=5.5". A pair has the number of its first frame.
    """

    KIND = "estimates"

    population: int
    sample: str

    def __post_init__(self) -> None:
        super().__post_init__()
        try:
            is_valid = self.status != "ok" or 0 < len(self.parse_sample(self.sample)) <= self.population
        except ValueError:
            is_valid = False
        if not is_valid:
            raise UserError(f"sample is {self.sample!r:.80}; allowed: 1 to {self.population} times FRAME=SCORE")

    @staticmethod
    def format_sample(values: Mapping[int, float]) -> str:
        """Return the text of `sample`."""
        return " ".join(f"{frame}={float(value)}" for frame, value in values.items())

    @staticmethod
    def parse_sample(text: str) -> dict[int, float]:
        """Return the scores of `sample` by frame."""
        return {int(frame): _parse_number(value) for frame, value in (word.split("=") for word in text.split())}


@dataclass(frozen=True, kw_only=True)
class Timing:
    """One timing.

    `subject`: a method (by its name in scores), a routing or a kernel. `case`: "TxHxW", frames, rows and columns of the
    LQ clip, of tokens if `what` is attention, or of latents if it is decoder. `phase`: "total" or a part of it. `p20`,
    `p50`, `p80`: quantiles over `rounds` in seconds. `ratio`: median over rounds of its time divided by that of the
    subject `baseline` in the same round, case and phase. `peak_mib`: peak memory, None if it was not measured.
    `frames`: output frames of one run, 0 for attention.
    """

    KIND = "timings"

    subject: str
    what: What
    phase: str
    case: str
    backend: str
    dtype: str
    device: Literal["cpu", "cuda"]
    cache: Cache
    p20: float
    p50: float
    p80: float
    ratio: float
    baseline: str
    rounds: int
    peak_mib: float | None
    frames: int

    def __post_init__(self) -> None:
        if not 0 < self.p20 <= self.p50 <= self.p80 < float("inf"):
            allowed = "they must be positive, finite and in ascending order"
            raise UserError(f"p20, p50, p80 are {self.p20}, {self.p50}, {self.p80}; {allowed}")
        _check_limits(self, rounds=(1, math.inf), frames=(0, math.inf), ratio=_POSITIVE)


@dataclass(frozen=True, kw_only=True)
class Cost:
    """One count of FLOPs (2 per multiply-add), parameters and bytes.

    `subject`: a method, or a preset with its routing. `case`: "TxHxW", frames, rows and columns of the LQ clip.
    `phase`: "total" or a part of the network; `part` of it, "" for all of it; `layer`, -1 for all of them. `kind`:
    "dense" as if every token saw every token, "useful" inside the masks, "executed" what the backend multiplies,
    padding included; "fvcore" what that package counts of a whole network, which has no bytes.
    """

    KIND = "costs"

    subject: str
    case: str
    phase: str
    part: str
    layer: int
    kind: Literal["dense", "useful", "executed", "fvcore"]
    flops: int
    parameters: int
    weight_bytes: int
    activation_bytes: int


@dataclass(frozen=True, kw_only=True)
class Routing:
    """One routing of one model, with its quality by one metric.

    `rule`: as `oasis route --rule` reads it. `control`: 1 for a routing that only serves for comparison, else 0.
    `heads`: how many have each pattern, such as "G=12,F=20,W=32". `attention_flops_ratio`: self-attention FLOPs as a
    share of dense. `kl_total`: nats, summed over heads. `seconds_ratio`: the whole network's time as a share of dense,
    the median over rounds of one run. `quality`, `quality_dense`: means of `measure` over `clips` clips.
    """

    KIND = "routings"

    model: str
    rule: str
    control: int
    heads: str
    attention_flops_ratio: float
    kl_total: float
    seconds_ratio: float
    measure: str
    quality: float
    quality_dense: float
    clips: int

    def __post_init__(self) -> None:
        _check_limits(self, control=(0, 1), attention_flops_ratio=_SHARE, seconds_ratio=_POSITIVE)
        _check_limits(self, kl_total=(0, math.inf), clips=(1, math.inf))


@dataclass(frozen=True, kw_only=True)
class Fidelity:
    """The fidelity of a routed model's output to that of the dense model, on one clip.

    `arm`: how the heads were chosen, such as "chosen by KL". `control`: 1 if it only serves for comparison, else 0.
    `seed`: of a random one. `attention_flops_ratio`: self-attention FLOPs as a share of dense. `heads`: how many have
    each pattern. `psnr_to_dense`: in dB, infinite for equal clips. `psnr_y` and `psnr_y_dense`: psnr@y to the ground
    truth.
    """

    KIND = "fidelity"

    model: str
    arm: str
    control: int
    seed: int | None
    attention_flops_ratio: float
    heads: str
    clip: str
    psnr_to_dense: float
    psnr_y: float
    psnr_y_dense: float

    def __post_init__(self) -> None:
        _check_limits(self, control=(0, 1), attention_flops_ratio=_SHARE)


@dataclass(frozen=True, kw_only=True)
class Ablation:
    """One arm of a study on one clip, by one metric.

    `rule`: as `oasis route --rule` reads it, or the name of a schedule. `control`: 1 for an arm that only serves for
    comparison, else 0. `seed` and `steps`: of the training, None and 0 before any. `lq`: the degradation of the clip.
    `attention_flops_ratio`: self-attention FLOPs as a share of dense. `kl_total`: nats, summed over heads, of the very
    weights that were scored; None for arms that were scored while they learned. `seconds_ratio`: the whole network's
    time as a share of dense, the median over rounds of one run; None if all arms run the same network.
    """

    KIND = "ablations"

    study: str
    model: str
    arm: str
    rule: str
    control: int
    seed: int | None
    steps: int
    attention_flops_ratio: float
    kl_total: float | None
    seconds_ratio: float | None
    lq: str
    clip: str
    measure: str
    value: float

    def __post_init__(self) -> None:
        _check_limits(self, control=(0, 1), attention_flops_ratio=_SHARE)
        if self.kl_total is not None:
            _check_limits(self, kl_total=(0, math.inf))
        if (self.seed is None) != (self.steps == 0):
            allowed = "a row must have a seed exactly if steps is not 0"
            raise UserError(f"seed is {self.seed} after {self.steps} steps; {allowed}")


@dataclass(frozen=True, kw_only=True)
class Harm:
    """The effect of changing the patterns of some heads of the dense network, on one clip.

    `layers`, `heads`, `patterns`: one entry for each changed head, such as "3,5", "1,7", "frame,window-8x8"; for a
    whole layer "3", "all", "frame". `latent_mse`: mean squared difference to the dense latents; `latent_mse_rel`: the
    same over their variance. `pixel_mse`: mean squared difference of the upscaled clips in [0, 1], before rounding to 8
    bits. `psnr_to_dense`: PSNR between them in dB, infinite if they are equal. `psnr_y_loss`: loss of psnr@y to the
    ground truth in dB, None without one.
    """

    KIND = "harms"

    clip: str
    kind: HarmKind
    layers: str
    heads: str
    patterns: str
    latent_mse: float
    latent_mse_rel: float
    pixel_mse: float
    psnr_to_dense: float
    psnr_y_loss: float | None

    def __post_init__(self) -> None:
        _check_limits(self, **dict.fromkeys(("latent_mse", "latent_mse_rel", "pixel_mse"), (0, math.inf)))
        counts = {len(text.split(",")) for text in (self.layers, self.heads, self.patterns)}
        if counts != {2 if self.kind == "pair" else 1}:
            raise UserError(
                f"a {self.kind} has layers {self.layers}, heads {self.heads}, patterns {self.patterns}; expected two "
                "of each for a pair, otherwise one"
            )


@dataclass(frozen=True, kw_only=True)
class OutputChange:
    """The effect of a pattern on the output of one head of the dense network, within its layer, on one clip.

    With m the attention mass inside the pattern, a head's output is m o_S + (1 - m) o_out. The pattern leaves o_S
    alone, so it changes the output by exactly (1 - m) (o_out - o_S). `out_change`: root of the mean squared length of
    that vector over queries. `write_change`: the same after the layer's output projection and gate, relative to the
    root mean square of the tokens to which it is added.
    """

    KIND = "changes"

    clip: str
    layer: int
    head: int
    pattern: str
    out_change: float
    write_change: float

    def __post_init__(self) -> None:
        _check_limits(self, out_change=(0, math.inf), write_change=(0, math.inf))


@dataclass(frozen=True, kw_only=True)
class ExecutedRouting:
    """One routing, run on one clip.

    `arm`: how it was chosen. `control`: 1 if it only serves for comparison. `seed`: of a random one. `ratio`: the step
    of the ladder that it keeps to, None for a uniform pattern. `attention_flops_ratio`: its cost. `heads`: how many
    have each pattern. `*_total`: sums of per-head statistics and importances. The other columns are as in `Harm`;
    `psnr_y` and `psnr_y_dense` in dB, None without a ground truth.
    """

    KIND = "frontier"

    arm: str
    control: int
    seed: int | None
    ratio: float | None
    attention_flops_ratio: float
    heads: str
    layers: str
    kl_mean_total: float
    kl_rel_total: float
    out_err_total: float
    write_change_total: float
    latent_mse_total: float
    clip: str
    latent_mse: float
    latent_mse_rel: float
    pixel_mse: float
    psnr_to_dense: float
    psnr_y: float | None
    psnr_y_dense: float | None

    def __post_init__(self) -> None:
        _check_limits(self, control=(0, 1), attention_flops_ratio=_SHARE)
