"""A profiled run: files that fit, and a page that is whole, the same each time, and has nothing of a file as code."""

import json
import re
from dataclasses import replace
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from matplotlib.colors import to_hex
from messages import raises_about

from oasis.attention.patterns import window
from oasis.attention.patterns.grid import Grid
from oasis.core import files
from oasis.heads.explorer.page import layer_groups
from oasis.heads.profile import attention_maps, measure, page
from oasis.heads.profile.results import RUN_FILES, read_run
from oasis.model import cost
from oasis.model.configs import PRESETS
from oasis.model.cost.operations import SumLevel, sums_by_level


@pytest.mark.slow
def test_the_page_is_whole_needs_no_network_and_repeats_to_the_byte(make_run, unclipped) -> None:
    folder = make_run()
    section = page.write_page(folder)
    text = (folder / "index.html").read_text(encoding="utf-8")
    assert [image["name"] for image in section.pictures] == [
        *("looks", "routing", "kl-frame", "kl-window-8x8", "kl-scatter", "offset-profile")
    ]
    targets = re.findall(r'(?:src|href)="([^"]*)"', text)
    assert targets and all((folder / target).is_file() for target in targets)
    assert "://" not in text and "<script" not in text and all(re.findall(r'<img [^>]*alt="([^"]*)"', text))
    assert "tiny-synthetic" in text and "threshold:tau=0.5" in text and "UNTRAINED" not in text
    for image in section.pictures:
        content = (folder / f"{image['name']}.pdf").read_bytes()
        assert re.search(rb"/MediaBox \[ 0 0 (234|495) ", content)
        assert b"/FontFile2" in content and b"/Type3" not in content
    first = {path: files.sha256(path) for path in folder.iterdir()}
    page.write_page(folder)
    assert {path: files.sha256(path) for path in folder.iterdir()} == first


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_page_has_the_means_over_clips_and_warns_of_random_weights(make_run) -> None:
    folder = make_run(trained=False)
    rows = pd.read_csv(folder / "heads.csv")
    page.write_page(folder)
    body = (folder / "index.html").read_text(encoding="utf-8").split("<body>")[1]
    assert re.sub(r"<[^>]*>", "", body).lstrip().startswith("UNTRAINED WEIGHTS")
    means = pd.read_csv(folder / "means.csv").set_index(["layer", "head", "pattern"])
    expected_kl = rows[(rows["layer"] == 1) & (rows["head"] == 2) & (rows["pattern"] == "frame")]["kl_mean"]
    assert means.loc[(1, 2, "frame"), "kl_mean"] == pytest.approx(expected_kl.mean(), rel=1e-3)
    assert means.loc[(1, 2, "frame"), "kl_std"] == pytest.approx(expected_kl.std(), rel=1e-3)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_the_headline_is_measured_and_then_says_what_the_routing_adds(make_run) -> None:
    folder = make_run(grid=Grid(4, 8, 12))
    rows = pd.read_csv(folder / "heads.csv").assign(kl_mean=1.0, mass_mean=0.4)
    rows.to_csv(folder / "heads.csv", index=False)
    assert page.write_page(folder).answer[0].startswith("None of the 6 ")
    rows.loc[(rows["head"] == 1) & (rows["pattern"] == "frame"), ["kl_mean", "mass_mean"]] = 0.1, 0.9
    rows.to_csv(folder / "heads.csv", index=False)
    _json(folder / "routing.json", layers=["FFF", "FFF"])
    _json(folder / "run.json", attention_share=0.4)
    section = page.write_page(folder)
    (headline,) = section.answer
    assert re.findall(r"\d[\d.]*", headline) == ["2", "6", "2", "0.5", "90", "75", "25", "4", "6"]
    assert re.findall(r"\d+", section.findings[0].text) == ["75", "30", "6", "43"]


@pytest.mark.usefixtures("undrawn")
def test_names_from_files_are_escaped(make_run) -> None:
    folder = make_run(clips=("<script>alert(1)</script>", "{{ 7 * 7 }}", '"><b>'), heads=1, layers=1)
    page.write_page(folder)
    text = (folder / "index.html").read_text(encoding="utf-8")
    assert "<script" not in text and "<b>&" not in text and "&lt;script&gt;alert(1)&lt;/script&gt;" in text
    assert "{{ 7 * 7 }}" in text and "49" not in text.partition("<section")[0]


def test_a_uniform_head_has_a_flat_profile(make_run) -> None:
    figure = page.draw_offset_profile(read_run(make_run(grid=Grid(4, 8, 8))).profiles, {"one": (0, 0)})
    lines = {line.get_label(): line.get_ydata() for line in figure.axes[0].lines}
    np.testing.assert_allclose(lines["uniform head"], np.full(7, 1 / 4))
    assert set(lines) == {"one: layer\xa00,\xa0head\xa00", "mean over all heads", "uniform head"}


def test_every_pattern_is_named_beside_its_colour(make_run) -> None:
    patterns = {chr(65 + number): window(number + 1, 2) for number in range(12)}
    table = replace(read_run(make_run()).table, patterns=patterns, layers=("ABCDEF", "GHIJKL"))
    figure = page.draw_routing(table)
    assert "".join(text.get_text() for text in figure.axes[0].texts) == "ABCDEFGHIJKL"
    assert figure.legends[0].get_texts()[1].get_text() == "B: window-2x2 (1)"
    assert len({handle.get_facecolor() for handle in figure.legends[0].legend_handles}) == 12


