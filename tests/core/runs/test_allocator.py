import os
import platform
import subprocess
import sys

import pytest

COUNT_PAGE_FAULTS = """
import resource
from oasis.core.runs import allocator
changed = allocator.keep_freed_memory()
for _ in range(3):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    [b"x" * 2**20 for _ in range(100)]
print(changed, resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before < 40)
"""


@pytest.mark.slow
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
@pytest.mark.usefixtures("default_allocator")
@pytest.mark.parametrize(("tunables", "is_reused"), [("", True), ("glibc.malloc.mmap_threshold=4096", False)])
def test_freed_memory_is_reused_unless_the_user_configures_the_allocator(tunables, is_reused):
    environment = os.environ | {"GLIBC_TUNABLES": tunables}
    output = subprocess.check_output([sys.executable, "-c", COUNT_PAGE_FAULTS], env=environment, text=True)
    assert output.split() == [str(is_reused)] * 2
