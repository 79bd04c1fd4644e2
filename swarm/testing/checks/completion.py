"""Checks that exit code 0 ends only a one-shot service, and that a completed task is not run again."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.events import Event
from swarm.model.objects import Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.states import RestartCondition, TaskState
from swarm.model.store.store import Store


def check_completion(store: Store, event: Event) -> Iterator[str]:
    """Yield the violations of this event. `store` already includes it."""
    task = event.after
    if not isinstance(task, Task) or task.job_iteration is not None or task.one_off is not None:
        return
    spec = store.spec_of(task)
    if spec is None or spec.task.restart.condition is not RestartCondition.ANY or spec.task.restart.max_attempts:
        return
    if task.has_completed and (not spec.may_complete or task.follows_stable_task or spec.routes or spec.ports):
        yield f"task {task.id} of the server {spec.name} exited with code 0 and was not restarted"
    if event.before is not None or not spec.may_complete:
        return
    earlier = [
        other
        for other in store.slots_of_service(task.service_id).get(task.slot, ())
        if other.id != task.id
        and other.desired is not TaskState.REMOVE
        and (task.slot or other.node_id == task.node_id)
    ]
    for last in earlier[-1:]:
        if last.revision == task.revision and last.has_completed:
            yield f"task {task.id} runs {spec.name} again, although task {last.id} has completed"
        is_replacement = last.revision == task.revision and not last.has_reason(ReasonCode.NOT_RESTARTED)
        if is_replacement and last.follows_stable_task and not task.follows_stable_task:
            yield f"task {task.id} has forgotten that {spec.name} was stable"
