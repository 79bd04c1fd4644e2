"""Checks that exit code 0 ends only a one-shot service, and that a completed task is not run again."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

from swarm.model.events import Event
from swarm.model.objects import Task
from swarm.model.one_shot import can_complete_early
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
    if task.has_completed and (not spec.may_complete or task.follows_stable_task or spec.routes):
        yield f"task {task.id} of the server {spec.name} exited with code 0 and was not restarted"
    if event.before is not None or not can_complete_early(spec):
        return
    in_slot = store.slots_of_service(task.service_id).get(task.slot, ())
    earlier = [it for it in takewhile(lambda it: it.id != task.id, in_slot) if task.slot or it.node_id == task.node_id]
    last = earlier[-1] if earlier else None
    if last is None or last.revision != task.revision or last.desired is TaskState.REMOVE:
        return
    if last.has_completed:
        yield f"task {task.id} runs {spec.name} again, although task {last.id} has completed"
    # Only a stable service is restarted after exit code 0.
    is_rerun = last.status.state is TaskState.COMPLETE and last.has_reason(ReasonCode.RESTARTED)
    if (is_rerun or last.follows_stable_task) and not task.follows_stable_task:
        yield f"task {task.id} has forgotten that {spec.name} was stable"
