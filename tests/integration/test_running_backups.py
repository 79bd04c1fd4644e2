"""Tests that an upgrade or reboot sees a node's backup work, with a real daemon, the real scripts and the host's restic."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest
import trio
from attrs import define

from swarm.commands.servers.members import SWARM, Member
from swarm.commands.servers.rolling import list_backup_work
from swarm.commands.servers.session import Step
from swarm.ports.ssh import Result
from swarm.testing.daemons import local_cluster, wait_until
from tests.ports.backups.repositories import PASSWORD, create_repository

pytestmark = [pytest.mark.integration, pytest.mark.needs("restic")]

READ_PASSWORD = """cd "${0%/*}"
while [ -e hold ]; do : >held; sleep 0.1; done
echo "$RESTIC_PASSWORD"
"""
"""Keeps restic running for as long as the file `hold` exists."""


@define
class LocalServer:
    """Runs steps on this machine. With `is_released`, the status lacks the key that releases up to 0.3 do not have."""

    socket: str
    is_released: bool

    async def attempt(self, step: Step, *arguments: str) -> Result:
        command, environment = ["sh", "-c", step.script, "sh", *arguments], os.environ | {"SWARM_SOCKET": self.socket}
        done = await trio.run_process(command, env=environment, capture_stdout=True, check=False)
        if step is not SWARM:
            return Result(done.returncode, done.stdout.decode())
        status = json.loads(done.stdout)
        if self.is_released:
            status.pop("backup_operations", None)
        return Result(done.returncode, json.dumps(status))


def test_restic_delays_the_restart_of_its_own_node_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create_repository(tmp_path / "target")
    scripts = {
        "password": READ_PASSWORD,
        "restic": f'exec {shlex.quote(shutil.which("restic"))} --password-command "${{0%/*}}/password" "$@"',
        "swarm": f'exec {shlex.quote(sys.executable)} -m swarm "$@"',
    }
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    with local_cluster() as cluster:

        def list_work(name: str, *, is_released: bool = False) -> list[str]:
            server = LocalServer(cluster.socket(name), is_released)
            return trio.run(list_backup_work, Member(server, name, name, is_manager=name == "m1"))

        cluster.start("m1")
        cluster.start("w1")
        secret = {"SWARM_BACKUP_PASSWORD": PASSWORD}
        cluster.run("backup-target", "add", "offsite", str(tmp_path / "target"), node="m1", env=secret)
        (tmp_path / "hold").touch()
        try:
            cluster.run("backup-target", "backup", "offsite", "--detach", node="m1")
            wait_until((tmp_path / "held").exists, "restic runs")
            assert list_work("m1", is_released=True) and list_work("m1")
            assert cluster.json("status", node="m1")["backup_operations"]
            assert not list_work("w1", is_released=True) and not list_work("w1")
        finally:
            (tmp_path / "hold").unlink()
        wait_until(lambda: not list_work("m1") and not list_work("m1", is_released=True), "the work has ended")
