"""The six axes of redundancy.

A new axis is a subclass of `ranking.axis.Axis` in a file here. It needs an entry below and in `options.AXES`,
which makes it run by default, and a colour in `panels.COLOURS` for each `Variant.name`. A new kind of control goes into
`figure.CONTROLS`, and a map of importance into `panels.MAPS`.

An axis that prunes reduced models also fills `Plan.removals` and `Plan.settings`. It needs a `verb`, a function in
`oasis.networks.reduced.steps`, and in `breakdown` an entry in `REMOVABLE` and a case in `_removed_by_module`.
"""

from collections.abc import Iterable

from torch import nn

from oasis.networks.reduced.steps import Step
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking.axes.blocks import Blocks
from oasis.redundancy.ranking.axes.channels import Channels
from oasis.redundancy.ranking.axes.frames import Frames
from oasis.redundancy.ranking.axes.heads import Heads
from oasis.redundancy.ranking.axes.precision import Precision
from oasis.redundancy.ranking.axes.regions import Regions
from oasis.redundancy.ranking.axis import Axis

_IN_BUILD_ORDER: tuple[type[Axis], ...] = (Channels, Blocks, Heads, Precision, Frames, Regions)
AXES = {axis.name: axis for axis in _IN_BUILD_ORDER}
"""Axes by name. Those that change layers come before those that wrap the model."""


def apply_steps(model: nn.Module, steps: Iterable[Step], network: OriginalModel) -> nn.Module:
    """Apply steps to a copy of a model, which they change in place, and return the result.

    Args:
        model: The copy.
        steps: At most one step of each axis.
        network: The original, with the calibration clips on which weights are refitted.
    """
    for step in sorted(steps, key=lambda step: list(AXES).index(step.axis)):
        model = AXES[step.axis].build(model, step, network)
    return model
