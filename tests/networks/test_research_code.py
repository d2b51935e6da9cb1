"""Habits of published code: CUDA calls, options objects, heavy packages, checkpointing, and limits on sizes."""

import functools
import sys
import warnings
import weakref
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import torch
import torch.nn.functional as F
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint, checkpoint_sequential

from oasis.core.observer import cuda_calls
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, load
from oasis.networks.loading.trial import trial_clip
from oasis.networks.state import copy_module

CLIP = trial_clip(7, 14, 19, seed=5)
NETWORK = """
import torch
from torch import nn
{imports}

class Net(nn.Module):
    def __init__(self, cfg=None):
        super().__init__()
        self.gain = nn.Parameter(torch.ones(()))
        {constructor}

    def forward(self, x):
        return nn.functional.interpolate({input} * self.gain, scale_factor=2.0)
"""
without_cuda = pytest.mark.skipif(torch.cuda.is_available(), reason="needs a machine without CUDA")


def write(path: Path, imports: str = "", constructor: str = "", input: str = "x") -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(NETWORK.format(imports=imports, constructor=constructor, input=input))
    return f"{path}:Net"


def upscaled(model: nn.Module, clip: Tensor = CLIP) -> Tensor:
    return (model(clip.transpose(0, 1)[None] * 2 - 1)[0].transpose(0, 1) + 1) / 2


def assert_doubles(loaded: LoadedModel) -> None:
    torch.testing.assert_close(upscaled(loaded.model), F.interpolate(CLIP, scale_factor=2))


@without_cuda
@pytest.mark.parametrize(
    "code",
    [
        {"input": "(x + torch.zeros(1).cuda())"},
        {"input": "(x.to('cuda:0') + torch.zeros(1, device='cuda'))"},
        {"input": "(x + torch.cuda.FloatTensor([0]))"},
        {"imports": "DEVICE = torch.device('cuda')", "input": "x.to(DEVICE)"},
        {"imports": "ZERO = torch.zeros(1).cuda()", "input": "(x + ZERO)"},
        {"constructor": "self.cuda(); self.to('cuda')"},
    ],
    ids=str,
)
def test_code_that_calls_cuda_runs_on_the_cpu(tmp_path: Path, code: dict[str, str]) -> None:
    loaded = load(write(tmp_path / "net.py", **code))
    assert_doubles(loaded)
    assert_doubles(load(loaded.spec.to_text()))
    with pytest.raises((AssertionError, RuntimeError)):
        torch.zeros(1).cuda()


@without_cuda
def test_layers_that_are_built_only_with_cuda_are_built(tmp_path: Path) -> None:
    torch.save({"gain": torch.ones(()), "align.weight": torch.ones(1)}, tmp_path / "net.pth")
    source = write(tmp_path / "net.py", constructor="if torch.cuda.is_available(): self.align = nn.PReLU().cuda()")
    loaded = load(source, weights=tmp_path / "net.pth")
    assert loaded.model.network.align.weight.item() == 1
    assert "CUDA" in loaded.assumed[0]
    assert not torch.cuda.is_available()

    source = write(tmp_path / "other.py", constructor="self.uses_amp = torch.cuda.is_available()")
    assert not load(source).model.network.uses_amp


def test_a_dictionary_serves_as_an_options_object(tmp_path: Path) -> None:
    source = write(tmp_path / "net.py", constructor="self.cfg = cfg; self.gain.data *= cfg.model.gain * cfg['n'][0].a")
    loaded = load(source + "({'model': {'gain': 0.5}, 'n': [{'a': 2}]})")
    assert_doubles(loaded)
    assert copy_module(loaded.model).network.cfg.model.gain == 0.5
    with pytest.raises(UserError, match="'model'"):
        load(source + "({})")


@pytest.fixture
def framework(tmp_path: Path) -> Path:
    """A package in which every __init__.py needs something that is not installed."""
    sources = {
        "__init__.py": "import missing_logger\nfrom .archs import *",
        "archs/__init__.py": "import missing_scanner",
        "utils/__init__.py": "from .images import read\nALIAS = read\nfrom .registry import register",
        "utils/images.py": "import missing_image_library\nread = None",
        "utils/registry.py": "def register(network): return network",
    }
    for name, text in sources.items():
        (tmp_path / "heavy" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "heavy" / name).write_text(text)
    return tmp_path / "heavy"


