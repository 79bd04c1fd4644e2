"""Convergence that is told to a person who waits must last."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
from attrs import evolve

from swarm.actors.control.cluster.cluster_api import send_backup
from swarm.actors.control.streams.progress import (
    DOUBTFUL_HOLD_S,
    RECHECK_S,
    Hold,
    Patience,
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
from swarm.ports.clock import SystemClock
from swarm.runtime import LocalRef, SwarmError, Turn, on, open_scope
from swarm.testing.doubles.local_store import LocalStoreActor, Replay
from swarm.testing.sim.machine import SimClock
from swarm.wire.messages.control import ServiceProgress, WatchService
from tests.plan.requests.world import World, web

RUNS = ServiceProgress(ServiceId("s"), "replicated", desired=2, running=2, converged=True)
WAITS = evolve(RUNS, running=1, converged=False)
HOPELESS = evolve(WAITS, hopeless="s.1 failed, again and again")
REFUSED = evolve(HOPELESS, is_refused=True)


def test_convergence_is_told_only_after_it_has_lasted() -> None:
    hold = Hold(1.0)
    assert not hold.judge(RUNS, 10.0).converged
    assert not hold.judge(RUNS, 10.9).converged
    assert hold.judge(RUNS, 11.0) == RUNS


def test_a_task_that_ends_right_after_its_start_begins_the_wait_anew() -> None:
    hold = Hold(1.0)
    hold.judge(RUNS, 10.0)
    assert hold.judge(WAITS, 10.5) == WAITS
    assert not hold.judge(RUNS, 11.2).converged
    assert hold.judge(RUNS, 12.2).converged


def test_after_a_failure_the_next_task_has_to_run_for_as_long_as_an_update_watches() -> None:
    """A program that ended after a second or two had converged in between."""
    hold = Hold(1.0)
    hold.judge(WAITS, 9.0)
    hold.judge(RUNS, 10.0)
    hold.judge(evolve(WAITS, failed_task=TaskId("t1")), 10.9)
    again = evolve(RUNS, failed_task=TaskId("t1"))
    assert not hold.judge(again, 12.0).converged
    assert not hold.judge(again, 12.0 + DOUBTFUL_HOLD_S - 0.1).converged
    assert hold.judge(again, 12.0 + DOUBTFUL_HOLD_S).converged


def test_what_always_ends_with_the_hold_never_converges() -> None:
    """`sleep 5` had converged at its second attempt, a few milliseconds before its end."""
    hold = Hold(5.0)
    hold.judge(WAITS, 9.0)
    for number in range(4):
        began = 10.0 + 10 * number
        last = TaskId(f"t{number - 1}") if number else TaskId("")
        hold.judge(evolve(RUNS, failed_task=last), began)
        if number:
            assert not hold.judge(evolve(RUNS, failed_task=last), began + 5.01).converged
        hold.judge(evolve(WAITS, failed_task=TaskId(f"t{number}")), began + 5.02)
    assert hold.judge(evolve(RUNS, failed_task=TaskId("t3")), 60.0, steady_s=8.0).converged


def test_a_failure_of_before_the_wait_makes_it_no_longer() -> None:
    hold = Hold(1.0)
    hold.judge(evolve(RUNS, failed_task=TaskId("t1")), 10.0)
    assert hold.judge(evolve(RUNS, failed_task=TaskId("t1")), 11.0).converged


def test_what_has_run_for_long_enough_is_told_at_once() -> None:
    """After an update, which has watched its tasks, and after scaling down."""
    assert Hold(5.0).judge(RUNS, 10.0, steady_s=5.0) == RUNS
    hold = Hold(5.0)
    assert hold.judge(RUNS, 10.0, steady_s=2.0).text == "2 of 2 running; checking for 3 s that they stay up"
    assert hold.judge(RUNS, 13.0, steady_s=5.0) == RUNS


def test_without_a_hold_it_is_told_at_once() -> None:
    assert Hold(0.0).judge(RUNS, 0.0) == RUNS


def test_what_is_scaled_to_nothing_is_told_at_once() -> None:
    stopped = evolve(RUNS, desired=0, running=0, text="stopped, none running")
    assert Hold(1.0).judge(stopped, 10.0) == stopped


def test_a_completed_job_is_told_at_once() -> None:
    done = evolve(RUNS, mode="replicated-job")
    assert Hold(1.0).judge(done, 10.0) == done


def test_who_waits_is_told_that_it_is_hopeless_only_when_it_has_been_for_long() -> None:
    patience = Patience(30.0)
    told = [bool(patience.judge(HOPELESS, now_s).hopeless) for now_s in (10.0, 39.9, 40.0)]
    assert told == [False, False, True]
    assert patience.judge(WAITS, 41.0) == WAITS
    assert not patience.judge(HOPELESS, 42.0).hopeless, "something was under way meanwhile"


def test_what_runs_at_last_is_not_hopeless_and_is_again_when_it_ends() -> None:
    patience = Patience(30.0)
    patience.judge(HOPELESS, 10.0)
    assert patience.judge(evolve(HOPELESS, running=2, converged=True), 50.0) == RUNS
    assert patience.judge(HOPELESS, 50.5) == HOPELESS


def test_what_nodes_refuse_to_start_is_given_up_sooner() -> None:
    patience = Patience(30.0)
    told = [bool(patience.judge(REFUSED, now_s).hopeless) for now_s in (10.0, 14.9, 15.0)]
    assert told == [False, False, True]
    glance = Patience(1.0)
    assert [bool(glance.judge(REFUSED, now_s).hopeless) for now_s in (10.0, 11.0)] == [False, True]


def test_who_asks_for_no_patience_is_never_told() -> None:
    patience = Patience(0.0)
    patience.judge(REFUSED, 10.0)
    assert patience.judge(HOPELESS, 10_000.0) == WAITS


class PatientReader(list[ServiceProgress]):
    """The sink of a reader that takes everything."""

    closed = False

    async def send(self, item: ServiceProgress) -> None:
        await trio.lowlevel.checkpoint()
        self.append(item)

    def on_close(self, callback: Callable[[], None]) -> None:
        """Never closed."""


async def test_a_service_converges_while_others_change_without_end(autojump_clock: trio.testing.MockClock) -> None:
    """It was looked at again only once nothing at all had been committed for a moment: on a busy cluster that never came."""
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
                await ref.ask(Replay((Update(evolve(found, updated_at=Instant(number + 1.0))),)), timeout_s=5)
                await trio.sleep(RECHECK_S / 5)
            nursery.cancel_scope.cancel()
    assert [item.converged for item in reader] == [False, True]


class LeavingReader:
    """The sink of a reader that is gone when something is sent to it."""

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
        """Not called: the job was woken to send before it could be cancelled."""


class StoreWithSnapshot(LocalStoreActor):
    @on(TakeSnapshot)
    def take(self, request: TakeSnapshot, turn: Turn[SnapshotTaken]) -> SnapshotTaken:
        return SnapshotTaken(1, (b"state",))


@pytest.mark.parametrize("what", ["service", "drain", "backup"])
async def test_a_reader_that_leaves_while_it_is_told_something_crashes_nobody(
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
