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
    """Raised when the ffmpeg process fails."""


def program() -> str:
    """Return the path of ffmpeg. Its package (165 MB) is imported lazily, because only writing needs it.

    IMAGEIO_FFMPEG_EXE is used if that binary has all required features. The variable may be set for other programs, so
    otherwise the bundled binary is used with a warning. Raises UserError if neither is usable.
    """
    import imageio_ffmpeg

    return _choose_program(imageio_ffmpeg.get_ffmpeg_exe(), Path(imageio_ffmpeg.__file__).with_name("binaries"))


@functools.cache
def _choose_program(requested: str, packaged: Path) -> str:
    if Path(requested).parent == packaged:
        return requested
    path = os.path.abspath(shutil.which(requested) or requested)  # it also runs in other folders
    version = _stdout_of(path, "-version")
    bundled = min(packaged.glob("ffmpeg*"), default=None)
    fault = _describe_age(version)
    if bundled is None:
        if fault:
            raise UserError(f"{path}: {fault}; set IMAGEIO_FFMPEG_EXE to ffmpeg {OLDEST} or newer")
        return path
    missing = [name for name in _LIBRARIES if f"--enable-{name}" not in version]
    if not fault and "-mastering_display" not in _stdout_of(path, "-h", "long"):
        missing.append("-mastering_display")
    if not fault and not missing:
        return path
    fault = fault or f"lacks {', '.join(missing)}"
    warnings.warn(
        f"IMAGEIO_FFMPEG_EXE: {path} {fault}; using the ffmpeg bundled with imageio-ffmpeg instead", stacklevel=1
    )
    return str(bundled)


def _stdout_of(path: str, *options: str) -> str:
    """Return a program's standard output, or "" if it cannot be run."""
    try:
        return subprocess.run([path, *options], stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout
    except (OSError, ValueError):
        return ""


def _describe_age(version: str) -> str:
    """Describe why an ffmpeg with this `-version` output is unusable, or return "" if it is new enough."""
    # Development builds have no release number, so compare the version of libavformat.
    match = re.match(r"ffmpeg version (\S+).*^libavformat +(\d+)\. *(\d+)", version, re.DOTALL | re.MULTILINE)
    if match is None:
        return "is not a working ffmpeg"
    return f"is ffmpeg {match[1]}, which is too old" if (int(match[2]), int(match[3])) < _OLDEST_LIBAVFORMAT else ""


@contextlib.contextmanager
def ffmpeg_with_pipe(path: Path, arguments: Sequence[str], folder: Path | None = None) -> Iterator[IO[bytes]]:
    """Run ffmpeg in a folder, with a pipe that the block writes to; ValueError or OSError if it fails."""
    command = [program(), "-hide_banner", "-loglevel", "error", "-y", *arguments]
    with tempfile.TemporaryFile() as errors:
        # Keep SIGXFSZ ignored, as in Python, so that an oversized file is an error instead of killing ffmpeg.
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
    """Run ffmpeg, naming `path` in errors. See `ffmpeg_with_pipe` for the exceptions."""
    with ffmpeg_with_pipe(path, ["-nostdin", *arguments]):
        pass


def run_ffmpeg(*arguments: str) -> tuple[bool, str]:
    """Run ffmpeg; return whether it succeeded, and its messages."""
    command = [program(), "-hide_banner", "-y", *arguments]
    process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    return not process.returncode, process.stderr.decode(errors="replace")
