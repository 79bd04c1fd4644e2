"""Tests reading the CPU time of the machine, and finding the cgroups of a container."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.system.cpu_time import CpuTime, measure_cpu_time, parse_cpu_time
from swarm.ports.system.task_usage import CLOCK_TICKS_PER_S, find_container_cgroups


def test_idle_waiting_and_stolen_time_are_not_busy() -> None:
    stat = b"cpu  1 2 4 1000 2000 8 16 4000 1 1\ncpu0 1\ncpu1 1\nintr 5\n"
    assert parse_cpu_time(stat) == CpuTime(31 / CLOCK_TICKS_PER_S, 2)


def test_this_machine_is_measured() -> None:
    cpu = measure_cpu_time()
    assert cpu.busy_s and cpu.core_count


@pytest.mark.parametrize(
    ("paths", "expected"),
    [
        ("0::/system.slice/docker-abc.scope", ["system.slice/docker-abc.scope"]),
        ("0::/system.slice/docker-abc.scope/init.scope", ["system.slice/docker-abc.scope"]),
        ("3:cpu,cpuacct:/abc\n2:memory:/abc\n1:pids:/abc\n0::/abc", ["cpu,cpuacct/abc", "memory/abc"]),
        ("3:cpu,cpuacct:/abc\n2:memory:/hidden/abc", []),
        ("0::/system.slice", []),  # the engine is on another host, where the PID is another process
        ("", []),
    ],
)
def test_container_cgroups_are_found_only_if_they_are_visible(tmp_path: Path, paths: str, expected: list[str]) -> None:
    for directory in ("system.slice/docker-abc.scope/init.scope", "cpu,cpuacct/abc", "memory/abc"):
        (tmp_path / directory).mkdir(parents=True)
    found = find_container_cgroups(paths, "abc", str(tmp_path))
    assert found.directories == tuple(str(tmp_path / it) for it in expected)