@pytest.mark.parametrize(
    "imports",
    [
        "from heavy.utils.registry import register",
        "from heavy.utils import register",
        "from heavy.utils import registry",
        "from ..utils import *; register",
        "import heavy.utils.registry; heavy.utils.registry.register",
    ],
)
def test_a_registry_is_imported_from_a_package_that_cannot_be(framework: Path, imports: str) -> None:
    assert_doubles(load(write(framework / "archs" / "net_arch.py", imports)))


def test_an_incomplete_package_outside_the_repository_is_not_left_behind(
    framework: Path, tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.syspath_prepend(framework.parent)
    path = tmp_path_factory.mktemp("repository") / "net.py"
    loaded = load(write(path, "from heavy.utils import register"))
    assert_doubles(loaded)
    assert loaded.model.scope.source_files() == [path]
    assert "heavy" not in sys.modules


@pytest.mark.parametrize("imports", ["from heavy.utils import read", "from heavy.utils.images import read"])
def test_a_dependency_that_is_really_needed_is_named(framework: Path, imports: str) -> None:
    with pytest.raises(UserError, match="missing_image_library"):
        load(write(framework / "archs" / "net_arch.py", imports))


def test_the_registry_of_a_framework_that_is_not_installed_gets_a_stand_in(tmp_path: Path) -> None:
    imports = "from absent.utils.registry import ARCHS, Registry\nMODELS = Registry('model')\n"
    decorators = "@ARCHS.register()\n@ARCHS.register\n@MODELS.register_module('name')"
    assert_doubles(load(write(tmp_path / "net.py", imports + decorators)))
    assert "absent" not in sys.modules
    for other in ("from absent.archs import warp", "from absent.utils import logger"):
        with pytest.raises(UserError, match="No module named 'absent"):
            load(write(tmp_path / "net.py", imports + other))


def test_a_file_registers_again_in_a_framework_that_stays_imported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Registry:
        def __init__(self) -> None:
            self.classes: dict[str, type] = {}

        def register(self, network: type) -> type:
            assert network.__name__ not in self.classes, f"'{network.__name__}' was already registered"
            self.classes[network.__name__] = network
            return network

    archs, layers = Registry(), Registry()
    archs.classes = {"Net": nn.Linear, "Other": nn.Conv2d}
    monkeypatch.setitem(sys.modules, "installed", SimpleNamespace(ARCHS=archs, LAYERS=layers))
    imports = "from installed import ARCHS, LAYERS\n@ARCHS.register\nclass A: pass\n@LAYERS.register\nclass B: pass\n"
    source = write(tmp_path / "net.py", imports + "@ARCHS.register")
    for _ in range(2):
        assert_doubles(load(source))
    assert archs.classes["Other"] is nn.Conv2d


def _checkpointed_forward(forward: Any, reference: Any, x: Tensor) -> Tensor:
    """Has the name and the weak reference of fairscale's wrapper."""
    with torch.no_grad():
        return forward(reference(), x)


class Checkpointed(nn.Module):
    def __init__(self, kind: str) -> None:
        super().__init__()
        self.kind, self.block = kind, nn.Sequential(nn.Conv2d(3, 4, 1), nn.Tanh(), nn.Conv2d(4, 3, 1))
        if kind == "fairscale":
            self.block.forward = functools.partial(
                _checkpointed_forward, nn.Sequential.forward, weakref.ref(self.block)
            )

    def forward(self, x: Tensor) -> Tensor:
        if self.kind in ("plain", "fairscale"):
            return x + 0.01 * self.block(x)
        if self.kind == "sequential":
            return x + 0.01 * checkpoint_sequential(self.block, 2, x, use_reentrant=True)
        return x + 0.01 * checkpoint(self.block, x, use_reentrant=self.kind == "reentrant")


@pytest.mark.parametrize("kind", ["reentrant", "non-reentrant", "sequential", "fairscale"])
def test_a_hook_in_a_checkpointed_block_gets_the_gradient_and_runs_once(kind: str) -> None:
    def gradient(kind: str) -> Tensor:
        with seeded():
            model = copy_module(load(Checkpointed(kind)).model)
        taps: list[Tensor] = []
        model.network.block[0].register_forward_hook(lambda _, __, output: taps.append(output.requires_grad_()))
        output = upscaled(model, CLIP[:1])
        result = torch.autograd.grad(output.square().sum(), taps)
        assert len(taps) == 1
        return result[0]

    torch.testing.assert_close(gradient(kind), gradient("plain"))
    assert issubclass(torch.utils.checkpoint.CheckpointFunction, torch.autograd.Function)


@pytest.mark.parametrize(("first_frame", "multiple", "minimum"), [(1, 8, 8), (2, 4, 4), (5, 2, 4), (1, 1, 40)])
def test_limits_that_apply_only_from_a_later_frame_are_found(first_frame: int, multiple: int, minimum: int) -> None:
    def network(clip: Tensor) -> Tensor:
        _, length, _, height, width = clip.shape
        if length > first_frame and (height % multiple or width % multiple or min(height, width) < minimum):
            raise RuntimeError("the flow does not fit")
        return clip

    model = load(network).model
    assert (model.convention.size_multiple, model.convention.max_frames) == (multiple, None)
    torch.testing.assert_close(upscaled(model), CLIP)


def test_code_for_old_torch_gets_the_old_default_of_grid_sample() -> None:
    def network(image: Tensor, **options: bool) -> Tensor:
        grid = F.affine_grid(torch.eye(2, 3).expand(len(image), 2, 3), image.shape, align_corners=True)
        return F.grid_sample(image, grid, padding_mode="border", **options)

    assert "--align-corners" in load(network).assumed[-1]
    loaded = load(network, align_corners=True)
    assert len(loaded.assumed) == 1
    torch.testing.assert_close(upscaled(loaded.model), CLIP)
    explicit = functools.partial(network, align_corners=False)
    torch.testing.assert_close(upscaled(load(explicit, align_corners=True).model), explicit(CLIP))


class Merged(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.branch, self.merged = nn.Conv2d(8, 8, 1), nn.Conv2d(8, 8, 1)

    def train(self, mode: bool = True) -> "Merged":
        self.merged.weight.data = 2 * self.branch.weight.data
        return super().train(mode)

    def forward(self, x: Tensor) -> Tensor:
        return self.merged(x)


class Exported(nn.Module):
    def __init__(self, width: int = 8, extra: bool = False) -> None:
        super().__init__()
        self.body = nn.Sequential(nn.Conv2d(3, width, 1), nn.Sequential(nn.GroupNorm(2, 8), nn.PReLU(8)), Merged())
        self.mix, self.tail = nn.Linear(8, 8), nn.Conv2d(8, 12, 1)
        self.extra = nn.Conv2d(3, 3, 1) if extra else nn.Identity()
        for parameter in self.parameters():
            nn.init.normal_(parameter, std=0.3)

    def forward(self, x: Tensor) -> Tensor:
        features = self.mix(self.body(self.extra(x)).permute(0, 2, 3, 1)).permute(0, 3, 1, 2)
        return F.interpolate(x, scale_factor=2.0) + 0.01 * F.pixel_shuffle(self.tail(features), 2)


def test_weights_are_read_from_an_onnx_file(tmp_path: Path) -> None:
    pytest.importorskip("onnx")
    path, network = tmp_path / "net.onnx", Exported().eval()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # published files come from the exporter that is now deprecated
        torch.onnx.export(nn.Sequential(network).eval(), (CLIP[:1],), path, dynamo=False)
    model = load(Exported(), weights=path).model
    torch.testing.assert_close(upscaled(model.eval()), network(CLIP), rtol=0, atol=1e-5)

    with pytest.raises(UserError, match=r"body\.0\.weight is \(8, 3, 1, 1\)"):
        load(Exported(width=4), weights=path)
    with pytest.raises(UserError, match=r"lacks extra\.weight"):
        load(Exported(extra=True), weights=path)
    path.write_bytes(b"not a model")
    with pytest.raises(UserError, match="ONNX"):
        load(Exported(), weights=path)


@without_cuda
@pytest.mark.parametrize(
    ("call", "expected"),
    [
        (lambda x: x.cuda(), True),
        (lambda x: torch.ones(1, device=torch.device("cuda")), True),
        (lambda x: torch.cuda.FloatTensor([0]), True),
        (lambda x: torch.ones(1, device=x.device).to(x), False),
    ],
)
def test_calls_that_name_cuda_are_noticed_where_they_work(call: Any, expected: bool) -> None:
    with cuda_calls.redirected(torch.device("cpu")), cuda_calls.watched() as watch:
        call(torch.ones(1))
    assert watch.names_cuda == expected
