"""Compares the leader's network directory and the nodes' name tables with names computed from all tasks."""

from __future__ import annotations

import pytest
from attrs import define, evolve, field
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Advance, Change, Create, Delete, Kind, Update
from swarm.model.features import VERSION
from swarm.model.ids import NodeId, NodeNumber, RaftId, RevisionNumber, ServiceId, Slot, TaskId, Version
from swarm.model.objects import (
    LeaseTerms,
    ManagerStatus,
    Network,
    Node,
    NodeStatus,
    Revision,
    Service,
    Task,
    TaskAddress,
    TaskStatus,
)
from swarm.model.specs import (
    ContainerSpec,
    NetworkAttachment,
    NodeDescription,
    ServiceSpec,
    StandaloneContainer,
    TaskSpec,
)
from swarm.model.states import NodeState, TaskState
from swarm.model.store.store import Store
from swarm.plan.networks import versioned_table
from swarm.plan.networks.directory import NetworkDirectory, SentVersions, build_network_peer, get_node_address
from swarm.plan.networks.names import NameTable, NetworkChange
from tests.examples import examples

S = TaskState
NODES = [NodeId(f"n{number}") for number in range(1, 5)]
BACKEND, FRONT = Network("Backend", 1, "10.64.0.0/16"), Network("front", 2, "10.65.0.0/16")
USES = {
    "web": (NetworkAttachment("front", ("www", "Web")),),
    "db": (NetworkAttachment("backend"), NetworkAttachment("front")),
    "batch": (),
}


def spec(name: str) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("image"), networks=USES[name]))


@define
class Reader:
    """A node and the state that was sent to its session."""

    id: NodeId
    sent: SentVersions = field(factory=dict)
    table: NameTable = field(factory=NameTable)
    heard: list[NetworkChange] = field(factory=list)


class Cluster:
    """A store that feeds its events to a directory, as the dispatcher does."""

    def __init__(self, **settings: object) -> None:
        self.store, self.directory = Store(), NetworkDirectory()
        self.readers = {id: Reader(id) for id in NODES}
        self.due: set[str] = set()
        nodes = [
            Node(id, number=NodeNumber(number), status=NodeStatus(NodeState.READY, address=f"192.168.0.{number}"))
            for number, id in enumerate(NODES, 1)
        ]
        services = [Service(ServiceId(name), evolve(spec(name), **settings)) for name in USES]
        revisions = [Revision(service.id, RevisionNumber(1), service.spec) for service in services]
        assert self.apply(*map(Create, (BACKEND, FRONT, *nodes, *services, *revisions)))

    def apply(self, *changes: Change) -> bool:
        (refusal,), events = self.store.apply([changes], Version(self.store.version + 1))
        for event in events:
            if event.kind is Kind.TASK:
                self.directory.update_task(self.store, TaskId(event.object.id))
            elif event.kind is Kind.NODE:
                self.directory.update_node(self.store, event.before, event.after)  # type: ignore[arg-type]  # nodes
            elif event.kind is Kind.NETWORK:
                self.directory.update_network(self.store, event.object.id)
            elif event.kind is Kind.SERVICE:
                self.directory.update_service(self.store, ServiceId(event.object.id))
        self.due.update(self.directory.pop_pending_nodes())
        return refusal is None

    def read(self, id: NodeId) -> tuple[NetworkChange, ...]:
        reader = self.readers[id]
        changes, left = self.directory.build_deltas(self.store, id, reader.sent)
        assert id in self.due or not (changes or left), "nobody would have told it"
        self.due.discard(id)
        for change in changes:
            assert reader.table.apply_change(change) is not None, "changes of what it was never told"
        for name in left:
            reader.table.remove_network(name)
        reader.heard += changes
        return changes

    def task(self, name: str, service: str = "db", node: NodeId = NODES[0], slot: int = 1) -> None:
        one = Task(TaskId(name), ServiceId(service), RevisionNumber(1), Slot(slot), node, status=TaskStatus(S.ASSIGNED))
        assert self.apply(Create(one))

    def runs(self, name: str, address: str, state: TaskState = S.RUNNING) -> bool:
        task = self.store.task(TaskId(name))
        assert task is not None
        uses = USES[task.service_id]
        # The engine reports the network's actual name, regardless of the letter case in the spec.
        found = tuple(TaskAddress("Backend" if use.name == "backend" else use.name, address) for use in uses)
        return self.apply(Advance(task.id, status=TaskStatus(state, addresses=found)))

    def wants(self, name: str, desired: TaskState) -> bool:
        return self.apply(Advance(TaskId(name), desired=desired))

    def change_node(self, id: NodeId, **fields: object) -> None:
        node = self.store.node(id)
        assert node is not None
        assert self.apply(Update(evolve(node, **fields)))

    def find(self, reader: NodeId, name: str, network: str = "backend") -> tuple[str, ...] | None:
        self.read(reader)
        return self.readers[reader].table.lookup(network, name)


