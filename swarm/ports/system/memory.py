"""Frees the memory that a long-running process no longer uses, and keeps its code from being paged out."""

from __future__ import annotations

import ctypes
import gc
import linecache
from contextlib import suppress
from pathlib import Path

from swarm.ports.system.syscalls import load_libc

IMPORT_GC_THRESHOLD_ALLOCATIONS = 2_000
"""The number of allocations between garbage collections while a daemon loads its code."""
MLOCK_ONFAULT = 1
"""The `mlock2` flag that locks a page only once it is in use, so that the process does not grow."""


def collect_import_garbage() -> None:
    """Collect garbage frequently from now on, so that each import reuses the memory that earlier ones left behind.

    Defining a class with slots leaves a discarded class, which only the collector frees. A command hardly ever
    collects, to start sooner. If a daemon collected only after its imports, the holes would stay resident.
    """
    gc.collect()
    gc.set_threshold(IMPORT_GC_THRESHOLD_ALLOCATIONS)


def discard_generated_source() -> None:
    """Free the source text of the methods that attrs has generated so far, about 3 kB for each class.

    attrs keeps that text in `linecache` for debuggers. Without it, a traceback still names a generated method, but does
    not quote its line. Call this between large imports: the allocator reuses the freed memory for the next import, but
    rarely returns it to the system.
    """
    linecache.clearcache()


def release_free_pages() -> None:
    """Return the free pages of the C heap to the system, which takes a few milliseconds.

    By itself, glibc returns only the pages at the end of a heap, so a busy process grows as its heaps fragment. Other C
    libraries have no `malloc_trim`.
    """
    if trim := getattr(load_libc(), "malloc_trim", None):
        trim(ctypes.c_size_t(0))


def lock_code_pages() -> None:
    """Keep the used pages of the interpreter and of the libraries loaded so far in memory, as far as that is allowed.

    Before the kernel kills a process for memory, it evicts the pages of programs, and every process then waits for the
    disk at each step. That can last for minutes. The heap is left unlocked, or `release_free_pages` could not shrink it.
    """
    if not (mlock2 := getattr(load_libc(), "mlock2", None)):
        return
    with suppress(OSError):
        for line in Path("/proc/self/maps").read_bytes().split(b"\n")[:-1]:
            addresses, permissions, _, _, inode, *_ = line.split()
            if inode != b"0" and permissions.startswith(b"r") and permissions.endswith(b"p"):
                start, end = (int(address, 16) for address in addresses.split(b"-"))
                mlock2(ctypes.c_void_p(start), ctypes.c_size_t(end - start), ctypes.c_uint(MLOCK_ONFAULT))
