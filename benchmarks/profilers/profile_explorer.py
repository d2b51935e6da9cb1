"""Measure the size of the head explorer's page and folder, and the page's speed in Chromium.

Without --run, the page has the shape of the full-size model: 360 heads over 9x45x80 tokens. Its queries and keys are
random, and all layers share the maps of the first.

Arguments:
    --run FOLDER   a folder of `oasis profile` to measure instead
    --repeats N=5  number of times that the page is opened
"""

import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
from scripts import chromium, run_script

from oasis import heads
from oasis.attention.map_format import Placement
from oasis.attention.positions.tokens import Tokens
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads.explorer import page, storage
from oasis.heads.explorer.sampled_maps import record_layer
from oasis.routing.heads import COLUMNS, KEY_COLUMNS, parse_local_patterns

LAYERS, HEADS, WIDTH, GRID = 30, 12, 128, (9, 45, 80)
PATTERNS = ("frame", "sliding-r1x2x2")
CLICKS = 10
MILLISECONDS = """async ([selector, share]) => {
  let start = 0;  // the start of the navigation
  if (selector) {
    const targets = document.querySelectorAll(selector);
    const target = targets[Math.floor(share * targets.length)];
    const { left, top, width, height } = target.getBoundingClientRect();
    start = performance.now();
    target.dispatchEvent(new MouseEvent("click", { clientX: left + share * width, clientY: top + share * height }));
  }
  const explorer = document.getElementById("explorer");
  if (explorer.ariaBusy === "true") {
    await new Promise(done => new MutationObserver(done).observe(explorer, { attributes: true }));
  }
  if (!document.querySelector("#frames canvas")) throw new Error("nothing was drawn");
  await new Promise(done => requestAnimationFrame(() => setTimeout(done)));
  return performance.now() - start;
}"""
"""Clicks an element, and returns the time until the new maps are painted."""
TARGETS = {"click on a frame": "#frames canvas", "click on another head": "#heads button"}


def full_size_recording() -> storage.Recording:
    tokens = Tokens.of({"video": GRID})
    query, key = torch.randn(2, 1, HEADS, tokens.count, WIDTH, generator=torch.Generator().manual_seed(0))
    scale = 3 * WIDTH**-0.5  # spreads the weights over all stored levels, so that they compress badly
    call = heads.AttentionCall(
        module="random", layer=0, query=query, key=key, value=key, tokens=tokens, scale=scale, compute=lambda: key
    )
    frames = frames_to_tensor(builtin.render_clip("china-pan", frames=GRID[0], height=180, degraded=False).hr)
    recording, placement = storage.Recording("random"), Placement(frames=list(range(GRID[0])))
    record_layer(recording, call, parse_local_patterns(PATTERNS), placement, list(frames))
    recording.layers.update(dict.fromkeys(range(LAYERS), recording.layers[0]))
    return recording


def write_full_size_page(folder: Path) -> None:
    keys = pd.MultiIndex.from_product([range(LAYERS), range(HEADS), PATTERNS, ["random"]], names=KEY_COLUMNS)
    rows = pd.DataFrame(np.random.default_rng(0).random((len(keys), len(COLUMNS))), columns=COLUMNS)
    rows = rows.assign(model="full size", weights_sha256="0", dtype="float32", timestep=0)
    rows[KEY_COLUMNS] = keys.to_frame(index=False)
    rows[["T", "H", "W"]] = GRID
    storage.write_recordings(folder / storage.FOLDER, [full_size_recording()])
    explorer = page.Explorer(
        "full size", [page.layer_groups(rows, "")[0] | {"name": ""}], storage.read_maps(folder / storage.FOLDER)
    )
    (folder / "index.html").write_text(page.standalone_page(explorer.fitted()), encoding="utf-8")


def time_actions(tab: Any, folder: Path) -> Iterator[tuple[str, float, float]]:
    """Open the page and click through it. Yield each action with its wall time and the CPU time of the tab."""
    tab.goto((folder / "index.html").resolve().as_uri())
    opening = tab.evaluate(MILLISECONDS, [None, 0])
    session = tab.context.new_cdp_session(tab)
    session.send("Performance.enable")

    def cpu_milliseconds() -> float:
        metrics = session.send("Performance.getMetrics")["metrics"]
        return next(1000 * metric["value"] for metric in metrics if metric["name"] == "ProcessTime")

    yield "open", opening, cpu_milliseconds()
    for name, selector in TARGETS.items():
        for click in range(CLICKS):
            before = cpu_milliseconds()
            yield name, tab.evaluate(MILLISECONDS, [selector, click / CLICKS]), cpu_milliseconds() - before


def measure_page(folder: Path, repeats: int) -> None:
    map_bytes = sum(path.stat().st_size for path in (folder / storage.FOLDER).iterdir())
    print(f"page: {(folder / 'index.html').stat().st_size / 1e6:.1f} MB; all maps: {map_bytes / 1e6:.1f} MB")
    times: list[tuple[str, float, float]] = []
    with chromium() as browser:
        for _ in range(repeats):
            tab = browser.new_page(viewport={"width": 1400, "height": 1100})
            times += time_actions(tab, folder)
            note = tab.inner_text("#storage-note")
            tab.close()
    table = pd.DataFrame(times, columns=["action", "wall", "CPU"]).groupby("action", sort=False).agg(["median", "max"])
    print(note, table.to_string(float_format="%.0f ms"), sep="\n")


def profile_explorer(run: Path | None, repeats: int) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        if run is None:
            write_full_size_page(Path(temporary))
        measure_page(run or Path(temporary), repeats)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_explorer))
