import hashlib
import re
from pathlib import Path

import pytest
from messages import raises_about

from oasis.core import files
from oasis.core.files import weights_folder
from oasis.data import legacy, weights
from oasis.score.registry import METRICS


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    return tmp_path


def known(monkeypatch: pytest.MonkeyPatch, sha256: str | None) -> weights.Weight:
    weight = weights.Weight(
        name="toy", file="toy.pth", sha256=sha256, sources=("https://there/toy.pth",), licence="MIT", what="toy"
    )
    monkeypatch.setitem(weights.WEIGHTS, "toy", weight)
    return weight


def test_the_folder_is_the_variable_or_the_cache(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert weights_folder() == folder
    monkeypatch.setenv("OASIS_WEIGHTS", "~/weights")  # as in a file of variables
    assert weights_folder() == Path.home() / "weights"
    monkeypatch.setenv("OASIS_WEIGHTS", "")
    assert weights_folder() == Path.home() / ".cache" / "oasis-vsr"


def test_missing_weights_are_named_with_the_command_that_brings_them(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known(monkeypatch, None)
    sentence = f"toy.pth {folder} fetch"
    with raises_about(sentence, weights.MissingWeights):
        weights.find_weights("toy")
    assert weights.weights_state("toy") == "missing"
    (folder / "toy.pth").mkdir()
    assert weights.weights_state("toy") == "missing"


def test_weights_are_missing_also_for_a_user_without_a_home(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known(monkeypatch, None)
    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)  # as in a container that runs under an arbitrary user ID
    assert weights.weights_state("toy") == "missing"


def test_right_weights_are_found_and_wrong_ones_refused(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known(monkeypatch, hashlib.sha256(b"right").hexdigest())
    path = folder / "toy.pth"
    path.write_bytes(b"right")
    assert weights.find_weights("toy") == path and weights.weights_state("toy") == "here"
    path.write_bytes(b"wrong!")
    with raises_about(f"{path} toy sha256 {weights.hash_weights('toy')}"):
        weights.find_weights("toy")
    assert weights.weights_state("toy") == "wrong"


def test_a_file_that_earlier_versions_took_is_found_until_the_new_one_is_here(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known(monkeypatch, hashlib.sha256(b"right").hexdigest())
    monkeypatch.setitem(legacy.COMPLETE_NETWORKS, "toy", [("toy-1.pth", hashlib.sha256(b"whole").hexdigest())])
    (folder / "toy-1.pth").write_bytes(b"whole")
    assert (
        weights.find_weights("toy") == folder / "toy-1.pth"
        and weights.hash_weights("toy") == hashlib.sha256(b"whole").hexdigest()
    )
    (folder / "toy-1.pth").write_bytes(b"other")
    assert weights.weights_state("toy") == "wrong"
    (folder / "toy.pth").write_bytes(b"right")
    assert weights.find_weights("toy") == folder / "toy.pth"


def test_a_hash_that_nobody_states_is_reported_and_not_checked(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known(monkeypatch, None)
    (folder / "toy.pth").write_bytes(b"any")
    assert weights.weights_state("toy") == "here" and weights.hash_weights("toy") == hashlib.sha256(b"any").hexdigest()


def test_a_file_is_hashed_once(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    known(monkeypatch, hashlib.sha256(b"right").hexdigest())
    (folder / "toy.pth").write_bytes(b"right")
    hashed = []
    monkeypatch.setattr(
        weights.files, "sha256", lambda path: hashed.append(path) or hashlib.sha256(path.read_bytes()).hexdigest()
    )
    for _ in range(3):
        weights.find_weights("toy")
    assert len(hashed) == 1


def test_every_weight_says_where_it_is_from_and_what_it_is_for() -> None:
    assert len({weight.file for weight in weights.WEIGHTS.values()}) == len(weights.WEIGHTS)
    for name, weight in weights.WEIGHTS.items():
        assert name == weight.name and weight.licence and weight.what
        addresses = [source for source in weight.sources if isinstance(source, str)]
        assert all(address.startswith("https://") for address in addresses)
        assert weight.sha256 is None or re.fullmatch("[0-9a-f]{64}", weight.sha256)
        stated = re.search(r"-([0-9a-f]{8})\.pth$", weight.file)  # the publishers' custom: the hash's first digits
        assert not stated or (weight.sha256 or "").startswith(stated[1])


def test_every_weight_of_a_metric_is_listed_with_its_licence() -> None:
    listed = (Path(__file__).parents[2] / "THIRD_PARTY.md").read_text(encoding="utf-8")
    of_metrics = [w for w in weights.WEIGHTS.values() if not w.network]  # the others have cards
    assert [w.name for w in of_metrics if f"| {w.name} | {w.licence} | {w.what} |" not in listed] == []


def test_metrics_and_weights_need_each_other() -> None:
    needed = {weight for metric in METRICS.values() for weight in metric.weights}
    assert needed <= set(weights.WEIGHTS)


def test_the_hashes_of_the_shared_files(shared) -> None:  # type: ignore[no-untyped-def]
    for name in ("niqe_basicsr", "brisque_imquality"):
        weight = weights.WEIGHTS[name]
        assert files.sha256(shared(f"data/weights/{weight.file}")) == weight.sha256
