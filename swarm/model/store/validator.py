"""Checks one group of changes without writing: against the tables, and against the earlier changes of the group.

The result is a list of transitions, which are stored once the whole group has passed. So a refused group leaves no
trace, and nothing has to be undone. `model/changes.py` documents the refusals of each change.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, TypeVar, cast

from attrs import evolve

from swarm.model.addresses.subnets import overlap
from swarm.model.audit import AuditPage, AuditRecord
from swarm.model.changes import (
    Advance,
    AppendAudit,
    Assign,
    Change,
    Create,
    Delete,
    GroupRefusal,
    Kind,
    RefusalCode,
    Update,
)
from swarm.model.ids import ServiceId, Version
from swarm.model.objects import (
    Cluster,
    ClusterFile,
    Network,
    Node,
    Revision,
    Service,
    StoreObject,
    Task,
    Volume,
    name_key,
    revision_key,
)
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import mesh_ports
from swarm.model.store.references import references
from swarm.model.store.tables import Tables
from swarm.model.store.task_changes import (
    advanced,
    assigned,
    exists_already,
    judge_assign,
    judge_task,
    judge_update,
    out_of_date,
    with_version,
)
from swarm.model.volumes.csi import DriverVolume

T = TypeVar("T", bound=StoreObject)
Transition: TypeAlias = "tuple[Kind, StoreObject | None, StoreObject | None]"

_KINDS: dict[type, Kind] = {
    Cluster: Kind.CLUSTER,
    Node: Kind.NODE,
    Service: Kind.SERVICE,
    Revision: Kind.REVISION,
    Task: Kind.TASK,
    ClusterFile: Kind.FILE,
    Network: Kind.NETWORK,
    Volume: Kind.VOLUME,
    DriverVolume: Kind.DRIVER_VOLUME,
    AuditPage: Kind.AUDIT,
}

_IMMUTABLE = {Kind.REVISION: "the next one", Kind.FILE: "the next version", Kind.NETWORK: "another one"}
"""Kinds that never change, and what to create instead."""


def kind_of(object: StoreObject) -> Kind:
    """The table that an object belongs to."""
    return _KINDS[type(object)]


class Refused(Exception):
    """A change of the group cannot be applied."""

    def __init__(self, refusal: GroupRefusal) -> None:
        super().__init__(refusal.text)
        self.refusal = refusal


class Judge:
    """Resolves the changes of one group without writing. Once all have passed, `transitions` is what to store."""

    __slots__ = ("_index", "_names", "_overlay", "_ports", "_revision_users", "_tables", "records", "transitions")

    def __init__(self, tables: Tables, index: Version) -> None:
        self._tables = tables
        self._index = index
        self.transitions: list[Transition] = []
        self.records: list[AuditRecord] = []
        self._overlay: dict[tuple[Kind, str], StoreObject | None] = {}
        self._names: dict[str, ServiceId | None] = {}
        self._ports: dict[HostPort, ServiceId | None] = {}
        """Who has a port on every node, once the group is applied."""
        self._revision_users: dict[str, int] = {}
        """By how many the group increases the number of tasks that refer to each revision."""

    def resolve(self, change: Change) -> None:
        """Add a change's transitions. Raises `Refused`."""
        match change:
            case Create():
                self._create(change.object)
            case Update():
                self._update(change.object)
            case Delete():
                self._delete(change)
            case Advance():
                task = cast("Task | None", self._find(Kind.TASK, change.task_id))
                after = None if task is None else advanced(task, change, self._index)
                if after is not task:
                    self._put(Kind.TASK, task, after)
            case Assign():
                self._assign(change)
            case AppendAudit():
                self.records.append(change.record)

    def _find(self, kind: Kind, id: str) -> StoreObject | None:
        key = (kind, id)
        return self._overlay[key] if key in self._overlay else self._tables.find(kind, id)

    def _put(self, kind: Kind, before: StoreObject | None, after: StoreObject | None) -> None:
        object = after if after is not None else before
        assert object is not None, "a change has at least one side"
        self._overlay[(kind, object.id)] = after
        self.transitions.append((kind, before, after))

    def _create(self, object: StoreObject) -> None:
        kind = kind_of(object)
        if isinstance(object, Task):
            self._join_revision(object)
        elif self._find(kind, object.id) is not None:
            raise Refused(exists_already(kind, object.id))
        match object:
            case Service():
                self._take_name(object)
                self._check_numbers(object)
                self._take_ports(object)
            case Cluster():
                self._check_only_cluster(object)
            case Revision():
                self._check_references(object)
            case Network():
                self._check_subnet(object)
            case ClusterFile():
                self._check_all_users_seen(object)
            case AuditPage():
                raise _refused(RefusalCode.IMMUTABLE, kind, object.id, "the audit log is append-only")
        self._put(kind, None, self._stamped(object))

    def _update(self, object: StoreObject) -> None:
        kind = kind_of(object)
        before = self._find(kind, object.id)
        if before is None:
            raise _refused(RefusalCode.NOT_FOUND, kind, object.id, f"{kind.value} {object.id} is gone")
        if before.version != object.version:
            raise Refused(out_of_date(kind, object.id, object.version, before.version))
        if kind in _IMMUTABLE:
            text = f"{kind.value} {object.id} never changes; create {_IMMUTABLE[kind]}"
            raise _refused(RefusalCode.IMMUTABLE, kind, object.id, text)
        if isinstance(object, Task) and isinstance(before, Task):
            refusal = judge_update(before, object)
            if refusal is not None:
                raise Refused(refusal)
        if isinstance(object, Service) and isinstance(before, Service):
            if object.spec.name != before.spec.name:
                self._take_name(object)
                if before.spec.name.casefold() != object.spec.name.casefold():
                    self._names[before.spec.name.casefold()] = None
            self._check_numbers(object)
            if object.spec.ports != before.spec.ports:
                self._free_ports(before)
                self._take_ports(object)
        self._put(kind, before, self._stamped(object))

    def _delete(self, change: Delete) -> None:
        before = self._find(change.kind, change.id)
        if before is None:
            return
        if change.version is not None and change.version != before.version:
            raise Refused(out_of_date(change.kind, change.id, change.version, before.version))
        match before:
            case Revision():
                users = self._users_of(before)
                if users:
                    text = (
                        f"revision {before.id} is named by {users} task{'s' if users > 1 else ''}; delete those first"
                    )
                    raise _refused(RefusalCode.IN_USE, Kind.REVISION, before.id, text)
            case Service():
                self._names[before.spec.name.casefold()] = None
                self._free_ports(before)
            case ClusterFile():
                self._check_unneeded(Kind.FILE, before.id, self._tables.files.users(before))
            case Network():
                self._check_unneeded(Kind.NETWORK, before.id, self._tables.networks.users(before.name))
            case Task():
                key = revision_key(before.service_id, before.revision)
                self._revision_users[key] = self._revision_users.get(key, 0) - 1
        self._put(change.kind, before, None)
        if isinstance(before, Service):
            self._delete_unused_revisions(before)

    def _delete_unused_revisions(self, service: Service) -> None:
        stored = list(self._tables.revisions_of(service.id))
        made = [it for it in self._overlay.values() if isinstance(it, Revision) and it.service_id == service.id]
        for revision in {it.number: it for it in stored + made}.values():
            kept = self._find(Kind.REVISION, revision.id)
            if kept is not None and not self._users_of(revision):
                self._put(Kind.REVISION, kept, None)

    def _assign(self, change: Assign) -> None:
        before = cast("Task | None", self._find(Kind.TASK, change.task_id))
        node = cast("Node | None", self._find(Kind.NODE, change.node_id))
        refusal = judge_assign(change, before, node)
        if refusal is not None or before is None or node is None:
            assert refusal is not None, "a missing task or node is refused"
            raise Refused(refusal)
        self._put(Kind.TASK, before, assigned(before, change, node.id, self._index))

    def _take_name(self, service: Service) -> None:
        name = service.spec.name.casefold()
        holder = self._names[name] if name in self._names else self._tables.holder_of_name(name)
        if holder is not None and holder != service.id:
            text = f"the name {service.spec.name!r} is taken by service {holder}"
            raise _refused(RefusalCode.NAME_TAKEN, Kind.SERVICE, service.id, text)
        self._names[name] = service.id

    def _check_numbers(self, service: Service) -> None:
        """Refuse a service whose number on a network another one has."""
        made = [it.id for it in self._overlay.values() if isinstance(it, Service)] if service.numbers else []
        for key, number in service.numbers.items():
            holder = self._tables.networks.holders(key).get(number)
            for id in (*made, *([] if holder is None else [holder])):
                other = cast("Service | None", self._find(Kind.SERVICE, id))
                if other is not None and other.id != service.id and other.numbers.get(key) == number:
                    text = f"service {other.spec.name} has number {number} on network {key} already"
                    raise _refused(RefusalCode.EXISTS, Kind.SERVICE, service.id, text)

    def _take_ports(self, service: Service) -> None:
        """Refuse a port on every node that another service has."""
        for port in mesh_ports(service.spec):
            key = (port.protocol.value, port.published)
            holder = self._ports[key] if key in self._ports else self._tables.published.holder(key)
            if holder is not None and holder != service.id:
                text = f"port {port.published}/{port.protocol.value} is published on every node by service {holder}"
                raise _refused(RefusalCode.EXISTS, Kind.SERVICE, service.id, text)
            self._ports[key] = service.id

    def _free_ports(self, service: Service) -> None:
        self._ports.update({(port.protocol.value, port.published): None for port in mesh_ports(service.spec)})

    def _join_revision(self, task: Task) -> None:
        key = revision_key(task.service_id, task.revision)
        refusal = judge_task(
            task,
            exists=self._find(Kind.TASK, task.id) is not None,
            service=self._find(Kind.SERVICE, task.service_id) is not None,
            revision=self._find(Kind.REVISION, key) is not None,
        )
        if refusal is not None:
            raise Refused(refusal)
        self._revision_users[key] = self._revision_users.get(key, 0) + 1

    def _users_of(self, revision: Revision) -> int:
        use = self._tables.use(revision.service_id, revision.number)
        return (0 if use is None else use.tasks) + self._revision_users.get(revision.id, 0)

    def _check_references(self, revision: Revision) -> None:
        for it in references(revision.spec.task):
            if self._find(it.kind, it.id) is None:
                text = f"there is no {it.text}; service {revision.spec.name} asks for it"
                raise _refused(RefusalCode.NOT_FOUND, it.kind, it.id, text)

    def _check_all_users_seen(self, file: ClusterFile) -> None:
        """Refuse new content whose author has not seen every service that uses the name: one could keep old content."""
        if not file.version:
            return
        name = name_key(file.kind, file.name)
        for known in (*self._tables.files.revisions(file.kind, file.name), *self._made_revisions()):
            revision = cast("Revision | None", self._find(Kind.REVISION, known.id))
            if revision is None or revision.version <= file.version:
                continue
            if any(name_key(use.kind, use.name) == name for use in revision.spec.task.files):
                raise Refused(out_of_date(Kind.REVISION, revision.id, file.version, revision.version))

    def _made_revisions(self) -> list[Revision]:
        return [it for it in self._overlay.values() if isinstance(it, Revision)]

    def _check_unneeded(self, kind: Kind, id: str, users: Iterable[Revision]) -> None:
        """Refuse to remove an object while a service may still start a task with it."""
        for revision in (*users, *self._made_revisions()):
            service = cast("Service | None", self._find(Kind.SERVICE, revision.service_id))
            if service is None or not service.may_start(revision.number):
                continue
            present = cast("Revision | None", self._find(Kind.REVISION, revision.id))
            needed = [] if present is None else references(present.spec.task)
            text = next((it.text for it in needed if (it.kind, it.id) == (kind, id)), "")
            if text:
                until = "" if revision.number == service.revision else " until its update is over"
                text = f"{text} is used by service {service.spec.name}{until}"
                raise _refused(RefusalCode.IN_USE, kind, id, text)

    def _check_subnet(self, network: Network) -> None:
        """Refuse a network whose number or addresses are taken."""
        made = {id: cast("Network | None", it) for (kind, id), it in self._overlay.items() if kind is Kind.NETWORK}
        for other in (*[it for it in self._tables.networks.all() if it.id not in made], *filter(None, made.values())):
            if other.number == network.number:
                text = f"network {other.name} has number {other.number} already"
                raise _refused(RefusalCode.EXISTS, Kind.NETWORK, network.id, text)
            for ours, theirs in ((network.subnet, other.subnet), (network.subnet_ipv6, other.subnet_ipv6)):
                if ours and theirs and overlap(theirs, ours):
                    text = f"subnet {ours} overlaps {theirs}, which is network {other.name}'s"
                    raise _refused(RefusalCode.EXISTS, Kind.NETWORK, network.id, text)

    def _check_only_cluster(self, cluster: Cluster) -> None:
        stored = self._tables.cluster
        present = [it for (kind, _), it in self._overlay.items() if kind is Kind.CLUSTER and it is not None]
        if stored is not None and (Kind.CLUSTER, stored.id) not in self._overlay:
            present.append(stored)
        if present:
            text = f"this is cluster {present[0].id} already"
            raise _refused(RefusalCode.EXISTS, Kind.CLUSTER, cluster.id, text)

    def _stamped(self, object: T) -> T:
        match object:
            case Task():
                return cast("T", with_version(object, self._index))
            case Service():
                revision = self._find(Kind.REVISION, revision_key(object.id, object.revision))
                return cast("T", self._sharing(object, cast("Revision | None", revision)))
            case Revision():
                service = self._find(Kind.SERVICE, object.service_id)
                return cast("T", self._sharing(object, cast("Service | None", service)))
        return evolve(object, version=self._index)

    def _sharing(self, object: Service | Revision, beside: Service | Revision | None) -> Service | Revision:
        spec = self._tables.shared.share(object.spec, None if beside is None else beside.spec)
        return evolve(object, spec=spec, version=self._index)


def _refused(code: RefusalCode, kind: Kind, id: str, text: str) -> Refused:
    return Refused(GroupRefusal(code, kind, id, text))
