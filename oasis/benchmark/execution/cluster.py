"""Check that every node of a Ray cluster sees the files and runs the code of this machine."""

import os
import secrets
from collections.abc import Collection
from functools import partial
from pathlib import Path

from oasis.core import files
from oasis.core.runs.dist import RayExecutor
from oasis.data import weights
from oasis.errors import UserError
from oasis.score import provenance


def check_cluster(executor: RayExecutor, work: Path, inputs: Collection[Path]) -> None:
    """Reject a cluster on which jobs would fail, or would give other scores.

    Args:
        executor: The cluster.
        work: The work folder, which every node must be able to read and write.
        inputs: The files of datasets and methods.

    Raises:
        UserError: If a node lacks a file, or has other versions of OASIS or its packages.
    """
    token = work / f".shared-{secrets.token_hex(8)}"
    token.touch()
    names = [name for name in weights.WEIGHTS if weights.weights_state(name) == "here"]
    try:
        for host, problem in executor.on_every_node(partial(_first_problem, token, inputs, names, _software())):
            if problem:
                raise UserError(f"the Ray node {host} {problem}")
    finally:
        token.unlink()


def _first_problem(token: Path, inputs: Collection[Path], names: Collection[str], software: dict[str, str]) -> str:
    advice = "storage that all nodes mount under the same path"
    if not (token.exists() and os.access(token.parent, os.W_OK)):
        return f"does not share the work folder {token.parent.absolute()}; put --work on {advice}"
    if path := next((path for path in inputs if not os.access(path, os.R_OK)), None):
        return f"cannot read {path}; put it on {advice}"
    if name := next((name for name in names if weights.weights_state(name) != "here"), None):
        return f"lacks the weights of {name} in {files.weights_folder()}; set OASIS_WEIGHTS to a folder on {advice}"
    for name, version in _software().items():
        if version != software[name]:
            return f"has {name} {version}, but this machine has {software[name]}; install the same version everywhere"
    return ""


def _software() -> dict[str, str]:
    return {"OASIS": provenance.hash_of_all_code()[:12], **provenance.environment("cpu", 1)["packages"]}
