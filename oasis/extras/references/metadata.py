"""Compare the metadata of runs, such as frame rate and value range. Any difference counts as a change."""

from collections.abc import Iterator, Sequence

from oasis.extras.references.arrays import RANGE
from oasis.extras.references.sketch import Sketch

TIMES, LEVELS = 3.0, 3.0
"""Values may exceed their range by `TIMES` the largest excess of any reference, plus `LEVELS` grey levels."""
LABELS = {
    "bits of a sample": "bit depth",
    "range of levels": "colour range",
    "shape of a pixel": "pixel aspect ratio",
    "sound": "audio",
}
"""Display names of the properties whose keys, which are stored in sketches, are not the standard terms."""


def differences(references: Sequence[Sketch], new: Sketch) -> list[str]:
    """Return a sentence for each metadata property that matches none of the references that have it."""
    sentences = []
    for name, value in new.form.items():
        known = sorted({run.form[name] for run in references if name in run.form})
        if known and value not in known:
            sentences.append(f"{LABELS.get(name, name)}: {value} (references: {' or '.join(known)})")
    usual = [run.overshoot for run in references if RANGE in run.form]
    if usual and new.overshoot > TIMES * max(usual) + LEVELS:
        sentences.append(
            f"its values lie up to {new.overshoot / 255:.0%} outside the range {new.form[RANGE]}, compared with "
            f"{max(usual) / 255:.0%} for the references"
        )
    return sentences


def not_compared(references: Sequence[Sketch], new: Sketch) -> Iterator[str]:
    """Yield a note for each part of a run that the comparison does not cover."""
    if new.opacity and not any(run.form for run in references):
        yield (
            "its alpha channel is not compared, because the references were recorded by an older version; record "
            "them again"
        )
    if new.form.get("sound", "none") != "none":
        yield "only the channels and sample rate of its audio are compared, not the content"
