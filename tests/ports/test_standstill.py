"""Processes that stand still for a moment and go on by themselves."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from swarm.ports.system.freeze import family, stand_still


def state(process: int) -> str:
    return Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[0]


def wait_for(process: int, *states: str) -> None:
    give_up_at = time.monotonic() + 60
    while state(process) not in states:
        assert time.monotonic() < give_up_at
        time.sleep(0.01)


@pytest.mark.integration
def test_a_program_stands_still_with_its_children_and_goes_on() -> None:
    with subprocess.Popen(["sh", "-c", "echo; sleep 600 & wait"], stdout=subprocess.PIPE) as shell:
        assert shell.stdout is not None and shell.stdout.readline()
        while len(both := [*family([shell.pid])]) < 2:
            time.sleep(0.01)
        try:
            stand_still(both, 0.5)
            for process in both:
                wait_for(process, "T")
            for process in both:
                wait_for(process, "S")
        finally:
            for process in reversed(both):
                subprocess.run(["kill", "-KILL", str(process)], check=False)


def test_a_family_is_found_without_others(tmp_path: Path) -> None:
    for process, parent in ((1, 0), (5, 1), (6, 5), (7, 6), (8, 1)):
        (tmp_path / str(process)).mkdir()
        (tmp_path / str(process) / "stat").write_text(f"{process} (a ) name) S {parent} 0 0")
    (tmp_path / "uptime").mkdir()
    (tmp_path / "9").mkdir()
    assert sorted(family([5, 5, 99], tmp_path)) == [5, 6, 7]
