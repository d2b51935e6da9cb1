"""What recipes do about the limits of published scripts."""

import itertools
import sys
from pathlib import Path
from unittest import mock

import pytest
import torch
from messages import assert_mentions, raises_about
from test_scripts import COPY, assert_copies, calls, make_clip, method_of, write

from oasis import ScriptSpec
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.methods.script_process import Script
from oasis.profiling.scripts.logs import describe_log

CITY = InputSize(34, 144, 176, 4)
REDS = InputSize(100, 180, 320, 4)
SPMCS = InputSize(31, 135, 240, 4)
MVSR = InputSize(100, 1080, 1920, 1)


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def published(source: str, weights: str | None = None) -> Script:
    with mock.patch.object(Script, "_check_clone"), mock.patch.object(Script, "_find_weights"):
        return Script(ScriptSpec(source, clone=".", weights=weights))


def option(script: Script, size: InputSize, name: str) -> str | None:
    """Return the last value of an option, which argparse uses."""
    words = script.command_line(script.values(script.padded(size)))
    return dict(itertools.pairwise(words)).get(name)


def test_star_gets_a_longer_chunk_only_where_it_would_make_a_single_one() -> None:
    lengths = [option(published("star"), CITY._replace(frames=count), "--max_chunk_len") for count in (32, 33, 40, 41)]
    assert lengths == [None, "40", "40", None]
    changed = published("star --max_chunk_len 16")
    assert option(changed, CITY, "--max_chunk_len") == "16"
    assert changed.caveats([CITY])[-1].endswith("--max_chunk_len")


@pytest.mark.parametrize(
    ("name", "size", "padded"),
    [
        ("dove", MVSR, (1088, 1920)),
        ("dove", SPMCS, (135, 240)),
        ("upscale-a-video", InputSize(49, 120, 180, 4), (128, 180)),
        ("mgld-vsr", InputSize(17, 48, 80, 4), (136, 136)),
    ],
)
def test_inputs_are_padded_only_where_a_script_needs_it(name: str, size: InputSize, padded: tuple[int, int]) -> None:
    assert published(name).padded(size)[1:3] == padded


@pytest.mark.parametrize(
    ("size", "tile"), [(CITY, "512"), (SPMCS._replace(height=136), "512"), (SPMCS, None), (REDS, None)]
)
def test_mgld_gets_smaller_tiles_only_where_it_would_make_a_single_one(size: InputSize, tile: str | None) -> None:
    assert option(published("mgld-vsr"), size, "--vqgantile_size") == tile
    assert bool(published("mgld-vsr").caveats([size])) == bool(tile)


@pytest.mark.parametrize(("visible", "used"), [(0, 1), (3, 2), (8, 4)])
def test_seedvr2_gets_more_gpus_above_720p(visible: int, used: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.cuda, "device_count", lambda: visible)
    script = published("seedvr2")
    assert [option(script, size, "--sp_size") for size in (REDS, MVSR)] == ["1", str(used)]
    assert f"--nproc-per-node={used}" in script.command_line(script.values(MVSR))
    assert (f"{used} GPUs" in str(script.caveats([MVSR]))) == (used > 1)
    assert ("4 GPUs" in str(list(script.warnings([MVSR])))) == (used < 4)


def test_a_missing_colour_correction_is_in_the_caption() -> None:
    assert "color_fix.py" in str(published("seedvr2").caveats([REDS]))
    write("projects/video_diffusion_sr/color_fix.py")
    assert "color_fix.py" not in str(published("seedvr2").caveats([REDS]))


@pytest.mark.slow
def test_a_special_case_runs_apart_and_editing_it_repeats_only_its_clips() -> None:
    write("clone/run.sh", COPY.replace("calls", str(Path("calls").absolute())))
    clips = make_clip("a"), make_clip("b", 3), make_clip("c")
    for word in ("old", "new"):
        write(
            "mine.yaml",
            f"command: run.sh {{input_clips}} {{output}}\nspecial_cases: [{{frames: [3, 4], arguments: {word}}}]",
        )
        assert_copies(method_of("mine.yaml", clone="clone"), *clips)
    assert calls() == ["clip0000 clip0001", "clip0000 old", "clip0000 new"]


