"""The page in a real Chromium, from disk.

The `page` fixture fails a test that fetched, failed or complained of anything.
"""

import io
import re
from collections import Counter
from pathlib import Path

import board_rows
import pytest
from hostile import load
from PIL import Image

from oasis.benchmark.leaderboard.site import write_site
from oasis.data import cards
from oasis.score import registry

pytestmark = pytest.mark.slow
TABLE = "section.dataset.open table"


def until(page, condition: str) -> None:
    """Wait for a condition; playwright's own way needs eval, which the page forbids."""
    for _ in range(200):
        if page.evaluate(condition):
            return
        page.wait_for_timeout(50)
    raise AssertionError(condition)


def column(page, name: str) -> list[str]:
    index = page.evaluate(
        f"[...document.querySelectorAll('{TABLE} thead th')].findIndex(head => head.dataset.measure === '{name}')"
    )
    return page.locator(f"{TABLE} tbody tr > :nth-child({index + 1}) > a").all_inner_texts()


@pytest.mark.parametrize(("metric", "first"), [("psnr@rgb", "descending"), ("lpips@alex", "ascending")])
def test_a_heading_sorts_the_best_first_then_the_worst_and_says_so(page, metric: str, first: str) -> None:
    head = page.locator(f"{TABLE} th[data-measure='{metric}']")
    if head.get_attribute("aria-sort") is None:
        head.get_by_role("button").click()
    best = column(page, metric)
    assert best == sorted(best, key=float, reverse=first == "descending")
    assert head.get_attribute("aria-sort") == first
    head.get_by_role("button").press("Enter")  # the keyboard does the same
    assert column(page, metric) == best[::-1]
    assert head.get_attribute("aria-sort") == {"ascending": "descending", "descending": "ascending"}[first]
    assert page.locator(f"{TABLE} th[aria-sort]").count() == 1


def test_what_has_no_mean_is_last_in_both_directions(page) -> None:
    button = page.locator(f"{TABLE} th[data-measure='ssim@rgb'] button")
    for _ in range(2):
        button.click()
        assert column(page, "ssim@rgb")[-1] == "5 of 6 clips"


def test_a_tab_shows_its_dataset_by_pointer_and_by_keyboard(page) -> None:
    visible = page.locator("section.dataset:visible")
    assert visible.count() == 1 and visible.get_attribute("aria-label") == "toy's <set>"
    page.locator("[role=tab][aria-selected=true]").press("ArrowLeft")
    assert visible.get_attribute("aria-label") == "UDM10"
    assert page.evaluate("document.activeElement.textContent") == "UDM10"


def test_details_are_shown_on_request(page) -> None:
    details = page.locator(f"{TABLE} tbody small")
    assert details.first.is_hidden()
    page.check("#exact")
    assert "rank 1" in " ".join(details.all_inner_texts())
    assert page.locator(f"{TABLE} thead small:visible").all_inner_texts() == ["psnr@rgb", "ssim@rgb", "lpips@alex"]


def test_the_plot_follows_the_dataset_and_the_metric(page) -> None:
    output = page.locator("#speed figcaption")
    page.get_by_role("tab", name="UDM10").click()
    assert page.locator("#speed").is_visible()  # one time holds for all data sets
    page.get_by_role("tab", name="toy's <set>").click()
    assert output.inner_text().startswith("LPIPS")
    page.locator(f"{TABLE} th[data-measure='psnr@rgb'] button").click()
    assert output.inner_text().startswith("PSNR")
    page.locator(f"{TABLE} th[data-key=time] button").click()
    assert output.inner_text().startswith("PSNR")
    assert page.locator("#speed circle").count() == 4  # one method is measured by others
    names = page.locator("#speed .name").all_text_contents()
    assert "Bicubic" in names and len(names) == len(set(names))


def test_reported_tables_are_shown_one_source_at_a_time(page) -> None:
    visible = page.locator("section.paper:visible")
    first = visible.get_attribute("aria-label")
    page.select_option("#paper", index=1)
    assert visible.count() == 1 and visible.get_attribute("aria-label") != first


