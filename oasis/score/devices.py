"""Choose the device, and limit torch's threads. torch is imported on first use, so that the CLI starts quickly."""

import contextlib
import os
import re
import subprocess
import warnings
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from oasis.errors import UserError, one_line

PCI_DEVICES = Path("/sys/bus/pci/devices")
MIN_DRIVERS = {"11": 450, "12": 525, "13": 580}
"""The oldest NVIDIA driver for each major version of CUDA."""
_INSTALL = "install a build of torch and torchvision for {} (https://pytorch.org/get-started/locally/)"
INSTALL_CUDA_12 = "pip install torch==2.14.1+cu126 torchvision==0.29.1+cu126 -i https://download.pytorch.org/whl/cu126"
"""Installs the last build for CUDA 12. It runs from driver 525 on, and on the architectures sm_50 to sm_90."""


def choose_device(name: str | None) -> str:
    """Return the device to use, by default CUDA if it is usable. Warns if a GPU is present but unusable.

    Raises:
        UserError: If the requested device is missing or unusable.
    """
    import torch

    if str(name) == "cpu":  # asking for CUDA would initialise its driver, which forked processes cannot use
        return "cpu"
    problem = unusable_gpu()
    has_cuda = torch.cuda.is_available() and 0 not in _unsupported_gpus()
    available = ["cpu", "cuda"] if has_cuda else ["cpu"]
    if str(name) == "cuda" and not has_cuda:
        raise UserError(f"--device is cuda, but {problem or 'torch finds no CUDA device; use --device cpu'}")
    if name is not None and str(name) not in available:
        raise UserError(f"device is {name!r}; available devices: {', '.join(available)}")
    if problem:
        headline = "A GPU CANNOT BE USED" if has_cuda else "THE GPU CANNOT BE USED, SO THIS RUNS ON THE CPU"
        warnings.warn(f"{headline}: {problem}", stacklevel=1)
    return available[-1]


def describe_device(device: str) -> str:
    """Name the hardware of a device, as "CPU (MODEL)" or "2 x MODEL (80 GiB)". "cuda" stands for all visible GPUs."""
    import torch

    from oasis.core.runs.timing.machine import processor_name

    parsed = torch.device(device)
    if parsed.type != "cuda":
        return f"CPU ({processor_name(device)})" if parsed.type == "cpu" else device
    indices = range(torch.cuda.device_count()) if parsed.index is None else [parsed.index]
    gpus = map(torch.cuda.get_device_properties, indices)
    counts = Counter(f"{gpu.name} ({gpu.total_memory / 2**30:.0f} GiB)" for gpu in gpus)
    return ", ".join(f"{count} x {name}" if count > 1 else name for name, count in counts.items())


def unusable_gpu() -> str | None:
    """Return the cause and the remedy if an NVIDIA GPU is present but torch cannot use it, else None.

    GPUs that an empty or negative CUDA_VISIBLE_DEVICES hides on purpose do not count.
    """
    import torch

    if os.environ.get("CUDA_VISIBLE_DEVICES") in ("", "-1", "NoDevFiles"):  # the last is Slurm's
        return None
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        if torch.cuda.is_available():
            return _explain_architectures()
    return _explain_unavailable(" ".join(str(warning.message) for warning in caught))


def _unsupported_gpus() -> list[int]:
    """Return the visible GPUs for which this build of torch has neither kernels nor PTX code to compile."""
    import torch

    targets = re.findall(r"(sm|compute)_(\d+)(\d)", " ".join(torch.cuda.get_arch_list()))

    def is_supported(capability: tuple[int, int]) -> bool:
        return any(
            (int(major), int(minor)) <= capability and (kind == "compute" or int(major) == capability[0])
            for kind, major, minor in targets
        )

    indices = range(torch.cuda.device_count() if targets else 0)  # ROCm names its targets differently
    return [index for index in indices if not is_supported(torch.cuda.get_device_capability(index))]


