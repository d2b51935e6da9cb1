"""Outputs are found under the names and in the layouts of published scripts, and never guessed."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import mini_models
import pytest
from messages import raises_about

from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.methods.outputs import OutputsMethod
from oasis.data import cards
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.score.output_matching import find_outputs, match_only_output, match_outputs
from oasis.score.request import ScoreRequest, plan

Match = Callable[..., list[str]]


@pytest.fixture(scope="module")
def samples(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("samples")
    for suffix in ("", ".mp4", ".mkv"):
        write_clip(folder / f"clip{suffix}", mini_models.moving(3, 32, 32), 25)
    shutil.copy(min((folder / "clip").iterdir()), folder / "clip.png")
    return folder


@pytest.fixture
def match(samples: Path, tmp_path: Path) -> Match:
    def matched(written: str, names: str, *rules: str) -> list[str]:
        for path in map(tmp_path.joinpath, written.split()):
            path.parent.mkdir(parents=True, exist_ok=True)
            (shutil.copy if path.suffix else shutil.copytree)(samples / f"clip{path.suffix}", path)
        paths = list(find_outputs(tmp_path))
        if names == "input":
            outputs = match_only_output(tmp_path, paths, names, rules)
        else:
            outputs = match_outputs(tmp_path, paths, names.split(), rules, others=["a_night"])
        return [str(path.relative_to(tmp_path)) for path in outputs.values()]

    return matched


@pytest.mark.parametrize(
    ("written", "names", "expected"),
    [
        ("frame/000_n120_s30 video/000_n120_s30.mp4", "000 030 120", "frame/000_n120_s30"),
        ("Flash_1_seed0.mp4 Flash_11_seed0.mp4", "0 1 11", "Flash_1_seed0.mp4 Flash_11_seed0.mp4"),
        ("a_2_out.mp4 a_out.mp4", "a a_2", "a_out.mp4 a_2_out.mp4"),
        ("a a.mp4 b.mkv b.mp4", "a b", "a b.mkv"),
        ("a a/movie.mp4 b.mp4 frames/b", "a b", "a frames/b"),
        ("gt/a a_x4 b_GT.mp4", "a b", "a_x4"),
        ("gt sr", "input", "sr"),
        ("a_0001.mp4 b_0002.mp4", "a b", "a_0001.mp4 b_0002.mp4"),
        ("run/a/sr run/x/y/sr", "a x-y", "run/a/sr run/x/y/sr"),
        ("frame/a_x4 video/a_x4.mp4", "a", "frame/a_x4"),
        ("a_night_x4 ab", "a", ""),
        ("sr movie.mp4", "input", "sr"),
        ("1.png 2.png 3.png movie.mp4", "input", "."),
        ("1.png 2.png movie.mp4", "input", "movie.mp4"),
    ],
)
def test_each_clip_gets_its_best_output(match: Match, written: str, names: str, expected: str) -> None:
    assert match(written, names) == expected.split()


@pytest.mark.parametrize(
    ("written", "names"),
    [
        ("a_n120 a_n150", "a"),
        ("a_n150.mp4 a_n120", "a"),
        ("one/a two/a", "a"),
        ("a a_x4", "a"),
        ("bicubic/a ours_a", "a"),
        ("frames/a/1.png frames/a/2.png video/a.mp4", "a"),
        ("input sr", "input"),
        ("flow input", "input"),
    ],
)
def test_several_outputs_are_an_error_whose_advice_works(match: Match, written: str, names: str) -> None:
    with pytest.raises(UserError, match="ambiguous") as error:
        match(written, names)
    rule = re.search(r"--names '(.*)'", str(error.value))[1]
    assert match("", names, rule) == written.split()[-1:]


def test_a_name_that_fits_two_clips_needs_a_rule(match: Match) -> None:
    with raises_about("24_p_26 ambiguous --names"):
        match("frame/24_p_26 video/24_p_26.mp4", "24 26")
    assert match("", "24 26", "{clip}_p_26") == ["frame/24_p_26"]


def test_the_outputs_of_another_dataset_are_not_taken(match: Match, tmp_path: Path) -> None:
    match("REDS4/000_x4 run/001_x4", "")
    method = OutputsMethod("m", tmp_path)
    list(method.prepare([Dataset(card=cards.load("videolq"), clips=("000", "001"), gt_paths={}, inputs={})]))
    assert method.paths == {"videolq": {"001": tmp_path / "run/001_x4"}}


def test_the_plain_name_can_be_chosen_among_others(match: Match) -> None:
    assert match("a.mp4 a_old old/a", "a", "{clip}") == ["a.mp4"]


@pytest.mark.parametrize("written", ["iter_1000/a iter_2000/b", "a_ours b_bicubic", "a hr/b"])
def test_clips_of_different_runs_are_not_mixed(match: Match, written: str) -> None:
    with raises_about(f"ambiguous {written}"):
        match(written, "a b")


def vid4(name: str) -> Dataset:
    return Dataset(card=cards.with_input(cards.load("vid4"), name), clips=("city",), gt_paths={}, inputs={})


def test_each_input_gets_the_outputs_that_name_it(match: Match, tmp_path: Path) -> None:
    match("Vid4/BIx4/city Vid4/BDx4/city", "")
    method = OutputsMethod("m", tmp_path)
    list(method.prepare([vid4("bi"), vid4("bd")]))
    assert [paths["city"].parent.name for paths in method.paths.values()] == ["BIx4", "BDx4"]


def test_one_file_is_never_the_output_for_two_inputs(match: Match, tmp_path: Path) -> None:
    match("Vid4/city", "")
    with raises_about("ambiguous vid4-bi vid4-bd"):
        list(OutputsMethod("m", tmp_path).prepare([vid4("bi"), vid4("bd")]))


def test_scoring_uses_the_same_matcher(match: Match, tmp_path: Path) -> None:
    match("truth/a truth/b res/a_x4 res/b_x4 res/gt/a res/gt/b", "")
    request = ScoreRequest(outputs=tmp_path / "res", gt=tmp_path / "truth")
    assert [job.output.name for job in plan(request).jobs] == ["a_x4", "b_x4"]
    match("res/a", "")
    with raises_about("ambiguous a_x4"):
        plan(request)
