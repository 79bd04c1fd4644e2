"""Planted bugs in what comes late or is forgotten on the way: an old leader's writes, assignments, restarts. See `plants.py`."""

from __future__ import annotations

from itertools import pairwise
from math import inf
from typing import Any

import trio
from attrs import evolve

import swarm.plan.services.repair as repair
import swarm.plan.services.revise as revise
import swarm.testing.leader_scopes as leader_scopes
from swarm.actors.agent.tasks.supervisor import SetDesired, TaskActor
from swarm.actors.agent.tasks.tasks import AgentTasks
from swarm.actors.dispatcher.sessions import Session, Sessions
from swarm.actors.manager.manager import _Leading
from swarm.actors.manager.planner_loop import ControlLoop
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.specs import ProcessSpec, Replicated, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig
from swarm.model.states import FailureAction, Origin, UpdateState
from swarm.raft.core import Raft
from swarm.testing.executor import Script
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService
from swarm.wire.messages.dispatcher import Assignments
from tests.sim.scenario_helpers import change

Patch = tuple[Any, Any, Any]
SCOPE_ENDS_S = 30.0
"""So long the actors of a leader that was replaced go on."""
OVERTAKEN_S = 5.0
"""So long a set of assignments waits for one that overtakes it; then it is sent alone."""
RESTARTS = 3
DELAY_S = 0.5
RUNS_S = 2.0


def stale_leader_writes() -> list[Patch]:
    """The leader's actors outlive its term, and what they propose then is taken when the same member leads again."""
    check, stop = Raft._check_proposable, _Leading.stop

    async def late(self: Any) -> None:
        await trio.sleep(SCOPE_ENDS_S)
        await stop(self)

    return [
        (Raft, "_check_proposable", lambda self, term: check(self, None)),
        (_Leading, "stop", late),
        (leader_scopes, "STALE_LEADER_S", inf),  # that they live on is found by itself: see `leader_scope_lives_on`
    ]


def assignment_out_of_order() -> list[Patch]:
    """An incremental set is overtaken by the next one, numbered as if it was not, and a node heeds what came last."""
    original, stored = Sessions._items, AgentTasks._stored
    waiting: dict[Session, tuple[float, Assignments]] = {}

    def items(self: Any, session: Session, view: Any) -> Any:
        made, now = original(self, session, view), trio.current_time()
        newest = made.pop() if made and isinstance(made[-1], Assignments) else None
        since, older = waiting.pop(session, (now, None))
        if newest is not None and newest.full:
            return [*made, newest]  # with all that the older one said
        if newest is not None and older is not None:
            specs = (*older.specs, *newest.specs)
            overtaking = evolve(newest, sequence=older.sequence, specs=specs)
            return [*made, overtaking, evolve(older, sequence=newest.sequence, specs=())]
        alone = newest or older
        if alone is None or now - since >= OVERTAKEN_S:
            return made if alone is None else [*made, alone]
        waiting[session] = since, alone
        self._slow[session.node_id] = None  # it is looked at again
        return made

    def heed(self: Any, task: Any) -> Any:
        return evolve(stored(self, task), task=task)

    def wanted(self: Any, message: SetDesired, turn: Any) -> Any:
        self.desired = message.desired
        return self._drive()

    handler = TaskActor.handlers[SetDesired]
    return [
        (Sessions, "_items", items),
        (AgentTasks, "_stored", heed),
        (TaskActor.handlers, SetDesired, handler._replace(function=wanted)),
    ]


def restart_history_lost() -> list[Patch]:
    """A task does not know how often its slot was restarted before it."""
    return [(repair, "restarts_after", lambda ended, revision, policy: 1)]


async def exhausted(world: World) -> None:
    """A task keeps failing while the leader is lost: all leaders together restart it as often, and as late, as is declared."""
    restarted = []

    def count(event: Event) -> None:
        if event.kind is Kind.TASK and event.before is None and event.after.origin is Origin.RESTART:  # type: ignore[union-attr]
            restarted.append(event)

    world.checkers.on_event.append(count)
    world.script = lambda workload: Script(runs_s=RUNS_S, exit_code=1)
    await world.boot(managers=3, workers=1)
    task = TaskSpec(ProcessSpec(("crash",)), restart=RestartPolicy(delay_s=DELAY_S, max_attempts=RESTARTS))
    await world.ask("m1", CreateService(ServiceSpec("crash", task, Replicated(1))))
    await trio.sleep(4.0)  # it has failed once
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
    """A service that is scaled during an update has that very update as its way back."""
    original = revise.next_revision

    def next_revision(view: Any, service: Any, *args: Any, **more: Any) -> Any:
        return original(view, service, *args, **{**more, "previous": service.revision})

    return [(revise, "next_revision", next_revision)]


async def scaled_in_trouble(world: World) -> None:
    """A service is scaled while a bad update rolls out: it returns to what ran before, with the replicas of now."""
    bad, fails = ProcessSpec(("work", "badly")), Script(runs_s=RUNS_S, exit_code=1)
    world.script = lambda workload: fails if workload.spec.task.runtime == bad else Script()
    await world.boot(managers=3, workers=2)
    update = UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_s=2 * RUNS_S)
    good = ServiceSpec("web", TaskSpec(ProcessSpec(("work",))), Replicated(3), update=update)
    await world.ask("m1", CreateService(good))
    await world.converge(30, stays_s=1)
    await change(world, evolve(good, task=TaskSpec(bad)))
    await trio.sleep(RUNS_S / 2)  # its first task runs, and has yet to fail
    await change(world, evolve(good, task=TaskSpec(bad), mode=Replicated(5)))
    await trio.sleep(10 * RUNS_S)
    (service,) = world.checkers.store.services()
    status = service.update_status
    is_back = status is not None and status.state is UpdateState.ROLLBACK_COMPLETED
    if not is_back or service.spec != evolve(good, mode=Replicated(5)):
        world.checkers.fail(f"a service that was scaled during a bad update did not return: {status}")


def a_bug_ends_its_planner() -> list[Patch]:
    """What a planner raises is not caught: one object ends it, and with it each manager that comes to lead."""

    def failed(self: Any, bug: Exception) -> None:
        raise bug

    return [(ControlLoop, "_failed", failed)]


PLANTS = (
    a_bug_ends_its_planner,
    stale_leader_writes,
    assignment_out_of_order,
    restart_history_lost,
    way_back_forgotten,
)
