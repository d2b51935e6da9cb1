"""The ``upscale`` and ``estimate`` commands."""

import argparse
import contextlib
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING, cast

from oasis.cli.failures import ClipBatch
from oasis.cli.models import add_model_options, model_options, model_spec
from oasis.cli.options import DEVICE_OPTION, NETWORK_BACKENDS, dataclass_from_arguments
from oasis.cli.parser import Commands, add_command
from oasis.cli.repair import report_bad_frames
from oasis.cli.values import PUBLISHED_NETWORKS, parse_sizes
from oasis.core.progress import logger
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.model.oasis import Oasis
    from oasis.networks.loaded import LoadedModel
    from oasis.networks.upscaler import Network
    from oasis.upscaling.job import Job
    from oasis.upscaling.processes import ProcessRank
    from oasis.upscaling.run import UpscaledClip

OASIS_DEFAULTS = {
    "routing": None,
    "decoder_tile": None,
    "decoder_overlap": None,
    "fp8": False,
    "graph": False,
    "backend": "folded",
    "parallel": "segments",
}
"""Defaults of options that only OASIS models accept."""
OPTIONS = f"""
    input IN                a video, an image, a folder of frames, or a folder of such clips
    output [IN|OUT...]      more inputs; the last path is the output if it does not exist yet or is a folder (default:
                            IN-x4.mp4, IN-x4.png or a folder IN-x4, beside each input), one of:
                            - NAME.mp4 (H.264), NAME.mkv (lossless), NAME.mov (ProRes), or a folder (PNG)
                            - NAME.png for one image
                            - for several clips a folder, which gets CLIP.mkv for each
    --overwrite             the last path is the output, and is replaced even if OASIS did not make it
    --model NETWORK         the model (default: the one used for existing outputs, otherwise the best available
                            one for real-world video), one of:
                            - bicubic, or a network from `oasis fetch NAME`: {", ".join(PUBLISHED_NETWORKS[1:])}
                            - tiny, tiny-routed, random-tiny, random-wan-1.3b[-fast], or the folder of an OASIS model
                            - your own code as file.py:Name or package.module:Name (see --weights)
                            - a weights file that spandrel supports, a reduced-model folder, or DOVE's folder
    --routing ROUTING       routing.json, which gives every attention head its pattern, or none for dense attention
                            (default: the routing that the model was trained with, if any)
    --scale INT             output scale: the model's scale or a divisor of it, such as 2 (default: the model's scale,
                            usually 4)
    --key-frames            run the network on key frames only, and make the other frames from them; faster, but not
                            verified (default: only for a reduced model that was verified with them)
    --no-key-frames         run the network on every frame
    --frames N              upscale only the first N frames
    --codec h264|h265|ffv1|prores  video codec (default: h264 in .mp4, ffv1 in .mkv, prores in .mov)
    --crf INT               quality of H.264 and H.265, from 0 (best) to 51 (default: 18)
    --lossless              store exactly what the network returned, or fail if the codec cannot
    --streams [WHICH]=all   other streams to keep: all, none, or stream numbers and kinds, such as 1,subtitle
    --no-streams            the same as --streams none
    --fps FPS               frame rate of a folder of images, such as 30000/1001; the images are then one clip (default:
                            25)
    [for experts]
    --tile TxHxW            tile size in frames, rows and columns of the input (default: 17x48x80, or without --model
                            on a CPU the cheapest; other networks take whole frames, BasicVSR and AnimeSR
                            whole clips, your own video model 33 frames)
    --decoder-tile HxW      tile size of the Wan decoder, in latents; small tiles need less memory
    --decoder-overlap INT   overlap of the decoder's tiles, in latents (default: 4)
    --cuts                  detect scene cuts, and never upscale frames of two scenes together (default: yes, unless the
                            network takes whole clips)
    --no-cuts               upscale all frames as one scene
    --no-restarts           never restart the state of a recurrent network, even if its output drifts
    --dtype DTYPE           precision of the network: float32, bfloat16 or float16 (default: float32, but bfloat16 for
                            OASIS models on CUDA); overlaps are always blended in float32
    --backend {"|".join(NETWORK_BACKENDS)}=folded  attention kernel; varlen and triton need CUDA and 16 bits
    {DEVICE_OPTION}
    [experimental: like --backend ordered, varlen and triton, not yet measured on a GPU]
    --fp8                   compute the transformer's linear layers in 8-bit floating point; needs CUDA and --dtype
                            bfloat16
    --graph                 replay every step as a CUDA graph; needs CUDA
"""


