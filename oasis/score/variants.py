"""Score the videos of a baseline and its variants for `oasis verify`."""

import warnings
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from oasis.data import clips
from oasis.errors import UserError
from oasis.score import execution, listing, pairing, registry
from oasis.score.custom_metrics import CustomMetric
from oasis.score.request import Plan, ScoreRequest, plan, side_by_side
from oasis.score.scoring import backing_up_scores, score_method


def default_metrics(*, has_gt: bool) -> str:
    """Return the default metrics, with or without ground truth, limited to those whose weights are available."""
    profile = registry.PROFILES["verify" if has_gt else "generated"]
    return ",".join(name for name in profile.measures if listing.weights_state(registry.find(name)) == "yes")


def score_variants(
    outputs: Mapping[str, Path],
    reference: Path,
    *,
    has_gt: bool,
    metrics: str | None,
    align: str,
    out: Path,
    workers: int,
    device: str,
    names_of_outputs: tuple[str, ...] = (),
    functions: tuple[CustomMetric, ...] = (),
) -> dict[str, Path]:
    """Return a score file for each of the `outputs`, by name, written below `out`.

    `reference` is the ground truth if `has_gt` is set, and otherwise the baseline; generated videos drift apart, so
    then only explicit offsets in `align` are applied. Clips that no output has are skipped, and a clip that only some
    have raises UserError. `names_of_outputs` are rules for `clips.rename_clips`, for names that do not match. See
    `ScoreRequest` for `functions`.
    """
    names = metrics or default_metrics(has_gt=has_gt)
    plans = {}
    for name, path in outputs.items():
        request = ScoreRequest(
            outputs=path,
            gt=reference,
            lq=None if has_gt else reference,
            names=names_of_outputs or _guess_naming_rules(path, reference),
            metrics=names,
            functions=functions,
            method=name,
            align=align or ("" if has_gt else "as-is"),
            generated=not has_gt,
            device=device,
        )
        method_plan = plan(request)
        plans[name] = replace(method_plan, jobs=tuple(job for job in method_plan.jobs if job.output))
    _check_same_clips(plans, outputs)
    for name, method_plan in plans.items():
        execution.check_overwrite(method_plan, out / name, any_scores=True)
    for name, method_plan in zip(plans, side_by_side(list(plans.values())), strict=True):
        with backing_up_scores(out / name):
            score_method(method_plan, out / name, workers=workers)
    return {name: out / name / "scores.csv" for name in outputs}


def _check_same_clips(plans: Mapping[str, Plan], outputs: Mapping[str, Path]) -> None:
    every = {job.clip for item in plans.values() for job in item.jobs}
    for name, method_plan in plans.items():
        if missing := every - {job.clip for job in method_plan.jobs}:
            rule = "only clips that all folders have can be compared"
            raise UserError(f"{outputs[name]}: no video for {', '.join(sorted(missing))}; {rule}")


def _guess_naming_rules(outputs: Path, gt: Path) -> tuple[str, ...]:
    """Guess the rules that map output names to ground-truth names, such as {clip}_x4 or a timestamp."""
    names, gt_clips = clips.find_clips(outputs), clips.find_clips(gt)
    if len(names) == 1 or names.keys() & gt_clips.keys():
        return ()
    rules = [name.replace(clip, "{clip}", 1) for clip in gt_clips for name in names if clip in name]
    most_common = (max(rules, key=rules.count),) if rules else ()
    if most_common and rules.count(most_common[0]) == min(len(names), len(gt_clips)):
        return most_common
    pairs = pairing.pair_clips_by_name(names, gt_clips)
    if pairs:
        name, clip = min(pairs.items())
        warnings.warn(
            f"{outputs}: its videos were paired with those of {gt} by the common parts of their names, such as "
            f"{name} with {clip}",
            stacklevel=3,
        )
    return tuple(f"{name}={clip}" for name, clip in pairs.items()) or most_common
