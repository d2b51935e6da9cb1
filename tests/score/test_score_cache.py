"""Scores that earlier versions cached are reused for the same metric version and inputs, or the user learns why not."""

from dataclasses import replace
from pathlib import Path

import pytest
from code_edits import edited_code, with_statement

from oasis.core.files import tables
from oasis.core.runs.store import Store
from oasis.score import cache as score_cache
from oasis.score import provenance, registry
from oasis.score.accepted_code import ACCEPTED_CODE
from oasis.score.cache import ScoreCache
from oasis.score.request import ClipJob

JOB = ClipJob(
    **{"clip": "boat", "output": Path("a.mkv"), "reference": Path("gt.mkv"), "has_reference": True, "rendered": False},
    **{"lq": None, "lengths": (5,), "native": None, "scale": 4, "measures": ("psnr@y",), "policy": "none"},
    **{"generated": False, "device": "cpu", "threads": 1},
)
HASHES = {"output": "aa", "reference": "bb", "lq": ""}
MACHINE = {"python": "3.11.7"}
RECORD = {"result": {"value": 25.0, "status": "ok"}}
LEGACY_KEYS = {
    "0134afc": (
        "a41e996e48475a03ac320dae062dd767419c69a0af796d1d1b20cebd3ef365e2",
        "c8a02fb1c85289168e01d7197b407506bf7f94b0ea88ad292f3f6001edfbf90b",
    ),
    "e391b4d": (
        "6ffac2ae5f82a408e6eb066817b7b20a08d2ed7709d91a0333e32490e23c48d7",
        "9b6abfab2d3f8a700ff451b36122e8f06c345dbefbab7dc656b4cc74aad670dd",
    ),
    "f53ed83": (
        "7dec8e4daa207e0ce4de9c0d205855253a828112bc389e92366184257ed7786b",
        "651d620f6883f78b0822dd746beda7fb881616f26dc139e976e75f655f1625b7",
    ),
    "0adac6d": (
        "ed1577741a96657871bed310957a82786721cb0b064630ce8a017cb9e30917f2",
        "95e7289c470f59ca31d919bf99a36515ba4482f62079c3d437baebe1fd9e7ac5",
    ),
}
"""What each commit computes for the values above, on a CPU and on a GPU."""


def cache_with(folder: Path, key: str, record: dict = RECORD) -> ScoreCache:
    Store(folder).put(key, record)
    return ScoreCache(folder, MACHINE, {})


def test_the_scoring_code_is_registered() -> None:
    current = provenance.hash_of_all_code()[:12]
    if current != ACCEPTED_CODE:
        pytest.fail(
            "The code that computes scores has changed, so users' cached scores would be computed again.\n"
            "1. If any value changes, raise the `version` of that metric in measures.yaml. If it changes only for\n"
            "   some clips, skip their old records in execution.py, or give ClipJob a new field for them.\n"
            f'2. In oasis/score/accepted_code.py, set\nACCEPTED_CODE = "{current}"',
            pytrace=False,
        )


@pytest.mark.parametrize(
    ("changed", "is_kept"),
    [(path, True) for path in ("__init__.py", "cli/score.py", "model/dit.py", "data/weights.yaml")]
    + [
        (path, False)
        for path in ("score/metrics/psnr.py", "data/video/decoding.py", "data/builtin.py", "core/files/records.py")
    ],
)
def test_only_the_scoring_code_invalidates_a_value(tmp_path: Path, monkeypatch, changed, is_kept) -> None:
    cache = ScoreCache(tmp_path, MACHINE, {})
    monkeypatch.setattr(score_cache, "ACCEPTED_CODE", provenance.hash_of_all_code()[:12])
    cache.put(JOB, "psnr@y", HASHES, RECORD)
    with edited_code({changed: with_statement}):
        assert (cache.get(JOB, "psnr@y", HASHES) == RECORD) == is_kept
        monkeypatch.setattr(score_cache, "ACCEPTED_CODE", provenance.hash_of_all_code()[:12])
        assert cache.get(JOB, "psnr@y", HASHES) == RECORD


