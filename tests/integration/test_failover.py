"""Tests services during a leader failover: three managers run tasks, and the leader is killed."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator

import pytest

from swarm.testing.daemons import local_cluster, wait_until
from tests.integration.services import PATIENCE, QUICK, Services, assert_converged, find_marked_pids, run_in_background

pytestmark = pytest.mark.integration

MANAGERS = ("m1", "m2", "m3")


@pytest.fixture
def swarm() -> Iterator[Services]:
    """Start three managers with a heartbeat period of one second."""
    with local_cluster() as cluster:
        for name in MANAGERS:
            cluster.start(name, "manager")
        swarm = Services(cluster, "m1")
        swarm.run("cluster", "update", "--heartbeat-period", "1s")
        yield swarm


def get_leader_name(swarm: Services) -> str:
    (name,) = (view["node"]["description"]["hostname"] for view in swarm.json("node", "ls") if view["leader"])
    return str(name)


def test_services_continue_when_the_leader_is_lost_and_returns(swarm: Services) -> None:
    leader = get_leader_name(swarm)
    swarm.node = next(name for name in MANAGERS if name != leader)
    other = next(name for name in MANAGERS if name not in (leader, swarm.node))
    # Four services: one pinned to the leader, one moved by a drain, one mid-update, and one that is unschedulable.
    assert_converged(swarm.create("loyal", "--constraint", f"node.hostname=={leader}", "--replace-after", "1h"))
    (loyal,) = swarm.tasks("loyal")
    assert_converged(swarm.create("moved", "--constraint", f"node.hostname!={leader}"))
    (place,) = swarm.places("moved")
    swarm.run("node", "drain", place, "--timeout", PATIENCE)
    swarm.run("node", "activate", place)
    swarm.run("svc", "create", "--name", "nowhere", "--constraint", "node.labels.zone==z", "--detach", "--", "true")
    flags = ("--replicas", "6", "--env", "MARK=rolling", "--update-delay", "500ms", "--update-monitor", "500ms")
    assert_converged(swarm.create("rolling", *flags, "--replace-after", "1s"))
    before = {name: swarm.run("svc", "why", name) for name in ("moved", "nowhere")}
    assert "is being drained" in before["moved"] and "--label-add zone=z" in before["nowhere"]

    command = swarm.cluster.build_command("svc", "update", "rolling", "--env-add", "V=2", "--timeout", PATIENCE)
    environment = {"SWARM_SOCKET": swarm.cluster.socket(swarm.node), "PATH": ""}
    with run_in_background(command, env=environment, stderr=subprocess.PIPE) as update:
        wait_until(lambda: any(view["task"]["revision"] == 2 for view in swarm.tasks("rolling")), "the update began")
        swarm.cluster.kill(leader)
        wait_until(lambda: get_leader_name(swarm) != leader, "another one leads")
        gone = ("disconnected", "down")
        wait_until(lambda: swarm.node_states()[leader] in gone, "its machine is shown to be gone")
        _, told = update.communicate(timeout=180)
        assert update.returncode == 0 and "and stable" in told, told
    assert set(swarm.places("rolling")) == {swarm.node, other} and len(swarm.tasks("rolling")) == 6
    assert {view["task"]["revision"] for view in swarm.tasks("rolling")} == {2}
    assert f"node {leader} is lost" in swarm.run("svc", "why", "rolling")
    after = {name: swarm.run("svc", "why", name) for name in before}
    assert after["moved"] == before["moved"], "reasons are kept with the tasks"
    assert f"{leader}: is d" in after["nowhere"], "what nodes lack is of now"
    assert swarm.ids("loyal") == {loyal["task"]["id"]}, "it may come back with its node"

    swarm.cluster.start(leader)
    wait_until(lambda: swarm.node_states()[leader] == "ready", "it is back")
    wait_until(lambda: len(find_marked_pids("rolling")) == 6, "its old copies have stopped")
    (adopted,) = swarm.tasks("loyal")
    assert adopted["task"]["id"] == loyal["task"]["id"]
    assert adopted["task"]["status"]["pid"] == loyal["task"]["status"]["pid"], "the same process, adopted"


def test_drain_continues_when_the_leader_is_killed(swarm: Services) -> None:
    leader = get_leader_name(swarm)
    swarm.node, drained = (name for name in MANAGERS if name != leader)
    slow = ("sh", "-c", "trap 'sleep 2; exit 0' TERM; while :; do sleep 0.1; done")
    assert_converged(swarm.create("slow", *QUICK, "--replicas", "3", "--replace-after", "1h", command=slow))
    command = swarm.cluster.build_command("node", "drain", drained, "--timeout", PATIENCE)
    environment = {"SWARM_SOCKET": swarm.cluster.socket(swarm.node), "PATH": ""}
    with run_in_background(command, env=environment, stderr=subprocess.PIPE) as drain:
        wait_until(
            lambda: any("drain" in (view["task"]["reason"] or {}).get("text", "") for view in swarm.tasks("slow")),
            "the drain began",
        )
        swarm.cluster.kill(leader)
        _, told = drain.communicate(timeout=180)
        assert drain.returncode == 0 and f"{drained}: drained" in told, told
    assert drained not in swarm.places("slow")
