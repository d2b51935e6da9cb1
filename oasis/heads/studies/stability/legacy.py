"""Upgrade the cache of a stability study."""

from pathlib import Path


def remove_unsure_tables(folder: Path) -> None:
    """Remove the condition tables that version 0.1.0 wrote, because they may belong to another model."""
    for key in folder.glob("*/*/key.json"):
        key.with_name("heads.csv").unlink(missing_ok=True)
        key.unlink()
