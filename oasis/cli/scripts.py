"""`oasis flops` and `oasis profile` for scripts: a command after `--`, or a recipe or command as --model."""

import argparse
import contextlib
import functools
import re
import shlex
import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.benchmark.methods.script_spec import ScriptSpec, is_script, split_assignments
from oasis.cli.cost_files import CostFiles, short_name
from oasis.cli.models import model_options
from oasis.cli.options import reject_other_options
from oasis.cli.values import parse_sizes
from oasis.core import files
from oasis.core.files.manifest import check_result_folder
from oasis.core.progress import logger
from oasis.core.runs.default_folders import default_folder
from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.devices import load_gpus
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.table import is_profile_file
from oasis.routing import RoutingTable
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from torch import Tensor

    from oasis.benchmark.methods.script_program import ScriptOnClip
    from oasis.cli.typed_command import TypedCommand
    from oasis.data.clips import ClipSelection
    from oasis.heads.profile.comparison import Sample
    from oasis.profiling.scripts.jobs import Job
    from oasis.profiling.scripts.programs import Program

MODEL_HELP = "a recipe such as dove, or a command with placeholders, as in `oasis bench`"
OPTIONS = """
    [for scripts: a command after --, or a recipe or command as --model]
    --clone FOLDER      the code in which the --model runs
    --python PROGRAM    the Python of its environment
"""
COUNTING_OPTIONS = """
    --exclude PART...   leave this part or module out of all figures, by its name or class; repeat it for several
    --include PART...   count this part although it was taken for a metric, for loading or for a warm-up
    --writable PLACE...  let the script write into this folder, where OASIS would protect your files from it
"""
_OF_MODEL = ("--model", "--clone", "--python", "--weights", "--frame-multiple", "--size-multiple", "--data")
_FLOPS = (
    *("--per-layer", "--csv", "--time", "--rounds", "--plot", "--trace", "--device", "--routing"),
    *("--exclude", "--include", "--formulas", "--details", "--save-trace"),
)
_PROFILE = (
    *("--out", "--patterns", "--rule", "--statistic", "--summaries", "--explorer-detail", "--queries", "--device"),
    *("--part", "--data"),
)
_ONLY_FOR_SCRIPTS = ("clone", "python", "part", "exclude", "include", "writable")


Profiled = tuple[RoutingTable, Path, str]
"""A profile's routing, its folder, and the next command, with the paths and secrets that the folder leaves out."""


def with_best_routing(words: Sequence[str], folder: Path, *, has_summaries: bool) -> str:
    """Return the command that is `words`, followed by the path of a profile's best routing."""
    from oasis.heads.profile.answer import FILES, ROUTED, SUMMARIES

    return shlex.join([*words, str(folder / FILES[SUMMARIES if has_summaries else ROUTED])])


def is_requested(args: argparse.Namespace) -> bool:
    """Return whether the arguments name a script. Raises UserError if they only have options for one."""
    if getattr(args, "script", None) is not None or is_script(args.model):
        return True
    names = _ONLY_FOR_SCRIPTS + (("frames",) if hasattr(args, "plot") else ())
    if option := next((name for name in names if getattr(args, name, None)), None):
        raise UserError(f"--{option} applies to scripts, not to the model {args.model}; leave it out")
    return False


def _check_options(args: argparse.Namespace, always: Collection[str], with_model: Collection[str]) -> None:
    """Raise UserError for an option that would have no effect. Options may be abbreviated."""
    allowed = [*always, *((*_OF_MODEL, *with_model) if args.script is None else ())]
    kind = "a script" if args.script is None else "a command after --, which runs as it is"
    reject_other_options(args, allowed, f"{kind}; leave it out")
    if args.device == "cuda":
        choose_device(args.device)


def count_script(args: argparse.Namespace) -> None:
    """Run `oasis flops` on a script."""
    from oasis.profiling.scripts.cost_table import measure_cost

    job, gpus = counting_job(args, _FLOPS)
    if args.csv:
        files.check_overwrite([args.csv], may_replace=is_profile_file)
    with program_to_count(args) as program:
        outputs = CostFiles(args, program.title)
        cost = measure_cost(program, job, time=args.time, rounds=args.rounds or 1, trace=bool(args.trace), gpus=gpus)
    print(cost.table(per_layer=args.per_layer, is_brief=not args.details))
    outputs.write(cost.costs, cost.kinds.trace, cost.recorded)
    if args.csv:
        cost.save(args.csv)
        logger.info(f"wrote {args.csv}")


