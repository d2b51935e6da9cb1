"""`oasis.evaluate`: the Python interface of `oasis score`."""

import tempfile
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any, Literal, get_args

import pandas as pd

from oasis.core.files.dataframes import read_csv
from oasis.core.options import COUNT, DEVICE, PATH, SWITCH, TEXT, TEXTS, OptionError, one_of
from oasis.errors import UserError
from oasis.score import arrays, bit_depth, registry, undefined_frames
from oasis.score.api_arguments import Metrics, parse_metrics, preserve_rng_state
from oasis.score.devices import choose_device
from oasis.score.request import Mean, Plan, ScoreRequest
from oasis.score.scoring import ScoredMethod, score_outputs

Per = Literal["method", "clip", "frame"]


def evaluate(
    outputs: Any,
    gt: Any = None,
    metrics: Metrics | None = None,
    *,
    per: Per = "method",
    baselines: Mapping[str, Any] | None = None,
    method: str | None = None,
    dataset: str | None = None,
    lq: Any = None,
    align: str = "",
    names: Sequence[str] = (),
    limit: int | None = None,
    mean: Mean = "clips",
    opencv: bool = False,
    strict: bool = True,
    fetch: bool = False,
    out: str | Path | None = None,
    workers: int = 1,
    device: str | None = None,
    layout: str | None = None,
    value_range: str | tuple[float, float] | None = None,
    channels: str | None = None,
) -> pd.DataFrame:
    """Score outputs against their ground truth, with the alignment check and the protocols of `oasis score`.

    >>> import numpy as np, oasis
    >>> gt = np.random.default_rng(0).integers(0, 250, (4, 64, 64, 3), dtype=np.uint8)
    >>> table = oasis.evaluate(gt + 2, gt=gt, metrics=["psnr", "ssim"])
    >>> print(table[["measure", "mean"]].round(2))
      measure   mean
    0  psnr@y  43.43
    1  ssim@y   1.00

    Args:
        outputs: A path, as `oasis score` takes it; or a clip in memory: an array or a tensor, (t, 3, h, w),
            (t, h, w, 3) or (3, t, h, w), or a list of images; or several clips, as a batch, a list or a dictionary by
            name. By default RGB, as uint8, uint16 or floats in 0..1. Floats are rounded as in a file: to 8 bits, or
            to 16 if the ground truth has more than 8.
        gt: The ground truth, in any form that `outputs` takes. Without it only no-reference metrics have a value.
        metrics: Names from `oasis metrics`, "FILE.py:FUNCTION", or functions and modules of (output, gt), also as a
            dictionary by name. Defaults to the profile "basic", or "blind" (no-reference) without ground truth.
        per: What a row describes. "method": method, dataset, measure, the mean, low and high of its 95 % confidence
            interval (NaN for fewer than 3 clips), n_ok of n_expected clips, unit, better, and the reason for missing
            values or frames. "clip": the columns of scores.csv. "frame": those of frames.csv.
        baselines: Outputs of other methods by name, which are scored beside these.
        method: The name of the method. Defaults to that of the outputs' folder.
        dataset: A name from `oasis datasets list`, or the path of a dataset card.
        lq: The low-quality input, for metrics that compare with it.
        align: How to compare clips that do not match, such as "common"; as --align, with ";" between several.
        names: Patterns for outputs that are not named like their clips, such as "{clip}_x4".
        limit: Score only the first clips.
        mean: Average over "clips", or over all "frames", which has no confidence interval.
        opencv: Decode videos as OpenCV and most published scripts do.
        strict: Whether a clip that cannot be scored raises an error. Otherwise it gets a warning and a row with the
            reason, as does every metric whose weights are missing.
        fetch: Download missing metric weights first.
        out: A folder for the files of `oasis score`, from which an interrupted run resumes. By default nothing is kept.
        workers: Processes that score clips in parallel; a script then needs `if __name__ == "__main__"`.
        device: "cpu" or "cuda". Defaults to CUDA if available.
        layout: The axes of all clips in memory: "tchw", "thwc" or "cthw", with "b" first for a batch.
        value_range: The range of all floats in memory: "0..1", "-1..1", "0..255", or "0..1023", "0..4095", "0..16383"
            and "0..65535". All but the first two also apply to uint16, which needs one if it is dark or has fewer bits.
        channels: The channels of all clips in memory: "rgb", "bgr", "y" (BT.601 luma, 16..235) or "gray". A single
            channel must be declared.

    Returns:
        One row per method, clip or frame, and metric.

    Raises:
        UserError: For invalid input. If a clip fails the alignment check, the message suggests a value for `align`.
        FileNotFoundError: If a path does not exist.
    """
    one_of(*get_args(Per)).checked("per", per)
    COUNT.check(limit=limit)
    COUNT.checked("workers", workers)
    SWITCH.check(opencv=opencv, strict=strict, fetch=fetch)
    TEXT.check(method=method, align=align, layout=layout, channels=channels)
    PATH.check(dataset=dataset or None, out=out)
    DEVICE.check(device=device)
    if not isinstance(baselines, Mapping | None):
        raise OptionError("baselines", f"is {baselines!r:.80}; it must be a dictionary by name")
    declared = arrays.ArrayFormat(layout=layout, value_range=value_range, channels=channels)
    as_path = partial(arrays.as_path, declared=declared, gt=gt)
    text, functions = parse_metrics(metrics, workers)
    with tempfile.TemporaryDirectory(prefix="oasis-") as name, preserve_rng_state():
        scratch = Path(name)
        request = ScoreRequest(
            outputs=as_path(outputs, scratch / "outputs"),
            gt=None if gt is None else as_path(gt, scratch / "truth"),
            lq=None if lq is None else as_path(lq, scratch / "lq"),
            dataset=None if dataset is None else str(dataset),
            metrics=text,
            functions=functions,
            method=method,
            align=align,
            names=TEXTS.checked("names", names),
            limit=limit,
            mean=one_of(*get_args(Mean)).checked("mean", mean),
            opencv=opencv,
            device=choose_device(device),
        )
        others = [
            replace(request, method=baseline, outputs=as_path(clips, scratch / f"baseline {number}"))
            for number, (baseline, clips) in enumerate((baselines or {}).items())
        ]
        scored = score_outputs(
            request,
            *others,
            out=scratch / "scores" if out is None else Path(out).expanduser(),
            workers=workers,
            per_frame=per == "frame",
            fetch_weights=fetch,
            on_planned=_warn_of_left_out_clips,
        )
        _report_missing_values(scored, strict)
        return pd.concat([_table(result, per) for result in scored], ignore_index=True)


