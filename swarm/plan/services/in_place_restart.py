"""Decides whether a node that can reach no leader restarts a task that has ended. Pure.

The task keeps its ID and stays RUNNING for the managers, so to them it is a task that has kept running. The node
therefore restarts only what could have kept running. The restart policy is applied by `plan/services/restart.py`, as on
the leader.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from swarm.model.in_place_restarts import InPlaceRestarts
from swarm.model.objects import Task
from swarm.model.one_shot import can_complete_early
from swarm.model.specs import GlobalJob, ReplicatedJob, ServiceSpec
from swarm.model.states import TaskState
from swarm.model.volumes.markers import DirectoryRole, VolumeDirectory
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.services.restart import (
    NODE_LOSS_STATES,
    compute_restart_count,
    compute_restart_delay_s,
    evaluate_task_end,
    has_run_as_server,
    resolve_restart_policy,
)

FAILURE_TIMES_MAX = 1000
"""The maximum number of failure times in a status, which then takes 9 KB. Older failures do not count toward a window."""
FAILURE_TIMES_MIN = 5
"""The number of failure times that a status keeps under any policy, for the condition `tasks-failing`."""
_USABLE_ROLES = (DirectoryRole.PRIMARY, DirectoryRole.UNMARKED, DirectoryRole.OPAQUE)


def may_restart_in_place(task: Task, spec: ServiceSpec) -> bool:
    """Return True unless only a leader may run the task again, whatever its restart policy."""
    return (
        task.desired is TaskState.RUNNING
        and task.one_off is None
        and not isinstance(spec.mode, ReplicatedJob | GlobalJob)  # a job's retries and time limit are the leader's
        and (not spec.at_most_one or (task.lease is not None and task.lease.is_unlimited))
        and not find_csi_mounts(spec)  # only the leader knows whether the volume is still attached here
    )


def plan_in_place_restart(ended_task: Task, spec: ServiceSpec, earlier_tasks: Iterable[Task]) -> InPlaceRestarts | None:
    """Return the task's record after one more restart, with the delay before it, or None if it must stay down.

    `ended_task` has the terminal status that the node has not reported. `earlier_tasks` are the slot's other tasks on
    this node.
    """
    policy, status = resolve_restart_policy(ended_task, spec), ended_task.status
    if not may_restart_in_place(ended_task, spec):
        return None
    if not evaluate_task_end(ended_task, policy, (ended_task, *earlier_tasks), ended_task.revision).restart:
        return None
    before = status.in_place_restarts or InPlaceRestarts(0, ended_task.restarts)
    is_stable = can_complete_early(spec) and has_run_as_server(ended_task, spec, status.at)
    if status.state in NODE_LOSS_STATES:  # a stop from outside uses no attempt
        return InPlaceRestarts(before.count + 1, before.attempts, 0.0, before.failed_at, was_stable=is_stable)
    kept = min(policy.max_attempts, FAILURE_TIMES_MAX) if policy.window_s > 0 else 0
    if status.state is TaskState.FAILED:
        kept = max(kept, FAILURE_TIMES_MIN)
    return InPlaceRestarts(
        before.count + 1,
        compute_restart_count(ended_task, ended_task.revision, policy),
        compute_restart_delay_s(ended_task, policy),
        (*before.failed_at, status.at)[-kept:] if kept else before.failed_at,
        was_stable=is_stable,
    )


def find_volume_obstacle(
    volumes: Iterable[str], directories: Collection[VolumeDirectory], changing_volumes: Collection[str]
) -> str:
    """Return why a task must not be restarted on its local volumes, or an empty string if it may be.

    `directories` is a fresh scan. `changing_volumes` are those that the last leader was moving, restoring or failing over.
    """
    for volume in volumes:
        if volume in changing_volumes:
            return f"volume {volume} is being moved, restored or failed over"
        if not any(
            it.volume == volume and it.is_mounted_path and it.marker.role in _USABLE_ROLES for it in directories
        ):
            return f"this node does not have the current data of volume {volume}"
    return ""
