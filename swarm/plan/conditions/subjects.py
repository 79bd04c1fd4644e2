"""Describes how to list, find and name each kind of object that has conditions. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Generic, TypeVar

from attrs import frozen

from swarm.model.certificates import HostCertificate
from swarm.model.cluster import Cluster
from swarm.model.ids import Instant, NodeId, ServiceId
from swarm.model.objects import Node, Service
from swarm.model.reports.conditions import SubjectType
from swarm.model.stacks import Stack
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.local import Volume
from swarm.plan.backups.groups import find_backup_groups, list_backup_groups
from swarm.plan.backups.health import (
    TARGET_REPOSITORIES,
    BackupHealth,
    assess_group,
    assess_target_repository,
    get_group_name,
)
from swarm.plan.ingress.certificate_health import is_certificate_in_use

T = TypeVar("T")
CLUSTER_ID = "cluster"
"""The ID under which the conditions of the whole cluster are reported."""


@frozen
class Subject(Generic[T]):
    """A kind of object that has conditions."""

    type: SubjectType
    list_ids: Callable[[StoreView], Iterable[str]]
    find: Callable[[StoreView, str, Instant], T | None]
    command: str
    """The command that inspects the object. `{}` stands for its name."""
    removal_text: str
    """The message with which an object's alerts are resolved when the object is removed."""


def format_object_name(view: StoreView, subject: SubjectType, id: str) -> str:
    """Return the name by which users know an object. Except for nodes and services, that is its ID."""
    if subject is SubjectType.NODE:
        return format_node_name(view, NodeId(id))
    service = view.service(ServiceId(id)) if subject is SubjectType.SERVICE else None
    return id if service is None else service.spec.name


def _find_volume(view: StoreView, name: str, now: Instant) -> Volume | None:
    volume = view.volumes.get_by_name(name)
    return None if volume is None or volume.is_unlisted else volume


def _find_certificate(view: StoreView, host: str, now: Instant) -> HostCertificate | None:
    certificate = view.certificates.get(host)
    return certificate if certificate is not None and is_certificate_in_use(view, certificate) else None


def _list_backup_names(view: StoreView) -> list[str]:
    targets = view.backups.list_targets()
    names = [f"{target.name}/{path}" for target in targets for path in TARGET_REPOSITORIES]
    return [*names, *map(get_group_name, list_backup_groups(view) if targets else ())]


def _find_backups(view: StoreView, name: str, now: Instant) -> BackupHealth | None:
    target_name, _, path = name.partition("/")
    if path:
        target = view.backups.get_target(target_name)
        return None if target is None else assess_target_repository(view, target, path, now)
    volume = view.volumes.get_by_name(name)
    groups = () if volume is None or volume.is_unlisted else find_backup_groups(view, volume)
    return next((assess_group(view, group, now) for group in groups if get_group_name(group) == name), None)


CLUSTER: Subject[Cluster] = Subject(
    SubjectType.CLUSTER,
    lambda view: [CLUSTER_ID],
    lambda view, id, now: view.cluster,
    "swarm cluster inspect",
    "the cluster was removed",
)
NODE: Subject[Node] = Subject(
    SubjectType.NODE,
    lambda view: [node.id for node in view.nodes()],
    lambda view, id, now: view.node(NodeId(id)),
    "swarm status",
    "the node was removed",
)
"""Nodes. The remedy of a node's condition is run on that node."""
SERVICE: Subject[Service] = Subject(
    SubjectType.SERVICE,
    lambda view: [service.id for service in view.services()],
    lambda view, id, now: view.service(ServiceId(id)),
    "swarm svc why {}",
    "the service was removed",
)
STACK: Subject[Stack] = Subject(
    SubjectType.STACK,
    lambda view: [stack.name for stack in view.stacks.all()],
    lambda view, id, now: view.stacks.get(id),
    "swarm stack history {}",
    "the stack was removed",
)
VOLUME: Subject[Volume] = Subject(
    SubjectType.VOLUME,
    lambda view: [volume.id for volume in view.volumes.all()],
    _find_volume,
    "swarm volume inspect {}",
    "the volume was removed",
)
CSI_VOLUME: Subject[CsiVolume] = Subject(
    SubjectType.VOLUME,
    lambda view: [volume.id for volume in view.volumes.of_drivers.all()],
    lambda view, id, now: view.volumes.of_drivers.get_by_name(id),
    "swarm volume inspect {}",
    "the volume was removed",
)
CERTIFICATE: Subject[HostCertificate] = Subject(
    SubjectType.HOST,
    lambda view: [certificate.host for certificate in view.certificates.all()],
    _find_certificate,
    "swarm cert ls",
    "the certificate is no longer in use",
)
"""The certificates that the proxies present for a routed host."""
BACKUPS: Subject[BackupHealth] = Subject(
    SubjectType.BACKUP,
    _list_backup_names,
    _find_backups,
    "swarm backup-target ls",
    "its backups were turned off, or are reported under another volume",
)
"""The backups in one repository. The ID is `BackupHealth.name`. A volume's name has no slash, so it cannot be mistaken
for `TARGET/cluster` or `TARGET/images`.
"""
SUBJECTS: tuple[Subject[Any], ...] = (CLUSTER, NODE, VOLUME, CSI_VOLUME, SERVICE, STACK, CERTIFICATE, BACKUPS)
