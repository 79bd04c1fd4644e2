"""How far a service is from its declared state, and what it waits for. Pure, from one view.

"Converged" is strict, since people act on it: exactly the wanted tasks run and match the current spec, no surplus task
is live, none still has to stop, and no update is in progress. "Failed" is final: only a new decision of the user can
change it. Tasks on unreachable nodes are never waited for.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Generator
from itertools import chain
from typing import TypeAlias

from swarm.model.ids import Ids, Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Service, Task
from swarm.model.specs import Global, GlobalJob, Replicated, ReplicatedJob, ServiceSpec
from swarm.model.states import HALTED, UNDER_WAY, NodeState, UpdateState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.plan.formatting import plural
from swarm.plan.progress.reports import ServiceProgress
from swarm.plan.progress.serving import Count, count_slots
from swarm.plan.progress.stall_detection import hopeless_text, never_ran
from swarm.plan.progress.waits import note_waits, slot_name
from swarm.plan.services.context import PlanDraft, ServiceContext
from swarm.plan.services.restart import end_text
from swarm.plan.services.revise import can_return
from swarm.plan.slices import Slices
from swarm.plan.start_order.waits import Conditions

SLICE = 500
"""Slots or tasks examined in one slice: 1 to 4 ms."""
LISTED = 5_000
"""Slots listed in one slice: 2 to 4 ms."""
SERVICES_PER_SLICE = 50
"""The number of dependencies examined before yielding to the event loop."""
BLOCKED_MAX = 5
"""Most distinct reasons that are reported; more would not fit on a screen."""
_MODES = {
    Replicated: "replicated",
    Global: "global",
    ReplicatedJob: "replicated-job",
    GlobalJob: "global-job",
}


Known: TypeAlias = dict[ServiceId, bool]
"""Whether services make progress, as far as one report has found out. Those that are being examined do not: they wait for each
other."""


class _NoIds(Ids):
    """Makes sure that a progress report creates no objects."""

    def new(self) -> str:
        raise AssertionError("looking at progress makes no objects")


def progress_in_slices(view: StoreView, service_id: ServiceId, now: Instant) -> Slices[ServiceProgress]:
    """The service's progress, a few milliseconds at a time. A removed service is reported until its last record is deleted.

    If the service changes while its tasks are listed, it counts as neither converged nor failed yet.
    """
    # A waiting service needs the progress of its dependencies. Users choose the depth of that chain, so it has its own stack.
    known: Known = {}
    stack = [_examine(view, service_id, now, known)]
    while True:
        try:
            dependency = next(stack[-1])
        except StopIteration as end:
            facts: ServiceProgress = end.value
            stack.pop()
            if not stack:
                return facts
            known[facts.service_id] = not (facts.converged or facts.failed or facts.hopeless)
            continue
        if dependency is not None:
            stack.append(_examine(view, dependency, now, known))
        if dependency is None or len(known) % SERVICES_PER_SLICE == 0:
            yield


def _examine(
    view: StoreView, service_id: ServiceId, now: Instant, known: Known
) -> Generator[ServiceId | None, None, ServiceProgress]:
    """Return one service's progress. Yield None to end a slice, or a service that the caller must add to `known`."""
    known[service_id] = False
    service, changes = view.service(service_id), view.changes_of_service(service_id)
    if service is None:
        return _removal(view, service_id, tuple(view.tasks_of_service(service_id)))
    if service.spec.schedule is not None:
        text = "its schedule is paused" if service.spec.schedule.is_paused else "runs by its schedule"
        return ServiceProgress(service_id, _MODES[type(service.spec.mode)], 0, 0, True, text=text)
    tasks = yield from tasks_in_slices(view, service_id)
    is_steady = view.changes_of_service(service_id) == changes
    ctx = ServiceContext(PlanDraft(view, now, _NoIds()), service)
    count = Count()
    for examined, _ in enumerate(chain(count_slots(ctx, tasks, count), note_waits(ctx, count)), 1):
        if examined % SLICE == 0:
            yield None
    if count.prospects.waiting and (yield from _may_come(view, service.spec, now, known)):
        count.prospects.coming += 1
    verdict = _verdict(service, count) if is_steady else ""
    is_complete = count.served == count.desired and not count.surplus and not count.stopping
    hopeless = [] if count.stopping else count.prospects.hopeless(_updating(service))
    if hopeless and hopeless[0].status.state.is_terminal:
        count.failure = hopeless[0]
    return ServiceProgress(
        service_id,
        _MODES[type(service.spec.mode)],
        count.desired,
        count.served,
        converged=is_steady and is_complete and not _updating(service) and not verdict,
        failed=bool(verdict),
        text=verdict or _sentence(service, ctx.is_job, count),
        blocked=tuple(count.waits)[:BLOCKED_MAX],
        last_error=end_text(count.failure) if count.failure else "",
        stopping=count.stopping,
        failed_task=count.failure.id if count.failure else TaskId(""),
        can_return=can_return(view, service),
        hopeless=hopeless_text(slot_name(ctx, hopeless[0]), hopeless[0], len(hopeless)) if hopeless else "",
        is_refused=bool(hopeless) and all(map(never_ran, hopeless)),
        began_at=count.began_max,
    )


