"""Videos of all kinds, as ffmpeg writes them, and what ffmpeg itself shows of a video: frames, times, colours, marks.

A line in `FORMATS` or `MARKS` adds a kind of video. The conversion of chroma is that of zscale, the formulas from there
to RGB are those of H.273, so nothing is shared with the product, which uses swscale.
"""

import itertools
import re
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import NamedTuple

import numpy as np
from imageio_ffmpeg import get_ffmpeg_exe
from numpy import ndarray

SIZE, FRAMES, RATE = (48, 64), 6, 25

YUV = ("yuv420p", "yuv422p", "yuv444p", "yuv420p10le", "yuv422p10le", "yuv444p12le", "yuv440p", "yuv411p", "yuv410p")
RGB = ("bgr0", "gbrp", "gbrp10le", "gbrp16le", "rgb48le")
# Container and codec: the suffix, the encoder with its options, and pixel formats.
FORMATS: dict[str, tuple[str, str, tuple[str, ...]]] = {
    "H.264 in MP4": (".mp4", "libx264 -crf 8", ("yuv420p", "yuv422p", "yuv444p", "yuv420p10le", "yuvj420p", "gray")),
    "H.264 in MOV": (".mov", "libx264 -crf 8 -bf 2", ("yuv420p", "yuv422p10le")),
    "H.264 in Matroska": (".mkv", "libx264 -crf 8", ("yuv420p", "yuv444p10le")),
    "H.264 in a transport stream": (".ts", "libx264 -crf 8", ("yuv420p", "yuv422p")),
    "H.264 in Flash": (".flv", "libx264 -crf 8", ("yuv420p",)),
    "H.264 alone": (".264", "libx264 -crf 8", ("yuv420p",)),
    "HEVC in MP4": (".mp4", "libx265 -x265-params log-level=none:crf=8", ("yuv420p", "yuv422p10le", "yuv420p12le")),
    "HEVC in Matroska": (".mkv", "libx265 -x265-params log-level=none:crf=8", ("yuv444p", "gbrp", "yuv420p10le")),
    "AV1 in MP4": (".mp4", "libaom-av1 -crf 8 -cpu-used 8", ("yuv420p", "yuv420p10le")),
    "VP9 in WebM": (".webm", "libvpx-vp9 -crf 4 -b:v 0 -cpu-used 8", ("yuv420p", "yuv422p", "yuva420p", "gbrp")),
    "VP8 in WebM": (".webm", "libvpx -crf 4 -b:v 4M", ("yuv420p", "yuva420p")),
    "FFV1 in Matroska": (".mkv", "ffv1", (*YUV, *RGB, "gray", "gray12le", "yuva420p", "bgra")),
    "FFV1 in AVI": (".avi", "ffv1", ("yuv420p", "yuv422p", "bgr0")),
    "ProRes in MOV": (".mov", "prores_ks", ("yuv422p10le", "yuv444p10le", "yuva444p10le")),
    "packed samples in MOV": (".mov", "v210", ("yuv422p10le",)),
    "raw samples in AVI": (".avi", "rawvideo", ("yuv420p", "uyvy422", "bgr24")),
    "Motion JPEG in AVI": (".avi", "mjpeg -q:v 1", ("yuvj420p", "yuvj422p", "yuvj444p")),
    "Motion JPEG in MOV": (".mov", "mjpeg -q:v 1", ("yuvj420p", "yuvj422p")),
    "MPEG-4 in AVI": (".avi", "mpeg4 -q:v 1", ("yuv420p",)),
    "MPEG-4 in MP4": (".mp4", "mpeg4 -q:v 1", ("yuv420p",)),
    "MPEG-2 in a program stream": (".mpg", "mpeg2video -q:v 1", ("yuv420p", "yuv422p")),
    "MPEG-2 in MXF": (".mxf", "mpeg2video -q:v 1", ("yuv420p", "yuv422p")),
    "MPEG-1 in a program stream": (".mpg", "mpeg1video -q:v 1", ("yuv420p",)),
    "Theora in Ogg": (".ogv", "libtheora -q:v 10", ("yuv420p", "yuv422p", "yuv444p")),
    "Windows Media": (".wmv", "wmv2 -q:v 1", ("yuv420p",)),
    "HuffYUV in Matroska": (".mkv", "ffvhuff", ("yuv420p", "yuv422p10le", "bgra")),
    "Ut Video in NUT": (".nut", "utvideo", ("yuv420p", "yuv422p", "gbrp")),
    "frames alone": (".y4m", "wrapped_avframe", ("yuv420p", "yuv422p", "yuv444p", "yuv411p", "gray")),
    "animated PNG": (".apng", "apng -plays 0", ("rgb24", "rgba", "gray")),
    "animated GIF": (".gif", "gif", ("rgb8",)),
    "animated AVIF": (".avif", "libaom-av1 -crf 8 -cpu-used 8", ("yuv420p", "yuv444p")),
    "QuickTime animation": (".mov", "qtrle", ("rgb24", "argb")),
}


