"""Build a model with random weights or load a checkpoint, and apply a routing table to it."""

import dataclasses
import os
from pathlib import Path

import torch

from oasis.attention.capture.weights import sha256_of_state
from oasis.core.files import existing_path
from oasis.errors import UserError
from oasis.model import legacy
from oasis.model.checkpoint import CONFIG, LoadedWeights, load, read_config
from oasis.model.configs import MODELS, PRESETS, TRAINED, OasisConfig
from oasis.model.oasis import Oasis
from oasis.routing import RoutingTable

NO_ROUTING = "none"
"""The value of --routing that makes every head dense."""
_ROUTED_MODEL = "tiny-routed"
_TRAINED_MARK = "trained_with"
_SEED = 0
_ASSETS = Path(__file__).parents[1] / "assets"


def build(config: OasisConfig) -> Oasis:
    """Return a network with random weights from torch's global generator, in eval mode.

    Parameters that start at zero get small random values, so that every path of the network has an effect.
    """
    model = Oasis(config).eval()
    for tensor in model.state_dict().values():
        if not tensor.any():
            tensor.normal_(std=0.02)
    return model


def route(model: Oasis, table: RoutingTable, weights_sha256: str | None) -> None:
    """Apply a routing table to a model; UserError if it is for another model, other weights or other sizes.

    `weights_sha256` is that of the model's weights; None skips this one check, for weights that were never a file.
    """
    if table.model != model.config.name:
        raise UserError(
            f"the routing table is for model {table.model!r}, not {model.config.name!r}; use a table that was "
            "profiled for this model"
        )
    if weights_sha256 is not None and table.weights_sha256 != weights_sha256:
        raise UserError(
            f"the routing table is for weights {table.weights_sha256}, but this model has {weights_sha256}; run "
            "`oasis profile` on these weights"
        )
    model.dit.route(table)


def load_model(source: str | Path, table: RoutingTable | None = None, *, dense: bool = False) -> LoadedWeights:
    """Load an OASIS model for inference: in eval mode, without gradients, and with constants folded.

    Args:
        source: "tiny" (the bundled model), "tiny-routed" (fine-tuned with a routing, which it uses by default),
            "random-tiny" or "random-wan-1.3b[-fast]" (seeded random weights), or the folder of a checkpoint.
        table: A routing to apply. It also chooses among the versions of a bundled model's weights.
        dense: Leave "tiny-routed" without its routing.

    Returns:
        The model, the hash of its weights, and whether they are trained.

    Raises:
        UserError: If the source is unknown or invalid, or the table does not fit it.
    """
    if table is not None:
        source = legacy.model_with_weights(source, table.weights_sha256)
    loaded = _load_unrouted(source)
    if table is None and not dense and str(source).partition("@")[0] == _ROUTED_MODEL:
        table = packaged_routing(str(source))
    if table is not None:
        route(loaded.model, table, loaded.weights_sha256)
    loaded.model.eval().requires_grad_(False)
    loaded.model.fold_constants()
    return loaded


def select_routing(source: str | Path, routing: RoutingTable | str | Path | None) -> RoutingTable | None:
    """Return the routing with which a model runs, or None if it runs dense.

    Args:
        source: The name or path of any model.
        routing: A table, its file, `NO_ROUTING`, or None for the routing that the model was trained with.

    Raises:
        UserError: If the file is not a routing.
        FileNotFoundError: If it does not exist.
    """
    if routing is None:
        return trained_routing(source)
    if isinstance(routing, RoutingTable):
        return routing
    return None if routing == NO_ROUTING else RoutingTable.load(existing_path(Path(routing).expanduser()))


def trained_routing(source: str | Path) -> RoutingTable | None:
    """Return the routing that an OASIS model was trained with. A dense model may have a routing.json too."""
    if source in MODELS:
        return packaged_routing(str(source)) if str(source).partition("@")[0] == _ROUTED_MODEL else None
    path, config = Path(source, "routing.json"), Path(source, CONFIG)
    if not (os.path.isfile(path) and config.is_file()):
        return None
    table = RoutingTable.load(path)
    is_marked = table.rule.get(_TRAINED_MARK) or legacy.card_names_routing(Path(source))
    return table if is_marked and table.weights_sha256 == read_config(config)[0].weights_sha256 else None


def mark_as_trained(table: RoutingTable, weights_sha256: str) -> RoutingTable:
    """Return the routing.json of weights that were trained with a routing."""
    return dataclasses.replace(table, weights_sha256=weights_sha256, rule={**table.rule, _TRAINED_MARK: True})


def find_config(source: str | Path) -> OasisConfig | None:
    """Return the configuration of what `load_model` takes, without its weights; None for anything else."""
    if source in MODELS:
        return PRESETS.get(str(source).removeprefix("random-"), PRESETS["tiny"])
    path = Path(source) / CONFIG
    return read_config(path)[1] if path.is_file() else None


def _load_unrouted(source: str | Path) -> LoadedWeights:
    if source in (*TRAINED, *legacy.MODELS):
        folder = _packaged_folder(str(source))
        loaded = load(folder)
        if not loaded.weights_sha256.startswith(folder.name.partition("@")[2]):
            raise UserError(
                f"{folder}: the weights have an unexpected sha256, {loaded.weights_sha256}; copy the folder again "
                "from a checkout of OASIS"
            )
        return loaded
    if source in MODELS:
        with torch.random.fork_rng(devices=[]):
            torch.default_generator.manual_seed(_SEED)  # torch.manual_seed would seed other devices too
            model = build(_random_config(str(source)))
        return LoadedWeights(model, sha256_of_state(model.state_dict()), trained=False)
    if not Path(source).is_dir():
        raise UserError(
            f"unknown model {str(source)!r}; choose from {', '.join(MODELS)}, or pass the folder of a checkpoint"
        )
    return load(Path(source))


def _random_config(name: str) -> OasisConfig:
    """Return the configuration of random weights; Wan's have no skip, because stored routings name their hash."""
    config = dataclasses.replace(PRESETS[name.removeprefix("random-")], name=name)
    return dataclasses.replace(config, skip=False, velocity=False) if config.velocity else config


def packaged_routing(name: str) -> RoutingTable:
    """Return the routing of a trained model inside this package."""
    return RoutingTable.load(_packaged_folder(name) / "routing.json")


def _packaged_folder(name: str) -> Path:
    return _ASSETS / name if name in TRAINED else legacy.find_weights(name)
