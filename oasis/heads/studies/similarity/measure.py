"""Report sections for video transformers: similar heads and layers, repeated tokens, the prompt and the timestep."""

import contextlib
import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from torch import Tensor, nn
from tqdm import tqdm

import oasis
from oasis.core import files, runs
from oasis.core.pages.sections import read_section, write_report
from oasis.core.runs.result_folders import replacing_results
from oasis.data import clips
from oasis.errors import errors_as_warnings
from oasis.heads.head_effect import EffectMeter
from oasis.heads.models import ModelAdapter, load
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.profile import measure as profiling
from oasis.heads.studies.locality.measure import request_of_study
from oasis.heads.studies.report import Report, StudyRequest
from oasis.heads.studies.similarity import page as similarity_page
from oasis.heads.studies.similarity import statistics
from oasis.model.oasis import Oasis
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads

TIMESTEPS = (0.0, 200.0, 600.0, 999.0)


def write_for_report(report: Report) -> None:
    """Write this study's sections for `oasis study`."""
    run(report.request, report.out / "redundancy", report.chapter("profile"))


def run(request: StudyRequest, out: Path, profile: Path | None = None) -> Path:
    """Write the sections on similarity, layers and tokens, and their combined page, atomically.

    Args:
        request: The model, clips and settings.
        out: The output folder.
        profile: A profiling run whose statistics are used to cluster the heads. By default, the heads are profiled into
            `out`/profile.

    Returns:
        The path of the combined page.

    Raises:
        UserError: If the request is invalid.
        OSError: If a file cannot be read or written.
    """
    adapter = load(request.model, options=request.diffusers, device=request.device)
    with replacing_results(out, "redundancy") as folder:
        sections = _write_sections(adapter, request, folder, profile)
        with errors_as_warnings("index.html"):
            write_report(folder, f"Head, layer and token redundancy in {adapter.description.name}", sections)
    return out / "index.html"


def write_sections(request: StudyRequest, folder: Path) -> dict[str, str]:
    """Write the sections into an empty folder, and return their titles by the relative paths of their pages."""
    adapter = load(request.model, options=request.diffusers, device=request.device)
    sections = _write_sections(adapter, request, folder, None)
    return {f"{section.name}/index.html": read_section(section).title for section in sections}


def _write_sections(adapter: ModelAdapter, request: StudyRequest, folder: Path, profile: Path | None) -> list[Path]:
    if profile is None:
        profile = folder / "profile"
        profiling.profile(request_of_study(request), profile)
    rows = _measure_tables(adapter, request, profile)
    record = _record(adapter, request, files.sha256(profile / "heads.csv"))
    for section, names in similarity_page.TABLES_OF_SECTION.items():
        (folder / section).mkdir(exist_ok=True)
        for name in names:
            files.write_csv(folder / section / f"{name}.csv", rows[name], None, record)
    return similarity_page.write_pages(rows, folder, profile, record)


def _record(adapter: ModelAdapter, request: StudyRequest, heads_csv_sha256: str) -> dict[str, Any]:
    record = {
        "format": 1,
        "kind": "redundancy",
        "name": adapter.description.name,
        "weights_sha256": adapter.description.weights_sha256,
        "trained": adapter.description.trained,
        **{name: value for name, value in asdict(request).items() if name != "diffusers"},
        **adapter.description.record,
        "device": runs.device_name(request.device),
        "heads_csv_sha256": heads_csv_sha256,
        "versions": {"oasis": oasis.__version__} | {name: version(name) for name in ("torch", "scikit-learn", "numpy")},
    }
    return json.loads(json.dumps(record))


def _measure_tables(adapter: ModelAdapter, request: StudyRequest, profile: Path) -> dict[str, pd.DataFrame]:
    table = RoutingTable.load(profile / "routing.json")
    clusters, groups = statistics.group_heads(read_heads(profile / "heads.csv"), table, seed=request.seed)
    rows_by_table: dict[str, list[dict[str, Any]]] = {name: [] for name in similarity_page.COLUMNS}
    description = adapter.description
    loaded_clips = clips.load_selected_clips(
        request.data, request.cut, clean=description.clean, enlarge=description.enlarge
    )
    steps = len(loaded_clips) * len(list(model_changes(adapter)))
    with tqdm(total=steps, desc="ablating layers", unit="ablation", delay=0.5, dynamic_ncols=True) as progress:
        for clip in loaded_clips:
            for name, rows in _measure_clip(adapter, clip, request.seed):
                rows_by_table[name].extend(rows)
                progress.update(name in ("skips", "constants"))
    tables = {name: pd.DataFrame(rows, columns=similarity_page.COLUMNS[name]) for name, rows in rows_by_table.items()}
    tables["similarity"] = tables["similarity"].astype({"head": "Int64", "other_head": "Int64"})  # empty for layers
    return {**tables, "clusters": clusters, "groups": groups}


