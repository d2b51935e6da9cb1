"""Scores that commit 0134afc cached are reused, once, and only for the same metric version and inputs."""

from dataclasses import replace
from pathlib import Path

import pytest

from oasis import runs
from oasis.score import provenance, registry
from oasis.score.cache import ScoreCache
from oasis.score.request import ClipJob

JOB = ClipJob(
    **{"clip": "boat", "output": Path("a.mkv"), "reference": Path("gt.mkv"), "has_reference": True, "rendered": False},
    **{"lq": None, "lengths": (5,), "native": None, "scale": 4, "measures": ("psnr@y",), "policy": "none"},
    **{"generated": False, "device": "cpu", "threads": 1},
)
HASHES = {"output": "aa", "reference": "bb", "lq": ""}
MACHINE = {"python": "3.11.7"}
LEGACY_KEY = "a41e996e48475a03ac320dae062dd767419c69a0af796d1d1b20cebd3ef365e2"
"""What 0134afc computes for the values above."""


@pytest.fixture
def cache(tmp_path: Path) -> ScoreCache:
    runs.Store(tmp_path).put(LEGACY_KEY, {"value": 25.0})
    return ScoreCache(tmp_path, MACHINE, {})


def test_a_legacy_record_is_adopted_and_then_follows_the_code(cache: ScoreCache, tmp_path: Path, monkeypatch) -> None:
    assert cache.get(JOB, "psnr@y", HASHES) == {"value": 25.0}
    assert [path.stem for path in tmp_path.iterdir()] == [LEGACY_KEY]  # a dry run changes nothing
    cache.adopt_legacy_records()
    (path,) = tmp_path.iterdir()
    assert path.stem != LEGACY_KEY and cache.get(JOB, "psnr@y", HASHES) == {"value": 25.0}
    monkeypatch.setattr(provenance, "hash_of_code", lambda metric: "edited")
    assert cache.get(JOB, "psnr@y", HASHES) is None


def test_a_legacy_record_is_not_used_for_anything_else(cache: ScoreCache, monkeypatch) -> None:
    assert cache.get(JOB, "ssim@y", HASHES) is None
    assert cache.get(JOB, "psnr@y", HASHES | {"output": "cc"}) is None
    assert cache.get(replace(JOB, policy="shift"), "psnr@y", HASHES) is None
    corrected = replace(registry.find("psnr@y"), version=2)
    monkeypatch.setattr(registry, "find", lambda name: corrected)
    assert cache.get(JOB, "psnr@y", HASHES) is None
