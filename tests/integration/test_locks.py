"""Tests locked managers from an operator's point of view, with real daemons and disks."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from swarm.ca.unlock_key import UNLOCK_KEY_PREFIX, format_unlock_key
from swarm.testing.daemons import LocalCluster, local_cluster, wait_until

pytestmark = pytest.mark.integration
LOCKED = 5


@pytest.fixture(scope="module")
def locked() -> Iterator[LocalCluster]:
    """Start the manager of a cluster that is created with `--autolock`."""
    with local_cluster() as found:
        found.start("m", "manager", "--autolock")
        wait_until(lambda: is_sealed(found), "the disk is sealed")
        yield found


def state_dir(cluster: LocalCluster) -> Path:
    return cluster.directory / "m"


def is_sealed(cluster: LocalCluster) -> bool:
    """Return True if no file in the state directory contains a plaintext private key or data key."""
    files = [path for path in state_dir(cluster).rglob("*") if path.is_file()]
    try:
        return not any(mark in path.read_bytes() for path in files for mark in (b"PRIVATE KEY", b"DATA KEY"))
    except FileNotFoundError:  # the daemon has just renamed a temporary file, so it is still sealing
        return False


def get_unlock_key(cluster: LocalCluster) -> str:
    return cluster.run("unlock-key", "-q", node="m").strip()


def restart(cluster: LocalCluster) -> None:
    """Restart the daemon, and assert that it reports that it is waiting for its unlock key."""
    cluster.run("stop", node="m")
    started = cluster.attempt("up", "--state-dir", str(state_dir(cluster)), "--detach")
    assert started.returncode == LOCKED, started.stderr
    assert "this manager is locked" in started.stderr and "swarm unlock --socket" in started.stderr


def is_manager_ready(cluster: LocalCluster) -> bool:
    return '"state": "ready"' in cluster.attempt("status", "--format", "json", node="m").stdout


def test_a_restarted_manager_waits_for_its_key_while_its_tasks_run(locked: LocalCluster) -> None:
    locked.run("svc", "create", "--name", "keep", "--timeout", "120s", "--", "sleep", "600", node="m")
    key = get_unlock_key(locked)
    assert key.startswith(UNLOCK_KEY_PREFIX)
    restart(locked)
    shown = locked.attempt("status", node="m")
    assert shown.returncode == LOCKED and "locked: waiting for the unlock key" in shown.stdout
    refused = locked.attempt("svc", "ls", node="m")
    assert refused.returncode == LOCKED and "swarm unlock" in refused.stderr
    wrong = locked.attempt("unlock", "-", node="m", stdin=format_unlock_key(bytes(32)))
    assert wrong.returncode == 1 and "does not match this manager" in wrong.stderr
    typed = locked.attempt("unlock", key, node="m")
    assert typed.returncode == 2 and key not in typed.stderr
    assert locked.attempt("unlock", node="m", stdin=key + "\n").returncode == 0
    assert is_manager_ready(locked), "the command waits for it"
    (task,) = locked.json("svc", "ps", "keep", node="m")
    assert task["task"]["status"]["state"] == "running", "the task from before the restart"
    assert key not in locked.log("m")


def test_rotated_unlock_key_takes_effect_at_once_and_old_key_is_rejected(locked: LocalCluster) -> None:
    old = get_unlock_key(locked)
    before = (state_dir(locked) / "raft" / "data.key").read_bytes()
    new = locked.run("unlock-key", "--rotate", "-q", node="m").strip()
    wait_until(lambda: '"data_key_generation": 2' in read_lock_file(locked), "the data key is replaced")
    assert new != old and (state_dir(locked) / "raft" / "data.key").read_bytes() != before
    restart(locked)
    assert locked.attempt("unlock", "-", node="m", stdin=old).returncode == 1
    assert locked.attempt("unlock", "-", node="m", stdin=new).returncode == 0
    assert is_manager_ready(locked)


def read_lock_file(cluster: LocalCluster) -> str:
    return (state_dir(cluster) / "pki" / "lock.json").read_text()


def test_cluster_without_autolock_has_no_key_and_starts_unattended(locked: LocalCluster) -> None:
    locked.run("cluster", "update", "--no-autolock", node="m")
    wait_until(
        lambda: '"locked": false' in read_lock_file(locked) and '"settled": true' in read_lock_file(locked),
        "it is unlocked",
    )
    none = locked.attempt("unlock-key", node="m")
    assert none.returncode == 1 and "--autolock" in none.stderr
    locked.run("stop", node="m")
    locked.start("m")
    assert is_manager_ready(locked)
