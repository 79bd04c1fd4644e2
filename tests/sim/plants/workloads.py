"""Defines planted bugs in start order and cron schedules, and the scenarios that find them. See `plants.py`."""

from __future__ import annotations

from collections import Counter
from typing import Any

import trio
from attrs import evolve

import swarm.plan.cron.planner as runs
import swarm.plan.start_order.waits as waits
from swarm.executors.base import Exit, Workload
from swarm.model.cron.runs import RunState
from swarm.model.events import Event
from swarm.model.objects import NEVER, Service, Task
from swarm.model.specs import (
    CronSchedule,
    Dependency,
    HealthCheck,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    StartCondition,
    TaskSpec,
)
from swarm.model.states import TaskState
from swarm.plan.cron import history
from swarm.plan.nodes import assignments
from swarm.plan.start_order.planner import StartOrderPlanner
from swarm.testing.executor import TaskScript
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, GetService, UpdateService
from tests.sim.scenario_helpers import find_live_manager, get_leader_name, retry_until_done

Patch = tuple[Any, Any, Any]
TOLD_S = 2.0
"""Seconds for which a task that has just exited may still be considered running."""
MINUTE_S = 60.0
HEALTH = HealthCheck(("CMD", "true"), interval_s=1.0)
QUICK = RestartPolicy(delay_s=0.5)


# --- the start order ---------------------------------------------------------------------------------------------------
def started_without_waiting() -> list[Patch]:
    """Nodes are not told that a task is waiting for a dependency."""
    return [(assignments, "to_assigned_task", lambda task: task)]


def old_records_are_believed() -> list[Patch]:
    """After a power failure, tasks that ran before it are considered running until their node reports otherwise."""
    return [(waits, "NEW_LEADER_GRACE_S", 0.0), (waits, "NODE_REPORT_GRACE_S", 0.0)]


def unhealthy_is_good_enough() -> list[Patch]:
    """A dependency is considered met as soon as its service has tasks, even unhealthy ones."""
    return [(waits.DependencyChecker, "_count_healthy_tasks", lambda self, tasks: len(tasks))]


def nobody_is_told_that_it_came() -> list[Patch]:
    """Waiting tasks are reconsidered only when their own service changes, not when a dependency becomes ready."""
    original = StartOrderPlanner.dirty

    def dirty(self: Any, event: Event, memory: Any) -> Any:
        return [key for key in original(self, event, memory) if key == getattr(event.object, "service_id", "")]

    return [(StartOrderPlanner, "dirty", dirty)]


ORDER_PLANTS = (
    started_without_waiting, old_records_are_believed, unhealthy_is_good_enough, nobody_is_told_that_it_came,
)  # fmt: skip


