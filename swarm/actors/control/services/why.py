"""Implements `swarm svc why`: explains why each task runs where it does, or what blocks it and how to fix that. Pure.

The reasons for past decisions are stored with the tasks. For pending tasks, every node is evaluated again, once for all
tasks with the same requirements. The reply therefore describes the cluster's current state, and its cost is
proportional to what it shows.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import TypeAlias

from attrs import evolve

from swarm.actors.control.conditions import assess_or_fall_back, find_condition
from swarm.actors.control.views import build_service_view, build_task_views
from swarm.model.ids import Instant, NodeId, RevisionNumber
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import ReasonCode
from swarm.model.reports.conditions import Condition, Level, SubjectType
from swarm.model.specs import Global, GlobalJob, ReplicatedJob, ServiceSpec
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.volumes.mounts import expand_volume_names, find_csi_mounts, find_local_volumes
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.routes import ROUTE_FAILED
from swarm.plan.conditions.subjects import SERVICE
from swarm.plan.cron.explain import describe_job_runs
from swarm.plan.formatting import format_list
from swarm.plan.nodes.leases import compute_replacement_delay_s, needs_fencing
from swarm.plan.nodes.runtimes import waits_indefinitely
from swarm.plan.progress.waits import describe_startup_step
from swarm.plan.requests.published_ports import describe_unserved_ports
from swarm.plan.scaling_revisions import list_scale_steps
from swarm.plan.scheduler.explain import (
    NodeEvaluation,
    PendingExplanation,
    explain_pending_task,
    explain_spec_placement,
)
from swarm.plan.services.restart import describe_restart_delay
from swarm.plan.usage import UsageTracker, describe_metric_failures
from swarm.plan.volumes.explain import find_volume_loss
from swarm.plan.volumes.recovery_sources import RecoveryKind, find_recovery_source
from swarm.plan.volumes.second_servers import describe_second_server
from swarm.wire.messages.control import ServiceExplanation, SlotExplanation, TaskView

NODE_LINES_MAX = 20
"""The maximum number of output lines about nodes that cannot run a task, chosen to fit on a screen. The nodes that come
closest to qualifying are listed first.
"""

ExplanationCache: TypeAlias = "dict[tuple[RevisionNumber, NodeId], PendingExplanation | None]"


SCALING_DECISIONS_SHOWN_MAX = 5


def explain_service_tasks(
    view: StoreView, service: Service, now: Instant, quarantine_message: str = ""
) -> ServiceExplanation:
    """Explain the placement of a service's live tasks, slot by slot. If the service has no live tasks, explain the
    newest task in each slot instead.

    `quarantine_message` says which planners are skipping the service, and why.
    """
    tasks = view.tasks_of_service(service.id)
    shown_tasks = [task for task in tasks if task.is_live] or _find_newest_per_slot(service, tasks)
    explained: ExplanationCache = {}
    conditions = _list_conditions(view, service, shown_tasks, now)
    return ServiceExplanation(
        build_service_view(view, service),
        tuple(
            _explain_slot(view, task_view.task, task_view, explained, now)
            for task_view in build_task_views(view, shown_tasks)
        ),
        (
            *([quarantine_message] if quarantine_message else []),
            *describe_job_runs(view, service, now),
            *(it.text for it in conditions if it.level != Level.PENDING and it.kind != ROUTE_FAILED),
            *_collect_service_notes(view, service, shown_tasks),
        ),
        conditions=_add_causes(view, service, conditions, now),
    )


def _find_newest_per_slot(service: Service, tasks: Iterable[Task]) -> list[Task]:
    """Return the newest task in each slot. `tasks` must be in order of creation."""
    return list({service.spec.format_task_suffix(task.slot, task.node_id): task for task in tasks}.values())


def _list_conditions(view: StoreView, service: Service, tasks: Iterable[Task], now: Instant) -> list[Condition]:
    """Return the conditions of the service and its volumes."""
    spec = service.spec
    slots = [task.slot for task in tasks] if find_local_volumes(spec) else []
    names = {*find_csi_mounts(spec), *(name for slot in slots for name in expand_volume_names(spec, service.id, slot))}
    keys = [(SubjectType.SERVICE, service.id), *((SubjectType.VOLUME, name) for name in sorted(names))]
    return [it for key in keys for it in assess_or_fall_back(view, key, now)[0].conditions]


def _add_causes(
    view: StoreView, service: Service, conditions: Sequence[Condition], now: Instant
) -> tuple[Condition, ...]:
    """Return the conditions to display, preceded by their causes in other objects.

    Pending conditions and route failures are omitted unless they have a cause. Routes are reported separately.
    """
    shown = [it for it in conditions if it.cause or (it.level != Level.PENDING and it.kind != ROUTE_FAILED)]
    causes = sorted({it.cause for it in shown} - {it.key for it in shown})
    own_command = SERVICE.command.format(quote_for_shell(service.spec.name))
    shown = [evolve(it, steps=tuple([step for step in it.steps if step.command != own_command])) for it in shown]
    return (*filter(None, (find_condition(view, key, now) for key in causes)), *shown)


def _collect_service_notes(view: StoreView, service: Service, shown_tasks: Iterable[Task]) -> Iterator[str]:
    status, mode = service.update_status, service.spec.mode
    if status is not None and status.state is UpdateState.ROLLBACK_STARTED:
        yield status.message
    if status is not None and status.waits_for:
        yield f"the update replaces no task while it is waiting for {status.waits_for}"
    if isinstance(mode, ReplicatedJob) and mode.max_concurrent == 0 and mode.total_completions:
        yield "no tasks will start: --max-concurrent is 0"
    yield from describe_unserved_ports(view, service.spec)
    # Between its runs, a job is not supposed to have tasks.
    if isinstance(mode, Global | GlobalJob) and service.active_iterations:
        yield from _explain_missing_tasks(view, service, {task.node_id for task in shown_tasks})


def _explain_missing_tasks(view: StoreView, service: Service, nodes_with_task: set[NodeId]) -> Iterator[str]:
    """Yield the reasons why some nodes run no task of a global service, starting with the nodes that come closest to
    qualifying.
    """
    verdicts = explain_spec_placement(view, service.spec, service.id).nodes
    nodes_without_task = [verdict for verdict in verdicts if verdict.node_id not in nodes_with_task]
    for verdict in nodes_without_task[:NODE_LINES_MAX]:
        reason = "; ".join(obstacle.text for obstacle in verdict.obstacles) or "a task is about to be scheduled"
        yield f"no task on {verdict.hostname}: {reason}"
    if len(nodes_without_task) > NODE_LINES_MAX:
        yield f"{len(nodes_without_task) - NODE_LINES_MAX} more nodes have no task of this service"


def _describe_unreachable_node(view: StoreView, task: Task) -> str:
    """Return a warning that the task's state may be stale if its node is down or disconnected. Otherwise return an
    empty string.
    """
    node = view.node(task.node_id)
    if node is None or node.status.state not in (NodeState.DOWN, NodeState.DISCONNECTED):
        return ""
    text = f"the task's node is {node.status.state.name.lower()}: the task's current state is unknown"
    spec = view.spec_of(task)
    if spec is None or waits_indefinitely(spec) or not task.is_live:
        return text
    if needs_fencing(task):
        return f"{text}, and the task cannot be replaced until the node returns or is fenced (--at-most-one)"
    if spec.at_most_one:
        delay = f"{compute_replacement_delay_s(task):.0f} s"
        return f"{text}, and its lease prevents a replacement until the node has been unreachable for {delay} (--at-most-one)"
    if task.has_reason(ReasonCode.WAITING):
        return text  # the reason says why the task stays
    return f"{text}, and the task will be replaced if the node does not return and another node can run it (--replace-after)"


def _explain_slot(
    view: StoreView, task: Task, task_view: TaskView, cache: ExplanationCache, now: Instant
) -> SlotExplanation:
    reason = task.reason.text if task.reason is not None else ""
    state = task.status.state
    # Finished task: report how it ended.
    if state.is_terminal:
        ended = task.status.error or task.status.message or "the task has finished"
        return SlotExplanation(task_view, placed=bool(task.node_id), text="; ".join(filter(None, (ended, reason))))
    # Scheduled task: report the stored reason for its placement, and what it is waiting for.
    if state > TaskState.PENDING:
        service = view.service(task.service_id)
        needs = (
            describe_restart_delay(task, now)
            or task.wait_text
            or (f"the task {task.status.describe_unreadiness()}" if task.is_up and task.status.is_unready else "")
            or (describe_startup_step(task, service.spec) if service is not None else "")
        )
        problem = task.status.error or describe_second_server(view, task)
        text = "; ".join(filter(None, (_describe_unreachable_node(view, task), needs, reason, problem)))
        spec = view.spec_of(task)
        is_lost = spec is not None and _is_covered_by_fence(view, spec, task, now)
        return SlotExplanation(task_view, True, text or "no scheduling reason was recorded", is_volume_lost=is_lost)
    # Pending task: evaluate the nodes again, once per revision and assigned node.
    key = (task.revision, task.node_id)
    if key not in cache:
        cache[key] = explain_pending_task(view, task)
    explanation = cache[key]
    if explanation is None:
        return SlotExplanation(task_view, placed=False, text="the task's service is being removed")
    creation_reason = task.reason.made if task.reason is not None else ""
    waits = task.status.error or reason or "the scheduler has not processed the task yet"
    spec, advice = view.spec_of(task), explanation.change
    is_lost = False
    if spec is not None and (loss := find_volume_loss(view, spec, task.service_id, task.slot, now)):
        waits, advice, is_lost = loss.text, loss.advice, _is_covered_by_fence(view, spec, task, now)
    text = "; ".join(filter(None, (creation_reason, waits)))
    return SlotExplanation(task_view, False, text, advice, _group_nodes_by_obstacle(explanation.nodes), is_lost)


def _is_covered_by_fence(view: StoreView, spec: ServiceSpec, task: Task, now: Instant) -> bool:
    """Return True if all of the task's volumes are on nodes that are down, and `swarm node fence --restore` can recover
    each from a copy or a backup.
    """
    volumes = filter(None, map(view.volumes.get_by_name, expand_volume_names(spec, task.service_id, task.slot)))
    homes = [(volume, view.node(id)) for volume in volumes for id in volume.nodes]
    sources = [
        find_recovery_source(view, volume, node.id, now)
        for volume, node in homes
        if node and node.status.state is NodeState.DOWN
    ]
    return 0 < len(sources) == len(homes) and all(
        it.kind in (RecoveryKind.COPY, RecoveryKind.BACKUP) and not it.obstacle for it in sources
    )


def _group_nodes_by_obstacle(evaluations: Iterable[NodeEvaluation]) -> tuple[str, ...]:
    """Return one line for each group of nodes that are ruled out for the same reasons."""
    nodes: dict[str, list[str]] = {}
    for verdict in evaluations:
        text = "; ".join(obstacle.text for obstacle in verdict.obstacles) or "could run the task now"
        nodes.setdefault(text, []).append(verdict.hostname)
    return tuple([f"{format_list(hostnames)}: {text}" for text, hostnames in nodes.items()][:NODE_LINES_MAX])


def add_scaling_notes(
    explanation: ServiceExplanation, view: StoreView, service: Service, usages: UsageTracker, now: float
) -> ServiceExplanation:
    """Add the latest autoscaling decisions and the autoscaler's current assessment to a service explanation, and return
    the result. `now` is the time on the tracker's monotonic clock.
    """
    rules = service.spec.autoscale
    steps = list_scale_steps(view, service.id)[:SCALING_DECISIONS_SHOWN_MAX]
    if rules is None:
        return evolve(explanation, scaled=steps)
    latest_decision = usages.verdicts.get(service.id, "no metrics have been collected yet")
    note = f"the service autoscales between {rules.replicas_min} and {rules.replicas_max} replicas: {latest_decision}"
    failures = describe_metric_failures(view, service.id, usages, now)
    return evolve(explanation, notes=(*explanation.notes, note, *failures), scaled=steps)