class Mark(NamedTuple):
    """What makes a video special: filters and options where it is encoded, options where it is copied, before or after
    the input; and a word of the sentence that may refuse it."""

    filters: str = ""
    encode: str = ""
    copy: tuple[str, str] | None = None
    refused: str = ""


def _params(name: str, *values: str, refused: str = "") -> list[Mark]:
    return [Mark(f"setparams={name}={value}", refused=refused) for value in values]


MARKS: dict[str, list[Mark]] = {
    "place of chroma": [Mark(), *_params("chroma_location", "left", "center", "topleft", "top", "bottomleft")],
    "range": [Mark(), *_params("range", "tv", "pc")],
    "matrix": [
        *[Mark()] * 3,
        *_params("colorspace", "bt709", "smpte170m", "bt470bg", "fcc", "smpte240m", "bt2020nc"),
        *_params("colorspace", "ycgco", "bt2020c", refused="colour matrix"),
    ],
    "primaries": [Mark(), *_params("color_primaries", "bt709:color_trc=bt709", "bt2020:color_trc=smpte2084")],
    "fields": [*[Mark()] * 2, *_params("field_mode", "tff", "bff")],
    "shape": [*[Mark()] * 3, Mark("setsar=16/15"), Mark("setsar=8/9")],
    "gaps": [*[Mark()] * 3, Mark("select=not(eq(n\\,2))")],
    "alpha": [*[Mark()] * 5, Mark("format=rgba,colorchannelmixer=aa=0.5", refused="transparent")],
    "copied": [
        *[Mark()] * 5,
        Mark(copy=("-display_rotation 90", "")),
        Mark(copy=("-display_rotation 180", "")),
        Mark(copy=("-display_rotation 270", "")),
        Mark(copy=("-display_hflip", "")),
        Mark(copy=("-display_rotation 45", ""), refused="multiple of 90"),
        Mark(copy=("-itsoffset 0.4", "")),
        Mark(copy=("-itsoffset 5000", "")),
        Mark(copy=("-ss 0.08", "-avoid_negative_ts disabled")),  # an edit list, where there are such
        Mark(copy=("-mastering_display G(13250,34500)B(7500,3000)R(34000,16000)WP(15635,16450)L(10000000,1)", "")),
        Mark(copy=("", "-metadata:s:v stereo_mode=left_right")),
        Mark(copy=("", "-map 0:v -map 0:v")),  # two videos
    ],
}


