"""Runs the start gate of `plan/nodes/one_writer.py` for simulated containers, and simulates their databases.

A simulated image runs the program that it is named after. A well-known server, such as `postgres`, creates its database
in each of its writable mounts shortly after it starts.
"""

from __future__ import annotations

from math import inf
from pathlib import PurePosixPath

import trio

from swarm.executors.writer_waits import build_start_request, check_one_writer
from swarm.model.specs import ContainerSpec
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.mounts import is_writable_data_mount
from swarm.model.volumes.programs import guess_program
from swarm.model.volumes.served import list_served_databases
from swarm.model.volumes.server_directories import describe_server
from swarm.model.volumes.writers import resolve_writers
from swarm.plan.nodes.one_writer import Writer, WrittenDirectory, list_paths_to_scan
from swarm.plan.nodes.served_databases import DatabaseUse, TaskData, UsedDatabase
from swarm.testing.executor import SimulatedMachine
from swarm.testing.tasks import SimulatedTask

DATABASE_CREATION_S = 0.5
"""Seconds from a server's start until its marker files exist."""
UNMOUNTED_DIRECTORY = "/database"
"""The directory of a server that has neither a mount nor a known default."""


def describe_writer(task: SimulatedTask) -> Writer | None:
    """Return the task as a writer, or None if it has no writable mounts. A volume's path is its name."""
    workload, spec = task.workload, task.workload.spec.task.runtime
    if not isinstance(spec, ContainerSpec) or not (mounts := list(filter(is_writable_data_mount, spec.mounts))):
        return None
    return Writer(
        workload.name,
        guess_program(spec),
        tuple(
            WrittenDirectory(
                PurePosixPath(each.source, each.subpath), each.target, each.source, resolve_writers(each, spec)
            )
            for each in mounts
        ),
        workload.task_id,
        workload.spec.name if workload.one_off is None else "",
        age_s=None if task.started_at is None else trio.current_time() - task.started_at,
    )


def admit_container(machine: SimulatedMachine, task: SimulatedTask) -> None:
    """Raise the errors of `check_one_writer` unless the task may start. The caller must start it without yielding."""
    own = describe_writer(task)
    if own is None:
        return
    others = [writer for other in machine.tasks.values() if other.is_running and (writer := describe_writer(other))]
    request = build_start_request(task.workload, own, others)
    check_one_writer(request, {path: read_content(machine, str(path)) for path in list_paths_to_scan(request)})
    if (server := own.program.server) is not None:
        for directory in own.directories:
            machine.databases.setdefault(str(directory.path), (server, trio.current_time() + DATABASE_CREATION_S))


def read_content(machine: SimulatedMachine, source: str) -> DirectoryContent:
    """Return the content of a volume or a host path. Only the volumes of `testing/volumes.py` can be empty."""
    if machine.read_volume is not None and not source.startswith("/"):
        return machine.read_volume(source.partition("/")[0])
    database, created_at = machine.databases.get(source, (DirectoryContent.FILES, inf))
    return database if created_at <= trio.current_time() else DirectoryContent.FILES


def read_database_use(machine: SimulatedMachine, task: SimulatedTask, data: TaskData) -> DatabaseUse:
    """Return what a running container uses. A server uses the directory that its spec states, or else its mounts."""
    assert task.started_at is not None, "the container must have started"
    age_s, server = trio.current_time() - task.started_at, describe_server(task.workload.spec, task.workload.slot)
    mounts = [mount for mount in data.mounts if mount.record_id and not mount.is_read_only]
    content = task.script.database_content or (server.content if server else None)
    contents = {mount.target: read_content(machine, mount.source) for mount in mounts}
    filled = [target for target, found in contents.items() if found.is_database or found is content]
    directory = task.script.database_directory
    if not directory and server is not None and (server.setting or not mounts):
        directory = server.directory or UNMOUNTED_DIRECTORY
    paths = [directory] * (directory in filled or age_s >= DATABASE_CREATION_S) if directory else filled
    expected = filter(None, map(data.locate, list_served_databases(data.records)))
    return DatabaseUse(
        tuple([UsedDatabase(content, path) for path in paths if content]),
        frozenset(path for path in expected if data.list_mounts_above(path)[0].target not in filled),
        age_s,
    )
