"""The alignment check, which runs before any metric: can two clips be compared under the given policy?

The limits lie between the values of correct pairs and those of faulty ones. The correct pairs are 27 public outputs as
web encodes, and 359 outputs of twelve published networks and bicubic on 35 real clips (one or two frames of each):

    measured, largest        ground truth        input                  wrong                          limit
    shift                    0.22 px (GAN)       0.75 px (STAR)         crops of 6 to 32 px            0.26, 1.0
    drift to the borders     0.50 px (GAN)       0.97 px (AnimeSR)      1.45 to 1.52 (align_corners)   0.3, 1.0 (*)
    scatter                  0.16 px             0.40 px (SeedVR)       0.72 px (VEnhancer)            0.5
    gain, from 1             0.09 (AnimeSR)      0.19 (FlashVSR)        0.14 to 0.16 (range)           0.13, 0.6
    offset                   5.9                 9.0                    -                              10, 40
    error with / without     1.25 (GAN)          not judged             2.3 and more (on outputs that  1.5
      a matrix mix-up                                                   keep the colours)
    lag, second best / best  2.6 (smallest)      1.1 (STAR: uncertain)  -                              1.2

(*) or more if the regions disagree, as they do where a GAN has moved edges.
"""

import math
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, replace

from oasis.errors import UserError
from oasis.score.align.colour import ColourFit
from oasis.score.align.inspection import Inspection
from oasis.score.align.policy import NONE, Crop, Frames, Matrix, Policy, Resize, Shift
from oasis.score.align.registration import MIN_SIDE_FOR_DRIFT


@dataclass(frozen=True, kw_only=True)
class Limits:
    """The largest tolerated deviations: shift and drift in pixels, gain as a ratio, offset in grey levels."""

    shift: float
    drift: float
    gain: float
    offset: float


EXACT = Limits(shift=0.26, drift=0.3, gain=1.13, offset=10.0)
"""The limits for comparison with a ground truth."""
DEGRADED = Limits(shift=1.0, drift=1.0, gain=1.6, offset=40.0)
"""The limits for comparison with an LQ input, which is blurred, noisy, slightly shifted and lower in contrast."""


UNSTATED = Matrix()


class Mismatch(UserError):
    """The clips cannot be compared under the given policy.

    The message gives the finding and a policy that would resolve it. `finding` is the first part alone.
    `displaced` is the inspection of an output that shows the right frames and colours, but in another place.
    """

    def __init__(self, finding: str, remedy: str = "", displaced: Inspection | None = None) -> None:
        super().__init__(f"{finding}: {remedy}" if remedy else finding)
        self.finding = finding
        self.displaced = displaced


def check_alignment(inspection: Inspection, policy: Policy) -> Policy:
    """Check the alignment, and return the policy with `common` resolved into explicit offsets.

    Raises:
        Mismatch: If the clips differ in a way that `policy` does not cover.
    """
    exact = _resolve_common(policy, inspection)
    if problems := mismatches(inspection, exact):
        stated_policy = "" if policy == NONE else f" (not resolved by --align {shlex.quote(str(policy))})"
        suggestion = suggest_policy(inspection, policy.matrix)
        remedy = "no suitable alignment could be inferred from the frames"
        if suggestion:
            remedy = f"--align {shlex.quote(str(suggestion))}"
        raise Mismatch(
            f"{'; '.join(problems)}{stated_policy}", remedy, inspection if _is_displaced(inspection) else None
        )
    return exact


def _is_displaced(inspection: Inspection) -> bool:
    """Return whether only the position of the content differs. Other content may be another clip's output."""
    placement, output, reference = inspection.placement, inspection.output, inspection.reference
    if not (placement and placement.mostly_matched) or output.frames != reference.frames:
        return False
    if not inspection.registered:
        return True
    has_other_colours = inspection.colour and _has_colour_mismatch(inspection.colour, _limits(inspection))
    return output == reference and not (has_other_colours or inspection.lag or inspection.runs)


def mismatches(inspection: Inspection, policy: Policy) -> list[str]:
    """Return the differences that `policy` does not cover, in words; empty if the clips can be compared."""
    if policy.unregistered:
        return []
    problems = list(_mismatches_of_size(inspection, policy))
    if policy.as_is:
        return problems
    if inspection.where and (problems or _has_spatial_mismatch(inspection, policy)):
        problems.append(inspection.where)
    problems += _mismatches_in_time(inspection, policy)
    if inspection.colour and _has_colour_mismatch(inspection.colour, _limits(inspection)):
        problems.append(str(inspection.colour))
    return problems


def _mismatches_of_size(inspection: Inspection, policy: Policy) -> Iterator[str]:
    """Yield the differences in frame count and frame size that the policy does not resolve."""
    output, reference = inspection.output, inspection.reference
    if output.frames != reference.frames and not policy.frames:
        yield f"the output has {output.frames} frames, but the reference has {reference.frames}"
        reference = replace(reference, frames=output.frames)
    try:
        policy.fit(output, reference)
    except ValueError as error:
        yield str(error)


