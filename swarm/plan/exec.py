"""Decides in which task a user's program runs, and how the program is shown to others. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterable

from swarm.model.audit import mask_argument, mask_credentials
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.states import TaskState
from swarm.plan.formatting import cut

PREFIX_MIN = 2
"""Fewer characters are treated as a mistake, not as the beginning of an id."""
TEXT_MAX = 200
"""Characters of a command that its event keeps."""
_SHELLS = frozenset({"sh", "ash", "bash", "dash", "ksh", "zsh"})


def runs(task: Task) -> bool:
    """Whether programs can run in the task now."""
    return task.status.state is TaskState.RUNNING


def task_to_enter(tasks: Iterable[Task], here: NodeId) -> Task | None:
    """Of these tasks, the one in which a program runs; None if none of them runs.

    One that is to stay comes first, then one on the node `here`, which costs no way through the network, then the lowest slot. So
    a second command meets the same task as the first.
    """
    return min(
        filter(runs, tasks),
        key=lambda task: (not task.is_live, task.node_id != here, task.slot, -task.created_at, task.id),
        default=None,
    )


def named_here(known: Iterable[tuple[str, Task]], who: str, here: Collection[str]) -> list[Task]:
    """The tasks of this node that `who` means, as managers read it: a service, a slot as in `web.2`, a task as in `web.2.ID`,
    or the beginning of a task's id.

    `known` has each task with its service's name. The names of the node, `here`, stand for its task of a global service.
    """
    tasks = tuple(known)
    service, _, rest = who.casefold().partition(".")
    slot, _, id = rest.partition(".")
    own = frozenset(map(str.casefold, here))
    found = [task for name, task in tasks if name.casefold() == service and task.id.startswith(id)]
    if slot:
        found = [task for task in found if (slot == str(task.slot) if task.slot else slot in own)]
    return found or [task for _, task in tasks if len(who) >= PREFIX_MIN and task.id.startswith(who)]


def command_text(command: Iterable[str]) -> str:
    """Return a command in one line, quoted for a shell, with credentials masked.

    Masking comes first: joining loses the end of an argument, and cutting may remove the `@` after a URL's login.
    """
    text, is_shell, is_script = "", False, False
    for argument in command:
        # In `sh -c 'PASSWORD=x psql'`, the rest of the argument is a command and must stay visible.
        text += " " + shlex.quote(mask_credentials(argument) if is_script else mask_argument(argument))
        if argument.startswith("-"):  # a shell's -c may be combined with other options, or followed by them
            has_c = "c" in argument and not argument.startswith("--")
            is_script = (is_script or has_c) if is_shell else argument == "-c"
        else:
            is_shell, is_script = is_shell or argument.rpartition("/")[2] in _SHELLS, False
        if len(text) > TEXT_MAX + 1:
            break
    return cut(text[1:], TEXT_MAX)
