"""Convergence is reported to a waiting user only after it has been stable for the hold time."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from attrs import evolve

from swarm.actors.control.cluster.cluster_api import send_backup
from swarm.actors.control.streams.progress import (
    RECHECK_INTERVAL_S,
    follow_drain,
    follow_service,
)
from swarm.actors.raft.messages import SnapshotTaken, TakeSnapshot
from swarm.model.changes import Advance, Create, Update
from swarm.model.ids import ClusterId, Instant, NodeId, ServiceId, TaskId, Version
from swarm.model.objects import Cluster, TaskStatus
from swarm.model.specs import Replicated
from swarm.model.states import TaskState
from swarm.model.store.store import Store
from swarm.plan.progress.filters import STABLE_PERIOD_AFTER_FAILURE_S, StableConvergenceFilter, StallGracePeriod
from swarm.ports.clock import SystemClock
from swarm.runtime import LocalRef, SwarmError, Turn, handles, open_scope
from swarm.testing.doubles.local_store import CommitExternalTransaction, LocalStoreActor
from swarm.testing.sim.machine import SimClock
from swarm.wire.messages.control import ServiceProgress, WatchService
from tests.plan.requests.world import World, web

RUNS = ServiceProgress(ServiceId("s"), "replicated", desired=2, running=2, converged=True)
WAITS = evolve(RUNS, running=1, converged=False)
HOPELESS = evolve(WAITS, hopeless="s.1 failed, again and again")
REFUSED = evolve(HOPELESS, is_refused=True)


def test_convergence_is_reported_only_after_the_hold_time() -> None:
    hold = StableConvergenceFilter(1.0)
    assert not hold.evaluate(RUNS, 10.0).converged
    assert not hold.evaluate(RUNS, 10.9).converged
    assert hold.evaluate(RUNS, 11.0) == RUNS


def test_task_that_exits_right_after_starting_restarts_the_hold() -> None:
    hold = StableConvergenceFilter(1.0)
    hold.evaluate(RUNS, 10.0)
    assert hold.evaluate(WAITS, 10.5) == WAITS
    assert not hold.evaluate(RUNS, 11.2).converged
    assert hold.evaluate(RUNS, 12.2).converged


def test_hold_is_extended_to_the_update_monitor_period_after_a_failure() -> None:
    """Regression test: a program that kept exiting after a second or two was reported as converged between exits."""
    hold = StableConvergenceFilter(1.0)
    hold.evaluate(WAITS, 9.0)
    hold.evaluate(RUNS, 10.0)
    hold.evaluate(evolve(WAITS, failed_task=TaskId("t1")), 10.9)
    again = evolve(RUNS, failed_task=TaskId("t1"))
    assert not hold.evaluate(again, 12.0).converged
    assert not hold.evaluate(again, 12.0 + STABLE_PERIOD_AFTER_FAILURE_S - 0.1).converged
    assert hold.evaluate(again, 12.0 + STABLE_PERIOD_AFTER_FAILURE_S).converged


def test_task_that_always_exits_as_the_hold_ends_never_converges() -> None:
    """Regression test: `sleep 5` was reported as converged on its second attempt, a few milliseconds before it exited."""
    hold = StableConvergenceFilter(5.0)
    hold.evaluate(WAITS, 9.0)
    for number in range(4):
        began = 10.0 + 10 * number
        last = TaskId(f"t{number - 1}") if number else TaskId("")
        hold.evaluate(evolve(RUNS, failed_task=last), began)
        if number:
            assert not hold.evaluate(evolve(RUNS, failed_task=last), began + 5.01).converged
        hold.evaluate(evolve(WAITS, failed_task=TaskId(f"t{number}")), began + 5.02)
    assert hold.evaluate(evolve(RUNS, failed_task=TaskId("t3")), 60.0, steady_s=8.0).converged


def test_failure_before_the_wait_does_not_extend_the_hold() -> None:
    hold = StableConvergenceFilter(1.0)
    hold.evaluate(evolve(RUNS, failed_task=TaskId("t1")), 10.0)
    assert hold.evaluate(evolve(RUNS, failed_task=TaskId("t1")), 11.0).converged


def test_already_stable_service_converges_immediately() -> None:
    """This applies after an update, which has already monitored its tasks, and after scaling down."""
    assert StableConvergenceFilter(5.0).evaluate(RUNS, 10.0, steady_s=5.0) == RUNS
    hold = StableConvergenceFilter(5.0)
    assert (
        hold.evaluate(RUNS, 10.0, steady_s=2.0).text
        == "2 of 2 running; waiting 3 s to verify that the tasks are stable"
    )
    assert hold.evaluate(RUNS, 13.0, steady_s=5.0) == RUNS


def test_zero_hold_converges_immediately() -> None:
    assert StableConvergenceFilter(0.0).evaluate(RUNS, 0.0) == RUNS


def test_service_scaled_to_zero_converges_immediately() -> None:
    stopped = evolve(RUNS, desired=0, running=0, text="stopped, none running")
    assert StableConvergenceFilter(1.0).evaluate(stopped, 10.0) == stopped


def test_completed_job_converges_immediately() -> None:
    done = evolve(RUNS, mode="replicated-job")
    assert StableConvergenceFilter(1.0).evaluate(done, 10.0) == done


def test_stall_is_reported_only_after_the_grace_period() -> None:
    patience = StallGracePeriod(30.0)
    told = [bool(patience.evaluate(HOPELESS, now_s).hopeless) for now_s in (10.0, 39.9, 40.0)]
    assert told == [False, False, True]
    assert patience.evaluate(WAITS, 41.0) == WAITS
    assert not patience.evaluate(HOPELESS, 42.0).hopeless, "something was under way meanwhile"


def test_stall_clears_while_tasks_run_and_returns_when_they_exit() -> None:
    patience = StallGracePeriod(30.0)
    patience.evaluate(HOPELESS, 10.0)
    assert patience.evaluate(evolve(HOPELESS, running=2, converged=True), 50.0) == RUNS
    assert patience.evaluate(HOPELESS, 50.5) == HOPELESS


def test_rejected_tasks_get_a_shorter_grace_period() -> None:
    patience = StallGracePeriod(30.0)
    told = [bool(patience.evaluate(REFUSED, now_s).hopeless) for now_s in (10.0, 14.9, 15.0)]
    assert told == [False, False, True]
    glance = StallGracePeriod(1.0)
    assert [bool(glance.evaluate(REFUSED, now_s).hopeless) for now_s in (10.0, 11.0)] == [False, True]


def test_zero_grace_period_never_reports_a_stall() -> None:
    patience = StallGracePeriod(0.0)
    patience.evaluate(REFUSED, 10.0)
    assert patience.evaluate(HOPELESS, 10_000.0) == WAITS


class PatientReader(list[ServiceProgress]):
    """A sink that accepts and records every item."""

    closed = False

    async def send(self, item: ServiceProgress) -> None:
        await trio.lowlevel.checkpoint()
        self.append(item)

    def on_close(self, callback: Callable[[], None]) -> None:
        """Never closed."""


async def test_service_converges_while_other_services_change_constantly(autojump_clock: trio.testing.MockClock) -> None:
    """Regression test: the service was rechecked only after a pause in commits, which never happened on a busy cluster."""
    world, reader = World(), PatientReader()
    node, service = world.node("a"), world.service(web(mode=Replicated(1)))
    task = world.task(service, 1, node_id=node)
    world.apply((Advance(task, status=TaskStatus(TaskState.RUNNING, applied_at=SimClock().now())),))
    other = world.service(web(name="other"))
    async with open_scope("test") as scope:
        ref = await scope.start("store", lambda: LocalStoreActor(world.store))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_service, ref, WatchService(service, hold_s=1.0), SimClock(), reader)
            for number in range(30):
                found = world.store.service(other)
                assert found is not None
                await ref.ask(
                    CommitExternalTransaction((Update(evolve(found, updated_at=Instant(number + 1.0))),)), timeout_s=5
                )
                await trio.sleep(RECHECK_INTERVAL_S / 5)
            nursery.cancel_scope.cancel()
    assert [item.converged for item in reader] == [False, True]


class LeavingReader:
    """A sink whose reader has disconnected by the time an item is sent."""

    closed = False

    def offer(self, item: object) -> bool:
        return False

    async def send(self, item: object) -> None:
        await trio.lowlevel.checkpoint()
        raise trio.BrokenResourceError("the subscriber has gone")

    def close(self) -> None:
        raise AssertionError

    def fail(self, error: SwarmError) -> None:
        raise AssertionError

    def on_close(self, callback: Callable[[], None]) -> None:
        """Never call the callback: the job was woken to send before it could be canceled."""


class StoreWithSnapshot(LocalStoreActor):
    @handles(TakeSnapshot)
    def take(self, request: TakeSnapshot, turn: Turn[SnapshotTaken]) -> SnapshotTaken:
        return SnapshotTaken(1, (b"state",))


@pytest.mark.parametrize("what", ["service", "drain", "backup"])
async def test_reader_disconnecting_during_a_send_causes_no_crash(
    what: str, autojump_clock: trio.testing.MockClock
) -> None:
    store, sink, clock = Store(), LeavingReader(), SystemClock()
    store.apply([(Create(Cluster(ClusterId("c"))),)], Version(1))

    async def serve(ref: LocalRef) -> None:
        if what == "service":
            await follow_service(ref, WatchService(ServiceId("s")), clock, sink)
        elif what == "drain":
            await follow_drain(ref, NodeId("n"), clock, sink)
        else:
            await send_backup(ref, clock, sink)

    async with open_scope("test") as scope:
        await serve(await scope.start("store", lambda: StoreWithSnapshot(store)))
