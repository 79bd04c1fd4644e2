"""Tests which deleted files count as replaced code."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.doctor.host_findings import check_host
from swarm.ports.system import processes
from swarm.ports.system.replaced_code import list_outdated_programs, list_replaced_code

MAP_AND_DELETE = """
import mmap, os, sys
from swarm.ports.system.replaced_code import list_outdated_programs
sys.prefix = sys.argv[2]
with open(sys.argv[1], "w+b") as file:
    file.truncate(4096)
    kept = [mmap.mmap(file.fileno(), 4096, prot=mmap.PROT_READ | mmap.PROT_EXEC), mmap.mmap(-1, 4096)]
os.unlink(sys.argv[1])
print("swarm" in list_outdated_programs())
"""


@pytest.mark.parametrize(
    ("name", "is_outdated"), [("libssl.so.3", True), ("jit-1234", False), ("own/libssl.so.3", False)]
)
def test_daemon_is_outdated_only_by_a_library_of_another_package(tmp_path: Path, name: str, is_outdated: bool) -> None:
    (tmp_path / "own").mkdir()
    command = [sys.executable, "-c", MAP_AND_DELETE, tmp_path / name, tmp_path / "own"]
    assert subprocess.check_output(command, text=True) == f"{is_outdated}\n"


def test_replaced_programs_of_the_unit_and_of_the_tunnel_are_named(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    paths = [shutil.copy("/bin/sh", tmp_path / name) for name in ("task", "wireguard-go", "haproxy", "stranger")]
    children = [subprocess.Popen([path], stdin=subprocess.PIPE) for path in paths]
    cgroups = {os.getpid(): "swarm.service", children[0].pid: "swarm.service/1", children[2].pid: "swarm.service"}
    monkeypatch.setattr(processes, "read_cgroup_paths", lambda pid: f"0::/system.slice/{cgroups.get(pid)}\n")
    try:
        assert list_replaced_code(children[0].pid) == frozenset()
        for path in paths:
            path.unlink()
        names = tuple(name for name in list_outdated_programs() if name != "swarm")
    finally:
        for child in children:
            child.communicate()
    assert names == ("task", "wireguard-go")
    (finding,) = check_host(MachineFacts(outdated_programs=names), "w1", is_manager=False)
    assert (finding.remedy, finding.on, finding.is_suggestion) == ("swarm node reboot w1", "", True)
