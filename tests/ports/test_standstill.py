"""Tests freezing processes, which resume automatically after a short time."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from swarm.ports.system.freeze import freeze_processes, walk_process_tree


def state(process: int) -> str:
    return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0]


def wait_for(process: int, *states: str) -> None:
    give_up_at = time.monotonic() + 60
    while state(process) not in states:
        assert time.monotonic() < give_up_at
        time.sleep(0.01)


@pytest.mark.integration
def test_process_and_its_children_are_frozen_and_resumed() -> None:
    with subprocess.Popen(["sh", "-c", "echo; sleep 600 & wait"], stdout=subprocess.PIPE) as shell:
        assert shell.stdout is not None and shell.stdout.readline()
        while len(both := [*walk_process_tree([shell.pid])]) < 2:
            time.sleep(0.01)
        try:
            freeze_processes(both, 0.5)
            for process in both:
                wait_for(process, "T")
            for process in both:
                wait_for(process, "S")
        finally:
            for process in reversed(both):
                subprocess.run(["kill", "-KILL", str(process)], check=False)


def test_process_tree_excludes_unrelated_processes(tmp_path: Path) -> None:
    for process, parent in ((1, 0), (5, 1), (6, 5), (7, 6), (8, 1)):
        (tmp_path / str(process)).mkdir()
        (tmp_path / str(process) / "stat").write_text(f"{process} (a ) name) S {parent} 0 0")
    (tmp_path / "uptime").mkdir()
    (tmp_path / "9").mkdir()
    assert sorted(walk_process_tree([5, 5, 99], tmp_path)) == [5, 6, 7]