def test_a_protocol_is_read_by_pointer_and_by_keyboard(page) -> None:
    button = page.locator(f"{TABLE} th[data-measure='psnr@rgb'] button")
    button.focus()
    assert registry.find("psnr@rgb").what in page.inner_text("#tip") and "Licence" in page.inner_text("#tip")
    page.keyboard.press("Escape")
    assert page.locator("#tip").is_hidden()
    page.locator(f"{TABLE} th[data-measure='lpips@alex'] button").hover()
    assert "AlexNet" in page.inner_text("#tip")


def test_every_number_leads_to_its_rows(page) -> None:
    page.locator(f"{TABLE} a", has_text="5 of 6").click()
    assert "<script>window.hacked=2</script> is broken" in page.inner_text("main")
    link = page.get_by_role("link", name="results/measured/1-1.csv").evaluate("link => link.href")
    assert Path(link.removeprefix("file://")).is_file()


def test_two_methods_are_compared_from_disk(page) -> None:
    page.get_by_text("Scores per clip and paired comparison").click()
    until(page, "document.querySelector('#pair-table td')?.textContent === '6'")
    assert page.locator("#pair-table tbody tr").count() == 3
    row = page.locator("#pair-table tbody tr", has_text="PSNR (RGB)").locator("td")
    page.select_option("#pair-a", label="Bicubic")
    page.select_option("#pair-b", label="Tiny-Dense (measured by others)")
    texts = row.all_inner_texts()
    page.select_option("#pair-a", label="Tiny-Dense (measured by others)")
    page.select_option("#pair-b", label="Bicubic")
    turned = row.all_inner_texts()
    assert texts[:2] == ["6", "\N{MINUS SIGN}3.0000"] and turned[:2] == ["6", "3.0000"]
    assert texts[3] == turned[3]
    page.get_by_role("tab", name="UDM10").click()
    until(page, "document.querySelector('#pair-table td')?.textContent === '10'")
    names = [text.partition(":")[0] for text in page.locator("#strips circle title").all_text_contents()]
    assert Counter(names) == dict.fromkeys(cards.load("udm10").clips.names, 5)


def test_a_method_that_lacks_a_clip_is_not_compared(page) -> None:
    page.get_by_text("Scores per clip and paired comparison").click()
    until(page, "document.querySelector('#pair-table td')?.textContent === '6'")
    page.select_option("#pair-a", label="Bicubic")
    page.select_option("#pair-b", label="Star")
    cells = page.locator("#pair-table tbody tr", has_text="SSIM").locator("td").all_inner_texts()
    assert (cells[0], cells[-1]) == ("5", "not compared")


def test_the_compared_methods_stay_when_the_plots_are_drawn_again(page) -> None:
    pair = ["Tiny-Dense (measured by others)", "Bicubic"]
    page.get_by_text("Scores per clip and paired comparison").click()
    until(page, "document.querySelector('#pair-table td')?.textContent === '6'")
    page.select_option("#pair-a", label=pair[0])
    page.select_option("#pair-b", label=pair[1])
    table = page.inner_text("#pair-table")
    for cause in (
        "dispatchEvent(new Event('resize'))",
        "document.querySelector('#plots details').dispatchEvent(new Event('toggle'))",
        f"document.querySelector('{TABLE} th[data-measure^=psnr] button').click()",
    ):
        page.evaluate(cause)
        assert page.locator("#plots select option:checked").all_text_contents() == pair, cause
        assert page.inner_text("#pair-table") == table, cause


def test_the_comparison_can_be_opened_before_its_data_has_arrived(page) -> None:
    until(page, "document.querySelector('#pair-table td')?.textContent === '6'")
    page.evaluate("loaded.clear(); document.querySelector('#pair-table tbody').replaceChildren()")
    page.get_by_text("Scores per clip and paired comparison").click()
    until(page, "document.querySelector('#pair-table td')?.textContent === '6'")


def test_the_divider_moves_by_pointer_and_by_keyboard(page) -> None:
    divider, stage = page.locator("#divider"), page.locator("#stage")
    stage.scroll_into_view_if_needed()
    box = stage.bounding_box()
    page.mouse.move(box["x"] + box["width"] / 2, box["y"] + 60)
    page.mouse.down()
    page.mouse.move(box["x"] + box["width"] / 4, box["y"] + 60, steps=4)
    page.mouse.up()
    assert divider.get_attribute("aria-valuenow") == "25"
    assert re.search(
        r"inset\(0(px)? 0(px)? 0(px)? 25", page.evaluate("getComputedStyle(document.querySelector('#pane-b')).clipPath")
    )
    divider.press("ArrowRight")
    assert divider.get_attribute("aria-valuenow") == "27"
    divider.press("End")
    assert divider.get_attribute("aria-valuenow") == "100"


