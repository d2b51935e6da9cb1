"""The result of an analysis: it has `reduction` search for a tolerance, and gives tables, a page and the model."""

import base64
import json
import math
import warnings
from collections.abc import Mapping
from dataclasses import asdict, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pandas as pd
import torch
from torch import nn

from oasis.core import files
from oasis.core.files.manifest import ALL, keeping_edits
from oasis.core.options import WHOLE
from oasis.core.progress import logger
from oasis.core.runs.formatting import counted
from oasis.core.runs.precision import exact_float32
from oasis.errors import UserError, errors_as_warnings
from oasis.networks.deploy.export import ExportError
from oasis.networks.reduced import recipe
from oasis.networks.reduced.architecture import copy_folder
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.networks.reduced.steps import is_static_int8
from oasis.networks.stack.capabilities import capabilities_of
from oasis.redundancy.analysis import Analysis
from oasis.redundancy.executing import aggregation, breakdown, exporting
from oasis.redundancy.executing.timing import describe_noise
from oasis.redundancy.options import Tolerance
from oasis.redundancy.outcome import Outcome, reduce_within
from oasis.redundancy.ranking import temporal
from oasis.redundancy.reducing import key_frames, tensorrt
from oasis.redundancy.reducing.reduction import Candidate
from oasis.redundancy.reducing.saving import checked_clip_graph
from oasis.redundancy.reducing.search import UNCHANGED
from oasis.redundancy.reducing.verification import HELD_OUT
from oasis.redundancy.reporting import axis_findings
from oasis.redundancy.reporting.answer import answer, comparisons, headline
from oasis.redundancy.reporting.reduction_findings import describe_key_frames, describe_reduction, measurements

if TYPE_CHECKING:
    from matplotlib.figure import Figure

FORMAT = 1
RECORD = "redundancy.json"
REDUCED = "reduced"