def add(commands: Commands) -> None:
    """Add the subcommands."""
    upscale = add_command(commands, _upscale)
    upscale.add_usage(OPTIONS)
    upscale.add_usage("""
        [for several processes, started by torchrun]
        --parallel segments|context=segments  how the work is split: by segments of a clip, with the same result as
                            one process, or by the tokens of every tile (context)
    """)
    add_model_options(upscale)
    estimate = add_command(commands, _estimate)
    estimate.add_usage(OPTIONS)
    add_model_options(estimate)
    estimate.hide("--overwrite", "--streams", "--no-streams", "--fps")


def _upscale(args: argparse.Namespace) -> int:
    """Upscale videos and images, keeping audio, subtitles, timing and colours.

    Run the same command again to resume after an interruption.
    """
    import torch

    from oasis.model import sequence_parallel
    from oasis.upscaling import precision
    from oasis.upscaling.processes import join_processes

    if args.graph and args.parallel == "context":
        raise UserError(
            "--graph cannot capture the communication of --parallel context; use --parallel segments or leave out "
            "--graph"
        )
    with join_processes(choose_device(args.device), share_segments=args.parallel == "context") as process:
        loaded, pairs = _network_and_outputs(args, process)
        jobs, batch = _plan_jobs(args, loaded.model, pairs)
        if process.shares_segments and (group := torch.distributed.group.WORLD):
            sequence_parallel.share_tokens_over_processes(cast("Oasis", loaded.model), group)
        if not loaded.trained and process.is_first:
            logger.info("UNTRAINED WEIGHTS: the output says nothing about a trained model")
        if jobs and args.dtype is None and process.is_first and (advice := precision.estimated_gain(loaded.model)):
            logger.info(advice)
        for job in jobs:
            # Processes that share every tile would wait forever for one that failed and went on to the next clip.
            with contextlib.nullcontext() if process.shares_segments else batch.catch_failure(job.source.path):
                _run_job(args, loaded, job, process)
        return batch.status() if process.is_first else 0


def _run_job(args: argparse.Namespace, loaded: "LoadedModel", job: "Job", process: "ProcessRank") -> None:
    """Upscale one clip, then print a summary and its degraded frames."""
    from oasis.extras.repair.detection import Survey
    from oasis.upscaling.planning import progress_bar
    from oasis.upscaling.run import upscale_clip

    survey = Survey(broken=job.source.broken)
    with progress_bar(job, visible=process.is_first) as bar:
        finished = upscale_clip(loaded, job, process=process, progress=bar.update, observe=survey.observe)
    if finished is None:
        return
    print(_summary_line(args, job, finished))
    if survey.bad:
        restored_by = finished.record["model"] if "heads" in finished.record else None
        print("\n".join(report_bad_frames(job.source, survey.bad, restored_by=restored_by)))


def _estimate(args: argparse.Namespace) -> int:
    """Estimate the run time and memory of `oasis upscale` on this machine.

    It takes the same options, and times a few frames and tiles.
    """
    from oasis.upscaling.api import default_output

    if args.output or os.access(args.input.absolute().parent, os.W_OK):
        return _print_estimates(args)
    with tempfile.TemporaryDirectory() as folder:  # nothing is written, so a read-only folder is acceptable
        args.output = [str(Path(folder, default_output(args.input, args.scale or 4).name))]
        return _print_estimates(args)


def _estimate_every_frame(model: "Network") -> None:
    from oasis.networks.key_frames import key_frames_of, use_key_frames

    if key_frames_of(model):
        use_key_frames(model, None)
        logger.info("This estimate is for every frame; key frames save a share that depends on the video.")


