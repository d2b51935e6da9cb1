"""What a reduced model is, how fast it is and how it was verified, in sentences."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import pandas as pd

from oasis.core.runs.formatting import counted, list_names
from oasis.core.runs.timing.comparison import median_with_interval
from oasis.core.runs.timing.rounds import ratios_of
from oasis.networks.deploy import export, runtime
from oasis.networks.deploy.deployment import EAGER, OPENVINO
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.networks.reduced.recipe import RECIPE
from oasis.networks.reduced.steps import is_static_int8
from oasis.redundancy.executing.aggregation import TIMES, mean_scores
from oasis.redundancy.executing.timing import Timer, describe_speed
from oasis.redundancy.inputs.original_model import ALREADY_ONNX
from oasis.redundancy.outcome import Outcome
from oasis.redundancy.ranking.axis import IMPORTANCE
from oasis.redundancy.reducing import key_frames, tensorrt
from oasis.redundancy.reducing.key_frames import KeyFrameOutcome
from oasis.redundancy.reducing.reduction import Candidate, Reducer
from oasis.redundancy.reducing.verification import DRAWN, HELD_OUT, SMOOTH, Verification, rows_of
from oasis.redundancy.reporting.axis_findings import describe_quality, describe_row

MAX_NAMED_LAYERS = 4


def describe_reduction(outcome: Outcome, reducer: Reducer) -> dict[str, str]:
    """Return the lines on the lossless baseline and on the reduced model, by their labels."""
    best, final = outcome.reduction.best, outcome.final
    lines = {"lossless": _describe_baseline(reducer, best)}
    if outcome.key_frames.accepted:
        lines["reduced"] = _describe_with_key_frames(outcome.key_frames.accepted, reducer)
        if best:
            lines["per frame"] = f"{_describe_model(best, reducer)}; {_describe_scores(best.result['clips'])}"
    elif best:
        lines["reduced"] = _describe_model(best, reducer)
    else:
        lines["reduced"] = "none; nothing within the tolerance is faster than the original as it is"
    where = "in this process" if reducer.loaded.spec is None else "loaded from its folder in a new process"
    notes = {HELD_OUT: where, SMOOTH: "", DRAWN: "with subtitles; reported, not required"}
    for (group, note), label in zip(notes.items(), ("verified", "smooth", "drawn"), strict=True):
        if rows := rows_of(final.verification if final else {}, group):
            lines[label] = "; ".join(filter(None, (_describe_scores(rows), _describe_clips(rows, group), note)))
    if outcome.rejected:
        lines["rejected"] = "; ".join(f"{model.variant.description}: {reason}" for model, reason in outcome.rejected)
    if outcome.problems:
        lines["warning"] = "; ".join(outcome.problems)
    return lines | {"export": _describe_export(reducer.timer, best) + _describe_tensorrt(outcome.tensorrt)}


def describe_key_frames(outcome: KeyFrameOutcome, rows: pd.DataFrame, chunks: str) -> str:
    """Return the line of the frames axis: key frames on the original and their controls, then the line on `chunks`."""
    parts, rows = [], rows[rows["variant"] == key_frames.NAME]
    for row in rows[rows["selection"] == IMPORTANCE].head(1).to_dict("records"):
        if row["level"] <= key_frames.MAX_COMPUTED:
            parts.append(describe_row(row) + ("" if row["within_tolerance"] else " exceed the tolerance"))
        elif all(clip["whole"] for clip in outcome.variants[0][1]["clips"]):
            parts.append("key frames save nothing, because hardly any frame follows from its neighbours")
        else:
            parts.append("key frames save nothing on these crops, but may on larger ones (raise --budget)")
    controls = rows[rows["selection"] != IMPORTANCE].to_dict("records")
    parts += [f"{key_frames.CONTROLS[row['selection']]} instead gives {describe_quality(row)}" for row in controls]
    is_analysed = not chunks.startswith("not analysed")
    return "; ".join(filter(None, [*parts, outcome.note, chunks if is_analysed or not parts else ""]))


def measurements(outcome: Outcome, timer: Timer) -> dict[str, Any]:
    """Return how the reduced model was timed, and its mean and worst scores on each group of clips, as JSON values."""
    final, best, file = outcome.final, outcome.reduction.best, outcome.tensorrt
    assert final is not None
    versions = {"openvino": runtime.version()} if OPENVINO in (final.mode, timer.baseline["mode"]) else {}
    timed = {"size": final.result["timing"].get("size"), "threads": timer.threads, "tf32": False, **versions}
    # The recipe itself is left out, because these measurements are added to it.
    hashes = {name: digest for name, digest in final.folder.hashes.items() if name != RECIPE}
    measured = {"runtime": final.mode, "lossless": timer.baseline["mode"], "timed": timed, "verified_files": hashes}
    measured |= {"verified": _group_scores(final.verification), "unverified_clips": final.verification["skipped"]}
    if file and file.verification:
        hashes[tensorrt.FILE] = file.verification["sha256"]
        measured["tensorrt"] = _group_scores(file.verification)
    if final is not best:
        ratios = median_with_interval(final.result["timing"]["time_ratio_every_frame"])
        measured["key_frames"] = {"computed": key_frames.computed_share(final.result["clips"]), "time_ratio": ratios}
    return measured


def _group_scores(verification: Verification) -> dict[str, Any]:
    scores = {}
    for group in (HELD_OUT, SMOOTH, DRAWN):
        if rows := rows_of(verification, group):
            worst, sizes = min(row["psnr_change"] for row in rows), {row["clip"]: row["size"] for row in rows}
            scores[group] = mean_scores(rows) | {"worst_psnr_change": worst, "clips": sizes}
    return scores


def _describe_with_key_frames(model: Candidate, reducer: Reducer) -> str:
    timing, share = model.result["timing"], key_frames.computed_share(model.result["clips"])
    to_eager, to_lossless, to_every_frame = (
        describe_speed(timing[name]) for name in (*TIMES, "time_ratio_every_frame")
    )
    references = f", {to_eager} as fast as eager PyTorch, {to_lossless} as fast as the lossless baseline"
    if reducer.timer.export_plan.reason == ALREADY_ONNX:
        references = ""
    method = "" if timing["whole"] else f", cropped to at most {timing['size'][1]}x{timing['size'][2]} to fit --budget"
    return (
        f"{model.variant.description}, with the network on {100 * share:.0f} % of the frames: {to_every_frame} as fast "
        f"as on every frame{references}; timed on {timing['size'][0]} of the verified frames{method}"
    )


def _describe_tensorrt(file: tensorrt.TensorRTFile | None) -> str:
    if file is None:
        return ""
    if file.verification is None:
        return f"; no {tensorrt.FILE}, because {file.reason}"
    scores = _describe_scores(rows_of(file.verification, HELD_OUT))
    return f"; {tensorrt.FILE} is for TensorRT, and was not timed ({file.description}; on the CPU {scores})"


def _describe_baseline(reducer: Reducer, best: Candidate | None) -> str:
    """Return the speed of the lossless baseline; from the reduced model's own rounds, so that the figures agree."""
    fastest = reducer.timer.baseline["mode"]
    others = [mode for mode in reducer.timer.baseline["seconds"] if mode not in (EAGER, fastest)]
    slower = "".join(f"; {mode} does not beat that" for mode in others)
    if reducer.timer.export_plan.reason == ALREADY_ONNX:
        return "the ONNX file runs as it is, in OpenVINO"
    if fastest == EAGER and not reducer.network.is_simplified:
        return f"eager PyTorch is the fastest way to run the original{slower}"
    timing = best.result["timing"] if best else reducer.lossless_timing()
    network = "the network after the exact changes" if reducer.network.is_simplified else "the unchanged network"
    if "error" in timing:
        return f"{network} in {fastest}, whose timing failed ({timing['error']})"
    speed = describe_speed(ratios_of(*(timing[name] for name in TIMES)))
    given = "the given one " if reducer.network.is_simplified else ""
    return f"{network} in {fastest} is {speed} as fast as {given}in eager PyTorch{slower}"