def test_zoom_and_pan_move_both_frames_alike(page) -> None:
    both = "[...document.querySelectorAll('.pane img')].map(image => getComputedStyle(image).transform)"
    still = page.evaluate(both)
    page.click("#zoom-in")
    page.locator("#stage").press("+")
    zoomed = page.evaluate(both)
    page.locator("#stage").press("ArrowRight")
    panned = page.evaluate(both)
    assert len({still[0], zoomed[0], panned[0]}) == 3
    assert all(first == second for first, second in (still, zoomed, panned))
    assert page.inner_text("#zoom-text") == "2.3x"
    page.click("#zoom-reset")
    assert page.evaluate(both) == still


def test_frames_and_slices_of_hostile_names_are_shown(page) -> None:
    page.select_option("#view-a", label='<b>x"&#')
    page.select_option("#view-clip", label="b <i> (UDM10)")
    until(
        page, "[...document.querySelectorAll('.pane img')].every(image => image.complete && image.naturalWidth === 160)"
    )
    assert page.inner_text("#pane-a .tag") == '<b>x"&#'
    page.get_by_text("Over time", exact=True).click()
    page.locator("#slices").scroll_into_view_if_needed()
    until(
        page, "[...document.querySelectorAll('#slices img')].filter(image => image.naturalWidth === 160).length === 3"
    )


def test_the_viewer_opens_on_two_methods_and_shows_their_difference(page, tmp_path) -> None:
    board_rows.board(tmp_path, {"bicubic": [31.0], "one": [30.0]})
    colours = {"ground-truth": (0, 0, 0), "bicubic": (100, 100, 100), "one": (110, 95, 100)}
    for clip, count in {"a": 2, "b": 3}.items():
        folder = tmp_path / "frames" / "own-set" / clip
        folder.mkdir(parents=True)
        for method in list(colours)[:count]:
            Image.new("RGB", (160, 90), colours[method]).save(folder / f"{method}.png")
    write_site(load(tmp_path), tmp_path, tmp_path / "frames", tmp_path)
    page.goto((tmp_path / "index.html").as_uri())
    assert {page.input_value("#view-a"), page.input_value("#view-b")} == {"bicubic", "one"}
    page.select_option("#view-gain", "4")
    shown = Image.open(io.BytesIO(page.locator("#stage").screenshot())).convert("RGB")
    for x in (100, shown.width - 100):
        assert shown.getpixel((x, 100)) == pytest.approx((40, 20, 0), abs=1)
    page.select_option("#view-clip", "0")
    assert {page.input_value("#view-a"), page.input_value("#view-b")} == {"bicubic", "ground-truth"}


def test_the_viewer_leads_to_the_scores_of_its_clip_and_back_restores_the_page(page) -> None:
    def shown() -> list[object]:
        until(page, "document.querySelector('#pair-table td') !== null")
        images = page.locator(".pane img").evaluate_all("all => all.map(image => image.src)")
        return [images, page.locator("option:checked").all_text_contents(), page.inner_text("main")]

    page.locator(f"{TABLE} th[data-measure='psnr@rgb'] button").click()
    page.locator(f"{TABLE} th[data-key=time] button").click()
    page.check("#exact")
    page.select_option("#paper", index=1)
    page.select_option("#view-a", label="Star")
    page.select_option("#view-b", label="Bicubic")
    page.select_option("#view-clip", label="b <i> (UDM10)")
    page.get_by_text("Scores per clip and paired comparison").click()
    page.select_option("#pair-a", label="Bicubic")
    before = shown()
    page.locator(f"{TABLE} a").first.click()
    page.wait_for_url("**/rows/**")
    page.go_back()
    assert shown() == before
    page.select_option("#view-clip", label="archwall (UDM10)")
    page.locator("#view-scores a", has_text="Star").click()
    assert page.inner_text("h1").startswith("Star on UDM10") and page.inner_text("tr:target th") == "archwall"


