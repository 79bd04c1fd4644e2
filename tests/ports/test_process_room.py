"""What counts as a shortage of processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarm.ports.system.cgroups import Hierarchy
from swarm.ports.system.pid_capacity import ProcessRoom, process_room


@pytest.fixture
def proc(tmp_path: Path) -> Path:
    kernel = tmp_path / "sys/kernel"
    kernel.mkdir(parents=True)
    (kernel / "pid_max").write_text("32768\n")
    (kernel / "threads-max").write_text("190000\n")
    return tmp_path


@pytest.mark.parametrize(("used", "is_short"), [(300, False), (32_268, False), (32_269, True), (32_768, True)])
def test_the_machine_keeps_500(proc: Path, used: int, is_short: bool) -> None:
    (proc / "loadavg").write_text(f"0.1 0.2 0.3 2/{used} 4711\n")
    assert bool(ProcessRoom((), str(proc)).shortage()) is is_short


@pytest.mark.parametrize(("used", "limit", "is_short"), [(90, "100", False), (91, "100", True), (9999, "max", False)])
def test_a_group_keeps_a_tenth(proc: Path, used: int, limit: str, is_short: bool) -> None:
    (proc / "pids.current").write_text(f"{used}\n")
    (proc / "pids.max").write_text(f"{limit}\n")
    hierarchy = Hierarchy(2, frozenset(), (str(proc / "without"), str(proc)), True)
    room = process_room((hierarchy,))
    assert room.groups == (str(proc),)
    assert bool(ProcessRoom(room.groups, str(proc)).shortage()) is is_short


def test_a_system_that_tells_nothing_has_room(tmp_path: Path) -> None:
    assert ProcessRoom((), str(tmp_path)).shortage() == ""
