import itertools
import json
import math
import statistics
import zlib
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from messages import raises_about
from numpy.typing import NDArray
from torch import Tensor, nn

from oasis.score import registry
from oasis.score.metrics import dover, dover_network
from oasis.score.metrics.dover import draw_views
from oasis.score.metrics.dover_network import Dover, FragmentAttention, empty_network
from oasis.score.metrics.meter import measure_clip, measure_frames

Clip = NDArray[np.uint8]
NAMES = tuple(registry.PROFILES["dover-official"].measures)


class Stand(Dover):
    """Stands for the network: its maps depend on every pixel and its place."""

    def __init__(self, scale: float = 1.0) -> None:
        nn.Module.__init__(self)
        generator = torch.Generator().manual_seed(0)
        self.weights = scale * torch.randn((2, 3, 32, 224, 224), generator=generator)  # scores spread over 0..1
        self.passes: list[str] = []

    def technical(self, clip: Tensor) -> Tensor:
        self.passes.append("technical")
        return (self.weights[0] * clip).mean(0, keepdim=True)

    def aesthetic(self, clip: Tensor) -> Tensor:
        self.passes.append("aesthetic")
        return (self.weights[1] * clip).mean(0, keepdim=True)


@pytest.fixture(scope="module")
def stand() -> Stand:
    return Stand()


@pytest.fixture
def here(monkeypatch: pytest.MonkeyPatch, stand: Stand) -> Stand:
    stand.passes.clear()
    monkeypatch.setattr("oasis.data.weights.find_weights", lambda name: Path(f"{name}.pth"))
    monkeypatch.setattr(dover_network, "load_dover", lambda path: stand)
    return stand


def clip(frames: int, height: int, width: int) -> Clip:
    return np.random.default_rng(0).integers(0, 256, (frames, height, width, 3), dtype=np.uint8)


def scores(pixels: Clip, names: tuple[str, ...] = NAMES, name: str = "calendar") -> dict[str, float]:
    return {name: result.value for name, result in measure_clip(dover.make, names, pixels, clip=name).items()}


def plain_view(view: dover.View, rgb: np.ndarray) -> np.ndarray:
    if not view.corners:
        return dover.resize_square(torch.from_numpy(rgb)).numpy()
    large = dover.enlarge(torch.from_numpy(rgb)).numpy()
    fragments = [large[y : y + 32, x : x + 32] for y, x in view.corners]
    return np.vstack([np.hstack(fragments[row : row + 7]) for row in range(0, 49, 7)])


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("frames", "height", "width"), [(1, 240, 330), (31, 40, 50), (32, 64, 48), (70, 225, 240)])
def test_frames_one_by_one_give_what_the_whole_clip_gives(
    here: Stand, monkeypatch: pytest.MonkeyPatch, frames: int, height: int, width: int
) -> None:
    monkeypatch.setattr(dover, "draw_seeds", lambda clip: (7, 8))
    whole = clip(frames, height, width)
    expected: dict[str, list[float]] = {name: [] for name in NAMES}
    for seed in (7, 8):
        maps: dict[str, list[Tensor]] = {"technical": [], "aesthetic": []}
        for view in draw_views(frames, height, width, seed):
            pixels = {number: plain_view(view, whole[number]) for number in set(view.frames)}
            images = np.stack([pixels[number] for number in view.frames]).transpose(3, 0, 1, 2)
            maps[view.branch].append(getattr(here, view.branch)(torch.from_numpy(images)))
        raw = {branch: torch.stack(item).mean().item() for branch, item in maps.items()}
        for name in NAMES:
            expected[name].append(dover.fuse_scores(name, raw))
    assert scores(whole) == pytest.approx({name: statistics.fmean(item) for name, item in expected.items()}, abs=1e-6)


@pytest.mark.slow
def test_draws_are_five_follow_the_clips_name_and_leave_other_random_numbers_alone(here: Stand) -> None:
    whole = clip(2, 240, 330)
    torch.manual_seed(0)
    np.random.seed(0)
    states = torch.get_rng_state(), np.random.get_state()[1].copy()
    first, again, other = scores(whole), scores(whole), scores(whole, name="city")
    assert first == again
    assert first["dover@technical"] != other["dover@technical"]
    assert len(set(dover.draw_seeds("calendar"))) == 5
    assert all("mean over 5 draws" in registry.find(name).what for name in NAMES)
    assert torch.equal(torch.get_rng_state(), states[0])
    assert np.array_equal(np.random.get_state()[1], states[1])


