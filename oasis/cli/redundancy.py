"""The command `oasis redundancy`."""

import argparse
import warnings
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli import memory, scripts, traces
from oasis.cli.flops import parse_model
from oasis.cli.models import MODEL_HELP, add_model_options, model_spec
from oasis.cli.options import (
    DEVICE_OPTION,
    DIFFUSERS_OPTIONS,
    ENGINE_OPTION,
    clip_selection,
    dataclass_from_arguments,
    diffusers_options,
    given_diffusers_options,
    model_name,
)
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import parse_sizes
from oasis.core.files import locked_folder
from oasis.core.files.manifest import check_result_folder
from oasis.core.options import WHOLE
from oasis.core.runs.default_folders import default_folder
from oasis.core.runs.limits import available_cpus
from oasis.core.runs.result_folders import replacing_results
from oasis.errors import UserError
from oasis.redundancy.options import AXES, Options, Tolerance, TooSmall, Workload
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.heads.studies.report import StudyRequest
    from oasis.networks.loader import LoadedModel

MAX_DEFAULT_WORKERS = 4
"""Each worker loads its own copy of the model, so more of them gain little."""


def add(commands: Commands) -> None:
    """Add the subcommand."""
    parser = add_command(commands, _redundancy)
    parser.add_argument("--model", default="tiny", type=parse_model, help=MODEL_HELP)
    parser.add_usage(f"""
        --data CLIPS       LQ clips: a video, a folder of frames, or a folder of clips (default: the built-in clips)
        --gt PATH          their ground truth, with the same names; given alone, it is downscaled to make the LQ clips
        --axes NAMES       comma-separated: precision, channels, blocks, heads, frames, regions (default: all)
        --out OUT          folder for the results; an interrupted run resumes (default: runs/redundancy-MODEL)
        [tolerance and reduced model]
        --max-drop NUMBER=0.1    tolerated loss of PSNR-Y against the ground truth, in dB
        --max-lpips NUMBER=0.01  tolerated increase of LPIPS, if its weights are installed
        --max-distance NUMBER=2  without ground truth: tolerated LPIPS to the original's output, in units of the
                           original's distance to itself for flipped input
        --min-psnr NUMBER        require this PSNR-Y against the original's output instead (without LPIPS weights: 45)
        --max-flicker NUMBER=0.1  tolerated relative increase of flicker
        --runtime openvino|torch  what the reduced model runs in; int8 needs OpenVINO (default: openvino on a CPU)
        --size HxW         LQ frame size at which models are timed (default: that of the first held-out clip)
        --budget NUMBER=300      seconds that the original may take for the clips that verify the reduced model
        --finetune INT=0         steps of distillation, which lets the reduced model lose more units
        [clips]
        --calibration CLIPS  clean clips on which units are ranked and refitted (default: every second clip or
                           scene; with ground truth, the built-in training clips if there are fewer than six)
        --clips N=6        use at most N calibration clips and N held-out clips
        --frames N         use the first N frames of each clip (default: 5 to 9, chosen from the temporal sensitivity)
        --crop HxW         central crop in LQ pixels (default: 48x48, or 64x64 for single-image models)
        --degradation bicubic|standard  how clean clips are downscaled; standard adds blur, noise and compression
                           (default: bicubic, or standard for OASIS models)
        [advanced]
        --modules GLOBS=*  change only modules whose names match, such as 'vae' or '*.conv1'; comma-separated
        --pattern NAME     local pattern for attention heads (default: window-1x1 inside windows, frame for video
                           attention, otherwise window-8x8)
        --seeds N=1        number of random controls
        --seed INT=0       seed of all random choices
        --workers N={min(available_cpus(), MAX_DEFAULT_WORKERS)}      processes that execute variants
        {ENGINE_OPTION}
        {DEVICE_OPTION}
        {DIFFUSERS_OPTIONS}
    """)
    add_model_options(parser)


