import itertools
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image

from oasis.data import builtin
from oasis.data.video.target import write_clip
from oasis.data.video.warp import sample_along_flow
from oasis.score.metrics import flow
from oasis.train import dataset as corpus_module
from oasis.train import shards
from oasis.train import videos as videos_module
from oasis.train.dataset import (
    FAMILIES,
    ClipCrops,
    Corpus,
    CropRegion,
    CropSize,
    LazyVideo,
    Motion,
    builtin_training_clips,
    crop_motion,
    draw_crop_region,
    extract_crop,
    mirror_motion,
    motion_of,
    reduce_by_2,
    training_clips,
    with_moving_object,
)
from oasis.train.losses import warped_difference_loss

SIZES = (CropSize(batch=2, frames=5, height=32, width=48), CropSize(batch=1, frames=9, height=32, width=32))


@pytest.fixture(scope="module")
def clips() -> dict[str, np.ndarray]:
    return {
        f"clip{seed}.mkv": np.random.default_rng(seed).integers(0, 256, (12, 70 + seed, 100, 3), dtype=np.uint8)
        for seed in range(3)
    }


def test_batches_depend_on_seed_and_number_alone(clips: dict[str, np.ndarray]) -> None:
    corpus = Corpus(ClipCrops(clips, "moderate"), SIZES, seed=5)
    whole = [batch for batch, _ in zip(corpus, range(4), strict=False)]
    resumed = next(iter(Corpus(ClipCrops(clips, "moderate"), SIZES, seed=5, start=3)))
    assert all(torch.equal(a, b) for a, b in zip(whole[3][:2], resumed[:2], strict=True))
    assert not torch.equal(whole[0][0], Corpus(ClipCrops(clips, "moderate"), SIZES, seed=6).batch(0)[0])


def test_sizes_alternate_and_the_range_is_the_networks(clips: dict[str, np.ndarray]) -> None:
    corpus = Corpus(ClipCrops(clips, "moderate"), SIZES, seed=0)
    lq, hr, *others = corpus.batch(0)
    assert others == [None] * 3
    assert lq.shape == (2, 3, 5, 8, 12) and hr.shape == (2, 3, 5, 32, 48)
    assert corpus.batch(1)[1].shape == (1, 3, 9, 32, 32)
    assert -1 <= hr.min() < -0.9 and 0.9 < hr.max() <= 1


@pytest.mark.parametrize(
    ("number", "family", "size", "message"),
    [
        (
            3,
            "moderate",
            {"frames": 20},
            r"clip0\.mkv .* 12 frames of 100x70 .* 20 frames of 48x32",
        ),
        (0, "moderate", {}, "no clips"),
        (3, "moderate", {"batch": 4}, r"batch size 4 .*\(3\)"),
        (3, "heavy", {}, r"'heavy'.* moderate, second-order"),
    ],
)
def test_crops_that_cannot_be_had_are_refused(
    clips: dict[str, np.ndarray], number: int, family: str, size: dict[str, int], message: str
) -> None:
    some = dict(itertools.islice(clips.items(), number))
    with pytest.raises(ValueError, match=message):
        Corpus(ClipCrops(some, family), [replace(SIZES[0], **{"batch": 3} | size)], seed=0, world=3)


