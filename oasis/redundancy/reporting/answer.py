"""The result in three short lines, and the images that show it: what a reader needs before any detail."""

import math
import re
import shlex
import statistics
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from oasis.core.runs.formatting import counted
from oasis.core.runs.timing.comparison import verdict
from oasis.core.runs.timing.rounds import ratios_of
from oasis.networks.deploy.deployment import EAGER
from oasis.networks.reduced.graphs import MODEL_FILE
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.timing import describe_noise
from oasis.redundancy.inputs.original_model import ALREADY_ONNX
from oasis.redundancy.outcome import Outcome
from oasis.redundancy.reducing.key_frames import computed_share
from oasis.redundancy.reducing.reduction import Candidate, Reducer

HEADLINE_WIDTH = 107
"""With its label, a finding fills at most 120 columns of a terminal."""
_ROUNDING_PSNR = 70.0
"""From here on, one pixel in a hundred or fewer differs by a level, as between two runtimes."""


def answer(outcome: Outcome, reducer: Reducer, folder: Path | None) -> dict[str, str]:
    """Return how much faster the reduced model is and by which steps, what it loses, and what to run.

    Args:
        outcome: The result.
        reducer: What made it.
        folder: The reduced folder, if it was saved.
    """
    final = outcome.final
    warning = _warning(outcome, reducer)
    if final is None or verdict(final.result["timing"].get("time_ratio", ())) != "faster":
        option = "--max-drop" if reducer.verifier.has_gt else "--max-distance or --min-psnr"
        return {
            "Speed": f"nothing within the tolerance was measurably faster{warning}",
            "Loss": "none",
            "Use": f"your original model, or allow a larger loss with {option}",
        }
    is_onnx = reducer.timer.export_plan.reason == ALREADY_ONNX
    reference = "your ONNX file" if is_onnx else "your model in PyTorch"
    hardware = "this CPU" if reducer.network.options.device == "cpu" else "this GPU"
    steps = _steps(final, outcome.reduction.best, reducer)
    return {
        "Speed": f"{_speed(final):.1f}x as fast as {reference} on {hardware}, by {steps}{_crops(final)}{warning}",
        "Loss": _loss(final),
        "Use": _use(outcome, reducer, folder),
    }


def _warning(outcome: Outcome, reducer: Reducer) -> str:
    if set(outcome.problems) - set(describe_noise(reducer.timer.unclear)):
        return "; see the warning below"
    return "; timing noise may hide a faster model" if outcome.problems else ""


def _crops(model: Candidate) -> str:
    """Say so if key frames were timed on crops, on which a runtime and regions can gain less than on whole frames."""
    timing = model.result["timing"]
    if "whole" not in timing or (timing["whole"] and all(row["whole"] for row in model.result["clips"])):
        return ""
    return f"; timed on crops of {timing['size'][1]}x{timing['size'][2]}"


def _speed(model: Candidate) -> float:
    return float(1 / statistics.median(model.result["timing"]["time_ratio"]))


def _steps(model: Candidate, per_frame: Candidate | None, reducer: Reducer) -> str:
    steps = ["removing unneeded computation"] if reducer.network.is_simplified else []
    if model.mode != EAGER:
        steps.append(model.mode)
    timing = per_frame.result["timing"] if per_frame else {}  # the rounds of the `lossless` line
    if steps and model.variant.steps and model.mode == reducer.timer.baseline["mode"] and "time_ratio" in timing:
        lossless = statistics.median(ratios_of(timing["time_ratio_lossless"], timing["time_ratio"]))
        steps[-1] += f" ({lossless:.1f}x without any loss)" if lossless >= 1.05 else ""
    if any(step.axis in ("channels", "blocks", "heads") for step in model.variant.steps):
        steps.append("pruning")
    for step in model.variant.steps:
        if step.axis == "precision":
            steps.append(step.settings["dtype"])
        elif step.axis == "frames":
            share = computed_share(model.result["clips"])
            steps.append(f"computing {100 * share:.0f} % of the frames (the others are made from their neighbours)")
    return " and ".join(filter(None, (", ".join(steps[:-1]), steps[-1])))


