"""What a control group allows counts, in both versions of them, and so does what one around it allows."""

import os
from pathlib import Path

import psutil
import pytest

from oasis.core.runs import limits


@pytest.mark.parametrize("version", [1, 2])
def test_limits_of_control_groups_hold(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int) -> None:
    root, mine = tmp_path / "cgroup", tmp_path / "mine"
    files = {
        1: {
            "memory/job/memory.limit_in_bytes": "9223372036854771712",
            "memory/job/memory.usage_in_bytes": "5000",
            "memory/memory.limit_in_bytes": "9000",
            "memory/memory.usage_in_bytes": "5000",
            "memory/memory.stat": "active_file 1\ninactive_file 2\ntotal_active_file 200\ntotal_inactive_file 100",
            "cpu/job/cpu.cfs_quota_us": "150000",
            "cpu/job/cpu.cfs_period_us": "100000",
        },
        2: {
            "job/memory.max": "max",
            "job/memory.current": "5000",
            "memory.max": "9000",
            "memory.current": "5000",
            "memory.stat": "file 800\nshmem 500\nactive_file 200\ninactive_file 100",
            "job/cpu.max": "150000 100000",
            "cpu.max": "max 100000",
        },
    }
    for name, text in files[version].items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text + "\n")
    mine.write_text("0::/job\n" if version == 2 else "4:memory:/job\n1:cpu:/job\n0::/\n")
    monkeypatch.setattr(limits, "GROUPS", root)
    monkeypatch.setattr(limits, "OWN_GROUPS", mine)
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: set(range(8)))
    assert (limits.available_cpus(), limits.available_memory()) == (2, 4300)
    mine.unlink()
    assert (
        limits.available_cpus() == 8
        and limits.available_memory() > 9000
        and limits.available_memory() <= psutil.virtual_memory().total
    )