def _warn_of_left_out_clips(plans: Sequence[Plan]) -> None:
    for note in dict.fromkeys(note for plan in plans for note in plan.left_out):
        warnings.warn(note, stacklevel=4)


def _report_missing_values(scored: Sequence[ScoredMethod], strict: bool) -> None:
    rows = [row for result in scored for row in result.outcome.scores if row.status != "ok"]
    failed = next((row for row in rows if row.status == "failed"), None)
    if strict and failed:
        reason = failed.reason.replace("--align ", "align=")
        raise UserError(f"{failed.method}, {failed.clip}: {reason} (strict=False returns what can be scored)")
    for metric, row in {row.measure: row for row in reversed(rows)}.items():
        warnings.warn(f"{metric} has no value for {row.method}, {row.clip}: {row.reason}", stacklevel=3)
    all_rows = [row for result in scored for row in result.outcome.scores]
    for line in (*bit_depth.describe(all_rows, {}), *undefined_frames.notes(all_rows)):
        warnings.warn(line, stacklevel=3)


def _table(scored: ScoredMethod, per: Per) -> pd.DataFrame:
    if per == "frame":
        converters = {"method": str, "dataset": str, "clip": str, "value": float}  # 007 stays, and so do all digits
        return read_csv(scored.folder / "frames.csv", converters=converters)
    if per == "clip":
        return pd.DataFrame(map(asdict, scored.outcome.scores)).astype({"value": float})
    rows = []
    for mean in scored.outcome.means:
        metric = registry.find(mean.measure)
        row = {"method": scored.plan.method, "dataset": scored.plan.card.name}
        row |= {name: getattr(mean, name) for name in ("measure", "mean", "low", "high", "n_ok", "n_expected")}
        notes = undefined_frames.notes(score for score in scored.outcome.scores if score.measure == mean.measure)
        reason = "; ".join(filter(None, (mean.reason, *notes)))
        rows.append(row | {"unit": metric.unit, "better": metric.better, "reason": reason})
    return pd.DataFrame(rows).astype({"mean": float})
