"""Open the reduced models of earlier formats.

Format 1 refers to its original by an absolute path, and has neither a copy nor hashes of the user's code. It has no
`folds` and no `runtime`, and its int8 is that of `legacy_int8`.

Later formats differ only in their key frames, which keep their output by the defaults of `KeyFrameSettings`. Format 2
had none. Those of format 3 were not `adaptive`, those of format 4 not `local`, and those of format 5 had no
`local_gain` or `overhead`. Those of format 6 did not back off.
"""

import os
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from torch import nn

from oasis import networks
from oasis.core import files
from oasis.core.runs.user_code import split_reference
from oasis.errors import UserError
from oasis.model.configs import MODELS
from oasis.networks.loading.building import UserCode
from oasis.networks.loading.sources import DIFFUSERS_PREFIX
from oasis.networks.reduced import architecture, stored_code
from oasis.networks.spec import ModelSpec

FORMAT = 1
"""The format whose original this module loads."""


def load_architecture(folder: Path, recipe: Mapping[str, Any], load: architecture.Loader) -> nn.Module:
    """Return the original model. One of OASIS was reduced dense, even if it was trained with a routing."""
    spec = architecture.original_spec(recipe)
    if spec.source in (architecture.ARCHITECTURE, *networks.NAMES, *MODELS):
        return architecture.load_architecture(folder, recipe, load)
    if split_reference(spec.source) and not os.path.exists(spec.source):
        return stored_code.run_code(folder, spec, permitted_code(folder, spec))
    return architecture.load_from_path(folder, spec, Path(spec.source.removeprefix(DIFFUSERS_PREFIX)), load)


def permitted_code(folder: Path, spec: ModelSpec) -> UserCode:
    """Return the code that a recipe names, once the user consents to its file and to all that the folder could add."""
    module, expression = split_reference(spec.source) or ("", "")
    code = UserCode(_file_to_import(folder, module), expression)
    paths = [Path(code.location)] if code.location.endswith(".py") else []
    hashes = {files.sha256(path) for path in (*paths, *stored_code.importable_files(folder)) if path.is_file()}
    stored_code.require_consent(folder, code, stored_code.hash_of_code(spec, {"files": sorted(hashes)}))
    return code


def _file_to_import(folder: Path, module: str) -> str:
    """Return the original file, unless the folder has a copy that differs from it."""
    if not module.endswith(".py"):
        return module
    original, copy = Path(module), folder / Path(module).name
    if not original.is_file() and not copy.is_file():
        raise UserError(f"{folder} needs the source file {module}, which is missing; put a copy at {copy}")
    if not original.is_file():
        return str(copy)
    if copy.is_file() and copy.read_bytes() != original.read_bytes():
        warnings.warn(f"{module} differs from its copy in {folder}; the copy is used", stacklevel=2)
        return str(copy)
    return module