def test_task_resolves_from_start_until_it_is_marked_for_shutdown() -> None:
    it = Cluster()
    it.task("t1")
    assert it.find(NODES[0], "db") == () and it.find(NODES[1], "db") is None
    it.task("t2", node=NODES[1], slot=2)
    assert it.runs("t1", "10.64.1.2") and it.runs("t2", "10.64.2.2")
    for name in ("db", "DB", "tasks.db"):
        assert it.find(NODES[0], name) == it.find(NODES[1], name) == ("10.64.1.2", "10.64.2.2")
    assert it.find(NODES[0], "db.2") == ("10.64.2.2",) and it.find(NODES[0], "db.3") == ()
    assert it.find(NODES[0], "web") is None and it.find(NODES[0], "db.example.org") is None
    assert it.wants("t2", S.SHUTDOWN)
    assert it.find(NODES[0], "db") == ("10.64.1.2",) and it.find(NODES[1], "db.2") == ()
    assert it.runs("t2", "10.64.2.2", S.SHUTDOWN)
    assert it.find(NODES[1], "db") is None, "it has no task on the network any more"
    it.read(NODES[0])
    assert [sorted(table.get_other_peers(NODES[0])) for table in it.readers[NODES[0]].table.all()] == [[], []]


def test_service_without_tasks_keeps_its_dns_name_until_removed() -> None:
    """Regression test: queries for the name were forwarded to the host's resolvers, which replied that it does not exist."""
    it = Cluster()
    it.task("t1", "web")
    assert it.find(NODES[0], "db", "front") == it.find(NODES[0], "tasks.db", "front") == (), "scaled to zero"
    assert it.find(NODES[0], "batch", "front") is None, "it is not on this network"
    service = it.store.service(ServiceId("db"))
    assert service is not None
    elsewhere = evolve(service.spec, task=evolve(service.spec.task, networks=USES["db"][:1]))
    revision = Revision(service.id, RevisionNumber(2), elsewhere)
    assert it.apply(Create(revision), Update(evolve(service, spec=elsewhere, revision=revision.number)))
    assert it.find(NODES[0], "db", "front") is None
    service = it.store.service(ServiceId("web"))
    assert service is not None and it.apply(Delete(Kind.SERVICE, service.id, service.version))
    assert it.find(NODES[0], "www", "front") == (), "its task is there still"
    assert it.wants("t1", S.SHUTDOWN) and it.find(NODES[0], "www", "front") is None


def test_service_names_and_aliases_resolve_only_on_its_networks() -> None:
    it = Cluster()
    it.task("t1", "web")
    it.task("t2", "db", slot=0)
    assert it.runs("t1", "10.65.1.2") and it.runs("t2", "10.65.1.3")
    assert it.find(NODES[0], "www", "front") == it.find(NODES[0], "web", "front") == ("10.65.1.2",)
    assert it.find(NODES[0], "db", "front") == ("10.65.1.3",) and it.find(NODES[0], "www") is None


def test_change_is_sent_as_one_entry_and_shared_by_nodes_at_the_same_version() -> None:
    it = Cluster()
    for number, id in enumerate(NODES):
        it.task(f"t{number}", node=id, slot=number + 1)
        assert it.runs(f"t{number}", f"10.64.{number + 1}.2")
    first = {id: it.read(id) for id in NODES}
    places = {change.place.range for changes in first.values() for change in changes if change.place is not None}
    assert len(places) == 8 and all(len(change.peers) == 4 for change in first[NODES[0]])
    assert it.wants("t0", S.SHUTDOWN)
    changes = [it.read(id) for id in NODES]
    assert all(one is other for others in changes[1:] for one, other in zip(changes[0], others, strict=True))
    for change in changes[0]:
        assert (change.place, change.peers, change.entries, change.gone) == (None, (), (), ("t0",))
    it.task("t9", "batch")
    assert it.runs("t9", "") and not it.due and it.read(NODES[0]) == ()


