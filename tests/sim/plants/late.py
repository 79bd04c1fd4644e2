"""Defines planted bugs that involve late or lost information: a deposed leader's writes, assignments, and restart
history. See `plants.py`.
"""

from __future__ import annotations

from itertools import pairwise
from math import inf
from typing import Any

import trio
from attrs import evolve

import swarm.plan.services.repair as repair
import swarm.plan.services.revise as revise
import swarm.testing.leader_scopes as leader_scopes
from swarm.actors.agent.tasks.supervisor import SetDesiredState, TaskActor
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.actors.dispatcher.sessions import AgentSession, AgentSessions
from swarm.actors.manager.manager import _LeaderScopeRunner
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.specs import ProcessSpec, Replicated, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import FailureAction, TaskOrigin, UpdateState
from swarm.raft.core import Raft
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.dispatcher import Assignments
from tests.sim.scenario_helpers import update_web_service

Patch = tuple[Any, Any, Any]
SCOPE_ENDS_S = 30.0
"""Seconds for which the actors of a deposed leader keep running."""
OVERTAKEN_S = 5.0
"""Seconds for which an assignment set is held back so that the next one can overtake it. After that it is sent alone."""
RESTARTS = 3
DELAY_S = 0.5
RUNS_S = 2.0


def stale_leader_writes() -> list[Patch]:
    """The leader's actors outlive its term, and their stale proposals are accepted when the same member becomes leader
    again.
    """
    check, stop = Raft._check_can_propose, _LeaderScopeRunner.stop

    async def late(self: Any) -> None:
        await trio.sleep(SCOPE_ENDS_S)
        await stop(self)

    return [
        (Raft, "_check_can_propose", lambda self, term: check(self, None)),
        (_LeaderScopeRunner, "stop", late),
        # the surviving actors are a separate plant: see `leader_scope_lives_on`
        (leader_scopes, "STALE_LEADER_GRACE_S", inf),
    ]


def assignment_out_of_order() -> list[Patch]:
    """An incremental assignment set is overtaken by the next one but numbered in arrival order, and the node applies
    whichever arrives last.
    """
    original, stored = AgentSessions._build_items, AgentTasks._make_stored_task
    waiting: dict[AgentSession, tuple[float, Assignments]] = {}

    def items(self: Any, session: AgentSession, view: Any) -> Any:
        made, now = original(self, session, view), trio.current_time()
        newest = made.pop() if made and isinstance(made[-1], Assignments) else None
        since, older = waiting.pop(session, (now, None))
        if newest is not None and newest.full:
            return [*made, newest]  # a full set supersedes the older one
        if newest is not None and older is not None:
            specs = (*older.specs, *newest.specs)
            overtaking = evolve(newest, sequence=older.sequence, specs=specs)
            return [*made, overtaking, evolve(older, sequence=newest.sequence, specs=())]
        alone = newest or older
        if alone is None or now - since >= OVERTAKEN_S:
            return made if alone is None else [*made, alone]
        waiting[session] = since, alone
        self._slow[session.node_id] = None  # revisit this session later
        return made

    def heed(self: Any, task: Any) -> Any:
        return evolve(stored(self, task), task=task)

    def wanted(self: Any, message: SetDesiredState, turn: Any) -> Any:
        self.desired = message.desired
        return self._advance_task()

    handler = TaskActor.handlers[SetDesiredState]
    return [
        (AgentSessions, "_build_items", items),
        (AgentTasks, "_make_stored_task", heed),
        (TaskActor.handlers, SetDesiredState, handler._replace(function=wanted)),
    ]


def restart_history_lost() -> list[Patch]:
    """A task loses the count of its slot's earlier restarts."""
    return [(repair, "compute_restart_count", lambda ended, revision, policy: 1)]


async def exhaust_restarts_across_leaders(world: World) -> None:
    """Kill the leader while a task keeps failing, and check that the restart limit and delay hold across leaders."""
    restarted = []

    def count(event: Event) -> None:
        if event.kind is Kind.TASK and event.before is None and event.after.origin is TaskOrigin.RESTART:  # type: ignore[union-attr]
            restarted.append(event)

    world.checkers.on_event.append(count)
    world.script = lambda workload: TaskScript(runs_s=RUNS_S, exit_code=1)
    await world.boot(managers=3, workers=1)
    task = TaskSpec(ProcessSpec(("crash",)), restart=RestartPolicy(delay_s=DELAY_S, max_attempts=RESTARTS))
    await world.ask("m1", CreateService(ServiceSpec("crash", task, Replicated(1))))
    await trio.sleep(4.0)  # the task has failed once by now
    assert restarted and world.leader is not None
    first = world.leader.name
    await world.crash(first)
    await trio.sleep(40.0)
    world.start(first)
    await trio.sleep(5.0)
    if len(restarted) != RESTARTS:
        world.checkers.fail(f"a task was restarted {len(restarted)} times where {RESTARTS} are allowed")
    begun = sorted(
        at for node in world.nodes.values() for at, what, _ in node.machine.tasks.history if what == "started"
    )
    if any(after - before < RUNS_S + DELAY_S for before, after in pairwise(begun)):
        world.checkers.fail(f"a task was started at {begun}, where it runs for {RUNS_S} s and waits for {DELAY_S} s")


def way_back_forgotten() -> list[Patch]:
    """Scaling a service during an update makes that update its rollback target."""
    original = revise.build_next_revision

    def next_revision(view: Any, service: Any, *args: Any, **more: Any) -> Any:
        return original(view, service, *args, **{**more, "previous": service.revision})

    return [(revise, "build_next_revision", next_revision)]


async def scale_during_bad_update(world: World) -> None:
    """Scale a service during a bad update, and check that it rolls back to the previous spec with the new replica count."""
    bad, fails = ProcessSpec(("work", "badly")), TaskScript(runs_s=RUNS_S, exit_code=1)
    world.script = lambda workload: fails if workload.spec.task.runtime == bad else TaskScript()
    await world.boot(managers=3, workers=2)
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=2 * RUNS_S)
    good = ServiceSpec("web", TaskSpec(ProcessSpec(("work",))), Replicated(3), update=update)
    await world.ask("m1", CreateService(good))
    await world.converge(30, stays_s=1)
    await update_web_service(world, evolve(good, task=TaskSpec(bad)))
    await trio.sleep(RUNS_S / 2)  # the first updated task is running and has not failed yet
    await update_web_service(world, evolve(good, task=TaskSpec(bad), mode=Replicated(5)))
    await trio.sleep(10 * RUNS_S)
    (service,) = world.checkers.store.services()
    status = service.update_status
    is_back = status is not None and status.state is UpdateState.ROLLBACK_COMPLETED
    if not is_back or service.spec != evolve(good, mode=Replicated(5)):
        world.checkers.fail(f"a service that was scaled during a bad update did not return: {status}")


def a_bug_ends_its_planner() -> list[Patch]:
    """Planner exceptions are not caught, so a single object crashes the planner and every manager that becomes leader."""

    def failed(self: Any, bug: Exception) -> None:
        raise bug

    return [(ControlLoop, "_handle_planner_failure", failed)]


PLANTS = (
    a_bug_ends_its_planner,
    stale_leader_writes,
    assignment_out_of_order,
    restart_history_lost,
    way_back_forgotten,
)
