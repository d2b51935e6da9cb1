"""The registry of metrics and of profiles (named groups of metrics), which are defined in this folder's YAML files."""

import dataclasses
import difflib
import math
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal, NamedTuple

from oasis.core.files import records
from oasis.errors import UserError

Better = Literal["higher", "lower", "zero", "one"]
Needs = Literal["reference", "nothing", "true flow", "input"]
IN_MEMORY = "unknown-"
"""Starts the version of a custom metric in memory, which may have changed in any way."""


@dataclass(frozen=True, kw_only=True)
class Example:
    """The value that a metric's official code gives for a known input; ours may differ by `within`.

    The input is the file at `address`, whose hash is `sha256`, or `metrics.groups.example_frames` if there is no
    address.
    """

    value: float
    within: float = 1e-4
    address: str = ""
    sha256: str = ""
    source: str


@dataclass(frozen=True, kw_only=True)
class Agreement:
    """How often a metric agrees with human preference, with a 95 % confidence interval over source videos.

    Most pairs include a poor upscaler; `among_good` counts the agreements among the `HUMAN_STUDY["pairs_of_good"]`
    pairs of two good ones. `of` names the measured variant if its definition differs from ours.
    benchmarks/studies/agree_with_people.py computes the numbers.
    """

    share: float
    low: float
    high: float
    among_good: int | None = None
    of: str = ""

    def __str__(self) -> str:
        """Return "81 % (64 to 90)"."""
        return f"{100 * self.share:.0f} % ({100 * self.low:.0f} to {100 * self.high:.0f})"

    @property
    def count_among_good(self) -> str:
        """Return "24 of 46"."""
        return f"{'?' if self.among_good is None else self.among_good} of {HUMAN_STUDY['pairs_of_good']}"

    @property
    def sentence(self) -> str:
        """The agreement as a clause whose subject is the metric."""
        of = f"; measured with {self.of}" if self.of else ""
        return (
            f"agrees with viewers in {self} of {HUMAN_STUDY['pairs']} pairs of upscaled videos, most of which "
            f"include a poor upscaler, and in {self.count_among_good} pairs of two good ones; guessing gets half{of}"
        )


@dataclass(frozen=True, kw_only=True)
class Metric:
    """A metric under one protocol. None means unknown.

    Attributes:
        label: The name that papers give it.
        variant: What tells it from the other protocols with that label.
        place: Its priority for sorting the methods of a leaderboard, the lowest first.
        better: The direction of good values. "zero" and "one" mean the closer the better.
        needs: What the output is compared with. "input" is the low-quality clip.
        source: Where the protocol comes from.
        licence: The licence of the code and weights that it uses.
        weights: Names in `weights.WEIGHTS`.
        version: Incremented whenever the same input would give a different value.
        example: A value of the official code with the published weights.
        bounds: The lowest and highest possible value.
        most: The cap on a single frame's value in a clip's mean.
        margin: The default equivalence margin for means over clips.
        spread: The standard deviation over clips of the difference between two fast variants.
        smallest: The minimum frame height and width, in pixels.
        module: Its module in `oasis.score.metrics`, if that is not named after the family.
        single_frames: Whether frames are scored independently, so that some may be skipped.
        rounds: Whether it is defined on 8-bit levels, so that frames of more bits are rounded.
        cpu_only: Whether it runs on the CPU also beside a GPU, because its program or its rounding is part of it.
    """

    name: str
    label: str = ""
    variant: str = ""
    place: int | None = None
    unit: str = ""
    better: Better
    needs: Needs
    what: str
    source: str
    licence: str = "Apache-2.0"
    weights: Sequence[str] = ()
    digits: int = 4
    version: int = 1
    example: Example | None = None
    bounds: Sequence[float] = (-math.inf, math.inf)
    most: float = math.inf
    margin: float | None = None
    spread: float | None = None
    smallest: int = 1
    module: str = ""
    single_frames: bool = False
    rounds: bool = False
    cpu_only: bool = False
    usual: bool = False
    """Whether this is the family's default protocol, as used in most VSR papers."""
    people: Agreement | None = None

    @property
    def title(self) -> str:
        """Its heading in tables and plots, such as "PSNR (Y)" or "DISTS (1 frame in 10)"."""
        return f"{self.label} ({self.variant})" if self.variant else self.label

    @property
    def agreement_cells(self) -> tuple[str, str]:
        """Table cells for the agreement with human preference, over all pairs and among good upscalers."""
        return (str(self.people), self.people.count_among_good) if self.people else ("?", "?")

    @property
    def needs_gt(self) -> bool:
        """Whether it compares with a ground truth."""
        return self.needs in ("reference", "true flow")

    def badness(self, value: Any) -> Any:
        """Return the distance of a number or an array from the ideal value, up to a constant: lower is better."""
        if self.better in ("zero", "one"):
            return abs(value - (self.better == "one"))
        return -value if self.better == "higher" else value

    def folded(self, value: Any) -> Any:
        """Return a clip's value as methods are compared: mirrored if it is below an ideal 0 or 1, so none cancel."""
        return (self.better == "one") + self.badness(value) if self.better in ("zero", "one") else value


