"""`oasis.analyze`: the redundancy analysis as one call."""

import shutil
import tempfile
import weakref
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import nn

from oasis.core.options import COUNT, DEVICE, ENGINE, PATH, WHOLE
from oasis.core.runs.dist import Engine
from oasis.networks import loader
from oasis.networks.state import copy_module
from oasis.redundancy.analysis import Data, run_analysis
from oasis.redundancy.inputs.samples import Clips
from oasis.redundancy.options import AXES, Options, Tolerance, Workload
from oasis.redundancy.result import RedundancyReport, check_folder
from oasis.score.devices import choose_device


def analyze(
    model: loader.Model,
    clips: Clips | None = None,
    *,
    gt: Clips | None = None,
    calibration: Clips | None = None,
    axes: Sequence[str] | str = AXES,
    max_drop: float = Tolerance.max_drop,
    max_lpips: float = Tolerance.max_lpips,
    max_distance: float = Tolerance.max_distance,
    min_psnr: float | None = None,
    max_flicker: float = Tolerance.max_flicker,
    finetune: int = 0,
    runtime: str | None = None,
    size: tuple[int, int] | None = None,
    budget: float = Workload.budget,
    max_clips: int = Options.max_clips,
    frames: int | None = None,
    crop: tuple[int, int] | None = None,
    degradation: str | None = None,
    modules: str = "*",
    pattern: str | None = None,
    seeds: int = Options.seeds,
    seed: int = 0,
    out: str | Path | None = None,
    device: str | None = None,
    workers: int = 1,
    engine: Engine = "local",
    **model_options: Any,
) -> RedundancyReport:
    """Find where a super-resolution network is redundant, as `oasis redundancy` does.

    Units are ranked on calibration clips. Variants without the least important ones are then scored on held-out clips,
    beside random controls, and timed in the runtime. The fastest combination is verified on whole frames. The model
    itself is never changed.

    Args:
        model: A module, a callable, or anything that `--model` takes.
        clips: LQ clips: a path, a tensor `(t, 3, h, w)` in 0..1 or uint8, or a list or dictionary of these. Without
            `clips` and `gt`, the built-in clips are used.
        gt: Their ground truth. If it is given alone, it is downscaled to make the LQ clips.
        calibration: Clean clips on which units are ranked and refitted. By default every second clip or scene; with
            ground truth, the built-in training clips if there are fewer than six.
        axes: Any of "precision", "channels", "blocks", "heads", "frames" and "regions".
        max_drop: Tolerated loss of PSNR-Y against the ground truth, in dB.
        max_lpips: Tolerated increase of LPIPS, if its weights are installed.
        max_distance: Without ground truth, the tolerated LPIPS to the original's output, in units of the original's
            distance to itself for flipped input. Limits on blur, colour and the worst tile grow with it.
        min_psnr: Require this PSNR-Y against the original's output instead. Without the LPIPS weights, 45 dB.
        max_flicker: Tolerated relative increase of flicker in the reduced model.
        finetune: Steps of distillation for the reduced model.
        runtime: "openvino" (the default on a CPU, and needed for int8) or "torch".
        size: Height and width of the LQ frames that are timed. Defaults to those of the first held-out clip.
        budget: Seconds that the original may take for the clips that verify the reduced model.
        max_clips: Use at most this many calibration clips, and as many held-out clips.
        frames: Use the first frames of each clip. By default the temporal sensitivity chooses 5 to 9.
        crop: Height and width of the central crop, in LQ pixels. Defaults to 48x48, less for more than 5 frames, and
            64x64 for single-image models.
        degradation: How clean clips are downscaled: "bicubic", or "standard" with blur, noise and compression (the
            default for OASIS models).
        modules: Change only modules that match these comma-separated glob patterns, such as "decoder".
        pattern: The local pattern for attention heads, such as "window-4x4".
        seeds: Number of random controls.
        seed: Seed of all random choices.
        out: A folder for the tables, the figure, the page and the reduced model. An interrupted run resumes there.
            A model that is an object in memory neither resumes nor gets a reduced folder; use `reduce` instead.
        device: "cpu" or "cuda"; defaults to CUDA if it is available.
        workers: Processes that execute variants of a model that is given by name or path.
        engine: "local", or "ray" for a Ray cluster.
        **model_options: `weights`, and the calling convention, such as `layout="btchw"` or `value_range="-1..1"`.

    Returns:
        A report that prints as a table. Its `save` writes the figure, `export` the ONNX file, and `reduce` returns the
        reduced module.

    Raises:
        UserError: If the model, the clips or an option cannot be used.

    Example:
        >>> report = oasis.analyze(net, gt="Vid4/GT")  # doctest: +SKIP
        >>> report.save("redundancy.pdf")  # doctest: +SKIP
        >>> report.export("fast.onnx")  # doctest: +SKIP
        >>> fast = report.reduce(max_psnr_drop=0.1)  # doctest: +SKIP
    """
    WHOLE.checked("finetune", finetune)
    COUNT.checked("workers", workers)
    ENGINE.check(engine=engine)
    DEVICE.check(device=device)
    tolerance = Tolerance(
        max_drop=max_drop, max_lpips=max_lpips, min_psnr=min_psnr, max_flicker=max_flicker, max_distance=max_distance
    )
    workload = Workload(size=size, budget=budget)
    options = Options(
        axes=axes,  # type: ignore[arg-type]
        modules=modules,
        pattern=pattern,
        max_clips=max_clips,
        frames=frames,
        crop=crop,
        degradation=degradation,
        seeds=seeds,
        seed=seed,
        device=device or choose_device("cpu" if runtime == "openvino" else None),
        runtime=runtime,
    )
    folder = None if out is None else PATH.checked("out", out).expanduser()
    if folder is not None:
        check_folder(folder)
    with torch.inference_mode(False):
        loaded = loader.load_observed(model, device=options.device, **model_options)
        if isinstance(model, loader.LoadedModel):  # the analysis folds layers in place
            loaded = replace(loaded, model=copy_module(loaded.model))
        if model_options.get("routing") is not None:  # its name alone no longer loads this model
            loaded = replace(loaded, spec=None)
        loaded.log_assumed()
        # Nothing identifies the code of an object in memory, so its results are not reused.
        work = folder / "work" if folder and loaded.spec else Path(tempfile.mkdtemp(prefix="oasis-"))
        if not (folder and loaded.spec):
            weakref.finalize(loaded.model, shutil.rmtree, work, ignore_errors=True)
        data = Data(clips, gt, calibration)
        analysis = run_analysis(loaded, data, options, work, workload=workload, workers=workers, engine=engine)
        report = RedundancyReport(analysis, tolerance, finetune, module=model if isinstance(model, nn.Module) else None)
    if folder is not None:
        report.save(folder)
    return report
