"""Tests network partitions with real daemons.

A partitioned manager serves no read that could be stale, and the checker recognizes the value that it would have
returned as stale. A partitioned worker keeps running, so its tasks run twice until it reconnects.
"""

from __future__ import annotations

import time

import pytest
from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.specs import Placement, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.linearizable import Operation, OperationKind, find_linearizability_violation
from swarm.testing.daemons import is_process_alive, wait_until
from swarm.wire.messages.control import CreateService, GetNode, ListTasks, TaskView, UpdateNode
from tests.chaos.cluster import ChaosCluster, chaos_cluster

pytestmark = pytest.mark.chaos

PATIENCE_S = 120.0
"""The timeout for steps that normally take about five seconds, chosen to allow for a heavily overloaded machine."""


def read_label(three: ChaosCluster, through: str, stale: bool = False) -> str | None:
    """Return the register's value as this manager reports it."""
    return three.ask(through, GetNode(NodeId(three.ids["m1"]), stale=stale)).node.spec.labels.get("cut")


def set_label(three: ChaosCluster, through: str, value: str) -> None:
    """Set the register's value, using the version from a fresh read."""
    node = three.ask(through, GetNode(NodeId(three.ids["m1"]))).node
    new = evolve(node.spec, labels={**node.spec.labels, "cut": value})
    three.ask(through, UpdateNode(node.id, node.version, new))


def try_to_set(three: ChaosCluster, through: str, value: str) -> bool:
    """Try to set the register's value. Return True if the write was acknowledged."""
    try:
        set_label(three, through, value)
    except SwarmError:
        return False
    return True


@pytest.mark.parametrize("who", ["the leader", "a follower"])
@pytest.mark.needs("netns")
def test_partitioned_manager_serves_no_stale_read(three: ChaosCluster, who: str) -> None:
    wait_until(lambda: try_to_set(three, "m1", f"before {who}"), "a leader leads", PATIENCE_S)
    leader = three.leader()
    assert leader is not None
    cut = leader if who == "the leader" else next(name for name in three.managers if name != leader)
    other = next(name for name in three.managers if name != cut)
    wait_until(lambda: read_label(three, cut, stale=True) == f"before {who}", f"{cut} knows it")
    at = time.monotonic()
    history = [Operation("c", "cut", OperationKind.WRITE, f"before {who}", at - 2, at - 1)]
    three.isolate(cut, three.managers)
    try:
        wait_until(lambda: try_to_set(three, other, f"after {who}"), "the others carry on", PATIENCE_S)
        done = time.monotonic()
        history.append(Operation("c", "cut", OperationKind.WRITE, f"after {who}", at, done))
        assert find_linearizability_violation(history) is None
        old = read_label(three, cut, stale=True)
        assert old == f"before {who}", "it cannot know better"
        assert (
            find_linearizability_violation(
                [*history, Operation("c", "cut", OperationKind.READ, old, done + 1, done + 2)]
            )
            is not None
        )
        with pytest.raises(SwarmError) as refused:
            read_label(three, cut)
        assert refused.value.code in (ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT)
    finally:
        three.heal()
    wait_until(lambda: try_read(three, cut) == f"after {who}", f"{cut} is back", PATIENCE_S)


def try_read(three: ChaosCluster, through: str) -> str | None:
    """Return the register's value, or None if the read fails."""
    try:
        return read_label(three, through)
    except SwarmError:
        return None


@pytest.mark.needs("netns")
def test_partitioned_worker_runs_tasks_alongside_replacements_until_it_reconnects() -> None:
    with chaos_cluster(managers=1, workers=2) as cluster:
        cluster.local.run("cluster", "update", "--heartbeat-period", "1s", node="m1")
        on_workers = TaskSpec(ProcessSpec(("sleep", "86400")), placement=Placement(("node.role==worker",)))
        cluster.ask("m1", CreateService(ServiceSpec("single", on_workers, replace_after_s=1.0)))
        wait_until(lambda: list_running_tasks(cluster), "it runs", PATIENCE_S)
        (old,) = list_running_tasks(cluster)
        cluster.isolate(old.node_name, cluster.nodes)
        try:
            wait_until(
                lambda: list_running_tasks(cluster) and old.task.id not in list_running_task_ids(cluster),
                "it is replaced",
                PATIENCE_S,
            )
            (new,) = list_running_tasks(cluster)
            assert new.node_name != old.node_name
            assert is_process_alive(old.task.status.pid) and is_process_alive(new.task.status.pid), (
                "both run, as the documentation warns"
            )
        finally:
            cluster.heal()
        wait_until(lambda: not is_process_alive(old.task.status.pid), "the old one is stopped", PATIENCE_S)
        assert list_running_task_ids(cluster) == {new.task.id} and is_process_alive(new.task.status.pid)


def list_running_tasks(cluster: ChaosCluster) -> list[TaskView]:
    """Return the tasks whose current and desired states are both RUNNING, according to the manager."""
    views = cluster.ask("m1", ListTasks(all=False))
    return [view for view in views if view.task.status.state is view.task.desired is TaskState.RUNNING]


def list_running_task_ids(cluster: ChaosCluster) -> set[str]:
    """Return the IDs of the running tasks."""
    return {view.task.id for view in list_running_tasks(cluster)}
