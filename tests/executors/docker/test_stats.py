"""Tests the parsing of the engine's container stats."""

from __future__ import annotations

import json

import pytest

from swarm.executors.docker.stats import parse_stats_line
from swarm.executors.measuring import TaskResourceUsage


def build_line(cpu_ns: int, memory: dict[str, object]) -> bytes:
    return json.dumps({"cpu_stats": {"cpu_usage": {"total_usage": cpu_ns}}, "memory_stats": memory}).encode()


def test_cpu_is_measured_without_memory_accounting() -> None:
    assert parse_stats_line(build_line(2 * 10**9, {}), 5.0) == TaskResourceUsage(2.0, 0, 5.0)


def test_reclaimable_page_cache_is_not_counted() -> None:
    line = build_line(10**9, {"usage": 100, "stats": {"inactive_file": 30}})
    assert parse_stats_line(line, 5.0) == TaskResourceUsage(1.0, 70, 5.0)


@pytest.mark.parametrize("line", [build_line(0, {}), b"{}", b"[]", b"{"])
def test_exited_container_and_malformed_line_have_no_sample(line: bytes) -> None:
    assert parse_stats_line(line, 5.0) is None