def test_network_is_sent_only_to_nodes_that_are_on_it() -> None:
    """A cluster may have thousands of networks."""
    it = Cluster()
    assert it.apply(Create(Network("quiet", 3, "10.66.0.0/16"))) and not it.due
    for id in NODES[:3]:
        it.change_node(id, description=NodeDescription(plugins=(NETWORK_PLUGIN,), version=VERSION))
    assert it.apply(Create(Network("open", 4, "10.67.0.0/16", is_attachable=True)))
    assert it.due == {*NODES[:3]} and [len(it.read(id)) for id in NODES] == [1, 1, 1, 0]
    network = it.store.networks.get_by_name("open")
    assert (
        network is not None and it.apply(Delete(Kind.NETWORK, network.id, network.version)) and it.due == {*NODES[:3]}
    )
    assert [it.read(id) for id in NODES] == [()] * 4 and not any(reader.sent for reader in it.readers.values())


def make_cluster_with_stranded_task(*, at_most_one: bool = False) -> Cluster:
    """Return a cluster whose only task of `db`, t1, is on a DOWN node. The first node runs a client."""
    it = Cluster(at_most_one=at_most_one)
    it.task("client", "web")
    it.task("t1", node=NODES[1])
    assert it.runs("t1", "10.64.2.2")
    it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN, address="192.168.0.2"))
    return it


def test_task_on_a_down_node_keeps_its_names_only_while_its_service_has_no_other() -> None:
    it = make_cluster_with_stranded_task()
    it.task("t2", node=NODES[2])
    assert it.find(NODES[0], "db", "front") == ("10.64.2.2",)
    assert it.runs("t2", "10.64.3.2") and it.find(NODES[0], "db", "front") == ("10.64.3.2",)
    assert it.runs("t2", "", S.FAILED) and it.find(NODES[0], "db", "front") == ("10.64.2.2",)


@pytest.mark.parametrize(
    "change",
    [
        Advance(TaskId("t1"), desired=S.SHUTDOWN),
        Advance(TaskId("t1"), status=TaskStatus(S.ORPHANED, addresses=(TaskAddress("front", "10.64.2.2"),))),
        Delete(Kind.TASK, "t1"),
    ],
    ids=["stopped", "orphaned", "deleted"],
)
def test_task_on_a_down_node_loses_its_names_when_it_is_given_up(change: Change) -> None:
    it = make_cluster_with_stranded_task()
    assert it.find(NODES[0], "db", "front") == ("10.64.2.2",)
    assert it.apply(change) and it.find(NODES[0], "db", "front") == ()


def test_at_most_one_task_on_a_down_node_keeps_its_names_only_with_lease_terms() -> None:
    it = make_cluster_with_stranded_task(at_most_one=True)
    assert it.find(NODES[0], "db", "front") == ()
    assert it.apply(Update(evolve(it.store.task("t1"), lease=LeaseTerms(50.0, 50.0))))
    assert it.find(NODES[0], "db", "front") == ("10.64.2.2",)


def test_down_node_is_dropped_from_dns_and_address_changes_reach_peers() -> None:
    it = Cluster()
    for number in (0, 1):
        it.task(f"t{number}", node=NODES[number], slot=number + 1)
        assert it.runs(f"t{number}", f"10.64.{number + 1}.2")
    it.change_node(NODES[1], status=NodeStatus(NodeState.DOWN, address="192.168.0.2"))
    assert it.find(NODES[0], "db") == ("10.64.1.2",)
    it.change_node(NODES[1], status=NodeStatus(NodeState.DISCONNECTED, address="192.168.0.7"))
    assert it.find(NODES[0], "db") == ("10.64.1.2", "10.64.2.2")
    known = it.readers[NODES[0]].table.get("backend")
    assert known is not None and [peer.address for peer in known.get_other_peers(NODES[0])] == ["192.168.0.7"]
    it.change_node(NODES[1], manager=ManagerStatus(RaftId(7), "[fd00::5]:4242"))
    it.read(NODES[0])
    assert [peer.address for peer in known.get_other_peers(NODES[0])] == ["fd00::5"]


