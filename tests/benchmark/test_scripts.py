"""Commands and recipes: what a script is given, where it runs, and what is kept of its outputs."""

import functools
import shlex
import shutil
import sys
import venv
from pathlib import Path

import cv2
import mini_models
import numpy as np
import pytest
import torch
from messages import assert_mentions, raises_about

from oasis import ScriptSpec, bench
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.command import CommandMethod
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_spec import RECIPES, begins_with_variable, load_recipe
from oasis.benchmark.store.store import ResultStore
from oasis.cli import _MainParser, main
from oasis.cli.bench import _named_methods
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip

COPY = 'echo $(ls $1) $3 >> calls; cp -r "$1" "$2"'
PLACEHOLDERS = " {input} {output}"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write("copy.sh", COPY)


def write(path: str | Path, text: str = "") -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def make_clip(stem: str, frames: int = 2, height: int = 17) -> BenchClip:
    """Return a clip of noise at scale 1, so that a copy is a valid output."""
    Path(stem).mkdir()
    for number, frame in enumerate(np.random.default_rng(ord(stem)).integers(0, 256, (frames, height, 22, 3), "uint8")):
        cv2.imwrite(f"{stem}/{number}.png", frame)
    size = InputSize(frames, height, 22, 1)
    fixed = {"dataset": "set", "gt": None, "is_truncated": False, "work": Path("work"), "matrix": None}
    return BenchClip(name=f"{stem}; $(x)", stem=stem, lq=Path(stem), size=size, **fixed)


store_of = functools.cache(ResultStore)


def method_of(source: str, **options: object) -> CommandMethod:
    return CommandMethod("m", ScriptSpec(source, **options), store_of(Path.cwd()))


def assert_copies(method: CommandMethod, *clips: BenchClip) -> None:
    method.expect(clips)
    for clip in clips:
        assert torch.equal(read_clip(method.output(clip).path).frames, read_clip(clip.lq).frames)


def calls() -> list[str]:
    return Path("calls").read_text().splitlines()


@pytest.mark.parametrize(("kind", "count"), [("input", 2), ("input_video", 2), ("input_videos", 1), ("input_clips", 1)])
def test_every_kind_of_input_is_lossless_and_hides_the_names(kind: str, count: int) -> None:
    method = method_of(f"copy.sh {{{kind}}} {{output}}")
    method.uses_cache = False
    assert_copies(method, make_clip("a"), make_clip("b", 3))
    assert len(calls()) == count
    assert ";" not in "".join(calls())


def test_one_call_caches_all_its_clips_and_shares_its_time() -> None:
    a, b, c = make_clip("a"), make_clip("b", 4), make_clip("c")
    first, resumed = (method_of("copy.sh {input_clips} {output}") for _ in range(2))
    first.expect([a, b])
    seconds = first.output(a).record.seconds
    assert resumed.cached_output(b).record.seconds == pytest.approx(2 * seconds)
    assert_copies(resumed, a, b, c)
    resumed.delete_output(c)
    assert_copies(resumed, c)
    assert calls() == ["clip0000 clip0001", "clip0000", "clip0000"]


def test_a_command_that_is_told_the_size_runs_once_per_size() -> None:
    method = method_of("copy.sh {input_clips} {output} {output_width}x{output_height}x{scale}")
    assert_copies(method, make_clip("a"), make_clip("b", height=20), make_clip("c"))
    assert calls() == ["clip0000 clip0001 22x17x1", "clip0000 22x20x1"]


def test_a_failed_call_keeps_its_complete_outputs_and_the_other_clips_run_alone() -> None:
    write("copy.sh", COPY + '; ! truncate -s 60 "$2"/input/clip0001/*1.png')
    with pytest.warns(UserWarning, match="status 1 on b"):
        assert_copies(method_of("copy.sh {input_clips} {output}"), make_clip("a"), make_clip("b"))
    assert calls() == ["clip0000 clip0001", "clip0000"]


def test_padding_is_given_to_the_script_and_removed_from_its_output() -> None:
    write("copy.sh", COPY + '; cp -r "$1" given')
    assert_copies(method_of("copy.sh {input} {output}", frame_multiple="8n+5", size_multiple=16), make_clip("a"))
    assert read_clip("given").frames.shape == (5, 3, 32, 32)


def test_a_command_runs_in_its_clone_and_environment() -> None:
    venv.create("env", symlinks=True)
    write("clone/helper.py", "import sys; print(sys.prefix, open(sys.argv[3]).read(), file=open('seen', 'w'))")
    write("clone/tools/run.py", "import helper, shutil, sys; shutil.copy(*sys.argv[1:3])")
    write("best.pth", "weights")
    options = {"clone": "clone", "python": "env", "weights": "best.pth"}
    method = method_of(command := "tools/run.py {input_video} {output} {weights}", **options)
    assert_copies(method, make_clip("a"))
    assert Path("clone/seen").read_text().split() == [str(Path("env").absolute()), "weights"]
    identities = {method.identity, method_of(command, **options).identity}
    for changed in ("clone/helper.py", "best.pth"):
        write(changed, "new")
        identities.add(method_of(command, **options).identity)
    assert len(identities) == 3