def _redundancy(args: argparse.Namespace) -> None:
    """Find what a network does not need, and save a faster one.

    It ranks the layers, channels, blocks and attention heads all at once, by their gradients. Variants with less
    precision, fewer units, less temporal context or skipped regions are then scored on held-out clips, beside random
    controls, and timed on whole frames. The fastest combination is saved to OUT/reduced, as ONNX where the network
    exports, and is verified from there on whole frames.

    Dense OASIS models and diffusers pipelines also get pages on similar heads and layers, repeated tokens, the prompt
    and the timestep, unless --axes is given. A diffusers pipeline gets only these pages by default.
    """
    if traces.is_requested(args) or scripts.is_requested(args):
        raise UserError(f"--model {args.model} is no network that can be changed; pass it to `oasis memory`")
    from oasis.networks.loading.sources import kind_of

    WHOLE.check(finetune=args.finetune)
    kind = kind_of(model_spec(args).source)
    args.device = choose_device(args.device or ("cpu" if args.runtime == "openvino" else None))
    if kind != "diffusers" or args.axes:
        if given_diffusers_options(args):
            raise UserError(
                "--timestep, --clean, --enlarge, --prompt-embeds, --dtype and --variant apply only to --model "
                "diffusers:PATH without --axes; leave them out"
            )
        try:
            return _analyze(args)
        except TooSmall as error:
            if kind != "oasis" or args.axes:
                raise
            warnings.warn(f"the six axes were skipped: {error}", stacklevel=1)
    from oasis.heads.studies.similarity import measure as sections

    print(sections.run(_study_request(args), _result_folder(args)))
    return None


def _analyze(args: argparse.Namespace) -> None:
    import torch

    from oasis.networks import loader
    from oasis.redundancy.analysis import Data, run_analysis
    from oasis.redundancy.outcome import reduce_within
    from oasis.redundancy.result import RedundancyReport

    tolerance = dataclass_from_arguments(Tolerance, args)
    workload = Workload(size=parse_sizes("--size", args.size, 2) if args.size else None, budget=args.budget)
    crop = parse_sizes("--crop", args.crop, 2) if args.crop else None
    options = dataclass_from_arguments(Options, args, axes=args.axes or AXES, crop=crop, max_clips=args.clips)
    loaded = loader.load_observed(model_spec(args), device=args.device)
    loaded.log_assumed()
    out = _result_folder(args)
    with locked_folder(out / "work"), torch.no_grad():
        data = Data(args.data, args.gt, args.calibration)
        analysis = run_analysis(
            loaded, data, options, out / "work", workload=workload, workers=args.workers, engine=args.engine
        )
        outcome = reduce_within(analysis, tolerance, args.finetune)
        report = RedundancyReport(analysis, tolerance, args.finetune, outcome=outcome)
        with replacing_results(out, "redundancy") as folder:
            on_memory = memory.write_section(loaded, analysis.reducer.timer.baseline["size"], folder)
            links = {memory.PAGE: "redundant memory"} if (folder / memory.PAGE).exists() else {}
            links |= _sections(args, folder) if not args.axes and _is_dense_oasis(loaded) else {}
            report.write(folder, links, out)
    print(report)
    print(f"  {'memory':10s} {on_memory}")
    if (out / "reduced").is_dir():
        print(f"Reduced model: {out / 'reduced'}")
    print(out / "index.html")


def _sections(args: argparse.Namespace, folder: Path) -> dict[str, str]:
    """Write the further pages of an OASIS model; if they do not apply, the analysis is still reported."""
    from oasis.heads.studies.similarity.measure import write_sections

    try:
        return write_sections(_study_request(args), folder)
    except UserError as error:
        warnings.warn(f"the pages on similar heads, layers and tokens were skipped: {error}", stacklevel=1)
        return {}


def _result_folder(args: argparse.Namespace) -> Path:
    inputs = [args.model, *(path for path in (args.data, args.gt) if path not in (None, "builtin-train"))]
    out = args.out or default_folder(f"redundancy-{model_name(args.model)}", inputs)
    if Path(args.model).resolve().is_relative_to(out.resolve() / "reduced"):
        raise UserError(f"--out {out} would replace the model {args.model}; name another folder")
    return check_result_folder(out, "redundancy")


def _is_dense_oasis(loaded: "LoadedModel") -> bool:
    from oasis.model.oasis import Oasis

    model = loaded.model
    return isinstance(model, Oasis) and {head.kind for layer in model.dit.patterns for head in layer} == {"global"}


def _study_request(args: argparse.Namespace) -> "StudyRequest":
    from oasis.heads.studies.report import StudyRequest

    data, diffusers = args.data or StudyRequest.data, diffusers_options(args)
    return dataclass_from_arguments(StudyRequest, args, data=data, cut=clip_selection(args), diffusers=diffusers)
