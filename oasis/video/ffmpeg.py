"""Run the ffmpeg binary of imageio-ffmpeg, without a shell."""

import contextlib
import errno
import functools
import os
import re
import shutil
import subprocess
import tempfile
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

from oasis.errors import UserError

OLDEST = "7.1"
"""The first ffmpeg with the options that all outputs need; the light levels of HDR10 need a newer one."""
_OLDEST_LIBAVFORMAT = (61, 7)
_LIBRARIES = ("libx264", "libx265", "libzimg")
_DISK_FULL = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


class FfmpegFailed(UserError):
    """ffmpeg has not written what it was asked for."""


def program() -> str:
    """Return the path of ffmpeg; its package, 165 MB, is only needed where something is written.

    That is the one which IMAGEIO_FFMPEG_EXE names, if it does all that is needed. People set this for other programs,
    so else the package's own is taken, with a warning; ValueError if there is none either.
    """
    import imageio_ffmpeg

    return _choose_program(imageio_ffmpeg.get_ffmpeg_exe(), Path(imageio_ffmpeg.__file__).with_name("binaries"))


@functools.cache
def _choose_program(named: str, packaged: Path) -> str:
    if Path(named).parent == packaged:
        return named
    path = os.path.abspath(shutil.which(named) or named)  # it also runs in other folders
    version = _answer(path, "-version")
    own = min(packaged.glob("ffmpeg*"), default=None)
    fault = _describe_age(version)
    if own is None:
        if fault:
            raise UserError(f"{path}: {fault}; set IMAGEIO_FFMPEG_EXE to ffmpeg {OLDEST} or newer")
        return path
    missing = [name for name in _LIBRARIES if f"--enable-{name}" not in version]
    if not fault and "-mastering_display" not in _answer(path, "-h", "long"):
        missing.append("-mastering_display")
    if not fault and not missing:
        return path
    fault = fault or f"lacks {', '.join(missing)}"
    warnings.warn(
        f"IMAGEIO_FFMPEG_EXE: {path} {fault}; using the ffmpeg bundled with imageio-ffmpeg instead", stacklevel=1
    )
    return str(own)


def _answer(path: str, *options: str) -> str:
    """Return what a program says to options, "" if it does not run."""
    try:
        return subprocess.run([path, *options], stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    except (OSError, ValueError):
        return ""


def _describe_age(version: str) -> str:
    """Return why an ffmpeg that says this of itself cannot be used, "" if it is new enough."""
    # Builds between releases have no number of their own, but their libraries have.
    found = re.match(r"ffmpeg version (\S+).*^libavformat +(\d+)\. *(\d+)", version, re.DOTALL | re.MULTILINE)
    if found is None:
        return "is not a working ffmpeg"
    return f"is ffmpeg {found[1]}, which is too old" if (int(found[2]), int(found[3])) < _OLDEST_LIBAVFORMAT else ""


@contextlib.contextmanager
def ffmpeg_with_pipe(path: Path, arguments: Sequence[str], folder: Path | None = None) -> Iterator[IO[bytes]]:
    """Run ffmpeg in a folder, with a pipe that the block writes to; ValueError or OSError if it fails."""
    command = [program(), "-hide_banner", "-loglevel", "error", "-y", *arguments]
    with tempfile.TemporaryFile() as errors:
        # ffmpeg must ignore SIGXFSZ, as Python does: a file that grows too large is then an error, not the end of it.
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=errors, cwd=folder, restore_signals=False
        )
        assert process.stdin is not None
        try:
            yield process.stdin
        except BrokenPipeError:
            pass  # ffmpeg has ended; its message is read below
        except BaseException:
            process.kill()
            raise
        finally:
            with contextlib.suppress(BrokenPipeError):
                process.stdin.close()
            failed = process.wait()
        if failed:
            errors.seek(0)
            messages = errors.read().decode(errors="replace").strip().splitlines() or [f"status {failed}, no message"]
            for code in _DISK_FULL:
                if any(os.strerror(code) in line for line in messages):
                    raise OSError(code, os.strerror(code), str(path))
            raise FfmpegFailed(f"{path}: ffmpeg failed ({messages[0]})")


def run_checked(path: Path, *arguments: str) -> None:
    """Run ffmpeg on behalf of a file; errors as in `ffmpeg_with_pipe`."""
    with ffmpeg_with_pipe(path, ["-nostdin", *arguments]):
        pass


def run_ffmpeg(*arguments: str) -> tuple[bool, str]:
    """Run ffmpeg; return whether it succeeded, and its messages."""
    command = [program(), "-hide_banner", "-y", *arguments]
    process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    return not process.returncode, process.stderr.decode(errors="replace")
