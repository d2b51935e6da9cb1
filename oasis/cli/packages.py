"""Error messages for dependencies that the light package does not install."""

import sys

_NAMED_AS_IMPORTED = (
    *("av", "diffusers", "fvcore", "huggingface_hub", "jinja2", "lpips", "onnx", "openvino", "pyiqa", "requests"),
    *("scipy", "seaborn", "spandrel", "tensorboard", "threadpoolctl", "timm", "torch", "torchvision"),
    *("urllib3", "xxhash"),
)
PACKAGES_OF_MODULES = {
    **{name: name for name in _NAMED_AS_IMPORTED},
    "cv2": "opencv-python-headless",
    "imageio_ffmpeg": "imageio-ffmpeg",
    "pytest_benchmark": "pytest-benchmark",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
}
"""Dependencies of oasis-vsr that oasis-vsr-light omits: the package name for each import name."""


def describe_missing(error: ModuleNotFoundError) -> str:
    """Return advice on installing the missing package. Re-raises the error if it is not one of our dependencies."""
    module = (error.name or "").partition(".")[0]
    package = PACKAGES_OF_MODULES.get(module)
    if package is None or sys.modules.get(module):  # the second: it is there, and lacks a part
        raise error
    return (
        f"this needs the package {package}, which is not installed; run `pip install {package}`, or see "
        "docs/installation.md for everything that a command needs"
    )
