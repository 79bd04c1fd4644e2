"""Upgrades three locked managers of the old release, and kills the client on the way.

The cluster is built by hand, and the client has no login. In the long form, the new daemon crashes on two servers, and the
upgrade is undone without a quorum, and repeated. It is then finalized. Only the crash may restart a task.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from contextlib import suppress

import pytest

from swarm.commands.servers.upgrade_steps import BACKUP_PATH, HOLD_PATH, MARK_PATH, PROGRESS_PATH
from swarm.model.features import VERSION
from tests.lab.servers import CLIENT_NEEDS, SshLab
from tests.lab.ssh.release import form_released_cluster, needs_release
from tests.lab.trees import Tree
from tests.released.releases import HELD_RELEASE

pytestmark = [pytest.mark.lab, pytest.mark.needs(*CLIENT_NEEDS), needs_release]

SERVERS = ("m1", "m2", "m3")
RESTARTS = "starting|restarting"
ALL_CHANGES = f"{RESTARTS}|uploading|backing up|holding|completing|recording|removing|deleting"
FIND_TASK = "pgrep -fx '[a-z/]*sleep 86400'"
BREAK_DAEMON = (
    "echo 'raise SystemExit(1)' | tee -a /usr/lib/swarm/lib/python3.1[1-9]/site-packages/swarm/actors/node/daemon.py"
)


def build_cluster(lab: SshLab) -> None:
    form_released_cluster(*(lab.add(name, Tree.PREPARED) for name in SERVERS))
    lab["m1"].run("swarm cluster update --autolock")
    lab["m1"].run(f"swarm svc create --name idle --replicas {len(SERVERS)} --replicas-max-per-node 1 -- sleep 86400")


def run_with_kills(lab: SshLab, steps: str, *arguments: str) -> None:
    """Run the command until it succeeds. Kill it whenever it begins one of `steps` for the first time."""
    seen: set[str] = set()
    while True:
        command = lab.build_client_command("swarm", "cluster", "upgrade", *arguments)
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, **options, text=True, start_new_session=True) as client:
            for line in client.stdout:
                print(line, end="", flush=True)
                if (step := re.match(rf"\S+: +({steps})", line)) and step[1] not in seen:
                    seen.add(step[1])
                    with suppress(subprocess.TimeoutExpired):
                        client.wait(0.3)  # Let the step reach the server.
                    os.killpg(client.pid, signal.SIGKILL)
                    print("--- killed", flush=True)
                    break
        if client.returncode != -signal.SIGKILL:
            assert client.returncode == 0 and seen
            return


def check_cluster(lab: SshLab, protocol: int, *, is_new: bool, is_held: bool) -> None:
    views = json.loads(lab["m1"].run("swarm node ls --format json"))
    assert {(view["node"]["description"]["version"], view["reachable"]) for view in views} == {(protocol, True)}
    for server in lab.machines.values():
        status = json.loads(server.run("swarm status --format json"))
        assert (status["state"], "protocol_version" in status) == ("ready", is_new)
        traces = server.attempt(f"ls -d {HOLD_PATH} {MARK_PATH} {PROGRESS_PATH} /usr/lib/swarm.*").stdout.split()
        assert traces == (["/usr/lib/swarm.previous", HOLD_PATH] if is_held else []), traces


def list_tasks(lab: SshLab) -> list[str]:
    return [server.run(FIND_TASK) for server in lab.machines.values()]


def check_upgrade(lab: SshLab, steps: str) -> None:
    tasks = list_tasks(lab)
    run_with_kills(lab, steps, "root@m1", "admin@m2", "admin@m3")
    check_cluster(lab, HELD_RELEASE.protocol, is_new=True, is_held=True)
    assert lab["m1"].run(f"stat -c %a {BACKUP_PATH}") == "600"
    assert list_tasks(lab) == tasks


def check_undo_without_quorum(lab: SshLab, steps: str) -> None:
    for name in ("m2", "m3"):
        lab[name].run(BREAK_DAEMON)
        lab[name].attempt("systemctl restart --no-block swarm")
    run_with_kills(lab, steps, "--undo")
    check_cluster(lab, HELD_RELEASE.protocol, is_new=False, is_held=False)
    lab["m1"].run("swarm svc scale idle=3")


def check_finalize(lab: SshLab, steps: str) -> None:
    tasks = list_tasks(lab)
    upgraded = lab.swarm("cluster", "upgrade")
    print(upgraded.stderr + upgraded.stdout, flush=True)
    upgraded.check_returncode()
    run_with_kills(lab, steps, "--finalize")
    check_cluster(lab, VERSION, is_new=True, is_held=False)
    assert list_tasks(lab) == tasks
    lab["m1"].run(f"test -s {BACKUP_PATH}")


def test_killed_upgrade_continues(lab: SshLab) -> None:
    build_cluster(lab)
    check_upgrade(lab, RESTARTS)
    check_finalize(lab, RESTARTS)


@pytest.mark.soak
def test_upgrade_and_undo_continue_after_a_kill_at_every_change(lab: SshLab) -> None:
    build_cluster(lab)
    check_upgrade(lab, ALL_CHANGES)
    check_undo_without_quorum(lab, ALL_CHANGES)
    check_finalize(lab, ALL_CHANGES)
