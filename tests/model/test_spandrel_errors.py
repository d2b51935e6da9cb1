"""Only the failures that a weights file causes are blamed on that file."""

from pathlib import Path
from unittest.mock import Mock

import pytest
import torch
from safetensors.torch import save_file

from oasis.errors import UserError
from oasis.model.spandrel import SpandrelNetwork


@pytest.mark.parametrize(
    ("error", "reported"), [(KeyError, UserError), (MemoryError, MemoryError), (ImportError, ImportError)]
)
def test_missing_memory_or_packages_are_not_blamed_on_the_weights(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: type[Exception], reported: type[Exception]
) -> None:
    save_file({"weight": torch.zeros(1)}, tmp_path / "a.safetensors")
    monkeypatch.setattr("spandrel.ModelLoader.load_from_state_dict", Mock(side_effect=error("cause")))
    with pytest.raises(reported, match="cause"):
        SpandrelNetwork(tmp_path / "a.safetensors")
