"""Puts the sources of the whole package into the light one, file by file: hatchling leaves nothing out of a folder."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Sources(BuildHookInterface):
    """Adds oasis/ without its trained models, the pytest plugin, the dataset cards and the licences."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Name the files of the wheel."""
        root = Path(self.root).resolve().parents[1]
        for path in (root / "oasis").rglob("*"):
            relative_path = path.relative_to(root)
            if (
                path.is_file()
                and "__pycache__" not in relative_path.parts
                and not relative_path.is_relative_to("oasis/assets")
            ):
                build_data["force_include"][str(path)] = relative_path.as_posix()
        build_data["force_include"][str(root / "pytest_oasis" / "__init__.py")] = "pytest_oasis/__init__.py"
        build_data["force_include"][str(root / "datasets")] = "oasis/assets/cards"
        for name in ("LICENSE", "THIRD_PARTY.md"):
            build_data["extra_metadata"][str(root / name)] = name
