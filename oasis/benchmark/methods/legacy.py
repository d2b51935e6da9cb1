"""The identities that earlier versions gave to methods, under which their stored outputs and scores are found."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path

from oasis.benchmark.methods import source_search
from oasis.benchmark.store.legacy import CODE_PART, has_size_and_time
from oasis.core import files, runs
from oasis.core.provenance import dependencies
from oasis.core.provenance.file_hashes import identify_file
from oasis.core.provenance.identity import Identity
from oasis.networks.loader import LoadedModel


def identity_of_network(loaded: LoadedModel, path: Path, *, is_folder: bool, is_reduced: bool) -> str | None:
    """Return the first kind of hash of a network, or None if it could miss a change in the network's folder."""
    if is_folder and not is_reduced:
        return None
    recipe = files.sha256(path / "reduced.json") if is_reduced else ""
    return runs.hash_of_values(name=loaded.model.name, weights=loaded.weights_sha256, routing=recipe)


def identity_of_code(loaded: LoadedModel, sources: Sequence[Path], read: Iterable[Path], sample: str) -> str:
    """Return the first kind of hash of a user's model, from its files and its output on a trial clip."""
    used = sorted({identify_file(path) for path in (*sources, *read) if path.is_file()})
    named = sorted(map(identify_file, source_search.named_files(map(str, sources))))
    return runs.hash_of_values(
        code=loaded.code_sha256, weights=loaded.weights_sha256, files=used + named, sample=sample
    )


def key_with_other_parts(
    version: Identity, stored: Mapping[str, str], paths: Collection[str], *, is_routed: bool
) -> str | None:
    """Return the key of a stored identity that had other parts, if nothing that it could see has changed since.

    Args:
        version: The model's identity now.
        stored: The parts of the identity that were stored under its name.
        paths: The files that it depends on.
        is_routed: Whether it has a routing, whose hash included code, too.
    """
    changes = set(version.changes_since(stored))
    if is_routed and stored.get("the routing"):
        changes.discard("the routing")
    unseen = {name for name in changes if name not in stored and not dependencies.is_path(name)}
    unhashed = {name for name in changes if any(has_size_and_time(path, stored.get(name, "")) for path in paths)}
    return Identity(stored).key if changes and changes <= {CODE_PART, *unseen, *unhashed} else None
