"""`import oasis`, and the light package: what they offer, and what they do without."""

import doctest
import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
import zipfile
from importlib import metadata
from pathlib import Path

import pytest
import torch
from messages import raises_about
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import oasis
from oasis.cli import main
from oasis.cli.packages import PACKAGES_OF_MODULES
from oasis.data.video.target import write_clip
from oasis.upscaling import api

ROOT = Path(__file__).parents[2]
WHOLE, LIGHT = (
    tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    for folder in (ROOT, ROOT / "packages" / "light")
)
WITHOUT = """
import sys
sys.modules.update(dict.fromkeys(sys.argv[1:]))  # they cannot be imported
"""
GATE = """
import os, pydoc, numpy as np, oasis
from oasis.cli import main
random = np.random.default_rng(0)
clip = random.integers(20, 230, (4, 8, 8, 3)).repeat(8, 1).repeat(8, 2)
os.makedirs("refs/boat"), os.makedirs("new")
for run in range(4):
    np.save(f"refs/boat/{run}.npy", (clip + random.integers(-2, 3, clip.shape)).astype("u1"))
np.save("new/boat.npy", (clip // 2).astype("u1"))
assert main(["verify", "--references", "refs", "new"]) == oasis.verify("new", references="refs").status == 1
assert "oasis.evaluate: this needs the package" in pydoc.render_doc(oasis)
"""
HEADS = """
import torch
from safetensors.torch import save_file
from oasis import heads
from oasis.cli import main

class Model(torch.nn.Module):
    def forward(self, x):
        return torch.nn.functional.scaled_dot_product_attention(x, x, x)

model = Model()
table = heads.HeadTable(model)
with heads.watch(model, table, tokens={"video": (2, 16, 16)}):
    model(torch.randn(1, 2, 512, 8))
table.save("heads.csv")
assert main(["route", "heads.csv"]) == 0
save_file({name: torch.randn(2, 256, 16) for name in "qkv"}, "dump.safetensors")
assert main(["recall", "mean:ratio=0.5", "dump.safetensors"]) == 0
"""
READER = """
import importlib.util, torch
from diffusers import AutoencoderKLWan, FlowMatchEulerDiscreteScheduler, WanPipeline
from mini_pipelines import transformer
from oasis.cli import main
assert not any(map(importlib.util.find_spec, ("av", "scipy", "pytest", "torchvision")))

class Pipeline(WanPipeline):
    def __call__(self, prompt, **options):
        small = {"height": 160, "width": 160, "num_frames": 9, "guidance_scale": 1.0, "output_type": "latent"}
        return super().__call__(prompt_embeds=torch.randn(1, 7, 8), **small | options)

vae = AutoencoderKLWan(base_dim=4, z_dim=4, dim_mult=[1] * 4, num_res_blocks=1)
pipe = Pipeline(
    tokenizer=None, text_encoder=None, transformer=transformer("wan"), vae=vae,
    scheduler=FlowMatchEulerDiscreteScheduler(shift=3.0),
)
"""
SCORE = """
import numpy as np
from oasis.cli import main
from oasis.score.arrays import as_path
from pathlib import Path
truth = np.random.default_rng(0).integers(0, 240, (3, 2, 64, 64, 3), dtype=np.uint8)
for name, more in {"truth": 0, "a": 1, "b": 2}.items():
    as_path(truth + more, Path(name))
options = ["--gt", "truth", "--metrics", "psnr,ssim", "--workers", "1"]
assert main(["score", "a", "b", *options, "--table", "table.md"]) == 0
assert main(["verify", "a", "b", *options, "--markdown"]) == 1
"""


