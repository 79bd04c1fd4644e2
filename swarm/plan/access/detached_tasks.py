"""Decides which detached one-off tasks must stop because their author may no longer run them. Pure.

Any other command of a user ends when the managers close that user's links. A detached task has no link.

A task stops if its author is removed or could no longer start it, or if somebody revokes the credential that started
it. An expiry, a root rotation and a restore of the cluster end credentials too, but express no distrust, so they must
not interrupt a migration. The store does not tell those from a revocation afterward. The request that revokes
therefore stops the tasks in its own transaction. The `one-off` planner also checks the permissions, which can change
with the owners of stacks, or under an older leader.

A stopped task keeps its record and its logs.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from swarm.ca.identity import TOKEN_CREDENTIAL_PREFIX
from swarm.model.changes import Advance, Transaction
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, owns_name
from swarm.plan.access.revisions import find_root_access
from swarm.plan.ownership import resolve_user


def get_detaching_user(task: Task) -> str:
    """Return the name of the user who started a detached task that has neither ended nor been asked to stop. Return an
    empty string for any other task, including one that an operator started on a node.
    """
    if task.one_off is None or not task.one_off.is_detached or not task.is_live or task.status.state.is_terminal:
        return ""
    return task.one_off.by.removeprefix(USER_PREFIX) if task.one_off.by.startswith(USER_PREFIX) else ""


def stop_if_forbidden(view: StoreView, task: Task) -> Advance | None:
    """Return the change that stops a detached task which its author could not start anymore, or None."""
    if not (name := get_detaching_user(task)) or view.cluster is None:
        return None
    user = next((user for user in view.cluster.people if user.name == name), None)
    reason = _explain_lost_permission(view, user, task)
    return _stop_task(task, reason) if reason else None


def stop_tasks_of_removed_user(view: StoreView, name: str) -> Transaction:
    """Return the changes that stop all detached tasks of a user who is being removed."""
    return _stop_tasks(view, name, lambda task: _explain_lost_permission(view, None, task))


def stop_tasks_of_changed_user(view: StoreView, user: User, *, is_revoked: bool) -> Transaction:
    """Return the changes that stop the detached tasks that a user may not run with their new permissions. If all of
    the user's credentials are revoked, all tasks stop.
    """
    revoked = f"the logins of {user.name} were revoked" if is_revoked else ""
    return _stop_tasks(view, user.name, lambda task: revoked or _explain_lost_permission(view, user, task))


def stop_tasks_of_tokens(view: StoreView, name: str, token_ids: Collection[str]) -> Transaction:
    """Return the changes that stop the detached tasks that a user has started with these access tokens."""
    credentials = {TOKEN_CREDENTIAL_PREFIX + id for id in token_ids}

    def explain(task: Task) -> str:
        is_revoked = task.one_off is not None and task.one_off.credential in credentials
        return f"the access token of {name} was revoked" if is_revoked else ""

    return _stop_tasks(view, name, explain)


def _explain_lost_permission(view: StoreView, user: User | None, task: Task) -> str:
    """Return why `user` may no longer run the task, or "" if they still may. `user` is None if the user was removed."""
    if user is None:
        return f"user {get_detaching_user(task)} was removed"
    if user.access is UserRole.ADMIN or (spec := view.spec_of(task)) is None:
        return ""
    user = resolve_user(view, user)
    if user.access is not UserRole.DEPLOYER or not owns_name(user, spec.name):
        return f"{user.name} may no longer run commands in {spec.name}"
    return f"{user.name} no longer has host privileges" if find_root_access(view, user, spec) else ""


def _stop_tasks(view: StoreView, name: str, explain: Callable[[Task], str]) -> Transaction:
    """Return the changes that stop each of the user's detached tasks for which `explain` returns a reason."""
    tasks = (task for id in sorted(view.list_services_with_one_off_tasks()) for task in view.one_off_tasks_of(id))
    return tuple(
        [_stop_task(task, reason) for task in tasks if get_detaching_user(task) == name and (reason := explain(task))]
    )


def _stop_task(task: Task, reason: str) -> Advance:
    return Advance(task.id, TaskState.SHUTDOWN, reason=TaskReason(ReasonCode.NOT_RESTARTED, reason))
