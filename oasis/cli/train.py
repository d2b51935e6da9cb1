"""The training commands: `oasis shards`, `train`, `convert` and `pretrain`."""

import argparse
import os
import re
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from oasis.cli.options import DEVICE_OPTION, dataclass_from_arguments, multiplies_in_bfloat16
from oasis.cli.parser import Commands, add_command
from oasis.core.files import existing_path
from oasis.core.files.backups import keeping_replaced
from oasis.core.files.manifest import check_result_folder
from oasis.errors import UserError
from oasis.model.configs import SMALL_WAN
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.train.run import TrainingSettings

NO_BUILTIN = "--no-builtin           use only --videos; rendering the built-in clips takes minutes"
VIDEOS = f"""--videos FOLDER        folder of training videos, used in addition to the built-in clips
        {NO_BUILTIN}"""
CROPS = 4000


def add(commands: Commands) -> None:
    """Add the subcommands."""
    from oasis.train.stages import PRESETS, SCHEDULES  # read from a file, which may be edited: errors are one sentence

    plan = f"""
        --preset {"|".join(PRESETS)}=tiny  network, degradations and training stages
        --stages FILE          custom training stages, in the format of OUT/stages.json
        --seed INT=2026        seed of all random choices
    """
    add_command(commands, _shards).add_usage(f"""
        --out OUT              folder for the crops
        {plan}
        {VIDEOS}
        --crops COUNTS         number of crops per size, such as 21x480x480=10000,9x320x320=6000. A single number
                               applies to the smallest size; larger sizes get the same total number of pixels (default:
                               the preset's, or {CROPS})
        --encoder VAE          a Wan VAE, or wan-small, to store latents of the clean crops; their pixels are then kept
                               only where a loss compares pixels
        --workers N=1          processes that degrade crops
        {DEVICE_OPTION}
    """)
    add_command(commands, _train).add_usage(f"""
        --out OUT              folder for checkpoints, logs and the final model (OUT/model)
        {plan}
        --dry-run              estimate steps, time, memory and disk space, without training; under torchrun, for
                               all of its processes
        --no-trial             skip the trial run of the wan presets, which checks the first loss, learning and memory
        [training data]
        {VIDEOS}
        --shards FOLDER        train on crops made by `oasis shards`, not on clips
        --encoder VAE          a Wan VAE, or wan-small, to encode crops that were stored without latents
        --schedule {"|".join(SCHEDULES)}  how often degradations vary within a clip (default: the preset's)
        --check FOLDER         folder of held-out videos to score the model on, in addition to the built-in ones
        [initial weights]
        --start MODEL          continue from tiny, or from the folder of a model
        --routing FILE         routing.json of that model, to train it with routed heads
        --backbone FILE        Wan2.1's transformer, for wan presets
        --embedding least-squares|random=least-squares  first layer for --backbone: fitted to clips, or random
        --vae FILE             Wan2.1's VAE, or a trained decoder.safetensors
        [computation]
        --dtype DTYPE          precision of matrix products, float32 or bfloat16 (default: the preset's)
        --features WEIGHTS     network of the perceptual loss: random, vgg16 (`oasis fetch vgg16`), or a file of
                               SqueezeNet weights (default: vgg16 for the full size, else random)
        {DEVICE_OPTION}
        --parallel ddp|fsdp=ddp  how the model is distributed under torchrun
    """)
    add_command(commands, _convert).add_usage(f"""
        source WAN             folder of Wan2.1, official or from diffusers, or the file or folder of its transformer;
                               wan-small is the miniature Wan in this package
        --out OUT              folder to write, for --model and --start of other commands
        --vae PATH             file or folder of its VAE, if the first path does not hold it
        --names auto|official|diffusers=auto  naming scheme of the tensors
        --embedding least-squares|random=least-squares  patch embedding for pixel input: fitted to clips, or random
        --videos FOLDER        folder of videos to fit it to, in addition to the built-in clips
        {NO_BUILTIN}
        --text-encoder FOLDER  UMT5 with its tokenizer, to embed the prompt
        --prompt TEXT          fixed prompt, with --text-encoder (default: an empty one)
        --routing FILE         routing.json to store beside the weights
        --colours own|input=own  input: the model keeps the low frequencies of the bicubically upscaled clip
        --dtype DTYPE          precision of the stored weights: float32 (default), bfloat16 or float16
        --seed INT=2026        seed of the clips' degradation, or of random weights
        {DEVICE_OPTION}
    """)
    add_command(commands, _pretrain).add_usage("""
        --vae-steps N=60       training steps of the full VAE; its linear core is trained first, for 50 times as many
        --steps N=1200         steps of the transformer
        --pieces N=120         number of video segments to encode as training data for the transformer
        --seed INT=2026        seed of all random choices
        [required]
        --videos FOLDER        folder of training videos, with at least 17 frames of 160x160 pixels
        --out OUT              folder for the state, and for the weights: OUT/diffusers and OUT/official
    """)


