"""Choose the default model and tile size of `oasis upscale`."""

import contextlib
import json
from collections.abc import Iterable, Mapping
from itertools import product
from pathlib import Path
from typing import Any

from oasis import networks
from oasis.core.runs.store import SETTINGS_FILE
from oasis.data import weights
from oasis.data.outputs import record_path
from oasis.errors import UserError
from oasis.model import legacy as model_legacy
from oasis.model.configs import PRESETS, TRAINED
from oasis.model.loading import packaged_routing
from oasis.model.tiling import Tiling
from oasis.upscaling.job import RECORD, FinishedSegments

RECOMMENDED = "realesr-general-x4v3"
REASON = (
    "the fast model with the best LPIPS on 21 real videos degraded by blur and noise (LPIPS 0.32; bicubic 0.55; "
    "realesrgan-x4plus 0.26, but 16 times slower)"
)
"""The recommended model for real-world video and the reason, based on reports/results/real_video.csv."""
VIDEO_NETWORKS = (RECOMMENDED, "realesrgan-x4plus")
"""Networks trained for real-world video, the recommended one first."""
DENSE, BUILT_IN = "tiny", "tiny-routed"
"""The bundled network, and its routed fine-tune, which takes half the time."""
ADVICE = (
    f"the small bundled model; `oasis fetch {RECOMMENDED}` downloads a sharper one that takes half the time (LPIPS "
    "0.32 on 21 real videos; bicubic 0.55)"
)
"""The message for when none of `VIDEO_NETWORKS` is installed."""
SCALE = 4
"""The upscaling factor of all these networks."""
PIXELS_OF_ATTENTION = 6800
"""Tile area in pixels at which attention takes half of the time (routed, CPU, from `oasis estimate --tile`)."""
SMALLEST_TILE = 32
"""Minimum tile side; smaller tiles give the network too little context for motion."""


LARGE_FRAME = 1280 * 720
"""Pixels above which a chunk gets fewer frames: 17 of 1920x1080 would take 14 GB."""


def choose_network(outputs: Iterable[Path], *, replace: bool = False) -> tuple[str, str]:
    """Return the default network for clips with these outputs, and the reason for the choice.

    An existing or partial output keeps its network. Otherwise the best installed network for real-world video is
    chosen. If an output was made with a user's own model, which cannot be located from the record, UserError is raised
    unless `replace` allows overwriting it.
    """
    for out in outputs:
        settings = _recorded_settings(out)
        if name := _known_network(settings):
            return name, f"{out} was started with this model; pass --model to use another"
        if "model" in settings and not replace:
            raise UserError(
                f"{out}: was started with your own model {settings['model']!r}, which cannot be found by name; pass "
                "its path as --model, or pass another --model to recompute the output"
            )
    for name in VIDEO_NETWORKS:
        if weights.weights_state(name) == "here":
            return name, "the best installed model for real-world video; pass --model to use another"
    return BUILT_IN, ADVICE


def choose_tiling(out: Path, height: int, width: int) -> Tiling:
    """Return the tiling recorded for an existing or partial output, or else the fastest for this frame size."""
    settings = _recorded_settings(out)
    if settings.get("model") == PRESETS[DENSE].name and "tile" in settings:  # `oasis repair` records no tile
        return Tiling.of(*map(int, settings["tile"].split("x")))
    return cheapest_tiling(height, width)


def cheapest_tiling(height: int, width: int) -> Tiling:
    """Return the tiles in which frames of this size are fastest on a CPU, by `PIXELS_OF_ATTENTION`.

    Large frames use chunks of 9 frames, still enough for a run of damaged frames and its clean neighbours.
    """

    def cost(division: tuple[tuple[int, int], tuple[int, int]]) -> float:
        (rows, tile_height), (columns, tile_width) = division
        pixels = tile_height * tile_width
        return rows * columns * pixels * (1 + pixels / PIXELS_OF_ATTENTION)

    (_, tile_height), (_, tile_width) = min(product(_divisions(height), _divisions(width)), key=cost)
    return Tiling.of(Tiling().frames if height * width <= LARGE_FRAME else 9, tile_height, tile_width)


def _divisions(length: int) -> list[tuple[int, int]]:
    """Return candidate (tile count, tile length) pairs, with the shortest even length that covers the side."""
    overlap = Tiling().overlap
    return [
        (count, 2 * -(-(length + overlap * (count - 1)) // (2 * count)))
        for count in range(1, max(length // (SMALLEST_TILE - overlap), 1) + 1)
    ]


def _known_network(settings: Mapping[str, Any]) -> str | None:
    """Return the `--model` name of the network in recorded settings, or None if it is not a known network."""
    if "code_sha256" in settings:
        return None
    if settings.get("model") in networks.NAMES:
        return str(settings["model"])
    # A user's model may share a name with a bundled one, so compare the weights.
    hashes = {name: packaged_routing(name).weights_sha256 for name in TRAINED}
    hashes |= {name: name.partition("@")[2] for name in model_legacy.MODELS}
    return next((name for name, start in hashes.items() if settings.get("weights_sha256", "").startswith(start)), None)


def _recorded_settings(out: Path) -> Mapping[str, Any]:
    """Return the recorded settings of a finished or partial output, or an empty mapping."""
    records = [FinishedSegments.beside(out).folder / SETTINGS_FILE]
    if out.exists():
        records.append(record_path(out, RECORD))
    for path in records:
        with contextlib.suppress(OSError, ValueError, AttributeError):
            record = json.loads(path.read_text(encoding="utf-8"))
            return record.get("settings", record)
    return {}
