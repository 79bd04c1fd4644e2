"""Tests what a real daemon does for its own process: its protection from the OOM killer, its log, and its cgroup."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from swarm.actors.node import survivors
from swarm.ports.storage.daemon_log import ROTATION_BYTES
from swarm.ports.system import unit_cgroup
from swarm.testing.daemons import free_port, local_cluster, wait_until

pytestmark = pytest.mark.integration

# A score can always be raised, and lowered again. Only going below the original score needs a privilege.
DAEMON = """
from pathlib import Path
from swarm.__main__ import main
from swarm.ports import oom
Path("/proc/self/oom_score_adj").write_text("1000")
oom.PROTECTED_SCORE = 999
main()
"""
SHOW_SCORE = "cat /proc/self/oom_score_adj"


def test_tasks_do_not_inherit_the_daemons_protection() -> None:
    with local_cluster() as cluster:
        options = ("--state-dir", cluster.directory / "m", "--listen", f"127.0.0.1:{free_port()}", "--executor=process")
        with subprocess.Popen([sys.executable, "-c", DAEMON, "up", *options]) as daemon:
            try:
                wait_until(lambda: "ready" in cluster.attempt("status", node="m").stdout, "the node answers")
                files = [cluster.directory / "task", cluster.directory / "check"]
                check = ("--health-cmd", f"{SHOW_SCORE} >>{files[1]}", "--health-interval", "1s")
                command = ("sh", "-c", f"{SHOW_SCORE} >{files[0]}; exec sleep 600")
                cluster.run("svc", "create", "--name", "s", *check, "--", *command, node="m")
                assert [path.read_text().split()[0] for path in files] == ["1000", "1000"]
                assert cluster.run("exec", "s", "--", *SHOW_SCORE.split(), node="m") == "1000\n"
                assert Path(f"/proc/{daemon.pid}/oom_score_adj").read_text() == "999\n"
            finally:
                daemon.terminate()


def test_running_daemon_rotates_its_log() -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        log = cluster.directory / "m/swarm.log"
        os.truncate(log, ROTATION_BYTES)
        wait_until(lambda: log.stat().st_size < ROTATION_BYTES, "the log is rotated")
        assert log.with_suffix(".log.1").stat().st_size >= ROTATION_BYTES


def test_hand_over_finds_all_processes_of_this_node_only(monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster() as cluster:
        cluster.start("m")
        pids = cluster.directory / "pids"
        script = f"setsid sleep 600 & echo $PPID $$ $! >{pids}.new; mv {pids}.new {pids}; wait"
        cluster.run("svc", "create", "--name", "s", "--", "sh", "-c", script, node="m")
        wait_until(pids.exists, "the task has forked")
        shell, command, escaped = map(int, pids.read_text().split())
        groups = {os.getpid(): "/swarm.service"}
        monkeypatch.setattr(unit_cgroup, "read_cgroup", lambda pid: groups.get(pid, "/session.scope"))

        def find(node: str) -> set[int]:
            return set(trio.run(survivors.list_outside_processes, cluster.directory / node, os.getpid()))

        assert find("m") == {shell, command, escaped} and find("other") == set()
        groups |= {command: "/swarm-tasks/limited", escaped: "/swarm-tasks/limited"}
        assert find("m") == {shell}
        groups[shell] = "/swarm.service"
        assert find("m") == set()