@dataclass(frozen=True, kw_only=True)
class Profile:
    """A named group of metrics.

    `clip_digits` is the number of decimals to which each clip's value is rounded before averaging, or None.
    `reproduces` says whose published numbers the profile reproduces, and how far that was confirmed.
    """

    name: str
    measures: Sequence[str]
    reproduces: str
    clip_digits: int | None = None


def _read_yaml(name: str) -> dict[str, Any]:
    return records.parse_file(Path(__file__).with_name(name), lambda file: file.value)


HUMAN_STUDY = _read_yaml("people.yaml")
"""Agreement with human preference by metric, and the numbers of `pairs` and `sources` behind it."""


def agreement_sentence(metric_by_label: Mapping[str, Metric]) -> str:
    """Describe the metrics' agreement with human preference, without a final full stop; "" if none is known."""
    known = {label: metric.people for label, metric in metric_by_label.items() if metric.people}
    if not known:
        return ""
    shares = ", ".join(f"{label} {100 * people.share:.0f} %" for label, people in known.items())
    counts = ", ".join(f"{label} {people.count_among_good}" for label, people in known.items())
    return (
        f"Agreement with viewers on {HUMAN_STUDY['pairs']} pairs of upscaled videos, most of which include a poor "
        f"upscaler: {shares}. On pairs of two good upscalers: {counts}. Random guessing gets half"
    )


def _read_metrics() -> Iterator[Metric]:
    """Yield the metrics of measures.yaml; a protocol inherits the fields of its family."""
    for family, common in _read_yaml("measures.yaml").items():
        for protocol, overrides in common.pop("protocols").items():
            fields = {**common, **overrides}
            if "example" in fields:
                fields["example"] = Example(**fields["example"])
            name = f"{family}@{protocol}"
            people = Agreement(**HUMAN_STUDY["measures"][name]) if name in HUMAN_STUDY["measures"] else None
            yield Metric(name=name, people=people, **fields)


_METRICS_OF_FILE = {metric.name: metric for metric in _read_metrics()}
_BOUNDARY_KINDS = [_METRICS_OF_FILE.pop(f"boundary@{kind}") for kind in ("cut", "chunk", "tile")]


def find_boundary(name: str) -> Metric | None:
    """Return `boundary@cut`, `boundary@chunk-N` or `boundary@tile-HxW` (numbers from 2), None for other names."""
    sizes = boundary_sizes(name)
    if not sizes and name != "boundary@cut":
        return None
    kind = _BOUNDARY_KINDS[len(sizes)]
    return dataclasses.replace(kind, name=name, what=kind.what.format(*sizes), variant=kind.variant.format(*sizes))


def boundary_sizes(name: str) -> tuple[int, ...]:
    """Return N of `boundary@chunk-N` in frames, or H and W of `boundary@tile-HxW` in pixels; () for other names."""
    size = r"([2-9]|[1-9]\d+)"
    match = re.fullmatch(rf"boundary@(?:chunk-|tile-{size}x){size}", name)
    return tuple(int(text) for text in match.groups() if text) if match else ()


def find_custom(name: str) -> Metric | None:
    """Return the custom metric that a table name describes, or None for other names.

    NAME@own is a per-frame, full-reference metric for which higher is better. The suffixes -blind, -clip and -lower
    change these properties. See `oasis.score.custom_metrics`.
    """
    match = re.fullmatch(r"([a-z0-9_]+)@own(-blind)?(-clip)?(-lower)?", name)
    if match is None:
        return None
    label, blind, whole_clip, lower = match.groups()
    better: Better = "lower" if lower else "higher"
    how = "computed on the whole clip" if whole_clip else "averaged over frames"
    advice = "" if lower else f" (otherwise set {label}.lower_better = True)"
    return Metric(
        name=name,
        label=label,
        variant="custom" if label in FAMILIES else "",
        better=better,
        needs="nothing" if blind else "reference",
        what=f"a custom metric, {how}; {better} is better{advice}",
        source="its author",
        licence="its author's",
        single_frames=not whole_clip,
    )