def counting_job(args: argparse.Namespace, options: Collection[str]) -> tuple["Job", list[Gpu]]:
    """Return the job that records a script, and the GPUs of --gpu. Raises UserError for any but the given options."""
    if args.gpu and args.script is not None:
        raise UserError(
            "with --gpu, a command after -- would write meaningless frames over its outputs; pass it with "
            "placeholders, as in --model 'python infer.py {input} {output}'"
        )
    _check_options(args, (*options, "--writable", "--frames"), ["--size", "--gpu"])
    protects_files = _needs_protection(args)
    if args.writable and not (args.gpu or protects_files):
        raise UserError(f"--writable {args.writable[0]} has no effect, because this script may write anywhere")
    if missing := next((folder for folder in args.writable if not folder.is_dir()), None):
        raise UserError(f"--writable {missing} is no folder; create it, or pass an existing one")
    from oasis.profiling.scripts.jobs import Job

    gpus = load_gpus(args.gpu) if args.gpu else []
    routing = getattr(args, "routing", None)
    job = Job(
        on_cpu=args.device == "cpu",
        routing=RoutingTable.load(routing) if isinstance(routing, Path) else None,
        parts=PartChoice(args.exclude, args.include),
        formulas=getattr(args, "formulas", None),
        gpu=gpus[0] if gpus else None,
        protects_files=protects_files,
        writable=[folder.absolute() for folder in args.writable],
    )
    return job, gpus


def _needs_protection(args: argparse.Namespace) -> bool:
    """Return whether a script could write other results than its own over the user's: routed ones, or those of noise.

    Raises:
        UserError: If a command after `--` is to be routed, and names a clip.
    """
    if args.script is None:
        return "{output}" not in args.model and re.search(r"\{input\w*\}", args.model) is not None
    if not isinstance(getattr(args, "routing", None), Path):
        return False
    if _typed_command(args).input:
        raise UserError(
            "with --routing, a command after -- would write routed frames over its outputs; pass it with "
            "placeholders, as in --model 'python infer.py {input} {output}' --data CLIP"
        )
    return True


@contextlib.contextmanager
def program_to_count(args: argparse.Namespace) -> Iterator["Program"]:
    """Yield the script on the clip that the arguments name."""
    with _programs(args, clip_to_count(args), needs_output=False) as (program,):
        if program.length and args.frames:
            raise UserError("--frames does not apply to a script that gets its clip from OASIS; use --size or --data")
        program.length = program.length or args.frames or (args.script and _frames_of_command(args)) or None
        yield program


def _frames_of_command(args: argparse.Namespace) -> int | None:
    """Return the length of the first clip among the arguments of a command."""
    from oasis.data.video.source import frame_arrays

    with contextlib.suppress(ValueError, OSError):
        if clip := _typed_command(args).clip:
            length = sum(1 for _ in frame_arrays(clip))
            logger.info(f"costs per frame are for the {length} frames of {clip}; --frames changes that")
            return length
    return None


def clip_to_count(args: argparse.Namespace) -> Iterator[tuple[str, "Tensor"]]:
    """Yield the name and the 8-bit frames of the first clip of --data, or else of noise of --size."""
    import torch

    from oasis.data import clips

    if args.data and "--size" in args.typed_options:
        raise UserError("--data and --size contradict each other; pass one of them")
    if args.data:
        clip = next(clips.load_clips(args.data))
        yield clip.name, clip.lq
        return
    frames, height, width = parse_sizes("--size", args.size, 3)
    generator = torch.Generator().manual_seed(0)
    yield "noise", torch.randint(0, 256, (frames, 3, height, width), dtype=torch.uint8, generator=generator)


def profile_script(args: argparse.Namespace) -> Profiled:
    """Run `oasis profile` on a script."""
    _check_options(args, _PROFILE, ["--frames", "--crop", "--rounds"])
    from oasis.heads.scripts import profile
    from oasis.routing.heads import PATTERNS

    rounds = 1 if args.rounds is None else args.rounds
    if args.script is not None:  # a run with a routing would overwrite the outputs of a command without placeholders
        rounds = 0
    request = profile.ScriptProfileRequest(
        patterns=args.patterns or PATTERNS,
        rule=args.rule,
        statistic=args.statistic,
        queries=args.queries,
        explorer_detail=args.explorer_detail,
        summaries=args.summaries,
        part=args.part,
        on_cpu=args.device == "cpu",
        rounds=rounds,
        command=args.command,
        bench=_bench_command(args),
    )
    with _programs(args, _clips_to_profile(args, request.thumbnails)) as programs, contextlib.ExitStack() as cleanup:
        inputs = args.script or [args.model, args.data]
        out = args.out or default_folder(f"profile-{short_name(programs[0].title)}", inputs)
        check_result_folder(out, "profile")
        if args.script is None:
            table = profile.profile_script(programs, request, out, functools.partial(_held_out, args, cleanup))
            return table, out, with_best_routing(request.bench, out, has_summaries=args.summaries)
        typed = _typed_command(args)
        programs[0].clip, programs[0].frames = typed.clip_names, typed.clip
        request.thumbnails.update(typed.thumbnails())
        comparing = functools.partial(_comparing_command, args, typed)
        table = profile.profile_script(programs, request, out, comparing_command=comparing)
        return table, out, comparing()


