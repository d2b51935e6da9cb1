"""Odd videos by the command: upscaled exactly, or refused in one sentence that leaves nothing."""

from pathlib import Path

import pytest
from made import GREY, beside, encode, seconds, upscaled
from mini_models import checkpoint
from odd import BROKEN, READ, REFUSED

from oasis.cli import main
from oasis.data.video.source import describe_source

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return checkpoint(tmp_path_factory.mktemp("model") / "little")


@pytest.mark.parametrize("name", READ)
@pytest.mark.sampled(9)
def test_what_is_read_is_upscaled_exactly(tmp_path: Path, name: str) -> None:
    path = encode(tmp_path / name, **READ[name])
    out = upscaled(path, tmp_path / "out.mkv")
    before, after = describe_source(path), describe_source(out)
    assert len(after.times) == len(READ[name].get("images", GREY))
    assert (after.height, after.width, after.bits) == (4 * before.height, 4 * before.width, before.bits)
    assert len(beside(out)) == len(beside(path))
    # The clocks of some start anywhere; what comes first, audio or image, then starts at 0.
    shift = seconds(path)[0] - seconds(out)[0] if path.suffix in (".ts", ".mpg") else 0
    for old, new in zip(seconds(path), seconds(out), strict=True):
        assert abs(new - (old - shift)) <= 0.0005  # Matroska's are whole milliseconds


@pytest.mark.parametrize("name", [*REFUSED, *BROKEN])
def test_what_is_refused_leaves_nothing(tmp_path: Path, model: Path, capsys: pytest.CaptureFixture, name: str) -> None:
    if name in REFUSED:
        encode(tmp_path / name, **REFUSED[name][0])
    else:
        BROKEN[name](tmp_path / name)
    before = sorted(tmp_path.iterdir())
    assert main(["upscale", str(tmp_path / name), str(tmp_path / "out.mkv"), "--model", str(model)]) == 2
    output = capsys.readouterr().err.strip().splitlines()
    assert output[-1].startswith("error: ") and name in output[-1]
    assert sorted(tmp_path.iterdir()) == before
