"""Answers `svc why`: for each task, why it runs where it does, or what prevents it and what would help. Pure.

Reasons for past decisions are stored with the tasks. For waiting tasks, every node is checked again, once for all tasks
with the same needs. So the answer describes the cluster as it is now, and costs no more than what it shows.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeAlias

from attrs import evolve

from swarm.actors.control.views import service_view, task_views
from swarm.model.ids import Instant, NodeId, RevisionNumber
from swarm.model.objects import Service, Task
from swarm.model.specs import Global, GlobalJob, ReplicatedJob
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.plan.formatting import listed
from swarm.plan.progress.waits import step_under_way
from swarm.plan.requests.published_ports import unserved
from swarm.plan.scaling_revisions import steps_of
from swarm.plan.scheduler.explain import Explanation, NodeVerdict, explain, explain_spec
from swarm.plan.services.restart import due_text
from swarm.plan.usage import Usages
from swarm.plan.volumes.explain import loss_of
from swarm.wire.messages.control import ServiceWhy, SlotWhy, TaskView

NODES_SHOWN = 20
"""Lines of obstacles that are shown, those of the nodes that come closest to fitting first. More would not fit on a screen."""
_NOTED_STATES = (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_STARTED)

Explained: TypeAlias = "dict[tuple[RevisionNumber, NodeId], Explanation | None]"


STEPS_SHOWN = 5


def service_why(view: StoreView, service: Service, now: Instant, set_aside: str = "") -> ServiceWhy:
    """The live tasks of a service by slot. If it has none, the newest task of each slot.

    `set_aside` says which planners skip the service, and why.
    """
    tasks = view.tasks_of_service(service.id)
    shown = [task for task in tasks if task.is_live] or _newest_by_slot(service, tasks)
    explained: Explained = {}
    return ServiceWhy(
        service_view(view, service),
        tuple(_slot_why(view, one.task, one, explained, now) for one in task_views(view, shown)),
        (*([set_aside] if set_aside else []), *_notes(view, service, shown)),
    )


def _newest_by_slot(service: Service, tasks: Iterable[Task]) -> list[Task]:
    """The newest task of each slot. `tasks` are in order of creation."""
    return list({service.spec.part(task.slot, task.node_id): task for task in tasks}.values())


def _notes(view: StoreView, service: Service, shown: Iterable[Task]) -> Iterator[str]:
    status, mode = service.update_status, service.spec.mode
    if status is not None and status.state in _NOTED_STATES:
        yield status.message
    if isinstance(mode, ReplicatedJob) and mode.max_concurrent == 0 and mode.total_completions:
        yield "nothing starts: --max-concurrent is 0"
    yield from unserved(view, service.spec)
    if isinstance(mode, Global | GlobalJob):
        yield from _absences(view, service, {task.node_id for task in shown})


def _absences(view: StoreView, service: Service, present: set[NodeId]) -> Iterator[str]:
    """Why nodes have no task of a service that wants one on each. Nodes that come closest to fitting come first."""
    verdicts = explain_spec(view, service.spec, service.id).nodes
    absent = [verdict for verdict in verdicts if verdict.node_id not in present]
    for verdict in absent[:NODES_SHOWN]:
        why = "; ".join(obstacle.text for obstacle in verdict.obstacles) or "it gets one now"
        yield f"none on {verdict.hostname}: {why}"
    if len(absent) > NODES_SHOWN:
        yield f"none on {len(absent) - NODES_SHOWN} more nodes"


def _out_of_sight(view: StoreView, task: Task) -> str:
    """A note if the task's node is not heard from, so that its state may be out of date. Otherwise empty."""
    node = view.node(task.node_id)
    if node is None or node.status.state not in (NodeState.DOWN, NodeState.DISCONNECTED):
        return ""
    spec = view.spec_of(task)
    replaced = (
        ""
        if spec is None or isinstance(spec.mode, Global | GlobalJob)
        else ", and it is replaced if that lasts (--replace-after)"
    )
    return f"its node is {node.status.state.name.lower()}: the task's present state is unknown{replaced}"


def _slot_why(view: StoreView, task: Task, shown: TaskView, explained: Explained, now: Instant) -> SlotWhy:
    reason = task.reason.text if task.reason is not None else ""
    state = task.status.state
    if state.is_terminal:
        ended = task.status.error or task.status.message or "it has ended"
        return SlotWhy(shown, placed=bool(task.node_id), text="; ".join(filter(None, (ended, reason))))
    if state > TaskState.PENDING:
        service = view.service(task.service_id)
        needs = (
            due_text(task, now) or task.wait_text or (step_under_way(task, service.spec) if service is not None else "")
        )
        text = "; ".join(filter(None, (_out_of_sight(view, task), needs, reason, task.status.error)))
        return SlotWhy(shown, placed=True, text=text or "it was placed before reasons were kept")
    key = (task.revision, task.node_id)
    if key not in explained:
        explained[key] = explain(view, task)
    explanation = explained[key]
    if explanation is None:
        return SlotWhy(shown, placed=False, text="its service is being removed")
    made = task.reason.made if task.reason is not None else ""
    waits = task.status.error or reason or "the scheduler has not looked at it yet"
    spec, advice = view.spec_of(task), explanation.change
    if spec is not None and (loss := loss_of(view, spec, task.service_id, task.slot, now)):
        waits, advice = loss.text, loss.advice
    text = "; ".join(filter(None, (made, waits)))
    return SlotWhy(shown, placed=False, text=text, advice=advice, nodes=_by_obstacle(explanation.nodes))


def _by_obstacle(verdicts: Iterable[NodeVerdict]) -> tuple[str, ...]:
    """A line for all nodes that the same things rule out."""
    nodes: dict[str, list[str]] = {}
    for verdict in verdicts:
        text = "; ".join(obstacle.text for obstacle in verdict.obstacles) or "would take it now"
        nodes.setdefault(text, []).append(verdict.hostname)
    return tuple([f"{listed(hostnames)}: {text}" for text, hostnames in nodes.items()][:NODES_SHOWN])


def with_scaling(why: ServiceWhy, view: StoreView, service: Service, usages: Usages) -> ServiceWhy:
    """The answer with the last decisions, and what the managers think of the load now."""
    rules = service.spec.autoscale
    steps = steps_of(view, service.id)[:STEPS_SHOWN]
    if rules is None:
        return evolve(why, scaled=steps)
    now = usages.verdicts.get(service.id, "its tasks are not measured yet")
    note = f"scales between {rules.replicas_min} and {rules.replicas_max}: {now}"
    return evolve(why, notes=(*why.notes, note), scaled=steps)
