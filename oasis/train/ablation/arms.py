"""The variants (arms) of an ablation, which differ in their routing or their degradation schedule."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.core import files
from oasis.errors import UserError
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import Choices
from oasis.train.stages import SCHEDULES

CONSTANT = "constant"
SCHEDULE_ARMS = ("consistent-first", "inconsistent-first", "inconsistent-only", "consistent-only")
"""The default arms of the schedule ablation: the paper's order and its controls."""
CONTROLS = {"random": "seed", "uniform": "pattern"}
"""Routing rules that serve as controls, and the parameter that distinguishes their arms."""


@dataclass(frozen=True, kw_only=True)
class Arm:
    """One variant of an ablation, before or after training.

    Attributes:
        name: The name in result rows.
        rule: The routing rule or schedule that defines it.
        control: Whether it is a control.
        table: Its routing; None for dense attention.
        schedule: The degradation schedule of its training.
        model: Its name or folder, for `load_model`.
        seed: The training seed; None before training.
        steps: The training step at which it is scored; None for the end of training.
    """

    name: str
    rule: str
    control: bool = False
    table: RoutingTable | None = None
    schedule: str = CONSTANT
    model: str = ""
    seed: int | None = None
    steps: int | None = None

    @property
    def folder(self) -> str:
        """The name of its folders."""
        after = "" if self.steps is None else f"-after-{self.steps}"
        return f"{self.name}-{'before' if self.seed is None else f'seed-{self.seed}'}{after}"

    @property
    def flops_ratio(self) -> float:
        """Its attention FLOPs as a share of dense."""
        return 1.0 if self.table is None else self.table.ratio

    def load(self, device: str) -> Oasis:
        """Load the model with the arm's routing, even if the routing was chosen for other weights."""
        table = self.table
        if table is not None and self.seed is not None:
            table = replace(table, weights_sha256=load_model(self.model).weights_sha256)
        return load_model(self.model, table).model.to(device)


def routing_arms(heads_csv: Path) -> list[Arm]:
    """Return the dense arm, an arm per routing rule at equal cost (such as `quota`), and the controls (`random-0`)."""
    arms = [Arm(name="dense", rule="uniform:pattern=global")]
    choices = Choices.of(read_heads(heads_csv), heads_csv_sha256=files.sha256(heads_csv))
    for rule in decide.rules_to_compare(choices):
        parameter = CONTROLS.get(rule.name)  # other parameters follow from the statistics
        name = rule.name if parameter is None else f"{rule.name}-{rule.parameters[parameter]}"
        arms.append(Arm(name=name, rule=str(rule), control=parameter is not None, table=decide.route(choices, rule)))
    return [arm for arm in arms if arm.name != "uniform-global"]  # the same as the dense arm


def schedule_arms() -> list[Arm]:
    """Return a dense arm for every degradation schedule; those not in the paper's order are controls."""
    paper = ("two-stage", "consistent-first", "progressive")
    return [Arm(name=name, rule=name, control=name not in paper, schedule=name) for name in SCHEDULES]


def choose_arms(arms: Sequence[Arm], names: Sequence[str] | None) -> list[Arm]:
    """Return the named arms in the given order, or all arms; raise `UserError` for an unknown name."""
    by_name = {arm.name: arm for arm in arms}
    for name in names or ():
        if name not in by_name:
            raise UserError(f"--arms: unknown arm {name!r}. Choose from: {', '.join(by_name)}")
    return [by_name[name] for name in dict.fromkeys(names or by_name)]
