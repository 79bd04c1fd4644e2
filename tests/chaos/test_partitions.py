"""Who is cut off. A manager answers no read that could be old, and what it would have answered is recognised as old; a worker
runs on, and its tasks run twice until it is heard again."""

from __future__ import annotations

import time

import pytest
from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.specs import Placement, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.checks.linearizable import Operation, OperationKind, check
from swarm.testing.daemons import alive, wait_until
from swarm.wire.messages.control import CreateService, GetNode, ListTasks, TaskView, UpdateNode
from tests.chaos.cluster import ChaosCluster, chaos_cluster

pytestmark = pytest.mark.chaos

PATIENCE_S = 120.0
"""For what takes a cluster some five seconds, on a machine that is drowning."""


def label(three: ChaosCluster, through: str, stale: bool = False) -> str | None:
    """The register, as this manager tells it."""
    return three.ask(through, GetNode(NodeId(three.ids["m1"]), stale=stale)).node.spec.labels.get("cut")


def set_label(three: ChaosCluster, through: str, value: str) -> None:
    """By the version that a read just saw."""
    node = three.ask(through, GetNode(NodeId(three.ids["m1"]))).node
    new = evolve(node.spec, labels={**node.spec.labels, "cut": value})
    three.ask(through, UpdateNode(node.id, node.version, new))


def try_to_set(three: ChaosCluster, through: str, value: str) -> bool:
    """Whether it was acknowledged."""
    try:
        set_label(three, through, value)
    except SwarmError:
        return False
    return True


@pytest.mark.parametrize("who", ["the leader", "a follower"])
@pytest.mark.needs("netns")
def test_a_manager_that_is_cut_off_answers_no_read_from_the_past(three: ChaosCluster, who: str) -> None:
    assert three.net is not None, three.why
    wait_until(lambda: try_to_set(three, "m1", f"before {who}"), "a leader leads", PATIENCE_S)
    leader = three.leader()
    assert leader is not None
    cut = leader if who == "the leader" else next(name for name in three.managers if name != leader)
    other = next(name for name in three.managers if name != cut)
    wait_until(lambda: label(three, cut, stale=True) == f"before {who}", f"{cut} knows it")
    at = time.monotonic()
    history = [Operation("c", "cut", OperationKind.WRITE, f"before {who}", at - 2, at - 1)]
    three.net.split([cut], [name for name in three.managers if name != cut])
    try:
        wait_until(lambda: try_to_set(three, other, f"after {who}"), "the others carry on", PATIENCE_S)
        done = time.monotonic()
        history.append(Operation("c", "cut", OperationKind.WRITE, f"after {who}", at, done))
        assert check(history) is None
        old = label(three, cut, stale=True)
        assert old == f"before {who}", "it cannot know better"
        assert check([*history, Operation("c", "cut", OperationKind.READ, old, done + 1, done + 2)]) is not None
        with pytest.raises(SwarmError) as refused:
            label(three, cut)
        assert refused.value.code in (ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.TIMEOUT)
    finally:
        three.net.heal()
    wait_until(lambda: try_read(three, cut) == f"after {who}", f"{cut} is back", PATIENCE_S)


def try_read(three: ChaosCluster, through: str) -> str | None:
    """None when there is no answer."""
    try:
        return label(three, through)
    except SwarmError:
        return None


@pytest.mark.needs("netns")
def test_a_worker_that_is_cut_off_runs_its_tasks_beside_their_replacements_until_it_is_heard_again() -> None:
    with chaos_cluster(managers=1, workers=2) as cluster:
        assert cluster.net is not None, cluster.why
        cluster.local.run("cluster", "update", "--heartbeat-period", "1s", node="m1")
        on_workers = TaskSpec(ProcessSpec(("sleep", "86400")), placement=Placement(("node.role==worker",)))
        cluster.ask("m1", CreateService(ServiceSpec("single", on_workers, replace_after_s=1.0)))
        wait_until(lambda: running(cluster), "it runs", PATIENCE_S)
        (old,) = running(cluster)
        cluster.net.split([old.node_name], [name for name in cluster.nodes if name != old.node_name])
        try:
            wait_until(lambda: running(cluster) and old.task.id not in ids(cluster), "it is replaced", PATIENCE_S)
            (new,) = running(cluster)
            assert new.node_name != old.node_name
            assert alive(old.task.status.pid) and alive(new.task.status.pid), "both run, as the documentation warns"
        finally:
            cluster.net.heal()
        wait_until(lambda: not alive(old.task.status.pid), "the old one is stopped", PATIENCE_S)
        assert ids(cluster) == {new.task.id} and alive(new.task.status.pid)


def running(cluster: ChaosCluster) -> list[TaskView]:
    """What runs and is to run, as the manager knows it."""
    views = cluster.ask("m1", ListTasks(all=False))
    return [view for view in views if view.task.status.state is view.task.desired is TaskState.RUNNING]


def ids(cluster: ChaosCluster) -> set[str]:
    """Of the same."""
    return {view.task.id for view in running(cluster)}