def _selection(args: argparse.Namespace) -> "ClipSelection":
    from oasis.data import clips

    return clips.ClipSelection(frames=args.frames, crop=parse_sizes("--crop", args.crop or "48x80", 2))


def _clips_to_profile(args: argparse.Namespace, thumbnails: dict[str, str]) -> Iterator[tuple[str, "Tensor"]]:
    from oasis.data import clips

    for clip in clips.load_clips(args.data, frames=args.frames):
        thumbnails[clip.name] = clip.thumbnail
        yield clip.name, clips.crop_centre(clip.lq, _selection(args), 1)


def _held_out(args: argparse.Namespace, cleanup: contextlib.ExitStack) -> tuple["Program", "Sample"]:
    from oasis.data import clips
    from oasis.heads.profile.comparison import find_sample

    first = clips.crop_clip(next(clips.load_clips(args.data, frames=args.frames)), _selection(args), False, False)
    sample = find_sample(args.data, _selection(args), first, clean=False)
    (program,) = cleanup.enter_context(_programs(args, [(sample.description, sample.frames)]))
    return program, sample


def _typed_command(args: argparse.Namespace) -> "TypedCommand":
    from oasis.cli.typed_command import TypedCommand

    return TypedCommand(args.script, Path(args.data) if "--data" in args.typed_options else None)


def _comparing_command(args: argparse.Namespace, typed: "TypedCommand") -> str:
    """Return the command that profiles the same script with placeholders, and so may run it with routings."""
    options = {"data": typed.input, "device": args.device, "part": args.part, "rule": args.rule}
    options["patterns"] = args.patterns and ",".join(args.patterns)
    options["statistic"] = args.statistic if "--statistic" in args.typed_options else None
    words = [word for name, value in options.items() if value for word in (f"--{name}", str(value))]
    if args.summaries:
        words.append("--summaries")
    return shlex.join(["oasis", "profile", "--model", typed.with_placeholders(), *words])


def _bench_command(args: argparse.Namespace) -> tuple[str, ...]:
    """Return the command that scores a --model dense and routed, up to the path of the routing."""
    if args.script is not None:
        return ()
    given = {"clone": args.clone, "python": args.python, **model_options(args)}
    options = [word for name, value in given.items() if value for word in (f"--{name.replace('_', '-')}", str(value))]
    device = ["--device", args.device] if args.device else []
    return ("oasis", "bench", *device, "--method", args.model, *options, "--routing", "none", "--routing")


@contextlib.contextmanager
def _programs(
    args: argparse.Namespace, clips: Iterable[tuple[str, "Tensor"]], needs_output: bool = True
) -> Iterator[Sequence["Program"]]:
    """Yield the command after `--`, or else the --model on each of the `clips`, which are read only then."""
    from oasis.profiling.scripts.programs import CommandLine

    if args.script is not None:
        assignments, words = split_assignments(args.script)
        yield [CommandLine(words, dict(assignment.split("=", 1) for assignment in assignments))]
        return
    with tempfile.TemporaryDirectory(prefix="oasis-clips-") as folder:
        yield list(_on_clips(args, clips, Path(folder), needs_output))


def _on_clips(
    args: argparse.Namespace, clips: Iterable[tuple[str, "Tensor"]], folder: Path, needs_output: bool
) -> Iterator["ScriptOnClip"]:
    from oasis.benchmark.methods.script_process import Script
    from oasis.benchmark.methods.script_program import ScriptOnClip
    from oasis.data.video.target import write_clip
    from oasis.data.video.timestamps import FPS

    spec = ScriptSpec.from_options(args.model, clone=args.clone, python=args.python, **model_options(args))
    script = Script(spec, needs_output)
    for number, (name, frames) in enumerate(clips):
        write_clip(path := folder / str(number), frames, FPS)
        program = ScriptOnClip(script, name, path)
        program.keep_padded_frames(folder / f"{number}-padded")
        size = "x".join(map(str, program.padded[:3]))
        if program.has_input:
            logger.info(f"input {name}: {size} (frames x height x width), padding included")
        elif args.data or ("--size" in args.typed_options and not script.values(program.padded)):
            raise UserError("--size and --data have no effect on a command without {input}; add it, or leave them out")
        yield program
