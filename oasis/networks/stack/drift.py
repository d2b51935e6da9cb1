"""Detect the drift of a recurrent network in a window of frames, and fade to the output of a restarted state.

A network that was trained on short clips can pile up false detail on long ones. Its output then disagrees with the
input more than that of a fresh state does on the same frames. The comparison with a fresh state cancels what is no
drift: the network's own denoising or colour shift, and the effects of cuts, fades and content.
"""

import contextlib
from collections.abc import Callable, Sequence
from typing import TypeAlias

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.model.feather import linear_ramp
from oasis.networks.stack.capabilities import capabilities_of

WINDOW = 15
"""Frames that a restarted state runs for, as in BasicVSR's training."""
OVERLAP = 3
"""Frames that a restarted state shares with the next one."""
STRIDE = WINDOW - OVERLAP
SAFE_LENGTH = 16
"""Clips of at most so many frames are not checked."""
TOLERANCE = 0.1
"""The excess disagreement, as a share of a fresh state's, from which frames drift.

On crops of training clips and still shots, BasicVSR had at least 0.14 wherever it was 0.4 dB or more below clips of 15
frames, and at most 0.04 in 17 of the 18 other windows.
"""
_RUINED = 4.0  # the excess from which frames are too bad to fade from
_FLOOR = (0.5 / 127.5) ** 2  # half a level of 255 counts as agreement
_PROBE = 64  # the side of the crop that is tried first, in input pixels
_MARGIN = 8  # its context
_GRID = 4  # the steps of its position

Frames: TypeAlias = Sequence[Float[Tensor, "1 3 y x"]]
FreshRun: TypeAlias = Callable[[Float[Tensor, "1 3 t h w"]], Frames]
"""Upscales a clip in [-1, 1], starting from a fresh state."""


def can_drift(model: nn.Module, frames: int) -> bool:
    """Return whether a network may carry a state through a clip of this length for longer than a restarted one."""
    return frames > SAFE_LENGTH and capabilities_of(model).may_drift


def checking_cost(height: int, width: int) -> float:
    """Return the least cost of `restart_if_drifting` on frames of this size, relative to that of upscaling them."""
    share = min(height, _PROBE) * min(width, _PROBE) / (height * width)
    return WINDOW / STRIDE * (share if _is_worth_cropping(height, width) else 1.0)


def restart_if_drifting(
    run: FreshRun, lq: Float[Tensor, "1 3 t h w"], output: Frames, tolerance: float = TOLERANCE
) -> Frames | None:
    """Return the output of a fresh state for a window if `output`, that of its first frames, drifts; otherwise None."""
    if not all(frame.sum(dtype=torch.float32).isfinite() for frame in output):
        return run(lq)
    settled = _settled(output)
    tolerance *= WINDOW / lq.shape[2]  # in a short last window, a fresh state finds less true detail
    if _is_worth_cropping(*lq.shape[3:]):
        with contextlib.suppress(RuntimeError, ValueError, AssertionError):  # a network of a fixed size
            if _excess_on_worst_crop(run, lq, output, settled) <= tolerance / 2:
                return None
    fresh = run(lq)
    return fresh if _excess(lq, output, fresh, settled) > tolerance else None


def join_window(
    lq: Float[Tensor, "1 3 t h w"], output: Frames, fresh: Frames | None, tail: Frames, *, is_first: bool
) -> tuple[Frames, Frames]:
    """Return the final frames of a window, and its tail: the frames of a restart that the next window fades from.

    `fresh` replaces `output` unless it is None. Without a `tail`, it fades in from `output`, if that is still usable.
    """
    frames = list(output if fresh is None else fresh)
    if fresh is not None and not tail and not is_first:
        tail = output[:OVERLAP] if _excess(lq, output, fresh, range(min(OVERLAP, len(output)))) <= _RUINED else []
    for number, (earlier, weight) in enumerate(zip(tail, linear_ramp(OVERLAP).tolist(), strict=False)):
        frames[number] = torch.lerp(earlier.float(), frames[number].float(), weight)
    return frames[: len(output)], [frame.clone() for frame in frames[len(output) :]]


