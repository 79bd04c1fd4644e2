"""Frees memory that a long-running process no longer uses."""

from __future__ import annotations

import ctypes
import gc
import linecache

from swarm.ports.system.syscalls import load_libc

IMPORT_GC_THRESHOLD_ALLOCATIONS = 2_000
"""The number of allocations between garbage collections while a daemon loads its code."""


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
