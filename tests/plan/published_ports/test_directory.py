"""The leader's lines of published ports, against those that follow from the whole store."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.changes import Advance, Change, Create, Delete, Kind, Update
from swarm.model.ids import NodeId, NodeNumber, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import Node, NodeStatus, Revision, Service, Task, TaskStatus
from swarm.model.specs import ContainerSpec, NodeDescription, Port, ServiceSpec, TaskSpec
from swarm.model.states import NodeState, PublishMode, TaskState
from swarm.model.store.store import Store
from swarm.plan.published_ports import directory as module
from swarm.plan.published_ports.directory import MeshDirectory
from swarm.plan.published_ports.entries import MeshChange, MeshTable

NODES = [NodeId(f"n{number}") for number in range(1, 4)]


def spec(name: str, *published: int) -> ServiceSpec:
    ports = tuple(Port(80, number, mode=PublishMode.INGRESS) for number in published)
    return ServiceSpec(name, TaskSpec(ContainerSpec("image")), ports=ports)


class Cluster:
    """A store whose events go to a directory, as the dispatcher does it, and one node that reads now and then."""

    def __init__(self) -> None:
        self.store, self.directory = Store(), MeshDirectory()
        self.table, self.told = MeshTable(), None  # type: tuple[MeshTable, int | None]
        self.heard: list[MeshChange] = []
        status = NodeStatus(NodeState.READY, address="10.0.0.1")
        able = NodeDescription(plugins=(MESH_PLUGIN,))
        self.apply(*[Create(Node(id, number=NodeNumber(int(id[1:])), status=status, description=able)) for id in NODES])

    def apply(self, *changes: Change) -> None:
        (refusal,), events = self.store.apply([changes], Version(self.store.version + 1))
        assert refusal is None
        for event in events:
            if event.kind is Kind.TASK:
                self.directory.task_changed(self.store, TaskId(event.object.id))
            elif event.kind is Kind.NODE:
                self.directory.node_changed(self.store, event.before, event.after)  # type: ignore[arg-type]  # nodes
            elif event.kind is Kind.SERVICE:
                self.directory.service_changed(self.store, ServiceId(event.object.id))

    def service(self, name: str, *published: int) -> None:
        id, number = ServiceId(name), RevisionNumber(1)
        self.apply(Create(Service(id, spec(name, *published))), Create(Revision(id, number, spec(name, *published))))

    def revise(self, name: str, *published: int) -> None:
        service = self.store.service(ServiceId(name))
        assert service is not None
        number = RevisionNumber(service.revision + 1)
        changed = evolve(service, spec=spec(name, *published), revision=number)
        self.apply(Update(changed), Create(Revision(service.id, number, changed.spec)))

    def task(self, id: str, service: str, node: NodeId) -> None:
        found = self.store.service(ServiceId(service))
        assert found is not None
        status = TaskStatus(TaskState.RUNNING, published_at=f"172.17.0.{len(id)}")
        self.apply(Create(Task(TaskId(id), found.id, found.revision, Slot(1), node, status=status)))

    def node(self, id: NodeId, state: NodeState) -> None:
        node = self.store.node(id)
        assert node is not None
        self.apply(Update(evolve(node, status=evolve(node.status, state=state))))

    def read(self) -> MeshChange | None:
        while self.directory.read_on(self.store):
            pass
        change, self.told = self.directory.news(self.told)
        if change is not None:
            self.table.take(change)
            self.heard.append(change)
        return change

    def found(self) -> dict[int, list[str]]:
        """The tasks behind each port, as the node knows them."""
        return {
            port: [backend.id for backend in self.table.backends((proto, port))] for proto, port in self.table.ports()
        }

    def expected(self) -> dict[int, list[str]]:
        """The same from the store alone."""
        ports: dict[int, list[str]] = {}
        holders: dict[int, ServiceId] = {}
        for service in self.store.services():
            for port in service.spec.ports:
                ports[port.published], holders[port.published] = [], service.id
        for task in sorted(self.store.tasks(), key=lambda task: task.id):
            node, own = self.store.node(task.node_id), self.store.spec_of(task)
            assert node is not None and own is not None
            if node.status.state is not NodeState.DOWN and task.is_live and task.status.state is TaskState.RUNNING:
                for port in own.ports:
                    if holders.get(port.published, task.service_id) == task.service_id:
                        ports.setdefault(port.published, []).append(task.id)
        ready = {node.id for node in self.store.nodes() if node.status.state is NodeState.READY}
        for number, ids in ports.items():
            ports[number] = [id for id in ids if self.store.task(TaskId(id)).node_id in ready] or ids  # type: ignore[union-attr]
        return ports


def test_nothing_is_told_while_no_port_is_published_on_every_node() -> None:
    it = Cluster()
    it.service("batch")
    it.task("t", "batch", NODES[0])
    assert it.read() == MeshChange(is_full=True), "the node may have something left of an earlier life"
    it.node(NODES[0], NodeState.DOWN)
    assert it.read() is None and not it.directory.due()


def test_a_node_gets_everything_once_and_then_what_changes() -> None:
    it = Cluster()
    it.read()
    it.service("web", 8080)
    it.task("a", "web", NODES[0])
    change = it.read()
    assert change is not None and not change.is_full and len(change.nodes) == 3
    assert change.backends[0].node == 1 and change.backends[0].address == "172.17.0.1"
    it.task("b", "web", NODES[1])
    change = it.read()
    assert change is not None and [line.id for line in change.backends] == ["b"] and not change.nodes
    it.apply(Advance(TaskId("a"), desired=TaskState.SHUTDOWN))
    change = it.read()
    assert change is not None and change.gone == ("a",) and it.found() == {8080: ["b"]}
    it.apply(Delete(Kind.SERVICE, "web"), Advance(TaskId("b"), desired=TaskState.REMOVE))
    assert it.read() is not None and it.found() == {} and it.table.hosts() == {}


def test_tasks_on_a_node_that_other_nodes_no_longer_reach_are_left_out() -> None:
    it = Cluster()
    it.service("web", 80)
    it.task("a", "web", NODES[0])
    it.task("b", "web", NODES[1])
    for plugins, found in (((), ["b"]), ((MESH_PLUGIN,), ["a", "b"])):
        node = it.store.node(NODES[0])
        assert node is not None
        it.apply(Update(evolve(node, description=NodeDescription(plugins=plugins))))
        it.read()
        assert it.found() == {80: found}


def test_old_tasks_keep_a_port_that_their_service_gave_up_until_another_one_has_it() -> None:
    it = Cluster()
    it.service("web", 80)
    it.task("old", "web", NODES[0])
    it.revise("web", 81)
    it.task("new", "web", NODES[1])
    it.read()
    assert it.found() == {80: ["old"], 81: ["new"]}
    it.service("other", 80)
    it.read()
    assert it.found() == {80: [], 81: ["new"]}


STEPS = st.one_of(
    st.tuples(st.just("service"), st.sampled_from(["web", "api"]), st.sampled_from([(), (80,), (80, 81), (82,)])),
    st.tuples(st.just("task"), st.sampled_from(["web", "api"]), st.sampled_from(NODES)),
    st.tuples(st.just("stop"), st.integers(0, 5), st.none()),
    st.tuples(
        st.just("node"),
        st.sampled_from(NODES),
        st.sampled_from([NodeState.READY, NodeState.DOWN, NodeState.DISCONNECTED]),
    ),
    st.tuples(st.sampled_from(["read", "leader", "remove"]), st.sampled_from(["web", "api"]), st.none()),
)


@given(st.lists(STEPS, max_size=25))
@settings(deadline=None)
def test_a_node_knows_what_the_store_has(steps: list[tuple[str, object, object]]) -> None:
    it, count = Cluster(), 0
    for name, what, how in steps:
        known = it.store.service(ServiceId(str(what)))
        match name:
            case "service":
                free = [port for port in how if it.store.published.holder(("tcp", port)) in (None, what)]  # type: ignore[attr-defined]
                (it.service if known is None else it.revise)(str(what), *free)
            case "task" if known is not None:
                count += 1
                it.task(f"t{count}", str(what), how)  # type: ignore[arg-type]
            case "stop" if it.store.task(TaskId(f"t{what}")) is not None:
                it.apply(Advance(TaskId(f"t{what}"), desired=TaskState.SHUTDOWN))
            case "node":
                it.node(what, how)  # type: ignore[arg-type]
            case "remove" if known is not None:
                it.apply(Delete(Kind.SERVICE, str(what)))
            case "leader":
                it.directory, it.told = MeshDirectory(), None
                it.directory.start_over(it.store)
            case "read":
                it.read()
    it.read()
    assert it.found() == it.expected()
    assert (len(it.table.peers) == 3) == bool(it.found())


def test_a_new_leader_reads_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "READ_A_TURN", 2)
    it = Cluster()
    it.service("web", 80)
    it.task("a", "web", NODES[0])
    it.directory = MeshDirectory()
    it.directory.start_over(it.store)
    steps = 0
    while it.directory.read_on(it.store):
        steps += 1
    assert steps >= 2
    it.read()
    assert it.found() == it.expected() == {80: ["a"]}


def test_nodes_are_told_which_port_their_packets_have() -> None:
    it = Cluster()
    it.service("web", 80)
    it.read()
    assert it.table.port == 4789
    it.directory.port_is(4790)
    assert it.directory.due()
    it.read()
    assert it.table.port == 4790 and it.found() == {80: []}
    it.task("a", "web", NODES[0])
    it.read()
    assert it.table.port == 4790