def _describe_model(best: Candidate, reducer: Reducer) -> str:
    timer, timing = reducer.timer, best.result["timing"]
    frames, height, width = timing.get("size", timer.size)
    hardware = counted(timer.threads, "thread") if reducer.network.options.device == "cpu" else "CUDA, TF32 off"
    workload = f"timed on {counted(frames, 'frame')} of {height}x{width} LQ pixels with {hardware}"
    flops = f" ({100 * (1 - ratio):.0f} % fewer FLOPs)" if (ratio := best.result["flops_ratio"]) < 0.995 else ""
    if not best.variant.steps and reducer.network.is_simplified:
        speed = "" if "error" in timing else f": {describe_speed(timing['time_ratio'])} as fast as eager PyTorch"
        return f"only the exact changes{flops}, in {best.mode}{speed}; {workload}"
    if not best.variant.steps:
        return f"nothing within the tolerance is faster, so this is the unchanged network in {best.mode}; {workload}"
    to_eager, to_lossless = (describe_speed(timing[name]) for name in TIMES)
    exact = "the exact changes, " if reducer.network.is_simplified else ""
    return (
        f"{exact}{best.variant.description}{flops}, in {best.mode}: {to_eager} as fast as eager PyTorch, "
        f"{to_lossless} as fast as the lossless baseline; {workload}{_describe_float_layers(best, reducer)}"
    )


