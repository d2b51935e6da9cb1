"""Tables of how many keys heads need: read, written, compared, and those that are published."""

import json
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from head_tables import drawn
from head_tables import write as write_heads
from messages import assert_mentions, raises_about

from oasis.attention.patterns import GLOBAL
from oasis.cli import main
from oasis.core.pages.sections import read_section
from oasis.routing import FRAME, decide, densities
from oasis.routing.heads import DENSITY
from oasis.routing.rules import Choices
from oasis.score import fetch

STEPS = np.array([[[0.1, 0.9], [0.3, 0.2], [0.1, 0.1]], [[0.2, 0.8], [0.3, 0.2], [0.1, 0.2]]])


def test_a_table_comes_back_as_people_save_it(tmp_path: Path) -> None:
    path = tmp_path / "density.csv"
    densities.write(path, STEPS)
    assert path.read_text().splitlines()[:3] == ["Step,Layer,Head,Sparsity", "1,0,0,0.1", "1,0,1,0.9"]
    text = path.read_text()
    for saved in (text, "\ufeff" + text.replace("\n", "\r\n"), text.replace(",", ";").replace(".", ",")):
        path.write_text(saved, encoding="utf-8", newline="")
        np.testing.assert_array_equal(densities.read(path), STEPS)
    path.write_text(text.replace(",", "\t"), encoding="utf-8-sig")
    assert densities.is_density_table(path)
    np.testing.assert_array_equal(densities.read(path), STEPS)


@pytest.mark.parametrize(
    ("old", "new", "facts"),
    [
        ("1,0,0,0.1\n", "", "11 rows Step Layer Head"),
        ("1,0,0,0.1\n", "1,0,0,1.5\n", "line 2 Sparsity 1.5"),
        ("1,0,0,0.1\n", "1,0,0,much\n", "line 2 Sparsity much"),
        ("Sparsity", "Density", "columns Density Sparsity"),
    ],
)
def test_tables_that_do_not_fit_are_refused(tmp_path: Path, old: str, new: str, facts: str) -> None:
    path = tmp_path / "density.csv"
    densities.write(path, STEPS)
    path.write_text(path.read_text().replace(old, new))
    with raises_about(facts):
        densities.read(path)


def test_head_statistics_hold_densities_unless_they_are_old(tmp_path: Path) -> None:
    path = write_heads(tmp_path / "heads.csv", drawn(0, 3))
    with raises_about("column 'density'"):
        densities.read(path)
    heads = pd.read_csv(path)
    heads[DENSITY] = 0.1 * (1 + heads["layer"]) + 0.01 * heads["clip"].rank(method="dense")
    heads.to_csv(path, index=False)
    values = densities.read(path)
    assert values.shape == (3, 3, 4) and values[2, 1, 0] == pytest.approx(0.23)
    assert densities.max_density(heads)[1, 0] == pytest.approx(0.23)


@pytest.mark.slow
def test_tables_are_compared_beside_the_windows_of_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    names = fetch.resolve_names(["heads"])[0]
    assert len(names) == 8 and all(name.startswith("heads/") for name in names)
    monkeypatch.setattr("oasis.data.weights.find_weights", lambda name: tmp_path / name.partition("/")[2])
    for name in names:
        densities.write(tmp_path / name.partition("/")[2], STEPS if "hunyuan" in name else STEPS[:, :2])
    sizes = {"0": [[5, 6, 10]] * 6, "1": [[5, 3, 3], [1, 6, 10], [5, 3, 3], [5, 1, 10], [5, 3, 3], [5, 3, 3]]}
    windows = {f"{step}_{n // 2}_{n % 2}": size for step, of in sizes.items() for n, size in enumerate(of)}
    (tmp_path / "hunyuan-13b-windows").write_text(json.dumps(windows))
    assert main(["stability", "heads", "--out", str(tmp_path / "out")]) == 0
    section = read_section(tmp_path / "out")
    assert [image["name"] for image in section.pictures] == ["needs", "steps", "matrix", "windows"]
    assert re.search(r"67 ?% [^%]*window[^%]* 20 ?%", section.findings[5].text)
    pairs = pd.read_csv(tmp_path / "out" / "pairs.csv")
    assert list(pairs) == ["a", "b", "pattern", "measure", "value"]  # as `oasis stability` writes it of heads.csv
    assert set(pairs["pattern"]) == {"density"} and set(pairs["measure"]) == {"spearman"}
    summary = pd.read_csv(tmp_path / "out" / "tables.csv").set_index("table").loc["hunyuan-13b-t2v"]
    assert summary["density"] == pytest.approx(STEPS.mean(), abs=1e-4) and summary["rank_of_layer_0"] == 1
    assert summary["densest_hold"] == pytest.approx(0.85 / STEPS.mean(axis=0).sum(), abs=1e-4)


def test_layers_that_lose_most_stay_dense() -> None:
    loss = np.zeros((3, 2, 2))
    loss[..., 1] = [[1, 1], [0, 5], [2, 1]]
    choices = Choices(patterns=(GLOBAL, FRAME), pairs=np.array([4, 2]), loss=loss)
    assert decide.most_sensitive_layers(choices, 2) == [1, 2]
    with raises_about("4 layers dense 1 3"):
        decide.most_sensitive_layers(choices, 4)


def test_options_that_densities_do_not_know_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    densities.write(tmp_path / "density.csv", STEPS)
    arguments = ["--reference", "a", "--rule", "greedy:ratio=0.5", "--seed", "1"]
    assert main(["stability", f"a={tmp_path / 'density.csv'}", "--out", str(tmp_path / "out"), *arguments]) == 2
    assert_mentions(capsys.readouterr().err, "error: --reference --rule --seed densit")
    assert not (tmp_path / "out").exists()
