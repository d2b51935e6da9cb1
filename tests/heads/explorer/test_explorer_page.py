"""The explorer of a watched model in Chromium, against plain torch."""

from pathlib import Path

import matplotlib
import numpy as np
import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from explorer_pages import (
    GRID,
    OBJECT,
    PATTERNS,
    PlantedModel,
    Reader,
    assert_rounded,
    explore,
    planted_clip,
    token_colours,
)
from PIL import Image

from oasis import heads
from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.cli import main
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads

pytestmark = pytest.mark.slow
MODEL = PlantedModel()


@pytest.fixture(scope="module")
def saved(tmp_path_factory) -> Path:
    folder, explorer = tmp_path_factory.mktemp("explorer"), explore(MODEL)
    explorer.save(folder / "heads.csv")
    explorer.save(folder / "heads.html")
    return folder / "heads.html"


def test_colours_and_numbers_are_those_of_the_softmax(read, saved) -> None:
    reader, query = read(saved), (2, 3, 9)
    reader.choose_head(1, 2)
    reader.point(query)
    reader.find("#image").uncheck()
    exact = MODEL.softmax(1, 2, query)
    assert (reader.head(), reader.query()) == ((1, 2), query)
    assert_rounded(reader.weights(), exact)
    assert reader.percentages("#frames") == pytest.approx(exact.sum(dim=(1, 2)).tolist(), abs=6e-4)
    reader.point((0, 8, 1), "hover")
    assert reader.percentages("#readout") == pytest.approx([exact[0, 8, 1].item()], rel=0.15)

    palette, relative = matplotlib.colormaps["inferno"](np.arange(256), bytes=True)[:, :3], exact / exact.max()
    scales = {"sqrt": relative.sqrt(), "log": (1 + relative.log10() / 3).clamp(min=0), "linear": relative}
    for scale, expected in scales.items():
        reader.find("#scale").select_option(scale)
        heat = np.abs(token_colours(reader.pixels())[..., None, :] - palette).sum(-1).argmin(-1) / 255
        heat[query] = expected[query]  # under the ring
        np.testing.assert_allclose(heat, expected, rtol=0.091, atol=0.02)


def test_outline_and_mass_are_those_of_the_mask(read, saved) -> None:
    reader, query = read(saved, "layer=0&head=1&query=0,1,7&image=false"), (0, 1, 7)
    for name in PATTERNS.split(","):
        reader.find("#outline").select_option(name)
        mask = pattern_mask(parse_pattern(name), Grid(*GRID)).view(*GRID, *GRID)[query]
        exact = MODEL.softmax(0, 1, query)
        inside, on_text = 1 - exact[~mask].sum().item(), 1 - exact.sum().item()
        assert reader.percentages("#query-summary") == pytest.approx([inside, on_text], abs=6e-4)
        is_green = np.abs(reader.pixels() - (0x5D, 0xFF, 0x8F)).sum(-1) < 10
        drawn = (np.argwhere(is_green) + 0.5) * GRID // is_green.shape
        np.testing.assert_array_equal([drawn.min(0), drawn.max(0)], torch.stack(mask.nonzero().aminmax(dim=0)))


def test_a_planted_head_follows_the_object_on_the_page_and_in_the_png(read, saved) -> None:
    def brightest(frames: np.ndarray) -> list[tuple[int, ...]]:
        return [(t, *divmod(frame.argmax(), GRID[2])) for t, frame in enumerate(token_colours(frames).sum(-1))]

    reader = read(saved)
    reader.choose_head(0, 0)
    reader.point(OBJECT[1])
    assert brightest(reader.pixels()) == OBJECT
    figure = np.asarray(Image.open(reader.download("#save-view")).convert("RGB"))
    assert figure.shape[1] == 2100
    assert brightest(np.stack([figure[12:452, left : left + 684] for left in (12, 708, 1404)])) == OBJECT


def test_a_click_snaps_and_pooling_is_declared(read, tmp_path) -> None:
    explore(MODEL, detail=0.008).save(tmp_path / "heads.html")
    reader = read(tmp_path / "heads.html", "layer=1&head=1")
    reader.point((2, 0, 13))
    assert reader.query() == (2, 1, 12) and "snapped" in reader.text("#query-summary")
    assert "pooled over 2x2" in reader.text("#storage-note")
    padded = F.pad(MODEL.softmax(1, 1, (2, 1, 12)), (0, 0, 0, 1), value=torch.nan)
    assert_rounded(reader.weights(), padded.view(3, 5, 2, 7, 2).nanmean(dim=(2, 4)))


