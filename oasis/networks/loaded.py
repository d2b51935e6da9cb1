"""The result of `oasis.load_model`, and of every reader of a network behind it."""

from dataclasses import dataclass, field

from oasis.core.progress import logger
from oasis.core.runs import user_code
from oasis.model.oasis import Oasis
from oasis.networks.base import PublishedNetwork
from oasis.networks.spec import ModelSpec
from oasis.networks.stack.capabilities import Capabilities, capabilities_of


@dataclass(frozen=True)
class LoadedModel:
    """A model that is ready for inference, and where it came from.

    Attributes:
        model: Maps ``(1, 3, t, h, w)`` RGB in [-1, 1] to the same at `model.scale` times the size. It is in eval mode
            and its parameters need no gradients. A wrapped module is `model.network`.
        name: The name for tables and folders.
        weights_sha256: Identifies the weights; empty if there are none.
        trained: False if the weights are random.
        spec: Loads the same model again without a trial. None for objects in memory.
        assumed: Lines for the user about what was detected or assumed, and about output that looks wrong.
        code_sha256: Identifies user code with its arguments and calling convention; empty for built-in models. It
            is random for objects in memory, which may have changed in any way.
        scope: The imported files of code that was named by its path.
        dependencies_sha256: Identifies the files, variables and packages that loading user code has used. Only
            `load_observed` sets it.
    """

    model: Oasis | PublishedNetwork
    name: str
    weights_sha256: str
    trained: bool = True
    spec: ModelSpec | None = None
    assumed: tuple[str, ...] = ()
    code_sha256: str = ""
    scope: user_code.ImportScope | None = field(default=None, compare=False, repr=False)
    dependencies_sha256: str = ""

    @property
    def capabilities(self) -> Capabilities:
        """What the model can do."""
        return capabilities_of(self.model)

    def log_assumed(self) -> None:
        """Tell the user what the loader has detected or assumed."""
        for line in self.assumed:
            logger.info(line)
