"""Rank the units of all axes on the calibration clips, and plan the variants to execute."""

import contextlib
import functools
from collections.abc import Sequence
from dataclasses import replace

import torch
from jaxtyping import Float
from torch import Tensor
from tqdm import tqdm

from oasis.core.runs import failures as noted_failures
from oasis.core.runs.gradients import Effects, NoGradient, backpropagate_noise, memory_limit
from oasis.core.runs.seeding import seeded
from oasis.errors import one_line
from oasis.networks.inference import forward_clip
from oasis.networks.reduced.steps import Step
from oasis.profiling.recording.recorder import is_external
from oasis.redundancy.inputs.original_model import ALREADY_ONNX, OriginalModel
from oasis.redundancy.ranking.axes import AXES, apply_steps
from oasis.redundancy.ranking.axis import Axis, NotApplicable, Plan
from oasis.redundancy.ranking.cropping import MAX_SAVED_BYTES, on_largest_crop
from oasis.redundancy.ranking.temporal import Profile

ABLATED_CLIPS, MAX_ABLATED_UNITS = 2, 256
"""Without gradients, blocks and heads are removed one at a time on a few clips, unless there are too many."""
_FAILURES = (NotApplicable, NoGradient, RuntimeError, ValueError, IndexError, MemoryError)
"""Such a failure in the user's model costs one axis, not the analysis."""


def plan_axes(network: OriginalModel, names: Sequence[str], profile: Profile = ()) -> dict[str, Plan]:
    """Return the plan of every axis. One that cannot be analysed has no variants, and a note that says why.

    The temporal `profile` becomes part of the plan of the frames axis.
    """
    plans: dict[str, Plan] = {}
    axes: list[Axis] = []
    is_graph = any(map(is_external, network.model.modules())) and next(network.model.parameters(), None) is None
    for name in names:
        try:
            if is_graph and name not in ("frames", "regions"):
                raise NotApplicable(ALREADY_ONNX)
            axes.append(AXES[name](network))
        except _FAILURES as error:
            plans[name] = Plan(note=_describe_failure(error), reach=0.0)
    ranked = [axis for axis in axes if axis.needs_gradients]
    failures: dict[str, str] = {}
    groups = [[axis for axis in ranked if not axis.needs_own_pass]]
    groups += [[axis] for axis in ranked if axis.needs_own_pass]
    for group in filter(None, groups):
        failures |= rank_by_gradients(network, group)
    for axis in axes:
        plans[axis.name] = _plan(axis, failures.get(axis.name))
    if "frames" in plans:
        plans["frames"] = replace(plans["frames"], profile=profile)
    return {name: plans[name] for name in names}


def _plan(axis: Axis, failure: str | None) -> Plan:
    if failure is not None:
        axis.effects = Effects()
        with contextlib.suppress(*_FAILURES):  # the note on the backward pass stands
            axis.effects = _effects_by_ablation(axis)
        failure = f"ranked by ablation, because {failure}" if axis.effects.passes else failure
    try:
        plan = axis.plan()
    except NotApplicable as reason:
        return Plan(note=failure or str(reason), reach=0.0)
    return plan if failure is None else replace(plan, note="; ".join(filter(None, (plan.note, failure))))


def ablate(network: OriginalModel, steps: Sequence[Step], clips: int) -> Float[Tensor, "steps"]:
    """Return the mean squared error of the output, in 0..1, that each step causes on the first calibration clips."""
    inputs = network.inputs(clips)
    originals = [forward_clip(network.model, lq) for lq in inputs]
    errors = torch.zeros(len(steps))
    for index, step in enumerate(tqdm(steps, desc="ablating", unit="unit", leave=False)):
        model = apply_steps(network.copy(), [step], network)
        for lq, original in zip(inputs, originals, strict=True):
            errors[index] += float(((forward_clip(model, lq) - original) / 2).square().mean()) / len(inputs)
        del model  # before the next copy is made
    return errors


def _effects_by_ablation(axis: Axis) -> Effects:
    effects, removals = Effects(), axis.single_removals()
    steps = [step for group in removals.values() for step in group]
    if 0 < len(steps) <= MAX_ABLATED_UNITS:
        errors = ablate(axis.network, steps, ABLATED_CLIPS)
        if errors.isfinite().any():  # a unit without which the output is NaN is the most important one
            parts = errors.nan_to_num(1, 1).split([len(group) for group in removals.values()])
            for key, unit_errors in zip(removals, parts, strict=True):
                effects.add(key, unit_errors.sqrt()[:, None])
            effects.end_pass()
    return effects


def _describe_failure(error: BaseException) -> str:
    if isinstance(error, NotApplicable | NoGradient):
        return str(error)
    noted_failures.note()  # unlike those, it is no finding about the model
    if noted_failures.is_out_of_memory(error):
        return "the backward pass does not fit into memory; use a smaller --crop or fewer --frames"
    reason = one_line(error, 200)  # such as an operator without a derivative
    return f"the model cannot be differentiated or traced ({reason})"


def rank_by_gradients(network: OriginalModel, axes: Sequence[Axis]) -> dict[str, str]:
    """Backpropagate through every calibration clip for some axes; return why it failed, by axis."""
    shrink = 1.0
    label = "ranking " + ", ".join(axis.name for axis in axes)
    try:
        for number, lq in enumerate(tqdm(network.inputs(), desc=label, unit="clip", leave=False)):
            backward = functools.partial(_backward, network, axes, seed=network.options.seed + number)
            _, shrink = on_largest_crop(backward, lq, shrink)
    except _FAILURES as error:
        return {axis.name: _describe_failure(error) for axis in axes}
    return {}


def _backward(network: OriginalModel, axes: Sequence[Axis], lq: Tensor, seed: int) -> None:
    with contextlib.ExitStack() as stack, seeded(), torch.enable_grad():
        for axis in axes:
            stack.enter_context(axis.probing())
        with memory_limit(MAX_SAVED_BYTES):
            output = network.model(lq)  # the hooks start the graph, so that layers before them need no gradient
        effects = [axis.effects for axis in axes]
        backpropagate_noise((output + 1) / 2, effects, seed, max(axis.passes for axis in axes))
