"""What users can ask of a CUDA device, on one that stands in: torch's own CUDA code runs, and the processor computes.

It finds tensors on two devices, types and layouts that a kernel refuses, waits inside a capture. It says nothing about
speed.
"""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from mini_models import WAN, checkpoint, moving, trainable_checkpoint

from oasis.attention.patterns import GLOBAL, parse_pattern, window
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.routing import FRAME, RoutingTable
from oasis.train import shards, stages
from oasis.train.dataset import ClipCrops, CropSize
from oasis.train.stages import Stage

pytestmark = [pytest.mark.slow, pytest.mark.skipif(shutil.which("gcc") is None, reason="the stand-in device needs gcc")]
ROOT = Path(__file__).parents[2]
PROGRAM = """
import standin  # the device; nothing of torch before it
import gc, json, runpy, sys, traceback
gc.set_threshold(20_000)  # see warm_python.py
from pathlib import Path
from oasis.cli import main
from oasis.data import builtin
from oasis.core.pages import plotting
from oasis.heads.studies.harm import measure as harm

plotting.fix_layout = lambda figure: None  # as in the fixture `undrawn`
plotting.render_figure = lambda figure, kind, dpi=None: kind.encode()
harm.STOPPING_RULE = harm.StoppingRule(spread=10.0, seconds=0.01, min_rounds=2)
render_clip, clips = builtin.render_clip, ("coffee-turn", "chelsea-zoom")  # one to profile and one held out, both small
builtin.CLIPS = {name: builtin.CLIPS[name] for name in clips}
builtin.render_clip = lambda name, **given: render_clip(
    name if name in clips else clips[0], **{"frames": 9, "height": 176, "width": 176, **given}
)

def profiler(name, *arguments):
    sys.argv = [name, *arguments]
    try:
        runpy.run_path(f"benchmarks/profilers/{name}.py", run_name="__main__")
    except SystemExit as ended:
        return ended.code

def stopped(*arguments):
    # a run that is stopped after its first save, and goes on
    from oasis.train import loop
    loop.SAVE_SECONDS, save = -1.0, loop.states.save
    def once(*given):
        save(*given)
        raise KeyboardInterrupt
    loop.states.save = once
    assert main(["train", *arguments]) == 2
    loop.states.save = save
    return main(["train", *arguments])

def pipeline(model, clip):
    from oasis.data.video.reading import read_clip
    from oasis.pipeline import OasisPipeline
    upscaler = OasisPipeline.from_pretrained(model).to("cuda")
    assert upscaler(read_clip(Path(clip)).frames.numpy().transpose(0, 2, 3, 1)).frames is not None
    return 0

failed = {}
for command, (name, *arguments) in json.loads(Path(sys.argv[1]).read_text()).items():
    kinds = {"profiler": profiler, "stopped": stopped, "pipeline": pipeline}
    try:
        ended = kinds[name](*arguments) if name in kinds else main([name, *arguments])
    except BaseException:
        ended = traceback.format_exc()
    if ended:
        failed[command] = str(ended)
print(json.dumps(failed))
"""
HEADS = "--model @model --data @clip.mkv --patterns frame,window-2x2 --device cuda"
ROUTED = "--model @model --routing @routing.json --tile 5x16x24 --device cuda"
TINY = "--model tiny-routed --tile 5x16x24 --device cuda --dtype bfloat16"
TRAINING = "--out @trained --start @little-tiny --shards @shards --stages @plan.json --device cuda"
QUICK_COMMANDS = {
    "profile with summary keys": f"profile {HEADS} --summaries --out @profile",
    "profile with varlen": f"profile {HEADS} --out @profile-varlen --backend varlen",
    "ablate heads": f"harm --out @harm {HEADS} --frames 5 --crop 16x24 --pairs 2 --clips 1 --workers 1",
    "dense": "upscale @clip.mkv @dense.mkv --model @model --device cuda",
    "float32": f"upscale @clip.mkv @float32.mkv {ROUTED} --dtype float32",
    "masked": f"upscale @clip.mkv @masked.mkv {ROUTED} --backend masked",
    "ordered": f"upscale @clip.mkv @ordered.mkv {TINY} --backend ordered",
    "varlen": f"upscale @clip.mkv @varlen.mkv {TINY} --backend varlen",
    "graph": f"upscale @clip.mkv @graph.mkv {ROUTED} --graph",
    "fp8": f"upscale @clip.mkv @fp8.mkv {TINY} --fp8",
    "summary keys": "upscale @clip.mkv @keys.mkv --model @model --routing @summaries.json --device cuda",
    "decoder tiles": "upscale @clip.mkv @wan.mkv --model @wan --device cuda --decoder-tile 9x9",
    "pipeline": "pipeline @model @clip.mkv",
    "profiler": "profiler profile_model --device cuda --rounds 1 --model random-tiny --layers 1 --clip 1x16x24",
    "plan a training": f"train {TRAINING} --dry-run",
    "resume a training": f"stopped {TRAINING}",
}
"""They share one process, because starting the device takes longer than most of them."""