def merge_spans(spans: Sequence[Sequence[int]]) -> list[list[int]]:
    """Return sorted [start, stop) pairs of frame numbers, with those that touch or overlap joined."""
    merged: list[list[int]] = []
    for start, stop in sorted(map(tuple, spans)):
        if merged and start <= merged[-1][1]:
            merged[-1][1] = max(merged[-1][1], stop)
        else:
            merged.append([start, stop])
    return merged


def describe_restarts(spans: Sequence[Sequence[int]]) -> str:
    """Tell the user in which [start, stop) pairs of frames the state was restarted."""
    listed = ", ".join(f"{start} to {stop - 1}" for start, stop in spans[:3])
    more = f" and {len(spans) - 3} more places" if len(spans) > 3 else ""
    return (
        f"the network drifted from its input in frames {listed}{more}, so its state was restarted there every "
        f"{STRIDE} frames, with an overlap of {OVERLAP}"
    )


def _settled(output: Frames) -> range:
    """Return the frames that are compared: the later half, because a fresh state needs some to settle."""
    return range(len(output) // 2, len(output))


def _is_worth_cropping(height: int, width: int) -> bool:
    return height * width > 2 * _PROBE**2 and min(height, width) >= _GRID


def _excess(lq: Float[Tensor, "1 3 t h w"], output: Frames, fresh: Frames, numbers: range) -> float:
    """Return how much more `output` disagrees with the input than `fresh`, as a share of the latter's distance."""
    difference = _disagreement(lq, output, numbers).mean() - _disagreement(lq, fresh, numbers).mean()
    return float(difference) / _distance(lq, fresh, _settled(output))


def _excess_on_worst_crop(run: FreshRun, lq: Float[Tensor, "1 3 t h w"], output: Frames, numbers: range) -> float:
    """Estimate `_excess` from above, by running only the crop in which `output` disagrees most."""
    scale = output[0].shape[2] // lq.shape[3]
    disagreement = _disagreement(lq, output, numbers)
    cells = F.avg_pool2d(disagreement, _GRID * scale)
    rows, columns = (min(count, (_PROBE - 2 * _MARGIN) // _GRID) for count in cells.shape[2:])
    means = F.avg_pool2d(cells, (rows, columns), stride=1)
    corner = divmod(int(means.argmax()), means.shape[3])
    crop = []
    inside = []
    for cell, count, side in zip(corner, (rows, columns), lq.shape[3:], strict=True):
        start = max(min(cell * _GRID - _MARGIN, side - _PROBE), 0)
        crop.append(slice(start, start + _PROBE))
        inside.append(slice((cell * _GRID - start) * scale, ((cell + count) * _GRID - start) * scale))
    part = lq[..., crop[0], crop[1]]
    fresh = _disagreement(part, run(part), numbers)[..., inside[0], inside[1]]
    return float(means.max() - fresh.mean()) / _distance(lq, output, numbers)


def _disagreement(lq: Float[Tensor, "1 3 t h w"], output: Frames, numbers: range) -> Float[Tensor, "1 1 y x"]:
    """Return each pixel's mean squared distance from the range of values that the enlarged input takes there.

    An average over time stays within this range, so noise and motion that a network smooths do not count.
    """
    low, high = _enlarge(lq.amin(dim=2), output), _enlarge(lq.amax(dim=2), output)
    total = torch.zeros_like(low)
    for number in numbers:
        frame = output[number].float().clamp(-1, 1)
        total += (frame - frame.clamp(low, high)).square_()
    return total.mean(dim=1, keepdim=True) / len(numbers)


def _distance(lq: Float[Tensor, "1 3 t h w"], output: Frames, numbers: range) -> float:
    """Return the mean squared difference between some output frames and their enlarged inputs."""
    errors = (F.mse_loss(output[n].float().clamp(-1, 1), _enlarge(lq[:, :, n], output)) for n in numbers)
    return float(sum(errors)) / len(numbers) + _FLOOR


def _enlarge(frame: Float[Tensor, "1 3 h w"], like: Frames) -> Float[Tensor, "1 3 y x"]:
    size = like[0].shape[2:]
    return F.interpolate(frame.to(like[0].device, torch.float32), size, mode="bicubic", antialias=True).clamp_(-1, 1)
