"""Defines planted bugs in the task lifecycle: planners, dispatcher, agent, and the managers' leader scopes. See
`plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve

import swarm.actors.agent.agent as agent
import swarm.actors.agent.reporter as reporter
import swarm.actors.agent.tasks.supervisor as task_actor
import swarm.actors.manager.manager as manager
import swarm.actors.manager.roles as role_manager
import swarm.plan.nodes.assignments as assignments
import swarm.plan.reap as reap
import swarm.plan.services.global_services as global_services
import swarm.plan.services.repair as repair
import swarm.plan.services.replicated as replicated
import swarm.plan.services.rollout as rollout
import swarm.plan.services.successor as successor
import swarm.plan.services.update as update
from swarm.executors.base import Exit
from swarm.model.states import Availability, NodeState, TaskState
from swarm.plan.nodes.task_step import NO_STEP
from swarm.plan.services.context import NodeCondition, ServiceContext
from swarm.testing.executor import SimulatedController
from swarm.testing.world import World
from swarm.wire.messages.control import RemoveService
from tests.sim.scenario_helpers import boot_with_web_service

Patch = tuple[Any, Any, Any]
RUNS_ON_S = 5.0


# --- planners ----------------------------------------------------------------------------------------------------------
def double_slot() -> list[Patch]:
    """A replacement does not wait for its predecessor to stop."""
    return [(successor, name, lambda ctx, task: False) for name in ("is_still_stopping", "must_wait_for_stop")]


def slot_forgotten() -> list[Patch]:
    """A task that exits in slot 1 is not replaced."""
    original = repair.replace_terminated_tasks

    def forgetting(ctx: Any, slot: Any, *args: Any) -> bool:
        return False if slot.number == 1 else original(ctx, slot, *args)

    return [(repair, "replace_terminated_tasks", forgetting)]


def update_forgotten() -> list[Patch]:
    """A new revision is applied only to slots whose tasks are being replaced anyway."""
    original = rollout.classify_slot

    def need(ctx: Any, tasks: Any) -> Any:
        found = original(ctx, tasks)
        return rollout.SlotNeed.NOTHING if found is rollout.SlotNeed.UPDATE_LATER else found

    clean = [(module, "is_slot_dirty", lambda ctx, slot: False) for module in (rollout, update)]
    return [*clean, *((module, "classify_slot", need) for module in (rollout, replicated, global_services))]


def never_scales_down() -> list[Patch]:
    """Lowering the replica count has no effect."""
    return [(replicated, "_remove_slot_tasks", lambda work, slots, why: iter(()))]


def reaps_the_living() -> list[Patch]:
    """Task records are deleted while their tasks are still running."""
    return [(reap, "_is_safe_to_delete", lambda view, task: True)]


# --- dispatcher and agent ----------------------------------------------------------------------------------------------
def assignment_lost() -> list[Patch]:
    """Every fifth incremental assignment set is lost before it reaches its node."""
    original = assignments.AssignmentTracker.build_incremental_update
    count = [0]

    def losing(self: Any, view: Any, task_ids: Any) -> Any:
        change = original(self, view, task_ids)
        count[0] += 1
        if change is not None and count[0] % 5 == 0:
            self.sequence -= 1
            return None
        return change

    return [(assignments.AssignmentTracker, "build_incremental_update", losing)]


def assignment_lacks_a_task() -> list[Patch]:
    """Every seventh incremental assignment set omits its first task."""
    original = assignments.AssignmentTracker.build_incremental_update
    count = [0]

    def shortened(self: Any, view: Any, task_ids: Any) -> Any:
        change = original(self, view, task_ids)
        count[0] += 1
        if change is not None and count[0] % 7 == 0 and change.tasks:
            return evolve(change, tasks=change.tasks[1:])
        return change

    return [(assignments.AssignmentTracker, "build_incremental_update", shortened)]


def exit_lost() -> list[Patch]:
    """Task failures are not reported."""
    handler = reporter.Reporter.handlers[reporter.StatusChanged]

    def deaf(self: Any, message: Any, turn: Any) -> None:
        if message.status.state is not TaskState.FAILED:
            handler.function(self, message, turn)

    return [(reporter.Reporter.handlers, reporter.StatusChanged, handler._replace(function=deaf))]


def statuses_not_reported_again() -> list[Patch]:
    """Status reports that were in flight when a session broke are not resent in the next session."""
    handler = reporter.Reporter.handlers[reporter.SessionBegan]

    def silent(self: Any, message: Any, turn: Any) -> None:
        self._session = reporter._Session(message.dispatcher, message.session_id)
        self._unsent = {}

    return [(reporter.Reporter.handlers, reporter.SessionBegan, handler._replace(function=silent))]


def stop_ignored() -> list[Patch]:
    """A running task is not stopped."""
    original = task_actor.choose_next_step

    def stubborn(state: TaskState, desired: TaskState) -> Any:
        return NO_STEP if state is TaskState.RUNNING and desired >= TaskState.SHUTDOWN else original(state, desired)

    return [(task_actor, "choose_next_step", stubborn)]


def stop_reported_early() -> list[Patch]:
    """A task is reported as stopped as soon as it is asked to stop, but keeps running for a while."""

    async def shutdown(self: Any) -> Exit:
        await trio.lowlevel.checkpoint()
        task = self._find_task()
        if task is not None and task.is_running:
            task.schedule_exit(trio.current_time() + RUNS_ON_S, Exit(143))
        return Exit(143)

    return [(SimulatedController, "shutdown", shutdown)]


def replaced_too_early() -> list[Patch]:
    """The tasks of a disconnected node are replaced immediately, regardless of their service's grace period."""

    def lost_at(self: Any, status: Any) -> Any:
        return status.since if status.state in (NodeState.DOWN, NodeState.DISCONNECTED) else None

    return [(ServiceContext, "compute_loss_time", lost_at)]


