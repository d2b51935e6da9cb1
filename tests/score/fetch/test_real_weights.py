"""The measures with the weights that papers use them with, which come through the package index."""

import dataclasses
import hashlib
import re
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import skimage
import torch
from local_server import Server
from PIL import Image

from oasis.cli import main
from oasis.data import weights
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.score import fetch, registry
from oasis.score.metrics import dover, groups, loading, perceptual
from oasis.score.metrics.meter import Setting, measure_frames

pytestmark = pytest.mark.slow
cv2 = pytest.importorskip("cv2", exc_type=ImportError)

Published = Callable[..., Path]


@pytest.mark.parametrize("name", ["lpips@alex", "lpips@vgg", "dists@pyiqa"])
def test_a_metric_gives_the_value_of_its_official_code(
    name: str, published: Published, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("lpips", "dists")))
    example = registry.find(name).example
    assert example
    value = groups.measure_example([name], None)[name]
    assert groups.describe_mismatch(name, example, value) is None
    assert value == pytest.approx(example.value, abs=1e-4)


@pytest.mark.exhaustive
def test_clip_iqa_of_a_photograph_is_that_of_openais_code(
    published: Published, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With the weights that Hugging Face has, and that code's own network, of which CLIP-IQA drops the positions."""
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("clipiqa")))
    photograph = np.array(Image.open(Path(skimage.__file__).parent / "data/chelsea.png").convert("RGB"))
    result = measure_frames(perceptual.make, "clipiqa@pyiqa", [photograph])
    with loading.clip_importable():
        import clip
        from clip.model import build_model
    prompts = ("Good image", "bad image", "Sharp image", "blurry image", "sharp edges", "blurry edges")
    prompts += ("High resolution image", "low resolution image", "Noise-free image", "noisy image")
    network = build_model(loading.load_tensors(weights.find_weights("clipiqa"))).float().eval()
    cells = (photograph.shape[0] // 32) * (photograph.shape[1] // 32)
    network.visual.attnpool.positional_embedding = torch.nn.Parameter(torch.zeros(cells + 1, 2048))
    mean = torch.tensor([0.48145466, 0.4578275, 0.40821073])[:, None, None]
    deviation = torch.tensor([0.26862954, 0.26130258, 0.27577711])[:, None, None]
    image = (torch.from_numpy(photograph).permute(2, 0, 1)[None] / 255 - mean) / deviation
    with torch.inference_mode():
        logits, _ = network(image, clip.tokenize(prompts))
    assert result == pytest.approx(float(logits.reshape(5, 2).softmax(dim=1)[:, 0].mean()), abs=1e-5)


@pytest.fixture
def mirror(published: Published, server: Server, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Serve the real weights of lpips@alex; return the folder of weights, which is empty."""
    file = "alexnet_features.safetensors"
    server.files[f"/{file}"] = (published("lpips@alex") / file).read_bytes()
    monkeypatch.setenv("OASIS_MIRROR", server.address)
    return folder


def test_a_metric_that_fails_its_check_keeps_its_weights_and_is_not_used_until_it_passes(
    mirror: Path, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    setting = Setting(clip="clip", frames=1, height=96, width=128)
    with monkeypatch.context() as broken:
        broken.setattr(groups, "measure_example", lambda names, path: dict.fromkeys(names, 0.25))
        for _ in range(2):  # the second call downloads nothing, and checks again
            with pytest.raises(UserError, match=r"lpips@alex gives 0\.2500 .* 0\.1157"):
                list(fetch.download(["lpips@alex"]))
    assert weights.weights_state("alexnet") == "here" and len(server.asked) == 1
    meters, errors = groups.make_meters(["psnr@y", "lpips@alex-every10", "lpips@tecogan"], setting)
    assert [meter.names for meter in meters] == [("psnr@y",)]
    assert all(isinstance(error, weights.MissingWeights) and "0.2500" in str(error) for error in errors.values())
    assert main(["fetch", "lpips@alex"]) == 0
    assert not groups.make_meters(["lpips@alex-every10"], setting)[1]


def test_a_check_that_was_skipped_is_repeated_until_it_has_passed(
    mirror: Path, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    metric, content = registry.find("lpips@alex"), b"an input"
    address, sha256 = f"{server.address}/demo.bin", hashlib.sha256(content).hexdigest()
    example = dataclasses.replace(metric.example, address=address, sha256=sha256)
    monkeypatch.setitem(registry.METRICS, metric.name, dataclasses.replace(metric, example=example))
    inputs = []

    def measure(names, path):
        inputs.append(path)
        return dict.fromkeys(names, example.value)

    monkeypatch.setattr(groups, "measure_example", measure)
    assert "not checked yet" in list(fetch.download(["lpips@alex"]))[-1] and not inputs
    server.files["/demo.bin"] = content
    for _ in range(2):
        list(fetch.download(["lpips@alex"]))
    assert inputs == [mirror / "demo.bin"] and inputs[0].read_bytes() == content


def test_dovers_expected_values_follow_from_what_its_authors_published() -> None:
    """The README has z-scores of the demo clip; means and deviations are those of dover_predictions/val-*.pkl."""
    published = [  # (z-score, mean, deviation) of the technical and of the aesthetic branch
        ((0.10, -0.082716, 0.037731), (0.51, 0.110497, 0.073545)),  # LIVE-VQC
        ((0.77, -0.110810, 0.041641), (1.21, 0.045986, 0.084392)),  # KoNViD-1k
        ((0.59, -0.104768, 0.044160), (0.85, 0.072793, 0.088854)),  # LSVQ test
        ((0.25, -0.089355, 0.041571), (0.25, 0.129613, 0.075709)),  # LSVQ 1080p
        ((0.65, -0.104739, 0.039823), (0.86, 0.079201, 0.080530)),  # YouTube-UGC
    ]
    for branches in published:
        technical, aesthetic = (mean + z * deviation for z, mean, deviation in branches)
        for metric in registry.metrics_of_family("dover"):
            if metric.name == "dover@dove-released":  # one draw; the checks of the others cover its weights
                continue
            value = dover.fuse_scores(metric.name, {"technical": technical, "aesthetic": aesthetic})
            assert metric.example and metric.example.value == pytest.approx(value, abs=2e-3)


def test_short_names_are_scored_as_typed(
    mirror: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    noise = np.random.default_rng(0).integers(0, 256, (3, 12, 16, 3), dtype=np.uint8)
    frames = np.stack([cv2.resize(frame, (64, 48), interpolation=cv2.INTER_CUBIC) for frame in noise])
    for subfolder, pixels in (
        ("gt", frames),
        ("out", np.stack([cv2.GaussianBlur(frame, (0, 0), 1) for frame in frames])),
    ):
        (tmp_path / subfolder).mkdir()
        write_clip(tmp_path / subfolder / "clip.mkv", torch.from_numpy(pixels).permute(0, 3, 1, 2), 25)
    monkeypatch.chdir(tmp_path)
    typed = ["score", "--outputs", "out", "--gt", "gt", "--metrics", "psnr,ssim,lpips", "--workers", "1"]
    assert main(typed) == 1
    output = capsys.readouterr()
    assert re.findall(r"^note: (\w+) means ([\w@]+):", output.err, re.MULTILINE) == [
        ("psnr", "psnr@y"),
        ("ssim", "ssim@y"),
        ("lpips", "lpips@alex"),
    ]
    assert "oasis fetch alexnet" in (tmp_path / "runs/score-out-gt/scores.csv").read_text()
    assert main([*typed, "--fetch"]) == 0
    assert (mirror / "alexnet_features.safetensors").exists()
    assert "lpips@alex" in capsys.readouterr().out
