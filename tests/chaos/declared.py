"""Checks that an update has been applied: the running tasks match their service's spec, not just its replica count."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.model.objects import Revision, Service, Task
from swarm.model.states import ACTIVE_UPDATE_STATES, PAUSED_UPDATE_STATES, TaskState


def describe_pending_update(service: Service, tasks: Iterable[Task], revisions: Iterable[Revision]) -> str:
    """Return why a service's tasks do not all match its newest spec, or an empty string if they do.

    A halted update means that tasks stay as they are, and after a rollback the earlier spec is the newest. Scaling down
    also creates a revision, which leaves equivalent tasks of an older one running, so specs are compared instead of
    revision numbers.
    """
    state = service.update_status.state if service.update_status is not None else None
    if state in PAUSED_UPDATE_STATES:
        return ""
    if state in ACTIVE_UPDATE_STATES:
        return f"{service.spec.name}'s update is under way"
    specs = {revision.number: revision.spec.task for revision in revisions}
    running = [task for task in tasks if task.is_live and task.status.state is TaskState.RUNNING]
    old = [task.id for task in running if specs.get(task.revision) != service.spec.task]
    return f"{old} of {service.spec.name} are not of its newest spec" if old else ""
