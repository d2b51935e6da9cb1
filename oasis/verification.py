"""`oasis.verify`: compare variants with a baseline, from videos or score files. Score files need no torch."""

import tempfile
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, overload

from oasis.core import files
from oasis.core.options import COUNT, DEVICE, PATH, TEXT, OptionError
from oasis.core.runs.default_folders import default_folder
from oasis.errors import UserError
from oasis.score import arrays, custom_metrics, registry
from oasis.score.api_arguments import Metrics, parse_metrics, preserve_rng_state
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.extras.references.regression import Report
    from oasis.score.verdict import Against, Comparison


@dataclass(frozen=True, kw_only=True)
class VerifyRequest:
    """The options of `oasis verify`.

    Attributes:
        variants: Outputs of each variant, by a name that is also used for its result folder.
        labels: Names of "base" and of the variants in messages. Defaults to their paths.
        margin_option: Name of the `margins` option in messages.
        functions: In-memory metrics, as in `ScoreRequest`.
        out: Folder for the scores. Defaults to a folder in runs/.
    """

    base: Path
    variants: Mapping[str, Path]
    labels: Mapping[str, str] = field(default_factory=dict)
    gt: Path | None = None
    again: Path | None = None
    margins: Mapping[str, float] = field(default_factory=dict)
    margin_option: str = "--margin"
    metrics: str | None = None
    functions: tuple[custom_metrics.CustomMetric, ...] = ()
    align: str = ""
    names: tuple[str, ...] = ()
    out: Path | None = None
    workers: int = 1
    device: str | None = None

    @property
    def inputs(self) -> dict[str, Path]:
        """Outputs of the baseline, the variants and the second baseline run."""
        return {"base": self.base, **self.variants} | ({"again": self.again} if self.again else {})

    @property
    def score_files(self) -> dict[str, Path]:
        """Where the `inputs` would have their score files."""
        return {name: path / "scores.csv" if path.is_dir() else path for name, path in self.inputs.items()}

    @property
    def of_videos(self) -> bool:
        """Whether the inputs are videos, which are scored first."""
        return not all(path.suffix.lower() in (".csv", ".txt") and path.is_file() for path in self.score_files.values())


def compare_variants(request: VerifyRequest) -> "list[Comparison]":
    """Compare each variant with the baseline. Raises UserError for invalid input."""
    from oasis.score import verdict  # SciPy, which `references=` does not need

    videos = request.of_videos
    inputs = request.inputs
    score_files, against = _score_videos(request) if videos else (request.score_files, "truth")
    needs_verdict = videos or bool(request.margins) or len(inputs) > 2 or any(path.is_dir() for path in inputs.values())
    labels = {name: request.labels.get(name, str(path)) for name, path in inputs.items()}
    return [
        verdict.compare_score_files(
            score_files["base"],
            score_files[name],
            score_files.get("again"),
            names=(labels["base"], labels[name]),
            margins=request.margins,
            against=against,
            ours=videos,
            judged=needs_verdict,
            arms=len(request.variants),
        )
        for name in request.variants
    ]


def _score_videos(request: VerifyRequest) -> "tuple[dict[str, Path], Against]":
    """Score the videos. Return the score file of each input by name, and what they were compared with."""
    from oasis.data import clips
    from oasis.score.variants import default_metrics, score_variants

    has_gt = request.gt is not None
    compared = registry.parse_names(custom_metrics.resolve(request.metrics or default_metrics(has_gt=has_gt))[0])
    for name in request.margins:
        if not any(name in (metric, metric.partition("@")[0]) for metric in compared):
            raise UserError(
                f"{request.margin_option} {name}: this metric is not being compared (only {', '.join(compared)}); add "
                "it to --metrics, or fetch its weights first"
            )
    inputs = request.inputs
    against: Against = "truth" if has_gt else "base"
    if request.again and not has_gt:  # the second run is scored against the first, as the variants are
        against = "repeat"
        inputs["base"] = inputs.pop("again")
    variants = list(request.variants.values())
    sources = list(filter(None, (request.base, *variants, request.gt)))
    score_files = score_variants(
        inputs,
        request.gt or request.base,
        has_gt=has_gt,
        metrics=request.metrics,
        functions=request.functions,
        align=request.align,
        out=request.out or default_folder(f"verify-{clips.clip_name(variants[0].resolve())}", sources),
        workers=request.workers,
        device=choose_device(request.device),
        names_of_outputs=request.names,
    )
    return score_files, against