def test_a_recipe_provides_weights_and_settings_without_changing_the_clone() -> None:
    clone = {"run.sh": 'cat models/net configs/a > "$3"; cp -r $1 $2', "models/net": "old", "configs/a": "/x/net"}
    for name, text in clone.items():
        write(f"clone/{name}", text)
    write("net", "new ")
    recipe = "command: run.sh {input} {output}\nweights: models/net\ncopies: {configs/a: configs/a}\n"
    write("mine.yaml", recipe + "replacements: {/x: models}")
    assert_copies(method_of(f"mine.yaml {Path('seen').absolute()}", clone="clone", weights="net"), make_clip("a"))
    assert Path("seen").read_text() == "new models/net"
    files = filter(Path.is_file, Path("clone").rglob("*"))
    assert {str(path.relative_to("clone")): path.read_text() for path in files} == clone


def test_only_the_known_error_after_a_complete_output_is_ignored() -> None:
    write("clone/run.sh", "cp $1/$3.png $2; echo $4; exit 1")
    write("mine.yaml", "command: run.sh {input} {output}\nharmless_error: IndexError")
    clip = make_clip("a")
    assert_copies(method_of("mine.yaml * IndexError", clone="clone"), clip)
    for arguments in ("*1 IndexError", "* KeyError"):
        with raises_about("status 1"):
            method_of(f"mine.yaml {arguments}", clone="clone").output(clip)


def test_untagged_hd_video_is_read_with_the_matrix_of_its_recipe() -> None:
    clip = make_clip("a", height=720)
    for path in clip.lq.iterdir():
        cv2.imwrite(str(path), np.full((720, 22, 3), (40, 200, 40), "uint8"))
    command = "ffmpeg -pattern_type glob -i {input}/*.png -pix_fmt yuv420p -crf 0 {output}/out.mp4"
    write("mine.yaml", f"command: env {command}\nuntagged_bt601: true")
    Path("clone").mkdir()
    frames = read_clip(method_of("mine.yaml", clone="clone").output(clip).path).frames
    assert frames[0, :, 0, 0].tolist() == pytest.approx([40, 200, 40], abs=2)


@pytest.mark.parametrize("name", ["dove", "seedvr2", "star", "upscale-a-video", "mgld-vsr", "realviformer", "flashvsr"])
def test_a_published_recipe_names_what_is_missing(name: str) -> None:
    recipe = load_recipe(name)
    (script,) = (str(Path(recipe.workdir, word)) for word in recipe.command.split() if word.endswith(".py"))
    with raises_about(f"{recipe.repository} --clone"):
        method_of(name)
    with raises_about(f"{script} --clone"):
        method_of(name, clone=".")
    for path in (script, *recipe.copies.values()):
        write(path)
    with raises_about("--weights"):
        method_of(name, clone=".")
    for path in recipe.weight_files or [""]:
        write(Path(recipe.weights, path))
    shutil.copy(RECIPES[name], "mine.yaml")
    method = method_of(f"{name} --seed 1", clone=".")
    assert method.script.arguments[-2:] == ["--seed", "1"]
    assert_mentions(next(method.prepare([])), f"{recipe.commit} replaced")
    assert method_of("mine.yaml --seed 1", clone=".").identity == method.identity


@pytest.mark.parametrize(
    "line", ["weights: ../w", "copies: {/a: b}", "harmless_error: (", "wieghts: w", "versions: [a]"]
)
def test_an_invalid_recipe_names_its_field(line: str) -> None:
    write("mine.yaml", f"command: cp {{input}} {{output}}\n{line}")
    with raises_about(f"mine.yaml {line.partition(':')[0]}"):
        method_of("mine.yaml", clone=".")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--methods dove", "DOVE --clone"),
        ("--clone . --method dove", "--clone follow"),
        ("--method dove --clone . --python gone", "--python gone"),
        ("--method dove --clone . --window 3", "--window dove"),
        ("--method bicubic --names a=b", "--names folder"),
        ("--method 'copy.sh {input}'", "{output} wrap folder --method"),
    ],
)
def test_misplaced_options_are_errors(arguments: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["bench", *shlex.split(arguments)]) == 2
    assert_mentions(capsys.readouterr().err, message)


@pytest.mark.slow
@pytest.mark.parametrize("crf", [0, 18])
def test_lossy_outputs_are_marked_in_a_folder_and_from_a_command_that_is_cropped(crf: int, undrawn: None) -> None:
    for folder in ("clips", "made"):
        Path(folder).mkdir()
    write_clip("clips/a", gt := mini_models.moving(3, 64, 80), 25)
    write_clip("made/a.mp4", gt, 25, crf=crf)
    write("run.sh", 'cp made/a.mp4 "$2"')
    methods = {"script": ScriptSpec("run.sh {input} {output}", frame_multiple="3n"), "folder": "made"}
    bench(methods, data="clips", metrics="psnr", limit=2, timing=False, out="out")
    table = Path("out/table.md").read_text()
    assert [f"{title} is lossily compressed" in table for title in methods] == [bool(crf)] * 2


