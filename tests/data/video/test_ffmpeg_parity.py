"""Videos of all kinds are read as ffmpeg shows them, and so are their outputs; or they are refused for a reason.

`oracle` writes the videos, and knows the answer.
"""

import itertools
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest
from numpy import ndarray
from oracle import RATE, Decoded, Kind, Mark, kinds, show, write_video

from oasis import load_model
from oasis.cli import main
from oasis.data.video.source import Source, describe_source, upright_frames
from oasis.data.video.target import choose_target
from oasis.extras.repair.detection import REPEATED
from oasis.extras.repair.run import RepairJob, repair_video
from oasis.networks.loaded import LoadedModel

ALL, AT_LEAST, SHARDS = 336, 300, 4
"""Videos that are tried, those that ffmpeg must be able to write, and tests that share them."""
OUTPUTS = (
    "repaired.mkv",
    "larger.mkv",
    "",
    "larger.mp4",
    "repaired.mkv",
    "",
    "larger.mov",
    "repaired.mkv",
    "",
    "larger",
)
"""Outputs that are read back, in turns; "" is none, and a name without a suffix a folder of PNG."""
# Levels by which frames differ at most, by the largest and by the mean difference: rounding, the filters of an
# enlargement that is taken back, and codecs. Half a pixel of chroma is 7 levels, 3 in the mean.
ROUNDING, RESIZED, ENCODED = (1.01, 0.6), (5.0, 0.8), (24.0, 2.8)
# Fields have chroma of their own, which zscale does not know: what a codec changed is spread otherwise.
FIELDS = (4.0, 0.6)


@pytest.fixture(scope="module")
def loaded() -> LoadedModel:
    return load_model("tiny")


@pytest.mark.slow
def test_a_sample_of_all_kinds_agrees(tmp_path: Path, loaded: LoadedModel) -> None:
    result = list(judge(kinds(ALL)[5::60], tmp_path, loaded))
    assert len(result) > 3 and [item for item in result if item[1]] == []


@pytest.mark.slow
def test_chroma_stays_in_its_place(tmp_path: Path, loaded: LoadedModel) -> None:
    video_files = {"H.264 in MP4": "yuv420p", "ProRes in MOV": "yuv422p10le", "HEVC in MP4": "yuv422p10le"}
    chosen = [Kind(name, pixels, ()) for name, pixels in video_files.items()]
    chosen += [Kind("FFV1 in Matroska", "yuv420p", (Mark("setparams=chroma_location=center"),))]
    for number, kind in enumerate(chosen):
        video_file = write_video(kind, tmp_path / f"{number}")
        (tmp_path / f"{number}").mkdir()
        assert (
            video_file is not None
            and disagreement(kind, video_file, tmp_path / f"{number}" / "repaired.mkv", loaded) == ""
        )


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.parametrize("shard", range(SHARDS))
def test_all_kinds_agree(tmp_path: Path, loaded: LoadedModel, shard: int) -> None:
    result = list(judge(kinds(ALL)[shard::SHARDS], tmp_path, loaded))
    assert len(result) >= AT_LEAST // SHARDS and [item for item in result if item[1]] == []


def judge(chosen: list[Kind], folder: Path, loaded: LoadedModel) -> Iterator[tuple[str, str]]:
    """Yield every kind of video that ffmpeg can write, and in words what is wrong, "" if nothing is."""
    for number, (kind, output) in enumerate(zip(chosen, itertools.cycle(OUTPUTS), strict=False)):
        case_folder = folder / f"{number:03d}"
        case_folder.mkdir()
        if kind.pixels == "rgb8":  # its dots are lost where frames are enlarged and reduced
            output = output and "repaired.mkv"
        if video_file := write_video(kind, case_folder / "film"):
            yield str(kind), disagreement(kind, video_file, output and case_folder / output, loaded)