@overload
def verify(base: str | Path, *, references: str | Path) -> "Report": ...
@overload
def verify(
    base: Any,
    fast: Any,
    *,
    gt: Any = None,
    again: Any = None,
    margin: str | Mapping[str, float] = "",
    metrics: Metrics | None = None,
    align: str = "",
    out: str | Path | None = None,
    workers: int = 1,
    device: str | None = None,
) -> "Comparison": ...
def verify(
    base: Any,
    fast: Any = None,
    *,
    gt: Any = None,
    again: Any = None,
    references: str | Path | None = None,
    margin: str | Mapping[str, float] = "",
    metrics: Metrics | None = None,
    align: str = "",
    out: str | Path | None = None,
    workers: int = 1,
    device: str | None = None,
) -> "Comparison | Report":
    """Test whether a faster variant is as good as its baseline, or whether generated videos have changed.

    This is the Python interface of `oasis verify`.

    Args:
        base: Outputs of the baseline, in any form that `oasis.evaluate` accepts, or its scores.csv. With
            `references`, the path of the new videos, one per prompt.
        fast: Outputs of the variant, of the same kind.
        gt: Ground truth. Without it, `fast` is compared with `base`.
        again: Outputs of a second baseline run with another dense kernel or seed. The difference between the two
            runs is treated as noise.
        references: Folder with known-good runs of each prompt. It replaces all other arguments and needs no torch.
        margin: Equivalence margins: the largest difference in each metric's mean that counts as the same, such as
            `{"psnr": 0.1}`.
        metrics: Metrics to compare, as for `oasis.evaluate`.
        align: How to compare clips that are not aligned, such as "common".
        out: Folder for the scores. By default they are not saved.
        workers: Number of worker processes, as for `oasis.evaluate`.
        device: "cpu" or "cuda". Defaults to CUDA if it is available.

    Returns:
        A result that prints as one sentence. Its `answer` is "same", "worse", "better" or "cannot tell"; with
        `references` it is "noise", "changed" or "too few references". Its `status` is the command's exit status.

    Raises:
        UserError: If the arguments contradict each other or the clips cannot be compared.
        FileNotFoundError: If a path does not exist.

    Examples:
        >>> import numpy as np, oasis
        >>> gt = np.random.default_rng(0).integers(0, 240, (3, 2, 64, 64, 3), dtype=np.uint8)  # 3 clips
        >>> print(oasis.verify(gt + 1, gt + 2, gt=gt, metrics="psnr"))
        worse: fast is worse than base by psnr@y
    """
    COUNT.checked("workers", workers)
    PATH.check(references=references, out=out)
    TEXT.check(align=align)
    DEVICE.check(device=device)
    if not isinstance(margin, str | Mapping):
        raise OptionError("margin", f"is {margin!r:.80}; it must be a dictionary such as {{'psnr': 0.1}}")
    if references is not None:
        if any(value is not None for value in (fast, gt, again, metrics, out)) or margin or align:
            raise UserError("references cannot be combined with other arguments; call verify(NEW, references=FOLDER)")
        return _verify_references(base, references)
    if fast is None:
        raise UserError("there is nothing to compare; call verify(BASE, FAST) or verify(NEW, references=FOLDER)")
    from oasis.score.equivalence import parse_margins

    text, functions = parse_metrics(metrics, workers)
    margin_text = margin if isinstance(margin, str) else ",".join(f"{name}={size}" for name, size in margin.items())
    inputs = {"base": base, "fast": fast, "truth": gt, "again": again}
    with tempfile.TemporaryDirectory(prefix="oasis-") as name, preserve_rng_state():
        scratch = Path(name)
        as_path = partial(arrays.as_path, gt=base if gt is None else gt)
        paths = {role: as_path(clips, scratch / role) for role, clips in inputs.items() if clips is not None}
        request = VerifyRequest(
            base=paths["base"],
            variants={"fast": paths["fast"]},
            labels={role: role for role, path in paths.items() if path == scratch / role},
            gt=paths.get("truth"),
            again=paths.get("again"),
            margins=parse_margins(margin_text, "margin"),
            margin_option="margin",
            metrics=text,
            functions=functions,
            align=align,
            out=scratch / "scores" if out is None else Path(out).expanduser(),
            workers=workers,
            device=device,
        )
        return compare_variants(request)[0]


def _verify_references(new: Any, references: str | Path) -> "Report":
    from oasis.extras.references import regression, runs

    if not isinstance(new, str | Path):
        raise UserError(f"the new videos are a {type(new).__name__}; with references, pass their path")
    prompts = runs.find_prompts(files.existing_path(references), files.existing_path(new))
    return regression.evaluate_prompts([regression.read_prompt(prompt) for prompt in prompts])
