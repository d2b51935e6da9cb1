"""Compare KL-based head routings with random routings of the same cost, by fidelity to the dense model.

The test clips contain heavily degraded frames, because restoring those requires heads that attend to other frames.
"""

import functools
from collections.abc import Iterator
from pathlib import Path

import torch
from tqdm import tqdm

import oasis
from oasis.core import files, runs
from oasis.core.files import tables
from oasis.core.provenance import code_version
from oasis.core.runs.store import Store
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads import models
from oasis.heads.head_effect import EffectMeter
from oasis.heads.models.description import local_head_patterns
from oasis.heads.profile import measure as profiling
from oasis.heads.profile.plan import ProfileRequest
from oasis.heads.studies.degraded import degrade
from oasis.routing import RoutingTable, decide
from oasis.routing.heads import read_heads
from oasis.routing.rules import Choices, Rule, random_like

RATIOS = (0.4, 0.6, 0.8)
"""FLOP budgets at which routings are compared, as fractions of dense attention."""
SEEDS = 3
CHOSEN, RANDOM = "chosen by KL", "chosen by chance"
CROP, FRAMES = (32, 48), 17
RECIPE = "uneven"


def profile_heads(model: str, device: str, folder: Path) -> Path:
    """Profile the heads of a model on the training clips (cached), and return the path of heads.csv."""
    request = ProfileRequest(
        model=model, data="builtin-train", frames=FRAMES, crop=CROP, device=device, command="oasis bench"
    )
    return profiling.find_or_write_profile(request, folder)


def measure_fidelity(model: str, device: str, heads_csv: Path, work: Path) -> Path:
    """Evaluate routings on the held-out built-in clips (cached), and return the path of the table."""
    adapter = models.load(model, device=device)
    metadata = {
        "weights_sha256": adapter.description.weights_sha256,
        "heads_csv_sha256": files.sha256(heads_csv),
        "degradation": RECIPE,
        "crop": list(CROP),
        "frames": FRAMES,
        "oasis": oasis.__version__,
        "torch": torch.__version__,
    }
    settings = {"device": runs.device_name(device), "ratios": RATIOS, "seeds": SEEDS, "code": code_version.current()}
    key = runs.hash_of_values(**metadata, **settings)
    store = Store(work / "fidelity" / key[:16])

    def write(path: Path) -> None:
        tables.write_rows(path, tables.Fidelity, list(_rows(adapter, heads_csv, store)), metadata)

    return store.file("fidelity.csv", write)


def _rows(adapter: models.ModelAdapter, heads_csv: Path, store: Store) -> Iterator[tables.Fidelity]:
    """Yield the rows of all clips, caching those of each clip in `store`."""
    routings = list(_routings(heads_csv))

    def evaluate(name: str) -> dict[str, object]:
        return {"rows": list(_effects(adapter, name, routings))}

    names = builtin.builtin_clip_names("test")
    for name in tqdm(names, desc="routings", unit="clip", disable=None, dynamic_ncols=True):
        for row in store.record(name, functools.partial(evaluate, name))["rows"]:
            yield tables.Fidelity(model=adapter.description.name, clip=name, **row)


def _routings(heads_csv: Path) -> Iterator[tuple[dict[str, object], RoutingTable]]:
    """For each budget, yield the routing with the lowest KL, and random routings with the same pattern counts."""
    choices = Choices.of(read_heads(heads_csv), heads_csv_sha256=files.sha256(heads_csv))
    for ratio in RATIOS:
        chosen = decide.route(choices, Rule(name="budget", parameters={"ratio": ratio}))
        yield {"arm": CHOSEN, "control": 0, "seed": None}, chosen
        for seed in range(SEEDS):
            yield {"arm": RANDOM, "control": 1, "seed": seed}, decide.route(choices, random_like(chosen, seed=seed))


def _effects(
    adapter: models.ModelAdapter, name: str, routings: list[tuple[dict[str, object], RoutingTable]]
) -> Iterator[dict[str, object]]:
    """Yield the effect of each routing on a built-in clip with groups of heavily degraded frames."""
    clean = builtin.render_clip(name, degraded=False).hr
    height, width = (4 * side for side in CROP)
    top, left = ((side - cropped) // 2 for side, cropped in zip(clean.shape[1:3], (height, width), strict=True))
    gt = clean[:FRAMES, top : top + height, left : left + width].copy()
    lq, _ = degrade(gt, RECIPE, f"{name}-clean", seed=0)
    with torch.inference_mode():
        meter = EffectMeter(adapter.dense(lq), frames_to_tensor(gt))
        for columns, table in routings:
            effect = meter.effect_of(local_head_patterns(table))
            yield {
                **columns,
                "attention_flops_ratio": table.ratio,
                "heads": table.spread,
                "psnr_to_dense": effect["psnr_to_dense"],
                "psnr_y": effect["psnr_y"],
                "psnr_y_dense": meter.psnr_y,
            }
