"""Store the maps of `oasis.attention.maps` for the explorer. templates/storage.js reads them.

Each head is one compressed string. A page normally contains these strings. In a folder, each is a script that passes
its string to the page, because a page that was opened from disk can load scripts, but cannot fetch files.
"""

import base64
import io
import json
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
from jaxtyping import UInt8
from PIL import Image

from oasis.attention.map_format import LayerMaps, compress
from oasis.core import files
from oasis.core.files import records
from oasis.errors import UserError

FORMAT = 1
FOLDER = "explorer"
"""The subfolder of a profiling run that holds its maps."""
INDEX_FILE = "maps.json"
MAX_RECORDINGS = 4
"""How many timesteps or forward passes are recorded by default."""
MAX_IMAGE_SIDE = 720
_HEAD_SCRIPT = re.compile(r'document\.currentScript\.encodedHead = "([A-Za-z0-9+/=]+)";\s*')


@dataclass(frozen=True)
class Recording:
    """The maps of one forward pass by layer, and the results of `encode_image` by frame number."""

    label: str
    layers: dict[int, LayerMaps] = field(default_factory=dict)
    images: dict[int, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Maps:
    """Recordings in the form that a page reads.

    Attributes:
        index: The recordings as JSON values, without the rows of their heads.
        heads: The result of `encode_head` for each head, by the names of `head_names`.
    """

    index: list[dict[str, Any]]
    heads: dict[str, str]

    @classmethod
    def of(cls, recordings: Sequence[Recording]) -> "Maps":
        """Split recordings into their index and their heads."""
        index = [asdict(recording) for recording in recordings]
        heads: dict[str, str] = {}
        for number, recording in enumerate(index):
            for layer, entry in recording["layers"].items():
                heads.update(zip(head_names(number, layer, entry), entry.pop("heads"), strict=True))
                entry["outlines"] = list(entry["outlines"].items())  # their order is that of the masses
        return cls(index, heads)


def head_names(recording: int, layer: int | str, entry: Mapping[str, Any]) -> list[str]:
    """Return the names of a layer's heads, given the layer's entry in the index."""
    return [f"pass{recording}-layer{int(layer)}-head{head}" for head in range(len(entry["thumbnails"]))]


def all_head_names(index: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Yield the name of every head of an index."""
    for number, recording in enumerate(index):
        for layer, entry in recording["layers"].items():
            yield from head_names(number, layer, entry)


def select_rows(encoded: str, rows: np.ndarray, *, queries: int, sums: int) -> str:
    """Return a result of `encode_head` with only some rows; `queries` and `sums` are the shape of its masses."""
    content = np.frombuffer(zlib.decompress(base64.b64decode(encoded)), np.uint8)
    floats, levels = np.split(content, [4 * queries * (1 + sums)])
    return compress(floats.reshape(queries, -1)[rows].tobytes() + levels.reshape(queries, -1)[rows].tobytes())


def encode_image(frame: UInt8[np.ndarray, "h w 3"]) -> str:
    """Return a frame as base64 of a JPEG. It is embedded, because a canvas with images from disk cannot be saved."""
    image, buffer = Image.fromarray(frame), io.BytesIO()
    image.thumbnail((MAX_IMAGE_SIDE, MAX_IMAGE_SIDE))
    image.save(buffer, "JPEG", quality=90, subsampling=0)
    return base64.b64encode(buffer.getvalue()).decode("ascii")


def write_recordings(folder: Path, recordings: Sequence[Recording]) -> None:
    """Write one script per head and the index into a folder."""
    maps = Maps.of(recordings)
    folder.mkdir(parents=True, exist_ok=True)
    for name, encoded in maps.heads.items():
        files.write_text(folder / f"{name}.js", f'document.currentScript.encodedHead = "{encoded}";\n')
    files.write_text(folder / INDEX_FILE, json.dumps({"format": FORMAT, "recordings": maps.index}) + "\n")


def read_maps(folder: Path) -> Maps:
    """Read the folder that `write_recordings` wrote; raise `UserError` if a file is missing or invalid."""

    def parse(file: records.Field) -> list[dict[str, Any]]:
        recordings = file.record(("recordings",))["recordings"]
        for recording in recordings.items():
            recording.record(("label", "layers", "images"))
        return recordings.value

    index = records.parse_file(folder / INDEX_FILE, parse, FORMAT)
    return Maps(index, {name: _read_head(folder / f"{name}.js") for name in all_head_names(index)})


def _read_head(path: Path) -> str:
    script = _HEAD_SCRIPT.fullmatch(path.read_text(encoding="latin-1")) if path.is_file() else None
    if script is None:
        raise UserError(f"{path} is missing or damaged; profile the model again")
    return script[1]