LISTED_BOUNDARIES = ("boundary@chunk-8", "boundary@chunk-13", "boundary@tile-160x288", "boundary@cut")
"""The listed boundary metrics; other sizes work too. 13 and 160x288 are the strides of `oasis upscale` at x4."""
METRICS = _METRICS_OF_FILE | {metric.name: metric for metric in filter(None, map(find_boundary, LISTED_BOUNDARIES))}
_PROFILES = _read_yaml("profiles.yaml")
PROFILES = {name: Profile(name=name, **entry) for name, entry in _PROFILES["profiles"].items()}
IRREPRODUCIBLE: list[dict[str, Any]] = _PROFILES["irreproducible"]
"""Published columns that no released code is known to reproduce: shown as reported, never compared with ours."""
FAMILIES = sorted({name.partition("@")[0] for name in METRICS}, key=len, reverse=True)
"""The families of metrics, longest first, so that a search by prefix finds ewarp_excess before ewarp."""
WITH_CROP = tuple(name for name in METRICS if name.startswith(("psnr@", "ssim@")) and not name.endswith("@tecogan"))
"""Metrics that can leave out a border, as in "psnr@y-crop4"."""
ALL_FRAMES = slice(None)
THREE_FRAMES = (0, 50, 99)


def find(name: str) -> Metric:
    """Return a metric by its name, which may have suffixes.

    `-cropN` cuts N pixels off every border (PSNR, SSIM), `-pooled` is the PSNR of the mean squared error, not the mean
    PSNR of frames. `-everyN` takes one frame in N, from the first, `-firstN` the first N, `-skipN` leaves out N at each
    end, `-3f` takes frames 0, 50 and 99 (RealBasicVSR's rule for VideoLQ). `boundary@chunk-N` and `boundary@tile-HxW`
    take any sizes. Warping errors take `-everyN`, for the pairs that end at frames N, 2N and so on. Raises ValueError
    for an unknown name.
    """
    if custom := find_custom(name):
        return custom
    base, crop, pooled, frames = split_name(name)
    metric = METRICS.get(base) or find_boundary(base)
    if metric is None:
        raise UserError(f"unknown metric {name!r}; `oasis metrics` lists them all{suggest(name, METRICS)}")
    variants = [metric.variant]
    if crop:
        variants.append(f"crop {crop}")
        what = f"{metric.what}; {crop} pixels cropped from every border"
        metric = dataclasses.replace(metric, what=what, smallest=metric.smallest + 2 * crop)
    if pooled:
        if not base.startswith("psnr@"):
            raise UserError(f"{name}: -pooled applies only to PSNR (psnr@...)")
        variants.append("pooled")
        what = f"{metric.what}; computed from the mean squared error of all frames"
        metric = dataclasses.replace(metric, what=what, most=math.inf)
    if metric.module == "warping" and isinstance(frames, slice) and frames.step:
        variants.append(f"1 pair in {frames.step}")
        metric = dataclasses.replace(metric, what=f"{metric.what}; 1 pair of frames in {frames.step} only")
    elif frames != ALL_FRAMES:
        _check_frame_selection(name, metric)
        variants.append(_describe_frames(frames))
        metric = dataclasses.replace(metric, what=f"{metric.what}; {_describe_frames(frames)} only")
    return dataclasses.replace(metric, name=name, variant=", ".join(filter(None, variants)))


def _check_frame_selection(name: str, metric: Metric) -> None:
    """Raise UserError if a metric does not support the frame-selection suffix of `name`."""
    suffix = name.removeprefix(split_frames(name)[0])
    if metric.name.endswith("@tecogan"):
        raise UserError(f"{name}: TecoGAN's protocol selects its own frames; remove {suffix}")
    if not metric.single_frames:
        allowed = ", ".join(sorted({other.name.partition("@")[0] for other in METRICS.values() if other.single_frames}))
        if suffix.startswith("-every"):
            allowed += ", and to warping errors"
        raise UserError(f"{name}: this metric needs consecutive frames; {suffix} applies only to {allowed}")


def suggest(word: str, known: Iterable[str]) -> str:
    """Return "; did you mean ...?" if a known word is similar, else ""."""
    return "".join(f"; did you mean {match}?" for match in difflib.get_close_matches(word, known, n=1))


def split_frames(name: str) -> tuple[str, tuple[int, ...] | slice]:
    """Split off `-3f`, `-everyN`, `-firstN` or `-skipN`.

    Returns the name without the suffix, and the selected frames: a slice, or a tuple of frames that the clip must have.
    """
    match = re.fullmatch(r"(.+)-(?:3f|(every|first|skip)([1-9][0-9]*))", name)
    if match is None:
        return name, ALL_FRAMES
    number = int(match[3] or 0)
    rules = {"every": slice(None, None, number), "first": slice(number), "skip": slice(number, -number)}
    return match[1], rules.get(match[2], THREE_FRAMES)


def selects_frames(name: str) -> bool:
    """Return whether a metric scores only the frames with certain numbers, by its suffix or by TecoGAN's protocol."""
    parts = split_name(name)
    return parts.frames != ALL_FRAMES or parts.base.endswith("@tecogan")


