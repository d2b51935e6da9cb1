"""Say who holds idle memory, and what to change."""

import bisect
import re
from collections import Counter
from collections.abc import Sequence

from oasis.core.runs.formatting import list_names
from oasis.profiling.idle import spans as kinds
from oasis.profiling.idle.spans import Span, Usages
from oasis.profiling.trace.records import Holder
from oasis.profiling.trace.steps import Run

MAX_NAMES = 2
"""How many holders or layers a finding names."""
_ADVICE = {
    (kinds.NEVER_READ, ""): "Nothing reads this tensor, so do not compute or keep it.",
    (kinds.NEVER_READ, kinds.LONGER_CLIP): "Only a further chunk would read this state, so skip it for the last one.",
    (kinds.NEVER_READ, kinds.MAYBE_NEXT_CLIP): (
        "Only a further chunk or clip could read these values. If each clip starts afresh, do not keep the last ones."
    ),
    (kinds.HELD, ""): "Drop every reference to it (a variable, a list or a cache) after its last read.",
    (kinds.HELD, kinds.NEXT_CLIP): (
        "This cache outlives its stage, so clear it there, and compute or load it again for each clip."
    ),
    (kinds.HELD, kinds.MAYBE_NEXT_CLIP): (
        "Drop every reference to it after its last read, unless the next clip reads it too, as a table or a state."
    ),
    (kinds.PARTLY_READ, ""): "Compute only the part that is read, or clone that part so that the rest is freed.",
    (kinds.PARTLY_READ, kinds.MAYBE_NEXT_CLIP): (
        "Clone the part that is read so that the rest is freed, unless the next clip reads that rest."
    ),
}
_ADVICE_BY_CAUSE = {
    kinds.CAST_WEIGHTS: (
        "These are copies of weights, as autocast caches them: call requires_grad_(False) on the model."
    ),
    kinds.SAVED_FOR_BACKWARD: (
        "Autograd keeps these tensors, so run the model under torch.no_grad(); a new analysis then shows those that "
        "variables still hold."
    ),
    kinds.CHECKPOINT: "This checkpoint is only copied into the model, so {remedy}.",
}
_ADVICE_ON_WEIGHTS = {
    (kinds.NEVER_READ, True): "These weights are on the GPU unused, so move them there only when they are needed.",
    (kinds.NEVER_READ, False): "These weights are not used, so do not load them.",
    (kinds.HELD, True): "These weights are only copied, so delete them after that, or copy them on the CPU.",
    (kinds.HELD, False): "These weights are only copied, so delete them after that.",
    (kinds.CONVERTED, True): "Convert these weights before they move to the GPU, as in model.half().cuda().",
    (kinds.IDLE_WEIGHTS, True): "Move {part} to the GPU just before it runs, and back to the CPU after it.",
    (kinds.IDLE_WEIGHTS, False): "Load {part} just before it runs, and delete it afterwards.",
}


def advice_on(span: Span, part: str, holders: Sequence[Holder], *, is_on_gpu: bool) -> str:
    """Return what to change so that the storage of a span, which belongs to some part, is not idle."""
    if span.is_weight:
        return _ADVICE_ON_WEIGHTS[span.kind, is_on_gpu].format(part=part)
    if span.cause:
        remedy = "load it on the CPU (map_location='cpu')" if is_on_gpu else "delete it after that"
        return _ADVICE_BY_CAUSE[span.cause].format(remedy=remedy)
    if (span.kind, span.needed_again) != (kinds.HELD, "") or not holders:
        return _ADVICE.get((span.kind, span.needed_again), _ADVICE[span.kind, ""])
    call = next((holder for holder in holders if holder.is_call), None)
    if call is None:
        return "Drop every reference to it after its last read, with `del` or by assigning None."
    if all(holder.is_call for holder in holders):
        return f"Only {call} holds it, as its argument. Call those layers one by one, so that the first one frees it."
    return f"As an argument, it lives until {call} returns, so `del` is not enough. Pass it in a list, and pop it."


def holders_of(spans: Sequence[Span], at: int, run: Run) -> list[Holder]:
    """Return the holders of the storages that are idle at a step, those with the most bytes first.

    If no snapshot saw them idle, the other spans of their finding stand in, which are the same line at other times.
    """
    largest_first = sorted(spans, key=lambda span: -span.bytes)
    steps = [run.moments[snapshot.moment] for snapshot in run.snapshots]

    def while_idle(span: Span) -> Sequence[Holder]:
        within = range(bisect.bisect_left(steps, span.steps.start), bisect.bisect_left(steps, span.steps.stop))
        if not within:
            return ()
        nearest = min(within, key=lambda position: abs(steps[position] - at))
        return span.storage.holders_at(run.snapshots[nearest].moment) or ()

    sizes = Counter[Holder]()
    for span in (span for span in largest_first if at in span.steps):
        sizes.update(dict.fromkeys(while_idle(span), span.bytes))
    if sizes:
        return [holder for holder, _ in sizes.most_common()]
    return next((list(found) for found in map(while_idle, largest_first) if found), [])


def describe_holders(holders: Sequence[Holder]) -> str:
    """Return the first variables among some holders, or else the call."""
    variables = [holder for holder in holders if not holder.is_call]
    return list_names([str(holder) for holder in variables or holders], MAX_NAMES)


def layers_of(spans: Sequence[Span], usages: Usages) -> str:
    """Return the layers with the most bytes among some idle weights, or "" if these are all that their owner has."""
    stages = usages.stages
    owner, idle = stages.owner_of(spans[0].storage), {span.storage for span in spans}
    others = (x for x, usage in usages.of.items() if usage.is_loaded and usage.uses and x.weights and x not in idle)
    if spans[0].unit or spans[0].kind == kinds.CONVERTED or all(stages.owner_of(x) != owner for x in others):
        return ""
    sizes = Counter[str]()
    for span in spans:
        if layer := stages.layer_of(span.storage):
            sizes[re.sub(r"\b\d+\b", "*", layer)] += span.bytes
    return list_names([name for name, _ in sizes.most_common() if name != "*"], MAX_NAMES)