@pytest.mark.slow
def test_the_benchmark_scores_the_chosen_frames_of_a_script_and_of_a_folder(undrawn: None, capsys) -> None:
    for folder in ("clips", "clone/made/frame", "clone/made/video"):
        Path(folder).mkdir(parents=True)
    for seed in range(2):
        gt = mini_models.moving(3, 64, 80, seed=seed).clamp(max=250)
        write_clip(f"clips/clip000{seed}", gt, 25)
        for offset in (1, 2):
            write_clip(f"clone/made/frame/clip000{seed}_n{offset}", gt + offset, 25)
            write_clip(f"clone/made/video/clip000{seed}_n{offset}.mp4", gt + offset, 25)
    write("clone/run.sh", 'echo call >> ../calls; cp -r made/* "$2"')
    command = "run.sh {input_videos} {output}"
    arguments = ["bench", "--data", "clips", "--metrics", "psnr@rgb"]
    arguments += ["--method", f"script={command}", "--clone", "clone", "--names", "{clip}_n1"]
    arguments += ["--method", "folder=clone/made"]
    assert main(arguments) == 2
    assert_mentions(capsys.readouterr().err, "ambiguous clip0000_n1 clip0000_n2 --names")
    assert main([*arguments, "--names", "{clip}_n2"]) == 0
    assert_mentions("".join(capsys.readouterr()), "frame/clip0000_n1 frame/clip0000_n2")
    methods = {"script": ScriptSpec(command, clone="clone"), "folder": "clone/made"}
    result = bench(methods, data="clips", metrics="psnr@rgb", names={"script": "{clip}_n1", "folder": ["{clip}_n2"]})
    psnr = result.values[result.values["measure"].str.startswith("psnr")].set_index("method")["value"]
    assert psnr.to_dict() == pytest.approx({"script": 20 * np.log10(255), "folder": 20 * np.log10(255 / 2)}, abs=1e-3)
    assert calls() == ["call"]


def test_a_command_gets_its_variables_and_runs_again_if_they_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BASE", "base")
    write("copy.sh", 'echo "$NOTE" "$(cat $WEIGHTS)" >> calls; cp -r "$IN" "$1"')
    clip = make_clip("a")
    for note, weights in (("'a b'", "1"), ("'a b'", "1"), ("$BASE:c", "1"), ("$BASE:c", "22")):
        write("best.pth", weights)
        assert_copies(method_of(f"NOTE={note} WEIGHTS=best.pth IN={{input}} copy.sh {{output}}"), clip)
    assert calls() == ["a b 1", "base:c 1", "base:c 22"]


@pytest.mark.parametrize(
    ("text", "name", "variables"),
    [
        ("CUDA_VISIBLE_DEVICES=1 python run.py", "", {"CUDA_VISIBLE_DEVICES": "1"}),
        ("CUDA_VISIBLE_DEVICES= python run.py", "", {"CUDA_VISIBLE_DEVICES": ""}),
        ("PYTHONPATH=. DEBUG=true ./copy.sh", "", {"PYTHONPATH": ".", "DEBUG": "true"}),
        ("DEBUG=true http_proxy=a:1 bash copy.sh", "", {"DEBUG": "true", "http_proxy": "a:1"}),
        ("mine=SEED=1 python run.py", "mine", {"SEED": "1"}),
        ("VSR=python run.py", "VSR", {}),
        ("VSR=bash copy.sh", "VSR", {}),
        ("VSR=copy.sh fast", "VSR", {}),
        ("mine= bash copy.sh", "mine", {}),
    ],
)
def test_a_variable_is_told_from_the_name_of_a_method(text: str, name: str, variables: dict[str, str]) -> None:
    write("run.py")
    arguments = _MainParser().parse_args(["bench", "--method", text + PLACEHOLDERS])
    (entry,) = _named_methods(arguments, arguments.method)
    assert (entry.title, Script(ScriptSpec(entry.source, python=sys.executable)).variables) == (name, variables)


def test_a_program_of_the_clone_and_a_misspelled_one_are_no_values_of_variables() -> None:
    write("clone/upscale")
    Path("clone/upscale").chmod(0o755)
    assert begins_with_variable(f"VSR=./upscale fast{PLACEHOLDERS}")
    assert not begins_with_variable(f"VSR=./upscale fast{PLACEHOLDERS}", clone="clone")
    assert not begins_with_variable(f"mine=pyton run.py{PLACEHOLDERS}")
    assert begins_with_variable("CUDA_VISIBLE_DEVICES=1 dove") and not begins_with_variable("DOVE=dove --seed 1")


def test_a_command_is_scored_with_tf32_off_whatever_it_sets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NVIDIA_TF32_OVERRIDE", "1")
    write("copy.sh", 'echo $NVIDIA_TF32_OVERRIDE >> calls; cp -r "$1" "$2"')
    assert_copies(method_of(f"NVIDIA_TF32_OVERRIDE=1 copy.sh{PLACEHOLDERS}"), make_clip("a"))
    assert calls() == ["0"]
