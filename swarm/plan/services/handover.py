"""Moves an at-most-one task without stopping it before its successor can start. Pure.

The successor is created as a *standby*, with the desired state READY: it gets a node and pulls its image, but does not
start. Only then is the *incumbent* stopped. While a slot has an incumbent, `successor.py` lets no other task start.

A task with a CSI volume stops first, because its successor cannot be prepared until the volume has been detached.
"""

from __future__ import annotations

from swarm.model.features import Feature
from swarm.model.objects import Task
from swarm.model.specs import ContainerSpec
from swarm.model.states import NodeState, TaskState
from swarm.model.volumes.mounts import find_csi_mounts
from swarm.plan.services.context import ServiceContext
from swarm.plan.services.slots import Slot


def find_incumbent(ctx: ServiceContext, slot: Slot) -> Task | None:
    """Return the slot's at-most-one task that is running and has not been asked to stop, or None."""
    return next((task for task in slot.tasks if task.is_up and ctx.spec_of(task).at_most_one), None)


def can_hand_over(ctx: ServiceContext, task: Task) -> bool:
    """Return True if a task that must leave its node is an incumbent that may keep running beside a standby."""
    spec, node = ctx.spec_of(task), ctx.view.node(task.node_id)
    return (
        spec.at_most_one
        and task.is_up
        and ctx.is_clean(task)
        and isinstance(spec.task.runtime, ContainerSpec)
        and not find_csi_mounts(spec)
        and node is not None
        and node.status.state is not NodeState.DOWN
        and not node.spec.stops_stuck
        and ctx.view.versions.supports(Feature.DATA_SAFETY)  # an older leader would start the standby
    )


def is_standby_prepared(ctx: ServiceContext, task: Task) -> bool:
    """Return True if the task could start at once."""
    return task.status.state is TaskState.READY and ctx.get_start_time(task) <= ctx.now
