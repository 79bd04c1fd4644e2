"""Finds the objects whose conditions a change to the store may affect, so that only those are evaluated again. Pure.

A planner cannot read the store while it handles an event, so it cannot list a group such as the services on a node. It
gets a *scope* instead: a placeholder ID that `expand_scope` later replaces with the IDs of the group's objects.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import HostCertificate, to_wildcard
from swarm.model.cluster import Cluster
from swarm.model.events import Event
from swarm.model.failures import TaskFailure
from swarm.model.ids import NodeId, ServiceId
from swarm.model.objects import Node, Service, Task
from swarm.model.reports.conditions import SubjectType
from swarm.model.stacks import Release, Stack
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.local import Volume
from swarm.plan.backups.groups import find_grouped_names, list_covered_volumes, list_regrouped_volumes
from swarm.plan.conditions.backups import get_target_object_id
from swarm.plan.conditions.catalog import ObjectKey, list_objects
from swarm.plan.conditions.subjects import CLUSTER_ID
from swarm.plan.volumes.usage import is_used

SCOPE_PREFIX = "@"
"""The prefix that distinguishes a scope from an object's ID.

`@` means all objects of a type. `@ID` means those on the node, or in the backup repository, with that ID.
"""
_ROUTES_SCOPE = SCOPE_PREFIX + "routes:"
"""`@routes:HOST` means the services that have a route for HOST. `@routes:` means all services that have a route."""
_GROUP_SCOPE = SCOPE_PREFIX + "group:"
"""`@group:NAME` means the backups of the volumes that are used together with the volume NAME."""
_SERVICE_SCOPE = SCOPE_PREFIX + "service:"
"""`@service:ID` means the backups of the volumes that a service mounts."""


def list_affected_objects(event: Event) -> Iterator[ObjectKey]:
    """Yield the objects and the scopes whose conditions the event may change."""
    match event.object:
        case Task(service_id=service_id) | TaskFailure(service_id=service_id):
            yield SubjectType.SERVICE, service_id
        case Node() as node:
            yield from _list_affected_by_node(event, node)
        case Service() as service:
            yield from _list_affected_by_service(event, service)
        case Stack(name=name) | Release(stack=name):
            yield SubjectType.STACK, name
        case CsiVolume(id=name):
            yield SubjectType.VOLUME, name
        case Volume(id=name):
            yield SubjectType.VOLUME, name
            # Replication rounds change none of these.
            if event.alters(Volume, lambda it: (it.backup, it.is_unlisted, is_used(it), it.lineage)):
                yield SubjectType.BACKUP, _GROUP_SCOPE + name
        case DataMount(service_id=service_id):
            if event.alters(DataMount, lambda it: (it.content, it.is_in_use, it.is_served)):
                yield SubjectType.BACKUP, _SERVICE_SCOPE + service_id
            if any(isinstance(it, DataMount) and it.left_at for it in (event.before, event.after)):
                yield SubjectType.SERVICE, service_id
        case BackupRepository(id=id) | Backup(repository=id) | BackupOperation(repository=id):
            yield SubjectType.BACKUP, SCOPE_PREFIX + id
            if isinstance(event.object, BackupRepository) and event.alters(
                BackupRepository, lambda it: it.backup_failure
            ):
                yield SubjectType.BACKUP, get_target_object_id(event.object.target)
        # Setting a policy writes its target unchanged.
        case BackupTarget() if not event.is_noop:
            yield SubjectType.BACKUP, SCOPE_PREFIX
        case HostCertificate(host=host):
            yield SubjectType.HOST, host
            # A custom wildcard overrides automatic certificates, and a host's own custom one overrides the wildcard.
            if any(isinstance(it, HostCertificate) and it.is_custom for it in (event.before, event.after)):
                yield SubjectType.HOST, SCOPE_PREFIX if host.startswith("*.") else to_wildcard(host)
        case Cluster():
            yield SubjectType.CLUSTER, CLUSTER_ID
            if event.alters(Cluster, lambda it: it.settings.ingress):
                yield SubjectType.NODE, SCOPE_PREFIX


def _list_affected_by_node(event: Event, node: Node) -> Iterator[ObjectKey]:
    yield SubjectType.NODE, node.id
    # A restore may go to any node.
    if event.alters(Node, lambda it: (it.description.restore_room, it.description.executors, it.spec.availability)):
        yield SubjectType.BACKUP, SCOPE_PREFIX
    if event.before is None:
        return
    if event.alters(Node, lambda it: (it.status.state, it.description.silent, it.description.stalled)):
        yield SubjectType.SERVICE, SCOPE_PREFIX + node.id
    if event.alters(Node, lambda it: (it.status.state is NodeState.DOWN, it.volume_report, it.description.version)):
        yield SubjectType.VOLUME, SCOPE_PREFIX + node.id


def _list_affected_by_service(event: Event, service: Service) -> Iterator[ObjectKey]:
    yield SubjectType.SERVICE, service.id
    specs = [it.spec if isinstance(it, Service) else None for it in (event.before, event.after)]
    old, new = ({(route.host, route.has_tls) for route in spec.routes} if spec else set() for spec in specs)
    for name in sorted({name for host, _ in old ^ new for name in (host, to_wildcard(host))}):
        yield SubjectType.HOST, name
    if bool(old) != bool(new):
        yield SubjectType.NODE, SCOPE_PREFIX
    # A service's mounts and slots decide which volumes are backed up together.
    for volume in list_regrouped_volumes(event):
        yield SubjectType.BACKUP, SCOPE_PREFIX if volume is None else _GROUP_SCOPE + volume


def list_affected_routes(event: Event) -> Iterator[ObjectKey]:
    """Yield the scopes of the services whose routes the event may break or repair. No alert depends on these."""
    match event.object:
        case Node(id=id):
            if event.alters(Node, lambda it: it.description.closed_ports):
                yield SubjectType.SERVICE, SCOPE_PREFIX + id
            if event.alters(Node, _get_ingress_facts):
                yield SubjectType.SERVICE, _ROUTES_SCOPE
        case Cluster() if event.alters(Cluster, lambda it: it.settings.ingress):
            yield SubjectType.SERVICE, _ROUTES_SCOPE
        case HostCertificate(host=host):
            yield SubjectType.SERVICE, _ROUTES_SCOPE + ("" if host.startswith("*.") else host)
        case Service() if event.alters(Service, lambda it: it.spec.routes):
            for service in (it for it in (event.before, event.after) if isinstance(it, Service)):
                yield from ((SubjectType.SERVICE, _ROUTES_SCOPE + route.host) for route in service.spec.routes)


def _get_ingress_facts(node: Node) -> object:
    it = node.description
    return node.spec, node.status.state.is_unreachable, it.proxy_error, it.refused_ports, it.refused_certificates


def expand_scope(view: StoreView, subject: SubjectType, scope: str) -> list[str]:
    """Return the IDs in a scope: the objects of a node, a host or a backup repository, or all of a type."""
    if scope == _ROUTES_SCOPE:
        return sorted(view.routes.list_services())
    if scope.startswith(_ROUTES_SCOPE):
        return [use.service_id for use in view.routes.list_uses(scope.removeprefix(_ROUTES_SCOPE))]
    if scope.startswith(_GROUP_SCOPE):
        return find_grouped_names(view, [scope.removeprefix(_GROUP_SCOPE)])
    if scope.startswith(_SERVICE_SCOPE):
        service = view.service(ServiceId(scope.removeprefix(_SERVICE_SCOPE)))
        return [] if service is None else list_covered_volumes(view, service)
    id = scope.removeprefix(SCOPE_PREFIX)
    if id and subject is SubjectType.SERVICE:
        return [task.service_id for task in view.tasks_of_node(NodeId(id)) if task.is_on_node]
    if id and subject is SubjectType.VOLUME:
        return [
            it.id for it in view.volumes.all() if id in it.nodes or any(copy.node_id == id for copy in it.copies.kept)
        ]
    if subject is SubjectType.BACKUP and (repository := view.backups.get_repository(id)) is not None:
        # Any of the volumes may be the one that names the group. The others have nothing to report.
        return find_grouped_names(view, repository.volumes) or [repository.id]
    return [object_id for _, object_id in list_objects(view, subject)]
