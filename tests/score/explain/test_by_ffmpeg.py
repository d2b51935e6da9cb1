"""Values that the program ffmpeg prints of two files are explained, with its own command."""

import re
import subprocess
from pathlib import Path

import numpy as np
import pytest
from imageio_ffmpeg import get_ffmpeg_exe

from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor


@pytest.mark.slow
@pytest.mark.parametrize("plane", ["all planes", "luma"])
def test_what_ffmpeg_prints_is_explained(plane: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    random = np.random.default_rng(0)
    gt = random.integers(0, 256, (4, 12, 16, 3)).repeat(8, axis=1).repeat(8, axis=2).astype(np.uint8)
    noisy = np.clip(
        gt + random.normal(0, (3, 5, 8, 12), (3, 4)).T[:, None, None] + random.normal(0, 9, gt.shape), 0, 255
    )
    for name, frames in {"out": noisy.astype(np.uint8), "gt": gt}.items():
        write_clip(tmp_path / f"{name}.mkv", frames_to_tensor(frames), 25)
    paths = [str(tmp_path / name) for name in ("out.mkv", "gt.mkv")]
    graph = "format=yuv420p" if plane == "luma" else "null"
    stored = []
    for path in paths:
        stored.append(path.replace(".mkv", "-420.mkv"))
        subprocess.run(
            [get_ffmpeg_exe(), "-v", "error", "-i", path, "-vf", graph, "-c:v", "ffv1", stored[-1]], check=True
        )
    output = ""
    for metric in ("psnr", "ssim"):
        command = [get_ffmpeg_exe(), "-i", stored[0], "-i", stored[1], "-lavfi", metric, "-f", "null", "-"]
        output += subprocess.run(command, capture_output=True, text=True, check=True).stderr
    part = (r" y:", r" Y:") if plane == "luma" else (r"average:", r"All:")
    psnr, ssim = (
        float(re.search(rf"{name}.*?{item}([\d.]+)", output)[1])
        for name, item in zip(("PSNR", "SSIM"), part, strict=True)
    )  # type: ignore[index]
    status = main(
        ["score", *stored, "--align", "as-is", "--printed", f"psnr={psnr:.4f},ssim={ssim:.4f}", "--workers", "1"]
    )
    answer = capsys.readouterr().out
    assert status == 0 and "what ffmpeg prints" in answer
    assert f'"{"y" if plane == "luma" else "average"}" of its psnr' in answer
