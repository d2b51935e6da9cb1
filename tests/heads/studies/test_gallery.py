"""The gallery: every head there, masses that add up, the query where it was marked."""

import numpy as np
import pandas as pd
import pytest
from mini_models import checkpoint, moving

from oasis.attention.patterns import GLOBAL
from oasis.core.pages.sections import read_section
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.profile import measure as profiling
from oasis.heads.profile.plan import ProfileRequest
from oasis.heads.profile.results import read_run
from oasis.heads.studies.gallery import measure as gallery
from oasis.model.loading import load_model
from oasis.routing import FRAME, RoutingTable

TABLE = RoutingTable(model="m", weights_sha256="0", patterns={"G": GLOBAL, "F": FRAME}, layers=("GF", "FF"))


def test_masses_are_sums_over_frames():
    attention = np.random.default_rng(0).random((4, 3, 2, 5))
    attention /= attention.sum(axis=(1, 2, 3), keepdims=True)
    rows = gallery.attention_mass(attention, 1, TABLE)
    assert len(rows) == 12 and rows.groupby(["layer", "head"])["mass"].sum().to_numpy() == pytest.approx(1)
    assert rows["mass"].to_numpy()[1::3] == pytest.approx(attention[:, 1].sum(axis=(1, 2)))
    assert list(rows["pattern"][::3]) == ["global", "frame", "frame", "frame"]
    assert list(rows["own_frame"]) == list(rows["mass"][1::3].repeat(3))


def test_a_panel_has_a_border_and_a_strip_of_all_frames():
    attention = np.zeros((2, 4, 6))
    attention[1, 0, 5] = 1
    panel = gallery.draw_panel(np.zeros((40, 60, 3), np.uint8), attention, (1, 2, 3), (0.0, 0.0, 1.0))
    image = panel[gallery.BORDER_WIDTH :, gallery.BORDER_WIDTH :]
    assert tuple(image[19, 35]) == (0, 1, 1) != tuple(image[25, 35])  # the query is outlined, and stays visible
    assert tuple(panel[0, 0]) == (0, 0, 1)
    strip = image[40 : 40 + gallery.STRIP_HEIGHT, :60]
    assert strip[:, 45].sum() > strip[:, 15].sum()


def request(folder, **changes):
    """A request to profile a little network on a clip, both written into a folder."""
    write_clip(folder / "a.mkv", moving(5, 16, 24), 25)
    model = checkpoint(folder / "little", trained=False)
    return ProfileRequest(model=str(model), data=str(folder / "a.mkv"), frames=5, **changes)


@pytest.mark.slow
def test_the_section_shows_every_head_of_a_profiled_run(undrawn, tmp_path):
    profiling.profile(request(tmp_path), tmp_path / "profile")
    run = read_run(tmp_path / "profile")
    frames = read_clip(tmp_path / "a.mkv").frames
    gallery.write_page(OasisAdapter(load_model(tmp_path / "little")), run, frames, tmp_path / "gallery", {"seed": 0})
    rows = pd.read_csv(tmp_path / "gallery" / "mass.csv")
    assert rows.groupby(["layer", "head"]).ngroups == 4 and rows["mass"].between(0, 1).all()
    assert not read_section(tmp_path / "gallery").trained
    assert (tmp_path / "gallery" / "gallery.png").exists()


def test_what_was_measured_outlives_a_page_that_fails(tmp_path, monkeypatch):
    patterns = tuple(f"window-{number}x2" for number in range(1, 12))  # more than there are colours
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: 1 / 0)
    with pytest.warns(UserWarning, match=r"index\.html could not be made \(ZeroDivisionError"):
        table = profiling.profile(request(tmp_path, patterns=patterns), tmp_path / "out")
    assert len(table.patterns) == 12 and set(pd.read_csv(tmp_path / "out" / "heads.csv")["pattern"]) == set(patterns)
    assert read_run(tmp_path / "out").table == table
