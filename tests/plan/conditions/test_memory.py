"""Tests how a node measures its memory, and which measurements it reports."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.specs import MemorySpace
from swarm.plan.conditions.low_memory import select_low_memory
from swarm.ports.system.available_memory import measure_memory, read_memory
from swarm.ports.system.machine import describe_host

MIB = 1 << 20


@pytest.mark.parametrize(("size", "low", "recovered"), [(1000, 100, 150), (256_000, 1024, 1536)])
@given(st.data())
def test_report_changes_only_at_the_thresholds(size: int, low: int, recovered: int, data: st.DataObject) -> None:
    reported = None
    for available in data.draw(st.lists(st.integers(0, 2 * recovered))):
        before, measured = reported, MemorySpace(size * MIB, available * MIB)
        reported = select_low_memory(measured, before)
        if available < low:
            assert reported == (before or measured)
        else:
            assert reported == (before if available < recovered else None)


@pytest.mark.parametrize(
    ("files", "size", "available"),
    [
        ({}, 1000, 400),
        ({"spl/kstat/zfs/arcstats": f"name type data\nc_min 4 {50 * MIB}\nsize 4 {350 * MIB}\n"}, 1000, 700),
        ({"memory.max": "max\n", "memory.current": "5\n", "memory.stat": ""}, 1000, 400),
        (
            {
                "memory.max": f"{500 * MIB}\n",
                "memory.current": f"{490 * MIB}\n",
                "memory.stat": f"file {300 * MIB}\nactive_file {20 * MIB}\ninactive_file {30 * MIB}\n",
            },
            500,
            60,
        ),
        (
            {
                "memory.limit_in_bytes": f"{500 * MIB}\n",
                "memory.usage_in_bytes": f"{490 * MIB}\n",
                "memory.stat": f"inactive_file 0\ntotal_inactive_file {30 * MIB}\n",
            },
            500,
            40,
        ),
        ({"memory.limit_in_bytes": "9223372036854771712", "memory.usage_in_bytes": "5", "memory.stat": ""}, 1000, 400),
    ],
)
def test_caches_are_available_and_limits_apply(
    tmp_path: Path, files: dict[str, str], size: int, available: int
) -> None:
    meminfo = "MemTotal: 1024000 kB\nMemFree: 10 kB\nMemAvailable: 409600 kB\n"
    for name, text in {"meminfo": meminfo, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert read_memory(str(tmp_path), [str(tmp_path)]) == MemorySpace(size * MIB, available * MIB)


def test_measured_size_is_the_capacity_of_this_host() -> None:
    memory = measure_memory()
    assert memory is not None and 0 < memory.available_bytes < memory.size_bytes == describe_host().memory_bytes
