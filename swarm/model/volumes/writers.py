"""Decides whether a directory allows only one server, and describes a task's conflict with another writer. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from swarm.classes import frozen
from swarm.model.ids import TaskId
from swarm.model.labels import SHARED_DATA_LABEL
from swarm.model.specs import ContainerSpec, Mount
from swarm.model.states import Writers
from swarm.model.volumes.contents import DirectoryContent

MANY_WRITERS_HINT = "if both may write there, set writers=many on the mount (x-writers in a Compose file)"


class WriterConflictKind(StrEnum):
    """The ways in which a task can conflict with another writer on its node."""

    WAITS_FOR_TASK = "waits-for-task"
    """The task starts once the other task's container has ended."""
    WAITS_FOR_FOREIGN_CONTAINER = "waits-for-foreign-container"
    """The task starts once a container that this cluster does not manage has ended."""


@frozen(weakref_slot=False)
class WriterConflict:
    """A node's report that a task and another container use a directory that allows only one of them."""

    kind: WriterConflictKind
    task_id: TaskId = TaskId("")
    """The other task, or empty for a foreign container."""
    source: str = ""
    """The volume's name, or the path on the host."""
    content: DirectoryContent = DirectoryContent.UNKNOWN


def get_default_writers(labels: Mapping[str, str]) -> Writers:
    """Return the setting that a container's labels give to the mounts that have none, and to its image's volumes."""
    return Writers.AUTO if labels.get(SHARED_DATA_LABEL, "false").lower() == "false" else Writers.MANY


def resolve_writers(mount: Mount, spec: ContainerSpec) -> Writers:
    """Return the setting that applies to one of a container's mounts."""
    return mount.writers or get_default_writers(spec.labels)


def is_exclusive(writers: Writers, content: DirectoryContent) -> bool:
    """Return True if a directory allows only one server at a time. The user's setting always wins."""
    return content.is_database if writers is Writers.AUTO else writers is Writers.ONE


def describe_exclusive_source(source: str, content: DirectoryContent) -> str:
    """Return a clause that says why an exclusive volume or host path allows only one server."""
    name = source if source.startswith("/") else f"volume {source}"
    return (
        f"{name} holds {content.description}, which allows one server"
        if content.is_database
        else f"{name} has writers=one"
    )
