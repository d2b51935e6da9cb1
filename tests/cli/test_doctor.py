"""The doctor names everything it looks at and never raises."""

from importlib import metadata

import pytest

from oasis.attention.kernels import BACKENDS
from oasis.cli import doctor, main
from oasis.model.checkpoint import LoadedWeights


@pytest.fixture(autouse=True)
def no_compiler(monkeypatch):
    """Run every backend except flex attention, whose compilation takes a minute; test_flex.py covers it."""
    real = doctor.attend

    def attend(*tensors, backend):
        if backend == "flex":
            raise RuntimeError("not compiled in this test")
        return real(*tensors, backend=backend)

    monkeypatch.setattr(doctor, "attend", attend)


def line(lines, *args):
    result = [text for text in lines if text.split()[: len(args)] == list(args)]
    assert len(result) == 1, (args, lines)
    return result[0]


def test_everything_has_its_line(capsys):
    assert main(["doctor"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("oasis-vsr ") and "Python" in lines[0]
    for name in doctor.PACKAGES:
        assert metadata.version(name) in line(lines, "package", name)
    for backend in BACKENDS:
        result = line(lines, "attention", backend, "on", "cpu")
        if backend in ("flex", "varlen", "triton"):  # the last two need CUDA
            assert "FAILS" in result
        else:
            assert "works" in result and float(result.split()[-1].strip(")")) < 1e-5
    for codec in doctor.CODECS:
        assert "works" in line(lines, "codec", codec)
    assert "threads" in line(lines, "device", "cpu")
    for phrase in (
        ("device", "cuda"),
        ("tool", "ffmpeg"),
        ("tool", "OpenCV"),
        ("tool", "C++", "compiler"),
        ("model", "tiny"),
        ("optional", "triton"),
    ):
        line(lines, *phrase)


@pytest.mark.parametrize("message", ["no C++ compiler\nsecond line", "", "x" * 500])
def test_what_fails_says_why(monkeypatch, message):
    def fail(*_, **__):
        raise RuntimeError(message)

    for location, name in (
        (metadata, "version"),
        (doctor, "attend"),
        (doctor, "load_model"),
        (doctor.av, "Codec"),
        (doctor.opencv, "load_opencv"),
    ):
        monkeypatch.setattr(location, name, fail)
    lines = list(doctor.check_machine())
    expected = f"FAILS: RuntimeError: {message.splitlines()[0][:200] if message else ''}"
    for phrase in (
        ("package", "pyiqa"),
        ("attention", "folded", "on", "cpu"),
        ("model", "tiny"),
        ("codec", "libx264"),
        ("tool", "OpenCV"),
    ):
        assert line(lines, *phrase).endswith(expected)


def test_a_backend_that_computes_something_else_fails(monkeypatch):
    real = doctor.attend
    monkeypatch.setattr(
        doctor, "attend", lambda *tensors, backend: real(*tensors, backend=backend) + (backend == "folded")
    )
    lines = list(doctor.check_machine())
    assert "FAILS" in line(lines, "attention", "folded", "on", "cpu")
    assert "works" in line(lines, "attention", "masked", "on", "cpu")


def test_random_weights_in_place_of_the_model_are_told(monkeypatch):
    monkeypatch.setattr(doctor, "load_model", lambda name: LoadedWeights(None, "ab" * 32, trained=False))
    assert line(list(doctor.check_machine()), "model", "tiny").endswith("loads, UNTRAINED WEIGHTS, sha256 abababababab")


def test_missing_tools_are_told(monkeypatch):
    monkeypatch.setattr(doctor.shutil, "which", lambda name: None)
    monkeypatch.setattr(doctor.importlib.util, "find_spec", lambda name: None)
    lines = list(doctor.check_machine())
    assert "not installed" in line(lines, "tool", "C++", "compiler")
    assert "not installed" in line(lines, "optional", "triton")