def test_back_restores_the_zoom_and_the_position(page) -> None:
    def shown() -> list[object]:
        return [page.inner_text("#zoom-text"), page.locator("#pane-a img").bounding_box(), page.evaluate("scrollY")]

    page.get_by_text("Scores per clip and paired comparison").click()
    for key in ("+", "+", "ArrowRight"):
        page.locator("#stage").press(key)
    page.locator("#view-scores a").first.scroll_into_view_if_needed()
    before = shown()
    page.locator("#view-scores a").first.click()
    page.wait_for_url("**/rows/**")
    page.go_back()
    assert shown() == before and before[0] == "2.3x"


def test_plots_and_comparison_name_their_dataset_and_follow_its_table(page) -> None:
    page.get_by_text("Scores per clip and paired comparison").click()
    for title in ("toy's <set>", "UDM10"):
        page.get_by_role("tab", name=title).click()
        until(page, f"document.querySelector('#pair-table caption').textContent.includes({title!r})")
        assert title in page.inner_text("#strips figcaption")
    assert page.locator("#plots").bounding_box()["y"] < page.locator("#stage").bounding_box()["y"]


def test_rows_that_are_not_comparable_stay_last(page, tmp_path) -> None:
    board_rows.board(tmp_path, {"one": [30.0], "two": [31.0]})
    board_rows.card(tmp_path, "odd")
    board_rows.scores(tmp_path, "odd.csv", board_rows.of_values("odd", [50.0], reference_sha256="c" * 64))
    write_site(load(tmp_path), tmp_path, tmp_path / "frames", tmp_path)
    page.goto((tmp_path / "index.html").as_uri())
    for order in (["31.00", "30.00"], ["30.00", "31.00"], ["31.00", "30.00"]):
        assert column(page, "psnr@y") == [*order, "50.00"]
        page.locator(f"{TABLE} th[data-measure] button").click()


def test_a_phone_needs_no_sideways_scrolling(page) -> None:
    page.set_viewport_size({"width": 360, "height": 740})
    for tab in page.get_by_role("tab").all():
        tab.click()
        assert page.evaluate("document.documentElement.scrollWidth") <= 360


def test_dark_mode_and_contrast(page) -> None:
    ground = "getComputedStyle(document.body).backgroundColor"
    light = page.evaluate(ground)
    assert _lowest_contrast(page) >= 4.5  # WCAG AA
    page.emulate_media(color_scheme="dark")
    assert page.evaluate(ground) != light
    assert _lowest_contrast(page) >= 4.5


def _lowest_contrast(page) -> float:
    colors = page.evaluate(
        """[['body', 'body'], ['body', '.soft'], ['body', 'a'], ['body', '.flag'], ['thead', 'thead'],
        ['[aria-selected=true]', '[aria-selected=true]'], ['[aria-selected=false]', '[aria-selected=false]']
        ].map(([ground, ink]) => [
        getComputedStyle(document.querySelector(ground)).backgroundColor,
        getComputedStyle(document.querySelector(ink)).color])"""
    )
    result = []
    for pair in colors:
        dark, light = sorted(_luminance(text) for text in pair)
        result.append((light + 0.05) / (dark + 0.05))
    return min(result)


def _luminance(text: str) -> float:
    linear = [(value / 12.92 if value <= 0.04045 else ((value + 0.055) / 1.055) ** 2.4) for value in
              (int(number) / 255 for number in re.findall(r"\d+", text)[:3])]  # fmt: skip
    return sum(weight * value for weight, value in zip((0.2126, 0.7152, 0.0722), linear, strict=True))


def test_every_control_has_an_accessible_name(page) -> None:
    nameless = """[...document.querySelectorAll('button, select, input, a, [role=slider], img')].filter(one =>
        !(one.labels?.length || one.textContent.trim() || one.alt || one.ariaLabel)).map(one => one.outerHTML)"""
    assert page.evaluate(nameless) == []


def test_print_shows_whole_tables_without_controls(page) -> None:
    page.emulate_media(media="print")
    assert page.locator(".options").is_hidden()
    assert page.evaluate("getComputedStyle(document.querySelector('.scroll')).overflow") == "visible"