@dataclass(frozen=True)
class Kind:
    """A kind of video: a format, a pixel format, and a mark of every sort."""

    format: str
    pixels: str
    marks: tuple[Mark, ...]

    def turn(self, frames: ndarray) -> ndarray:
        """Return frames as players turn them; ffmpeg counts against the clock."""
        arguments = [word for mark in self.marks if mark.copy for word in mark.copy[0].split()]
        if "-display_hflip" in arguments:
            return frames[:, :, ::-1]
        angle = int(arguments[arguments.index("-display_rotation") + 1]) if "-display_rotation" in arguments else 0
        return np.rot90(frames, angle // 90, axes=(1, 2))

    def __str__(self) -> str:
        output = [mark.filters or " ".join(mark.copy or ()).strip() for mark in self.marks if mark != Mark()]
        return f"{self.format}, {self.pixels}" + "".join(f", {item}" for item in output)


def kinds(count: int, seed: int = 0) -> list[Kind]:
    """Return kinds of videos: every format and pixel format in turn, with marks by chance, of which some are none."""
    generator = np.random.default_rng(seed)
    formats = [(name, pixels) for name, (_, _, all_pixels) in FORMATS.items() for pixels in all_pixels]
    chosen = itertools.islice(itertools.cycle(formats), count)
    return [Kind(*item, tuple(marks[generator.integers(len(marks))] for marks in MARKS.values())) for item in chosen]


@cache
def pattern_frames(moving_down: bool) -> ndarray:
    """Return frames of smooth, strong colours, which tell by a few levels if they lie half a pixel off."""
    y, x, t = np.meshgrid(*map(np.arange, (SIZE[0], SIZE[1], FRAMES)), indexing="ij")
    y = y if moving_down else 0 * y
    one, other = 2 * np.pi * (x / 30 + y / 50 + t / 9), 2 * np.pi * (x / 26 - y / 34 - t / 11)
    frames = np.stack([128 + 60 * np.sin(one), 128 + 45 * np.cos(other), 128 + 60 * np.sin(other + 1)], axis=-1)
    return np.rint(np.moveaxis(frames, 2, 0)).astype(np.uint8)


def write_video(kind: Kind, path: Path) -> Path | None:
    """Write a video of a kind as `path` with the suffix of its format; None if ffmpeg cannot."""
    suffix, codec, _ = FORMATS[kind.format]
    video_file, whole = path.with_suffix(suffix), path.with_suffix(f".whole{suffix}")
    filters = [mark.filters for mark in kind.marks if mark.filters]
    # What changes pixels comes before their format.
    filters = sorted(filters, key=lambda item: not item.startswith("format"))
    index = sum(item.startswith("format") for item in filters)
    filters.insert(index, f"format={kind.pixels}")
    fields = any("field_mode" in item for item in filters)
    options = ["-c:v", *codec.split(), "-fps_mode", "passthrough"]
    options += ["-flags", "+ilme+ildct"] if fields and "libx264" in codec else []
    copies = [mark.copy for mark in kind.marks if mark.copy]
    if copies and suffix == ".avif":  # a copy takes the still that stands for the moving image, or both out of step
        return None
    raw = ["-f", "rawvideo", "-pix_fmt", "rgb24", "-video_size", f"{SIZE[1]}x{SIZE[0]}", "-r", str(RATE), "-i", "-"]
    # Fields have chroma of their own, which zscale does not know: then colours are the same from top to bottom.
    content = pattern_frames(not fields).tobytes()
    if _ffmpeg([*raw, "-vf", ",".join(filters), *options, str(whole if copies else video_file)], content) is None:
        return None
    for before, after in copies:
        arguments = [*before.split(), "-i", str(whole), "-c", "copy", *after.split(), str(video_file)]
        if _ffmpeg(arguments) is None:
            return None
    return video_file


def _ffmpeg(arguments: Sequence[str], content: bytes = b"") -> tuple[bytes, str] | None:
    command = [get_ffmpeg_exe(), "-hide_banner", "-nostats", "-threads", "1", "-y", *arguments]
    done = subprocess.run(command, input=content, capture_output=True, check=False)
    return None if done.returncode else (done.stdout, done.stderr.decode(errors="replace"))


class Decoded(NamedTuple):
    """What ffmpeg shows of a video: RGB frames from 0 to 255, not rounded, their times in seconds, and their marks.

    There are no frames if the colour matrix is none that a formula here has.
    """

    frames: ndarray | None
    times: list[float]
    marks: dict[str, str]


MATRICES = {  # K_R and K_B
    "bt709": (0.2126, 0.0722),
    "fcc": (0.3, 0.11),
    "smpte240m": (0.212, 0.087),
    "bt2020nc": (0.2627, 0.0593),
    **dict.fromkeys(("bt470bg", "smpte170m", "unknown"), (0.299, 0.114)),
}
_CHROMA = "zscale=filter=bicubic:param_b=0.6"
_FILTER = re.compile(r"showinfo_(\d+) ")
_FACT = re.compile(r"\b(pts_time|fmt|cl|sar|s|i|color_range|color_space|color_primaries|color_trc): *(\S+)")


def show(path: Path, kind: Kind | None = None, *, grey: bool = False) -> Decoded | None:
    """Return what ffmpeg shows of a video; None if it does not read it. The kind says how it is turned."""
    # ffmpeg turns chroma before it is enlarged, and forgets the range of grey: both are done here.
    deep = "format=gray|gray12le|gray16le" if grey else f"{_CHROMA},format=yuv444p16le|gbrp16le|gray16le"
    filters = f"showinfo=checksum=0,{deep},showinfo=checksum=0"
    moving = 1 if path.suffix == ".avif" else 0  # behind the still that stands for it
    arguments = ["-noautorotate", "-i", str(path), "-map", f"0:v:{moving}", "-vf", filters, "-fps_mode", "passthrough"]
    result = _ffmpeg([*arguments, "-f", "rawvideo", "-"])
    if result is None and not grey and kind is not None and kind.pixels.startswith("gray"):
        return show(path, kind, grey=True)  # zscale refuses some of its tags
    if result is None:
        return None
    samples, output = result
    by_filter: dict[str, list[dict[str, str]]] = {}
    for line in output.splitlines():
        if number := _FILTER.search(line):
            facts = dict(_FACT.findall(line))
            if "pts_time" in facts:
                by_filter.setdefault(number[1], []).append(facts)
            elif "color_range" in facts:
                by_filter[number[1]][-1] |= facts
    stored, deepened = by_filter.values()
    if stored[0]["fmt"].startswith("gray") and not grey:
        return show(path, kind, grey=True)
    width, height = map(int, deepened[0]["s"].split("x"))
    planes = 1 if deepened[0]["fmt"].startswith("gray") else 3
    bits = int((re.search(r"\d+", deepened[0]["fmt"].replace("yuv444p", "")) or ["8"])[0])
    levels = np.frombuffer(samples, np.uint8 if bits == 8 else "<u2").reshape(-1, planes, height, width).astype(float)
    frames = _to_rgb(levels, bits, deepened[0]["fmt"], stored[0])
    if frames is not None and kind is not None and "displaymatrix" in output:
        frames = kind.turn(frames)
    return Decoded(frames, [float(item["pts_time"]) for item in stored], stored[0])


def _to_rgb(levels: ndarray, bits: int, pixels: str, stored: dict[str, str]) -> ndarray | None:
    """Return samples as RGB, by H.273, clause 8.3, None for an unknown matrix.

    Without a tag, grey has full range and all else limited range.
    """
    if pixels.startswith("gbrp"):
        return levels[:, [2, 0, 1]].transpose(0, 2, 3, 1) * 255 / (2**bits - 1)
    untagged = stored["color_range"] == "unknown"
    full = stored["color_range"] == "pc" or (untagged and stored["fmt"].startswith(("gray", "yuvj")))
    top, step = 2**bits - 1, 2 ** (bits - 8)
    luma = levels[:, 0] / top if full else (levels[:, 0] / step - 16) / 219
    if levels.shape[1] == 1:
        return np.repeat(255 * luma.clip(0, 1)[..., None], 3, axis=-1)
    if stored["color_space"] not in MATRICES:
        return None
    blue, red = ((levels[:, plane] - 2 ** (bits - 1)) / (top if full else 224 * step) for plane in (1, 2))
    k_red, k_blue = MATRICES[stored["color_space"]]
    r, b = luma + 2 * (1 - k_red) * red, luma + 2 * (1 - k_blue) * blue
    g = (luma - k_red * r - k_blue * b) / (1 - k_red - k_blue)
    return 255 * np.stack([r, g, b], axis=-1).clip(0, 1)


def videos(chosen: Sequence[Kind], folder: Path) -> Iterator[tuple[Kind, Path]]:
    """Write videos of these kinds, and yield those that ffmpeg can write and read."""
    for number, kind in enumerate(chosen):
        path = write_video(kind, folder / f"{number:04d}")
        if path is not None:
            yield kind, path
