"""The memory of a process does not grow with the video that it scores."""

import subprocess
import sys

import pytest
from imageio_ffmpeg import get_ffmpeg_exe

DECODE = """
import sys
from pathlib import Path

import psutil

from oasis.score import decoded

decoded.CACHED_BYTES = 20_000_000
with decoded.Decoders("cpu", outputs=64) as decoders:
    for frame in decoders.open(Path(sys.argv[1]), None, None, decoded.Grid(), by_opencv=False)():
        print(psutil.Process().memory_info().rss / frame.nbytes)
"""


@pytest.mark.slow
def test_the_decoded_frames_of_a_video_reuse_their_memory(tmp_path):
    video = tmp_path / "long.mp4"
    source = ["-f", "lavfi", "-i", "testsrc2=size=1280x720", "-frames:v", "300"]
    subprocess.run([get_ffmpeg_exe(), "-v", "error", *source, "-preset", "ultrafast", video], check=True)
    printed = subprocess.run([sys.executable, "-c", DECODE, video], capture_output=True, text=True, check=True)
    in_frames = [float(line) for line in printed.stdout.split()]
    assert len(in_frames) == 300
    assert max(in_frames[100:]) - max(in_frames[:100]) < 20
