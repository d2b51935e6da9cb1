import io
import shutil
import tarfile
from pathlib import Path

import numpy as np
import pytest
import yaml
from disks import other_disk as other_disk
from local_server import Server
from PIL import Image

from oasis.benchmark.datasets.discovery import find_datasets
from oasis.cli import main
from oasis.data import cards, fingerprints, layout
from oasis.data.clips import hash_pixels
from oasis.data.degrade import recipes
from oasis.data.video.reading import frame_tensors
from oasis.score import fetch

CLIPS = {"calendar": 3, "city": 2}


def frame(clip: str, number: int) -> np.ndarray:
    return np.random.default_rng([len(clip), number]).integers(0, 256, (32, 48, 3), dtype=np.uint8)


def tarball(under: str = "inputs/G", frames: dict[str, int] = CLIPS, first: int = 0) -> bytes:
    """Return a tarball like those that GitHub makes of a commit."""
    packed, files = io.BytesIO(), {"README.md": b"", "inputs/L/calendar/Frame 001.png": b""}
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for clip, count in frames.items():
            for number in range(count):
                image = io.BytesIO()
                Image.fromarray(frame(clip, first + number)).save(image, "png")
                files[f"{under}/{clip}/Frame {number + 1:03d}.png"] = image.getvalue()
        for name, content in files.items():
            entry = tarfile.TarInfo(f"VSR-DUF-f6b3c92/{name}")
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


