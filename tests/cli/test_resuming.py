"""Every command that caches its work resumes after any interruption, with byte-identical results."""

import contextlib
import errno
import functools
import json
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pytest
import yaml
from messages import assert_mentions
from mini_models import checkpoint, moving

from oasis.cli import main
from oasis.core import files
from oasis.data.video.target import write_clip
from oasis.extras.repair import detection
from oasis.heads.studies.stability import conditions
from oasis.model.checkpoint import save
from oasis.train import publish, shards
from oasis.train.dataset import ClipCrops, CropSize

pytestmark = pytest.mark.slow
HEADS = "--model little --frames 5 --crop 16x16 --device cpu --workers 1"


@dataclass(frozen=True, kw_only=True)
class Command:
    """A command line that writes into the folder `made`.

    `results`: files that must have the same bytes after a stop. `other`: options that ask for something else, and
    `refusal` what the error mentions where a run was stopped, "" where they are made anew. `alone`: no other program
    may do the same at the same time.
    """

    words: str
    results: str
    other: str
    refusal: str = ""
    alone: bool = True


class Whole(NamedTuple):
    """The results of a command that nothing stopped, and how many files it wrote."""

    results: dict[str, bytes]
    count: int


ABOUT = ("run.json", "prepared.json", "excerpt.json", "study.json")
"""Files that say what the others in their folder are."""
COMMANDS = {
    "upscale": Command(
        words="upscale film.mkv made/out.mkv --model little --tile 5x12x16",
        results="out.mkv",
        other="--scale 2",
        refusal="scale 4 2",
    ),
    "repair": Command(
        words="repair film.mkv made/out.mkv --model little --frames 3,12,20",
        results="out.mkv",
        other="--frames 5",
        refusal="bad 3 5 --frames",
    ),
    "compare": Command(
        words="compare film.mkv --models bicubic --out made",
        results="outputs/*/*.mkv",
        other="--at 0:01",
    ),
    "degrade": Command(
        words="degrade gt made --recipe consistent --workers 1",
        results="*.mkv*",
        other="--seed 1",
        refusal="seed 0 1",
        alone=False,
    ),
    "datasets prepare": Command(
        words="datasets prepare set.yaml made --gt gt --recipe dove",
        results="**/*.*",
        other="--seed 1",
        refusal="recipe dove seed 0 1",
        alone=False,
    ),
    "score": Command(
        words="score lq gt --metrics psnr@y,ssim@y --align as-is --workers 1 --out made",
        results="scores.csv",
        other="--metrics psnr@rgb",
        alone=False,
    ),
    "harm": Command(
        words=f"harm {HEADS} --data lq --patterns frame,window-4x4 --pairs 2 --work made --out made/out",
        results="out/[!l]*.csv",
        other="--pairs 3",
        refusal="pairs 2 3",
    ),
    "frontier": Command(
        words="frontier --harms harms --model little --data gt --seeds 2 --ratios 0.5 --device cpu --workers 1 "
        "--work made --out made/out",
        results="out/frontier.csv",
        other="--seeds 3",
        refusal="seeds 2 3",
    ),
    "train": Command(
        words="train --shards shards --stages stages.json --start tiny --device cpu --out made",
        results="model/model.safetensors",
        other="--seed 1",
        refusal="seed 2026 1",
    ),
    "study": Command(
        words=f"study {HEADS} --crop 24x24 --clips 2 --work made --out made/out",
        results="out/*/[!ls]*.csv",
        other="--seed 1",
        refusal="seed 0 1",
    ),
}
NAMES = [name for name in COMMANDS if name != "study"]
"""test_study.py already stops, resumes and refuses a study, whose parts are harm and frontier."""
TESTED_ELSEWHERE = ("upscale", "frontier", "train")
"""Other tests in CI stop and resume these commands."""
each_command = pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.exhaustive) if name in TESTED_ELSEWHERE else name for name in NAMES]
)