async def start_services_in_order(world: World) -> None:
    """Run a database, a migration and a web service that depend on each other, and check their start order.

    The order is checked on the first deployment, after all machines lose power and restart one by one, and while the
    database is unhealthy.
    """
    is_ill = False
    seen_at = -TOLD_S

    def script(workload: Workload) -> TaskScript:
        match workload.spec.name:
            case "db":
                return TaskScript(healthy_s=3.0, unhealthy_s=5.0 if is_ill else None)
            case "migrate":
                return TaskScript(runs_s=2.0)
        return TaskScript()

    def is_up() -> bool:
        running = [work for node in world.nodes.values() for work in node.machine.tasks.list_running()]
        return any(work.spec.name == "db" for work in running)

    async def watch() -> None:
        nonlocal seen_at
        while True:
            if is_up():
                seen_at = trio.current_time()
            await trio.sleep(0.25)

    def check(event: Event) -> None:
        before, after = event.before, event.after
        if not isinstance(after, Task) or not isinstance(before, Task):
            return
        if after.waits_for and TaskState.READY < after.status.state <= TaskState.COMPLETE:
            world.checkers.fail(f"task {after.id} started while it waits for {after.waits_for}")
        if before.waits_for and not after.waits_for and trio.current_time() - seen_at > TOLD_S:
            world.checkers.fail(f"task {after.id} may start, and no database runs anywhere")

    async def scale_web(replicas: int) -> None:
        web = (await world.ask(find_live_manager(world), GetService("web"))).service
        await world.ask(
            find_live_manager(world), UpdateService(web.id, web.version, evolve(web.spec, mode=Replicated(replicas)))
        )

    healthy = Dependency("db", StartCondition.HEALTHY)
    db = ServiceSpec("db", TaskSpec(ProcessSpec(("db",), health=HEALTH), restart=QUICK))
    migrate = ServiceSpec("migrate", TaskSpec(ProcessSpec(("migrate",))), ReplicatedJob(), after=(healthy,))
    done = Dependency("migrate", StartCondition.COMPLETED)
    web = ServiceSpec("web", TaskSpec(ProcessSpec(("web",)), restart=QUICK), Replicated(3), after=(done,))
    world.script = script
    world.checkers.on_event.append(check)
    await world.boot(managers=3, workers=0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        for spec in (web, migrate, db):
            await world.ask("m1", CreateService(spec))
        await world.converge(60)
        await trio.sleep(30)
        names = list(world.nodes)
        for name in names:
            await world.crash(name, power=True)
        await trio.sleep(5)
        for name in sorted(names, key=lambda name: world.entropy.integer(0, 99)):
            world.start(name)
            await trio.sleep(world.entropy.uniform(1, 12))
        await world.converge(120)
        is_ill = True
        for node in world.nodes.values():
            for task in node.machine.tasks.tasks.values():
                if task.is_running:
                    task.schedule_exit(trio.current_time(), Exit(137, "killed (SIGKILL)"))
        await trio.sleep(20)
        await retry_until_done(world, lambda: scale_web(5))
        await world.crash(get_leader_name(world))
        await trio.sleep(60)
        is_ill = False
        for node in world.nodes.values():
            if not node.is_up:
                world.start(node.name)
        await world.converge(400)
        nursery.cancel_scope.cancel()


# --- schedules ---------------------------------------------------------------------------------------------------------
def due_times_are_not_stored() -> list[Patch]:
    """The last handled due time is not persisted, so only the current leader knows it."""
    original = history.handle_due_time
    return [
        (
            history,
            "handle_due_time",
            lambda service, *rest: evolve(original(service, *rest), due_after=service.due_after),
        )
    ]


def missed_runs_are_caught_up() -> list[Patch]:
    """After an outage, the leader starts every missed run in turn instead of only the latest."""
    return [
        (
            runs,
            "find_last_due",
            lambda schedule, name, after, now: _if_due(runs.find_next_due(schedule, name, after), now),
        )
    ]


def _if_due(at: Any, now: float) -> Any:
    return at if at is not None and at <= now else None


def set_back_clock_repeats() -> list[Patch]:
    """After the clock is set back, times that were already handled become due again."""
    return [(runs, "CLOCK_SETBACK_MAX_S", 0.0)]


def new_leader_starts_nothing() -> list[Patch]:
    """A schedule fires only under the leader under which it was created."""
    return [(runs.RunsPlanner, "start", lambda self, view, quarantined_ids=(): (runs.RunsMemory(), ()))]


SCHEDULE_PLANTS = (
    due_times_are_not_stored, missed_runs_are_caught_up, set_back_clock_repeats, new_leader_starts_nothing,
)  # fmt: skip


async def run_cron_job_under_faults(world: World) -> None:
    """Run a job that is due every minute, while leaders crash at the due time, all managers are down, and clocks jump."""
    dues: Counter[float] = Counter()
    late_s: list[float] = []

    def note(event: Event) -> None:
        if not isinstance(event.after, Service):
            return
        known = event.before.runs if isinstance(event.before, Service) else ()
        for run in event.after.runs:
            if run.state is RunState.SKIPPED and run.due_at in dues:
                world.checkers.fail(f"{run.due_at:.0f} was dealt with again, although a run was started for it")
            if run.started_at and run.due_at and all(run.number != one.number for one in known):
                dues[run.due_at] += 1
                late_s.append(run.started_at - run.due_at)
                if late_s[-1] > MINUTE_S:
                    world.checkers.fail(
                        f"run {run.number} began {late_s[-1]:.0f} s late, when others had been due since"
                    )
                if dues[run.due_at] > 1:
                    world.checkers.fail(f"run {run.number} is the second one of {run.due_at:.0f}")

    def now() -> float:
        return world.nodes["m1"].machine.clock.now()

    async def until_due(before_s: float) -> float:
        """Sleep until `before_s` seconds before the next full minute on the nodes' clocks, and return that minute."""
        due = (now() // MINUTE_S + 1) * MINUTE_S
        await trio.sleep(max(0.0, due - before_s - now()))
        return due

    def expect(first: float, last: float, why: str) -> None:
        missing = [due for due in range(int(first), int(last) + 1, 60) if due not in dues]
        if missing:
            world.checkers.fail(f"{len(missing)} runs are missing {why}: {missing}")

    world.script = lambda workload: TaskScript(runs_s=1.0)
    world.checkers.on_event.append(note)
    await world.boot(managers=3, workers=0)
    job = ServiceSpec("job", TaskSpec(ProcessSpec(("work",))), ReplicatedJob(), schedule=CronSchedule("* * * * *"))
    await world.ask("m1", CreateService(job))
    first = await until_due(0.0)
    await trio.sleep(3 * MINUTE_S + 10)
    expect(first, now() - 10, "although nothing has happened")
    if max(late_s, default=NEVER) > 0.2:
        world.checkers.fail(f"a run began {max(late_s):.2f} s late")
    for _ in range(4):
        last = await until_due(world.entropy.uniform(0.0, 0.02))
        name = get_leader_name(world)
        await world.crash(name, keep_write=bool(world.entropy.integer(0, 1)))
        await trio.sleep(30)
        world.start(name)
        await trio.sleep(10)
    expect(first, last, "after changes of the leader")
    names = list(world.nodes)
    before = sum(dues.values())
    for name in names:
        await world.crash(name)
    await trio.sleep(10 * MINUTE_S)
    for name in names:
        world.start(name)
    await until_due(5.0)
    if sum(dues.values()) - before > 2:  # the latest missed run, and possibly one that has become due since
        world.checkers.fail(f"{sum(dues.values()) - before} runs began after ten minutes without a leader")
    for jump_s, look_s in ((-90.0, 70.0), (1000.0, 25.0)):
        await trio.sleep(2 * MINUTE_S)
        before = sum(dues.values())
        for node in world.nodes.values():
            node.machine.clock.skew_s += jump_s
        await trio.sleep(look_s)
        if sum(dues.values()) - before > 2:
            world.checkers.fail(f"{sum(dues.values()) - before} runs began after a jump of {jump_s:g} s")
    first = await until_due(0.0)
    await trio.sleep(2 * MINUTE_S + 10)
    expect(first, now() - 10, "after clocks have jumped")