def _describe_frames(frames: tuple[int, ...] | slice) -> str:
    if isinstance(frames, tuple):
        return f"frames {', '.join(map(str, frames))}"
    if frames.step:
        return f"1 frame in {frames.step}"
    return f"all frames but the first and last {frames.start}" if frames.start else f"the first {frames.stop} frames"


class NameParts(NamedTuple):
    """A metric's full name, taken apart: "psnr@y-crop4-pooled-skip2" is psnr@y, 4, True and a slice."""

    base: str
    crop: int
    pooled: bool
    frames: tuple[int, ...] | slice


def split_name(name: str) -> NameParts:
    """Return the parts of a metric's full name.

    Raises UserError if the border is not a positive integer, or the metric does not support cropping.
    """
    stem, frames = split_frames(name)
    base, mark, border = stem.removesuffix("-pooled").partition("-crop")
    if mark and base not in WITH_CROP:
        raise UserError(f"metric {name!r}: {base} does not support -crop, which applies only to {', '.join(WITH_CROP)}")
    if mark and not re.fullmatch("[1-9][0-9]*", border):
        raise UserError(f"metric {name!r}: the border {border!r} must be a positive integer")
    return NameParts(base, int(border or 0), stem.endswith("-pooled"), frames)


def metrics_of_family(name: str) -> tuple[Metric, ...]:
    """Return all metrics of a family, the part of a metric's name before "@"; none for another word."""
    return tuple(metric for metric in METRICS.values() if metric.name.partition("@")[0] == name)


def split_words(text: str) -> list[str]:
    """Split a list at commas, semicolons and spaces, and return its words in lower case."""
    return text.replace(",", " ").replace(";", " ").lower().split()


def parse_names(text: str) -> tuple[str, ...]:
    """Return the metrics that a list names, each once. Raises ValueError for an unknown word.

    A word is a profile, a metric, or a family, which stands for its usual metric or its only one. Other spellings are
    understood, such as lpips-vgg, and pyiqa's psnry.
    """
    names: dict[str, None] = {}
    for word in split_words(text) or [text]:
        if word in PROFILES:
            names |= dict.fromkeys(PROFILES[word].measures)
        elif "@" in word:
            names[find(word).name] = None
        else:
            names[_default_metric(word)] = None
    return tuple(names)


def is_metric(word: str) -> bool:
    """Return whether a word names a profile, a metric or a family."""
    try:
        return bool(parse_names(word))
    except ValueError:
        return False


NAMES_OF_PYIQA = {"psnry": "psnr@pyiqa-y", "ssimc": "ssim@pyiqa-rgb", "ms-ssim": "ms_ssim@pyiqa"}
"""Metrics that pyiqa calls by a name of its own."""
OTHERS_OF_PYIQA = "ahiq|arniqa|cnniqa|cw_ssim|ilniqe|liqe|metaiqa|msswd|nima|piqe|stlpips|vsi"
"""Unsupported pyiqa metrics whose names could be mistaken for misspellings of supported ones."""


def _default_metric(word: str) -> str:
    pattern = r"(.*?)((?:-crop\d+)?(?:-pooled)?(?:-3f|-(?:every|first|skip)\d+)?)"
    word, suffix = re.fullmatch(pattern, word, re.DOTALL).groups()  # type: ignore[union-attr]
    name = _metric_by_alias(word) or _metric_of_family(word)
    return find(name + suffix).name


def _metric_by_alias(word: str) -> str | None:
    """Resolve an alternative spelling such as lpips-vgg. Raises UserError for unsupported variants."""
    if word in NAMES_OF_PYIQA:
        return NAMES_OF_PYIQA[word]
    family = next((name for name in FAMILIES if re.match(rf"{name}[^a-z]", word)), None)
    if family is None or word in FAMILIES:
        if re.match(rf"({OTHERS_OF_PYIQA})(?![a-z])", word):
            raise UserError(f"pyiqa's {word!r} is not supported; `oasis metrics` lists the available metrics")
        return None
    name = f"{family}@{word[len(family) + 1 :]}"
    if name not in METRICS:
        present = ", ".join(metric.name for metric in metrics_of_family(family))
        raise UserError(f"unknown metric {word!r}; the available protocols of {family} are {present}")
    return name


def _metric_of_family(word: str) -> str:
    members = metrics_of_family(word)
    for metric in members:
        if metric.usual or len(members) == 1:
            return metric.name
    if members:
        names = ", ".join(metric.name for metric in members)
        raise UserError(f"{word!r} has several protocols and no default; choose one of {names}")
    known, suggestion = ", ".join(PROFILES), suggest(word, {*PROFILES, *FAMILIES})
    raise UserError(f"{word!r} is neither a profile ({known}) nor a metric from `oasis metrics`{suggestion}")