@pytest.fixture(scope="module")
def workspace(undrawn: None, quick: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield a folder with a model, a video, and clips with their truth."""
    folder = tmp_path_factory.mktemp("workspace")
    checkpoint(folder / "little")
    write_clip(folder / "film.mkv", moving(30, 14, 20), 24)
    for name, first in (("gt", 0), ("lq", 1)):
        (folder / name).mkdir()
        for seed, clip in enumerate("abc"):
            write_clip(folder / name / f"{clip}.mkv", moving(5, 32, 32, seed=3 * first + seed), 25)
    facts = yaml.safe_load((Path(__file__).parents[2] / "datasets" / "udm10.yaml").read_text(encoding="utf-8"))
    facts |= {"name": "set", "hr_size": "32x32", "lr_size": "8x8", "layouts": [], "sha256": {}}
    facts["clips"] = {"names": ["a", "b", "c"], "count": 3, "frames": 5, "total_frames": 15}
    (folder / "set.yaml").write_text(yaml.safe_dump(facts), encoding="utf-8")
    noise = np.random.default_rng(0).integers(0, 256, (5, 32, 32, 3), dtype=np.uint8)
    size = {"batch": 1, "frames": 5, "height": 16, "width": 16}
    shards.write_shards(folder / "shards", ClipCrops({"noise": noise}, "moderate"), [CropSize(**size)], 2, seed=0)
    stage = {"name": "one", "trains": "transformer", "steps": 2, "learning_rate": 1e-4, "losses": {"pixel": 1.0}}
    stages = [stage | {"name": name, "sizes": [size], "warmup": 0, "accumulate": 1} for name in ("one", "two")]
    (folder / "stages.json").write_text(json.dumps(stages))
    with contextlib.chdir(folder), pytest.MonkeyPatch.context() as patch:
        assert main([*COMMANDS["harm"].words.split(), "--work", "work", "--out", "harms"]) == 0
        # To score a trained model takes minutes, and keeps nothing.
        patch.setattr(publish, "publish", lambda model, out, *_, **options: save(model, out / "model", trained=True))
        one = replace(conditions.REFERENCE, frames=5, crop=(16, 16), clips=("china-pan", "coffee-turn"))
        patch.setattr(conditions, "conditions_for_model", lambda model: [one])
        patch.setattr(detection, "survey_frames", lambda frames, broken=(): detection.Survey())  # takes a while, too
        yield folder


@contextlib.contextmanager
def before_each_file(look: Callable[[Path], object]) -> Iterator[list[Path]]:
    """Call `look` before a file is written whole, and yield the paths of those that were."""
    written: list[Path] = []
    replacing_file = files.replacing_file

    @contextlib.contextmanager
    def watched(path: Path, **options: bool) -> Iterator[Path]:
        look(Path(path))
        with replacing_file(path, **options) as temporary:
            yield temporary
        written.append(Path(path))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(files, "replacing_file", watched)
        yield written


class Run:
    """A command in a folder of its own, whose inputs are links."""

    def __init__(self, name: str, workspace: Path, folder: Path) -> None:
        self.command, self.folder = COMMANDS[name], folder
        (folder / "made").mkdir(parents=True)
        for path in workspace.iterdir():
            (folder / path.name).symlink_to(path)

    def __call__(self, options: str = "") -> int:
        with contextlib.chdir(self.folder):
            return main([*self.command.words.split(), *options.split()])

    def stop(self, count: int) -> list[Path]:
        """Run until so many files are written, and return them: then the disk is full."""

        def look(path: Path) -> None:
            if len(written) >= count:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))

        with before_each_file(look) as written:
            assert self() != 0
        return [self.folder / path for path in written]

    def results(self) -> dict[str, bytes]:
        """Return the bytes of all results."""
        result = sorted((self.folder / "made").glob(self.command.results))
        result = [path for path in result if path.is_file() and "/.replaced-" not in path.as_posix()]
        return {str(path.relative_to(self.folder)): path.read_bytes() for path in result}


@pytest.fixture(scope="module")
def whole(workspace: Path, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Whole]:
    """Return what a command makes that nothing stops, and how many files it writes."""

    @functools.cache
    def make(name: str, options: str = "") -> Whole:
        run = Run(name, workspace, tmp_path_factory.mktemp("whole") / "run")
        with before_each_file(lambda path: None) as written:
            assert run(options) == 0
        assert run.results()
        return Whole(run.results(), len(written))

    return make


@pytest.fixture
def run(request: pytest.FixtureRequest, workspace: Path, tmp_path: Path) -> Run:
    """Return a command that has not run yet."""
    return Run(request.getfixturevalue("name"), workspace, tmp_path / "run")


@pytest.mark.sampled(3)
@each_command
def test_after_a_full_disk_it_makes_what_is_missing(name: str, run: Run, whole, capsys) -> None:
    results, count = whole(name)
    for max_files in (2, count // 3):
        run.stop(max_files)
        assert "No space left on device" in capsys.readouterr().err
    with before_each_file(lambda path: None) as written:
        assert run() == 0
    assert run.results() == results and len(written) < count
    capsys.readouterr()
    assert run() == 0 and run.results() == results
    assert "already" in "".join(capsys.readouterr())


@each_command
@pytest.mark.sampled(6)
def test_what_lost_a_byte_is_made_again(name: str, run: Run, whole) -> None:
    results, count = whole(name)
    for path in run.stop(count // 3):
        # Without a record nobody knows what the others are, or whose.
        is_piece = path.name not in ABOUT and not path.name.endswith(".mkv.json")
        if path.exists() and is_piece:
            content = path.read_bytes()
            path.write_bytes(content[: len(content) // 2] + content[len(content) // 2 + 1 :])
    assert run() == 0 and run.results() == results


@each_command
@pytest.mark.sampled(6)
def test_two_programs_at_once_do_not_disturb_each_other(name: str, run: Run, whole, capsys) -> None:
    results, count = whole(name)
    second: list[int] = []

    def start_second(path: Path) -> None:
        if len(written) == count // 3 and not second:
            second.append(-1)
            second[0] = run()

    with before_each_file(start_second) as written:
        assert run() == 0
    assert run.results() == results and second == [2 * run.command.alone]
    assert ("error: " in capsys.readouterr().err) == run.command.alone


@pytest.mark.parametrize("name", ["study"])
def test_a_second_study_in_the_same_folder_is_refused(name: str, run: Run, capsys) -> None:
    statuses: list[int] = []

    def start_second_and_stop(path: Path) -> None:
        if len(written) == 3 and not statuses:
            statuses.append(run())
            raise KeyboardInterrupt

    with before_each_file(start_second_and_stop) as written:
        run()
    assert statuses == [2]
    assert_mentions(capsys.readouterr().err, "another made")


@pytest.mark.sampled(3)
@each_command
def test_other_settings_never_get_what_these_made(name: str, run: Run, whole, capsys) -> None:
    run.stop(whole(name).count // 3)
    before = {path: path.read_bytes() for path in run.folder.rglob("*") if path.is_file()}
    status, output = run(run.command.other), capsys.readouterr().err
    if run.command.refusal:
        assert status == 2
        assert_mentions(output.rpartition("error: ")[2], run.command.refusal)
        assert {path: path.read_bytes() for path in before} == before
    else:
        assert status == 0 and run.results() == whole(name, run.command.other).results