@pytest.mark.slow
def test_networks_run_in_full_float32(here: Stand, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(torch.backends.cudnn, "allow_tf32", True)  # torch's default, which would move scores on a GPU
    recorded = []
    for branch in ("technical", "aesthetic"):
        monkeypatch.setattr(here, branch, lambda clip: recorded.append(torch.backends.cudnn.allow_tf32) or clip.float())
    scores(clip(2, 40, 40))
    assert recorded and not any(recorded)


@pytest.mark.slow
def test_equal_views_and_branches_nobody_asked_for_are_not_computed(here: Stand) -> None:
    scores(clip(2, 240, 330))
    assert sorted(here.passes) == ["aesthetic"] + ["technical"] * 15
    here.passes.clear()
    scores(clip(2, 240, 330), names=("dover@aesthetic",))
    assert here.passes == ["aesthetic"]


def test_fusion_equals_the_authors(shared: Callable[[str], Path]) -> None:
    for row in json.loads(shared("golden/dover/fusion.json").read_text())["rows"]:
        raw = {"technical": row["technical_raw"], "aesthetic": row["aesthetic_raw"]}
        assert dover.fuse_scores("dover@fused", raw) == pytest.approx(row["one_video"], abs=1e-14)
        assert dover.fuse_scores("dover@fused", raw) == pytest.approx(row["set"]["overall"], abs=1e-14)
        assert dover.fuse_scores("dover@technical", raw) == pytest.approx(row["set"]["technical"], abs=1e-14)
        assert dover.fuse_scores("dover@aesthetic", raw) == pytest.approx(row["set"]["aesthetic"], abs=1e-14)


@pytest.mark.slow
def test_numbers_that_are_none_are_rejected(here: Stand, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dover_network, "load_dover", lambda path: Stand(scale=float("nan")))
    with raises_about("calendar technical nan"):
        scores(clip(2, 40, 40))


@pytest.fixture(scope="module")
def seeded_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a checkpoint of the full-size network with seeded weights; the published ones are not available in CI."""
    path = tmp_path_factory.mktemp("dover") / "DOVER.pth"
    index = FragmentAttention(3, [8, 7, 7], [0, 0, 0], 3, fragments=False).relative_position_index
    shapes = empty_network().state_dict().items()
    torch.save({name: seeded(name, x.shape) if x.is_floating_point() else index for name, x in shapes}, path)
    return path


def seeded(name: str, shape: torch.Size) -> Tensor:
    values = torch.from_numpy(np.random.RandomState(zlib.crc32(name.encode())).uniform(-1, 1, shape)).float()
    if len(shape) == 1:
        return 0.1 * values + name.endswith(("weight", "gamma"))
    return values * math.sqrt(3 / shape[1:].numel()) * (0.1 if "fc_last" in name else 1)


def moving_pattern(frames: int, height: int, width: int) -> Clip:
    t, y, x, c = np.ogrid[:frames, :height, :width, :3]
    return (((x + 3 * t) ^ (y + 17 * c)) + x * y // 64).astype(np.uint8)


def corners(maps: Tensor) -> list[float]:
    """Return the mean, the standard deviation, and the first, middle and last value of score maps."""
    values = maps.flatten()
    return [float(value) for value in (values.mean(), values.std(), values[0], values[len(values) // 2], values[-1])]


# Recorded from VQAssessment/DOVER@f1ddc96 (dover.yml, val-l1080p, resized without antialias) with these weights.
OFFICIAL_SMALL = {
    "technical": [-0.035682, 0.016339, -0.040861, -0.044376, -0.024391],
    "aesthetic": [-0.085213, 0.053415, -0.012377, -0.021607, -0.079885],
}
OFFICIAL_MAPS = {
    "technical": [-0.068471, 0.017637, -0.020139, -0.021407, -0.083361],
    "aesthetic": [-0.100922, 0.052985, -0.023267, -0.098924, -0.151344],
}
OFFICIAL_SCORES = {"dover@fused": 0.157956, "dover@technical": 0.080465, "dover@aesthetic": 0.382525}


@pytest.mark.slow
def test_both_branches_equal_the_official_code(seeded_file: Path) -> None:
    network = dover_network.load_dover(seeded_file)
    small = torch.from_numpy(moving_pattern(8, 64, 96)).permute(3, 0, 1, 2)
    with torch.inference_mode():
        for branch, expected in OFFICIAL_SMALL.items():
            assert corners(getattr(network, branch)(small)) == pytest.approx(expected, abs=2e-5)


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("no_subnormals")
def test_seeded_weights_score_a_clip_as_in_the_official_code(
    seeded_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oasis.data.weights.find_weights", lambda name: seeded_file)
    monkeypatch.setattr(dover, "draw_seeds", lambda clip: (7,))
    maps: dict[str, list[Tensor]] = {"technical": [], "aesthetic": []}
    for branch in maps:
        monkeypatch.setattr(Dover, branch, recording(getattr(Dover, branch), maps[branch]))
    assert scores(moving_pattern(200, 240, 330)) == pytest.approx(OFFICIAL_SCORES, abs=1e-4)
    assert [len(item) for item in maps.values()] == [3, 1]
    for branch, expected in OFFICIAL_MAPS.items():
        assert corners(torch.stack(maps[branch])) == pytest.approx(expected, abs=1e-4)


@pytest.mark.slow
@pytest.mark.exhaustive  # it follows from the tests before and after it
def test_doves_protocol_equals_its_released_code(seeded_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The value is that of vsreval 0.1.0, and of the official DOVER called as in zhengchen1999/DOVE@1a499a84."""
    monkeypatch.setattr("oasis.data.weights.find_weights", lambda name: seeded_file)
    value = measure_frames(dover.make, "dover@dove-released", moving_pattern(200, 240, 330))
    assert value == pytest.approx(0.161637, abs=2e-5)


@pytest.mark.slow
def test_doves_protocol_is_one_draw_from_seed_0_beside_other_protocols(here: Stand, monkeypatch) -> None:
    pixels = clip(2, 240, 330)
    monkeypatch.setattr(dover, "draw_seeds", lambda clip: (0,) if clip == "zero" else (7,))
    together = scores(pixels, ("dover@fused", "dover@dove-released"))
    assert together["dover@fused"] == scores(pixels)["dover@fused"]
    assert together["dover@dove-released"] == scores(pixels, name="zero")["dover@fused"] != together["dover@fused"]


def recording(branch: Callable[..., Tensor], maps: list[Tensor]) -> Callable[..., Tensor]:
    def run(network: Dover, clip: Tensor) -> Tensor:
        maps.append(branch(network, clip))
        return maps[-1]

    return run


OFFICIAL = 0.1973332
"""Raw score that the authors' network (VQAssessment/FAST-VQA-and-FasterVQA@8db452e, as in vsreval 0.1.0) gives here."""


@pytest.mark.parametrize(
    ("frames", "first", "last"),
    [(1, 0, 0), (5, 0, 1), (31, 0, 0), (32, 0, 31), (33, 1, 32), (50, 9, 40), (100, 34, 65)],
)
def test_frames_are_those_of_the_authors(frames: int, first: int, last: int) -> None:
    """Expected are the first and last that `sample_frame_indices` of vsreval 0.1.0 returns."""
    numbers = dover.middle_frames(frames)
    assert (len(numbers), numbers[0], numbers[-1]) == (32, first, last)
    assert all((after - before) % frames == 1 % frames for before, after in itertools.pairwise(numbers))


def test_a_clip_is_scored_by_what_lies_in_its_fragments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A network that returns the mean of what it sees shows which frames and pixels those are."""
    recorded: list[torch.Tensor] = []

    def network(clip: torch.Tensor) -> torch.Tensor:
        recorded.append(clip)
        return clip.float().mean() / 255

    monkeypatch.setattr("oasis.data.weights.find_weights", lambda name: tmp_path / name)
    monkeypatch.setattr(dover_network, "load_fastervqa", lambda path: torch.nn.Module())
    monkeypatch.setattr(torch.nn.Module, "__call__", lambda self, clip: network(clip))
    frames = np.repeat(np.arange(40, dtype=np.uint8), 240 * 260 * 3).reshape(40, 240, 260, 3)
    value = measure_frames(dover.make, "fastervqa@official", frames)
    assert len(recorded) == dover.DRAWS and recorded[0].shape == (3, 32, 224, 224)
    assert torch.equal(recorded[0][0, :, 0, 0], torch.arange(4, 36, dtype=torch.uint8))
    raw = np.mean(np.arange(4, 36)) / 255
    assert value == pytest.approx(1 / (1 + math.exp(-(raw - 0.14759505) / 0.03613452)), abs=1e-6)


@pytest.mark.slow
@pytest.mark.usefixtures("no_subnormals")
def test_the_network_gives_the_score_of_the_authors_code(tmp_path: Path) -> None:
    generator = torch.Generator().manual_seed(0)
    state = dover_network.FasterVqa().state_dict()
    for name in sorted(state):
        if state[name].is_floating_point():
            middle = float("norm" in name and name.endswith("weight"))
            state[name] = torch.randn(state[name].shape, generator=generator) * 0.05 + middle
    torch.save({"state_dict": state}, tmp_path / "random.pth")
    clip = torch.from_numpy(np.random.default_rng(0).integers(0, 256, (3, 32, 224, 224), dtype=np.uint8))
    with torch.inference_mode():
        score = dover_network.load_fastervqa(tmp_path / "random.pth")(clip).mean()
    assert float(score) == pytest.approx(OFFICIAL, abs=1e-5)
