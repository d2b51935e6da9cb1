"""The regression test compares opacity, frame rate and value range as well as colours."""

from collections.abc import Sequence
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from drifting import FRAMES, HEIGHT, WIDTH, draw_run
from numpy import ndarray
from PIL import Image

from oasis import cli
from oasis.data.video.source import frame_arrays
from oasis.extras.references import regression, runs
from oasis.extras.references.checker import References
from oasis.extras.references.sketch import sketch_frames


def finding_of(references: Sequence[Any], new: Any) -> regression.Finding:
    sketches, sketch = runs.sketch_together(references, new)
    prompt = regression.SketchedPrompt(name="boat", references=sketches, names=["a"] * len(sketches), new=sketch)
    return regression.evaluate_prompts([prompt]).findings[0]


def cut_out(seed: int, radius: float = 15, colours: int | None = None) -> ndarray:
    """Return a run in RGBA, of which a disc is opaque."""
    rows, columns = np.indices((HEIGHT, WIDTH))
    radius += np.random.default_rng(seed).normal(0, 0.05)
    disc = np.clip((radius - np.hypot(rows - HEIGHT / 2, columns - WIDTH / 2)) / 3 + 0.5, 0, 1)
    alpha = np.broadcast_to((255 * disc).round().astype(np.uint8)[..., None], (FRAMES, HEIGHT, WIDTH, 1))
    return np.concatenate([draw_run(seed if colours is None else colours), alpha], axis=3)


def write_video(
    path: Path, frames: ndarray, pixels: str = "yuv420p", rate: Fraction | int = 16, audio: bool = False
) -> Path:
    with av.open(path, "w") as video_file:
        stream = video_file.add_stream("ffv1", rate=rate)
        stream.width, stream.height, stream.pix_fmt = WIDTH, HEIGHT, pixels
        if audio:
            track = video_file.add_stream("pcm_s16le", rate=8000, layout="mono")
            samples = av.AudioFrame.from_ndarray(np.zeros((1, 800), np.int16), format="s16", layout="mono")
            samples.sample_rate = 8000
            video_file.mux(track.encode(samples))
        for frame in frames:
            video_file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "rgba" if frame.shape[2] == 4 else "rgb24")))
        video_file.mux(stream.encode())
    return path


@pytest.mark.slow
def test_opacity_is_judged_as_colours_are() -> None:
    references = [cut_out(seed) for seed in range(3)]
    assert finding_of(references, cut_out(9)).answer == "noise"
    assert finding_of(references, draw_run(9)).why == "opacity: opaque (references: transparent in places)"
    assert finding_of([draw_run(seed) for seed in range(3)], cut_out(9)).answer == "changed"
    larger = finding_of(references, cut_out(9, radius=18, colours=0))  # whose colours are those of a reference
    assert larger.answer == "changed" and larger.why.startswith("its alpha channel: ")
    assert finding_of([draw_run(0)], cut_out(0, radius=1000)).answer == "noise"  # alpha that hides nothing


def test_opacity_is_the_same_in_every_kind_of_run(tmp_path: Path) -> None:
    frames = cut_out(0)
    frames[[0, 1, 5], ..., 3] = 255
    (tmp_path / "pictures").mkdir()
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(tmp_path / "pictures" / f"{number}.png")
    runs.write_sketch(tmp_path / f"a{runs.SKETCH}", runs.sketch_video(frames))
    expected = sketch_frames(frames[..., :3]).sha256, sketch_frames(frames[..., 3:]).sha256
    for run in (tmp_path / "pictures", write_video(tmp_path / "a.mkv", frames, "bgra"), tmp_path / f"a{runs.SKETCH}"):
        sketch = runs.sketch_video(run)
        assert sketch.opacity and (sketch.sha256, sketch.opacity.sha256) == expected
    deep = runs.sketch_video(write_video(tmp_path / "b.mkv", frames, "yuva444p10le")).opacity
    assert deep and np.abs(deep.pictures.astype(int) - sketch_frames(frames[..., 3:]).pictures).max() <= 2


