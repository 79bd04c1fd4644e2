"""Selects the task in which `swarm exec` runs a command, and formats the command for display to other users. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.model.audit import COMMAND_CHARS_MAX as COMMAND_CHARS_MAX
from swarm.model.audit import format_command as format_command
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.states import TaskState

ID_PREFIX_LENGTH_MIN = 2
"""The minimum length of a task ID prefix. Anything shorter is treated as a typo."""


def can_exec(task: Task) -> bool:
    """Return True if an exec process can be started in the task now."""
    return task.status.state is TaskState.RUNNING


def select_exec_task(tasks: Iterable[Task], local_node_id: NodeId) -> Task | None:
    """Return the task in which to start an exec process, or None if none of the tasks is running.

    Prefer a task that is not being shut down, then one on the local node, which avoids a network hop, then the lowest
    slot. The order is deterministic, so consecutive commands reach the same task.
    """
    return min(
        filter(can_exec, tasks),
        key=lambda task: (not task.is_live, task.node_id != local_node_id, task.slot, -task.created_at, task.id),
        default=None,
    )


def find_local_tasks(
    named_tasks: Iterable[tuple[str, Task]], name_or_id: str, local_node_names: Collection[str]
) -> list[Task]:
    """Return the tasks on this node that match `name_or_id`, using the same syntax as the managers.

    `name_or_id` is a service name, a slot such as `web.2`, a task such as `web.2.ID`, or a task ID prefix.
    `named_tasks` pairs each task with its service's name. For a global service, one of `local_node_names` takes the
    place of the slot number.
    """
    tasks = tuple(named_tasks)
    service, _, rest = name_or_id.casefold().partition(".")
    slot, _, id = rest.partition(".")
    local_names = frozenset(map(str.casefold, local_node_names))
    replicas = [task for name, task in tasks if name.casefold() == service and task.one_off is None]
    matches = [task for task in replicas if task.id.startswith(id)]
    if slot:
        matches = [task for task in matches if (slot == str(task.slot) if task.slot else slot in local_names)]
    return matches or [
        task for _, task in tasks if len(name_or_id) >= ID_PREFIX_LENGTH_MIN and task.id.startswith(name_or_id)
    ]
