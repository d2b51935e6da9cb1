"""The `oasis` command: what works, and bad input, which gets one sentence and leaves every file as it was."""

import errno
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from fractions import Fraction
from pathlib import Path

import pytest
import torch
from messages import assert_mentions, raises_about
from mini_models import WAN, checkpoint, moving

from oasis import cli
from oasis.attention.kernels import BACKENDS
from oasis.attention.patterns import GLOBAL, window
from oasis.cli import main
from oasis.cli.failures import exit_status
from oasis.cli.parser import Parser
from oasis.cli.verify import DEFAULT_MARGINS
from oasis.core import files
from oasis.core.files.redaction import clean_command
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.heads.profile import measure as profiling
from oasis.routing import FRAME, RoutingTable, decide
from oasis.routing.heads import COLUMNS, read_heads
from oasis.score import registry
from oasis.score.equivalence import parse_margins

BARS = ("probing heads:", "upscaling:")


class World:
    """Good and bad inputs in one folder, which no refused command may change."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.out = root / "out"
        self.model = checkpoint(root / "model")
        checkpoint(root / "wan", vae=WAN)
        digest = files.sha256(self.model / "model.safetensors")
        self.table = RoutingTable(
            model="little",
            weights_sha256=digest,
            patterns={"G": GLOBAL, "F": FRAME, "W": window(2, 2)},
            layers=("FW", "WG"),
        )
        self.table.save(root / "routing.json")
        self._clips()
        (root / "other.json").write_text((root / "routing.json").read_text().replace(digest, "ab" * 32))

    def __call__(self, text: str) -> list[str]:
        """Split a command line; what begins with @ is a name in the folder."""
        return [str(self.root / word[1:]) if word.startswith("@") else word for word in text.split()]

    def state(self) -> dict[str, bytes | None]:
        result = sorted(self.root.rglob("*"))
        return {str(path.relative_to(self.root)): path.read_bytes() if path.is_file() else None for path in result}

    def _clips(self) -> None:
        write_clip(self.root / "clip.mkv", moving(5, 16, 16), Fraction(30000, 1001))
        write_clip(self.root / "png", moving(5, 16, 16), 25)
        write_clip(self.root / "dot.mkv", moving(1, 1, 1), 25)
        (self.root / "grids").mkdir()
        write_clip(self.root / "grids" / "a.mkv", moving(2, 16, 16), 25)
        write_clip(self.root / "grids" / "b.mkv", moving(2, 16, 24), 25)
        (self.root / "nothing").mkdir()
        (self.root / "text.txt").write_text("words\n" * 99)
        write_clip(self.root / "cut.mkv", moving(30, 16, 16), 25)
        content = (self.root / "cut.mkv").read_bytes()
        (self.root / "cut.mkv").write_bytes(content[: len(content) * 3 // 4])


@pytest.fixture(scope="module")
def world(tmp_path_factory):
    return World(tmp_path_factory.mktemp("world"))


@pytest.fixture(scope="module")
def before(world):
    return world.state()


@pytest.fixture
def refused(world, before, capsys):
    """Return a function that runs a command which must fail, and returns its one sentence."""

    def run(arguments, *, late=False):
        assert main(arguments) == 2
        output = capsys.readouterr()
        lines = [line for line in output.err.splitlines() if line.strip()]
        if arguments[0] == "profile" and not lines[0].startswith("error: "):  # it has announced its work
            del lines[0]
        if late:  # the progress bar is there already
            lines = [line for line in lines if not line.startswith(BARS)]
        assert len(lines) == 1 and lines[0].startswith("error: ") and output.out == "", output
        assert world.state() == before
        return lines[0]

    return run


@pytest.fixture
def no_page(monkeypatch):
    """Leave out the figures, which take most of the time."""
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: [])


PROFILE = "profile --model @model --data @clip.mkv --patterns frame,window-2x2 --out @out"
UPSCALE = "upscale @clip.mkv @out.mkv --model @model"


@pytest.mark.parametrize(
    ("change", "facts"),
    [
        ("--data @none.mp4", "@none.mp4 builtin-train builtin-test"),
        ("--data @text.txt", "@text.txt video"),
        ("--data @cut.mkv", "@cut.mkv"),
        ("--data @nothing", "@nothing clips"),
        ("--data @grids", "'b' 2x8x12 'a' 2x8x8"),
        ("--model huge", "huge tiny-routed random-tiny"),
        ("--model @nothing", "@nothing config.json"),
        ("--rule knapsack:ratio=1", "knapsack budget greedy threshold quota"),
        ("--rule budget:ratio=0.01", "ratio 0.01 0.0625"),
        ("--patterns frame,spiral", "spiral global frame window-"),
        ("--patterns frame,global", "patterns frame global"),
        ("--crop 48", "--crop 48 16x16"),
        ("--frames 0", "--frames 0 1"),
        ("--frames many", "--frames many"),
        ("--backend dense", "--backend dense folded masked flex"),
        ("--out @text.txt", "@text.txt file folder"),
        ("--colour red", "--colour red"),
    ],
)
def test_profile_refuses(world, refused, change, facts):
    assert_mentions(refused(world(f"{PROFILE} {change}")), " ".join(world(facts)))


@pytest.mark.parametrize(
    ("command", "facts"),
    [
        ("@none.mp4 @out.mkv", "@none.mp4"),
        ("@text.txt @out.mkv", "@text.txt video"),
        ("@nothing @out", "@nothing clips"),
        ("@clip.mkv @out.gif", "@out.gif .mp4 .mkv .mov"),
        ("@clip.mkv @none/out.mkv", "@none/out.mkv folder"),
        ("@clip.mkv @clip.mkv", "@clip.mkv input output"),
        ("@clip.mkv @out --routing @clip.mkv", "@clip.mkv JSON"),
        ("@clip.mkv @out --routing @other.json", "routing weights abab"),
        ("@clip.mkv @out --model huge", "huge tiny-routed random-tiny"),
        ("@clip.mkv @out --tile 16x16", "--tile 16x16 16x16x16"),
        ("@clip.mkv @out --frames 0", "--frames 0"),
        ("@png @out --fps 30/0", "30/0"),
        ("@clip.mkv @out --decoder-tile 4x4", "decoder little small wan"),
        ("@clip.mkv @out --decoder-overlap 2", "--decoder-overlap tile"),
        ("@clip.mkv @out --model @wan --decoder-tile 4x4", "tile 4 half"),
        ("@clip.mkv @out --device cpu --fp8", "fp8 CUDA 8.9 cpu"),
        ("@clip.mkv @out --device cpu --graph", "CUDA graph cpu"),
        ("@clip.mkv @out --graph --parallel context", "--graph --parallel context"),
    ],
)
def test_upscale_refuses(world, refused, command, facts):
    model = "" if "--model" in command else " --model @model"
    assert_mentions(refused(world(f"upscale {command}{model}")), " ".join(world(facts)))


def test_an_output_of_the_other_kind_is_refused_before_any_work(world, refused, tmp_path):
    (tmp_path / "folder.mkv").mkdir()
    (tmp_path / "file").write_text("mine")
    for name in ("folder.mkv", "file"):
        output = refused([*world("upscale @clip.mkv --model @model"), str(tmp_path / name)])
        assert_mentions(output, f"{tmp_path / name} file folder")
    assert (tmp_path / "file").read_text() == "mine" and not list((tmp_path / "folder.mkv").iterdir())


def test_other_commands_refuse(world, refused, tmp_path):
    table = tmp_path / "heads.csv"
    table.write_text("a,b\n1,2\n")
    for arguments, facts in (
        (["sharpen"], "sharpen --help"),
        (["upscal", "in.mkv"], "'upscal' upscale"),
        (["score", "--metrcs", "psnr", "--outputs", "o"], "--metrcs --metrics"),
        (world("route @none.csv --rule all"), "none.csv"),
        (["route", str(table), "--rule", "all"], f"heads.csv 'a' model {COLUMNS[-1]}"),
        (world("plot @none"), f"{world.root}/none"),
        (world("plot @nothing"), "nothing heads.csv profile"),
    ):
        assert_mentions(refused(arguments), facts)
    assert list(tmp_path.iterdir()) == [table]


def denied(*paths, **names):
    path = paths[0] if paths else f"{names['dir']}/{names['prefix']}x7"
    raise PermissionError(errno.EACCES, "Permission denied", str(path))


@pytest.mark.parametrize(
    ("command", "name"), [(PROFILE, "out"), (UPSCALE, "out.mkv"), ("upscale @clip.mkv @out --model @model", "out")]
)
def test_a_folder_that_may_not_be_written_is_told_before_any_work(world, refused, monkeypatch, command, name):
    monkeypatch.setattr(tempfile, "mkdtemp", denied)
    monkeypatch.setattr(Path, "touch", denied)
    expected_path = f".{name}.parts/run.json" if command.startswith("upscale") else name
    assert refused(world(command), late=True) == f"error: {world.root / expected_path}: Permission denied"


@pytest.mark.parametrize(
    ("command", "name"), [(PROFILE, "out"), (UPSCALE, "out.mkv"), ("upscale @clip.mkv @out --model @model", "out")]
)
def test_a_write_that_fails_leaves_nothing(world, refused, file_size_limit, no_page, command, name):
    """The system refuses every byte of a file after the first few, as a full disk does, wherever it is written from."""
    with file_size_limit(600):
        output = refused(world(command), late=True)
    expected_path = f".{name}.parts/run.json" if command.startswith("upscale") else name
    assert output == f"error: {world.root / expected_path}: {os.strerror(errno.EFBIG)}"


@pytest.mark.parametrize("stage", ["probe", "decide"])  # a page that cannot be written costs only itself
def test_a_disk_that_fills_up_leaves_nothing_at_any_stage(world, refused, monkeypatch, stage):
    def full(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    target = {
        "probe": (profiling.probe, "measure_heads"),
        "decide": (decide, "route"),
    }
    monkeypatch.setattr(*target[stage], full)
    assert refused(world(PROFILE), late=True) == f"error: {world.out}: No space left on device"


@pytest.mark.parametrize("command", [PROFILE, UPSCALE, "upscale @png @out --model @model --tile 1x16x16"])
def test_an_interrupt_leaves_nothing(world, refused, monkeypatch, command):
    calls = []

    def interrupted(self, *_, **__):
        calls.append(self)
        if len(calls) > 1 or command != "upscale @png @out --model @model --tile 1x16x16":
            raise KeyboardInterrupt
        return torch.rand(1, 3, 1, 64, 64, device=self.device)

    monkeypatch.setattr("oasis.model.oasis.Oasis.forward", interrupted)
    monkeypatch.setattr("oasis.model.oasis.Oasis.latents", interrupted)
    assert re.match("error: (stopped|interrupted)", refused(world(command), late=True))


def test_a_run_that_fails_leaves_the_one_before(world, monkeypatch, no_page, tmp_path, capsys):
    command = [*world(PROFILE), "--out", str(tmp_path / "run")]
    assert main(command) == 0
    state = {path.name: path.read_bytes() for path in (tmp_path / "run").rglob("*.*")}
    monkeypatch.setattr(decide, "route", lambda *_, **__: (_ for _ in ()).throw(ValueError("no")))
    assert main([*command, "--frames", "1"]) == 2
    assert {path.name: path.read_bytes() for path in (tmp_path / "run").rglob("*.*")} == state
    assert [path.name for path in tmp_path.iterdir()] == ["run"]


@pytest.mark.slow
def test_profile_ends_with_the_findings_of_its_page_and_its_path(world, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("oasis.core.pages.plotting.write_figures", lambda *_: [])
    assert main([*world(PROFILE), "--out", str(tmp_path / "run"), "--time"]) == 0
    output = capsys.readouterr().out
    answers = json.loads((tmp_path / "run" / "chapter.json").read_text())["answer"]
    assert len(answers) == 1 and all(answer in " ".join(output.split()) for answer in answers)
    assert str(tmp_path / "run" / "index.html") in output.splitlines()[-1]
    record = json.loads((tmp_path / "run" / "run.json").read_text())
    counted = record["savings"]["routed_flops"] / record["savings"]["dense_flops"]
    saved = 1 - RoutingTable.load(tmp_path / "run" / "routing.json").ratio
    assert counted == pytest.approx(1 - saved * record["attention_share"], abs=2e-3)


@pytest.mark.slow
def test_importance_goes_from_profile_to_route(world, no_page, tmp_path, capsys):
    plain, rated = tmp_path / "plain", tmp_path / "rated"
    assert main([*world(PROFILE), "--out", str(plain)]) == 0
    assert main(["route", str(plain / "heads.csv"), "--statistic", "importance"]) == 2
    assert "--importance" in capsys.readouterr().err
    assert main([*world(PROFILE), "--out", str(rated), "--statistic", "importance"]) == 0
    heads = read_heads(rated / "heads.csv")
    assert heads["importance"].gt(0).all() and heads.drop(columns="importance").equals(read_heads(plain / "heads.csv"))
    again = tmp_path / "again.json"
    assert main(["route", str(rated / "heads.csv"), "--statistic", "importance", "--out", str(again)]) == 0
    assert again.read_bytes() == (rated / "routing.json").read_bytes() and b'"importance"' in again.read_bytes()


@pytest.mark.slow
def test_one_frame_of_one_pixel_works(world, no_page, tmp_path, capsys):
    assert main(["profile", *world("--model @model --data @dot.mkv --out"), str(tmp_path / "run")]) == 0
    for name in ("out.mkv", "out.mp4", "out"):
        assert main(["upscale", *world("@dot.mkv --model @model"), str(tmp_path / name)]) == 0
        assert read_clip(tmp_path / name).frames.shape == (1, 3, 4, 4)
    output = capsys.readouterr().out.splitlines()
    assert output[2].endswith("identical") and any(line.startswith("attention FLOPs  1.0000 ") for line in output)


@pytest.mark.slow
def test_upscale_dense_and_routed(world, tmp_path, capsys):
    common = [*world("upscale @clip.mkv --model @model"), "--tile", "5x8x12"]
    assert main([*common, str(tmp_path / "dense.mkv")]) == 0
    assert main([*common, str(tmp_path / "routed.mkv"), "--routing", str(world.root / "routing.json")]) == 0
    assert main([*common, str(tmp_path / "first"), "--frames", "2"]) == 0
    dense, routed = (read_clip(tmp_path / f"{name}.mkv") for name in ("dense", "routed"))
    assert dense.frames.shape == routed.frames.shape == (5, 3, 64, 64) and dense.fps == Fraction(30000, 1001)
    assert not torch.equal(dense.frames, routed.frames)
    assert read_clip(tmp_path / "first").frames.shape[0] == 2
    lines = capsys.readouterr().out.splitlines()
    for line, name, kind in zip(
        lines, ("dense", "routed"), ("dense", f"routed by {world.root / 'routing.json'}"), strict=False
    ):
        path = tmp_path / f"{name}.mkv"
        assert line == f"{path}  5 frames of 64x64; little, {kind}, attention folded; {path}.json"


def test_upscale_with_tokens_in_the_order_of_windows_is_close_and_recorded(world, tmp_path):
    command = [*world("upscale @clip.mkv --model @model --routing @routing.json --device cpu"), "--tile", "5x8x12"]
    for name in ("folded", "ordered"):
        assert main([*command, str(tmp_path / f"{name}.mkv"), "--backend", name]) == 0
    folded, ordered = (read_clip(tmp_path / f"{name}.mkv").frames.int() for name in ("folded", "ordered"))
    assert (folded - ordered).abs().max() <= 1
    record = json.loads((tmp_path / "ordered.mkv.json").read_text())
    assert record["backend"] == "ordered" and record["kernels"] == dict.fromkeys(
        ("frame", "window-2x2", "global"), "sdpa"
    )


def test_upscale_in_half_precision_is_asked_for_recorded_and_close(world, tmp_path):
    for name, options in (("wide.mkv", []), ("half.mkv", ["--dtype", "bfloat16"])):
        assert (
            main([*world("upscale @clip.mkv --model @model"), "--tile", "5x8x12", str(tmp_path / name), *options]) == 0
        )
    wide, half = (read_clip(tmp_path / name).frames.float() for name in ("wide.mkv", "half.mkv"))
    assert 0 < (wide - half).abs().mean() < 3
    assert json.loads((tmp_path / "half.mkv.json").read_text())["dtype"] == "bfloat16"


@pytest.mark.slow
@pytest.mark.parametrize("overlap", [[], ["--decoder-overlap", "1"]])
def test_upscale_and_estimate_with_tiles_of_the_decoder(world, tmp_path, capsys, overlap):
    command = [*world("@clip.mkv --model @wan"), str(tmp_path / "out.mkv"), "--decoder-tile", "9x9", *overlap]
    # Without a dtype, the estimate also times bfloat16 on a larger clip, on CPUs that have it.
    assert main(["estimate", *command, "--dtype", "float32"]) == 0 and "MiB" in capsys.readouterr().out
    assert main(["upscale", *command]) == 0
    record = json.loads((tmp_path / "out.mkv.json").read_text())
    assert record["decoder_tiles"] == {"size": [9, 9], "overlap": 1 if overlap else 4}


def test_upscale_by_random_weights_says_so(world, tmp_path, capsys):
    model = checkpoint(tmp_path / "random", trained=False)
    assert main([*world("upscale @dot.mkv"), str(tmp_path / "out.mkv"), "--model", str(model)]) == 0
    assert "UNTRAINED WEIGHTS" in capsys.readouterr().err


@pytest.mark.slow
def test_from_a_clip_to_a_table_and_through_the_later_steps(world, no_page, monkeypatch, tmp_path, capsys):
    out = tmp_path / "deep" / "run"
    assert main([*world(PROFILE), "--out", str(out), "--rule", "threshold:tau=0.5"]) == 0
    output = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in output[:4]] == ["model", "dense", "routed", "random"]
    assert [line[:1] for line in output[-6:-3]] == ["G", "F", "W"] and output[-3].startswith("attention FLOPs  ")
    assert output[-2:] == ["", f"Results: {out}"]  # without a page
    assert {path.name for path in out.glob("[!.]*")} == {
        "explorer",
        "heads.csv",
        "looks.npz",
        "profiles.csv",
        "routing.json",
        "run.json",
    }
    record = json.loads((out / "run.json").read_text())
    typed = [*world(PROFILE), "--out", str(out), "--rule", "threshold:tau=0.5"]
    assert record["command"] == clean_command(["oasis", *typed]) and str(out) not in record["command"]

    first = (out / "routing.json").read_bytes()
    assert main(["route", str(out / "heads.csv"), "--rule", "threshold:tau=0.5"]) == 0
    assert (out / "routing.json").read_bytes() == first
    assert (
        main(["route", str(out / "heads.csv"), "--rule", "uniform:pattern=frame", "--out", str(tmp_path / "all.json")])
        == 0
    )
    assert RoutingTable.load(tmp_path / "all.json").counts() == {"G": 0, "F": 4, "W": 0}
    capsys.readouterr()
    assert main(["route", str(out / "heads.csv"), "--rule", "all"]) == 0
    assert "budget:ratio=" in capsys.readouterr().out and (out / "routing.json").read_bytes() == first
    assert main([*world(UPSCALE), str(tmp_path / "out.mkv"), "--routing", str(tmp_path / "all.json")]) == 2  # two OUTs
    assert (
        main(
            [*world("upscale @clip.mkv --model @model --routing"), str(tmp_path / "all.json"), str(tmp_path / "o.mkv")]
        )
        == 0
    )


def test_help_and_version(capsys):
    for arguments, expected in (
        (["--help"], "profile"),
        (["--version"], "oasis-vsr "),
        (["profile", "--help"], "budget:ratio="),
    ):
        with pytest.raises(SystemExit) as done:
            main(arguments)
        assert done.value.code == 0 and expected in capsys.readouterr().out


def test_arguments_are_read_as_a_usage_text_shows_them():
    parser = Parser()
    parser.add_usage("""
        film IN            a film,
                           or two
        others [NAME...]   and more
        --frames N=17      frames
        --align POLICY...  can be repeated
        --fetch            a switch
        [either]
        --size A B         two words
        --device cpu|cuda  one of two
        [required]
        --seed INT         any number
    """)
    result = parser.parse_args(["/", "a", "--seed", "-1", "b", "--align", "x", "--align", "y", "--size", "1", "2"])
    assert vars(result) == {
        **{"film": Path("/"), "others": ["a", "b"], "frames": 17, "align": ["x", "y"], "fetch": False},
        **{"size": ["1", "2"], "device": None, "seed": -1},
    }
    assert "a film, or two" in parser.format_help() and "frames (default: 17)" in parser.format_help()
    for line, facts in (
        ("/ --seed 1 --frames 0", "--frames 0 1"),
        ("/ --seed 1 --device cpu --size a b", "--size --device"),
        ("/ --seed 1 --device gpu", "--device gpu"),
        ("/", "required --seed"),
    ):
        with raises_about(facts):
            parser.parse_args(line.split())


def test_every_command_is_named_by_the_help(capsys):
    assert main([]) == 0
    output = capsys.readouterr().out
    assert all(re.search(rf"\b{name}\b", output) for name in cli._MainParser().commands)
    assert max(map(len, output.splitlines())) <= 100


def test_the_help_describes_the_commands_of_the_readme_and_names_all_others_once():
    parser = cli._MainParser()
    described, _, others = parser.format_help().partition("Other commands")
    main_commands = ["flops", "profile", "route", "bench", "memory", "redundancy"]
    assert re.findall(r"^  (\w+)", described, re.MULTILINE) == main_commands
    groups = re.findall(r"^  .+: +(.+)$", others, re.MULTILINE)
    assert sorted([*cli.MAIN_COMMANDS, *", ".join(groups).split(", ")]) == sorted(parser.commands)


def test_a_help_page_begins_with_what_must_be_given(capsys):
    for command, usage in (
        ("upscale", "IN [IN|OUT ...]"),
        ("recall", "CHOICE [PATH ...]"),
        ("stability", "--out OUT TABLE [TABLE ...]"),
        ("datasets prepare", "CARD OUT"),
    ):
        with pytest.raises(SystemExit):
            main([*command.split(), "--help"])
        assert capsys.readouterr().out.startswith(f"usage: oasis {command} {usage} [options]\n")
    assert main(["recall"]) == 2
    assert_mentions(capsys.readouterr().err, "error: required CHOICE")


def test_lists_in_a_help_text_keep_their_lines():
    parser = Parser()
    parser.add_usage("""
        --way NAME  one of these ways, of which the last is the fastest:
                    - slow, which
                    takes long
                    - runs/fast-and-furious-way
    """)
    lines = [line.strip() for line in parser.format_help().splitlines()]
    assert "- slow, which takes long" in lines and "- runs/fast-and-furious-way" in lines


def test_margins_in_the_help_are_those_of_the_metrics():
    for name, margin in parse_margins(DEFAULT_MARGINS).items():
        assert registry.find(registry.parse_names(name)[0]).margin == margin


def test_metrics_explains_what_score_takes(capsys):
    assert main(["metrics", "psnr"]) == main(["metrics", "list", "psnr@y"]) == 0
    one, other = capsys.readouterr().out.split("psnr@y\n")[1:]
    assert one == other
    assert main(["metrics", "psnrr"]) == 2
    assert "did you mean psnr?" in capsys.readouterr().err


@pytest.mark.slow
def test_what_does_not_fit_is_refused_before_torch_is_imported(tmp_path, capsys):
    folder = str(tmp_path)
    wrong = [
        *(
            "upscale nofile out.mp4",
            f"upscale {folder} --model tinny",
            "estimate nofile",
            "score nofile gt",
            f"score {folder} nofile",
        ),
        *(
            f"score {folder} {folder} --metrics psnrr",
            f"score {folder} --dataset vid44",
            "verify nofile nofile",
            "report --folder nofile",
        ),
        *(
            "profile --data nofile",
            "profile --model tinny",
            "profile --patterns windw-8x8",
            "profile --rule budgett:ratio=0.5",
        ),
        *(
            "route nofile --rule all",
            "plot nofile",
            "flops --routing nofile",
            "stability nofile --out out",
            "frontier --harms nofile",
        ),
        *(
            "study --out out --model tinny",
            "harm --out out --data nofile",
            "redundancy --out out --data nofile",
            "bench --model tinny",
        ),
        *(
            "train --out out --videos nofile",
            "convert nofile --out out",
            "degrade nofile out",
            f"degrade {folder} out --recipe standrad",
        ),
        *("datasets check vid44", "datasets prepare vid4 out --gt nofile"),
    ]
    program = f"""import sys; from oasis.core.files.redaction import clean_command
