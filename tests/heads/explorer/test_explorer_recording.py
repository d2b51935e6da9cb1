"""What the explorer stores: its size, its clip, the position of windows, and the arguments of `HeadExplorer`."""

import base64
import json
import math
from fractions import Fraction

import numpy as np
import pytest
import torch
from explorer_pages import PlantedModel, explore, planted_clip
from mini_models import moving
from PIL import Image

from oasis import heads
from oasis.attention.map_format import Placement, choose_lattice
from oasis.attention.maps import encode_head, layer_maps
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.tokens import Tokens
from oasis.data.clips import LoadedClip
from oasis.errors import UserError
from oasis.heads.explorer import storage
from oasis.heads.explorer.thinning import thin_maps
from oasis.heads.profile.recording import choose_clip
from oasis.routing import FRAME


@pytest.mark.parametrize("sides", [(5, 24, 40), (9, 45, 80), (33, 45, 80), (1, 128, 128), (1, 1, 9000), (64, 1, 1)])
def test_noise_fits_into_the_size_of_a_head(sides: tuple[int, int, int]) -> None:
    grid = Grid(*sides)
    lattice = choose_lattice(grid, grid)
    assert len(lattice.y) * len(lattice.x) >= min(grid.frame, 10)
    queries = len(lattice.t) * len(lattice.y) * len(lattice.x)
    cells = grid.t * math.ceil(grid.h / lattice.pool) * math.ceil(grid.w / lattice.pool)
    generator = np.random.default_rng(0)
    weights = 2 ** generator.uniform(-16, 0, (queries, cells))
    assert 360 * len(encode_head(weights, generator.random((queries, grid.t + 2)))) < 190e6


def test_a_thumbnail_is_centred_on_the_query() -> None:
    key = torch.eye(32)[None, None]
    query = key.view(2, 4, 4, 32).roll((1, -1), (0, 2)).view_as(key)  # one column to the right, in the other frame
    tokens = Tokens.of({"video": (2, 4, 4)})
    call = heads.AttentionCall(
        module="", layer=0, query=query, key=key, value=key, tokens=tokens, scale=30, compute=None
    )
    maps = layer_maps(call, [FRAME], Placement(), detail=1.0)
    thumbnail = np.frombuffer(base64.b64decode(maps.thumbnails[0]), np.uint8).reshape(2, 7, 7)
    assert (np.argwhere(thumbnail) - (0, 3, 3)).tolist() == [[1, 0, -3], [1, 0, 1]]


def test_the_default_clip_has_colour_and_motion() -> None:
    clip = moving(6, 24, 40)
    still = clip[:1].expand_as(clip)
    videos = {"grey": clip[:, :1].expand_as(clip), "cut": torch.cat([still[:3], 255 - still[:3]]), "moving": clip}
    clips = [LoadedClip(name=name, lq=frames, hr=None, fps=Fraction(25)) for name, frames in videos.items()]
    assert (choose_clip(clips).name, choose_clip(clips, "cut").name) == ("moving", "cut")
    with pytest.raises(UserError, match="grey, cut, moving"):
        choose_clip(clips, "other")


def test_frames_are_taken_in_every_usual_form() -> None:
    clip = (255 * planted_clip()).round().to(torch.uint8)
    array = clip.permute(0, 2, 3, 1).numpy()
    for frames in (clip, clip / 255, array, [Image.fromarray(frame) for frame in array]):
        assert torch.equal(torch.stack(heads.HeadExplorer(PlantedModel(), frames=frames).frames), clip)


@pytest.mark.parametrize(
    ("name", "value"),
    [("frames", "a.mp4"), ("frames", -torch.ones(3, 4, 4)), ("detail", 0), ("forwards", 3), ("forwards", [5])],
)
def test_invalid_arguments_are_named(name: str, value: object, tmp_path) -> None:
    with pytest.raises(UserError, match=name):
        explore(PlantedModel(), **{name: value}).save(tmp_path / "heads.html")
    assert not any(tmp_path.iterdir())


@pytest.fixture(scope="module")
def two_passes() -> heads.HeadExplorer:
    return explore(PlantedModel(), (0, 500))


@pytest.mark.slow
@pytest.mark.parametrize(("max_bytes", "recordings"), [(10**7, 2), (500_000, 2), (60_000, 1)])
def test_thinned_maps_fit_and_keep_every_head(two_passes, max_bytes: int, recordings: int) -> None:
    maps = two_passes._explorer().maps
    thinned = thin_maps(maps, max_bytes)
    size = len(json.dumps(thinned.index)) + sum(map(len, thinned.heads.values()))
    assert (len(thinned.index), len(thinned.heads)) == (recordings, 6 * recordings)
    assert thinned is maps if max_bytes == 10**7 else 0.6 * max_bytes < size < 1.05 * max_bytes


@pytest.mark.slow
def test_a_cell_stays_within_its_limit(two_passes, monkeypatch) -> None:
    monkeypatch.setattr("oasis.heads.notebook.MAX_CELL_BYTES", 400_000)
    assert "<iframe" not in two_passes._repr_html_()
    monkeypatch.setattr("oasis.heads.explorer.recorder.MAX_CELL_MAP_BYTES", 200_000)
    cell = two_passes._repr_html_()
    assert "<iframe" in cell and len(cell) <= 400_000


def test_a_script_with_other_code_is_not_taken_for_a_head(two_passes, tmp_path) -> None:
    storage.write_recordings(tmp_path, two_passes._complete_recordings())
    assert storage.read_maps(tmp_path).heads == two_passes._explorer().maps.heads
    (tmp_path / "pass1-layer0-head2.js").write_text('document.currentScript.encodedHead = "</script>";')
    with pytest.raises(UserError, match="pass1-layer0-head2"):
        storage.read_maps(tmp_path)


def test_a_folder_of_other_files_is_left_alone(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("oasis.heads.explorer.page.MAX_PAGE_BYTES", 0)
    (tmp_path / "heads_files" / "mine").mkdir(parents=True)
    with pytest.raises(UserError, match="heads_files"):
        explore(PlantedModel()).save(tmp_path / "heads.html")