def python(code: str, *arguments: str, folder: Path) -> str:
    environment = os.environ | {"PYTHONPATH": str(Path(oasis.__file__).parents[1])}
    command = [sys.executable, "-c", code, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, cwd=folder, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_importing_oasis_imports_no_other_package(tmp_path: Path) -> None:
    code = "import sys; before = {*sys.modules}; import oasis; print(*{*sys.modules} - before)"
    imported = {name.partition(".")[0] for name in python(code, folder=tmp_path).split()}
    assert imported - sys.stdlib_module_names == {"oasis"}


def test_it_shows_its_functions_and_finds_its_rooms() -> None:
    assert [name for name in dir(oasis) if not name.startswith("_")] == oasis.__all__
    stub = (ROOT / "oasis" / "__init__.pyi").read_text(encoding="utf-8")
    for name in oasis.__all__:
        assert f"import {name} as {name}\n" in stub or f"\n{name} = " in stub
        assert getattr(oasis, name).__doc__ and name in str(oasis.__doc__)
    assert oasis.upscaling is sys.modules["oasis.upscaling"]
    assert not hasattr(oasis, "evalute")


def test_upscale_video_writes_what_the_command_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_clip(Path("video.mp4"), torch.randint(256, (2, 3, 16, 16), dtype=torch.uint8), 25)
    assert doctest.testmod(api) == (0, 2)
    assert main(["upscale", "video.mp4", "command.mp4", "--model", "bicubic"]) == 0
    assert Path("larger.mp4").read_bytes() == Path("command.mp4").read_bytes()
    assert oasis.upscale_video("video.mp4", model="bicubic", scale=2) == tmp_path / "video-x2.mp4"
    Path("mine.mp4").write_bytes(Path("video.mp4").read_bytes())
    with raises_about("mine.mp4 already"):
        oasis.upscale_video("video.mp4", "mine.mp4", model="bicubic")
    assert Path("mine.mp4").read_bytes() == Path("video.mp4").read_bytes()


def test_the_light_package_has_the_bounds_of_the_whole_and_never_asks_for_torch() -> None:
    extras = [line for lines in LIGHT["optional-dependencies"].values() for line in lines]
    assert {*LIGHT["dependencies"], *extras} <= set(WHOLE["dependencies"])
    assert not {Requirement(line).name for line in LIGHT["dependencies"]} & {"torch", "torchvision", "diffusers"}
    assert (LIGHT["scripts"], LIGHT["entry-points"]) == (WHOLE["scripts"], WHOLE["entry-points"])


def test_every_package_that_it_leaves_out_can_be_named_when_it_is_missing() -> None:
    left_out = {Requirement(line).name for line in WHOLE["dependencies"] if line not in LIGHT["dependencies"]}
    assert left_out == set(PACKAGES_OF_MODULES.values())
    installed = metadata.packages_distributions()
    for module, package in PACKAGES_OF_MODULES.items():
        assert canonicalize_name(package) in map(canonicalize_name, installed[module])


@pytest.mark.slow
def test_the_gate_runs_on_what_the_light_package_brings(tmp_path: Path) -> None:
    python(WITHOUT + GATE, *PACKAGES_OF_MODULES, folder=tmp_path)
    assert (tmp_path / "runs" / "verify-new" / "changed.png").exists()


@pytest.mark.slow
@pytest.mark.exhaustive
def test_heads_route_and_recall_need_torch_beside_it_and_no_more(tmp_path: Path) -> None:
    python(WITHOUT + HEADS, *PACKAGES_OF_MODULES.keys() - {"torch", "jinja2"}, folder=tmp_path)
    assert (tmp_path / "routing.json").exists() and (tmp_path / "runs" / "recall" / "density.csv").exists()


@pytest.mark.slow
def test_scoring_needs_no_more_than_its_extra(tmp_path: Path) -> None:
    installed = {Requirement(line).name for line in LIGHT["optional-dependencies"]["score"]}
    python(
        WITHOUT + SCORE, *(name for name, its in PACKAGES_OF_MODULES.items() if its not in installed), folder=tmp_path
    )
    assert (tmp_path / "table.md").exists()


@pytest.fixture(scope="module")
def built_wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", "-w", folder, ROOT / "packages" / "light"]
    subprocess.run(command, check=True, capture_output=True)
    (path,) = folder.glob(f"oasis_vsr_light-{oasis.__version__}-*.whl")
    return path


def with_dependencies(requirements: list[str]) -> set[str]:
    """Return the installed distributions that pip would choose for some requirements."""
    recorded: set[tuple[str, str]] = set()
    waiting = [Requirement(line) for line in requirements]
    while waiting:
        requirement = waiting.pop()
        for name, extra in {(canonicalize_name(requirement.name), e) for e in ("", *requirement.extras)} - recorded:
            recorded.add((name, extra))
            needs = map(Requirement, metadata.requires(name) or ())
            waiting += [need for need in needs if not need.marker or need.marker.evaluate({"extra": extra})]
    return {name for name, _ in recorded}


@pytest.fixture(scope="module")
def light_site(built_wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A site-packages with the light wheel, its dependencies and a user's diffusers pipeline, and nothing else.

    Packages are linked from this environment, because installing torch again would take minutes.
    """
    site = tmp_path_factory.mktemp("site")
    with zipfile.ZipFile(built_wheel) as wheel:
        wheel.extractall(site)
    for name in with_dependencies([*LIGHT["dependencies"], "torch", "diffusers", "transformers", "accelerate"]):
        distribution = metadata.distribution(name)
        for top in {file.parts[0] for file in distribution.files or ()} - {"..", "__pycache__"}:
            if not (site / top).exists():
                (site / top).symlink_to(str(distribution.locate_file(top)))
    return site


def examples_with_hooks(page: str) -> list[str]:
    """Return, as Python, the blocks of a page that use `oasis.heads` and the commands that read their heads.csv."""
    examples = []
    for language, code in re.findall(r"^```(\w+)\n(.*?)^```", (ROOT / page).read_text(encoding="utf-8"), re.M | re.S):
        if language == "python" and re.search(r"\b(heads\.watch|adapters\.route)\(", code):
            examples.append(re.sub(r"^pipe = \.\.\..*", "", code, flags=re.M))
        for command in re.findall(r"^oasis ((?:plot|route) heads\.csv.*)", code, re.M):
            examples.append(f"assert main({shlex.split(command, comments=True)}) == 0")
    return examples


@pytest.mark.slow
def test_the_documented_examples_run_with_the_light_package_alone(light_site: Path, tmp_path: Path) -> None:
    examples = [examples_with_hooks(page) for page in ("README.md", "docs/attention-heads.md", "docs/routing.md")]
    assert all(examples[1:])
    shutil.copy(ROOT / "tests" / "support" / "mini_pipelines.py", tmp_path)
    (tmp_path / "examples.py").write_text("\n".join([READER, *itertools.chain(*examples)]))
    # -S hides this environment's site-packages.
    done = subprocess.run(
        [sys.executable, "-S", "examples.py"],
        capture_output=True,
        text=True,
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(light_site)},
    )
    assert done.returncode == 0, done.stderr
    assert all(any(tmp_path.rglob(name)) for name in ("heads.png", "heads.pdf", "routing.json", "engines.csv"))


@pytest.mark.slow
def test_its_wheel_has_every_source_and_no_weights(built_wheel: Path) -> None:
    path = built_wheel
    with zipfile.ZipFile(path) as wheel:
        names = set(wheel.namelist())
    sources = {
        item.relative_to(ROOT).as_posix() for kind in ("py", "j2", "c") for item in ROOT.glob(f"oasis/**/*.{kind}")
    }
    assert {*sources, "oasis/py.typed", "oasis/assets/cards/udm10.yaml"} <= names
    assert any(name.endswith("/LICENSE") for name in names)
    assert path.stat().st_size < 3_000_000