def test_processes_share_the_crops_of_one(clips: dict[str, np.ndarray]) -> None:
    size = (CropSize(batch=4, frames=5, height=32, width=32),)
    source = ClipCrops(clips, "moderate")
    whole = Corpus(source, size, seed=5).batch(7)
    shares = [Corpus(source, size, seed=5, rank=rank, world=2).batch(7) for rank in range(2)]
    for number in range(2):
        together = torch.stack([shares[index % 2][number][index // 2] for index in range(4)])
        assert torch.equal(whole[number], together)


def test_background_processes_keep_the_order_of_batches(clips: dict[str, np.ndarray]) -> None:
    corpus = Corpus(ClipCrops(clips, "moderate"), SIZES, seed=5, start=2)
    for number, batch in zip(range(2, 8), corpus.loader(workers=3), strict=False):
        assert torch.equal(batch.lq, corpus.batch(number).lq)


@pytest.mark.slow
@pytest.mark.parametrize("family", FAMILIES)
def test_crops_are_degraded_inconsistently_as_often_as_asked(
    clips: dict[str, np.ndarray], family: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded: list[bool] = []
    source = ClipCrops(clips, family)
    original = corpus_module.degrade_randomly
    monkeypatch.setattr(corpus_module, "degrade_randomly", lambda *args: recorded.append(args[2]) or original(*args))
    size = (CropSize(batch=20, frames=1, height=32, width=32),)
    corpus = Corpus(source, size, seed=1, probability=lambda number: (0.0, 1.0, 0.5)[number])
    for number in range(3):
        corpus.batch(number)
    assert sum(recorded[:20]) == 0 and sum(recorded[20:40]) == 20 and 4 <= sum(recorded[40:]) <= 16


def test_crops_come_from_inside_the_clip() -> None:
    marked = np.broadcast_to(np.arange(12, dtype=np.uint8)[:, None, None, None], (12, 33, 33, 3))
    size = CropSize(batch=1, frames=5, height=32, width=32)
    result = extract_crop(marked, draw_crop_region(marked.shape, size, np.random.default_rng(0)))
    assert result.shape == (5, 32, 32, 3)
    assert np.all(np.diff(result[:, 0, 0, 0].astype(int)) == 1)


def test_augmentation_only_mirrors(clips: dict[str, np.ndarray]) -> None:
    whole = clips["clip0.mkv"][:9, :32, :32]
    source, recorded = ClipCrops({"whole": whole}, "moderate"), set()
    for seed in range(30):
        result = source.draw_crop(SIZES[1], np.random.default_rng(seed))[0]
        variants = {(x, t): whole[:, :, :: -1 if x else 1][:: -1 if t else 1] for x in (0, 1) for t in (0, 1)}
        recorded |= {key for key, variant in variants.items() if np.array_equal(result, variant)}
    assert len(recorded) == 4


@pytest.fixture(scope="module")
def clip() -> builtin.BuiltinClip:
    return builtin.render_clip("china-pan", frames=7, height=80, width=120)


def test_crops_carry_the_motion_of_their_own_pixels(clip: builtin.BuiltinClip) -> None:
    """Sampled where its points went, the next frame is this one: mirrored, reduced or neither."""
    source = ClipCrops({"clip": clip.hr}, "moderate", {"clip": motion_of(clip)})
    size, reduced = CropSize(batch=1, frames=5, height=32, width=48), set()
    for seed in range(12):
        generator = np.random.default_rng(seed)
        generator.integers(1)  # which clip
        region = draw_crop_region(clip.hr.shape, size, generator)
        hr, motion = source.draw_crop(size, np.random.default_rng(seed))
        assert motion is not None and motion.flow.shape == (4, 32, 48, 2)
        assert motion.flow.untyped_storage().nbytes() == motion.flow.nbytes  # no view of the whole clip
        frames = torch.from_numpy(hr.transpose(0, 3, 1, 2) / 255)
        flow, counts = motion.flow.double(), motion.visible[:, None].expand(-1, 3, -1, -1)
        inside = slice(8, -8)  # what leaves the crop is sampled at its border
        error, still, back = (
            ((sample_along_flow(frames[1:], factor * flow) - frames[:-1]).abs() * counts)[..., inside, inside].mean()
            for factor in (1, 0, -1)
        )
        assert error < 0.75 * min(still, back)
        reduced.add(region.factor == 2)
    assert reduced == {False, True}


def test_batches_stack_the_motion_of_their_crops(clip: builtin.BuiltinClip) -> None:
    batch = Corpus(ClipCrops({"clip": clip.hr}, "moderate", {"clip": motion_of(clip)}), SIZES[:1], seed=0).batch(0)
    assert batch.flow is not None and batch.flow.shape == (2, 4, 32, 48, 2)
    assert batch.visible is not None and batch.visible.shape == (2, 4, 32, 48) and batch.visible.dtype == torch.bool


def test_area_reduction_averages_and_rounds() -> None:
    frames = np.array([0, 1, 2, 255, 9, 0, 1, 1, 255, 9], dtype=np.uint8).reshape(1, 2, 5, 1)
    assert reduce_by_2(frames).ravel().tolist() == [(0 + 1 + 0 + 1 + 2) // 4, (2 + 255 + 1 + 255 + 2) // 4]


def test_no_held_out_photograph_is_trained_on(monkeypatch: pytest.MonkeyPatch) -> None:
    rendered = []
    monkeypatch.setattr(
        builtin, "render_clip", lambda name, **_: rendered.append(name) or builtin.BuiltinClip(*[None] * 7)
    )
    assert all(clip.hr is None for _, clip in builtin_training_clips())
    used = {photo for name in rendered for photo in builtin.CLIPS[name].photos}
    held = {photo for name in builtin.builtin_clip_names("test") for photo in builtin.CLIPS[name].photos}
    assert used and held and not used & held


def by_dis(first: torch.Tensor, second: torch.Tensor, both_ways: bool) -> torch.Tensor:
    """Another estimate in place of RAFT, whose weights a test cannot have."""
    greys = [(image[0].mean(0) * 255).byte().numpy() for image in (first, second)]
    return torch.from_numpy(np.stack([flow.dis_flow(*greys), flow.dis_flow(*greys[::-1])]))


def difference(hr: torch.Tensor, motion: Motion) -> float:
    return float(warped_difference_loss(hr, torch.zeros_like(hr), Motion(*(part[None] for part in motion))))


def test_a_built_in_clip_has_its_exact_motion(clip: builtin.BuiltinClip) -> None:
    result = motion_of(clip)
    assert np.array_equal(result.flow, clip.flow) and np.array_equal(result.visible, ~clip.occluded)


def test_the_motion_of_another_clip_is_estimated(clip: builtin.BuiltinClip) -> None:
    result = motion_of(clip.hr, by_dis)
    assert result.flow.shape == (6, 80, 120, 2) and result.visible.shape == (6, 80, 120)
    both = result.visible & torch.from_numpy(~clip.occluded)
    assert both.double().mean() > 0.5
    assert (result.flow - torch.from_numpy(clip.flow))[both].norm(dim=-1).median() < 0.3
    assert motion_of(clip.hr[:1], by_dis).flow.shape == (0, 80, 120, 2)


def ramp(frames: int, height: int, width: int) -> tuple[torch.Tensor, Motion]:
    """A plane of brightness under an affine motion: it stays a plane, which sampling and averaging leave exact."""
    matrix = torch.tensor([[0.02, -0.03], [0.01, 0.04]], dtype=torch.float64)
    shift = torch.tensor([0.7, -0.4], dtype=torch.float64)
    rows, columns = (torch.arange(length, dtype=torch.float64) for length in (height, width))
    points = torch.stack(torch.meshgrid(columns, rows, indexing="xy"), dim=-1)
    back = torch.linalg.inv(torch.eye(2, dtype=torch.float64) + matrix)
    planes, source = [], points
    for _ in range(frames):
        planes.append(source @ torch.tensor([0.05, -0.02], dtype=torch.float64))
        source = (source - shift) @ back.T  # where each point was a frame ago, again and again
    flow = (points @ matrix.T + shift).expand(frames - 1, -1, -1, -1)
    return torch.stack(planes).expand(1, 3, -1, -1, -1), Motion(flow, torch.ones(flow.shape[:-1], dtype=torch.bool))


def test_crops_take_their_motion_along() -> None:
    clip, whole = ramp(4, 24, 30)
    nothing = pytest.approx(1e-3, rel=1e-9)  # Charbonnier's error of 0
    assert difference(clip, whole) == nothing
    frames, rows, columns = np.s_[1:4, 4:20, 6:26]
    part = crop_motion(whole, CropRegion((frames, rows, columns), factor=1))
    crop = clip[:, :, 1:4, 4:20, 6:26]
    assert difference(crop, part) == nothing
    assert difference(crop, crop_motion(whole, CropRegion((frames, rows, np.s_[0:20]), factor=1))) > 2e-3
    assert difference(crop.flip(-1), mirror_motion(part)) == nothing
    assert difference(crop.flip(-1), part) > 2e-3
    half = crop_motion(whole, CropRegion((frames, rows, columns), factor=2))
    reduced = torch.nn.functional.avg_pool3d(crop, (1, 2, 2))
    assert half.flow.shape == (2, 8, 10, 2)
    assert difference(reduced, half) == nothing
    assert difference(reduced, half._replace(flow=2 * half.flow)) > 2e-3


def test_a_halved_point_is_visible_if_all_four_are() -> None:
    recorded = torch.ones(1, 2, 4, dtype=torch.bool)
    recorded[0, 1, 2] = False
    half = crop_motion(Motion(torch.ones(1, 2, 4, 2), recorded), CropRegion(np.s_[0:2, 0:2, 0:4], factor=2))
    assert half.visible.tolist() == [[[True, False]]]
    assert torch.equal(half.flow, torch.full((1, 1, 2, 2), 0.5))


def videos(folder: Path, count: int = 3) -> Path:
    """Write small videos that differ."""
    folder.mkdir()
    for seed in range(count):
        pixels = np.random.default_rng(seed).integers(0, 256, (9, 3, 48, 64), dtype=np.uint8)
        write_clip(folder / f"{seed}.mkv", torch.from_numpy(pixels), 25)
    return folder


def test_user_videos_are_checked_before_clips_are_rendered(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """All that does not fit is named at once."""
    monkeypatch.setattr(corpus_module, "builtin_training_clips", lambda: pytest.fail("rendered"))
    folder = videos(tmp_path / "videos")
    with pytest.raises(ValueError, match=r"0\.mkv .* 9 frames of 64x48 .* 5 frames of 32x96.*1\.mkv.*2\.mkv"):
        training_clips(folder, "moderate", sizes=[CropSize(batch=1, frames=5, height=96, width=32)])
    for name in ("0.mkv", "2.mkv"):
        (folder / name).write_bytes((folder / name).read_bytes()[:3000])
    with pytest.raises(ValueError, match=r"0\.mkv: .*; .*2\.mkv: "):
        training_clips(folder, "moderate")


def test_test_clips_of_known_datasets_are_not_trained_on(tmp_path: Path) -> None:
    """As Vimeo-90K and REDS lie on disk, of which SEP_TESTLIST and the card of REDS4 keep clips for testing."""
    frame = Image.fromarray(np.zeros((8, 8, 3), np.uint8))
    paths = [f"vimeo_septuplet/sequences/00001/000{n}" for n in (1, 2, 3)]
    paths += [f"REDS/train/train_sharp/{n}" for n in ("000", "001", "011")]
    for relative_path in paths:
        (tmp_path / relative_path).mkdir(parents=True)
        for number in (1, 2):
            frame.save(tmp_path / relative_path / f"im{number}.png")
    (tmp_path / "vimeo_septuplet/sep_testlist.txt").write_text("00001/0002\n00002/0266\n\n")
    (tmp_path / "vimeo_septuplet/sep_trainlist.txt").write_text("00001/0001\n")
    for folder in ("", "vimeo_septuplet", "vimeo_septuplet/sequences", "vimeo_septuplet/sequences/00001"):
        with pytest.warns(UserWarning, match=r"test set.*0002"):
            trained = [path.name for path in videos_module.training_videos(tmp_path / folder)]
        assert trained == ["001"] * (not folder) + ["0001", "0003"]
    with pytest.warns(UserWarning, match="test set"):
        assert [*videos_module.hashes_of_videos(tmp_path / "REDS")] == ["train/train_sharp/001"]
    assert len(videos_module.hashes_of_videos(tmp_path / "REDS", with_test_clips=True)) == 3
    with pytest.warns(UserWarning), pytest.raises(ValueError, match=r"all of .* test set"):
        videos_module.training_videos(tmp_path / "vimeo_septuplet/sequences/00001/0002")


def write_frames(folder: Path, height: int = 8, width: int = 8) -> None:
    folder.mkdir(parents=True)
    for number in (1, 2):
        Image.new("RGB", (width, height)).save(folder / f"{number}.png")


@pytest.mark.parametrize("layout", ["train_sharp_sub/{}_s001", "REDS/train/GT/{}", "reds_crops/{}-3"])
def test_reds4_is_left_out_of_every_layout_of_reds(layout: str, tmp_path: Path) -> None:
    others = [layout.format("001"), "REDS/test_sharp/011", "mine/011"]
    for name in (layout.format("011"), *others):
        write_frames(tmp_path / "a/b/c" / name)
    with pytest.warns(UserWarning, match="REDS4"):
        assert set(videos_module.hashes_of_videos(tmp_path / "a/b/c")) == set(others)


@pytest.mark.slow
@pytest.mark.parametrize("memory", [0, 2**30])
@pytest.mark.parametrize(("height", "width", "factor"), [(1080, 1920, 2), (1080, 1440, 1), (1920, 1080, 1)])
def test_large_videos_are_halved_only_if_the_crops_still_fit(
    height: int, width: int, factor: int, memory: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(videos_module, "MEMORY_BYTES", memory)
    write_frames(tmp_path / "clip", height, width)
    size = CropSize(batch=1, frames=1, height=480, width=800)
    (clip,) = training_clips(tmp_path, "moderate", sizes=[size]).clips
    assert clip.shape == clip[:].shape == (2, height // factor, width // factor, 3)


def test_built_in_clips_can_be_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(corpus_module, "builtin_training_clips", lambda: pytest.fail("rendered"))
    assert len(training_clips(videos(tmp_path / "videos"), "moderate", with_builtin=False).clips) == 3
    with pytest.raises(ValueError, match="--videos"):
        training_clips(None, "moderate", with_builtin=False)


def test_crops_larger_than_built_in_clips_come_from_videos_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corpus_module, "builtin_training_clips", lambda: pytest.fail("rendered"))
    monkeypatch.setattr(corpus_module, "BUILTIN_SHAPE", (33, 32, 48))
    size = CropSize(batch=1, frames=5, height=48, width=48)
    assert len(training_clips(videos(tmp_path / "videos"), "moderate", sizes=[size]).clips) == 3
    with pytest.raises(ValueError, match=r"33 frames of 48x32 .* --videos"):
        training_clips(None, "moderate", sizes=[size])


@pytest.mark.slow
def test_crops_are_the_same_whether_memory_holds_their_videos_or_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corpus_module, "builtin_training_clips", lambda: iter(()))
    folder, size = videos(tmp_path / "videos"), CropSize(batch=1, frames=5, height=32, width=32)
    held = training_clips(folder, "moderate")
    monkeypatch.setattr(videos_module, "MEMORY_BYTES", 9 * 48 * 64 * 3)  # one of them
    few = training_clips(folder, "moderate")
    assert [isinstance(clip, LazyVideo) for clip in few.clips] == [False, True, True]
    for seed in range(8):
        one, other = (source.draw_crop(size, np.random.default_rng(seed))[0] for source in (held, few))
        assert np.array_equal(one, other)
    for name, source in (("held", held), ("few", few)):
        decoded = videos_module.first_frames.cache_info().misses
        shards.write_shards(tmp_path / name, source, [size], 12, seed=0)
        assert videos_module.first_frames.cache_info().misses - decoded <= 2  # each video once
    for path in (tmp_path / "held").iterdir():
        assert path.read_bytes() == (tmp_path / "few" / path.name).read_bytes()


def test_the_motion_of_videos_that_memory_does_not_hold_is_estimated_for_their_crops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(corpus_module, "builtin_training_clips", lambda: iter(()))
    monkeypatch.setattr(flow, "load_raft", lambda *_: None)
    monkeypatch.setattr(flow, "Raft", lambda **_: by_dis)
    folder, size = videos(tmp_path / "videos", 2), CropSize(batch=1, frames=5, height=32, width=32)
    held = training_clips(folder, "moderate", moving=True)
    monkeypatch.setattr(videos_module, "MEMORY_BYTES", 0)
    few = training_clips(folder, "moderate", moving=True)
    assert held.motions is not None and len(held.motions) == 2 and few.motions is not None and not len(few.motions)
    for seed in range(4):
        one, other = (source.draw_crop(size, np.random.default_rng(seed))[1] for source in (held, few))
        assert torch.equal(one.flow, other.flow) and torch.equal(one.visible, other.visible)


def test_an_object_moves_with_its_texture_along_a_straight_line() -> None:
    texture = np.random.default_rng(0).integers(1, 256, (64, 64, 3), dtype=np.uint8)
    moved = with_moving_object(np.zeros((9, 64, 64, 3), np.uint8), texture, np.random.default_rng(3))
    inside = moved.any(axis=-1)
    assert inside.any(axis=(1, 2)).all() and not inside.all(axis=(1, 2)).any()
    for number in range(8):  # the next frame is this one, shifted by a few pixels, but at the borders
        shifts = [
            (dy, dx)
            for dy in range(-5, 6)
            for dx in range(-5, 6)
            if (np.roll(moved[number], (dy, dx), (0, 1))[8:-8, 8:-8] == moved[number + 1][8:-8, 8:-8]).all()
        ]
        assert shifts