def _loss(model: Candidate) -> str:
    clips = model.result["clips"]
    means, where = mean_scores(clips), f"on {counted(len(clips), 'test clip')}"
    if math.isnan(change := means["psnr_change"]):
        return _distance(clips, means, f"{where} without ground truth")
    lpips = means["lpips_change"]
    text = _change("PSNR", change, f"{abs(change):.2f} dB")
    text += "" if math.isnan(lpips) else f", {_change('LPIPS', -lpips, f'{abs(lpips):.3f}')}"
    worst = min(clips, key=lambda clip: clip["psnr_change"])
    return f"{text} {where} (worst clip: {worst['clip']}, {worst['psnr_change']:+.2f} dB)"


def _distance(clips: Sequence[Mapping[str, Any]], means: Mapping[str, float], where: str) -> str:
    if means["psnr_to_original"] >= _ROUNDING_PSNR:
        return "none"
    if math.isnan(means["self_lpips"]):
        return f"the output is {means['psnr_to_original']:.1f} dB PSNR from the original's, {where}"
    worst = max(clips, key=lambda clip: clip.get("self_lpips", 0))
    return (
        f"{means['self_lpips']:.1f} self-distances (1 is how much flipping the input changes the original's output), "
        f"{means['psnr_to_original']:.1f} dB PSNR {where} (worst clip: {worst['clip']}, {worst['self_lpips']:.1f})"
    )


def _change(metric: str, gain: float, amount: str) -> str:
    return f"{metric} {amount} {'better' if gain > 0 else 'worse'}" if amount.strip("0. dB") else f"{metric} unchanged"


def _use(outcome: Outcome, reducer: Reducer, folder: Path | None) -> str:
    has_file = outcome.final is not None and MODEL_FILE in outcome.final.folder.hashes
    if reducer.loaded.spec is None:
        export = ', or report.export("fast.onnx") for the fastest file' if has_file else ""
        return f"report.reduce() for a module{export}"
    if folder is None:
        return 'report.save("results"), then: oasis upscale video.mp4 --model results/reduced'
    file = f"  # other programs take its {MODEL_FILE}"
    if accepted := outcome.key_frames.accepted:
        timing = accepted.result["timing"]  # the rounds and the frame size of the Speed line
        speed = statistics.median(ratios_of(timing["time_ratio_every_frame"], timing["time_ratio"]))
        file += f", which computes every frame ({speed:.1f}x)"
    return f"oasis upscale video.mp4 --model {shlex.quote(str(folder))}{file if has_file else ''}"


def headline(finding: str) -> str:
    """Shorten a finding for the terminal. Its first clause is the result, which holds only for its reach."""
    reach = "".join(re.findall(r"; reach \d+ % of the FLOPs", finding))
    width = HEADLINE_WIDTH - len(reach)
    text = re.split(r"; (?![^(]*\))", finding)[0]
    for detail in (r"; [^()]*(?=\))", r" \([^()]*\)"):  # the second clause in parentheses, and then all of them
        if len(text) > width:
            text = re.sub(detail, "", text)
    if len(text) > width and (phrases := re.match(rf"(.{{{width // 2},{width - 4}}})[,:] ", text)):
        text = f"{phrases[1]} ..."
    return textwrap.shorten(text, width, placeholder=" ...") + reach


def comparisons(model: Candidate | None) -> list[dict[str, Any]]:
    """Return crops of a typical tile and of the worst one, each with its `title`, `clip`, `frame` and PNG `images`."""
    clips = model.result["clips"] if model else []
    if not clips:
        return []
    typical = sorted(clips, key=lambda clip: clip["crops"]["typical"]["loss"])[len(clips) // 2]
    worst = max(clips, key=lambda clip: clip["crops"]["worst"]["loss"])
    return [
        {"title": "A typical region", "clip": typical["clip"], **typical["crops"]["typical"]},
        {"title": "The worst region of all frames", "clip": worst["clip"], **worst["crops"]["worst"]},
    ]