@pytest.fixture(scope="module")
def device(shared: Callable[[str], Path], tmp_path_factory: pytest.TempPathFactory) -> Callable[..., str]:
    """Return a function that runs Python on the stand-in device and returns what it prints last."""
    tools, built = shared("tools/standin_gpu"), tmp_path_factory.mktemp("standin")
    subprocess.run([tools / "build.sh", sys.executable, built], check=True, capture_output=True)

    def run(*arguments: str | Path) -> str:
        environment = os.environ | {
            "PYTHONPATH": f"{ROOT}:{ROOT / 'tests' / 'support'}:{ROOT / 'benchmarks' / 'profilers'}",
            "OASIS_TEST_DATA": str(shared(".")),
        }
        command = [tools / "run.sh", built, sys.executable, *arguments]
        done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:]
        return done.stdout.strip().rpartition("\n")[-1]

    return run


@pytest.fixture(scope="module")
def workspace(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with a clip, little models, a routing of theirs, crops and a plan of training."""
    folder = tmp_path_factory.mktemp("workspace")
    write_clip(folder / "clip.mkv", moving(5, 16, 24), 25)
    checkpoint(folder / "model")
    trainable_checkpoint(folder / "little-tiny")
    checkpoint(folder / "wan", layers=1, vae=WAN)
    patterns = {"G": GLOBAL, "F": FRAME, "W": window(2, 2)}
    weights = json.loads((folder / "model" / "config.json").read_text())["weights_sha256"]
    table = RoutingTable(model="little", weights_sha256=weights, patterns=patterns, layers=("FW", "GW"))
    table.save(folder / "routing.json")
    with_summaries = {"G": GLOBAL, "F": parse_pattern("frame+summary4"), "W": parse_pattern("window-4x5+summary7")}
    replace(table, patterns=with_summaries).save(folder / "summaries.json")
    size = CropSize(batch=2, frames=5, height=32, width=32)
    losses = {"latent": 1.0, "pixel": 1.0, "perceptual": 0.1}
    stages.write_stages(
        folder / "plan.json",
        [Stage(name="all", trains="all", steps=2, learning_rate=1e-4, sizes=(size,), losses=losses)],
    )
    clips = ClipCrops({"moving": moving(6, 40, 40).permute(0, 2, 3, 1).numpy()}, "mixed")
    shards.write_shards(folder / "shards", clips, [size], 4, seed=0)
    return folder


def failures_of(device: Callable[..., str], workspace: Path, commands: Sequence[str]) -> dict[str, str]:
    """Run commands whose `@` is the folder's path, on CUDA and in one process; return how the failed ones ended."""
    words = {command: command.replace("@", f"{workspace}/").split() for command in commands}
    (workspace / "program.py").write_text(PROGRAM)
    (workspace / "commands.json").write_text(json.dumps(words))
    return json.loads(device(workspace / "program.py", workspace / "commands.json"))


def check(device: Callable[..., str], workspace: Path, commands: Sequence[str]) -> None:
    failed = failures_of(device, workspace, commands)
    assert not failed, "\n\n".join(f"{command}: {output}" for command, output in failed.items())


@pytest.fixture(scope="module")
def quick_failures(device: Callable[..., str], workspace: Path) -> dict[str, str]:
    return failures_of(device, workspace, list(QUICK_COMMANDS.values()))


@pytest.mark.parametrize("name", QUICK_COMMANDS)
def test_a_command_runs(name: str, quick_failures: dict[str, str]) -> None:
    assert QUICK_COMMANDS[name] not in quick_failures, quick_failures[QUICK_COMMANDS[name]]


@pytest.mark.parametrize("cases", ["not exhaustive", pytest.param("exhaustive", marks=pytest.mark.exhaustive)])
def test_tests_that_need_a_gpu_pass(device: Callable[..., str], cases: str) -> None:
    """All but those of the profilers, which other tests here run on smaller inputs."""
    files = [path.relative_to(ROOT) for path in sorted((ROOT / "tests").rglob("test_*.py")) if path != Path(__file__)]
    gpu_files = [
        path
        for path in files
        if "pytest.mark.gpu" in path.read_text(encoding="utf-8") and "repository" not in path.parts
    ]
    output = device(
        "-m", "pytest", "-p", "standin", "-p", "no:cacheprovider", "-q", "-m", f"gpu and {cases}", *gpu_files
    )
    assert " passed" in output and "failed" not in output


@pytest.mark.exhaustive  # QUICK_COMMANDS has one of them
def test_profilers_run(device: Callable[..., str], workspace: Path) -> None:
    common = "--device cuda --rounds 1"
    check(
        device,
        workspace,
        [
            f"profiler profile_attention {common} --grid 2x4x4 --frames 1 --sizes 4x6 --heads 3 --d 8 "
            "--csv @attention.csv",
            f"profiler profile_model {common} --model random-tiny --layers 1 --clip 5x16x24 --fp8 --graph "
            "--csv @model.csv",
        ],
    )


@pytest.mark.exhaustive  # QUICK_COMMANDS chooses and runs them
def test_summary_keys_are_chosen_run_and_timed(device: Callable[..., str], workspace: Path) -> None:
    check(
        device,
        workspace,
        [
            "profile --model @model --data @clip.mkv --summaries --device cuda --out @profile-summaries",
            "upscale @clip.mkv @summaries.mkv --model @model --routing @summaries.json --device cuda",
            "upscale @clip.mkv @summaries-graph.mkv --model @model --routing @summaries.json --device cuda --graph",
            "profiler profile_attention --device cuda --rounds 1 --grid 2x4x4 --frames= --sizes= --heads 2 --d 8 "
            "--no-probe --routing window-2x2+summary4",
        ],
    )
    assert RoutingTable.load(workspace / "profile-summaries/routing-summaries.json").probe["statistic"] == "importance"
    eager, replayed = (read_clip(workspace / f"summaries{name}.mkv").frames for name in ("", "-graph"))
    assert (eager.int() - replayed.int()).abs().max() <= 1


@pytest.mark.exhaustive  # test_commands_on_gpu.py compares the tiles of both devices, too
def test_the_oasis_models_get_the_tiles_of_the_cpu(device: Callable[..., str]) -> None:
    program = (
        "import standin, oasis\n"
        "models = [oasis.load_model(n, device=d).model for n in ('tiny', 'tiny-routed') for d in ('cpu', 'cuda')]\n"
        "print(*[f'{model.device.type}:{model.tiling(360, 640)}' for model in models])"
    )
    assert device("-c", program).split() == ["cpu:17x48x80", "cuda:17x48x80"] * 2
