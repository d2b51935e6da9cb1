"""`oasis doctor`: check package versions, devices, attention backends and codecs."""

import importlib.util
import platform
import shutil
import sys
import warnings
from collections.abc import Callable, Iterator
from functools import partial
from importlib import metadata

import av
import torch

from oasis import __version__
from oasis.attention.kernels import BACKENDS, attend, sdpa
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.data import opencv
from oasis.data.video import ffmpeg
from oasis.model.loading import load_model
from oasis.routing import FRAME
from oasis.score.devices import describe_device, unusable_gpu

PACKAGES = (
    *("torch", "torchvision", "numpy", "pandas", "matplotlib", "seaborn", "pyiqa", "lpips", "scikit-learn"),
    *("scikit-image", "fvcore", "pytest-benchmark", "diffusers", "av", "safetensors", "einops"),
)
CODECS = ("libx264", "ffv1", "png")
TOLERANCES = {torch.float32: 1e-2, torch.bfloat16: 1e-1}
"""Largest accepted difference from the reference backend. That of float32 allows for TF32 on GPUs."""


def check_machine() -> Iterator[str]:
    """Run every check and yield one line for each. Failures are reported in the line, not raised."""
    gpu_problem = unusable_gpu()
    devices = ("cpu", "cuda") if torch.cuda.is_available() else ("cpu",)
    compiler = shutil.which("g++") or shutil.which("c++")
    triton = importlib.util.find_spec("triton")
    checks: list[tuple[str, str, Callable[[], str]]] = [
        *(("package", name, partial(metadata.version, name)) for name in PACKAGES),
        ("device", "cpu", lambda: f"{torch.get_num_threads()} threads, {torch.backends.cpu.get_cpu_capability()}"),
        ("device", "cuda", lambda: f"FAILS: A GPU CANNOT BE USED: {gpu_problem}" if gpu_problem else _describe_cuda()),
        *(
            ("attention", f"{backend} on {device}", partial(_try_backend, backend, device))
            for device in devices
            for backend in BACKENDS
        ),
        *(("codec", name, partial(_describe_codec, name)) for name in CODECS),
        ("tool", "ffmpeg", ffmpeg.program),
        ("tool", "OpenCV", lambda: f"works ({opencv.load_opencv().__version__})"),
        ("tool", "C++ compiler", lambda: compiler or "not installed (flex attention needs it on a CPU)"),
        ("model", "tiny", _try_model),
        ("optional", "triton", lambda: "installed" if triton else "not installed (flex and triton need it on CUDA)"),
    ]
    yield f"oasis-vsr {__version__}, Python {sys.version.split()[0]}, {platform.platform()}"
    for kind, name, check in checks:
        yield _line(kind, name, check)


def _describe_codec(name: str) -> str:
    return f"works ({av.Codec(name, 'w').long_name})"


def _line(kind: str, name: str, check: Callable[[], str]) -> str:
    """Return the result of a check. Any exception of a package, driver or compiler counts as a result."""
    try:
        with warnings.catch_warnings(action="ignore"):
            answer = check()
    except Exception as error:
        answer = f"FAILS: {type(error).__name__}: {str(error).partition(chr(10))[0][:200]}"
    return f"{kind:9s} {name:18s} {answer}"


def _describe_cuda() -> str:
    if not torch.cuda.is_available():
        return f"none (torch {torch.__version__})"
    return f"{describe_device('cuda')}, CUDA {torch.version.cuda}, cuDNN {torch.backends.cudnn.version()}"


def _try_backend(backend: str, device: str) -> str:
    grid = Grid(2, 8, 8)
    dtype = torch.bfloat16 if backend in ("varlen", "triton") else torch.float32
    q, k, v = torch.randn(3, 1, 3, grid.tokens, 16, device=device, dtype=dtype)
    patterns = (GLOBAL, FRAME, window(4, 4))
    with sdpa.use_backends({}):  # so that `folded` is tested without the Triton kernels
        output, expected = (attend(q, k, v, patterns, grid, backend=name) for name in (backend, "masked"))
    error = float((output - expected).abs().max())
    verdict = "works" if error <= TOLERANCES[dtype] else "FAILS: wrong result"
    return f"{verdict} (largest difference from masked attention {error:.1e})"


def _try_model() -> str:
    loaded = load_model("tiny")
    return f"loads, {'trained' if loaded.trained else 'UNTRAINED WEIGHTS'}, sha256 {loaded.weights_sha256[:12]}"