def _print_estimates(args: argparse.Namespace) -> int:
    from oasis.data.video.random_access import describe_video
    from oasis.upscaling import precision
    from oasis.upscaling.estimate import SAMPLE, estimate

    loaded, pairs = _network_and_outputs(args)
    _estimate_every_frame(loaded.model)
    max_frames = args.frames
    args.frames = min(args.frames or SAMPLE, SAMPLE)
    jobs, batch = _plan_jobs(args, loaded.model, pairs)
    for job in jobs:
        frames = len(job.times) if len(job.source.times) <= SAMPLE else describe_video(job.source.path).frames
        frames = min(frames, max_frames or frames)
        prediction = estimate(loaded.model, job, frames=frames)
        minutes, seconds = divmod(round(prediction.network_seconds + prediction.other_seconds), 60)
        counts = f"{prediction.scenes} scenes, {prediction.chunks} chunks, {prediction.tiles} tiles"
        print(f"{job.source.path}  {prediction.frames} frames, {'' if prediction.exact else 'about '}{counts}")
        if prediction.computed < 0.95:
            static = 1 - prediction.computed
            print(f"static  {static:.0%} of the pixels repeat the previous frame and are not recomputed")
        other = f"decoding, blending and encoding {prediction.other_seconds:.1f} s"
        print(f"time    {minutes} min {seconds} s: network {prediction.network_seconds:.1f} s; {other}")
        device_memory = "" if prediction.device_mib is None else f", {prediction.device_mib:.0f} MiB on the device"
        growth = "more for longer clips" if prediction.memory_grows else "independent of the clip length"
        print(f"memory  {prediction.host_mib:.0f} MiB{device_memory}, {growth}")
    if jobs and args.dtype is None and (advice := precision.measured_gain(loaded.model)):
        logger.info(advice)
    return batch.status()


def _network_and_outputs(
    args: argparse.Namespace, process: "ProcessRank | None" = None
) -> "tuple[LoadedModel, dict[Path, Path]]":
    """Return the network and the output path of each clip. Without --model, existing outputs decide the network."""
    from oasis.upscaling import defaults

    if args.model is None and model_options(args):
        raise UserError("--weights and the calling convention need a model, as in --model net.py:Net")
    if args.model is not None or _given_oasis_options(args):
        loaded = _load_network(args, args.model or defaults.DENSE, process)
        return loaded, _assign_outputs(args, loaded.model.scale, loaded.model.name)
    pairs = _assign_outputs(args, defaults.SCALE, defaults.RECOMMENDED)
    name, reason = defaults.choose_network(pairs.values(), replace=args.overwrite)
    if process is None or process.is_first:
        logger.info(f"{name}: {reason}")
    return _load_network(args, name, process), pairs


def _given_oasis_options(args: argparse.Namespace) -> list[str]:
    """Return the options that were given and only OASIS models accept."""
    names = [name for name, default in OASIS_DEFAULTS.items() if getattr(args, name, default) != default]
    return [f"--{name.replace('_', '-')}" for name in names]


def _load_network(args: argparse.Namespace, name: str, process: "ProcessRank | None" = None) -> "LoadedModel":
    """Load the network `name` and configure it from the options."""
    import torch

    from oasis.core.runs.precision import disable_tf32
    from oasis.model import cuda_graphs, fp8
    from oasis.model.sequence_parallel import set_attention_backend
    from oasis.networks.key_frames import with_key_frames
    from oasis.networks.loading.sources import kind_of
    from oasis.networks.stack.capabilities import capabilities_of
    from oasis.networks.upscaler import load_network

    if kind_of(name) != "oasis" and (oasis_options := _given_oasis_options(args)):
        raise UserError(f"{', '.join(oasis_options)} applies only to OASIS models, and {name!r} is not one")
    target_device = choose_device(args.device)
    disable_tf32()
    if target_device == "cuda" and process is not None and process.world > 1:
        target_device = f"cuda:{process.rank % torch.cuda.device_count()}"
    loaded = load_network(model_spec(args, name), target_device, args.dtype, args.routing)
    loaded = with_key_frames(loaded, _wants_key_frames(args))
    if process is None or process.is_first:
        loaded.log_assumed()
    if not capabilities_of(loaded.model).is_oasis:
        return loaded
    model = cast("Oasis", loaded.model)
    set_attention_backend(model, args.backend)
    if args.decoder_tile is not None:
        rows, columns = parse_sizes("--decoder-tile", args.decoder_tile, 2)
        model.set_decoder_tiles((rows, columns), 4 if args.decoder_overlap is None else args.decoder_overlap)
    elif args.decoder_overlap is not None:
        raise UserError(
            f"--decoder-overlap is {args.decoder_overlap}, but the decoder is not tiled; also pass --decoder-tile"
        )
    if args.fp8:
        fp8.use_fp8(model)
    if args.graph:
        cuda_graphs.capture_graphs(model)
    return loaded


