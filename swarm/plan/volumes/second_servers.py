"""Finds two servers that are already running on one directory, from the nodes' reports. Pure.

They started before an upgrade, or before their database could be recognized. The cluster stops neither, because only
the user knows which of them the clients have been writing to.
"""

from __future__ import annotations

from collections.abc import Iterator
from posixpath import normpath

from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.store.node_names import format_task_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.data_paths import DataPath
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.writers import MANY_WRITERS_HINT, describe_exclusive_source, resolve_writers
from swarm.plan.volumes.exclusive import (
    DatabaseRole,
    DirectoryUser,
    ReportedPath,
    are_rival_servers,
    find_database_role,
    parse_service_program,
)


def describe_second_server(view: StoreView, task: Task) -> str:
    """Return a warning if the task runs beside another server on an exclusive directory, or an empty string."""
    service = view.service(task.service_id)
    for record in view.data_mounts.list_for_slot_on_node(service.spec.name, task.slot, task.node_id) if service else ():
        own = _describe_user(view, task, record)
        if own is None or not own.data.is_exclusive:
            continue
        others = [(it, user) for it, user in _iter_users(view, record) if own.data.path.overlaps(user.data.path)]
        # Unless the task is known to be the server, another image on the directory may be the real one.
        images = {parse_service_program(user.spec).image_name for _, user in others}
        if len(images) > 1 and find_database_role(view, own.spec, own.data) is not DatabaseRole.SERVER:
            continue
        for other, user in others:
            is_contested = other.id != task.id and own.data.share_with(user.data.path).is_exclusive
            if is_contested and are_rival_servers(view, own, user):
                names = " and ".join(sorted(format_task_name(view, it) for it in (task, other)))
                return (
                    f"{describe_exclusive_source(record.short_source, record.content)}, but {names} are both running on "
                    f"it and may corrupt it: dump the data, then scale down or remove one of them; {MANY_WRITERS_HINT}"
                )
    return ""


def _iter_users(view: StoreView, record: DataMount) -> Iterator[tuple[Task, DirectoryUser]]:
    """Yield the running tasks that write to the record's source, from any node if it is on the network."""
    for other in view.data_mounts.list_for_source(record.source):
        if other.is_in_use and (other.node_id == record.node_id or (other.is_shared and record.is_shared)):
            for task in view.tasks_of_service(other.service_id):
                if task.slot == other.slot and (user := _describe_user(view, task, other)):
                    yield task, user


def _describe_user(view: StoreView, task: Task, record: DataMount) -> DirectoryUser | None:
    """Return the task as a writer of the record's directory, or None if it is not one."""
    if not (task.is_up and task.node_id == record.node_id and record.is_in_use) or record.is_read_only:
        return None
    spec = view.spec_of(task)
    if spec is None or not isinstance(runtime := spec.task.runtime, ContainerSpec):
        return None
    mount = next((it for it in runtime.mounts if normpath(it.target) == record.target), Mount(record.target))
    path = DataPath(record.source, record.subpath, resolve_writers(mount, runtime), mount)
    return DirectoryUser(spec, ReportedPath(path, (record,)), task.slot)
