"""Research code for older releases of torch and its neighbours loads unedited, and computes what it did."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F

import oasis
from oasis.core.runs import removed_apis
from oasis.errors import UserError
from oasis.networks.reduced import stored_code
from oasis.profiling.flops import count_flops

CLIP = torch.rand(1, 3, 2, 12, 14, generator=torch.Generator().manual_seed(0))
NETWORK = """
import numpy as np
import torch
{header}
class Net({base}):
    def __init__(self):
        super().__init__()
        self.conv = torch.nn.Conv2d(3, 12, 3, padding=1)
        {constructor}

    {decorator}
    def forward(self, x):
        return torch.nn.functional.pixel_shuffle(self.conv({input}), 2)
"""
PLAIN = {"header": "", "base": "torch.nn.Module", "constructor": "", "decorator": "", "input": "x"}
SCRIPTED = {"header": "@torch.jit.script\ndef same(x):\n    return x * 1", "input": "same(x)"}
FOURIER = {"input": "torch.irfft(torch.rfft(x, 2, onesided=False), 2, onesided=False)"}


def write(path: Path, **code: str) -> str:
    path.write_text(NETWORK.format(**PLAIN | code))
    return f"{path}:Net"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::FutureWarning")
@pytest.mark.parametrize(
    "code",
    [
        SCRIPTED,
        FOURIER,
        {"header": "from torch.jit import script, trace", "constructor": "self.conv = script(self.conv)"},
        {"constructor": "self.conv = torch.jit.trace(self.conv, torch.zeros(1, 3, 8, 8))"},
        {"base": "torch.jit.ScriptModule", "decorator": "@torch.jit.script_method"},
        {"input": "torch.jit.wait(torch.jit.fork(torch.clone, x))"},
        {"header": "from torch._six import container_abcs, inf, int_classes, string_classes"},
        {"header": "from torchvision.transforms.functional_tensor import rgb_to_grayscale"},
        {"header": "from torchvision.models.utils import load_state_dict_from_url"},
        {"header": "from torchvision.transforms import Scale"},
        {"header": "from timm.models.layers.helpers import to_2tuple\nfrom timm.models.layers.drop import DropPath"},
        {"header": "from collections import Iterable\nfrom skimage.measure import compare_psnr, compare_ssim"},
        {"header": "from scipy.signal import gaussian", "input": "x * np.ones(1, np.float).astype(np.int).item()"},
    ],
)
def test_old_code_equals_plain_code(code: dict[str, str], tmp_path: Path) -> None:
    old, plain = (oasis.load_model(write(tmp_path / name, **how)).model for name, how in [("a.py", code), ("b.py", {})])
    torch.testing.assert_close(old(CLIP), plain(CLIP))
    torch.testing.assert_close(old.network(CLIP[:, :, 0]), plain.network(CLIP[:, :, 0]))  # outside its scope
    if "script" not in vars(torch.jit) or "constructor" not in code:  # an older torch really compiles
        assert not any(isinstance(module, torch.jit.ScriptModule) for module in old.modules())
    assert code is FOURIER or count_flops(old, CLIP).total == count_flops(plain, CLIP).total


@pytest.mark.parametrize("shape", [(2, 6, 8), (2, 5, 7)])
@pytest.mark.parametrize("dimensions", [1, 2, 3])
@pytest.mark.parametrize("normalized", [False, True])
def test_the_old_fourier_transforms_equal_numpy(shape: tuple[int, ...], dimensions: int, normalized: bool) -> None:
    signal = torch.rand(shape, dtype=torch.float64)
    options = {"axes": range(-dimensions, 0), "norm": "ortho" if normalized else None}
    half, full = (torch.from_numpy(run(signal.numpy(), **options)) for run in (np.fft.rfftn, np.fft.fftn))
    half, full, pairs = map(torch.view_as_real, (half, full, signal + 0j))
    with removed_apis.provided():
        torch.testing.assert_close(torch.rfft(signal, dimensions, normalized), half)
        torch.testing.assert_close(torch.rfft(signal, dimensions, normalized, onesided=False), full)
        torch.testing.assert_close(torch.irfft(half, dimensions, normalized, signal_sizes=shape[-dimensions:]), signal)
        torch.testing.assert_close(torch.irfft(full, dimensions, normalized, onesided=False), signal)
        torch.testing.assert_close(torch.fft(pairs, dimensions, normalized), full)
        torch.testing.assert_close(torch.ifft(full, dimensions, normalized), pairs)


def test_a_constructor_reads_weights_in_the_format_before_1_6(tmp_path: Path) -> None:
    conv, path, load = torch.nn.Conv2d(3, 12, 3, padding=1), tmp_path / "flow.pth", torch.load
    torch.save({"params": conv.state_dict()}, path, _use_new_zipfile_serialization=False)
    constructor = f"self.conv.load_state_dict(torch.load({str(path)!r}, map_location=lambda s, _: s)['params'])"
    model = oasis.load_model(write(tmp_path / "net.py", constructor=constructor)).model
    torch.testing.assert_close(model.network(CLIP[:, :, 0]), F.pixel_shuffle(conv(CLIP[:, :, 0]), 2))
    assert torch.load is load


@pytest.mark.parametrize("header", ["torch.jit.scribble", "import torchvision.transforms.functional_nothing"])
def test_what_never_existed_is_still_an_error(header: str, tmp_path: Path) -> None:
    with pytest.raises(UserError, match=header.rpartition(".")[2]):
        oasis.load_model(write(tmp_path / "net.py", header=header))


@pytest.mark.slow
def test_stored_code_loads_in_a_fresh_process(tmp_path: Path) -> None:
    header = f"from torchvision.transforms import Scale\nfrom scipy.signal import gaussian\n{SCRIPTED['header']}"
    loaded = oasis.load_model(write(tmp_path / "net.py", header=header, input=f"same({FOURIER['input']})"))
    spec, entry = stored_code.save_code(tmp_path / "reduced", loaded, loaded.spec)
    (tmp_path / "net.py").unlink()
    program = f"""
import pathlib, torch
from oasis import ModelSpec
from oasis.networks.reduced.stored_code import load_code
model = load_code(pathlib.Path("reduced"), {spec!r}, {entry!r})
assert torch.compile(model, backend="eager")(torch.zeros(1, 3, 2, 8, 8)).shape == (1, 3, 2, 16, 16)
"""
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