@pytest.mark.slow
def test_a_change_of_opacity_is_drawn(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for seed in range(3):
        References(Path("refs"), [], tmp_path).check(cut_out(seed), "boat")
    np.save("boat.npy", cut_out(9, radius=20))
    assert cli.main(["verify", "--references", "refs", "boat.npy", "--out", "out"]) == 1
    with Image.open("out/changed.png") as image:
        corners = [image.getpixel((left + 5, 27)) for left in (0, image.width // 3 + 2)]
    assert corners == [(255, 255, 255)] * 2  # the chequerboard


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "why"),
    [
        ({"rate": 24}, "frame rate: 24 a second (references: 16 a second)"),
        ({"pixels": "yuv420p10le"}, "bit depth: 10 (references: 8)"),
        ({"audio": True}, "audio: 1 x 8000 Hz (references: none)"),
    ],
)
def test_another_form_of_a_video_is_a_change(options: dict[str, Any], why: str, tmp_path: Path) -> None:
    reference = write_video(tmp_path / "a.mkv", draw_run(0))
    assert runs.sketch_video(reference).sha256 == sketch_frames(frame_arrays(reference)).sha256
    assert finding_of([reference], write_video(tmp_path / "b.mkv", draw_run(0))).answer == "noise"
    other = write_video(tmp_path / "c.mkv", draw_run(0), **options)
    assert (finding_of([reference], other).answer, finding_of([reference], other).why) == ("changed", why)
    assert finding_of([reference, other], other).answer == "noise"


def test_another_range_of_values_is_a_change() -> None:
    references = [draw_run(seed) / 255 for seed in range(3)]
    new = draw_run(9) / 255
    assert finding_of(references, new).answer == "noise"
    assert finding_of(references, 2 * new - 1).why == "range of values: -1 to 1 (references: 0 to 1)"
    assert finding_of(references, draw_run(9)).why == "range of values: 0 to 255 (references: 0 to 1)"
    references[0][0, 0, 0] = 1
    unclamped = references[0].copy()
    unclamped[0, 0, 0] = 1.3
    assert finding_of(references, unclamped).why.startswith("its values lie up to 30%")


@pytest.mark.parametrize(
    ("offset", "scale", "extremes"),
    [
        (-0.2, 1 / 255, [-0.262, -0.27, -0.258, -0.245]),  # a bright scene in -1 to 1
        (-0.2, 1 / 255, [-0.245, -0.27, -0.24, -0.26]),
        (0, 1 / 255, [-0.24, -0.245, -0.248, -0.255]),  # 0 to 1 without a clamp
        (0, 1, [254.8, 254.9, 255.1, 255.2]),
    ],
)
def test_one_extreme_pixel_does_not_change_the_range(offset: float, scale: float, extremes: list[float]) -> None:
    videos = [offset + scale * draw_run(seed).astype(np.float32) for seed in (0, 1, 2, 9)]
    for video, extreme in zip(videos, extremes, strict=True):
        video[0, 0, 0] = extreme
    assert finding_of(videos[:3], videos[3]).answer == "noise"


def test_a_run_in_0_to_1_among_references_in_minus_1_to_1_is_a_change() -> None:
    references = [draw_run(seed) / 127.5 - 1 for seed in range(3)]
    assert "(references: -1 to 1)" in finding_of(references, draw_run(9) / 255).why


def test_sketches_without_a_form_still_count_and_can_be_recorded_anew(tmp_path: Path) -> None:
    old = sketch_frames(draw_run(0))
    names = ("shape", "latent", "looks", "columns", "rows", "pictures", "numbers", "sha256")
    path = tmp_path / "boat" / f"old{runs.SKETCH}"
    path.parent.mkdir()
    np.savez_compressed(path, version=1, **{name: getattr(old, name) for name in names})
    finding = finding_of([path], cut_out(0))
    assert finding.answer == "noise" and "alpha channel" in finding.notes[0]
    for _ in range(2):
        References(tmp_path, [], tmp_path).check(cut_out(0), "boat")
    assert len(runs.runs_in(path.parent)) == 2
    assert finding_of(runs.runs_in(path.parent), draw_run(0)).answer == "changed"