def _mismatches_in_time(inspection: Inspection, policy: Policy) -> Iterator[str]:
    """Yield temporal offsets that the policy does not resolve, and spatial shifts that change over time."""
    start = policy.frames.start if policy.frames else 0
    compared = _compared_outputs(policy, inspection.output.frames)
    if inspection.rate:
        yield (
            f"both span the same time, with {inspection.rate:.2g} output frames for each reference frame; keep only "
            "the frames that correspond"
        )
    elif inspection.runs:
        out_of_sync = (run for run in inspection.runs if run.lag != start)
        if any(min(run.last + 1, compared.stop) - max(run.first, compared.start) > 1 for run in out_of_sync):
            yield f"{inspection.jumps}, so the frames do not correspond (one was repeated or dropped)"
    elif inspection.lag not in (None, start):
        yield f"output frame i shows reference frame i{inspection.lag:+d}"
    if inspection.move and inspection.move.frame in compared[1:]:
        yield inspection.moved


def suggest_policy(inspection: Inspection, stated: Matrix = UNSTATED) -> Policy | None:
    """Return a policy with the `stated` matrices that makes these clips, and others like them, comparable, or None."""
    if inspection.placement and not inspection.registered:
        return Policy(unregistered=True, matrix=stated)
    policy = Policy(matrix=stated, resize=Resize() if inspection.resized else None)
    if _resolve_common(common := replace(policy, common=True), inspection) != policy:
        policy = common
    if inspection.runs and not policy.frames:
        first = inspection.runs[0]
        if 2 * (first.last + 1) >= inspection.output.frames:  # long enough to represent the clip
            policy = replace(policy, frames=Frames(start=first.lag, count=first.last + 1 - max(0, -first.lag)))
    if any(_mismatches_in_time(replace(inspection, move=None), _resolve_common(policy, inspection))):
        return None  # `as-is` would compare other moments
    if mismatches(inspection, _resolve_common(policy, inspection)):
        policy = replace(policy, as_is=True)
    return None if mismatches(inspection, _resolve_common(policy, inspection)) else policy


def _resolve_common(policy: Policy, inspection: Inspection) -> Policy:
    """Replace `common` by the region and frames that both clips show. Explicit parts of the policy are kept."""
    if not policy.common:
        return policy
    exact = replace(policy, common=False, resize=policy.resize if inspection.resized else None)
    if not mismatches(replace(inspection, colour=None), exact):
        return exact
    exact = replace(exact, frames=policy.frames or _common_frames(inspection))
    placement, output, reference = inspection.placement, inspection.output, inspection.reference
    if exact.crop or exact.shift or exact.resize or placement is None or not inspection.registered:
        return exact
    x = _round_offset(placement.x, reference.width - output.width, inspection)
    y = _round_offset(placement.y, reference.height - output.height, inspection)
    whole = (x, y, output.width, output.height) == (0, 0, reference.width, reference.height)
    return exact if whole else replace(exact, shift=Shift(x=x, y=y))


def _compared_outputs(policy: Policy, outputs: int) -> range:
    """Return the output frames that are compared."""
    if policy.frames is None:
        return range(outputs)
    first = max(0, -policy.frames.start)
    return range(first, outputs if policy.frames.count is None else first + policy.frames.count)


def _limits(inspection: Inspection) -> Limits:
    return DEGRADED if inspection.degraded else EXACT


def _has_spatial_mismatch(inspection: Inspection, policy: Policy) -> bool:
    placement = inspection.placement
    limits = _limits(inspection)
    if placement is None:
        return False
    output, reference = inspection.output, inspection.reference
    other_size = (output.height, output.width) != (reference.height, reference.width)
    if not inspection.registered or inspection.resized != (other_size and policy.resize is not None):
        return True
    crop, shift = policy.crop or Crop(), policy.shift or Shift()
    # Deviations within three standard errors do not count. The error of a slope is about twice as large, and that is
    # doubled because a network's distortions are correlated between regions.
    noise = 3 * placement.scatter / math.sqrt(placement.matched)
    max_shift = limits.shift * max(1, MIN_SIDE_FOR_DRIFT / min(output.height, output.width))
    distance = max(abs(placement.x - crop.left - shift.x), abs(placement.y - crop.top - shift.y))
    drift = max(abs(placement.drift_x), abs(placement.drift_y))
    return distance > max(max_shift, noise) or drift > max(limits.drift, 4 * noise)


def _has_colour_mismatch(fit: ColourFit, limits: Limits) -> bool:
    has_wrong_gain = any(not 1 / limits.gain <= gain <= limits.gain for gain in fit.gain)
    return fit.mistake is not None or has_wrong_gain or any(abs(offset) > limits.offset for offset in fit.offset)


def _round_offset(measured: float, slack: int, inspection: Inspection) -> int:
    """Round a measured offset to an integer number of pixels.

    Against an LQ reference, it snaps to a nearby typical crop position (start, centre or end).
    """
    usual = min((0, slack // 2, slack), key=lambda offset: abs(measured - offset))
    near = inspection.degraded and abs(measured - usual) <= _limits(inspection).shift
    return usual if near else round(measured)


def _common_frames(inspection: Inspection) -> Frames | None:
    start = inspection.lag or 0
    outputs, references = inspection.output.frames, inspection.reference.frames
    if not start and outputs == references:
        return None
    return Frames(start=start, count=min(outputs - max(0, -start), references - max(0, start)))
