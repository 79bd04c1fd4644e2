"""Compares the store with a slow but obvious reference model. The model uses plain dicts, undoes transactions by
copying, and recomputes every index on each use.
"""

from __future__ import annotations

from collections import Counter
from ipaddress import IPv4Network
from typing import Any

from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Assign, Change, Create, Delete, Kind, Transaction, Update
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, Task, TaskStatus, UpdateStatus
from swarm.model.specs import (
    FileReference,
    GenericResource,
    NetworkAttachment,
    Port,
    ProcessSpec,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import FileKind, TaskState, UpdateState
from swarm.model.store.references import find_missing_references
from swarm.model.store.store import Store, get_kind
from tests.examples import examples


class ReferenceStore:
    """A literal implementation of the documented behavior of each change."""

    def __init__(self) -> None:
        self.rows: dict[tuple[Kind, str], Any] = {}

    def apply(self, group: Transaction, index: int) -> bool:
        saved = dict(self.rows)
        for change in group:
            if not self.change(change, index):
                self.rows = saved
                return False
        return True

    def of(self, kind: Kind) -> list[Any]:
        return [row for (table, _), row in self.rows.items() if table == kind]

    def change(self, change: Change, index: int) -> bool:
        match change:
            case Create(it):
                return self.create(it, index)
            case Update(it):
                return self.update(it, index)
            case Delete(kind, id, version):
                return self.delete(kind, id, version)
            case Advance(id, desired, status, reason):
                old = self.rows.get((Kind.TASK, id))
                if old is None:
                    return True
                new = evolve(old, desired=max(old.desired, desired or 0), reason=reason or old.reason)
                if status is not None and status.state >= old.status.state:
                    new = evolve(new, status=status)
                if new != old:
                    self.rows[Kind.TASK, id] = evolve(new, version=index)
            case Assign(id, version, node_id, status, generic, reason):
                old = self.rows.get((Kind.TASK, id))
                if old is None or old.version != version or (Kind.NODE, node_id) not in self.rows:
                    return False
                if old.node_id not in ("", node_id):
                    return False
                self.rows[Kind.TASK, id] = evolve(
                    old, node_id=node_id, status=status, generic=generic, reason=reason or old.reason, version=index
                )
        return True

    def name_taken(self, it: Service) -> bool:
        return any(row.spec.name.lower() == it.spec.name.lower() and row.id != it.id for row in self.of(Kind.SERVICE))

    def number_taken(self, it: Service) -> bool:
        return any(row.id != it.id and row.numbers.items() & it.numbers.items() for row in self.of(Kind.SERVICE))

    def create(self, it: Any, index: int) -> bool:
        key = (get_kind(it), it.id)
        if key in self.rows or (isinstance(it, Cluster) and self.of(Kind.CLUSTER)):
            return False
        if isinstance(it, Service) and (self.name_taken(it) or self.number_taken(it)):
            return False
        if isinstance(it, Task):
            revision = (Kind.REVISION, f"{it.service_id}.{it.revision}")
            if (Kind.SERVICE, it.service_id) not in self.rows or revision not in self.rows:
                return False
        if isinstance(it, Revision) and self.gone(it):
            return False
        if isinstance(it, Network) and any(networks_conflict(it, other) for other in self.of(Kind.NETWORK)):
            return False
        if isinstance(it, ClusterFile) and it.version:
            naming = [row for row in self.of(Kind.REVISION) if list_file_uses(row, it.kind, it.name)]
            if any(row.version > it.version for row in naming):
                return False
        self.rows[key] = evolve(it, version=index)
        return True

    def update(self, it: Any, index: int) -> bool:
        key = (get_kind(it), it.id)
        old = self.rows.get(key)
        if old is None or old.version != it.version or isinstance(it, Revision | ClusterFile | Network):
            return False
        if isinstance(it, Service) and (self.name_taken(it) or self.number_taken(it)):
            return False
        if isinstance(it, Task) and (
            (old.service_id, old.revision, old.slot) != (it.service_id, it.revision, it.slot)
            or old.node_id not in ("", it.node_id)
        ):
            return False
        self.rows[key] = evolve(it, version=index)
        return True

    def gone(self, revision: Revision) -> list[tuple[Kind, str]]:
        """Return the files and networks that the revision's tasks need but that do not exist."""
        needed = [(Kind.FILE, id) for id in list_file_ids(revision)]
        needed += [(Kind.NETWORK, id) for id in list_network_names(revision)]
        return [key for key in needed if key not in self.rows]

    def users(self, revision: Revision) -> int:
        named = (revision.service_id, revision.number)
        return sum((task.service_id, task.revision) == named for task in self.of(Kind.TASK))

    def startable(self) -> list[Revision]:
        """Return the revisions from which tasks may still be created."""
        found = []
        for service in self.of(Kind.SERVICE):
            numbers = {service.revision}
            if service.update_status and service.update_status.state in UNFINISHED:
                numbers.add(service.previous)
            found += [self.rows.get((Kind.REVISION, f"{service.id}.{number}")) for number in numbers]
        return [revision for revision in found if revision is not None]

    def delete(self, kind: Kind, id: str, version: int | None) -> bool:
        old = self.rows.get((kind, id))
        if old is None:
            return True
        if version not in (None, old.version) or (kind == Kind.REVISION and self.users(old)):
            return False
        if kind == Kind.FILE and any(id in list_file_ids(revision) for revision in self.startable()):
            return False
        if kind == Kind.NETWORK and any(id in list_network_names(it) for it in self.startable()):
            return False
        del self.rows[kind, id]
        if kind == Kind.SERVICE:
            for revision in self.of(Kind.REVISION):
                if revision.service_id == id and not self.users(revision):
                    del self.rows[Kind.REVISION, revision.id]
        return True


UNFINISHED = (UpdateState.UPDATING, UpdateState.PAUSED)


def file_id(use: FileReference) -> str:
    return f"{use.kind}/{use.name.lower()}.{use.number}"


def list_file_ids(revision: Revision) -> list[str]:
    return [file_id(use) for use in revision.spec.task.files]


def list_network_names(revision: Revision) -> list[str]:
    return [use.name.lower() for use in revision.spec.task.networks]


def networks_conflict(one: Network, other: Network) -> bool:
    return one.number == other.number or IPv4Network(one.subnet).overlaps(IPv4Network(other.subnet))


def list_file_uses(revision: Revision, kind: FileKind, name: str) -> list[FileReference]:
    return [use for use in revision.spec.task.files if (use.kind, use.name.lower()) == (kind, name.lower())]


def check_files(store: Store, twin: ReferenceStore) -> None:
    files: list[ClusterFile] = twin.of(Kind.FILE)
    assert {it.id: it for it in store.files.all()} == {it.id: it for it in files}
    for kind in FileKind:
        for name in ("key", "KEY", "conf"):
            same = [it for it in files if (it.kind, it.name.lower()) == (kind, name.lower())]
            same.sort(key=lambda it: it.number)
            assert list(store.files.get_versions(kind, name)) == same
            assert [store.files.get_latest(kind, name)] == (same[-1:] or [None])
            naming = {it.id for it in twin.of(Kind.REVISION) if list_file_uses(it, kind, name)}
            assert {it.id for it in store.files.find_name_consumers(kind, name)} == naming
            taken = [it.number for it in same]
            taken += [use.number for it in twin.of(Kind.REVISION) for use in list_file_uses(it, kind, name)]
            assert store.files.compute_next_number(kind, name) == max(taken, default=0) + 1
    for file in files:
        assert {it.id for it in store.files.get_consumers(file)} == {
            it.id for it in twin.of(Kind.REVISION) if file.id in list_file_ids(it)
        }
    for revision in twin.of(Kind.REVISION):
        assert [(it.kind, it.id) for it in find_missing_references(store, revision.spec)] == twin.gone(revision)


def check_networks(store: Store, twin: ReferenceStore) -> None:
    assert list(store.networks.all()) == twin.of(Kind.NETWORK)
    for name in NETWORKS:
        assert [store.networks.get_by_name(name)] == (
            [it for it in twin.of(Kind.NETWORK) if it.id == name.lower()] or [None]
        )
        naming = {it.id for it in twin.of(Kind.REVISION) if name.lower() in list_network_names(it)}
        assert {it.id for it in store.networks.get_consumers(name)} == naming
        holders = {it.numbers[name.lower()]: it.id for it in twin.of(Kind.SERVICE) if name.lower() in it.numbers}
        assert store.networks.get_virtual_ip_owners(name.lower()) == holders
    for revision in twin.of(Kind.REVISION):
        gone = [id for kind, id in twin.gone(revision) if kind == Kind.NETWORK]
        assert [use.name.lower() for use in store.networks.find_missing(revision.spec.task)] == gone


def check_matches_reference(store: Store, twin: ReferenceStore) -> None:
    """Check every lookup of the store against the rows of the reference model."""
    tasks: list[Task] = twin.of(Kind.TASK)
    assert list(store.tasks()) == tasks
    assert list(store.nodes()) == twin.of(Kind.NODE)
    assert list(store.services()) == twin.of(Kind.SERVICE)
    assert [store.cluster] == (twin.of(Kind.CLUSTER) or [None])
    assert list(store.pending_tasks()) == [it for it in tasks if it.status.state <= TaskState.PENDING]
    for service_id in SERVICES:
        mine = [it for it in tasks if it.service_id == service_id]
        assert list(store.tasks_of_service(service_id)) == sorted(mine, key=lambda it: it.slot)
        assert len(store.tasks_of_service(service_id)) == len(mine)
        slots = {slot: tuple(it for it in mine if it.slot == slot) for slot in sorted({it.slot for it in mine})}
        assert list(store.slots_of_service(service_id).items()) == list(slots.items())
        revisions = [it for it in twin.of(Kind.REVISION) if it.service_id == service_id]
        assert list(store.revisions_of(service_id)) == sorted(revisions, key=lambda it: it.number)
    check_files(store, twin)
    check_networks(store, twin)
    for name in NAMES:
        named = [it for it in twin.of(Kind.SERVICE) if it.spec.name.lower() == name.lower()]
        assert [store.get_service_by_name(name)] == (named or [None])
    for node_id in NODES:
        check_usage(store, [it for it in tasks if it.node_id == node_id], node_id)
    for kind in (Kind.NODE, Kind.SERVICE, Kind.TASK):
        for prefix in ("", "t", "ta", "taa", "n"):
            expected = sorted(it.id for it in twin.of(kind) if it.id.startswith(prefix))
            assert list(store.find_ids_by_prefix(kind.value, prefix)) == expected


def check_usage(store: Store, bound: list[Task], node_id: str) -> None:
    assert list(store.tasks_of_node(node_id)) == sorted(bound, key=lambda it: it.id)
    usage = store.get_node_usage(node_id)
    confirmed = [it for it in bound if it.status.state > TaskState.PENDING]
    holding = [it for it in confirmed if it.status.state <= TaskState.RUNNING]
    active = Counter(it.service_id for it in holding if it.desired <= TaskState.COMPLETE)
    assert (usage.active_by_service, usage.active_tasks) == (active, active.total())
    specs = [store.spec_of(it) for it in holding]
    assert usage.nano_cpus == sum(it.task.resources.reservations.nano_cpus for it in specs)
    assert usage.memory_bytes == sum(it.task.resources.reservations.memory_bytes for it in specs)
    ports = Counter((port.protocol.value, port.published) for it in specs for port in it.ports if port.published)
    assert usage.host_ports == ports
    claims = [claim for it in holding for claim in it.generic]
    amounts: Counter[str] = Counter()
    items: dict[str, Counter[str]] = {}
    for claim in claims:
        amounts[claim.kind] += len(claim.items) or claim.amount
        if claim.items:
            items.setdefault(claim.kind, Counter()).update(claim.items)
    assert usage.generic_amounts == {kind: amount for kind, amount in amounts.items() if amount}
    assert usage.generic_items == items


SERVICES = ("sa", "sb")
NODES = ("na", "nb", "nc")
NAMES = ("web", "Web", "api")
NETWORKS = ("back", "BACK", "front")
TASKS = ("taa", "tab", "tba", *(f"tz{number}" for number in range(10)))
VERSIONS = st.none() | st.integers(0, 12)
"""A strategy for object versions. None stands for the stored version, so that most changes are accepted."""

kinds = st.sampled_from(FileKind)
uses = st.builds(FileReference, kinds, st.sampled_from(("key", "KEY", "conf")), st.integers(1, 2))
specs = st.builds(
    lambda name, cpus, port, files, networks: ServiceSpec(
        name,
        TaskSpec(
            ProcessSpec(("true",)),
            ResourceRequirements(reservations=Resources(cpus, 2 * cpus)),
            files=files,
            networks=networks,
        ),
        ports=(Port(80, port), Port(81)) if port else (),
    ),
    st.sampled_from(NAMES),
    st.integers(0, 3),
    st.sampled_from((0, 8080)),
    st.lists(uses, max_size=2).map(tuple),
    st.lists(st.builds(NetworkAttachment, st.sampled_from(NETWORKS)), max_size=2).map(tuple),
)
networks = st.builds(
    Network, st.sampled_from(NETWORKS), st.integers(1, 3), st.sampled_from(("10.0.0.0/8", "10.1.0.0/16", "10.2.0.0/16"))
)
states = st.sampled_from(
    [TaskState.NEW, TaskState.PENDING, TaskState.ASSIGNED, TaskState.RUNNING, TaskState.COMPLETE, TaskState.SHUTDOWN]
)
statuses = st.builds(TaskStatus, states, message=st.sampled_from(("", "note")))
claims = st.lists(
    st.builds(
        GenericResource, st.sampled_from(("gpu", "disk")), st.integers(0, 3), st.sampled_from(((), ("a",), ("a", "b")))
    ),
    max_size=2,
).map(tuple)
tasks = st.builds(
    Task,
    st.sampled_from(TASKS),
    st.sampled_from(SERVICES),
    st.integers(1, 2),
    st.integers(0, 2),
    st.sampled_from(("", "", *NODES)),
    status=statuses,
    generic=claims,
)
objects = st.one_of(
    st.builds(Cluster, st.sampled_from(("ca", "cb"))),
    st.builds(Node, st.sampled_from(NODES)),
    st.builds(
        Service,
        st.sampled_from(SERVICES),
        specs,
        st.integers(1, 2),
        st.none() | st.integers(1, 2),
        st.none() | st.builds(UpdateStatus, st.sampled_from(UpdateState)),
        numbers=st.dictionaries(st.sampled_from(("back", "front")), st.integers(1, 2)),
    ),
    st.builds(Revision, st.sampled_from(SERVICES), st.integers(1, 2), specs),
    st.builds(ClusterFile, kinds, st.sampled_from(("key", "KEY", "conf")), st.integers(1, 2), st.just(b"x")),
    networks,
    tasks,
    tasks,
)
IDS = (
    "ca",
    "secret/key.1",
    "secret/key.2",
    "config/conf.1",
    *NETWORKS,
    *NODES,
    *SERVICES,
    "sa.1",
    "sa.2",
    "sb.1",
    *TASKS,
)
changes = st.one_of(
    st.builds(Create, objects),
    st.builds(Create, objects),
    st.tuples(objects, VERSIONS),
    st.builds(Delete, st.sampled_from(Kind), st.sampled_from(IDS), VERSIONS),
    st.builds(Advance, st.sampled_from(TASKS), st.none() | states, st.none() | statuses),
    st.tuples(st.sampled_from(TASKS), st.sampled_from(NODES), statuses, claims, VERSIONS),
)
entries = st.lists(st.lists(st.lists(changes, min_size=1, max_size=4), min_size=1, max_size=3), max_size=12)
START_SPEC = ServiceSpec("start", TaskSpec(ProcessSpec(("true",)), ResourceRequirements(reservations=Resources(1, 2))))
START: Transaction = (
    *(Create(Node(id)) for id in NODES),
    *(Create(Service(id, evolve(START_SPEC, name=id))) for id in SERVICES),
    *(Create(ClusterFile(kind, name, 1, b"first")) for kind in FileKind for name in ("key", "conf")),
    *(Create(Revision(id, 1, START_SPEC)) for id in SERVICES),
    Create(Network("Back", 1, "10.1.0.0/16")),
    *(Create(Task(id, "sa", 1, 1)) for id in TASKS[3:]),
)


def fill_in_version(change: Any, twin: ReferenceStore) -> Change:
    """Complete a drawn change. If no version was drawn, use the version that the reference model stores."""
    match change:
        case (str() as id, node_id, status, generic, version):
            stored = twin.rows.get((Kind.TASK, id))
            return Assign(
                id, (stored.version if stored else 0) if version is None else version, node_id, status, generic
            )
        case (it, version):
            stored = twin.rows.get((get_kind(it), it.id))
            return Update(evolve(it, version=(stored.version if stored else 0) if version is None else version))
    return change


FILE_IDS = tuple(f"{kind}/{name}.{number}" for kind in FileKind for name in ("key", "conf") for number in (1, 2))
REVISION_IDS = tuple(f"{service}.{number}" for service in SERVICES for number in (1, 2, 3))
UPDATING = Service("sa", evolve(START_SPEC, name="sa"), 2, 1, UpdateStatus(UpdateState.UPDATING))
START_FILES: Transaction = (
    Create(UPDATING),
    Create(Service("sb", evolve(START_SPEC, name="sb"))),
    *(
        Create(ClusterFile(kind, name, number, b"x"))
        for kind in FileKind
        for name in ("key", "conf")
        for number in (1, 2)
    ),
    *(
        Create(
            Revision(
                id,
                number,
                evolve(START_SPEC, task=evolve(START_SPEC.task, files=(FileReference(kind, "key", number),))),
            )
        )
        for id, kind in (("sa", FileKind.SECRET), ("sb", FileKind.CONFIG))
        for number in (1, 2)
    ),
)
"""An initial state with one service in mid-update and one that has rolled back. Each revision uses its own file version."""
numbers = st.integers(1, 3)
declared = st.builds(
    Service,
    st.sampled_from(SERVICES),
    st.sampled_from([evolve(START_SPEC, name=id) for id in SERVICES]),
    numbers,
    st.none() | numbers,
    st.none() | st.builds(UpdateStatus, st.sampled_from(UpdateState)),
)
file_changes = st.one_of(
    st.builds(
        Create,
        st.builds(
            ClusterFile, kinds, st.sampled_from(("KEY", "conf")), numbers, st.just(b"x"), version=st.integers(0, 3)
        ),
    ),
    st.builds(Create, st.builds(Revision, st.sampled_from(SERVICES), numbers, specs)),
    st.builds(Delete, st.just(Kind.FILE), st.sampled_from(FILE_IDS)),
    st.builds(Delete, st.just(Kind.FILE), st.sampled_from(FILE_IDS)),
    st.builds(Delete, st.just(Kind.REVISION), st.sampled_from(REVISION_IDS)),
    st.tuples(declared, st.none()),
    st.builds(Create, declared) | st.builds(Delete, st.just(Kind.SERVICE), st.sampled_from(SERVICES)),
)
file_entries = st.lists(st.lists(st.lists(file_changes, min_size=1, max_size=4), min_size=1, max_size=3), max_size=8)


START_NETWORKS: Transaction = (
    Create(Network("back", 1, "10.1.0.0/16")),
    Create(Network("front", 2, "10.2.0.0/16")),
    Create(UPDATING),
    Create(Service("sb", evolve(START_SPEC, name="sb"))),
    *(
        Create(
            Revision(id, number, evolve(START_SPEC, task=evolve(START_SPEC.task, networks=(NetworkAttachment(name),))))
        )
        for id in SERVICES
        for number, name in ((1, "Back"), (2, "front"))
    ),
)
"""An initial state in which each revision of a service uses a different network."""
network_changes = st.one_of(
    st.builds(Create, networks),
    st.builds(Create, st.builds(Revision, st.sampled_from(SERVICES), numbers, specs)),
    st.builds(Delete, st.just(Kind.NETWORK), st.sampled_from(NETWORKS)),
    st.builds(Delete, st.just(Kind.NETWORK), st.sampled_from(NETWORKS)),
    st.builds(Delete, st.just(Kind.REVISION), st.sampled_from(REVISION_IDS)),
    st.tuples(declared, st.none()),
    st.builds(Create, declared) | st.builds(Delete, st.just(Kind.SERVICE), st.sampled_from(SERVICES)),
)
network_entries = st.lists(
    st.lists(st.lists(network_changes, min_size=1, max_size=4), min_size=1, max_size=3), max_size=8
)


@settings(max_examples=examples(100), deadline=None)
@given(entries)
def test_store_agrees_with_the_reference_model(drawn: list[list[list[Any]]]) -> None:
    apply_and_compare(drawn)


@settings(max_examples=examples(200), deadline=None)
@given(file_entries)
def test_files_and_their_consumers_agree_with_the_reference_model(drawn: list[list[list[Any]]]) -> None:
    """The transactions delete a file, the revisions that refer to it, or the services that may start them, in any order."""
    apply_and_compare(drawn, START_FILES)


@settings(max_examples=examples(200), deadline=None)
@given(network_entries)
def test_networks_and_their_consumers_agree_with_the_reference_model(drawn: list[list[list[Any]]]) -> None:
    apply_and_compare(drawn, START_NETWORKS)


def apply_and_compare(drawn: list[list[list[Any]]], start: Transaction = START) -> None:
    store, twin = Store(), ReferenceStore()
    assert store.apply([start], 1)[0] == [None] and twin.apply(start, 1)
    for index, entry in enumerate(drawn, start=2):
        groups = [tuple(fill_in_version(change, twin) for change in group) for group in entry]
        expected = [twin.apply(group, index) for group in groups]
        before = {(get_kind(it), it.id): it for it in store.dump()}
        results, events = store.apply(groups, index)
        assert [result is None for result in results] == expected
        for event in events:
            assert before.pop((event.kind, event.object.id), None) == event.before
            if event.after is not None:
                before[event.kind, event.object.id] = event.after
        assert before == {(get_kind(it), it.id): it for it in store.dump()}, "the events tell all that changed"
    check_matches_reference(store, twin)
    restored = Store()
    restored.restore(store.dump(), store.version)
    check_matches_reference(restored, twin)
    assert restored.version == store.version
    assert store.restore(restored.dump(), restored.version) == []


lone = st.tuples(st.sampled_from(TASKS), st.sampled_from((*NODES, "gone")), statuses, claims, VERSIONS)
stops = st.builds(Advance, st.sampled_from(TASKS), states, st.none() | statuses)


@settings(max_examples=examples(100), deadline=None)
@given(st.lists(st.lists(st.one_of(lone, lone, lone, stops), min_size=1, max_size=12), min_size=1, max_size=4))
def test_consecutive_assignments_in_one_entry_apply_sequentially(drawn: list[list[Any]]) -> None:
    store, twin = Store(), ReferenceStore()
    store.apply([START], 1)
    twin.apply(START, 1)
    for index, run in enumerate(drawn, start=2):
        groups = [(fill_in_version(change, twin),) for change in run]
        results, _ = store.apply(groups, index)
        assert [result is None for result in results] == [twin.apply(group, index) for group in groups]
    check_matches_reference(store, twin)
