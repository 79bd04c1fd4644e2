"""Tests the cluster state that remains when a single new manager starts from a backup."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create
from swarm.model.ids import ClusterId, FileNumber, Instant, NodeId, RaftId, RevisionNumber, ServiceId, TaskId, Version
from swarm.model.limited_tokens import LimitedToken
from swarm.model.objects import Cluster, ClusterFile, JoinTokens, ManagerStatus, Node, Revision, Service, Task
from swarm.model.specs import FileReference, NodeSpec, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, Role, TaskState
from swarm.model.store.store import Store
from swarm.model.users import User, UserRole
from swarm.plan.restore import restore_cluster_state
from swarm.plan.user_logins import needs_invitation

KEY = ClusterFile(FileKind.SECRET, "key", FileNumber(3), b"hunter2")
USE = FileReference(KEY.kind, KEY.name, KEY.number)
SPEC = ServiceSpec("web", task=TaskSpec(ProcessSpec(("sleep", "1")), files=(USE,)), mode=Replicated(2))
MANAGER = NodeSpec(desired_role=Role.MANAGER)


def test_restore_keeps_everything_except_the_old_managers() -> None:
    store = Store()
    tokens = JoinTokens("worker", "manager")
    limited = LimitedToken("t", Role.WORKER, "digest", Instant(99.0), 1)
    service, one = ServiceId("s"), RevisionNumber(1)
    group = (
        Create(Cluster(ClusterId("c"), root_key=b"key", tokens=tokens, limited_tokens=(limited,))),
        Create(Node(NodeId("m1"), MANAGER, role=Role.MANAGER, manager=ManagerStatus(RaftId(1), "m1:1"))),
        Create(Node(NodeId("m2"), MANAGER, role=Role.WORKER)),
        Create(Node(NodeId("w1"), NodeSpec())),
        Create(KEY),
        Create(Service(service, SPEC)),
        Create(Revision(service, one, SPEC)),
        Create(Task(TaskId("t1"), service, one, 1, node_id=NodeId("m1"), desired=TaskState.RUNNING)),
        Create(Task(TaskId("t2"), service, one, 2, node_id=NodeId("w1"), desired=TaskState.RUNNING)),
    )
    [result], _ = store.apply([group], Version(7))
    assert result is None
    manager = Node(NodeId("new"), MANAGER, role=Role.MANAGER, manager=ManagerStatus(RaftId(9), "new:1"))
    forgotten = restore_cluster_state(store, manager, Instant(50.0))
    assert sorted(forgotten) == ["m1", "m2"]
    assert {node.id for node in store.nodes()} == {"w1", "new"}
    new = store.node(NodeId("new"))
    assert new is not None and evolve(new, version=manager.version) == manager
    assert store.cluster is not None
    assert (store.cluster.id, store.cluster.root_key, store.cluster.tokens) == ("c", b"key", tokens)
    assert not store.cluster.limited_tokens, "it may have been used since the backup"
    assert set(store.cluster.removed_nodes) == {"m1", "m2"}, "their certificates are refused"
    states = {task.id: task.status.state for task in store.tasks()}
    assert states == {"t1": TaskState.ORPHANED, "t2": TaskState.NEW}
    assert store.service(service) is not None
    used = store.files.resolve_reference(USE)
    assert used is not None and used.data == KEY.data
    assert store.version > 7


@pytest.mark.parametrize(("now", "since"), [(500.0, 500.0), (50.0, 101.0)], ids=["correct clock", "clock behind"])
def test_restore_revokes_logins_and_invitations_and_keeps_roles(now: float, since: float) -> None:
    store = Store()
    anna = User("anna", UserRole.DEPLOYER, ("shop",), since=Instant(100.0), token="digest", token_until=Instant(900.0))
    store.apply([(Create(Cluster(ClusterId("c"), people=(anna,))),)], Version(7))
    restore_cluster_state(store, Node(NodeId("new"), MANAGER, role=Role.MANAGER), Instant(now))
    assert store.cluster is not None
    (restored,) = store.cluster.people
    assert (restored.access, restored.stacks, restored.since, restored.token) == (
        UserRole.DEPLOYER,
        ("shop",),
        since,
        "",
    )
    assert needs_invitation(restored)