def test_the_slider_marks_changes_and_offers_the_file_of_oasis_route(read, saved, tmp_path) -> None:
    reader, tables = read(saved), []
    for ratio, presses in ((0.5, 0), (0.25, 5)):
        for _ in range(presses):
            reader.find("#budget").press("ArrowLeft")
        out = tmp_path / f"{ratio}.json"
        assert main(["route", str(saved.with_suffix(".csv")), f"--rule=budget:ratio={ratio}", f"--out={out}"]) == 0
        assert reader.download("#save-routing").read_bytes() == out.read_bytes()
        tables.append("".join(RoutingTable.load(out).layers))
    labels = [new if old == new else f"{old}→{new}" for old, new in zip(*tables, strict=True)]
    assert reader.find("#heads button").all_inner_texts() == labels
    assert reader.find("#heads .changed").count() == sum("→" in label for label in labels) > 0


def test_heads_sort_and_colour_by_a_statistic(read, saved) -> None:
    reader, rows = read(saved), read_heads(saved.with_suffix(".csv"))
    reader.find("#sort").select_option("KL to frame")
    reader.find("#colour").select_option("KL to frame")
    ranked = rows[rows["pattern"] == "frame+text2"].sort_values("kl_mean", ascending=False, kind="stable")
    buttons = reader.find("#heads button")
    assert [text.split()[-1] for text in buttons.all_inner_texts()] == [
        *map("{}/{}".format, ranked["layer"], ranked["head"])
    ]
    colours = buttons.evaluate_all("all => all.map(button => button.style.backgroundColor)")
    assert (colours[0], colours[-1]) == ("rgb(253, 231, 36)", "rgb(68, 1, 84)")


def test_the_keyboard_moves_and_the_address_keeps_the_view(read, saved) -> None:
    reader = read(saved, "layer=0&head=0&query=0,0,0&scale=log&budget=75%25")
    reader.find("#colour").press("Tab")
    for key in ("ArrowUp", "ArrowRight", "ArrowDown"):
        reader.tab.keyboard.press(key)
    for key in ("ArrowLeft", "ArrowRight", "ArrowRight", "ArrowDown", "PageDown"):
        reader.find("#frames").press(key)
    assert (reader.head(), reader.query()) == ((1, 1), (1, 1, 2))
    text, colours = reader.text("#explorer"), token_colours(reader.pixels())
    reader.tab.wait_for_function("location.hash.includes('query=1,1,2')")
    reader.tab.reload()
    assert reader.text("#explorer") == text and "75%" in text
    np.testing.assert_allclose(token_colours(reader.pixels()), colours, atol=3)
    default = read(saved).text("#explorer")
    assert read(saved, "layer=9&head=-1&pass=x&query=a&scale=constructor&budget=%").text("#explorer") == default


def test_fast_changes_stay_within_safaris_limit_on_the_address(read, saved) -> None:
    reader = read(saved)
    calls = reader.find("body").evaluate(
        """() => new Promise(done => {
          const addresses = [];
          history.replaceState = (state, title, address) => addresses.push(address);
          for (let step = 0; step <= 101; step++) change({ head: step % 3 });
          setTimeout(() => done(addresses), 2 * ADDRESS_DELAY_MS);
        })"""
    )
    assert len(calls) == 1 and "head=2" in calls[0]


@pytest.mark.exhaustive
def test_timesteps_and_shapes_can_be_chosen_in_a_notebook(read, tmp_path) -> None:
    model = PlantedModel((3, 2, 3))
    cell = explore(model, (900, 700, 500, 300, 100))._repr_html_()
    (tmp_path / "notebook.html").write_text(f"<meta charset=utf-8>{cell}", encoding="utf-8")
    reader = Reader(read(tmp_path / "notebook.html").tab.frames[1])
    assert [label[-3:] for label in reader.find("#pass option").all_inner_texts()] == ["900", "500", "100"]
    reader.find("#pass").select_option(index=1)
    reader.choose_head(2, 2)
    assert_rounded(reader.weights(), model.softmax(2, 2, reader.query(), 500))
    reader.find("#grid").select_option(index=1)
    reader.choose_head(1, 1)
    assert_rounded(reader.weights(), model.softmax(1, 1, reader.query(), 500))


