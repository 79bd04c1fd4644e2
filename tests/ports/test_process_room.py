"""Tests the detection of a PID shortage."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.system.cgroups import CgroupHierarchy
from swarm.ports.system.pid_capacity import PidCapacity, make_pid_capacity


@pytest.fixture
def proc(tmp_path: Path) -> Path:
    kernel = tmp_path / "sys/kernel"
    kernel.mkdir(parents=True)
    (kernel / "pid_max").write_text("32768\n")
    (kernel / "threads-max").write_text("190000\n")
    return tmp_path


@pytest.mark.parametrize(("used", "is_short"), [(300, False), (32_268, False), (32_269, True), (32_768, True)])
def test_host_reserves_500_pids(proc: Path, used: int, is_short: bool) -> None:
    (proc / "loadavg").write_text(f"0.1 0.2 0.3 2/{used} 4711\n")
    assert bool(PidCapacity((), str(proc)).describe_shortage()) is is_short


@pytest.mark.parametrize(("used", "limit", "is_short"), [(90, "100", False), (91, "100", True), (9999, "max", False)])
def test_cgroup_reserves_a_tenth_of_its_pids(proc: Path, used: int, limit: str, is_short: bool) -> None:
    (proc / "pids.current").write_text(f"{used}\n")
    (proc / "pids.max").write_text(f"{limit}\n")
    hierarchy = CgroupHierarchy(2, frozenset(), (str(proc / "without"), str(proc)), True)
    room = make_pid_capacity((hierarchy,))
    assert room.groups == (str(proc),)
    assert bool(PidCapacity(room.groups, str(proc)).describe_shortage()) is is_short


def test_no_shortage_is_reported_if_limits_are_unknown(tmp_path: Path) -> None:
    assert PidCapacity((), str(tmp_path)).describe_shortage() == ""