def _wants_key_frames(args: argparse.Namespace) -> bool | None:
    if args.key_frames and args.no_key_frames:
        raise UserError("--key-frames and --no-key-frames contradict each other; leave one out")
    return args.key_frames or (False if args.no_key_frames else None)


def _assign_outputs(args: argparse.Namespace, largest_scale: int, name: str) -> dict[Path, Path]:
    """Return the output path of each input clip, for a network with this name and scale."""
    from oasis.upscaling.api import assign_outputs

    paths, photos = [args.input, *args.output], args.fps is None
    return assign_outputs(paths, largest_scale, name, scale=args.scale, photos=photos, overwrite=args.overwrite)


def _plan_jobs(args: argparse.Namespace, model: "Network", pairs: dict[Path, Path]) -> "tuple[list[Job], ClipBatch]":
    """Return a job for each clip that can be upscaled, and the batch that records the clips that cannot."""
    from oasis.upscaling.planning import UpscaleOptions, plan_job, sees_whole_clips

    options = dataclass_from_arguments(
        UpscaleOptions,
        args,
        streams="none" if args.no_streams else args.streams,
        tiling=Tiling.of(*parse_sizes("--tile", args.tile, 3)) if args.tile else None,
        cheapest_tiles=args.model is None,
        find_cuts=not args.no_cuts,
        restarts=not args.no_restarts,
    )
    if args.cuts and sees_whole_clips(model, options):
        raise UserError(
            f"--cuts has no effect because {model.name} processes whole clips; also pass --tile, or leave out --cuts"
        )
    jobs = []
    batch = ClipBatch(pairs)
    for path, out in pairs.items():
        with batch.catch_failure(path):
            jobs.append(plan_job(model, path, out, options))
    return jobs, batch


def _summary_line(args: argparse.Namespace, job: "Job", finished: "UpscaledClip") -> str:
    """Return the line that is printed for a finished clip."""
    record = finished.record
    content = f"{record['frames']} frames" if job.out.suffix != ".png" else "an image"
    size = f"{job.source.width * job.scale}x{job.source.height * job.scale}"
    parts = [f"{content} of {size}{' as one clip' if job.source.path.is_dir() else ''}", record["model"]]
    if "heads" in record:
        parts[-1] += f", {_describe_routing(args.routing, record['heads'])}, attention {record['backend']}"
        if fused := [pattern for pattern, kernel in record.get("kernels", {}).items() if kernel == "triton"]:
            parts[-1] += f" with Triton kernels for {', '.join(fused)}"
    if "key_frames" in record:
        parts.append(f"key frames: the network computed {record['computed']:.0%} of the frames")
    elif record.get("computed", 1) < 0.95:
        parts.append(f"{record['computed']:.0%} of the pixels were computed, the rest were static")
    if len(record["tiles"]) > 1:
        parts.append(f"ran out of memory, so the tile size was reduced: {', then '.join(record['tiles'])}")
    if restarted := sum(stop - start for start, stop in record.get("restarted", ())):
        parts.append(f"restarted in {restarted} frames because of drift")
    if not finished.new:
        parts.append("already done")
    return f"{job.out}  {'; '.join(parts)}; {job.record}"


def _describe_routing(table: Path | str | None, layers: list[str]) -> str:
    """Describe the routing of a model for the summary line; `layers` are the patterns from its record."""
    if isinstance(table, Path):
        return f"routed by {table}"
    is_dense = all(set(layer.split(", ")) == {"global"} for layer in layers)
    return "dense" if is_dense else "with the routing that it was trained with"
