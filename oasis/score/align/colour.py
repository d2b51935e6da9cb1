"""Measure colour differences between two registered clips, and recognise common conversion mistakes."""

from dataclasses import dataclass

import numpy as np
from jaxtyping import Float
from numpy import ndarray

from oasis.core.luma import BT601, BT709

SWAPPED = "red and blue swapped"
MATRIX_MISTAKES = {"BT.601 decoded as BT.709": (601, 709), "BT.709 decoded as BT.601": (709, 601)}
"""The matrices with which a clip was encoded and decoded, by the name of the mistake."""
AS_IF = ", as if "
"""Precedes a mistake in a description of colours."""
_CLEAR = 0.3  # how far from 0 or 1 a regression coefficient may be; the colour changes of GANs reach 0.37 by both
_MIN_CHANGE = 0.5  # mean squared change, in grey levels, below which a mistake cannot be detected
_SHARE_OF_MISTAKE = (0.6, 1.4)  # regression coefficients that count as this mistake; 1 is an exact match
_MIN_REDUCTION = 3.0  # factor by which undoing a mistake of range must reduce the mean squared difference
_MIN_CHANNEL_REDUCTION = 1.5  # the same for channels; the colour changes of published networks reach 1.25


@dataclass(frozen=True, kw_only=True)
class ColourFit:
    """output = gain * (reference - 128) + 128 + offset per channel, by least squares over means of cells, 0..255.

    Attributes:
        mistake: The known mistake that explains the difference, None if there is none.
        clear_matrix_mistakes: The `MATRIX_MISTAKES` that the colours show.
        possible_matrix_mistakes: Those that they neither show nor rule out, and that would change the scores.
    """

    gain: tuple[float, ...]
    offset: tuple[float, ...]
    mistake: str | None
    clear_matrix_mistakes: tuple[str, ...] = ()
    possible_matrix_mistakes: tuple[str, ...] = ()

    def __str__(self) -> str:
        gains = " ".join(f"{gain:.2f}" for gain in self.gain)
        offsets = " ".join(f"{offset:+z.1f}" for offset in self.offset)
        mistake = f"{AS_IF}{self.mistake}" if self.mistake else ""
        return f"colours have gain {gains} and offset {offsets}{mistake}"


def _rgb_to_ycbcr(weights: Float[ndarray, "3"]) -> Float[ndarray, "3 3"]:
    """Return the matrix from RGB to Y'CbCr for the luma weights of a standard (ITU-R BT.601-7, BT.709-6)."""
    red, _, blue = weights
    luma = np.array([red, 1 - red - blue, blue])
    chroma_blue = (np.array([0, 0, 1]) - luma) / (2 * (1 - blue))
    chroma_red = (np.array([1, 0, 0]) - luma) / (2 * (1 - red))
    return np.stack([luma, chroma_blue, chroma_red])


_BT601, _BT709 = _rgb_to_ycbcr(BT601), _rgb_to_ycbcr(BT709)
_CHANNEL_MISTAKES = {
    SWAPPED: np.eye(3)[::-1],
    "BT.601 decoded as BT.709": np.linalg.inv(_BT709) @ _BT601,
    "BT.709 decoded as BT.601": np.linalg.inv(_BT601) @ _BT709,
}
_RANGE_MISTAKES = {
    "full range decoded as limited": (255 / 219, -16 * 255 / 219),
    "limited range decoded as full": (219 / 255, 16.0),
}


def compare_colours(output: Float[ndarray, "n 3"], reference: Float[ndarray, "n 3"]) -> ColourFit:
    """Compare the colours (0..255) of corresponding pixels.

    Wrong channel orders and matrices are detected by regressing the difference on the change that each would cause. A
    free gain and offset per channel absorb a method's own colour drift. A GAN's changes of saturation can resemble a
    wrong matrix, so the mistake must also explain a good part of the difference. Wrong ranges are detected by the mean
    squared difference.
    """
    spread = reference - reference.mean(axis=0)
    variance = (spread**2).sum(axis=0)
    gain = np.where(variance > len(reference), (spread * output).sum(axis=0) / np.maximum(variance, 1), 1)
    offset = output.mean(axis=0) - 128 - gain * (reference.mean(axis=0) - 128)
    mistake = _channel_mistake(output, reference) or _range_mistake(output, reference)
    verdicts = {name: _has_matrix_mistake(output, reference, name) for name in MATRIX_MISTAKES}
    return ColourFit(
        gain=tuple(gain.tolist()),
        offset=tuple(offset.tolist()),
        mistake=mistake,
        clear_matrix_mistakes=tuple(name for name, verdict in verdicts.items() if verdict or name == mistake),
        possible_matrix_mistakes=tuple(name for name, verdict in verdicts.items() if verdict is None),
    )


def _has_matrix_mistake(output: Float[ndarray, "n 3"], reference: Float[ndarray, "n 3"], name: str) -> bool | None:
    """Return whether the difference contains the change that a mistake causes, or None if that is unclear.

    The difference is regressed on that change, once as it is and once after a gain per channel. Either alone can be
    misled by the colours of a GAN, so both must agree. A change too small to matter never counts as unclear.
    """
    change, difference = np.clip(reference @ _CHANNEL_MISTAKES[name].T, 0, 255) - reference, output - reference
    pairs = [(change, difference), (_residuals_of_gain(change, reference), _residuals_of_gain(difference, reference))]
    shares = [float(np.mean(x * y) / np.mean(x**2)) for x, y in pairs if np.mean(x**2) > _MIN_CHANGE / 10]
    for is_mistaken in (False, True):
        if all(abs(share - is_mistaken) <= _CLEAR for share in shares):
            return is_mistaken
    return None if np.mean(change**2) >= _MIN_CHANGE else False


def _channel_mistake(output: Float[ndarray, "n 3"], reference: Float[ndarray, "n 3"]) -> str | None:
    error_by_mistake: dict[str, float] = {}
    for name, matrix in _CHANNEL_MISTAKES.items():
        change = np.clip(reference @ matrix.T, 0, 255) - reference
        expected, observed = (_residuals_of_gain(values, reference) for values in (change, output - reference))
        power = float(np.mean(expected**2))
        share = float(np.mean(expected * observed)) / power if power else 0.0
        before, after = float(np.mean(observed**2)), float(np.mean((observed - expected) ** 2))
        is_similar = power >= _MIN_CHANGE and _SHARE_OF_MISTAKE[0] <= share <= _SHARE_OF_MISTAKE[1]
        if is_similar and before >= _MIN_CHANNEL_REDUCTION * after:
            error_by_mistake[name] = after
    return min(error_by_mistake, key=lambda name: error_by_mistake[name]) if error_by_mistake else None


def _residuals_of_gain(values: Float[ndarray, "n 3"], reference: Float[ndarray, "n 3"]) -> Float[ndarray, "n 3"]:
    spread = reference - reference.mean(axis=0)
    values = values - values.mean(axis=0)
    variance = (spread**2).sum(axis=0)
    return values - spread * (values * spread).sum(axis=0) / np.where(variance > 0, variance, 1)


def _range_mistake(output: Float[ndarray, "n 3"], reference: Float[ndarray, "n 3"]) -> str | None:
    before = float(np.mean((output - reference) ** 2))
    for name, (gain, offset) in _RANGE_MISTAKES.items():
        after = float(np.mean((output - np.clip(gain * reference + offset, 0, 255)) ** 2))
        if before >= _MIN_CHANGE and before >= _MIN_REDUCTION * after:
            return name
    return None
