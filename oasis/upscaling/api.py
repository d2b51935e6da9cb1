"""`oasis.upscale_video`, the Python equivalent of `oasis upscale`, and the naming of outputs."""

import functools
from collections.abc import Sequence
from pathlib import Path

from oasis.core import files
from oasis.core.options import COUNT, DEVICE, PATH, SWITCH
from oasis.core.progress import logger
from oasis.data import outputs
from oasis.data.video import stills
from oasis.errors import UserError
from oasis.networks.key_frames import with_key_frames
from oasis.networks.loader import Model
from oasis.networks.upscaler import load_network
from oasis.score.devices import choose_device
from oasis.upscaling import defaults
from oasis.upscaling.job import RECORD
from oasis.upscaling.planning import UpscaleOptions, upscale_file


def upscale_video(
    source: str | Path,
    out: str | Path | None = None,
    *,
    model: Model | None = None,
    scale: int | None = None,
    frames: int | None = None,
    lossless: bool = False,
    overwrite: bool = False,
    device: str | None = None,
    key_frames: bool | None = None,
) -> Path:
    """Upscale a video, an image or a folder of frames, as `oasis upscale` does.

    >>> import oasis
    >>> oasis.upscale_video("video.mp4", "larger.mp4", model="bicubic")
    PosixPath('larger.mp4')

    An interrupted run resumes, and a finished output is not recomputed. For more options, use
    `oasis.upscaling.planning.upscale_file`; for frames in memory, use `oasis.networks.upscaling.upscale`.

    Args:
        source: The input clip.
        out: NAME.mp4, NAME.mkv (lossless), NAME.mov, NAME.png, or a folder for PNG frames. By default the output is
            written next to the source.
        model: Anything that --model accepts, a `ModelSpec`, the result of `oasis.load_model`, or any module or
            callable. The default is the best installed model for real-world video.
        scale: The upscaling factor: the model's own (usually 4), or a divisor of it.
        frames: Upscale only this many frames from the start.
        lossless: Store the network's output exactly; a codec that cannot is an error.
        overwrite: Replace `out` even if OASIS did not create it.
        device: "cpu" or "cuda". The default is CUDA if it is available.
        key_frames: Run the network on key frames only. By default only a reduced model does so, if it was verified.

    Returns:
        The path of the output.

    Raises:
        UserError: If an input or option is invalid, or an existing file would be overwritten.
    """
    COUNT.check(scale=scale, frames=frames)
    SWITCH.check(lossless=lossless, overwrite=overwrite, key_frames=key_frames)
    PATH.check(out=out)
    DEVICE.check(device=device)
    path = files.existing_path(PATH.checked("source", source))
    paths = [path] if out is None else [path, Path(out)]
    network = model
    if network is None:
        planned = _one_output(paths, defaults.SCALE, defaults.RECOMMENDED, scale, overwrite)
        network, reason = defaults.choose_network([planned], replace=overwrite)
        logger.info(f"{network}: {reason}")
    loaded = with_key_frames(load_network(network, choose_device(device)), key_frames)
    loaded.log_assumed()
    if not loaded.trained:
        logger.info("UNTRAINED WEIGHTS: the output is not representative of a trained model")
    target = _one_output(paths, loaded.model.scale, loaded.model.name, scale, overwrite)
    options = UpscaleOptions(frames=frames, scale=scale, lossless=lossless, cheapest_tiles=model is None)
    upscale_file(loaded, path, target, options)
    return target


def assign_outputs(
    paths: Sequence[Path | str], largest_scale: int, name: str, *, scale: int | None, photos: bool, overwrite: bool
) -> dict[Path, Path]:
    """Map each input clip to its output path, for a network with this name and maximum scale.

    See `outputs.assign_output_paths` for `paths` and errors. With `photos`, images may count as separate clips.
    """
    scale = largest_scale if scale is None else scale
    if scale < 1 or largest_scale % scale:
        raise UserError(f"--scale is {scale}; it must be a divisor of {largest_scale}, the scale of {name!r}")
    beside = functools.partial(default_output, scale=scale)
    naming = outputs.OutputNaming(record=RECORD, output="output_sha256", beside=beside, photos=photos)
    return outputs.assign_output_paths(paths, naming, overwrite=overwrite)


def _one_output(paths: Sequence[Path], largest_scale: int, name: str, scale: int | None, overwrite: bool) -> Path:
    pairs = assign_outputs(paths, largest_scale, name, scale=scale, photos=False, overwrite=overwrite)
    if len(paths) > 1 and paths[1] in pairs:  # the command takes it for a further input
        raise UserError(f"{paths[1]} already exists and was not created by OASIS; pass overwrite=True to replace it")
    if list(pairs) != [paths[0]]:
        raise UserError(f"{paths[0]} contains {len(pairs)} clips; pass a single video, image or folder of frames")
    return pairs[paths[0]]


def default_output(source: Path, scale: int) -> Path:
    """Return the default output, beside the source and of its kind: a video, a folder or an image."""
    source = source.absolute()
    if source.is_dir():
        return source.with_name(f"{source.name.replace('.', '_')}-x{scale}")  # a dot would start a suffix, as of a file
    return source.with_name(f"{source.stem}-x{scale}{'.png' if stills.is_still_image(source) else '.mp4'}")
