"""Scripts with the structures of published ones. CI runs them on torch 2.0; see `tox -e torch20`."""

import functools
import os
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image

from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.scripts.read_only import landlock_version

pytestmark = pytest.mark.slow
PYTHON = os.environ.get("OASIS_SCRIPT_PYTHON", sys.executable)
MINIATURES = Path(__file__).with_name("miniatures")
STATISTICS = {"patterns": ["frame"], "queries": 4, "detail": 0.01}
TORCHRUN = ["-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1", "--monitor-interval=0.1"]
"""The launcher of torch 2.0 otherwise looks at its ranks only every 5 s."""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(job: str, script: str, *arguments: str, launcher: list[str] | None = None, python: str = PYTHON) -> Reports:
    command = CommandLine([python, *(launcher or ()), str(MINIATURES / script), *arguments])
    return command.run(Job(name=job, on_cpu=True, options=STATISTICS))


def test_heads_with_text_equal_plain_torch_whatever_the_scripts_packages(monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in ("clip", "packages"):
        Path(folder).mkdir()
    for number, frame in enumerate(np.random.default_rng(0).integers(0, 256, (3, 8, 12, 3), "uint8")):
        Image.fromarray(frame).save(f"clip/{number}.png")
    for name in ("oasis", "yaml", "pandas", "jaxtyping", "psutil", "safetensors"):
        Path("packages", f"{name}.py").write_text("raise ImportError")
    monkeypatch.setenv("PYTHONPATH", "packages")
    monkeypatch.setenv("KEEP", "kept.npy")
    (layer,) = run("statistics", "pipeline_script.py", "clip", "output").of("layer")
    query, key = torch.from_numpy(np.load("kept.npy"))[:, 0]
    frame = (torch.arange(3 + 72) - 3) // 24
    inside = (frame[:, None] == frame) | (frame < 0)
    kl = -((query @ key.mT / 8**0.5).softmax(-1) * inside).sum(-1).log()[:, 3:].mean(-1)
    assert (layer["part"], layer["grid"], layer["saves_nothing"]) == ("transformer", [3, 4, 6], "")
    assert [row["kl_mean"] for row in layer["heads"]] == pytest.approx(kl.tolist(), abs=1e-4)


def test_flops_are_summed_over_ranks_and_parameters_are_not() -> None:
    count = ScriptCount.of(run("count", "ranks_script.py", launcher=[*TORCHRUN, "--nproc-per-node=2"]))
    attention = 4 * 16 * (32**2 + 16**2)
    assert list(count.parts) == ["dit"]
    assert (count.flops, count.parts["dit"].attention) == (2 * (2 * 48 * 3 * 48 + attention), 2 * attention)
    assert count.parameters == 4 * 48


@pytest.mark.exhaustive
def test_heads_are_measured_on_one_rank_only(warm_script_python: str) -> None:
    measure = functools.partial(run, "statistics", "ranks_script.py", python=warm_script_python)
    (layer,) = measure(launcher=[*TORCHRUN, "--nproc-per-node=1"]).of("layer")
    assert (layer["grid"], layer["is_ragged"], len(layer["heads"])) == ([2, 4, 4], True, 2)
    with pytest.raises(UserError, match="2 ranks"):
        measure(launcher=[*TORCHRUN, "--nproc-per-node=2"])


def test_a_stream_is_counted_by_part_and_for_the_pairs_of_its_mask(warm_script_python: str) -> None:
    parts = ScriptCount.of(run("count", "stream_script.py", python=warm_script_python)).parts
    attention = 4 * 16 * 128**2 * (3 + 7)
    assert {name: (part.flops, part.parameters) for name, part in parts.items()} == {
        "pipe.dit.projection": (2 * 512 * 3 * 16, 4 * 16),
        "pipe.dit": (2 * 512 * 16 * 48 + attention, 17 * 48),
        "pipe": (2 * 256 * 16 * 3, 0),
    }
    assert parts["pipe.dit"].count.attention_by_kind.get("sparse", 0) == attention


def test_a_stream_is_measured_by_chunk_and_gains_nothing(warm_script_python: str) -> None:
    layers = run("statistics", "stream_script.py", python=warm_script_python).of("layer")
    assert [(layer["grid"], layer["has_cache"]) for layer in layers] == [([2, 8, 16], False), ([4, 8, 16], True)]
    assert all(layer["saves_nothing"] for layer in layers)


@pytest.mark.exhaustive
def test_a_stream_is_timed_and_split_by_kind_without_its_pauses(
    warm_script_python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PAUSE", "0.1")
    command = CommandLine([warm_script_python, str(MINIATURES / "stream_script.py")])
    cost = measure_cost(command, Job(on_cpu=True), time=True)
    assert cost.times.is_warm and cost.times.seconds.keys() == cost.count.parts.keys()
    assert cost.times.rest >= 2 * 0.2
    assert cost.kinds.parts["pipe.dit.projection"][""]["convolution"] > 0


@pytest.mark.exhaustive
@pytest.mark.skipif(not landlock_version(), reason="needs Landlock")
def test_a_script_has_the_same_flops_on_shapes() -> None:
    command = CommandLine([PYTHON, *TORCHRUN, "--nproc-per-node=1", str(MINIATURES / "ranks_script.py")])
    count = ScriptCount.of(command.run(Job(name="count", gpu=load_gpu("a100"))))
    assert (count.flops, count.parameters) == (2 * 48 * 3 * 48 + 4 * 16 * (32**2 + 16**2), 4 * 48)


@pytest.mark.parametrize("is_installed", [False, True])
def test_float16_and_xformers_run_on_the_cpu(
    is_installed: bool, warm_script_python: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_installed:
        Path("xformers").mkdir()
        Path("xformers/ops.py").write_text("def memory_efficient_attention(query, key, value): raise OSError")
        monkeypatch.setenv("PYTHONPATH", ".")
    count = ScriptCount.of(run("count", "half_script.py", "xformers", python=warm_script_python))
    assert {name: part.flops for name, part in count.parts.items()} == {"denoiser": 2 * 48 * 8 * (3 + 8 + 2 * 24)}
    assert count.parameters == 4 * 8 + 9 * 8


@pytest.mark.skipif("OASIS_OLDEST_PYTHON" not in os.environ, reason="needs torch 1; see `tox -e torch112`")
def test_float16_runs_on_the_cpu_with_torch_1() -> None:
    command = CommandLine([os.environ["OASIS_OLDEST_PYTHON"], str(MINIATURES / "half_script.py")])
    assert ScriptCount.of(command.run(Job(name="count", on_cpu=True))).parameters == 4 * 8 + 9 * 8