@pytest.fixture
def small(folder: Path, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make of vid4 a set of two tiny clips that the server has; return the folder of weights."""
    card = yaml.safe_load((Path(__file__).parents[3] / "datasets" / "vid4.yaml").read_text(encoding="utf-8"))
    clips = {"names": list(CLIPS), "count": 2, "frames": CLIPS, "total_frames": 5}
    saved = tmp_path / "saved"
    for clip, count in CLIPS.items():
        (saved / clip).mkdir(parents=True)
        for number in range(count):
            Image.fromarray(frame(clip, number)).save(saved / clip / f"{number}.png")
    hashes = {clip: hash_pixels(frame_tensors(saved / clip)).sha256 for clip in CLIPS}
    card |= {"clips": clips, "hr_size": "48x32", "lr_size": "12x8", "sha256": hashes}
    (tmp_path / "cards").mkdir()
    (tmp_path / "cards" / "vid4.yaml").write_text(yaml.safe_dump(card), encoding="utf-8")
    monkeypatch.setattr(cards, "_cards_folder", lambda: tmp_path / "cards")
    monkeypatch.setitem(fetch.TESTSETS, "vid4", (f"{server.address}/commit.tar.gz", "inputs/G"))
    return folder


def test_ground_truth_is_put_where_commands_look(
    small: Path, server: Server, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["datasets", "check", "vid4"]) == 2
    assert capsys.readouterr().err.endswith("oasis fetch vid4\n")
    server.files["/commit.tar.gz"] = tarball()
    assert main(["fetch", "vid4"]) == 0
    assert capsys.readouterr().out == f"vid4: licence not stated\nvid4: {small / 'testsets' / 'vid4'}\n"
    assert main(["datasets", "check", "vid4"]) == 0
    assert main(["datasets", "prepare", "vid4", str(tmp_path / "out")]) == 0
    assert sorted(path.name for path in (tmp_path / "out" / "lq").iterdir()) == ["calendar", "city"]
    gt = layout.fetched_ground_truth_folder("vid4")
    assert layout.fetched_ground_truth_folder("vid4-bd") == gt
    outputs = shutil.copytree(gt, tmp_path / "copy")
    arguments = ["--outputs", str(outputs), "--dataset", "vid4", "--metrics", "psnr@pyiqa", "--workers", "1"]
    assert main(["score", *arguments, "--out", str(tmp_path / "scores")]) == 0
    assert "80.00" in capsys.readouterr().out  # psnr@pyiqa of equal frames


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (tarball(frames={"calendar": 3}), "city"),
        (tarball(frames={"calendar": 3, "city": 1}), "1 frames.*card.* 2"),
        (tarball(first=1), "pixels differ"),
        (tarball(under="inputs/H"), "none of the 2 clips"),
        (tarball()[:900], "tar archive"),
    ],
    ids=["clip", "frame", "pixels", "folder", "half"],
)
def test_half_a_dataset_is_rejected(content: bytes, reason: str, small: Path, server: Server) -> None:
    server.files["/commit.tar.gz"] = content
    with pytest.raises(ValueError, match=reason):
        list(fetch.download(["vid4"]))
    assert fetch.testset_state("vid4") == "missing" and [path.name for path in small.iterdir()] == [".lock"]


@pytest.fixture
def reds4(folder: Path, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Shrink the card of REDS4, and return a folder with the layout of its archive."""
    card = yaml.safe_load((Path(__file__).parents[3] / "datasets" / "reds4.yaml").read_text(encoding="utf-8"))
    root = tmp_path / "archive" / "REDS4"
    for clip in card["clips"]["names"]:
        gt = np.asarray(Image.fromarray(frame(clip, int(clip))[:8, :8]).resize((96, 64)))
        for part, pixels in {"GT": gt, "blur": gt // 2, "sharp_bicubic": recipes.FIXED["bi-uint8"](gt)}.items():
            (root / part / clip).mkdir(parents=True)
            for number in range(2):
                Image.fromarray(pixels).save(root / part / clip / f"{number:08d}.png")
        card["fingerprints"][clip] = fingerprints.fingerprint(root / "GT" / clip)
    card["clips"] |= {"frames": 2, "total_frames": 8}
    card |= {"hr_size": "96x64", "lr_size": "24x16"}
    (tmp_path / "cards").mkdir()
    (tmp_path / "cards" / "reds4.yaml").write_text(yaml.safe_dump(card), encoding="utf-8")
    monkeypatch.setattr(cards, "_cards_folder", lambda: tmp_path / "cards")
    monkeypatch.setitem(fetch.TESTSETS, "reds4", fetch.TESTSETS["reds4"]._replace(address=f"{server.address}/r.tar.gz"))
    return root


def serve(root: Path, server: Server) -> None:
    server.files["/r.tar.gz"] = Path(shutil.make_archive(str(root.parent), "gztar", root.parent)).read_bytes()


def test_a_test_set_goes_to_another_disk(small: Path, server: Server, other_disk: Path) -> None:
    small.mkdir()
    (small / "testsets").symlink_to(other_disk)
    server.files["/commit.tar.gz"] = tarball()
    assert main(["fetch", "vid4"]) == 0 and len(list(other_disk.glob("vid4/*/*.png"))) == 5


def test_the_benchmark_finds_reds4_with_its_official_input(reds4: Path, server: Server) -> None:
    (reds4.parent / "._REDS4").touch()  # as tar writes it on macOS
    serve(reds4, server)
    assert main(["fetch", "reds4"]) == 0 and main(["datasets", "check", "reds4"]) == 0
    fetched = layout.fetched_ground_truth_folder("reds4-bi")
    assert sorted(path.name for path in fetched.iterdir()) == ["GT", "sharp_bicubic"]
    for data in (fetched, layout.fetched_folder(), None):
        (dataset,) = find_datasets(data, names=["reds4-bi"])
        assert dataset.gt_paths == {clip: fetched / "GT" / clip for clip in ("000", "011", "015", "020")}
        assert dataset.inputs == {clip: fetched / "sharp_bicubic" / clip for clip in dataset.gt_paths}


@pytest.mark.parametrize(
    ("clip", "replacement", "reason"),
    [
        ("sharp_bicubic/020", None, "LQ input.*020"),
        ("sharp_bicubic/020", "GT/020", "LQ input.*96x64"),
        ("sharp_bicubic/011", "sharp_bicubic/000", "LQ input.*011.*another video"),
        ("GT/011", "GT/000", "ground truth.*011.*another video"),
    ],
)
def test_a_wrong_reds4_is_rejected(
    clip: str, replacement: str | None, reason: str, reds4: Path, server: Server
) -> None:
    shutil.rmtree(reds4 / clip)
    if replacement:
        shutil.copytree(reds4 / replacement, reds4 / clip)
    serve(reds4, server)
    with pytest.raises(ValueError, match=reason):
        list(fetch.download(["reds4"]))
    assert fetch.testset_state("reds4") == "missing"
