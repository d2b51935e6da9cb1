"""Published weights by name: their sources and licences, and whether they are on this machine.

Nothing here downloads; `oasis.score.fetch` does, when asked.
"""

import functools
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal

from oasis.core import files
from oasis.core.files import records, weights_folder
from oasis.data import legacy
from oasis.errors import UserError

State = Literal["here", "missing", "wrong"]


class MissingWeights(FileNotFoundError):
    """Weights have not been downloaded. The message ends with the command that downloads them."""


@dataclass(frozen=True, kw_only=True)
class Packaged:
    """A file inside a PyPI or npm package, for machines that can reach only a package index.

    `package`: NAME==VERSION for pip, or NAME@VERSION for npm. `sha256`: hash of the accepted archive. `member`: path of
    the file inside. `convolutions`: for a pickle of arrays in Flax's layout, torchvision's numbers of its layers; they
    are converted to safetensors under these. `by_makers`: it is the authors' own release, not a copy by others.
    """

    package: str
    sha256: str
    member: str
    convolutions: Sequence[int] = ()
    by_makers: bool = False

    def __str__(self) -> str:
        return f"the package {self.package}"


@dataclass(frozen=True, kw_only=True)
class PublishedTensors:
    """The tensors of a published file whose names start with `tensors`, to be saved as safetensors.

    `address` is the URL of a .pth or .safetensors file.
    """

    address: str
    tensors: str

    def __str__(self) -> str:
        return self.address


Source = str | Packaged | PublishedTensors
"""An https URL, a subset of the tensors at a URL, or a file inside a package."""


@dataclass(frozen=True, kw_only=True)
class Weight:
    """One published file.

    `sha256` and `size` (in bytes) are None if unknown. `sources` lists the authors' locations in the order they are
    tried, and copies in third-party packages, which are used only on request. `network` is the module of
    `oasis.networks` that uses the file. `instead` is an equivalent file for machines that cannot reach these sources.
    """

    name: str
    file: str
    sha256: str | None
    size: int | None = None
    sources: tuple[Source, ...]
    licence: str
    what: str
    network: str = ""
    instead: "Weight | None" = None


def _read_weight_lists() -> Iterator[Weight]:
    here = Path(__file__).parent
    for path in (here / "weights.yaml", *sorted((here.parent / "networks/published").glob("*.yaml"))):
        network = path.stem if path.parent != here else ""
        for name, entry in records.parse_file(path, lambda file: file.value).items():
            instead = entry.pop("instead", None)
            weight = Weight(name=name, network=network, **_parse_sources(entry))
            yield replace(weight, instead=replace(weight, **_parse_sources(instead))) if instead else weight


def _parse_sources(entry: dict[str, Any]) -> dict[str, Any]:
    return entry | {"sources": tuple(map(_parse_source, entry["sources"]))}


def _parse_source(source: str | dict[str, Any]) -> Source:
    if isinstance(source, str):
        return source
    return PublishedTensors(**source) if "address" in source else Packaged(**source)


WEIGHTS = {weight.name: weight for weight in _read_weight_lists()}


def find_weights(name: str) -> Path:
    """Return the path of the weights `name`. Raises `MissingWeights` if absent, `UserError` on a hash mismatch."""
    path, sha256 = _find_weight_file(name)
    if not path.is_file():
        raise MissingWeights(
            f"the {name} weights ({WEIGHTS[name].file}) are missing from {_shorten_home(weights_folder())}; download "
            f"them with: oasis fetch {name}"
        )
    if sha256 is not None and (actual := hash_weights(name)) != sha256:
        raise UserError(
            f"{path} is not the {name} weights file: its sha256 is {actual} instead of {sha256}; download it again "
            f"with: oasis fetch {name}"
        )
    return path


def _shorten_home(folder: Path) -> str:
    """Abbreviate the home folder as ~, because this text ends up in tables that users publish."""
    home = os.path.expanduser("~")  # unlike Path.home(), this does not fail for a user who has no home
    return f"~/{folder.relative_to(home)}" if folder.is_relative_to(home) else str(folder)


def hash_weights(name: str) -> str:
    """Return the actual SHA-256 of the local file for these weights, even if it is not the expected one."""
    path, _ = _find_weight_file(name)
    stat = path.stat()
    return _hash_file_once(path, stat.st_size, stat.st_mtime_ns)


def accepted_hashes(name: str) -> set[str]:
    """Return the SHA-256 of every accepted file for these weights."""
    return {sha256 for _, sha256 in _accepted_files(name) if sha256}


def _accepted_files(name: str) -> list[tuple[Path, str | None]]:
    """Return the possible paths of these weights with their SHA-256, the preferred one first."""
    weight = WEIGHTS[name]
    files = [(option.file, option.sha256) for option in (weight, weight.instead) if option]
    return [(weights_folder() / file, sha256) for file, sha256 in (*files, *legacy.COMPLETE_NETWORKS.get(name, ()))]


def _find_weight_file(name: str) -> tuple[Path, str | None]:
    """Return the path of the first accepted file that exists, and the expected sha256."""
    accepted = _accepted_files(name)
    return next((option for option in accepted if option[0].is_file()), accepted[0])


def weights_state(name: str) -> State:
    """Return the state of the weights: "here", "missing", or "wrong" if a different file has their name."""
    try:
        find_weights(name)
    except MissingWeights:
        return "missing"
    except ValueError:
        return "wrong"
    return "here"


@functools.cache
def _hash_file_once(path: Path, size: int, modified: int) -> str:
    # Size and modification time are part of the cache key, so a changed file is hashed again.
    return files.sha256(path)