def disagreement(kind: Kind, video_file: Path, out: Path | str, loaded: LoadedModel) -> str:
    """Return what differs between a video, its output if it has one, and what ffmpeg shows of both; "" if nothing."""
    gt = show(video_file, kind)
    try:
        source = describe_source(video_file)
        frames = read(source)
    except ValueError as error:
        if gt is None:  # nobody reads it
            return ""
        reasons = [mark.refused for mark in kind.marks if mark.refused]
        return "" if any(reason in str(error) for reason in reasons) else f"refused without its reason: {error}"
    if gt is None or gt.frames is None:
        return "read, though ffmpeg does not read it"
    if wrong := difference(frames, gt.frames, *(FIELDS if gt.marks["i"] != "P" else ROUNDING)):
        return f"the video is read with {wrong}"
    if wrong := other_times(source, gt):
        return f"the video is read with {wrong}"
    if isinstance(out, str):
        return ""
    if out.stem == "repaired":
        target = choose_target(out, source, scale=1)
        repair_video(loaded, RepairJob(source=source, target=target, out=out, bad={1: REPEATED}))
    elif main(["upscale", str(video_file), str(out), "--model", "bicubic", "--scale", "1"]) != 0:
        return "read, but not upscaled"
    return wrong_output(source, frames, gt, out)


def wrong_output(source: Source, frames: ndarray, gt: Decoded, out: Path) -> str:
    """Return what differs between a video and its output."""
    result = describe_source(out)
    ours = read(result)
    theirs = show(out) if out.suffix else None
    allowed = {"repaired": ROUNDING, "larger": ENCODED if out.suffix in (".mp4", ".mov") else RESIZED}[out.stem]
    allowed = np.maximum(allowed, FIELDS) if gt.marks["i"] != "P" else allowed
    good = [number for number in range(len(frames)) if number != 1 or out.stem == "larger"]
    for who, decoded in (("OASIS", ours), ("ffmpeg", None if theirs is None else theirs.frames)):
        if decoded is None:
            continue
        if len(decoded) != len(frames):
            return f"the output has {len(decoded)} frames for {len(frames)}, says {who}"
        if wrong := difference(decoded[good], frames[good], *allowed):
            return f"{who} reads the output with {wrong}"
    if theirs is None:
        return ""
    if wrong := other_times(source, theirs):
        return f"the output has {wrong}"
    names = ["color_primaries", "color_trc"]
    if out.stem == "repaired" and theirs.marks["fmt"] == gt.marks["fmt"]:
        names += ["color_range", "color_space", "i", *["cl"] * (gt.marks["cl"] != "unspecified")]
    lost = {name: (gt.marks[name], theirs.marks[name]) for name in names if gt.marks[name] != theirs.marks[name]}
    lost = {name: pair for name, pair in lost.items() if pair[0] != "unknown"}
    return f"marks of the output are others: {lost}" if lost else ""


def read(source: Source) -> ndarray:
    """Return the frames that OASIS reads, from 0 to 255."""
    frames = np.stack(list(upright_frames(source)))
    return frames / (257 if frames.dtype == np.uint16 else 1)


def difference(one: ndarray, other: ndarray, largest: float, mean: float) -> str:
    """Return in words by how much frames differ, "" if it is no more than this, away from the borders."""
    if one.shape != other.shape:
        return f"frames of {one.shape} for {other.shape}"
    differences = np.abs(one - other)[:, 8:-8, 8:-8]
    if differences.max() <= largest and differences.mean() <= mean:
        return ""
    return f"colours off by {differences.max():.1f} levels, {differences.mean():.2f} in the mean"


def other_times(source: Source, gt: Decoded) -> str:
    """Return in words how times differ from what ffmpeg shows, from the first frame on; "" if by rounding.

    Times that go back, as of frames before a cut in Matroska, which has no negative ones, are made even.
    """
    ours = [float((time - source.times[0][0]) * source.time_base) for time, _ in source.times]
    theirs = [time - gt.times[0] for time in gt.times]
    if any(later <= earlier for earlier, later in itertools.pairwise(theirs)):
        theirs = [number / RATE for number in range(len(theirs))]
    if len(ours) == len(theirs) and np.abs(np.subtract(ours, theirs)).max() < 0.05 / RATE:
        return ""
    return f"times {np.round(ours, 3).tolist()} for {np.round(theirs, 3).tolist()}"
