"""`oasis harm` and `oasis frontier` of pipelines in which some heads are local by construction: they find those."""

from pathlib import Path

import pandas as pd
import pytest
import torch
from mini_pipelines import frames, pipeline, transformer

from oasis.attention.capture.watching import attention_modules
from oasis.cli import main
from oasis.core.files import tables
from oasis.core.pages.sections import read_section
from oasis.data.video.target import write_clip
from oasis.routing.heads import read_heads

pytestmark = pytest.mark.slow
PLANTED = {"frame": {(0, 1), (1, 2)}, "window-2x2": {(0, 2), (1, 0)}}
"""The heads that lose nothing by a pattern, as (layer, head)."""
# Where the fastest rotation of time, rows and columns has its pair of channels, by the width of a head.
PAIRS = {12: (0, 4, 8), 16: (0, 4, 10)}
NOTHING = 1e-9
"""Of the variance of the dense output: float32 shows no less, and every other head does more."""


def plant(model: torch.nn.Module) -> None:
    """Let some heads look at their own frame alone, or at their own place in all frames.

    Their queries and keys are one constant, the same for all tokens, so that only the rotation tells tokens apart: a
    score falls with the distance in time, or in rows and columns. Norms with great weights make it fall steeply.
    """
    layers = list(attention_modules(model).values())
    for attention in layers:
        for norm in (attention.norm_q, attention.norm_k):
            norm.weight.data.fill_(8.0)
            if getattr(norm, "bias", None) is not None:
                norm.bias.data.zero_()
    for name, heads in PLANTED.items():
        for layer, head in heads:
            attention = layers[layer]
            width = attention.to_q.weight.shape[0] // attention.heads
            rows = slice(head * width, (head + 1) * width)
            time, row, column = PAIRS[width]
            constant = torch.zeros(width)
            for first in (time,) if name == "frame" else (row, column):
                constant[first], constant[first + 1] = 3.0, -3.0
            for projection in (attention.to_q, attention.to_k):
                projection.weight.data[rows] = 0
                projection.bias.data[rows] = constant


@pytest.fixture(scope="module", params=[pytest.param("vace", marks=pytest.mark.exhaustive), "cogvideox-1.0"])
def planted(
    request: pytest.FixtureRequest, quick: None, undrawn: None, tmp_path_factory: pytest.TempPathFactory
) -> Path:
    """A folder with a pipeline, clips to decide on and others to judge on, and what both commands made of them."""
    root = tmp_path_factory.mktemp("planted")
    pipeline(root / "model", request.param)
    model = transformer(request.param)
    plant(model)
    model.save_pretrained(root / "model" / "transformer")
    for folder, seed in (("decide", 1), ("judge", 3)):
        (root / folder).mkdir()
        for number in range(2):
            write_clip(root / folder / f"{number}.mkv", frames(5, 48, 64, seed=seed + number), 25)
    here = ["--model", f"diffusers:{root / 'model'}", "--device", "cpu", "--workers", "1"]
    size = ["--data", str(root / "decide"), "--patterns", "frame,window-2x2", "--pairs", "4", "--timestep", "300"]
    work = root / "work"
    assert main(["harm", f"--work={work}", f"--out={work / 'harm'}", *here, *size]) == 0
    few = ["--seeds", "2", "--ratios", "0.6,0.8,0.9"]
    folders = [f"--work={work}", f"--harms={work / 'harm'}", f"--out={work / 'frontier'}"]
    assert main(["frontier", *folders, *here, "--data", str(root / "judge"), *few]) == 0
    return root / "work"


@pytest.mark.exhaustive
def test_exactly_the_planted_heads_are_harmless_and_foretold(planted: Path) -> None:
    rows, metadata = tables.read_rows(planted / "harm" / "harms.csv", tables.Harm)
    heads = read_heads(planted / "harm" / "heads.csv").groupby(["pattern", "layer", "head"]).max()
    assert metadata["timestep"] == 300 and metadata["crop"] == [128, 192]
    for name, expected in PLANTED.items():
        pattern = next(item for item in metadata["patterns"] if item.startswith(name))
        alone = pd.DataFrame([row for row in rows if row.kind == "head" and row.patterns == pattern])
        worst = alone.groupby(["layers", "heads"])["latent_mse_rel"].max()
        result = {(int(layer), int(head)) for (layer, head), harm in worst.items() if harm < NOTHING}
        assert result == expected, worst
        kl, importance = heads["kl_mean"][pattern], heads["importance"][pattern]
        assert set(kl[kl < 1e-3].index) == set(importance.nsmallest(len(expected)).index) == expected
    assert not any("nan" in finding.text for finding in read_section(planted / "harm").findings)


def test_routings_by_harm_change_the_planted_heads_first_and_lose_nothing(planted: Path) -> None:
    rows, metadata = tables.read_rows(planted / "frontier" / "frontier.csv", tables.ExecutedRouting)
    assert metadata["decided_on"] == ["0", "1"] and metadata["timestep"] == 300
    every = set.union(*PLANTED.values())
    sizes = set()
    for row in (row for row in rows if row.arm in ("budget harm", "budget importance")):
        layers = enumerate(row.layers.split("/"))
        changed = {(layer, head) for layer, letters in layers for head, letter in enumerate(letters) if letter != "G"}
        assert changed <= every or every <= changed
        if changed <= every:
            assert row.latent_mse_rel < NOTHING
            sizes.add(len(changed))
    assert sizes and "budget importance" in {row.arm for row in rows}
    assert (planted / "frontier" / "index.html").is_file()
