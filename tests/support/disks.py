"""A fixture for tests that need a second file system."""

import os
import tempfile
from pathlib import Path

import pytest


@pytest.fixture
def other_disk(tmp_path):
    """Return an empty folder on another file system than `tmp_path`, as a cluster's scratch space is."""
    if not os.access("/dev/shm", os.W_OK) or os.stat("/dev/shm").st_dev == tmp_path.stat().st_dev:
        pytest.skip("there is no second file system")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        yield Path(folder)