@pytest.mark.parametrize(("advertised", "seen", "host"), [("", "10.0.0.7", "10.0.0.7"), ("m1:4242", "::1", "m1")])
def test_manager_is_reached_at_its_advertised_address(advertised: str, seen: str, host: str) -> None:
    manager = ManagerStatus(RaftId(7), advertised) if advertised else None
    assert get_node_address(Node(NODES[0], status=NodeStatus(address=seen), manager=manager)) == host


def test_node_receives_networks_once_it_has_a_number() -> None:
    it = Cluster()
    it.change_node(NODES[0], number=NodeNumber(0))
    it.task("t1")
    assert it.read(NODES[0]) == ()
    it.change_node(NODES[0], number=NodeNumber(9))
    assert it.find(NODES[0], "db") == ()


def test_slow_reader_gets_full_state_when_missed_deltas_were_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(versioned_table, "TOMBSTONES_MAX", 3)
    it = Cluster()
    for number in (0, 1):
        it.task(f"t{number}", node=NODES[number])
    it.read(NODES[0])
    it.read(NODES[1])
    for number in range(10, 30):
        it.task(f"t{number}")
        assert it.runs(f"t{number}", f"10.64.1.{number}") and it.wants(f"t{number}", S.SHUTDOWN)
        assert it.runs(f"t{number}", f"10.64.1.{number}", S.SHUTDOWN)
        assert all(change.place is None for change in it.read(NODES[0]))
    assert all(change.place is not None for change in it.read(NODES[1]))
    assert it.find(NODES[1], "db") == ()


def test_returning_node_stays_on_the_network_until_its_last_task_exits() -> None:
    """Regression test: the node was still treated as gone, so the network was dropped once all other nodes had left it."""
    it = Cluster()
    it.task("t1")
    it.task("t2", node=NODES[1])
    assert it.runs("t2", "", S.FAILED) and it.wants("t2", S.SHUTDOWN)
    it.task("t3", node=NODES[1])
    service = it.store.service(ServiceId("db"))
    assert service is not None and it.apply(Delete(Kind.SERVICE, service.id, service.version))
    assert it.runs("t1", "", S.FAILED) and it.wants("t1", S.SHUTDOWN) and it.wants("t3", S.SHUTDOWN)
    assert it.find(NODES[1], "db") is None and it.readers[NODES[1]].table.get("backend") is not None
    assert it.runs("t3", "", S.SHUTDOWN)
    it.read(NODES[1])
    assert it.readers[NODES[1]].table.get("backend") is None


def test_every_capable_node_joins_an_attachable_network() -> None:
    it = Cluster()
    able = NodeDescription(plugins=(NETWORK_PLUGIN,), version=VERSION)
    it.change_node(NODES[0], description=able)
    it.task("t1", "web", NODES[1])
    assert it.apply(Create(Network("open", 3, "10.66.0.0/16", is_attachable=True)))
    (change,) = it.read(NODES[0])
    assert change.place is not None and change.place.range == "10.66.1.0/24" and not change.entries
    assert it.readers[NODES[1]].table.get("open") is None
    it.change_node(NODES[3], description=able)
    it.read(NODES[3])
    it.read(NODES[0])
    known = it.readers[NODES[0]].table.get("open")
    assert known is not None and {peer.address for peer in known.get_other_peers(NODES[0])} == {"192.168.0.4"}
    it.directory.reset(it.store)
    while it.directory.load_batch(it.store):
        it.directory.pop_pending_nodes()
    it.due.update(it.directory.pop_pending_nodes())
    reader = it.readers[NODES[0]] = Reader(NODES[0])
    it.read(NODES[0])
    assert reader.table.get("open") is not None
    assert it.apply(Delete(Kind.NETWORK, "open")) and it.find(NODES[0], "x", "open") is None
    assert reader.table.get("open") is None


