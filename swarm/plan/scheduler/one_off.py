"""Places one-off tasks. Pure.

A one-off task passes the same filters as its service's replicas, with three differences:

1. It goes where its slot's data is, and never creates a second, empty instance of a volume.
2. Its node must run a version that knows its kind of one-off task. An older node would start a replica instead, or
   stop a detached task.
3. With `--at-most-one`, it waits until no other task of the service is on a node (see `plan/scheduler/one_off_exclusion.py`).

There are few one-off tasks and a user is waiting for each, so a blocked task is simply retried on a timer.
"""

from __future__ import annotations

from functools import reduce

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import Global, GlobalJob, ServiceSpec
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.scheduler import report
from swarm.plan.scheduler.by_volume import (
    VolumeClaims,
    describe_affinity_failure,
    intersect_affinities,
    record_volume_claims,
)
from swarm.plan.scheduler.filters import format_no_node_error
from swarm.plan.scheduler.groups import prepare_placer
from swarm.plan.scheduler.one_off_exclusion import describe_one_off_wait
from swarm.plan.scheduler.pools import GroupNodeCounts
from swarm.plan.scheduler.requirements import PlacementDemand
from swarm.plan.scheduler.sidecars import compute_sidecar_affinity
from swarm.plan.scheduler.turn import SchedulerRun
from swarm.plan.volumes.copied_paths import describe_copy_wait
from swarm.plan.volumes.csi.node_affinity import compute_csi_affinity
from swarm.plan.volumes.placement import (
    VolumeAffinity,
    compute_volume_affinity,
    find_usable_primaries,
    has_task_ever_run,
    list_slot_volumes,
)
from swarm.plan.volumes.ties import TieFinder, TieStrength, describe_departed_tie

RETRY_INTERVAL_S = 1.0
"""Seconds between attempts to place a one-off task that fits on no node."""


def place_one_off_task(scheduler_run: SchedulerRun, task: Task) -> bool:
    """Assign a one-off task to a node, or record why it must wait and schedule another attempt.

    Return False if the plan's work budget ran out before the nodes were filtered.
    """
    view, memory = scheduler_run.view, scheduler_run.memory
    service, spec = view.service(task.service_id), view.spec_of(task)
    memory.polled.discard(task.id)
    if service is None or spec is None:
        return True
    assert task.one_off is not None, "the task must be a one-off task"
    demand = PlacementDemand(memory.get_versioned_requirements(spec, view, task.one_off.feature))
    affinity = _compute_affinity(view, service, spec, task, scheduler_run.claims)
    placer = prepare_placer(scheduler_run, demand, affinity, GroupNodeCounts(service.id))
    if placer is None:
        return False
    if choices := placer.claim_nodes(1):
        capacity, replicas, active, claimed = choices[0]
        reason = report.PlacementReasons(placer.pool).get_reason(capacity, replicas, active)
        scheduler_run.assign(task, capacity.node.id, scheduler_run.assigned, claimed, reason)
        record_volume_claims(view, scheduler_run.claims, service, spec, task, capacity.node.id)
    else:
        error = (
            format_no_node_error(report.summarize_blocked_nodes(placer))
            if affinity is None
            else describe_affinity_failure(view, affinity, placer.demand, memory.fleet, service)
        )
        scheduler_run.explain(task, error, TaskReason(ReasonCode.NO_NODE, error))
        memory.polled.add(task.id)
        scheduler_run.wake[task.id] = Instant(scheduler_run.now + RETRY_INTERVAL_S)
    placer.close()
    return True


def _compute_affinity(
    view: StoreView, service: Service, spec: ServiceSpec, task: Task, claims: VolumeClaims
) -> VolumeAffinity | None:
    """Return the nodes on which the one-off task may run, or None if any node will do."""
    if text := describe_one_off_wait(view, task):
        return VolumeAffinity(frozenset(), text)
    affinities = [
        _compute_data_affinity(view, service, spec, task, claims),
        compute_csi_affinity(view, spec, task, claims),
    ]
    if task.node_id:
        text = f"the task must run on {format_node_name(view, task.node_id)}"
        affinities.append(VolumeAffinity(frozenset({task.node_id}), text))
    else:
        affinities.append(compute_sidecar_affinity(view, spec, task.slot))
    affinity = reduce(intersect_affinities, affinities)
    return affinity and evolve(affinity, allows_drained=False)


def _compute_data_affinity(
    view: StoreView, service: Service, spec: ServiceSpec, task: Task, claims: VolumeClaims
) -> VolumeAffinity | None:
    """Return the nodes that have the data of the task's slot: its local volumes, and the directories that it binds."""
    if isinstance(spec.mode, Global | GlobalJob) or task.is_verification:
        return None
    if text := describe_copy_wait(view, service, spec):
        return VolumeAffinity(frozenset(), text)
    # The one-off spec has one replica, so no node qualifies only because the service may add a volume instance there.
    affinity = compute_volume_affinity(view, evolve(service, spec=spec), spec, task.slot, claims)
    for mount in list_slot_volumes(spec, service.id, task.slot):
        volume = view.volumes.get_by_name(mount.name)
        if affinity is not None and volume is not None and len(affinity.nodes) > 1 and volume.homes:
            # A replica may be about to create an empty instance on one of these nodes.
            primaries = {primary.node_id for primary in find_usable_primaries(view, volume)}
            affinity = evolve(affinity, nodes=affinity.nodes & primaries)
    writers = [other for other in view.slots_of_service(service.id).get(task.slot, ()) if has_task_ever_run(other)]
    if affinity is not None:  # of several instances of a volume, take the one that the slot has used
        used = affinity.nodes & {writer.node_id for writer in writers[-1:]}
        return evolve(affinity, nodes=used or affinity.nodes)
    finder = TieFinder(view, spec, service.id)
    required = [tie for tie in finder.list_ties(task.slot) if tie.strength is TieStrength.REQUIRED]
    for tie in (*required, *finder.list_own_ties(task.slot)):
        if not tie.state.is_anonymous:  # a one-off task inherits no anonymous volume
            if text := describe_departed_tie(view, tie, spec.name):
                return VolumeAffinity(frozenset(), text)
            return VolumeAffinity(frozenset({tie.node_id}), f"{tie.state} is on {format_node_name(view, tie.node_id)}")
    return None