def _output_folder(args: argparse.Namespace) -> Path:
    """Return --out. Raises UserError if it is missing."""
    if args.out is None:
        raise UserError("--out is missing; pass the output folder")
    return args.out


def _wan_path(name: str | None, part: str = "") -> Path | None:
    """Return the path of weights; wan-small stands for those in this package, unless there is such a folder."""
    if name is None:
        return None
    return SMALL_WAN / part if name == SMALL_WAN.name and not Path(name).exists() else existing_path(name)


def _parse_crops(text: str) -> int | dict[str, int]:
    if re.fullmatch(r"0*[1-9]\d*", text):
        return int(text)
    if not all(re.fullmatch(r"\d+x\d+x\d+=[1-9]\d*", part) for part in text.split(",")):
        raise UserError(f"--crops is {text}; expected a positive integer or comma-separated SIZE=NUMBER pairs")
    return {size: int(count) for size, _, count in (part.partition("=") for part in text.split(","))}


def _shards(args: argparse.Namespace) -> None:
    """Precompute degraded training crops for `oasis train --shards`."""
    vae = _wan_path(args.encoder, "vae")

    from oasis.train import shards, stages
    from oasis.train.dataset import training_clips
    from oasis.train.encoder import encoder_config, read_encoder
    from oasis.train.videos import fingerprints_of_videos, hashes_of_videos

    preset, device = stages.PRESETS[args.preset], choose_device(args.device)
    out = check_result_folder(_output_folder(args), "shards", shards.INDEX)
    plan = stages.read_stages(args.stages) if args.stages else (*preset.stages, *preset.routed)
    sizes = stages.sizes_of(plan)
    default_crops = preset.crops if preset.crops and not args.stages else CROPS
    counts = shards.count_crops(sizes, default_crops if args.crops is None else _parse_crops(args.crops))
    encoder = read_encoder(vae, encoder_config(preset.config)).to(device).encode_frames if vae else None
    clips = training_clips(
        args.videos,
        preset.family,
        moving=stages.need_motion(plan),
        device=device,
        sizes=sizes,
        with_builtin=not args.no_builtin,
    )
    shards.write_shards(
        out,
        clips,
        sizes,
        counts,
        args.seed,
        workers=args.workers,
        encoder=encoder,
        videos=hashes_of_videos(args.videos) if args.videos else {},
        first_frames=fingerprints_of_videos(args.videos) if args.videos else (),
        without_pixels=stages.sizes_without_pixels(plan),
        with_builtin=not args.no_builtin,
    )
    print(out)


