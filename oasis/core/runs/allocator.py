"""Make the C allocator reuse freed memory, instead of asking the kernel for fresh pages for every tensor."""

import ctypes
import os
import platform

_M_TRIM_THRESHOLD = -1
_M_MMAP_THRESHOLD = -3
LARGEST_KEPT_BLOCK = 32 * 2**20
"""Larger blocks go back to the kernel at once. On the heap they would leave gaps that raise the peak memory."""
KEPT_BYTES = 512 * 2**20
"""Free memory at the top of the heap that the process may keep."""


def keep_freed_memory() -> bool:
    """Let this process reuse the memory of freed tensors, which saves a page fault for every 4 KB.

    Tensors above `LARGEST_KEPT_BLOCK` get huge pages instead, if this is called before torch's first tensor, or in the
    parent process. The settings last until the process ends, so libraries should apply them only in their workers.

    Returns:
        Whether anything was changed: only with glibc, and not if `$GLIBC_TUNABLES` configures its allocator.
    """
    if platform.libc_ver()[0] != "glibc" or "glibc.malloc." in os.environ.get("GLIBC_TUNABLES", ""):
        return False
    os.environ.setdefault("THP_MEM_ALLOC_ENABLE", "1")
    mallopt = ctypes.CDLL(None).mallopt
    return bool(mallopt(_M_MMAP_THRESHOLD, LARGEST_KEPT_BLOCK) and mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES))


def variables_for_programs() -> dict[str, str]:
    """Return the environment that gives another program the allocator of `keep_freed_memory`."""
    if "glibc.malloc." in os.environ.get("GLIBC_TUNABLES", ""):
        return {}
    return {"MALLOC_MMAP_THRESHOLD_": str(LARGEST_KEPT_BLOCK), "MALLOC_TRIM_THRESHOLD_": str(KEPT_BYTES)}


def release_freed_memory() -> None:
    """Return the free parts of the heap to the kernel, before work that needs blocks of other sizes."""
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)
