"""Make the C allocator reuse freed memory, instead of asking the kernel for fresh pages for every tensor."""

import ctypes
import platform

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
LARGEST_KEPT_BLOCK = 32 * 2**20
"""Larger blocks go back to the kernel at once. On the heap they would leave gaps that raise the peak memory."""
KEPT_BYTES = 256 * 2**20
"""Free memory at the top of the heap that the process may keep."""


def keep_freed_memory() -> bool:
    """Let this process reuse the memory of freed tensors, which saves a page fault for every 4 KB.

    The setting lasts until the process ends, so it is meant for worker processes.

    Returns:
        Whether the allocator accepted the setting. Only glibc's does.
    """
    if platform.libc_ver()[0] != "glibc":
        return False
    mallopt = ctypes.CDLL(None).mallopt
    return bool(mallopt(_M_MMAP_THRESHOLD, LARGEST_KEPT_BLOCK) and mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES))
