"""The machine on which the examples of the documentation run."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pandas as pd
import pytest
from empty_folder import Machine, started_machine
from page_examples import ROOT
from safetensors.torch import load_file, save_file
from small_world.sitecustomize import DECODER_BLOCKS, HEADS, LAYERS

from oasis.core import files
from oasis.model.configs import TRAINED


def cut_model(source: Path, folder: Path) -> None:
    """Copy a model of the package with its first layers and fewer heads, and its tables cut to fit."""
    shutil.copytree(source, folder)
    tensors = load_file(source / "model.safetensors")
    block_counts = {"dit.blocks.": LAYERS, "vae.trunk.": DECODER_BLOCKS}
    removed = [
        name
        for part in block_counts
        for name in tensors
        if name.startswith(part) and int(name.split(".")[2]) >= block_counts[part]
    ]
    save_file({name: tensors[name] for name in tensors if name not in removed}, folder / "model.safetensors")
    sha256 = files.sha256(folder / "model.safetensors")
    config = json.loads((source / "config.json").read_text()) | {"weights_sha256": sha256}
    config["dit"] |= {"layers": LAYERS, "heads": HEADS}
    config["vae"]["blocks"] = DECODER_BLOCKS
    (folder / "config.json").write_text(json.dumps(config))
    routing = json.loads((source / "routing.json").read_text()) | {"weights_sha256": sha256}
    routing["layers"] = [layer[:HEADS] for layer in routing["layers"][:LAYERS]]
    (folder / "routing.json").write_text(json.dumps(routing))
    heads = pd.read_csv(source / "heads.csv", comment="#")
    heads = heads.query(f"layer < {LAYERS} and head < {HEADS}")
    heads.assign(weights_sha256=sha256).to_csv(folder / "heads.csv", index=False)


@pytest.fixture(scope="session")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    models = tmp_path_factory.mktemp("models")
    for name in TRAINED:
        cut_model(ROOT / "oasis" / "assets" / name, models / name)
    with started_machine(models) as started:
        yield started
