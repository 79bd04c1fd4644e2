"""Finds two servers that are already running on one directory, from the nodes' reports. Pure.

They started before an upgrade, or before their database could be recognized. The cluster stops neither, because only
the user knows which of them the clients have been writing to. The test is the one that the node applies to a start.
"""

from __future__ import annotations

from math import inf
from pathlib import PurePosixPath
from posixpath import normpath

from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec
from swarm.model.store.node_names import format_task_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.inventory import DataMount
from swarm.model.volumes.programs import guess_program
from swarm.model.volumes.server_directories import find_server_directory
from swarm.model.volumes.writers import (
    MANY_WRITERS_HINT,
    describe_exclusive_source,
    get_default_writers,
    is_exclusive,
)
from swarm.plan.nodes.one_writer import StartRequest, Writer, WrittenDirectory, find_start_obstacle, list_paths_to_scan


def describe_second_server(view: StoreView, task: Task) -> str:
    """Return a warning if the task runs beside another server on an exclusive directory, or an empty string."""
    service = view.service(task.service_id)
    for record in view.data_mounts.list_for_slot_on_node(service.spec.name, task.slot, task.node_id) if service else ():
        own = _build_writer(view, task, record)
        if own is None or not is_exclusive(own.directories[0].writers, record.content):
            continue
        others = [other for other in _list_writers(view, record) if other.task_id != task.id]
        # The leader does not know what an image runs, so another image on the directory may be the real server.
        if not own.program.server and any(other.program.image_name != own.program.image_name for other in others):
            continue
        request = StartRequest(own, others)
        if obstacle := find_start_obstacle(request, dict.fromkeys(list_paths_to_scan(request), record.content)):
            names = " and ".join(sorted((own.name, obstacle.other.name)))
            return (
                f"{describe_exclusive_source(record.short_source, record.content)}, but {names} are both running on "
                f"it and may corrupt it: dump the data, then scale down or remove one of them; {MANY_WRITERS_HINT}"
            )
    return ""


def _list_writers(view: StoreView, record: DataMount) -> list[Writer]:
    """Return the running tasks that write to the record's directory, from any node if it is on the network."""
    return [
        writer
        for other in view.data_mounts.list_for_source(record.source)
        if other.is_in_use and (other.node_id == record.node_id or (other.is_shared and record.is_shared))
        for task in view.tasks_of_service(other.service_id)
        if task.slot == other.slot and (writer := _build_writer(view, task, other))
    ]


def _build_writer(view: StoreView, task: Task, record: DataMount) -> Writer | None:
    """Return the task as a writer of the record's directory, or None if it is not one."""
    if not (task.is_up and task.node_id == record.node_id and record.is_in_use) or record.is_read_only:
        return None
    spec = view.spec_of(task)
    if spec is None or not isinstance(runtime := spec.task.runtime, ContainerSpec):
        return None
    settings = (mount.writers for mount in runtime.mounts if normpath(mount.target) == record.target)
    writers = next(settings, None) or get_default_writers(runtime.labels)
    program = guess_program(runtime)
    directory = find_server_directory(program, dict(entry.partition("=")[::2] for entry in runtime.env), runtime.dir)
    return Writer(
        format_task_name(view, task),
        program,
        (WrittenDirectory(PurePosixPath(record.source, record.subpath), record.target, record.source, writers),),
        task.id,
        spec.name,
        server_directory=directory.replace("{{", task.id),  # a placeholder gives each task its own directory
        age_s=inf,
    )
