"""Validates a transaction against the tables and against its own earlier changes, without writing anything.

The result is a list of transitions, which the store applies once the whole transaction has passed. A refused
transaction therefore leaves no trace, and nothing has to be rolled back. `model/changes.py` documents when each change
is refused.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias, TypeVar, cast

from attrs import evolve

from swarm.model.addresses.subnets import subnets_overlap
from swarm.model.alerts import Alert, Webhook
from swarm.model.audit import AuditPage, AuditRecord
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import (
    Advance,
    AppendAudit,
    Assign,
    Change,
    Create,
    Delete,
    Kind,
    RefusalCode,
    TransactionRefusal,
    Update,
)
from swarm.model.cluster_files import list_used_files
from swarm.model.failures import TaskFailure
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
    make_name_key,
    make_revision_key,
)
from swarm.model.placement.resources import HostPort
from swarm.model.published_ports import list_ingress_ports
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.store.backup_table import BACKUP_KINDS
from swarm.model.store.references import list_references
from swarm.model.store.route_checks import find_proxy_port_conflicts, find_route_port_conflicts, find_unseen_revision
from swarm.model.store.tables import StoreTables
from swarm.model.store.task_changes import (
    apply_advance,
    apply_assignment,
    copy_with_version,
    make_exists_refusal,
    make_stale_refusal,
    validate_assignment,
    validate_new_task,
    validate_task_update,
)
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount

T = TypeVar("T", bound=StoreObject)
Transition: TypeAlias = "tuple[Kind, StoreObject | None, StoreObject | None]"

_KIND_BY_CLASS: dict[type, Kind] = {
    Cluster: Kind.CLUSTER,
    Node: Kind.NODE,
    Service: Kind.SERVICE,
    Revision: Kind.REVISION,
    Task: Kind.TASK,
    TaskFailure: Kind.FAILURE,
    ClusterFile: Kind.FILE,
    Network: Kind.NETWORK,
    Volume: Kind.VOLUME,
    DataMount: Kind.DATA_MOUNT,
    CsiVolume: Kind.DRIVER_VOLUME,
    AuditPage: Kind.AUDIT,
    Stack: Kind.STACK,
    Release: Kind.RELEASE,
    StackPart: Kind.STACK_PART,
    StackPaths: Kind.STACK_PATHS,
    Alert: Kind.ALERT,
    Webhook: Kind.WEBHOOK,
    HostCertificate: Kind.CERTIFICATE,
    AcmeAccount: Kind.ACME_ACCOUNT,
    AcmeRateBucket: Kind.ACME_BUCKET,
    **BACKUP_KINDS,
}

_IMMUTABLE_KIND_HINTS = {
    Kind.REVISION: "a new revision",
    Kind.FAILURE: "a new record",
    Kind.FILE: "the next version",
    Kind.NETWORK: "a new network",
    Kind.STACK_PART: "a new part",
}
"""A map from each immutable kind of object to the text with which the error message suggests what to create instead of
updating.
"""


def get_kind(object: StoreObject) -> Kind:
    """Return the kind of an object, which identifies its table."""
    return _KIND_BY_CLASS[type(object)]


class TransactionRefusedError(Exception):
    """Raised when a change in a transaction cannot be applied."""

    def __init__(self, refusal: TransactionRefusal) -> None:
        super().__init__(refusal.text)
        self.refusal = refusal


class TransactionValidator:
    """Validates the changes of one transaction without writing to the store. If every change is valid, `transitions`
    holds the updates to apply.
    """

    __slots__ = ("_index", "_names", "_overlay", "_ports", "_revision_task_deltas", "_tables", "records", "transitions")

    def __init__(self, tables: StoreTables, index: Version) -> None:
        self._tables = tables
        self._index = index
        self.transitions: list[Transition] = []
        self.records: list[AuditRecord] = []
        self._overlay: dict[tuple[Kind, str], StoreObject | None] = {}
        self._names: dict[str, ServiceId | None] = {}
        self._ports: dict[HostPort, ServiceId | None] = {}
        """Pending changes to the ownership of ingress ports. None marks a port that the transaction frees."""
        self._revision_task_deltas: dict[str, int] = {}
        """The net change that the transaction makes to the number of tasks that reference each revision."""

    def resolve(self, change: Change) -> None:
        """Validate a change and record its transitions. Raises `TransactionRefusedError`."""
        match change:
            case Create():
                self._resolve_create(change.object)
            case Update():
                self._resolve_update(change.object)
            case Delete():
                self._resolve_delete(change)
            case Advance():
                task = cast("Task | None", self._find_object(Kind.TASK, change.task_id))
                after = None if task is None else apply_advance(task, change, self._index)
                if after is not task:
                    self._record_transition(Kind.TASK, task, after)
            case Assign():
                self._resolve_assign(change)
            case AppendAudit():
                self.records.append(change.record)

    def _find_object(self, kind: Kind, id: str) -> StoreObject | None:
        # The overlay holds this transaction's earlier changes, with None for a deleted object.
        key = (kind, id)
        return self._overlay[key] if key in self._overlay else self._tables.find(kind, id)

    def _record_transition(self, kind: Kind, before: StoreObject | None, after: StoreObject | None) -> None:
        object = after if after is not None else before
        assert object is not None, "a change must have an old or a new object"
        self._overlay[(kind, object.id)] = after
        self.transitions.append((kind, before, after))

    def _resolve_create(self, object: StoreObject) -> None:
        kind = get_kind(object)
        if isinstance(object, Task):
            self._check_new_task(object)
        elif self._find_object(kind, object.id) is not None:
            raise TransactionRefusedError(make_exists_refusal(kind, object.id))
        match object:
            case Service():
                self._claim_service_name(object)
                self._check_virtual_ip_numbers(object)
                self._claim_ports(object)
                self._check_route_ports(object)
            case Cluster():
                self._check_single_cluster(object)
            case Revision():
                self._check_references(object)
                self._check_all_routes_seen(object)
            case Network():
                self._check_subnet(object)
            case ClusterFile():
                self._check_all_consumers_seen(object)
            case AuditPage():
                raise _make_refusal_error(RefusalCode.IMMUTABLE, kind, object.id, "the audit log is append-only")
        self._record_transition(kind, None, self._stamp_version(object))

    def _resolve_update(self, object: StoreObject) -> None:
        kind = get_kind(object)
        before = self._find_object(kind, object.id)
        if before is None:
            raise _make_refusal_error(
                RefusalCode.NOT_FOUND, kind, object.id, f"{kind.value} {object.id} no longer exists"
            )
        if before.version != object.version:
            raise TransactionRefusedError(make_stale_refusal(kind, object.id, object.version, before.version))
        if kind in _IMMUTABLE_KIND_HINTS:
            text = f"{kind.value} {object.id} is immutable; create {_IMMUTABLE_KIND_HINTS[kind]}"
            raise _make_refusal_error(RefusalCode.IMMUTABLE, kind, object.id, text)
        if isinstance(object, Task) and isinstance(before, Task):
            refusal = validate_task_update(before, object)
            if refusal is not None:
                raise TransactionRefusedError(refusal)
        if isinstance(object, Service) and isinstance(before, Service):
            if object.spec.name != before.spec.name:
                self._claim_service_name(object)
                # A rename that only changes the case must not release the name that was just claimed.
                if before.spec.name.casefold() != object.spec.name.casefold():
                    self._names[before.spec.name.casefold()] = None
            self._check_virtual_ip_numbers(object)
            if object.spec.ports != before.spec.ports:
                self._release_ports(before)
                self._claim_ports(object)
            if (object.spec.ports or object.spec.routes) and object.spec != before.spec:
                self._check_route_ports(object)
        if isinstance(object, Cluster):
            for text in find_proxy_port_conflicts(self._tables, object.settings.ingress):
                raise _make_refusal_error(RefusalCode.EXISTS, kind, object.id, text)
        self._record_transition(kind, before, self._stamp_version(object))

    def _resolve_delete(self, change: Delete) -> None:
        before = self._find_object(change.kind, change.id)
        if before is None:
            return
        if change.version is not None and change.version != before.version:
            raise TransactionRefusedError(make_stale_refusal(change.kind, change.id, change.version, before.version))
        match before:
            case Revision():
                users = self._count_revision_tasks(before)
                if users:
                    text = f"revision {before.id} is used by {users} task{'s' if users > 1 else ''}; delete the tasks first"
                    raise _make_refusal_error(RefusalCode.IN_USE, Kind.REVISION, before.id, text)
            case Service():
                self._names[before.spec.name.casefold()] = None
                self._release_ports(before)
            case ClusterFile():
                self._check_not_in_use(Kind.FILE, before.id, self._tables.files.get_consumers(before))
            case Network():
                self._check_not_in_use(Kind.NETWORK, before.id, self._tables.networks.get_consumers(before.name))
            case Task():
                key = make_revision_key(before.service_id, before.revision)
                self._revision_task_deltas[key] = self._revision_task_deltas.get(key, 0) - 1
        self._record_transition(change.kind, before, None)
        if isinstance(before, Service):
            self._delete_unused_revisions(before)

    def _delete_unused_revisions(self, service: Service) -> None:
        stored = list(self._tables.revisions_of(service.id))
        staged = [obj for obj in self._overlay.values() if isinstance(obj, Revision) and obj.service_id == service.id]
        for revision in {candidate.number: candidate for candidate in stored + staged}.values():
            existing = self._find_object(Kind.REVISION, revision.id)
            if existing is not None and not self._count_revision_tasks(revision):
                self._record_transition(Kind.REVISION, existing, None)

    def _resolve_assign(self, change: Assign) -> None:
        before = cast("Task | None", self._find_object(Kind.TASK, change.task_id))
        node = cast("Node | None", self._find_object(Kind.NODE, change.node_id))
        refusal = validate_assignment(change, before, node)
        if refusal is not None or before is None or node is None:
            assert refusal is not None, "an assignment with a missing task or node must be refused"
            raise TransactionRefusedError(refusal)
        self._record_transition(Kind.TASK, before, apply_assignment(before, change, node.id, self._index))

    def _claim_service_name(self, service: Service) -> None:
        name = service.spec.name.casefold()
        owner_id = self._names[name] if name in self._names else self._tables.get_name_owner(name)
        if owner_id is not None and owner_id != service.id:
            text = f"the name {service.spec.name!r} is taken by service {owner_id}"
            raise _make_refusal_error(RefusalCode.NAME_TAKEN, Kind.SERVICE, service.id, text)
        self._names[name] = service.id

    def _check_virtual_ip_numbers(self, service: Service) -> None:
        """Refuse the service if another service already has the same virtual IP host number on one of its networks."""
        staged_ids = [obj.id for obj in self._overlay.values() if isinstance(obj, Service)] if service.numbers else []
        for key, number in service.numbers.items():
            holder = self._tables.networks.get_virtual_ip_owners(key).get(number)
            # The index shows the state before the transaction, so check each candidate against the overlay.
            for id in (*staged_ids, *([] if holder is None else [holder])):
                other = cast("Service | None", self._find_object(Kind.SERVICE, id))
                if other is not None and other.id != service.id and other.numbers.get(key) == number:
                    text = f"service {other.spec.name} already has virtual IP number {number} on network {key}"
                    raise _make_refusal_error(RefusalCode.EXISTS, Kind.SERVICE, service.id, text)

    def _claim_ports(self, service: Service) -> None:
        """Claim the service's ingress ports, and refuse it if another service has one of them."""
        for port in list_ingress_ports(service.spec):
            key = (port.protocol.value, port.published)
            owner_id = self._ports[key] if key in self._ports else self._tables.published.get_ingress_owner(key)
            if owner_id is not None and owner_id != service.id:
                text = f"port {port.published}/{port.protocol.value} is published on every node by service {owner_id}"
                raise _make_refusal_error(RefusalCode.EXISTS, Kind.SERVICE, service.id, text)
            self._ports[key] = service.id

    def _release_ports(self, service: Service) -> None:
        self._ports.update({(port.protocol.value, port.published): None for port in list_ingress_ports(service.spec)})

    def _check_route_ports(self, service: Service) -> None:
        # The transaction's earlier changes are ignored, because no transaction changes the ports of more than one
        # service.
        for text in find_route_port_conflicts(self._tables, service.id, service.spec):
            raise _make_refusal_error(RefusalCode.EXISTS, Kind.SERVICE, service.id, text)

    def _check_all_routes_seen(self, revision: Revision) -> None:
        """Refuse a revision if another service has stored a revision with overlapping hosts since the routes were
        validated.
        """
        if unseen := find_unseen_revision(self._tables, revision):
            raise TransactionRefusedError(
                make_stale_refusal(Kind.REVISION, unseen.id, revision.version, unseen.version)
            )

    def _check_new_task(self, task: Task) -> None:
        key = make_revision_key(task.service_id, task.revision)
        refusal = validate_new_task(
            task,
            task_exists=self._find_object(Kind.TASK, task.id) is not None,
            service_exists=self._find_object(Kind.SERVICE, task.service_id) is not None,
            revision_exists=self._find_object(Kind.REVISION, key) is not None,
        )
        if refusal is not None:
            raise TransactionRefusedError(refusal)
        self._revision_task_deltas[key] = self._revision_task_deltas.get(key, 0) + 1

    def _count_revision_tasks(self, revision: Revision) -> int:
        use = self._tables.get_revision_entry(revision.service_id, revision.number)
        return (0 if use is None else use.tasks) + self._revision_task_deltas.get(revision.id, 0)

    def _check_references(self, revision: Revision) -> None:
        for reference in list_references(revision.spec):
            if self._find_object(reference.kind, reference.id) is None:
                text = f"{reference.text} does not exist, but service {revision.spec.name} needs it"
                raise _make_refusal_error(RefusalCode.NOT_FOUND, reference.kind, reference.id, text)

    def _check_all_consumers_seen(self, file: ClusterFile) -> None:
        """Refuse a new version of a secret or config if it was prepared without knowledge of every service that uses
        that secret or config.

        A service that was missed would keep the old content.
        """
        # A new file's `version` is the store version that its author read. 0 disables the check.
        if not file.version:
            return
        name = make_name_key(file.kind, file.name)
        for candidate in (*self._tables.files.find_name_consumers(file.kind, file.name), *self._list_new_revisions()):
            revision = cast("Revision | None", self._find_object(Kind.REVISION, candidate.id))
            if revision is None or revision.version <= file.version:
                continue
            if any(make_name_key(use.kind, use.name) == name for use in list_used_files(revision.spec)):
                raise TransactionRefusedError(
                    make_stale_refusal(Kind.REVISION, revision.id, file.version, revision.version)
                )

    def _list_new_revisions(self) -> list[Revision]:
        return [obj for obj in self._overlay.values() if isinstance(obj, Revision)]

    def _check_not_in_use(self, kind: Kind, id: str, consumers: Iterable[Revision]) -> None:
        """Refuse to remove an object while a service may still start a task that uses it."""
        for revision in (*consumers, *self._list_new_revisions()):
            service = cast("Service | None", self._find_object(Kind.SERVICE, revision.service_id))
            if service is None or not service.can_create_tasks(revision.number):
                continue
            current_revision = cast("Revision | None", self._find_object(Kind.REVISION, revision.id))
            references = [] if current_revision is None else list_references(current_revision.spec)
            object_label = next(
                (reference.text for reference in references if (reference.kind, reference.id) == (kind, id)), ""
            )
            if object_label:
                until_clause = "" if revision.number == service.revision else " until the service's update finishes"
                text = f"{object_label} is used by service {service.spec.name}{until_clause}"
                raise _make_refusal_error(RefusalCode.IN_USE, kind, id, text)

    def _check_subnet(self, network: Network) -> None:
        """Refuse a network whose number is taken or whose subnets overlap another network's."""
        staged = {id: cast("Network | None", obj) for (kind, id), obj in self._overlay.items() if kind is Kind.NETWORK}
        for other in (
            *[stored for stored in self._tables.networks.all() if stored.id not in staged],
            *filter(None, staged.values()),
        ):
            if other.number == network.number:
                text = f"network {other.name} already uses network number {other.number}"
                raise _make_refusal_error(RefusalCode.EXISTS, Kind.NETWORK, network.id, text)
            for subnet, other_subnet in ((network.subnet, other.subnet), (network.subnet_ipv6, other.subnet_ipv6)):
                if subnet and other_subnet and subnets_overlap(other_subnet, subnet):
                    text = f"subnet {subnet} overlaps subnet {other_subnet} of network {other.name}"
                    raise _make_refusal_error(RefusalCode.EXISTS, Kind.NETWORK, network.id, text)

    def _check_single_cluster(self, cluster: Cluster) -> None:
        stored = self._tables.cluster
        clusters = [obj for (kind, _), obj in self._overlay.items() if kind is Kind.CLUSTER and obj is not None]
        if stored is not None and (Kind.CLUSTER, stored.id) not in self._overlay:
            clusters.append(stored)
        if clusters:
            text = f"the store already holds cluster {clusters[0].id}"
            raise _make_refusal_error(RefusalCode.EXISTS, Kind.CLUSTER, cluster.id, text)

    def _stamp_version(self, object: T) -> T:
        match object:
            case Task():
                return cast("T", copy_with_version(object, self._index))
            case Service():
                revision = self._find_object(Kind.REVISION, make_revision_key(object.id, object.revision))
                return cast("T", self._stamp_and_share_spec(object, cast("Revision | None", revision)))
            case Revision():
                service = self._find_object(Kind.SERVICE, object.service_id)
                return cast("T", self._stamp_and_share_spec(object, cast("Service | None", service)))
        return evolve(object, version=self._index)

    def _stamp_and_share_spec(
        self, object: Service | Revision, counterpart: Service | Revision | None
    ) -> Service | Revision:
        spec = self._tables.shared.share(object.spec, None if counterpart is None else counterpart.spec)
        return evolve(object, spec=spec, version=self._index)


def _make_refusal_error(code: RefusalCode, kind: Kind, id: str, text: str) -> TransactionRefusedError:
    return TransactionRefusedError(TransactionRefusal(code, kind, id, text))