def _describe_float_layers(best: Candidate, reducer: Reducer) -> str:
    """Name the layers that could run in int8 but do not, most sensitive first."""
    step = next(filter(is_static_int8, best.variant.steps), None)
    if step is None:
        return ""
    layers = [removal.module for removal in reducer.plans["precision"].removals]
    in_graphs = list(filter(reducer.timer.export_plan.covers, layers))
    last = max(index for index, name in enumerate(in_graphs) if name in step.units)
    groups = {
        "too sensitive for int8": in_graphs[last + 1 :][::-1],
        "no faster in int8 on this CPU": [name for name in in_graphs[:last] if name not in step.units],
        "left in PyTorch": [name for name in layers if name not in in_graphs],
    }
    removed = tuple(f"{name}." for other in best.variant.steps if other.axis == "blocks" for name in other.units)
    remaining = {
        reason: [name for name in names if not f"{name}.".startswith(removed)] for reason, names in groups.items()
    }
    return "".join(f"; {reason}: {list_names(names, MAX_NAMED_LAYERS)}" for reason, names in remaining.items() if names)


def _describe_scores(rows: Sequence[Mapping[str, Any]]) -> str:
    means = mean_scores(rows)
    has_gt = not math.isnan(means["psnr_change"])
    name = "psnr_change" if has_gt else "psnr_to_original"
    form, unit = ("+.2f", "dB PSNR-Y") if has_gt else (".1f", "dB to the original")
    parts = [f"{means[name]:{form}} {unit}"]
    if len(rows) > 1:
        worst, low, high = min(rows, key=lambda row: row[name]), means[f"{name}_low"], means[f"{name}_high"]
        interval = "" if math.isnan(low) else f"95 % CI {low:{form}} to {high:{form}}; "
        parts[0] += f" ({interval}worst {worst[name]:{form}} on {worst['clip']})"
    if not math.isnan(means["lpips_change"]):
        parts.append(f"LPIPS {means['lpips_change']:+.3f}")
    if not math.isnan(means["self_lpips"]):
        parts.append(f"LPIPS at {means['self_lpips']:.1f} self-distances, worst tile at {means['self_tile']:+.0f} dB")
    if not math.isnan(means["flicker_change"]):
        parts.append(f"flicker {100 * means['flicker_change']:+.1f} %")
    if not math.isnan(means["sharpness"]):
        parts.append(f"{100 * means['sharpness']:.0f} % of the sharpness in transferred frames")
        if has_gt:
            parts.append(f"worst tile {-means['worst_tile']:+.1f} dB")
    if has_gt:
        parts.append(f"{means['psnr_to_original']:.1f} dB to the original")
    return ", ".join(parts)


def _describe_clips(rows: Sequence[Mapping[str, Any]], group: str) -> str:
    lengths = sorted({row["size"][0] for row in rows})
    length = str(lengths[0]) if len(lengths) == 1 else f"{lengths[0]} to {lengths[-1]}"
    _, height, width = max((row["size"] for row in rows), key=lambda size: size[1] * size[2])
    kind = "held-out" if group == HELD_OUT else "flat or dark" if rows[0]["is_region"] else "generated"
    clips = counted(len(rows), f"{kind} clip")
    if group != HELD_OUT:
        return f"{clips} of {length} frames at {height}x{width}"
    if all(row["whole"] for row in rows):
        return f"{clips} of {length} whole frames, up to {height}x{width}"
    return f"{clips} of {length} frames, cropped to {height}x{width} to fit --budget or memory"


def _describe_export(timer: Timer, best: Candidate | None) -> str:
    plan = timer.export_plan
    if best is not None and best.folder.no_graph:
        return f"no {MODEL_FILE}, because {best.folder.no_graph}"
    if plan.whole and best is not None:
        if not best.variant.has_int8:
            return f"{MODEL_FILE} and {FLOAT_FILE} are the same float32 graph, for any ONNX runtime, also in float16"
        return f"{MODEL_FILE} is for OpenVINO on a CPU; {FLOAT_FILE} is for GPU runtimes, also in float16"
    if plan.reason in (ALREADY_ONNX, export.unavailable_reason()):
        return f"none, because {plan.reason}"
    if plan.whole:
        return "no file was written"
    text = f"no {MODEL_FILE}, because the network does not export in one piece ({plan.reason})"
    if best is not None and best.mode == OPENVINO:
        parts = list_names([part.name for part in plan.parts], MAX_NAMED_LAYERS)
        return f"{text}; {100 * plan.share:.0f} % of its FLOPs run in OpenVINO ({parts}), and the rest in PyTorch"
    is_fallback = timer.network.options.runtime == "openvino" and not plan.share
    return f"{text}; it runs in PyTorch, without int8" if is_fallback else text