def test_a_pattern_has_one_colour_in_the_explorer_and_in_all_figures(make_run) -> None:
    run = read_run(make_run())
    explorer = {pattern["name"]: pattern["color"] for pattern in layer_groups(run.heads, "")[0]["patterns"]}
    routing = page.draw_routing(run.table).legends[0].legend_handles
    assert [to_hex(handle.get_facecolor()) for handle in routing] == list(explorer.values())
    scatter = page.draw_kl_scatter(page.mean_statistics(run.heads, run.table), list(explorer)).axes[0].collections
    assert all(to_hex(points.get_facecolor()) == explorer[points.get_label()] for points in scatter)


@pytest.mark.parametrize(("query", "expected"), [(0, range(0, 7)), (5, range(2, 9)), (8, range(2, 9))])
def test_long_clips_show_the_frames_around_the_query(query: int, expected: range) -> None:
    assert attention_maps.shown_frames(9, query) == expected


def test_a_head_that_attends_to_one_frame_is_dark_on_the_others() -> None:
    attention = np.full((5, 20, 30), 1e-6)
    attention[2, 10, 10:13] = (0.2, 0.6, 0.197)
    heat = attention_maps.brightness(attention)
    assert heat[2, 10, 11] == 1 > heat[2, 10, 10] > 0.5 and heat[[0, 1, 3, 4]].max() < 0.01
    assert not attention_maps.brightness(np.zeros(2)).any()


def test_an_overlay_shows_heat_where_attention_is_and_marks_the_query() -> None:
    heat = np.zeros((4, 6))
    heat[0, 5] = 1
    image = attention_maps.overlay(np.zeros((40, 60, 3), np.uint8), heat, (2, 3))
    assert tuple(image[25, 29]) == (0, 1, 1) != tuple(image[25, 35])  # around row 2 of 4, column 3 of 6
    assert image[5, 55].sum() > 1.5 and image[35, 5].sum() < 0.1


def test_a_clip_may_be_called_like_a_missing_value(make_run) -> None:
    assert list(read_run(make_run(clips=("NA", "001"))).heads["clip"].unique()) == ["NA", "001"]


def test_relative_kl_is_missing_where_a_pattern_holds_every_token(make_run) -> None:
    heads = read_run(make_run(grid=Grid(1, 8, 12))).heads
    assert heads.groupby("pattern")["kl_rel"].count().to_dict() == {"frame": 0, "window-8x8": 12}


def _heads(folder: Path, change) -> None:
    change(pd.read_csv(folder / "heads.csv")).to_csv(folder / "heads.csv", index=False)


def _json(path: Path, **fields) -> None:
    path.write_text(json.dumps(json.loads(path.read_text()) | fields))


def _looks(path: Path, **arrays) -> None:
    with np.load(path) as archive:
        old = dict(archive)
    np.savez(path, **(old | arrays))


BROKEN = {
    "heads.csv kl_p50 kl_mean": lambda f: _heads(f, lambda rows: rows.drop(columns="kl_mean")),
    "profiles.csv looks.npz heads": lambda f: _heads(f, lambda rows: rows[rows["layer"] == 0]),
    "weights 00": lambda f: _json(f / "routing.json", weights_sha256="00"),
    "profiles.csv rows": lambda f: (f / "profiles.csv").write_text("clip,layer,head,dt,mass\n"),
    "profiles.csv line 2 dt 'x'": lambda f: (f / "profiles.csv").write_text("clip,layer,head,dt,mass\na,0,0,x,1\n"),
    "trained 'yes' true false": lambda f: _json(f / "run.json", trained="yes"),
    "run.json JSON": lambda f: (f / "run.json").write_text("{"),
    "looks.npz attention maps": lambda f: (f / "looks.npz").write_bytes(b"PK\x03\x04"),
    "looks.npz shapes": lambda f: _looks(f / "looks.npz", heads=np.zeros((9, 2), int)),
    "looks.npz query [0, 99, 0]": lambda f: _looks(f / "looks.npz", query=np.array([0, 99, 0])),
    "looks.npz heads": lambda f: _looks(f / "looks.npz", heads=np.array([(0, 0), (7, 0), (1, 1)])),
    **{f"{name} missing": lambda f, name=name: (f / name).unlink() for name in RUN_FILES},
}
"""What the error mentions, and how a run is damaged."""


@pytest.mark.parametrize("facts", BROKEN)
def test_a_damaged_run_is_refused_and_nothing_is_written(make_run, facts: str) -> None:
    folder = make_run()
    BROKEN[facts](folder)
    before = sorted(folder.iterdir())
    with raises_about(facts):
        page.write_page(folder)
    assert sorted(folder.iterdir()) == before


@pytest.mark.parametrize(("preset", "size", "tokens"), [("tiny", (5, 16, 16), 128), ("wan-1.3b", (5, 40, 40), 200)])
def test_the_share_of_attention_is_that_of_the_flop_counter(preset: str, size: tuple[int, ...], tokens: int) -> None:
    config = replace(PRESETS[preset], dit=replace(PRESETS[preset].dit, layers=2))
    sums = sums_by_level(cost.operations(config, size))
    before_decoder = sum(sums[SumLevel(phase)].dense for phase in ("dit", "skip"))
    counted = sums[SumLevel("dit", "self-attention scores and values")].dense / before_decoder
    assert measure.attention_share(config, tokens) == pytest.approx(counted, rel=1e-6)