def test_a_script_that_downloads_gets_one_short_call_first() -> None:
    write("clone/run.sh", COPY.replace("calls", str(Path("calls").absolute())))
    write("mine.yaml", "command: run.sh {input} {output}\ndownloads: true")
    assert_copies(method_of("mine.yaml", clone="clone"), make_clip("a", 4), make_clip("b", 3))
    assert [len(line.split()) for line in calls()] == [2, 4, 3]


@pytest.mark.parametrize("before", ["", "Denoising: 3/30 [00:01<00:09]"])
def test_a_complete_output_after_a_swallowed_error_is_rejected(before: str) -> None:
    write("clone/run.sh", f"echo '{before}Error CUDA out of memory'; seq 5000; cp -r $1 $2")
    pattern = published("upscale-a-video").recipe.swallowed_error
    write("mine.yaml", f"command: run.sh {{input}} {{output}}\nswallowed_error: '{pattern}'")
    method, clip = method_of("mine.yaml", clone="clone"), make_clip("a")
    with raises_about("CUDA memory .log"):
        method.output(clip)
    assert method.cached_output(clip) is None


def test_an_error_is_shown_although_other_lines_follow_it() -> None:
    write("run.log", "Traceback\nKeyError: 'params'\n" + "cleaning up\n" * 500)
    assert_mentions(describe_log(Path("run.log")), "KeyError params run.log")


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_the_error_of_a_rank_is_shown_instead_of_the_summary_of_torchrun() -> None:
    write("run.py", "import flash_attention_9")
    torchrun = f"{sys.executable} -m torch.distributed.run --standalone --local-addr=127.0.0.1"
    with raises_about("ModuleNotFoundError flash_attention_9 .log"):
        method_of(f"{torchrun} run.py {{input}} {{output}}").output(make_clip("a"))


def test_a_script_without_a_command_line_gets_links_and_leaves_its_clone_alone() -> None:
    write(
        "clone/demo/run.sh", "test ! -e inputs/other && test $(ls inputs/first | wc -l) = 5 && cp -rL inputs/first out"
    )
    write("clone/demo/inputs/other")
    links = "{demo/inputs/first: '{input}', demo/out: '{output}'}"
    fields = ["command: run.sh", "workdir: demo", "emptied: [demo/inputs]", f"links: {links}", "frame_multiple: 4n+1"]
    write("mine.yaml", "\n".join(fields))
    before = sorted(Path("clone").rglob("*"))
    assert_copies(method_of("mine.yaml", clone="clone"), make_clip("a"))
    assert sorted(Path("clone").rglob("*")) == before


@pytest.mark.parametrize(("size", "padded"), [(REDS, (101, 192, 320)), (CITY._replace(frames=7), (21, 160, 192))])
def test_flashvsr_gets_whole_chunks_and_windows(size: InputSize, padded: tuple[int, int, int]) -> None:
    script = published("flashvsr")
    assert script.padded(size)[:3] == padded


@pytest.mark.parametrize(
    ("source", "weights", "script", "folder"),
    [
        ("flashvsr", "models/FlashVSR", "infer_flashvsr_tiny.py", "FlashVSR"),
        ("flashvsr", "FlashVSR/FlashVSR-v1.1/", "infer_flashvsr_v1.1_tiny.py", "FlashVSR-v1.1"),
        ("flashvsr", None, "infer_flashvsr_v1.1_tiny.py", "FlashVSR-v1.1"),
        ("flashvsr@v1", "mine", "infer_flashvsr_tiny.py", "FlashVSR"),
        ("flashvsr@v1.1", "FlashVSR", "infer_flashvsr_v1.1_tiny.py", "FlashVSR-v1.1"),
    ],
)
def test_weights_run_with_the_code_of_their_version(source: str, weights: str | None, script: str, folder: str) -> None:
    write("examples/WanVSR/FlashVSR-v1.1/TCDecoder.ckpt")
    chosen = published(source, weights)
    assert (chosen.arguments[1], chosen.recipe.weights) == (script, f"examples/WanVSR/{folder}")


def test_a_version_in_doubt_is_asked_for() -> None:
    for folder in ("FlashVSR", "FlashVSR-v1.1"):
        write(f"examples/WanVSR/{folder}/TCDecoder.ckpt")
    Path("FlashVSR").symlink_to("examples/WanVSR/FlashVSR-v1.1")
    for weights in ("mine", "FlashVSR", None):
        with raises_about("flashvsr@v1 flashvsr@v1.1"):
            published("flashvsr", weights)
    with raises_about("v2 v1.1"):
        published("flashvsr@v2")