class RedundancyReport:
    """What a model can lose within a tolerance. It prints as a table and draws itself in a notebook.

    Attributes:
        variants: One row per variant that was executed on the held-out clips, as in redundancy.csv.
        importance: One row per unit, as in importance.csv.
        costs: The share of the FLOPs and of the time that each part of the model takes, and what can go from it.
        temporal_profile: The dependence of the output on each past and future frame, as in temporal.csv.
        tolerance: The quality that a variant may lose.
    """

    def __init__(
        self,
        analysis: Analysis,
        tolerance: Tolerance,
        finetune: int = 0,
        *,
        module: nn.Module | None = None,
        outcome: Outcome | None = None,
    ) -> None:
        """Tabulate the `outcome` of `reduce_within`, which runs now if it is missing.

        `reduce` returns its result in the form of `module`.
        """
        self._analysis, self._finetune, self._unwrap = analysis, finetune, module is not None
        weights = () if module is None else module.named_parameters()
        self._frozen = {name for name, weight in weights if not weight.requires_grad}
        self.tolerance = tolerance
        self._folder: Path | None = None
        self._outcome = outcome or reduce_within(analysis, tolerance, finetune)
        best, self._executed = self._outcome.final, self._outcome.executed
        rows = [aggregation.summary_row(variant, result, tolerance) for variant, result in self._executed]
        self._reduced_row = None if best is None else rows[-1]
        self.variants = pd.DataFrame(rows, columns=aggregation.COLUMNS).astype(
            {"seed": "Int64", "within_tolerance": bool}
        )
        units = [unit for plan in analysis.plans.values() for unit in plan.units]
        self.importance = pd.DataFrame(units, columns=["axis", "module", "unit", "importance", "flops"])
        removals = breakdown.tolerated_removals([variant for variant, _ in self._executed], self.variants)
        removals |= {breakdown.REDUCED_MODEL: [best.variant.steps]} if best else {}
        parts = pd.DataFrame(analysis.parts, columns=["part", "flops_share", "time_share"])
        self.costs = breakdown.with_removable(analysis.reducer.network, parts, self.importance, removals)
        self._profile = analysis.plans["frames"].profile if "frames" in analysis.plans else ()
        self.temporal_profile = temporal.profile_table(self._profile)

    @cached_property
    def clips(self) -> pd.DataFrame:
        """The scores of every variant on each clip, as in clips.csv."""
        columns = ["psnr_to_original", "psnr_original", "psnr_change", "lpips_change"]
        times = self.variants["time_ratio"]
        rows = [
            aggregation.identity(variant) | row | {"time_ratio": time}
            for (variant, result), time in zip(self._executed, times, strict=True)
            for row in result["clips"]
        ]
        return pd.DataFrame(rows, columns=[*aggregation.KEYS, "variant", "clip", *columns, "time_ratio"])

    @cached_property
    def loss_by_frame(self) -> pd.DataFrame:
        """What the reduced model loses on each frame that verified it, as in verification.csv."""
        best, rows = self._outcome.final, []
        columns = ["psnr_change", "psnr_to_original", "computed"]
        for clip in best.verification["clips"] if best else ():
            losses = zip(*(clip["frames"][column] for column in columns), strict=True)
            rows += [(clip["group"], clip["clip"], frame, *loss) for frame, loss in enumerate(losses)]
        return pd.DataFrame(rows, columns=["group", "clip", "frame", *columns])

    @cached_property
    def findings(self) -> dict[str, str]:
        """Lines on exact redundancy, each axis, the lossless baseline, and the reduced model and its verification."""
        lines = dict(self._analysis.reducer.network.exact_findings)
        on_crops = self.variants[self.variants["variant"] != key_frames.NAME]
        for axis, plan in self._analysis.plans.items():
            failed = {variant.description: why for variant, why in self._analysis.failures if variant.axis == axis}
            notes = [plan.note, *(f"{what} failed: {why}" for what, why in list(failed.items())[:2])]
            lines |= axis_findings.describe_plan(axis, plan, on_crops, self.clips, "; ".join(filter(None, notes)))
            if axis == "frames":
                lines["frames"] = describe_key_frames(self._outcome.key_frames, self.variants, lines["frames"])
        return lines | describe_reduction(self._outcome, self._analysis.reducer)

    @property
    def summary(self) -> dict[str, str]:
        """Three lines: how much faster the reduced model is and by which steps, what it loses, and what to run."""
        return answer(self._outcome, self._analysis.reducer, self._folder)

    @property
    def _heading(self) -> str:
        record = self._analysis.record
        criterion = axis_findings.describe_tolerance(self.tolerance, record)
        weights = "" if record["trained"] else " (random weights)"
        clips = counted(len(record["held_out"]), "held-out clip")
        return f"What {record['model']}{weights} can do without, for {criterion} on {clips}"

    def __str__(self) -> str:
        lines = [*(f"{name + ':':7s}{line}" for name, line in self.summary.items()), "", f"{self._heading}:"]
        for name, finding in self.findings.items():
            lines.append(f"  {name:10s} {finding if name == 'warning' else headline(finding)}")
        return "\n".join(lines)

    __repr__ = __str__

    def _repr_html_(self) -> str:
        from oasis.core.pages.html import render_template
        from oasis.core.pages.plotting import render_figure

        image = base64.b64encode(render_figure(self.figure(), "png")).decode("ascii")
        url = f"data:image/png;base64,{image}"
        return render_template("redundancy/reporting/redundancy_summary.html.j2", image=url, **self._page())

    def _page(self) -> dict[str, Any]:
        crops = comparisons(self._outcome.final)
        return {"summary": self.summary, "comparisons": crops, "heading": self._heading, "findings": self.findings}

    def figure(self) -> "Figure":
        """Return the matplotlib figure: quality against cost, and panels on frames, parts, units and precision."""
        from oasis.redundancy.reporting.figure import describe_original, draw

        analysis = self._analysis
        name = analysis.record["model"] + ("" if analysis.record["trained"] else " (random weights)")
        title = f"Redundancy of {name}\n{describe_original(analysis.reducer.network, self.variants)}"
        return draw(
            self.variants,
            self.importance,
            self.costs,
            self.tolerance,
            title.strip(),
            self._reduced_row,
            clips=self.clips,
            profile=self._profile,
            loss_by_frame=self.loss_by_frame[self.loss_by_frame["group"] == HELD_OUT],
        )

    def reduce(
        self, max_psnr_drop: float | None = None, *, min_psnr: float | None = None, finetune: int | None = None
    ) -> nn.Module:
        """Return the reduced model as a plain, trainable module with float weights.

        It is the fastest verified combination of pruning and 16-bit autocast; int8 exists only in the ONNX graphs of
        `export` and of the reduced folder. If a module was analysed, the result is called like that module. Otherwise
        it maps `(1, 3, t, h, w)` RGB in [-1, 1] to the same at a larger size. It never has the original's exact
        redundancy. If there is none and nothing saves measured time, it is a copy of the original, with a warning.

        Args:
            max_psnr_drop: Largest loss of PSNR-Y against the ground truth, in dB. Defaults to the report's.
            min_psnr: Smallest PSNR-Y against the original's output, if there is no ground truth.
            finetune: Steps of distillation on the calibration clips.
        """
        best, reducer = self._best(max_psnr_drop, min_psnr, finetune, as_module=True), self._analysis.reducer
        if (best is None or not best.variant.steps) and not reducer.network.is_simplified:
            warnings.warn(
                "no pruning within the tolerance is measurably faster, so this is a copy of the original; allow a "
                "larger loss, pass finetune=300, or use `export` for int8",
                stacklevel=2,
            )
        with torch.inference_mode(False):
            model = reducer.network.copy() if best is None else reducer.build(best.variant, best.finetune)
        model = model.get_submodule("network") if self._unwrap and capabilities_of(model).is_user_code else model
        for name, weight in model.named_parameters():
            weight.requires_grad_(weight.is_floating_point() and name not in self._frozen)
        return model

    def export(
        self,
        path: str | Path,
        max_psnr_drop: float | None = None,
        *,
        quantized: bool = True,
        clip_size: tuple[int, int, int] | None = None,
    ) -> Path:
        """Write the reduced model as one ONNX file, which needs neither OASIS nor PyTorch.

        Its input `input` is float32 RGB in 0..1 of shape `(1, 3, h, w)`, at any height and width. A sliding-window
        network takes its frames stacked as channels, oldest first.

        Args:
            path: The file to write. It must not exist, unless OASIS exported it.
            max_psnr_drop: Largest loss of PSNR-Y against the ground truth, in dB. Defaults to the report's.
            quantized: Keep the int8 layers, which are for OpenVINO on a CPU. Pass False for a GPU runtime.
            clip_size: Frames, height and width, for a network that does not export at any size, such as a recurrent
                one. The file then takes exactly `(1, t, 3, h, w)`. It is compared with the module on one clip, but its
                quality is not verified, and short clips cost quality.

        Returns:
            The file.

        Raises:
            UserError: If the network cannot be exported, or if another file would be overwritten.
        """
        path, reducer = Path(path).expanduser(), self._analysis.reducer
        exporting.check_destination(path)
        plan, best = reducer.timer.export_plan, self._best(max_psnr_drop, None, None)
        if clip_size is not None:
            content = self._export_clip(best, clip_size, quantized=quantized)
        elif best is not None and MODEL_FILE in best.folder.hashes:
            content = (best.folder.checked_path() / (MODEL_FILE if quantized else FLOAT_FILE)).read_bytes()
        else:
            reason = plan.reason or (best and best.folder.no_graph) or "its graph failed verification"
            raise UserError(
                f"{self._analysis.record['model']} does not export at every size ({reason}); use its reduced folder, "
                "or pass clip_size=(frames, height, width) for a file of that one size"
            )
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_bytes(path, content)
        return path

    def _export_clip(self, best: Candidate | None, size: tuple[int, int, int], *, quantized: bool) -> bytes:
        reducer = self._analysis.reducer
        if len(size) != 3 or min(size) < 1:
            raise UserError(f"clip_size is {size}; pass three positive integers (frames, height, width)")
        variant, finetune = (best.variant, best.finetune) if best else (UNCHANGED.variant, 0)
        steps = [step for step in variant.steps if step.axis != "precision" or (quantized and is_static_int8(step))]
        try:
            return checked_clip_graph(
                reducer.network, reducer.build(replace(variant, steps=tuple(steps)), finetune), size
            )
        except ExportError as error:
            raise UserError(
                f"{self._analysis.record['model']} cannot be exported ({error}); use its reduced folder"
            ) from error

    def _best(
        self, max_drop: float | None, min_psnr: float | None, finetune: int | None, *, as_module: bool = False
    ) -> Candidate | None:
        overrides = {"max_drop": max_drop, "min_psnr": min_psnr}
        tolerance = replace(self.tolerance, **{name: value for name, value in overrides.items() if value is not None})
        best, finetune = self._outcome.reduction.best, self._finetune if finetune is None else finetune
        WHOLE.check(finetune=finetune)
        has_int8 = best is not None and best.variant.has_int8
        if (tolerance, finetune) == (self.tolerance, self._finetune) and not (as_module and has_int8):
            return best
        with torch.inference_mode(False), exact_float32():
            reduction = self._analysis.reducer.search(tolerance, finetune, as_module=as_module)
        for problem in (*reduction.problems, *describe_noise(self._analysis.reducer.timer.unclear)):
            warnings.warn(problem, stacklevel=3)
        return reduction.best

    def save(self, path: str | Path) -> Path:
        """Write the figure (.pdf, .png or .svg), the variants (.csv), or a folder with everything.

        Returns:
            The file, or the folder's page.

        Raises:
            UserError: If the suffix is unknown, or if the folder holds files that no analysis wrote.
        """
        from oasis.core.pages.plotting import save_figure

        path = Path(path).expanduser()
        kind = path.suffix.lower().removeprefix(".")
        if kind in ("pdf", "png", "svg"):
            return save_figure(self.figure(), path)
        if kind == "csv":
            path.parent.mkdir(parents=True, exist_ok=True)
            files.write_csv(path, self.variants)
            return path
        if kind.isalpha() and not path.is_dir():
            raise UserError(f"cannot save {path}; use .pdf, .png, .svg, .csv, or the name of a folder")
        check_folder(path)
        with keeping_edits(path, ALL), files.replacing_folder(path) as folder:
            self.write(folder, destination=path)
            if (path / REDUCED).exists() and _file_hashes(path / REDUCED) != _file_hashes(folder / REDUCED):
                backup = (path / REDUCED).replace(files.first_unused_path(path))
                logger.info(f"the reduced model of an earlier run is now in {backup}")
        return path / "index.html"

    def write(self, folder: Path, links: Mapping[str, str] | None = None, destination: Path | None = None) -> None:
        """Write all files into an empty folder, which may then be moved to `destination`.

        `links` are the titles of further pages, by relative path.
        """
        from oasis.core.pages.html import render_template
        from oasis.core.pages.plotting import save_figure

        reducer, best, row = self._analysis.reducer, self._outcome.final, self._reduced_row
        self._folder = (destination or folder) / REDUCED
        tables = {"redundancy": self.variants, "importance": self.importance, "costs": self.costs, "clips": self.clips}
        tables |= {"verification": self.loss_by_frame} | ({"temporal": self.temporal_profile} if self._profile else {})
        for name, table in tables.items():
            files.write_csv(folder / f"{name}.csv", table)
        measured = _json_value({**row, **measurements(self._outcome, reducer.timer)}) if best and row else None
        record = {"format": FORMAT, **self._analysis.record, "tolerance": asdict(self.tolerance)}
        record |= {
            "finetune": self._finetune,
            "summary": self.summary,
            "findings": self.findings,
            "lossless": reducer.timer.baseline,
        }
        record |= {"reach": {axis: plan.reach for axis, plan in self._analysis.plans.items()}, REDUCED: measured}
        files.write_text(folder / RECORD, json.dumps(record, indent=1, allow_nan=False) + "\n")
        if best is not None and best.folder.hashes:
            copy_folder(best.folder.checked_path(), folder / REDUCED)
            if (file := self._outcome.tensorrt) and file.path:
                files.write_bytes(folder / REDUCED / tensorrt.FILE, file.checked_bytes())
            if self._analysis.loaded.spec is not None:
                recipe.update_recipe(folder / REDUCED, measured=measured or {})
        with errors_as_warnings("redundancy.png"):
            figure = self.figure()
            for kind in ("png", "pdf"):
                save_figure(figure, folder / f"redundancy.{kind}")
        graphs = [f"{REDUCED}/{path.name}" for path in sorted((folder / REDUCED).glob("*.onnx"))]
        page = render_template(
            "redundancy/reporting/redundancy.html.j2",
            image="redundancy.png",
            record=record,
            rows=self.variants.astype(object).where(self.variants.notna(), None).to_dict("records"),
            has_reduced=(folder / REDUCED).exists(),
            files=["redundancy.pdf", *(f"{name}.csv" for name in tables), RECORD, *graphs],
            links=links or {},
            **self._page(),
        )
        files.write_text(folder / "index.html", page)


def check_folder(folder: Path) -> None:
    """Raise UserError unless a folder is new, empty, or from an earlier analysis."""
    files.check_file_or_folder(folder, folder=True)
    if files.visible_names(folder) - {"work"} and not (folder / RECORD).is_file():
        raise UserError(f"{folder} holds files that are not from a redundancy analysis; name a new or empty folder")


def _file_hashes(folder: Path) -> dict[str, str]:
    return {path.name: files.sha256(path) if path.is_file() else "" for path in folder.glob("*")}


def _json_value(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _json_value(item) for name, item in value.items()}
    return None if isinstance(value, float) and not math.isfinite(value) else value
