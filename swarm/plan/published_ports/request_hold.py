"""Decides for how long the proxies hold a service's new requests once it has no task to serve them. Pure.

To *hold* a request is to let it wait for a task instead of answering with status 503. Only the leader knows whether a
task is on its way, so it sends this period with the service's mesh entry. The reason for the gap does not matter: a
crash, a stop-first update and a lost node are treated alike. Each node counts the period from when it lost the last
task or the period changed, so a hold also ends without a leader.
"""

from __future__ import annotations

from swarm.model.objects import Service, Task
from swarm.model.specs import Replicated
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.progress.stall_detection import CRASH_LOOP_EXITS, is_unschedulable
from swarm.plan.published_ports.entries import NO_BACKEND_GRACE_S

REPLACEMENT_HOLD_S = 60.0
"""Seconds for which new requests are held while a task is on its way. There is a limit because the task may never
become ready, as when a dependency is down.
"""
EXAMINED_TASKS_MAX = 200
"""A service with more tasks than this is assumed to have one on its way. This bounds the cost of the search, which is
repeated whenever a task changes.
"""


def compute_request_hold_s(view: StoreView, service: Service) -> float:
    """Return the number of seconds without a serving task after which the service's requests get status 503 at once."""
    if service.spec.mode == Replicated(0):
        return 0.0
    tasks = view.tasks_of_service(service.id)
    if len(tasks) > EXAMINED_TASKS_MAX or any(_is_expected_to_serve(view, task) for task in tasks):
        return REPLACEMENT_HOLD_S
    live = [task for task in tasks if task.is_live]
    if live and all(_is_crash_looping(view, task) for task in live):
        return 0.0
    # Between two steps of a replacement, a slot may briefly have no task, or a task that cannot be scheduled until its
    # predecessor has stopped.
    return NO_BACKEND_GRACE_S


def _is_expected_to_serve(view: StoreView, task: Task) -> bool:
    """Return True if the task is serving, is starting, or has just ended and is about to be replaced."""
    if not task.is_live or task.is_unreachable or is_unschedulable(task) or _is_crash_looping(view, task):
        return False
    node = view.node(task.node_id)
    return node is None or node.status.state is not NodeState.DOWN


def _is_crash_looping(view: StoreView, task: Task) -> bool:
    # Test `start_after` too, because a task that was only moved inherits the restart count, but has no restart delay.
    if task.restarts < CRASH_LOOP_EXITS or not task.start_after or task.status.was_ready:
        return False
    # With `max_attempts`, the restart count is never reset, so the failures may have been months apart.
    spec = view.spec_of(task)
    return spec is not None and not spec.task.restart.max_attempts