def paused_counts_as_drained() -> list[Patch]:
    """The running tasks of a paused node are replaced."""
    original = ServiceContext._evaluate_node

    def judge(self: Any, node: Any) -> Any:
        is_paused = node is not None and node.spec.availability is Availability.PAUSE
        return (NodeCondition.DRAINED, None) if is_paused else original(self, node)

    return [(ServiceContext, "_evaluate_node", judge)]


def task_without_reason() -> list[Patch]:
    """A restarted task has no recorded reason."""
    original = repair.make_task_creation_change
    return [(repair, "make_task_creation_change", lambda ctx, slot, reason, **more: original(ctx, slot, None, **more))]  # type: ignore[arg-type]


def orphan_kept() -> list[Patch]:
    """The engine's leftovers from unknown tasks are never removed."""
    return [(agent.Agent, "_discard_leftovers", lambda self, keeper, ids: None)]


async def remove_service_while_worker_loses_records(world: World) -> None:
    """Remove a service while a worker is off. The worker returns with the leftovers of a task, but no record of it."""
    await boot_with_web_service(world, 1, 1, 2)
    await world.crash("w1", power=True)
    await world.ask("m1", RemoveService("web"))
    world.nodes["w1"].machine.task_record.tasks.clear()
    await trio.sleep(30.0)
    world.start("w1")
    await world.converge(60)


# --- managers ----------------------------------------------------------------------------------------------------------
def leader_scope_lives_on() -> list[Patch]:
    """The leader's actors are not stopped when it loses leadership."""

    async def nothing(self: Any) -> None:
        await trio.lowlevel.checkpoint()

    return [(manager._LeaderScopeRunner, "stop", nothing)]


def demoted_member_stays() -> list[Patch]:
    """A demoted manager is not removed from the Raft membership."""

    async def nothing(self: Any, step: Any, self_id: Any) -> None:
        await trio.lowlevel.checkpoint()

    return [(role_manager.RoleManager, "_remove_member", nothing)]


PLANTS = (
    double_slot, slot_forgotten, update_forgotten, never_scales_down, reaps_the_living, assignment_lost,
    assignment_lacks_a_task, exit_lost, statuses_not_reported_again, stop_ignored, stop_reported_early,
    replaced_too_early, paused_counts_as_drained, task_without_reason, orphan_kept, leader_scope_lives_on,
    demoted_member_stays,
)  # fmt: skip
