"""Tests disks that revert to an older state: either acknowledged writes survive, or no manager serves requests without
them.

A disk reverts when it loses data that it had flushed, or when an operator restores a file. These tests kill a manager
and restore some of its files to their state of a few writes earlier.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import wait_until
from swarm.wire.messages.control import CreateService, ListServices
from tests.chaos.clients import make_idle_spec
from tests.chaos.cluster import ChaosCluster, chaos_cluster, get_state_path

pytestmark = pytest.mark.chaos
LOG = ("log.db", "log.db-wal")


def write(cluster: ChaosCluster, name: str, count: int) -> set[str]:
    """Make `count` acknowledged writes by creating services, and return the service names."""
    names = {f"{name}-{number}" for number in range(count)}
    for service in sorted(names):
        cluster.ask("m1", CreateService(make_idle_spec(service)), 20.0)
    return names


def list_service_names(cluster: ChaosCluster, node: str) -> set[str]:
    return {view.service.spec.name for view in cluster.ask(node, ListServices(), 20.0)}


def copy_log_files(cluster: ChaosCluster, node: str) -> Path:
    """Copy the current log files, and return the directory that holds the copy."""
    return Path(shutil.copytree(get_state_path(cluster, node, "raft"), cluster.local.directory / f"{node}-kept"))


def restore_log_files(cluster: ChaosCluster, node: str, kept: Path) -> None:
    for name in LOG:
        shutil.copyfile(kept / name, get_state_path(cluster, node, "raft", name))


def get_status_text(cluster: ChaosCluster, node: str) -> str:
    """Return the node's state and notes, or an empty string if it does not respond."""
    try:
        status = cluster.status(node)
    except SwarmError:
        return ""
    return " ".join((status.state, *status.notes))


def test_single_manager_with_reverted_log_waits_for_an_operator() -> None:
    """Regression test: it continued with 5 of 10 configs and reported that all was well."""
    with chaos_cluster(managers=1, workers=0) as cluster:
        write(cluster, "early", 5)
        kept = copy_log_files(cluster, "m1")
        write(cluster, "late", 5)
        cluster.kill("m1")
        restore_log_files(cluster, "m1", kept)
        cluster.restart("m1")
        wait_until(lambda: "swarm restore" in get_status_text(cluster, "m1"), "it says what to do")
        assert "has lost writes" in get_status_text(cluster, "m1")
        with pytest.raises(SwarmError):
            list_service_names(cluster, "m1")


def test_two_of_three_managers_elect_no_leader_after_one_lost_writes() -> None:
    """Regression test: the third manager had missed the writes and formed a majority with the truncated log, which lost
    20 of 30 acknowledged writes.
    """
    with chaos_cluster(managers=3, workers=0) as cluster:
        before = write(cluster, "early", 5)
        wait_until(lambda: before <= list_service_names(cluster, "m3"), "all have them")
        cluster.kill("m3")
        kept = copy_log_files(cluster, "m2")
        late = write(cluster, "late", 5)
        cluster.kill("m1")
        cluster.kill("m2")
        restore_log_files(cluster, "m2", kept)
        cluster.restart("m2")
        cluster.restart("m3")
        wait_until(
            lambda: "whose log may contain the lost writes" in get_status_text(cluster, "m2"),
            "it says whom it waits for",
        )
        assert cluster.leader_of("m3") is None, "only m1 has the newest writes"
        cluster.restart("m1")
        wait_until(lambda: cluster.leader() is not None, "they lead again")
        assert before | late <= list_service_names(cluster, "m3")
