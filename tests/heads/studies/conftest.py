"""A profiled run made of random numbers: heads that differ, and clips that scatter around them."""

import itertools
import json
from collections.abc import Callable
from pathlib import Path

import head_tables
import numpy as np
import pandas as pd
import pytest

from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.routing import FRAME, RoutingTable

SMALL = Grid(3, 8, 12)


SLOW = ("test_conditions", "test_similarity", "test_stability", "test_study")
"""Evidence that takes long; `tox -e slow` and CI run it."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.parent == Path(__file__).parent and item.path.stem in SLOW:
            item.add_marker(pytest.mark.slow)


@pytest.fixture
def make_run(tmp_path: Path) -> Callable[..., Path]:
    """Return a function that writes the five files of a run into a fresh folder."""

    def make(
        *,
        layers: int = 2,
        heads: int = 3,
        clips: tuple[str, ...] = ("pan", "zoom"),
        grid: Grid = SMALL,
        trained: bool = True,
    ) -> Path:
        folder = tmp_path / f"run-{layers}x{heads}-{len(clips)}"
        kl = head_tables.drawn(7, len(clips), layers=layers, heads=heads)
        head_tables.write(folder / "heads.csv", kl, clips, grid=grid, model="tiny-synthetic")
        offsets = range(1 - grid.t, grid.t)
        keys = itertools.product(clips, range(layers), range(heads), offsets)
        profiles = pd.DataFrame(keys, columns=["clip", "layer", "head", "dt"])
        profiles.assign(mass=1 / len(offsets)).to_csv(folder / "profiles.csv", index=False)
        RoutingTable(
            model="tiny-synthetic",
            weights_sha256="5a" * 32,
            patterns={"G": GLOBAL, "F": FRAME, "W": window(8, 8)},
            layers=("GFW"[:heads],) * layers,
            rule={"name": "threshold", "tau": 0.5},
            made_with={"oasis": "0.1.0"},
        ).save(folder / "routing.json")
        generator = np.random.default_rng(7)
        np.savez(
            folder / "looks.npz",
            frames=generator.integers(0, 256, (grid.t, 8 * grid.h, 8 * grid.w, 3), dtype=np.uint8),
            query=np.array([grid.t // 2, grid.h // 3, grid.w // 3]),
            heads=np.array([(0, 0), (layers // 2, heads // 2), (layers - 1, heads - 1)]),
            labels=np.array(["most global", "most intra-frame", "most local"]),
            attention=generator.dirichlet(np.ones(grid.tokens), 3).reshape(3, grid.t, grid.h, grid.w),
            clip=np.array(clips[0]),
        )
        record = {"model": "tiny-synthetic", "trained": trained, "clips": clips, "rule": "threshold:tau=0.5"}
        (folder / "run.json").write_text(json.dumps(record), encoding="utf-8")
        return folder

    return make
