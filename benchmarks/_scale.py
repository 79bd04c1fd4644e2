"""Selects the scale of the benchmarks: full for measurements, or small for the tests that only check that each one runs."""

from __future__ import annotations

import os
from typing import Final, TypeVar

T = TypeVar("T")

SHORT_VARIABLE: Final = "SWARM_BENCH_SHORT"


def scaled(full: T, short: T) -> T:
    """Return `short` if `SWARM_BENCH_SHORT` is set, and `full` otherwise. Measurements at the short scale are meaningless."""
    return short if os.environ.get(SHORT_VARIABLE) else full