def _explain_architectures() -> str | None:
    import torch

    unsupported = _unsupported_gpus()
    if not unsupported:
        return None
    index = unsupported[0]
    architecture = "sm_{}{}".format(*torch.cuda.get_device_capability(index))
    is_before_turing = (5, 0) <= torch.cuda.get_device_capability(index) < (7, 5)
    remedy = f"run `{INSTALL_CUDA_12}`" if is_before_turing else _INSTALL.format(architecture)
    if len(unsupported) < torch.cuda.device_count():
        remedy = f"select the other GPUs with CUDA_VISIBLE_DEVICES, or {remedy}"
    return (
        f"GPU {index} ({torch.cuda.get_device_name(index)}) has the architecture {architecture}, and torch "
        f"{torch.__version__} supports only {', '.join(torch.cuda.get_arch_list())}; {remedy}"
    )


def _explain_unavailable(torch_warning: str) -> str | None:
    """Return why torch finds no GPU, or None if there is no sign of one."""
    import torch

    answer = _query_driver()
    gpu = re.match(r"(?P<name>.+), (?P<driver>\d+)\.", answer)
    if not (gpu or torch_warning or _has_nvidia_card()):
        return None
    if torch.version.cuda is None:
        return f"torch {torch.__version__} was built without CUDA; {_INSTALL.format('CUDA')}"
    needed = MIN_DRIVERS.get(torch.version.cuda.partition(".")[0], 0)
    update = f"update the driver, or run `{INSTALL_CUDA_12}`"
    if gpu and int(gpu["driver"]) < MIN_DRIVERS["12"]:
        update = "update the driver, because no supported version of torch runs on it"
    if gpu and int(gpu["driver"]) < needed:
        return (
            f"the driver of the {gpu['name']} has version {gpu['driver']}, and torch {torch.__version__} (CUDA "
            f"{torch.version.cuda}) needs {needed} or newer; {update}"
        )
    if "too old" in torch_warning:
        return f"the NVIDIA driver is too old for torch {torch.__version__} (CUDA {torch.version.cuda}); {update}"
    if not gpu:
        return (
            f"the NVIDIA driver offers no GPU ({answer or torch_warning or 'nvidia-smi is missing'}); install the "
            "driver, reboot if it was updated, or request a GPU (Docker: --gpus all, Slurm: --gres=gpu:1)"
        )
    visible = os.environ.get("CUDA_VISIBLE_DEVICES", "not set")
    return (
        f"CUDA does not start on the {gpu['name']} ({_initialisation_error()}); compare CUDA_VISIBLE_DEVICES "
        f"({visible}) with `nvidia-smi -L`, and check the access to /dev/nvidia*"
    )


def _initialisation_error() -> str:
    import torch

    try:
        torch.cuda.init()
    except RuntimeError as error:
        return one_line(error, 200)
    return "torch finds no device"


def _query_driver() -> str:
    """Return "NAME, DRIVER VERSION" of the first GPU, or the error of nvidia-smi; "" if that is not installed."""
    command = ["nvidia-smi", "--query-gpu=name,driver_version", "--format=csv,noheader"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=10)
    except OSError:
        return ""
    except subprocess.TimeoutExpired:
        return "nvidia-smi does not answer"
    return (done.stdout + done.stderr).strip().partition("\n")[0]


def _has_nvidia_card() -> bool:
    """Return whether the PCI bus has a display controller of NVIDIA, which it lists even without a driver."""
    with contextlib.suppress(OSError):
        return any(
            (card / "vendor").read_bytes().startswith(b"0x10de") and (card / "class").read_bytes().startswith(b"0x03")
            for card in PCI_DEVICES.iterdir()
        )
    return False


@contextlib.contextmanager
def torch_threads(count: int) -> Iterator[None]:
    """Temporarily set torch's thread count, which determines the order of sums and therefore the last digits."""
    import torch

    previous = torch.get_num_threads()
    torch.set_num_threads(count)
    try:
        yield
    finally:
        torch.set_num_threads(previous)
