"""Frees memory that importing modules leaves behind in a long-running process."""

from __future__ import annotations

import gc
import linecache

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
