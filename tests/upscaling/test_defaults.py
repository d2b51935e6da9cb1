"""Without --model, existing outputs keep their network, and new ones get the best installed network for video."""

import csv
import json
from pathlib import Path
from statistics import fmean

import pytest
from mini_models import moving

from oasis.cli import main
from oasis.data import weights
from oasis.data.video.target import write_clip
from oasis.model.loading import packaged_routing
from oasis.model.tiling import Tiling
from oasis.upscaling import defaults


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the empty folder of weights."""
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path / "weights"))
    return tmp_path / "weights"


def test_the_best_installed_network_is_chosen(monkeypatch: pytest.MonkeyPatch) -> None:
    assert defaults.choose_network([]) == (defaults.BUILT_IN, defaults.ADVICE)
    installed = {"realesrgan-x4plus", "imdn"}
    monkeypatch.setattr(weights, "weights_state", lambda name: "here" if name in installed else "missing")
    assert defaults.choose_network([])[0] == "realesrgan-x4plus"
    installed.add("realesr-general-x4v3")
    assert defaults.choose_network([])[0] == "realesr-general-x4v3"


@pytest.mark.parametrize(
    ("model", "sha256", "name"),
    [
        ("oasis-tiny", "0a5279bf12", "tiny@0a5279bf"),  # as it was in 0.1.0
        ("oasis-tiny", packaged_routing("tiny").weights_sha256, "tiny"),
        ("oasis-tiny", "ffff", None),  # somebody's own, called like ours
        ("oasis-tiny", packaged_routing("tiny-routed").weights_sha256, "tiny-routed"),
        ("imdn", "ffff", "imdn"),
        ("bicubic", "", "bicubic"),
        ("somebody's", "ffff", None),
    ],
)
def test_an_existing_output_keeps_its_network(
    model: str, sha256: str, name: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(weights, "weights_state", lambda name: "here")
    settings = json.dumps({"model": model, "weights_sha256": sha256})
    (tmp_path / "done.mkv.json").write_text(settings)
    outputs = [tmp_path / "new.mkv", tmp_path / "done.mkv"]
    assert defaults.choose_network(outputs)[0] == "realesr-general-x4v3"  # a record alone is no output
    (tmp_path / "done.mkv").touch()
    if name is None:  # another network would replace what it made
        with pytest.raises(ValueError, match=rf"done\.mkv: .*{model}.*--model"):
            defaults.choose_network(outputs)
        assert defaults.choose_network(outputs, replace=True)[0] == "realesr-general-x4v3"
    else:
        assert defaults.choose_network(outputs)[0] == name
    (tmp_path / ".new.mkv.parts").mkdir()
    (tmp_path / ".new.mkv.parts" / "run.json").write_text(f'{{"settings": {settings.replace(model, "rlfn")}}}')
    assert defaults.choose_network(outputs)[0] == "rlfn"


@pytest.mark.parametrize(("height", "width"), [(360, 640), (128, 256), (1080, 1920), (48, 80), (9, 500)])
def test_tiles_cover_the_frame_and_cost_less_than_the_usual_ones(height: int, width: int, tmp_path: Path) -> None:
    def cost(tiling: Tiling) -> float:
        calls = tiling.calls((1, height, width)).items()
        return sum(count * h * w * (1 + h * w / defaults.PIXELS_OF_ATTENTION) for (_, h, w), count in calls)

    tiling = defaults.choose_tiling(tmp_path / "new.mkv", height, width)
    assert cost(tiling) <= cost(Tiling()) and min(tiling.height, tiling.width) >= min(defaults.SMALLEST_TILE, height)
    assert tiling.frames * height * width <= 9 * 1920 * 1080  # which takes 8 GB


def test_a_resumed_run_keeps_its_tiles(tmp_path: Path) -> None:
    (tmp_path / ".out.mkv.parts").mkdir()
    (tmp_path / ".out.mkv.parts" / "run.json").write_text('{"settings": {"model": "oasis-tiny", "tile": "17x48x80"}}')
    assert defaults.choose_tiling(tmp_path / "out.mkv", 360, 640) == Tiling()


@pytest.mark.slow
def test_the_command_reports_the_chosen_network(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_clip(tmp_path / "video.mkv", moving(2, 8, 12), 24)
    video_file, out = str(tmp_path / "video.mkv"), tmp_path / "video-x4.mp4"
    assert main(["upscale", video_file]) == 0
    output = capsys.readouterr()
    assert output.err.splitlines()[0] == f"tiny-routed: {defaults.ADVICE}"
    assert "oasis fetch realesr-general-x4v3" in defaults.ADVICE
    assert "trained with" in output.out
    assert main(["upscale", video_file, "--model", "bicubic"]) == 0
    first_output = out.read_bytes()
    assert ".replaced-1" in capsys.readouterr().err
    assert main(["upscale", video_file]) == 0
    output = capsys.readouterr()
    assert output.err.startswith(f"bicubic: {out} ")
    assert "already" in output.out and out.read_bytes() == first_output


def test_options_for_attention_heads_mean_the_network_that_has_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(weights, "weights_state", lambda name: "here")
    write_clip(tmp_path / "video.mkv", moving(1, 8, 12), 24)
    assert main(["upscale", str(tmp_path / "video.mkv"), str(tmp_path / "out.mkv"), "--backend", "masked"]) == 0
    assert "oasis-tiny, dense, attention masked" in capsys.readouterr().out


def test_the_reason_states_what_was_measured() -> None:
    rows = Path(__file__).parents[2] / "reports" / "results" / "real_video.csv"
    with rows.open(encoding="utf-8") as file:
        result = [(row["method"], float(row["lpips@alex"])) for row in csv.DictReader(file)]
    means = {name: f"{fmean(value for method, value in result if method == name):.2f}" for name in dict(result)}
    best, bicubic, slow = (means[name] for name in ("realesr-general-x4v3", "bicubic", "realesrgan-x4plus"))
    assert f"LPIPS {best}; bicubic {bicubic}; realesrgan-x4plus {slow}" in defaults.REASON
    assert f"LPIPS {best} on 21 real videos; bicubic {bicubic}" in defaults.ADVICE
