"""Tells which detached tasks of a user a command has stopped, and which ones still run.

The tasks are listed before and after the request, so the report is also true if an older leader has stopped none.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from swarm.commands.common import output
from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context
from swarm.plan.access.detached_tasks import get_detaching_user
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.control import ListTasks, TaskView


@contextmanager
def report_stopped_tasks(context: Context, names: Collection[str], *, is_revocation: bool = True) -> Iterator[None]:
    """Name the users' detached tasks that the block has stopped. After a revocation, also name those that continue."""
    before = (_fetch_tasks(context, names) if names else None) or {}
    yield
    after = _fetch_tasks(context, names) if before else {}
    for id, view in before.items():
        if after is None:  # such as when the command has revoked its own credential
            output.note(f"{_describe_task(view)} may have been stopped; check with `swarm svc ps {view.service_name}`")
        elif id not in after:
            output.note(f"stopping {_describe_task(view)}")
        elif is_revocation:
            output.note(f"{_describe_task(view)} keeps running; `swarm task rm {id}` stops it")


def warn_before_rotation(context: Context, name: str) -> None:
    """Before a token is rotated, warn that revoking the old one may stop the user's detached tasks."""
    for view in (_fetch_tasks(context, [name]) or {}).values():
        output.note(f"revoking the token that started {_describe_task(view)} stops it, unless you add --keep-tasks")


def _fetch_tasks(context: Context, names: Collection[str]) -> dict[str, TaskView] | None:
    """Return the users' unfinished detached tasks by ID, or None on an error, which must not prevent a revocation."""
    try:
        views = context.ask_or_raise(ListTasks(all=False), DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError:
        return None
    return {view.task.id: view for view in views if (name := get_detaching_user(view.task)) and name in names}


def _describe_task(view: TaskView) -> str:
    return f"{get_detaching_user(view.task)}'s detached task {view.task.id} of {view.service_name}"
