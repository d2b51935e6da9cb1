"""Error messages for dependencies that the light package does not install."""

import sys

PACKAGES_OF_MODULES = {
    "av": "av",
    "cv2": "opencv-python-headless",
    "diffusers": "diffusers",
    "fvcore": "fvcore",
    "huggingface_hub": "huggingface_hub",
    "imageio_ffmpeg": "imageio-ffmpeg",
    "jinja2": "jinja2",
    "lpips": "lpips",
    "onnx": "onnx",
    "openvino": "openvino",
    "pyiqa": "pyiqa",
    "pytest_benchmark": "pytest-benchmark",
    "requests": "requests",
    "scipy": "scipy",
    "seaborn": "seaborn",
    "skimage": "scikit-image",
    "sklearn": "scikit-learn",
    "spandrel": "spandrel",
    "tensorboard": "tensorboard",
    "threadpoolctl": "threadpoolctl",
    "timm": "timm",
    "torch": "torch",
    "torchvision": "torchvision",
    "urllib3": "urllib3",
    "xxhash": "xxhash",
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