from oasis.cli import main
for words in {wrong}: print(main(words.split()), 'torch' in sys.modules, words)"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, cwd=tmp_path)
    assert done.stdout.splitlines() == [f"2 False {line}" for line in wrong]
    assert len(done.stderr.splitlines()) == len(wrong)


def test_a_log_file_has_each_line_while_the_command_runs(tmp_path, monkeypatch):
    log = tmp_path / "log"
    seen = []

    def command():
        sys.stdout.write("plan\n")
        seen.append(log.read_text())

    with log.open("w") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        assert exit_status(command) == 0
    assert seen == ["plan\n"]


def test_an_output_that_nobody_named_lies_beside_its_input(world, tmp_path):
    source = Path(shutil.copy(world("@clip.mkv")[0], tmp_path / "film.mkv"))
    assert main(["upscale", str(source), "--model", "bicubic"]) == 0
    assert (tmp_path / "film-x4.mp4").stat().st_size


@pytest.mark.slow
def test_every_backend_can_be_asked_for(world, tmp_path, monkeypatch, capsys):
    used = []

    def nearest(model, lq):
        used.append(model.dit.backend)
        return lq.repeat_interleave(4, -1).repeat_interleave(4, -2)

    monkeypatch.setattr("oasis.model.oasis.Oasis.forward", nearest)
    for backend in BACKENDS:
        assert (
            main([*world("upscale @clip.mkv --model @model"), str(tmp_path / f"{backend}.mkv"), "--backend", backend])
            == 0
        )
    assert used == list(BACKENDS)


def test_a_wrong_dtype_and_a_missing_folder_are_named(capsys):
    assert main(["flops", "--dtype", "bfloat"]) == 2
    assert_mentions(capsys.readouterr().err, "'bfloat' bfloat16")
    assert main(["train", "--preset", "tiny"]) == 2
    assert "--out" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["verify BIG BIG", "score --explain BIG BIG", "stability BIG --out new"])
def test_a_table_that_memory_cannot_hold_is_refused_by_name_before_it_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    monkeypatch.chdir(tmp_path)
    with open("big.csv", "wb") as file:
        file.truncate(500_000_000)  # takes no room on the disk
    assert main(command.replace("BIG", "big.csv").split()) == 2
    output = capsys.readouterr().err
    assert output.startswith("error: big.csv: ") and "500 MB" in output and "400 MB" in output


@pytest.mark.parametrize(("typed", "suggested"), [("--modle", ["--model"]), ("--clips", [])])
def test_only_a_similar_option_is_suggested(typed, suggested, capsys):
    assert main(["profile", typed, "2"]) == 2
    assert re.findall(r"did you mean (\S+)\?", capsys.readouterr().err) == suggested