def _may_come(view: StoreView, spec: ServiceSpec, now: Instant, known: Known) -> Generator[ServiceId, None, bool]:
    """Whether all that the service comes after is there or makes progress. A service that is as it is wanted makes none."""
    for needed in Conditions(view, now).unmet(spec):
        other = view.service_named(needed.service)
        if other is None:
            return False
        if other.id not in known:
            yield other.id
        if not known[other.id]:
            return False
    return True


def tasks_in_slices(view: StoreView, service_id: ServiceId) -> Slices[list[Task]]:
    """The service's tasks, ordered by slot, then creation."""
    slots = view.slots_of_service(service_id)
    tasks: list[Task] = []
    for examined, number in enumerate(tuple(slots), 1):
        tasks += slots.get(number, ())
        if examined % LISTED == 0:
            yield
    return tasks


def _removal(view: StoreView, service_id: ServiceId, tasks: Collection[Task]) -> ServiceProgress:
    left = [task for task in tasks if not task.status.state.is_terminal]
    text = f"{plural(len(left), 'task')} stopping" if left else "all tasks have stopped"
    counts = sorted(Counter(task.node_id for task in left).items())
    waits = tuple(f"{count} on {absence}" for id, count in counts if (absence := _describe_absence(view, id)))
    if not tasks:
        return ServiceProgress(service_id, "", 0, 0, converged=True, removed=True, text="removed")
    return ServiceProgress(service_id, "", 0, 0, False, text=text, blocked=waits[:BLOCKED_MAX], stopping=len(left))


def _describe_absence(view: StoreView, id: NodeId) -> str:
    """Return why a node cannot confirm that its tasks have stopped, or an empty string."""
    node, name = view.node(id), node_name(view, id)
    if node is not None and node.status.state is NodeState.DOWN:
        return f"{name}, which is down; if it is off, run `swarm node fence {name}`"
    is_silent = node is not None and node.status.state in (NodeState.DISCONNECTED, NodeState.UNKNOWN)
    return f"{name}, which does not answer" if is_silent else ""


# --- words ---------------------------------------------------------------------------------------------------------
def _updating(service: Service) -> bool:
    return service.update_status is not None and service.update_status.state in UNDER_WAY


def _verdict(service: Service, count: Count) -> str:
    """Why the service has failed permanently. Empty if it has not, or while slots are undecided.

    An automatic rollback keeps no previous revision, which distinguishes it from one that a user requested.
    """
    status = service.update_status
    if status is not None and status.state in HALTED:
        # Tasks that the update has yet to replace also run, but are not counted.
        done = "rolled back" if status.state is UpdateState.ROLLBACK_PAUSED else "updated"
        return f"{count.served} of {count.desired} {done}; {status.message}"
    if status is not None and status.state is UpdateState.ROLLBACK_COMPLETED and service.previous is None:
        return "the update failed and was rolled back"
    if count.lost and count.served + count.lost >= count.desired and not _updating(service):
        return f"{count.lost} of {count.desired} tasks ended and are not restarted"
    return ""


def _sentence(service: Service, job: bool, count: Count) -> str:
    status = service.update_status
    done, others = "completed" if job else "running", []
    if status is not None and status.state in UNDER_WAY:
        # Tasks that the update has yet to replace also run, but are not counted.
        done = "rolled back" if status.state is UpdateState.ROLLBACK_STARTED else "updated"
        if count.served == count.desired and not count.stopping:
            others.append("watching the new tasks")
    if count.surplus:
        others.append(f"{count.surplus} extra")
    if count.stopping:
        others.append(f"{count.stopping} stopping")
    if not count.desired:
        return ", ".join(others) or _none_wanted(service)
    return f"{count.served} of {count.desired} {done}" + (f" ({', '.join(others)})" if others else "")


def _none_wanted(service: Service) -> str:
    """The text for a service that wants no task and has none left."""
    return "stopped, none running" if isinstance(service.spec.mode, Replicated) else "no node matches"
