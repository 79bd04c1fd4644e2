"""Keeps tasks off a host directory while it is copied into a volume, and afterward. Pure.

`plan/stacks/path_copies.py` makes the copy. The scheduler, the rollbacks, the check of databases and the planners of jobs
and one-off tasks ask this module.
"""

from __future__ import annotations

from collections.abc import Collection
from posixpath import normpath

from attrs import evolve

from swarm.model.ids import NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Service, Task
from swarm.model.path_records import list_current_records, map_used_places, replace_origins, writes_to_source
from swarm.model.specs import ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount, DataMountKind

OUTDATED_MOUNT_TEXT = "its revision mounts a directory whose data is now in a volume"


def keep_copied_paths(view: StoreView, spec: ServiceSpec) -> ServiceSpec:
    """Return an earlier spec with each bind mount that has since been copied replaced by its volume."""
    paths = view.stacks.get_paths(spec.labels.get(STACK_LABEL, ""))
    return spec if paths is None else replace_origins(spec, list_current_records(paths.records))


def project_copied_records(view: StoreView, spec: ServiceSpec, records: Collection[DataMount]) -> list[DataMount]:
    """Return a slot's records of copied directories, rewritten for the volumes that the spec mounts in their place.

    A copy holds the same databases, so a task must use them, although a newly mounted volume normally permits any
    database. The results name no node, like the data of a volume that has moved. A volume is skipped once the slot has
    served a database there.
    """
    if (paths := view.stacks.get_paths(spec.labels.get(STACK_LABEL, ""))) is None:
        return []
    used, served = map_used_places([spec]), {(it.source, it.subpath) for it in records if it.databases}
    copies = {
        normpath(path.origin): path
        for path in list_current_records(paths.records)
        if path.origin and path.place in used and (path.source, path.subpath) not in served
    }
    return [
        evolve(record, node_id=NodeId(""), kind=DataMountKind.NAMED, source=path.source, subpath=path.subpath)
        for record in records
        if record.databases and not record.departed_host and (path := copies.get(record.source))
    ]


def describe_copy_wait(view: StoreView, service: Service, spec: ServiceSpec) -> str:
    """Return why a task of the service with this spec may not start, or an empty string if it may."""
    if (paths := view.stacks.get_paths(spec.labels.get(STACK_LABEL, ""))) is None:
        return ""
    if copy := next((copy for copy in paths.copies if writes_to_source(spec, copy)), None):
        return f"{copy.source} is being copied into volume {copy.volume}"
    # A slot may fall back on its last revision while an update waits for a dependency.
    return OUTDATED_MOUNT_TEXT if _has_outdated_mount(view, service, spec) else ""


def _has_outdated_mount(view: StoreView, service: Service, spec: ServiceSpec) -> bool:
    return keep_copied_paths(view, spec) != spec and keep_copied_paths(view, service.spec) == service.spec


def is_stranded_by_copy(view: StoreView, task: Task) -> bool:
    """Return True if a pending task of an earlier revision mounts a directory that has since been copied into a volume.

    The task can never be placed, and would otherwise stay until an update replaces it.
    """
    service = view.service(task.service_id)
    if task.node_id or not task.is_live or service is None or task.revision == service.revision:
        return False
    return (spec := view.spec_of(task)) is not None and _has_outdated_mount(view, service, spec)