def _train(args: argparse.Namespace) -> int | None:
    """Train an OASIS model, with dense or routed attention.

    The same command resumes an interrupted run.
    """
    from oasis.train import stages

    if args.features not in (None, *stages.FEATURES):
        existing_path(args.features)
    vae = _wan_path(args.encoder, "vae")

    from oasis.train.run import TrainingSettings, find_held_out, forecast_run

    plan = _output_folder(args) / "stages.json"  # a run writes its plan there, so the user's own must be that plan
    is_given = args.stages is not None and plan.resolve() == Path(args.stages).resolve()
    out = check_result_folder(_output_folder(args), "train", "run.json", *([plan.name] if is_given else []))
    bf16 = multiplies_in_bfloat16(args)
    settings = dataclass_from_arguments(
        TrainingSettings, args, bf16=bf16, encoder=vae, trial=not args.no_trial, with_builtin=not args.no_builtin
    )
    is_first = os.environ.get("RANK", "0") == "0"
    if args.dry_run and not is_first:
        return 0
    if args.dry_run:
        lines, shortages = forecast_run(settings, out)
        print(*lines, *(f"insufficient resources: {sentence}" for sentence in shortages), sep="\n")
        return 1 if shortages else 0
    held_out = find_held_out(args.check, settings) if args.check and is_first else {}  # now, not hours later
    _train_and_publish(args, settings, out, held_out)
    return None


def _train_and_publish(
    args: argparse.Namespace, settings: "TrainingSettings", out: Path, held_out: dict[str, Path]
) -> None:
    import torch

    from oasis.core.runs.torchrun import process_count
    from oasis.train import publish, stages
    from oasis.train.encoder import read_encoder
    from oasis.train.run import run_training

    model = run_training(settings, out)
    if os.environ.get("RANK", "0") != "0":
        return
    device = torch.device(settings.device)
    if not model.config.dit.layers:
        assert settings.encoder is not None  # this preset requires an encoder
        with keeping_replaced(out, [out / "decoder.safetensors", out / "scores.csv"]):
            print(publish.publish_decoder(model, out, held_out, read_encoder(settings.encoder).to(device)))
        return
    rule = stages.PRESETS[args.preset].rule
    with keeping_replaced(out, [out / "model"]):
        folder = publish.publish(
            model, out, held_out, rule=rule, routing=args.routing, device=device.type, shards=args.shards
        )
    print(folder)
    if args.preset == "tiny" and args.start is None and args.stages is None:
        routing, routed = folder / "routing.json", out / "routed"
        if process_count() > 1:  # the other processes have ended
            start = f"--start {folder} --routing {routing} --schedule constant"
            print(f"To continue training with routed attention, run: oasis train --out {routed} {start} ...")
            return
        model = run_training(replace(settings, start=str(folder), routing=routing, schedule="constant"), routed)
        with keeping_replaced(routed, [routed / "model"]):
            print(publish.publish(model, routed, held_out, rule=rule, routing=routing, device=device.type))


def _convert(args: argparse.Namespace) -> None:
    """Convert Wan2.1 weights (T2V-1.3B or wan-small) into an OASIS checkpoint to train from."""
    source = _wan_path(args.source)

    import torch

    from oasis.train.convert import ConversionRequest, convert

    names = None if args.names == "auto" else args.names
    dtype = getattr(torch, args.dtype or "float32")
    request = dataclass_from_arguments(
        ConversionRequest, args, source=source, names=names, dtype=dtype, with_builtin=not args.no_builtin
    )
    record = convert(request, _output_folder(args))
    for part in ("transformer", "vae"):
        print(f"{part}: {record[part]['names']} tensor names, from {', '.join(record[part]['files'])}")
    explained = record["embedding"]["r_squared_by_latent"]
    if explained is not None:
        mean = sum(explained) / len(explained)
        print(f"patch embedding: R^2 {mean:.3f} on average over {len(explained)} latent channels")
    print(f"{_output_folder(args)}  {record['dtype']}, not trained for super-resolution")


def _pretrain(args: argparse.Namespace) -> None:
    """Pretrain a miniature Wan on your videos, to try convert, profile and train without a GPU.

    It trains a VAE and a flow-matching transformer with Wan2.1's architecture and about a million parameters in total.
    The same command resumes an interrupted run.
    """
    from oasis.train.pretrain.run import PretrainingRequest, pretrain

    out = check_result_folder(args.out, "pretrain", "run.json")
    print(*pretrain(dataclass_from_arguments(PretrainingRequest, args), out), sep="\n")