@pytest.mark.exhaustive
def test_large_maps_are_thinned_and_a_second_page_has_them_all(read, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("oasis.heads.explorer.page.MAX_PAGE_BYTES", 100_000)
    name = "</script><img src=x onerror=window.executed=1>"
    explore(type(name, (PlantedModel,), {})()).save(tmp_path / "my #1.html")
    reader = read(tmp_path / "my #1.html", "layer=1&head=1&query=2,8,13&outline=sliding-r1x1x2")
    assert name in reader.text("h1") and reader.query() != (2, 8, 13)
    exact = MODEL.softmax(1, 1, reader.query())
    assert_rounded(reader.weights(), exact)
    mask = pattern_mask(parse_pattern("sliding-r1x1x2"), Grid(*GRID)).view(*GRID, *GRID)[reader.query()]
    assert reader.percentages("#query-summary")[0] == pytest.approx(1 - exact[~mask].sum().item(), abs=6e-4)
    outline = reader.find("body").evaluate("async () => (await loadScene(current)).outline.keys")
    assert outline == [positions.unique().tolist() for positions in mask.nonzero().T]

    reader.find("a").click()
    reader.tab.wait_for_url("**/index.html")
    reader.choose_head(1, 1)
    reader.point((2, 8, 13))
    assert_rounded(reader.weights(), MODEL.softmax(1, 1, (2, 8, 13)))
    (tmp_path / "my #1_files/pass0-layer0-head2.js").unlink()
    reader = read(tmp_path / "my #1_files/index.html", "layer=0&head=2")
    assert "pass0-layer0-head2.js" in reader.text("#query-summary") and not reader.find("#frames canvas").count()


def test_cached_keys_in_window_order(read, tmp_path) -> None:
    def in_windows(x: torch.Tensor) -> torch.Tensor:
        return x.view(-1, 2, 2, 2, 2, 4).transpose(2, 3).reshape(1, 1, -1, 4)

    class Chunk(torch.nn.Module):
        def forward(self, x: torch.Tensor) -> torch.Tensor:
            return F.scaled_dot_product_attention(in_windows(x[-1:]), in_windows(x), in_windows(x))

    model, x = Chunk(), torch.randn(3, 4, 4, 4, generator=torch.Generator().manual_seed(0))
    explorer = heads.HeadExplorer(model, "frame", forwards=[2])
    with heads.watch(model, explorer, tokens={"video": (-1, 4, 4)}, order=(1, 2, 2)):
        for length in (1, 2, 3):
            model(x[:length])
    explorer.save(tmp_path / "heads.html")
    reader, exact = read(tmp_path / "heads.html", "query=0,1,2"), (x @ x[2, 1, 2] / 2).flatten().softmax(0)
    assert reader.query() == (2, 1, 2)
    assert_rounded(reader.weights(), exact)
    assert reader.percentages("#query-summary") == pytest.approx([exact[-16:].sum().item()], abs=6e-4)


def test_dinov2_shows_the_attention_that_transformers_returns(read, tmp_path) -> None:
    from transformers import AutoModel

    try:
        model = AutoModel.from_pretrained("facebook/dinov2-small", attn_implementation="eager")
    except OSError as error:
        pytest.skip(f"DINOv2 is not available: {error}")
    image = frames_to_tensor(builtin.render_clip("china-pan", frames=1, height=84, width=112, degraded=False).hr)
    explorer = heads.HeadExplorer(model, "window-2x2", frames=image)
    with heads.watch(model, explorer), torch.no_grad():
        attentions = model(image / 64 - 2, output_attentions=True).attentions
    explorer.save(tmp_path / "heads.html")
    reader = read(tmp_path / "heads.html", "layer=7&head=4&query=0,2,5")
    assert_rounded(reader.weights(), attentions[7][0, 4, 1 + 2 * 8 + 5, 1:])


class ShiftedWindows(torch.nn.Module):
    """Windows of 3x7 tokens, shifted so that some wrap around. Frames 1 and 2 attend to the frame before."""

    def forward(self, clip: torch.Tensor, prompt: torch.Tensor) -> torch.Tensor:
        x = (4 * clip * prompt[:, :, None, None, None]).roll((-1, -3), (3, 4))
        x = rearrange(x, "b c t (i h) (j w) -> b t (i j) 1 (h w) c", h=3, w=7)
        return F.scaled_dot_product_attention(*(y.flatten(0, 2) for y in (x[:, 1:], x[:, :-1], x[:, :-1])))


def test_windows_are_drawn_where_they_lie_and_guidance_starts_with_the_prompt(read, tmp_path, monkeypatch) -> None:
    model, clip, prompts = ShiftedWindows(), planted_clip(), torch.tensor([[0.5, 0.5, 0.5], [1.0, 1.0, 1.0]])
    explorer = heads.HeadExplorer(model, "window-2x2", frames=clip)
    with heads.watch(model, explorer):
        model(clip.transpose(0, 1).repeat(2, 1, 1, 1, 1), prompts)
    explorer.save(tmp_path / "heads.html")
    rows, columns = torch.tensor([7, 8, 0]), torch.tensor([10, 11, 12, 13, 0, 1, 2])
    for address, factor in (("", 4), ("pass=1&", 2)):
        reader = read(tmp_path / "heads.html", f"{address}query=2,8,1")
        keys = factor * clip[1][:, rows][:, :, columns]
        exact = (torch.einsum("c,chw->hw", factor * clip[2, :, 8, 1], keys) / 3**0.5).flatten().softmax(0)
        weights = reader.weights().reshape(GRID)
        assert_rounded(weights[1][rows][:, columns], exact)
        assert np.isfinite(weights).sum() == 21 and reader.percentages("#frames") == [0, 1, 0]
    assert reader.find("#pass option").count() == 2

    monkeypatch.setattr("oasis.heads.explorer.page.MAX_PAGE_BYTES", 0)
    explorer.save(tmp_path / "thinned.html")
    reader = read(tmp_path / "thinned.html")
    weights, query = reader.weights(), ",".join(map(str, reader.query()))
    np.testing.assert_array_equal(weights, read(tmp_path / "heads.html", f"query={query}").weights())