def _measure_clip(
    adapter: ModelAdapter, clip: clips.LoadedClip, seed: int
) -> Iterator[tuple[str, Iterable[dict[str, Any]]]]:
    """Yield (table name, rows) for one clip."""
    forward, dense = statistics.record_forward(adapter, clip.lq), adapter.dense(clip.lq)
    yield "similarity", statistics.similarity_rows(clip.name, forward, seed=seed)
    meter = EffectMeter(dense, clip.hr)
    for name, description, changed in model_changes(adapter):
        with changed:
            effect = meter.effect_of_latents(adapter.run(clip.lq))
        quality = None if meter.psnr_y is None else effect["psnr_y"] - meter.psnr_y
        row: dict[str, Any] = {"clip": clip.name, **description}
        row |= {"latent_rel": effect["latent_mse_rel"], "psnr_to_whole": effect["psnr_to_dense"]}
        if description.get("part") == "layer":
            before, after = forward.stream[description["layer"] :][:2]
            row["update_rel"] = float((after - before).norm() / before.norm())
        yield name, [{**row, "quality": quality}]
    clean = clip.lq if clip.hr is None else clip.hr
    frames = torch.stack(adapter.background_images(clean))
    rows, columns = (side * clean.shape[-1] // clip.lq.shape[-1] for side in adapter.description.token)
    motion = statistics.token_motion(frames, (rows, columns))
    yield "tokens", statistics.token_similarity_rows(clip.name, forward, motion, seed=seed)


def model_changes(
    adapter: ModelAdapter,
) -> Iterator[tuple[str, dict[str, Any], contextlib.AbstractContextManager[Any]]]:
    """Yield each ablation as (table name, identifying columns, context manager that applies it).

    Every layer and sublayer is skipped first. Then cross-attention is removed, or averaged over tokens, which turns it
    into a bias. OASIS models, which take one step, are also run with a padding-only prompt and at timesteps that they
    were not trained for.
    """
    for layer, block in enumerate(adapter.blocks):
        parts = {"layer": list(block.parts.values())} | {part: [module] for part, module in block.parts.items()}
        for part, modules in parts.items():
            yield "skips", {"layer": layer, "part": part}, replacing_outputs(torch.zeros_like, modules)
    constants: dict[str, contextlib.AbstractContextManager[Any]] = {}
    prompted = [block.parts["cross-attention"] for block in adapter.blocks if "cross-attention" in block.parts]
    if prompted:
        constants["no cross-attention"] = replacing_outputs(torch.zeros_like, prompted)
        constants["cross-attention as a bias"] = replacing_outputs(
            lambda output: output.mean(1, keepdim=True).expand_as(output), prompted
        )
    if isinstance(adapter, OasisAdapter):
        constants["prompt of padding"] = _padding_prompt(adapter.loaded.model)
        constants |= {f"timestep {timestep:g}": adapter.at_timestep(timestep) for timestep in TIMESTEPS}
    for name, changed in constants.items():
        yield "constants", {"change": name}, changed


@contextlib.contextmanager
def replacing_outputs(replacement: Callable[[Tensor], Tensor], parts: Sequence[nn.Module]) -> Iterator[None]:
    """Temporarily replace the output of each module in `parts` with `replacement(output)`."""
    with contextlib.ExitStack() as hooks:
        for part in parts:
            hooks.enter_context(part.register_forward_hook(lambda _, __, output: replacement(output)))
        yield


@contextlib.contextmanager
def _padding_prompt(model: Oasis) -> Iterator[None]:
    """Temporarily give the model a prompt that consists only of padding."""
    prompt = model.prompt.data
    try:
        model.prompt.data = torch.zeros_like(prompt)
        model.fold_constants()
        yield
    finally:
        model.prompt.data = prompt
        model.fold_constants()