def test_standalone_container_resolves_by_its_names() -> None:
    it = Cluster()
    it.task("t1", "web")
    guests = (
        StandaloneContainer("abc", "front", ("debug", "abc", "www"), "10.65.3.9"),
        StandaloneContainer("abc", "Backend", ("debug",), "10.64.3.9"),
        StandaloneContainer("bad", "front", ("stolen",), "10.65.2.9"),
        StandaloneContainer("bad", "gone", ("stolen",), "10.65.3.8"),
        StandaloneContainer("bad", "front", ("stolen",), "nowhere"),
    )
    it.change_node(NODES[2], description=NodeDescription(guests=guests))
    for name in ("debug", "DEBUG", "abc", "debug.front"):
        assert it.find(NODES[0], name, "front") == ("10.65.3.9",), name
    known = it.readers[NODES[0]].table.get("front")
    assert known is not None and known.reverse_lookup("10.65.3.9") == "debug.front"
    assert it.find(NODES[0], "stolen", "front") is None, "a node names only what is in its own part"
    assert it.find(NODES[0], "www", "front") == (), "names of services win, even while none of their tasks runs"
    it.runs("t1", "10.65.1.4")
    taken = ("www", "tasks.web", "web.1", "web.1.t1", "front", "web.front")
    it.change_node(
        NODES[2],
        description=NodeDescription(guests=(StandaloneContainer("abc", "front", ("debug", *taken), "10.65.3.9"),)),
    )
    for name in (*taken[:4], "web.front"):
        assert it.find(NODES[0], name, "front") == ("10.65.1.4",), name
    it.directory.reset(it.store)
    while it.directory.load_batch(it.store):
        pass
    it.readers[NODES[0]] = Reader(NODES[0])
    it.due.update(it.directory.pop_pending_nodes())
    assert it.find(NODES[0], "debug", "front") == ("10.65.3.9",)
    it.change_node(NODES[2], status=NodeStatus(NodeState.DOWN))
    assert it.find(NODES[0], "debug", "front") is None


def test_recreated_network_gets_new_address_ranges() -> None:
    """A task that is being stopped is still attached to the network."""
    it = Cluster()
    it.task("t1")
    it.read(NODES[0])
    service, network = it.store.service(ServiceId("db")), it.store.networks.get_by_name("backend")
    assert service is not None and network is not None
    assert it.apply(Delete(Kind.SERVICE, service.id, service.version))
    assert it.apply(Delete(Kind.NETWORK, network.id, network.version)) and it.read(NODES[0]) == ()
    assert it.apply(Create(Network("backend", 7, "10.70.0.0/16")))
    (change,) = it.read(NODES[0])
    assert change.place is not None and change.place.range == "10.70.1.0/24"


def test_service_resolves_to_its_vip_where_served_and_to_its_tasks_elsewhere() -> None:
    it = Cluster()
    service = it.store.service(ServiceId("web"))
    assert service is not None and it.apply(Update(evolve(service, numbers={"front": 9})))
    it.task("t1", "web")
    it.task("t2", "web", NODES[1], slot=2)
    it.task("t3", "db")
    assert it.runs("t1", "10.65.1.2") and it.runs("t2", "10.65.2.2") and it.runs("t3", "10.65.1.3")
    tasks = ("10.65.1.2", "10.65.2.2")
    assert it.find(NODES[0], "web", "front") == it.find(NODES[1], "web", "front") == tasks
    it.readers[NODES[0]].table.set_served_vips(frozenset({"10.65.0.9"}))
    for name in ("web", "WWW"):
        assert it.find(NODES[0], name, "front") == ("10.65.0.9",) and it.find(NODES[1], name, "front") == tasks
    assert it.find(NODES[0], "tasks.web", "front") == tasks and it.find(NODES[0], "web.2", "front") == tasks[1:]
    assert it.find(NODES[0], "db", "front") == ("10.65.1.3",)
    known = it.readers[NODES[0]].table.get("front")
    assert known is not None and known.get_vip_backends() == {"10.65.0.9": tasks}
    assert it.wants("t1", S.SHUTDOWN) and it.wants("t2", S.SHUTDOWN)
    assert it.find(NODES[0], "web", "front") == ("10.65.0.9",), "a program that looks up once finds it at its start"
    assert known.get_vip_backends() == {"10.65.0.9": ()}
    service = it.store.service(ServiceId("web"))
    assert service is not None and it.apply(Update(evolve(service, numbers={})))
    assert it.find(NODES[0], "web", "front") == () and known.get_vip_backends() == {}


