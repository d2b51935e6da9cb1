"""Upgrade the files of a profiling run."""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray


def corrected_labels(labels: NDArray[np.str_], prefer_one_frame: Sequence[bool]) -> NDArray[np.str_]:
    """Return the labels of looks.npz. Earlier versions called the least local head global, even within one frame."""
    return np.where((labels == "most global") & prefer_one_frame, "least local", labels)
