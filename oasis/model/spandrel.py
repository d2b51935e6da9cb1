"""Load single-image super-resolution networks with spandrel: ESRGAN, SPAN, SwinIR, HAT, DAT and forty more."""

import inspect
import pickle
import warnings
from pathlib import Path

from jaxtyping import Float
from safetensors.torch import load_file
from torch import Tensor, nn

from oasis.core.files.pth import read_pth
from oasis.errors import UserError, one_line

SUFFIXES = (".pth", ".pt", ".ckpt", ".safetensors")


def is_recognised(state: dict[str, Tensor]) -> bool:
    """Return whether the names in a state dict are those of an architecture that spandrel knows."""
    from spandrel import MAIN_REGISTRY

    return any(architecture.detect(state) for architecture in MAIN_REGISTRY.architectures("detection"))


class SpandrelNetwork(nn.Module):
    """A network with its spandrel descriptor, which provides the scale and pads images to supported sizes."""

    def __init__(self, path: Path, state: dict[str, Tensor] | None = None) -> None:
        """Load a weights file without running code, or a `state` from it; UserError unless it is an RGB upscaler."""
        from spandrel import ImageModelDescriptor, ModelLoader, UnsupportedModelError, canonicalize_state_dict

        super().__init__()
        read = load_file if path.suffix == ".safetensors" else read_pth
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # some architectures warn of torch's own old names
                descriptor = ModelLoader().load_from_state_dict(canonicalize_state_dict(state or read(path)))
        except UnsupportedModelError as error:
            raise UserError(
                f"{path}: spandrel does not recognise the architecture of these weights; name the architecture as "
                f"file.py:Name and pass --weights {path}"
            ) from error
        except pickle.UnpicklingError as error:  # torch's own advice is to run what the file holds
            raise UserError(
                f"{path}: the file contains objects other than tensors, and loading them could run code; save only "
                "the state_dict(), or pass the file as --weights of file.py:Name"
            ) from error
        except (OSError, ImportError, MemoryError):  # not the fault of the file's contents
            raise
        except Exception as error:  # zip, torch and every architecture have errors of their own
            reason = one_line(error, 200) or "the file is empty or truncated"
            raise UserError(
                f"{path}: cannot be loaded as the weights of an upscaler ({reason}); check that the file is complete"
            ) from error
        channels = (descriptor.input_channels, descriptor.output_channels)
        if not isinstance(descriptor, ImageModelDescriptor) or channels != (3, 3):
            raise UserError(
                f"{path}: this {descriptor.architecture.name} network does not map RGB images to RGB images; use a "
                "model with 3 input and 3 output channels"
            )
        self.network = descriptor.model
        self.call = descriptor
        self.scale = descriptor.scale

    def forward(self, image: Float[Tensor, "1 3 h w"]) -> Float[Tensor, "1 3 y x"]:
        """Return an image in [0, 1], `scale` times as large."""
        # The descriptor's own call enters inference mode, in which no gradient could be taken.
        return inspect.unwrap(type(self.call).__call__)(self.call, image)