# --- comparison with a reference implementation ---------------------------------------------------------------------
def compute_expected_names(store: Store, network: Network) -> dict[str, set[str]]:
    names: dict[str, set[str]] = {}
    for service in store.services():
        for use in service.spec.task.networks:
            if use.name.casefold() == network.id:
                own = service.spec.name
                names.update({name: set() for name in (own, f"tasks.{own}", *map(str.casefold, use.aliases))})
    down = {node.id for node in store.nodes() if node.status.state is NodeState.DOWN}
    running = [task for task in store.tasks() if task.status.state is S.RUNNING and task.desired <= S.COMPLETE]
    served = {task.service_id for task in running if task.node_id not in down}
    for task in store.tasks():
        found = store.spec_of(task)
        node = store.node(task.node_id)
        assert found is not None and node is not None
        for use in found.task.networks:
            if use.name.casefold() != network.id or task.desired > S.COMPLETE:
                continue
            of_service = {found.name, f"tasks.{found.name}", *map(str.casefold, use.aliases)}
            of_task = {f"{found.name}.{task.slot}"} if task.slot else set[str]()
            for name in of_service:
                names.setdefault(name, set())
            if task.status.state is S.RUNNING and (node.id not in down or task.service_id not in served):
                (address,) = {one.address for one in task.status.addresses}
                for name in of_service | of_task:
                    names.setdefault(name, set()).add(address)
    return names


def find_nodes_on_network(store: Store, network: Network) -> set[NodeId]:
    nodes: set[NodeId] = set()
    for task in store.tasks():
        found = store.spec_of(task)
        assert found is not None
        is_on = any(use.name.casefold() == network.id for use in found.task.networks)
        if is_on and S.ASSIGNED <= task.status.state <= S.RUNNING:
            nodes.add(task.node_id)
    return nodes


STEPS = st.lists(
    st.tuples(
        st.sampled_from(["run", "run", "stop", "end", "delete", "read", "down", "up", "move", "over"]),
        st.integers(0, 5),
        st.sampled_from(NODES),
        st.sampled_from(sorted(USES)),
    ),
    max_size=60,
)


@settings(max_examples=examples(200), deadline=None)
@given(steps=STEPS)
def test_name_tables_converge_however_rarely_nodes_read(steps: list[tuple[str, int, NodeId, str]]) -> None:
    it = Cluster()
    for number, (what, which, node_id, service) in enumerate(steps):
        name = f"t{which}"
        task = it.store.task(TaskId(name))
        match what:
            case "run" if task is None:
                it.task(name, service, node_id, which)
            case "run":
                it.runs(name, f"10.64.1.{number + 2}")
            case "stop" if task is not None:
                it.wants(name, S.SHUTDOWN)
            case "end" if task is not None:
                it.runs(name, "", S.FAILED)
            case "delete" if task is not None:
                it.apply(Delete(Kind.TASK, name, task.version))
            case "read":
                it.read(node_id)
            case "down" | "up" | "move":
                state = NodeState.DOWN if what == "down" else NodeState.READY
                address = f"192.168.1.{number}" if what == "move" else "192.168.0.9"
                it.change_node(node_id, status=NodeStatus(state, address=address))
            case "over":  # as for a dispatcher that missed events
                it.directory.reset(it.store)
                while it.directory.load_batch(it.store):
                    it.directory.pop_pending_nodes()
                it.due.update(NODES)
                for reader in it.readers.values():
                    reader.sent.clear()
                    reader.table = NameTable()
    for id, reader in it.readers.items():
        it.read(id)
        for network in (BACKEND, FRONT):
            nodes, known = find_nodes_on_network(it.store, network), reader.table.get(network.name)
            assert (known is not None) == (id in nodes)
            if known is None:
                continue
            others = [it.store.node(other) for other in nodes - {id}]
            assert known.get_other_peers(id) == {build_network_peer(other) for other in others if other is not None}
            names = compute_expected_names(it.store, network)
            found = {name: reader.table.lookup(network.name, name) for name in names}
            assert {name: set(addresses or ()) for name, addresses in found.items()} == names
            assert {
                name for entry in known.to_full_change().entries for name in entry.list_base_names()
            } <= names.keys()
            again = NameTable()
            assert again.apply_change(known.to_full_change()) is not None
            assert {name: again.lookup(network.name, name) for name in names} == found