@pytest.mark.parametrize("commit", LEGACY_KEYS)
def test_a_legacy_record_is_adopted_and_then_follows_the_code(commit: str, tmp_path: Path, monkeypatch) -> None:
    cache = cache_with(tmp_path, key := LEGACY_KEYS[commit][0])
    assert cache.get(JOB, "psnr@y", HASHES) == RECORD
    assert [path.stem for path in tmp_path.iterdir()] == [key]  # a dry run changes nothing
    cache.adopt_legacy_records()
    (path,) = tmp_path.iterdir()
    assert path.stem != key and cache.get(JOB, "psnr@y", HASHES) == RECORD
    monkeypatch.setattr(provenance, "hash_of_all_code", lambda: "edited")
    assert cache.get(JOB, "psnr@y", HASHES) is None


def test_a_legacy_record_is_not_used_for_anything_else(tmp_path: Path, monkeypatch) -> None:
    cache = cache_with(tmp_path, LEGACY_KEYS["0134afc"][0])
    assert cache.get(JOB, "ssim@y", HASHES) is None
    assert cache.get(JOB, "psnr@y", HASHES | {"output": "cc"}) is None
    assert cache.get(replace(JOB, policy="shift"), "psnr@y", HASHES) is None
    corrected = replace(registry.find("psnr@y"), version=2)
    monkeypatch.setattr(registry, "find", lambda name: corrected)
    assert cache.get(JOB, "psnr@y", HASHES) is None


@pytest.mark.parametrize(("reason", "is_kept"), [("nan, which is not a valid score", False), ("too small", True)])
def test_a_clip_that_failed_for_one_undefined_frame_is_scored_again(tmp_path: Path, reason, is_kept) -> None:
    assert ScoreCache(tmp_path, MACHINE, {}).is_stale(JOB, "psnr@y", reason, {"frames": 3}, None) != is_kept


def test_legacy_refusals_and_values_computed_with_tf32_are_not_reused(tmp_path: Path) -> None:
    refused = {"result": {"status": "failed", "lasting": True}}
    assert cache_with(tmp_path, LEGACY_KEYS["e391b4d"][0], refused).get(JOB, "psnr@y", HASHES) is None
    on_gpu = replace(JOB, device="cuda")
    caches = {commit: cache_with(tmp_path / commit, keys[1]) for commit, keys in LEGACY_KEYS.items()}
    assert [commit for commit, cache in caches.items() if cache.get(on_gpu, "psnr@y", HASHES)] == ["f53ed83", "0adac6d"]


@pytest.mark.parametrize(
    ("version", "environment", "cause"),
    [
        (1, {"python": "3.10.1"}, "python was 3.10.1 and is 3.11.7"),
        (0, {}, "psnr@y was corrected"),
        (1, {"source_sha256": "other", "oasis": "0.1.0"}, "OASIS 0.1.0"),
        (1, {}, ""),
    ],
)
def test_the_user_learns_why_a_stored_value_is_computed_again(tmp_path: Path, capsys, version, environment, cause):
    row = {"method": "m", "dataset": "d", "clip": "boat", "measure": "psnr@y", "version": version, "status": "ok"}
    row |= {"value": 25.0, "frames": 5, "align": "none", "output_sha256": "", "reference_sha256": "", "reason": ""}
    environment = MACHINE | {"source_sha256": provenance.hash_of_all_code()} | environment
    tables.write_rows(tmp_path / "scores.csv", tables.Score, [tables.Score(**row)], {"environment": environment})
    cache = ScoreCache(tmp_path / "rows", MACHINE, {})
    assert cache.get(JOB, "psnr@y", HASHES) is None and cache.get(JOB, "ssim@y", HASHES) is None
    cache.adopt_legacy_records()
    said = capsys.readouterr().err
    assert cause in said and ("1 stored" in said) == bool(cause)
