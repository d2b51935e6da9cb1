"""The bundled weights of earlier versions, which stored routings name by their hash, and their model cards."""

import json
from importlib import metadata
from pathlib import Path
from urllib.parse import urlparse
from urllib.request import url2pathname

from oasis.core.files import weights_folder

MODELS = ("tiny@0a5279bf", "tiny-routed@c6a45b96")
"""Each has the first digits of its SHA-256. They are stored in `earlier/`."""
_CHECKOUT = Path(__file__).parents[2]
_TRAINED_MARKS = ("The weights were trained with it", "which these weights were trained on")


def model_with_weights(source: str | Path, weights_sha256: str) -> str | Path:
    """Return the earlier version of a bundled model that has these weights, or else the model itself."""
    name = f"{source}@{weights_sha256[:8]}"
    return name if name in MODELS else source


def card_names_routing(folder: Path) -> bool:
    """Return whether a model card says that its weights were trained with their routing, which was not yet marked."""
    card = folder / "README.md"
    text = card.read_text(encoding="utf-8", errors="replace") if card.is_file() else ""
    return any(mark in text for mark in _TRAINED_MARKS)


def find_weights(name: str) -> Path:
    """Return the folder of one of `MODELS`: beside downloaded weights, or in the checkout that OASIS is from."""
    folders = [weights_folder(), _CHECKOUT / "earlier", _installed_from() / "earlier"]
    for folder in folders:
        if (folder / name).is_dir():
            return folder / name
    raise FileNotFoundError(
        f"{name}: these legacy weights are not installed; copy the folder earlier/{name} from a checkout of OASIS to "
        f"{folders[0]}"
    )


def _installed_from() -> Path:
    """Return the folder that pip installed this package from, or a nonexistent path if there is none."""
    try:
        note = metadata.distribution("oasis-vsr").read_text("direct_url.json")
    except metadata.PackageNotFoundError:  # it runs from a checkout
        note = None
    url = urlparse(json.loads(note or "{}").get("url", ""))
    return Path(url2pathname(url.path) if url.scheme == "file" else "/nowhere")
