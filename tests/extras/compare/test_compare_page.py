"""`oasis compare`: the frames that it takes, the page that it writes, and what it refuses."""

import html
import re
import shutil
from pathlib import Path

import numpy as np
import pytest
from messages import logged
from mini_models import moving

from oasis import cli
from oasis.cli import compare
from oasis.cli.values import parse_time
from oasis.data.video import ffmpeg
from oasis.data.video.random_access import FRAMES, describe_video, frame_at, read_frames
from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.extras.compare import excerpt


@pytest.fixture(scope="module")
def input_video(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("films") / "a <b>film.mp4"
    write_clip(path, moving(40, 32, 48), 24)
    return path


@pytest.mark.slow
def test_frames_from_the_middle_are_those_of_their_numbers(input_video: Path, tmp_path: Path) -> None:
    write_clip(tmp_path / "pictures", frame_tensors(input_video), 25)
    for name in ("recording.ts", "raw.h264"):  # without an index, and without times
        assert ffmpeg.run_ffmpeg("-i", f"file:{input_video}", "-c", "copy", str(tmp_path / name))[0]
    for path, first in ((input_video, 0), (input_video, 21), *((path, 21) for path in sorted(tmp_path.iterdir()))):
        result = read_frames(describe_video(path), first)
        expected = list(frame_arrays(path))[first : first + FRAMES]
        assert len(result) == FRAMES and np.array_equal(result, expected)


def test_motion_and_detail_tell_and_a_cut_does_not() -> None:
    clip = moving(8, 32, 64).permute(0, 2, 3, 1).numpy()
    still, flat = clip[:1].repeat(8, axis=0), np.full_like(clip, 90)
    cut = np.concatenate([clip[:4] // 4, 255 - clip[4:] // 4])
    order = [excerpt.liveliness(list(images)) for images in (cut, flat, still, clip)]
    assert order == sorted(set(order))
    flat[:, 10:20, 30:50] = clip[:, 10:20, 30:50]
    assert excerpt.busiest_region(list(flat), 10, 20) == (slice(10, 20), slice(30, 50))


@pytest.mark.slow
def test_a_page_shows_the_video_and_is_made_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    video_file = tmp_path / "a <b>film.mp4"
    write_clip(video_file, moving(FRAMES + 1, 32, 48), 1)  # so short that one moment of it is looked at, not twelve
    arguments = ["compare", str(video_file), "--models", "bicubic", "--at", "0:01", "--out", str(tmp_path / "out")]
    assert cli.main(arguments) == 0
    page = (tmp_path / "out" / "index.html").read_text(encoding="utf-8")
    assert "<b>" not in page and str(tmp_path) not in page  # people share it
    assert f"/{video_file.name}' --model bicubic" in html.unescape(page)
    assert f"oasis upscale '{video_file}' --model " in capsys.readouterr().out
    for address in re.findall(r'(?:src|href)="([^"]+)"', page):
        assert (tmp_path / "out" / address).is_file()
    modified = {
        path: path.stat().st_mtime_ns for path in (tmp_path / "out").rglob("*") if path.suffix in (".mkv", ".png")
    }
    assert len(modified) == 2 + 4  # input, output, three frames and a detail
    capsys.readouterr()
    assert cli.main(arguments) == 0
    assert modified == {path: path.stat().st_mtime_ns for path in modified}
    assert "about" not in capsys.readouterr().err  # how long it will take
    damaged, removed, *_ = sorted(path for path in modified if path.suffix == ".png")
    images = {path: path.read_bytes() for path in (damaged, removed)}
    damaged.write_bytes(b"")  # as a power failure leaves it, and newer than its clip
    assert cli.main(arguments) == 0
    assert damaged.read_bytes() == images[damaged]
    removed.unlink()
    assert cli.main(arguments) == 0
    assert removed.read_bytes() == images[removed]


def test_what_does_not_fit_is_refused(input_video: Path) -> None:
    with pytest.raises(ValueError, match=r"film\.mp4: .* 1\.7 s.* 2 s"):
        frame_at(describe_video(input_video), 2)
    with pytest.raises(ValueError, match=r"film\.mp4: .*48x32.* 4 times"):
        excerpt.describe_ground_truth(describe_video(input_video), input_video)
    with pytest.raises(ValueError, match="'1m'"):
        parse_time("1m")


def test_videos_of_the_same_name_get_pages_of_their_own(input_video: Path, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(excerpt, "read_previews", lambda input_video: 1 / 0)  # all that is asked for is decided by then
    for folder in ("one", "other", "one"):
        copy = tmp_path / folder / input_video.name
        copy.parent.mkdir(exist_ok=True)
        copy.write_bytes(input_video.read_bytes())
        assert cli.main(["compare", str(copy), "--models", "bicubic"]) == cli.failures.INTERNAL_ERROR
    names = [f"compare-{input_video.stem}", f"compare-{input_video.stem}-2"]
    assert sorted(path.name for path in Path("runs").iterdir()) == names


def test_the_comparison_of_another_video_is_never_replaced_without_a_word(
    input_video: Path, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    namesake = Path(shutil.copy(input_video, tmp_path))
    folder = Path("runs", f"compare-{input_video.stem}")  # as --out leaves it
    folder.mkdir(parents=True)
    with logged() as output:
        excerpt.write_excerpt(describe_video(input_video), folder, {}, 0)
    assert not output
    assert [compare._default_folder(item).name for item in (namesake, input_video)] == [f"{folder.name}-2", folder.name]
    with logged() as output:
        excerpt.write_excerpt(describe_video(namesake), folder, {}, 0)
    assert len(output) == 1 and f"other frames from {input_video}" in output[0]


def test_an_excerpt_is_cut_anew_when_an_image_of_its_video_has_changed(tmp_path: Path) -> None:
    video_file, folder = tmp_path / "film", tmp_path / "out"
    write_clip(video_file, moving(2, 16, 16), 25)
    folder.mkdir()
    with logged() as output:
        for _ in range(2):
            excerpt.write_excerpt(describe_video(video_file), folder, {}, 0)
    assert not output
    first, second = sorted(video_file.iterdir())
    second.write_bytes(first.read_bytes())  # the time of the folder stays
    with logged() as output:
        written_excerpt = excerpt.write_excerpt(describe_video(video_file), folder, {}, 0)
    assert len(output) == 1 and np.array_equal(*frame_arrays(written_excerpt.clip))


def test_the_best_network_for_video_is_not_left_out_as_slow() -> None:
    times = {"bicubic": 1.0, "tiny-routed": 170.0, "imdn": 0.0}
    assert compare._slowest_models(times) == {}
    assert compare._slowest_models(times | {"realesr-general-x4v3": 200.0}) == {"tiny-routed": 170.0}
