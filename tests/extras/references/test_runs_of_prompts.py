"""Runs of any kind are read alike, found wherever prompts lie, and refused in one sentence."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from drifting import draw_run
from numpy import ndarray
from PIL import Image
from safetensors.torch import save_file

from oasis.extras.references import arrays, runs
from oasis.extras.references.runs import find_prompts, sketch_video

VIDEO = draw_run(0)


def write_pictures(folder: Path, frames: ndarray) -> Path:
    folder.mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(folder / f"{number:04}.png")
    return folder


def touch(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        np.save(root / name, VIDEO[:1])


def found(refs: Path, new: Path) -> dict[str, tuple[list[str], str]]:
    return {
        prompt.name: ([path.name for path in prompt.references], prompt.new.name) for prompt in find_prompts(refs, new)
    }


@pytest.mark.parametrize(
    "form",
    [
        lambda: VIDEO,
        lambda: VIDEO.astype(np.uint16) * 257,
        lambda: VIDEO.astype(np.float32) / 255,
        lambda: VIDEO.astype(np.float32) / 127.5 - 1,
        lambda: torch.from_numpy(VIDEO).movedim(3, 0)[None],
        lambda: torch.from_numpy(VIDEO).movedim(3, 1),
        lambda: [Image.fromarray(frame) for frame in VIDEO],
    ],
)
def test_a_video_in_memory_is_the_same_in_every_form(form: Callable[[], Any]) -> None:
    expected, recorded = sketch_video(VIDEO), sketch_video(form())
    assert (recorded.shape, recorded.latent) == (expected.shape, False)
    np.testing.assert_allclose(recorded.looks, expected.looks, atol=1e-3)
    np.testing.assert_allclose(recorded.pictures.astype(int), expected.pictures, atol=1)  # rounding


@pytest.mark.parametrize("dtype", [torch.float32, torch.float16, torch.bfloat16])
def test_latents_are_read_without_torch_as_torch_wrote_them(dtype: torch.dtype, tmp_path: Path) -> None:
    latents = torch.randn(1, 16, 5, 12, 20, generator=torch.Generator().manual_seed(0)).to(dtype)
    torch.save(latents.transpose(3, 4).contiguous().transpose(3, 4), tmp_path / "a.pt")  # not in the order of its axes
    save_file({"latents": latents}, tmp_path / "a.safetensors")
    expected = latents[0].float().movedim(0, 3).numpy() * arrays.LATENT_SCALE
    for name in ("a.pt", "a.safetensors"):
        content = arrays.content_of_file(tmp_path / name)
        assert content.latent
        np.testing.assert_array_equal(content.frames, expected)


def test_a_pickle_that_would_run_code_is_refused(tmp_path: Path) -> None:
    class Harmless:
        def __reduce__(self) -> tuple[Any, ...]:
            return (Path.touch, (tmp_path / "ran",))

    torch.save(Harmless(), tmp_path / "a.pt")
    with pytest.raises(ValueError, match=r"a\.pt: .*torch\.save"):
        sketch_video(tmp_path / "a.pt")
    np.save(tmp_path / "b.npy", np.array([Harmless()], dtype=object), allow_pickle=True)
    with pytest.raises(ValueError, match=r"b\.npy: "):
        sketch_video(tmp_path / "b.npy")
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("array", "message"),
    [
        (np.full((2, 8, 8, 3), np.nan, np.float32), "NaN"),
        (np.zeros((2, 3, 4, 8, 8), np.uint8), "2 to 4 axes"),
        (np.zeros((0, 8, 8, 3), np.uint8), "2 to 4 axes"),
        (np.zeros((2, 8, 8, 3), np.int64), r"int64.* uint8, uint16"),
        (np.zeros((2, 8, 8, 3), np.complex64), "an array of complex64"),
    ],
)
def test_arrays_that_are_no_video_are_refused(array: ndarray, message: str, tmp_path: Path) -> None:
    np.save(tmp_path / "a.npy", array)
    with pytest.raises(ValueError, match=message) as error:
        sketch_video(tmp_path / "a.npy")
    assert str(error.value).startswith(f"{tmp_path / 'a.npy'}: ")


@pytest.mark.parametrize("shape", [(1, 8, 8, 3), (2, 1, 1, 3), (3, 2, 9, 3), (1, 33, 1, 3), (70, 9, 9, 3)])
def test_the_smallest_videos_have_finite_sketches(shape: tuple[int, ...], tmp_path: Path) -> None:
    sketch = sketch_video(np.zeros(shape, np.uint8))
    runs.write_sketch(tmp_path / f"a{runs.SKETCH}", sketch)
    again = sketch_video(tmp_path / f"a{runs.SKETCH}")
    assert np.isfinite(sketch.looks).all() and again.shape == shape and again.sha256 == sketch.sha256
    np.testing.assert_array_equal(again.looks, sketch.looks)
    np.testing.assert_array_equal(again.pictures, sketch.pictures)


def test_a_damaged_sketch_is_refused_by_name(tmp_path: Path) -> None:
    path = tmp_path / f"a{runs.SKETCH}"
    runs.write_sketch(path, sketch_video(VIDEO))
    whole = path.read_bytes()
    for content in (b"", whole[:200], whole[: len(whole) // 2]):
        path.write_bytes(content)
        with pytest.raises(ValueError, match=r"sketch .* damaged"):
            sketch_video(path)


def test_frames_in_a_folder_are_a_run_as_an_array_is(tmp_path: Path) -> None:
    assert sketch_video(write_pictures(tmp_path / "run", VIDEO)).sha256 == sketch_video(VIDEO).sha256


def test_prompts_are_found_in_folders_of_folders_beside_stray_files(tmp_path: Path) -> None:
    refs, new = tmp_path / "refs", tmp_path / "new"
    touch(refs, "hiker/a.npy", "hiker/b.npy", "wan/noodles/a.npy")
    touch(new, "hiker.npy", "wan/noodles/out.npy", "fresh.npy")
    write_pictures(refs / "wan" / "noodles" / "frames", VIDEO[:2])
    write_pictures(refs / "frames" / "a", VIDEO[:2])
    write_pictures(new / "frames", VIDEO[:2])
    for stray in (refs / ".DS_Store", refs / "hiker" / "Thumbs.db", refs / "hiker" / "notes.txt", new / ".DS_Store"):
        stray.write_text("stray")
    assert found(refs, new) == {
        "hiker": (["a.npy", "b.npy"], "hiker.npy"),
        "wan/noodles": (["a.npy", "frames"], "out.npy"),
        "frames": (["a"], "frames"),
        "fresh": ([], "fresh.npy"),
    }


def test_images_of_many_prompts_are_no_frames(tmp_path: Path) -> None:
    for prompt in ("cat", "dog"):
        write_pictures(tmp_path / "refs" / prompt, VIDEO[:3])
    new = write_pictures(tmp_path / "new", VIDEO[:2])
    (new / "0000.png").rename(new / "cat.png")
    (new / "0001.png").rename(new / "dog.png")
    names = ["0000.png", "0001.png", "0002.png"]
    assert found(tmp_path / "refs", new) == {"cat": (names, "cat.png"), "dog": (names, "dog.png")}


def test_a_single_new_video_is_held_against_a_folder_of_runs(tmp_path: Path) -> None:
    touch(tmp_path, "refs/a.npy", "refs/b.npy", "new.npy")
    assert found(tmp_path / "refs", tmp_path / "new.npy") == {"new": (["a.npy", "b.npy"], "new.npy")}


def test_a_prompt_without_a_new_video_is_an_error(tmp_path: Path) -> None:
    touch(tmp_path, "refs/hiker/a.npy", "refs/wan/noodles/a.npy", "new/hiker.npy")
    with pytest.raises(ValueError, match=r"new: .* wan/noodles"):
        find_prompts(tmp_path / "refs", tmp_path / "new")
    touch(tmp_path, "new/wan/noodles/a.npy", "new/wan/noodles/b.npy")
    with pytest.raises(ValueError, match=r"both .* 'wan/noodles'"):
        find_prompts(tmp_path / "refs", tmp_path / "new")
    (tmp_path / "empty").mkdir()
    with pytest.raises(ValueError, match=r"empty: .*no video"):
        find_prompts(tmp_path / "refs", tmp_path / "empty")
