"""Videos of many kinds, made for tests, and what a video is to become without a file behind it."""

import contextlib
import gc
import struct
from fractions import Fraction

import av
import numpy as np

from oasis.cli import main
from oasis.data.video import ffmpeg, source
from oasis.data.video.colour import Colour
from oasis.data.video.source import describe_source

GREY = np.arange(4, dtype=np.uint8)[:, None, None, None] * 40 + np.zeros((48, 64, 3), np.uint8)


def noise(count, height, width, bits=8, seed=0):
    """Return frames as `source.upright_frames` gives them for RGB of so many bits."""
    levels = np.random.default_rng(seed).integers(0, 2**bits, (count, height, width, 3))
    return list(levels.astype(np.uint8) if bits == 8 else np.rint(levels * 65535 / (2**bits - 1)).astype(np.uint16))


def smooth(count, height, width, bits=8):
    """Return frames that codecs keep well, of all levels from dark to bright."""
    ramp = np.add.outer(np.linspace(0.1, 0.6, height), np.linspace(0, 0.3, width))
    frames = [np.stack([ramp + number / (20 * count), ramp, ramp[::-1]], axis=-1) for number in range(count)]
    return [np.rint(frame * (2**bits - 1)).astype(np.uint8 if bits == 8 else np.uint16) for frame in frames]


# MP4 and MOV store a start in units of the movie, 1 ms by default.
FINE = {"movie_timescale": "720000"}


VIDEO_INPUT = ["-f", "lavfi", "-i", "testsrc=size=64x64:rate=25:duration=0.4"]
AUDIO_INPUT = ["-f", "lavfi", "-i", "sine=duration=0.4:sample_rate=48000"]


def write_with_ffmpeg(path, *arguments):
    """Write a video by ffmpeg."""
    done, output = ffmpeg.run_ffmpeg(*arguments, str(path))
    assert done, output
    return path


def boxed(path, kind, content):
    """Put a box into the description of the samples of an MP4 of H.264 or HEVC, behind the decoder's settings."""
    record = struct.pack(">I4s", 8 + len(content), kind) + content
    video_file = bytearray(path.read_bytes())
    sample, offset = (
        (b"hvc1", video_file.find(b"hvcC") - 4) if b"hvcC" in video_file else (b"avc1", video_file.find(b"avcC") - 4)
    )
    offset += struct.unpack_from(">I", video_file, offset)[0]
    for box in (b"moov", b"trak", b"mdia", b"minf", b"stbl", b"stsd", sample):
        start = video_file.index(box, video_file.index(b"moov")) - 4
        struct.pack_into(">I", video_file, start, struct.unpack_from(">I", video_file, start)[0] + len(record))
    path.write_bytes(video_file[:offset] + record + video_file[offset:])
    return path


def encode(
    path,
    images=GREY,
    *,
    codec="libx264",
    pixels="yuv420p",
    kind=None,
    times=None,
    tick=Fraction(1, 25),
    prepare=None,
    audio=None,
    options=None,
    settings=None,
):
    """Write RGB frames with settings that the project's writers lack; `times` are in ticks, `audio` names a codec.

    `options` are the encoder's, `settings` the container's.
    """
    with av.open(str(path), "w", format=kind, options=settings or {}) as container:
        stream = container.add_stream(codec, rate=25, options=options or {})
        stream.height, stream.width, stream.pix_fmt = *images[0].shape[:2], pixels
        stream.codec_context.time_base = tick
        if prepare:
            prepare(stream)
        audio_stream = container.add_stream(audio, rate=48000) if audio else None
        if audio_stream:
            audio_stream.codec_context.layout = "mono"
            audio_stream.metadata["language"] = "fin"
            container.metadata["title"] = "A title"
        for number, image in enumerate(images):
            form = {3: "rgb24", 4: "rgba"}[image.shape[2]] if image.dtype == np.uint8 else "rgb48le"
            frame = av.VideoFrame.from_ndarray(image, format=form).reformat(format=pixels)
            frame.pts, frame.time_base = times[number] if times else number, tick
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))
        if audio_stream:
            container.mux(_encode_audio(audio_stream, round(len(images) * 1920)))
    return path


def repacked(source, target, change=lambda number, packet: None, **options):
    """Copy the packets of a video of 25 frames per second into another container, each as `change` leaves it."""
    with av.open(str(source)) as before, av.open(str(target), "w", **options) as after:
        stream = after.add_stream_from_template(before.streams.video[0])
        stream.time_base = Fraction(1, 25)
        for number, packet in enumerate(packet for packet in before.demux(video=0) if packet.size):
            change(number, packet)
            packet.stream = stream
            after.mux(packet)
    return target


def _encode_audio(stream, samples):
    wave = (np.random.default_rng(0).standard_normal((1, samples)) * 3000).astype(np.int16)
    frame = av.AudioFrame.from_ndarray(wave, format="s16", layout="mono")
    frame.sample_rate, frame.pts, frame.time_base = 48000, 0, Fraction(1, 48000)
    resampler = av.AudioResampler(stream.codec_context.format, "mono", 48000, stream.codec_context.frame_size or 1024)
    parts = [*resampler.resample(frame), *resampler.resample(None)]
    return [packet for part in [*parts, None] for packet in stream.encode(part)]


def plain(folder, height, width, *, bits=8, fps=Fraction(25), tick=None, **more):
    """Return a source of RGB, without anything beside it."""
    properties = {
        "path": folder,
        "height": height,
        "width": width,
        "bits": bits,
        "fps": fps,
        "time_base": tick or 1 / fps,
        "constant_rate": True,
        "tags": source.Tags(),
        "colour": Colour(pixels="rgb24", matrix=None, full_range=True),
        "pixel_aspect": Fraction(1),
        "frames": None,
        "decoder": "png",
        "interlaced": False,
    }
    return source.Source(**(properties | more))


def upscaled(before, after, *options):
    """Make a clip larger by the command."""
    assert main(["upscale", str(before), str(after), "--model", "bicubic", *options]) == 0
    return after


def seconds(path):
    """Return when every frame of a clip is shown."""
    properties = describe_source(path)
    return [pts * properties.time_base for pts, _ in properties.times]


def packets(path, kind):
    """Return (seconds, bytes) of the packets of one kind of stream."""
    with av.open(str(path)) as container:
        stream = next(stream for stream in container.streams if stream.type == kind)
        return [(packet.pts * packet.time_base, bytes(packet)) for packet in container.demux(stream) if packet.size]


def beside(path):
    """Return kind and codec of the audio, text and files beside the video, in order."""
    with av.open(str(path)) as container:
        streams = [stream for stream in container.streams if stream.type in ("audio", "subtitle", "attachment")]
        return [(stream.type, stream.codec_context and stream.codec_context.codec.canonical_name) for stream in streams]


@contextlib.contextmanager
def uncollected():
    """Stop the garbage collector; yield a function that counts the packets and frames that are new since, and alive."""
    gc.freeze()  # hides what other tests hold: to look through it takes seconds
    gc.disable()
    try:
        yield lambda: sum(type(item) in (av.Packet, av.VideoFrame) for item in gc.get_objects())
    finally:
        gc.enable()
        gc.unfreeze()
