"""Disks that were set back: what had been acknowledged is there, or nobody answers in its place.

A machine's disk returns to an older state when it forgot what it had flushed, or when an operator restores a file. Here some
files of a manager that was killed are put back as they had been some writes earlier.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from swarm.runtime.errors import SwarmError
from swarm.testing.daemons import wait_until
from swarm.wire.messages.control import CreateService, ListServices
from tests.chaos.clients import idle_service
from tests.chaos.cluster import ChaosCluster, chaos_cluster, state_file

pytestmark = pytest.mark.chaos
LOG = ("log.db", "log.db-wal")


def write(cluster: ChaosCluster, name: str, count: int) -> set[str]:
    """So many acknowledged writes. Returns the services."""
    names = {f"{name}-{number}" for number in range(count)}
    for service in sorted(names):
        cluster.ask("m1", CreateService(idle_service(service)), 20.0)
    return names


def services(cluster: ChaosCluster, node: str) -> set[str]:
    return {view.service.spec.name for view in cluster.ask(node, ListServices(), 20.0)}


def keep(cluster: ChaosCluster, node: str) -> Path:
    """A copy of the log's files as they are."""
    return Path(shutil.copytree(state_file(cluster, node, "raft"), cluster.local.directory / f"{node}-kept"))


def put_back(cluster: ChaosCluster, node: str, kept: Path) -> None:
    for name in LOG:
        shutil.copyfile(kept / name, state_file(cluster, node, "raft", name))


def said(cluster: ChaosCluster, node: str) -> str:
    """State and notes of the node; empty while it does not answer."""
    try:
        status = cluster.status(node)
    except SwarmError:
        return ""
    return " ".join((status.state, *status.notes))


def test_a_lone_manager_whose_log_was_set_back_waits_for_its_operator() -> None:
    """It went on with 5 of 10 configs, and said that all is well."""
    with chaos_cluster(managers=1, workers=0) as cluster:
        write(cluster, "early", 5)
        kept = keep(cluster, "m1")
        write(cluster, "late", 5)
        cluster.kill("m1")
        put_back(cluster, "m1", kept)
        cluster.restart("m1")
        wait_until(lambda: "swarm restore" in said(cluster, "m1"), "it says what to do")
        assert "has lost writes" in said(cluster, "m1")
        with pytest.raises(SwarmError):
            services(cluster, "m1")


def test_two_of_three_managers_do_not_go_on_without_what_one_of_them_lost() -> None:
    """The third had missed the writes: with it the shorter log made a majority, and 20 of 30 acknowledged writes were gone."""
    with chaos_cluster(managers=3, workers=0) as cluster:
        before = write(cluster, "early", 5)
        wait_until(lambda: before <= services(cluster, "m3"), "all have them")
        cluster.kill("m3")
        kept = keep(cluster, "m2")
        late = write(cluster, "late", 5)
        cluster.kill("m1")
        cluster.kill("m2")
        put_back(cluster, "m2", kept)
        cluster.restart("m2")
        cluster.restart("m3")
        wait_until(lambda: "it waits for" in said(cluster, "m2"), "it says whom it waits for")
        assert cluster.leader_of("m3") is None, "only m1 has the newest writes"
        cluster.restart("m1")
        wait_until(lambda: cluster.leader() is not None, "they lead again")
        assert before | late <= services(cluster, "m3")
