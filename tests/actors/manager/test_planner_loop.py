"""The control loop that runs every planner, tested against a scripted store."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, field, frozen

from swarm.actors.manager.planner_loop import (
    FAILURE_HISTORY_RESET_S,
    QUARANTINE_DELAY_S,
    UNTHROTTLED_QUARANTINES_MAX,
    ControlLoop,
    _PlanProposalFinished,
)
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.changes import Advance, Kind, RefusalCode, TransactionRefusal, TransactionResult
from swarm.model.events import Event
from swarm.model.ids import IdGenerator, Instant, NodeId, TaskId, Version
from swarm.model.objects import Node
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.runtime import (
    Actor,
    ErrorCode,
    LocalRef,
    Message,
    Request,
    Restart,
    Scope,
    Sink,
    StreamTurn,
    SwarmError,
    Turn,
    handles,
    open_scope,
)
from swarm.runtime.actor import RESUBSCRIBE_DELAY_S
from swarm.runtime.step import step
from tests.actors.clocks import TrioClock

VIEW: Any = object()


class NoIds:
    def new(self) -> str:
        return "x" * 25


@frozen
class Touch(Message):
    """A message that makes the fake store commit one batch that touches these keys."""

    keys: tuple[str, ...]


@frozen
class Overrun(Message):
    pass


def event(key: str) -> Event:
    return Event(Kind.NODE, None, Node(NodeId(key)))


def group(key: str) -> tuple[Advance, ...]:
    return (Advance(TaskId(key), desired=TaskState.SHUTDOWN),)


class FakeStore(Actor):
    """A fake store that replies to each proposal after `latency_s` with the result of `answer`."""

    def __init__(self) -> None:
        self.sinks: list[Sink[Committed]] = []
        self.proposals: list[tuple[float, tuple[str, ...], int | None]] = []
        self.answer: Callable[[ProposeChanges], tuple[TransactionResult, ...]] = lambda request: (
            (None,) * len(request.groups)
        )
        self.latency_s = 0.1
        self.subscriptions = 0

    @handles(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        self.subscriptions += 1
        self.sinks = [turn.sink]
        turn.sink.offer(Committed(VIEW, (), Version(1)))

    @handles(Touch)
    def touch(self, message: Touch, turn: Turn[None]) -> None:
        for sink in self.sinks:
            sink.offer(Committed(VIEW, tuple(event(key) for key in message.keys), Version(2)))

    @handles(Overrun)
    def overrun(self, message: Overrun, turn: Turn[None]) -> None:
        for sink in self.sinks:
            sink.fail(SwarmError(ErrorCode.OVERRUN, "too slow"))

    @handles(ProposeChanges)
    def propose(self, request: ProposeChanges, turn: Turn[tuple[TransactionResult, ...]]) -> None:
        keys = tuple(change.task_id for group in request.groups for change in group if isinstance(change, Advance))
        self.proposals.append((trio.current_time(), keys, request.term))
        self.answer_in_job(turn, self.later, request)

    async def later(self, request: ProposeChanges) -> tuple[TransactionResult, ...]:
        await trio.sleep(self.latency_s)
        return self.answer(request)


@define
class Recorder:
    """A planner that makes one change per key and records its calls."""

    name: str = "recorder"
    slice_keys: int = 3
    first: tuple[str, ...] = ()
    calls: list[tuple[float, tuple[str, ...], int]] = field(factory=list)
    wake: dict[str, float] = field(factory=dict)
    again: dict[str, tuple[str, ...]] = field(factory=dict)
    changes: bool = True

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[int, Iterable[str]]:
        return 0, self.first

    def dirty(self, event: Event, memory: int) -> Iterable[str]:
        return (str(event.object.id),)

    def plan(self, view: StoreView, keys: Collection[str], memory: int, now: Instant, ids: IdGenerator) -> Plan[int]:
        assert view is VIEW
        self.calls.append((trio.current_time(), tuple(keys), memory))
        return Plan(
            memory + 1,
            tuple(group(key) for key in keys) if self.changes else (),
            {key: Instant(now + self.wake.pop(key)) for key in keys if key in self.wake},
            tuple(again for key in keys for again in self.again.pop(key, ())),
        )

    @property
    def planned(self) -> list[tuple[str, ...]]:
        return [keys for _, keys, _ in self.calls]


async def start(
    scope: Scope, planner: Recorder, term: int = 7, set_aside: QuarantineRegistry | None = None
) -> tuple[FakeStore, Any]:
    store = FakeStore()
    store_ref = await scope.start("store", lambda: store)
    await scope.start(
        "loop", lambda: ControlLoop(planner, store_ref, TrioClock(), NoIds(), term, set_aside), restart=Restart.NEVER
    )
    return store, store_ref


async def test_a_new_leader_plans_every_key_in_slices(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b", "c", "d", "e"))
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        await trio.sleep(1)
        assert planner.planned == [("a", "b", "c"), ("d", "e")]
        assert [memory for _, _, memory in planner.calls] == [0, 1]
        # One proposal holds all transactions of a plan and carries the term. The next slice waits for its result.
        assert store.proposals == [(0.0, ("a", "b", "c"), 7), (pytest.approx(0.1), ("d", "e"), 7)]


async def test_slices_without_changes_are_planned_without_delay(autojump_clock: Any) -> None:
    planner = Recorder(first=tuple("abcdefgh"), changes=False)
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.testing.wait_all_tasks_blocked()
        assert planner.planned == [("a", "b", "c"), ("d", "e", "f"), ("g", "h")]
        assert trio.current_time() == 0


async def test_single_change_is_planned_immediately_and_a_burst_is_batched(autojump_clock: Any) -> None:
    planner = Recorder(slice_keys=10)
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        await trio.sleep(1)
        await ref.tell(Touch(("a",)))
        await trio.sleep(0.01)
        for keys in [("b",), ("a", "c"), ("b", "d")]:
            await ref.tell(Touch(keys))
        await trio.sleep(1)
        assert planner.planned == [("a",), ("b", "a", "c", "d")]  # in order, each once
        assert [at for at, _, _ in planner.calls] == [1, pytest.approx(1.1)]


async def test_rejected_transaction_marks_the_slice_dirty_again(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b"))
    refused = TransactionRefusal(RefusalCode.OUT_OF_DATE, Kind.TASK, "a", "out of date")
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        answers = iter([(refused, None), (None, None)])
        store.answer = lambda request: next(answers)
        await trio.sleep(10)
        assert planner.planned == [("a", "b"), ("a", "b")]


async def test_always_rejected_planner_backs_off(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))
    refused = TransactionRefusal(RefusalCode.EXISTS, Kind.TASK, "a", "exists")
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        store.latency_s = 0.001
        store.answer = lambda request: (refused,)
        await trio.sleep(60)
        assert 10 < len(store.proposals) < 30
        store.answer = lambda request: (None,)
        await trio.sleep(10)
        count = len(store.proposals)
        await trio.sleep(60)
        assert len(store.proposals) == count


async def test_deferred_keys_of_a_rejected_plan_back_off_with_it(autojump_clock: Any) -> None:
    """Found in a simulated cluster with a full store: the remaining keys were rejected and deferred 100,000 times with
    no delay.
    """
    planner = Recorder(first=("a",), again={"a": ("rest",)})
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        store.latency_s = 0.001

        def full(request: ProposeChanges) -> tuple[TransactionResult, ...]:
            planner.again = {"a": ("rest",), "rest": ("rest",)}
            raise SwarmError(ErrorCode.UNAVAILABLE, "too many changes are under way")

        store.answer = full
        await trio.sleep(60)
        assert 10 < len(store.proposals) < 30


async def test_messages_left_by_a_crashed_incarnation_are_ignored(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))
    lives: list[ControlLoop[int]] = []

    def live(store: LocalRef) -> ControlLoop[int]:
        lives.append(ControlLoop(planner, store, TrioClock(), NoIds(), 7))
        return lives[-1]

    async with open_scope("s") as scope:
        store = await scope.start("store", FakeStore)
        loop = await scope.start("loop", lambda: live(store))
        await trio.sleep(1)
        with step():
            assert loop.offer(_PlanProposalFinished(None, None))  # type: ignore[arg-type]  # a bug of the loop itself
            assert loop.offer(Committed(VIEW, (event("late"),), Version(2)))
            assert loop.offer(_PlanProposalFinished(("a",), None))
        await trio.sleep(1)
        assert planner.planned == [("a",), ("a",)], "the second life planned everything"
        assert len(lives) == 2, "nothing crashed it"


async def test_unknown_outcome_does_not_restore_memory_from_before_a_restart(autojump_clock: Any) -> None:
    class Knowing(Recorder):
        starts = 0

        def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[int, Iterable[str]]:
            self.starts += 1
            return 100 * self.starts, self.first

    planner = Knowing(first=("a",))
    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)

        def unavailable(request: ProposeChanges) -> tuple[TransactionResult, ...]:
            store.answer = lambda request: (None,)
            raise SwarmError(ErrorCode.UNAVAILABLE, "leadership was lost")

        store.answer, store.latency_s = unavailable, 5 * RESUBSCRIBE_DELAY_S
        await trio.testing.wait_all_tasks_blocked()
        await ref.tell(Overrun())
        await trio.sleep(2)
    assert [memory for _, _, memory in planner.calls] == [100, 200]


async def test_slice_with_an_unknown_outcome_is_replanned(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)

        def unavailable(request: ProposeChanges) -> tuple[TransactionResult, ...]:
            store.answer = lambda request: (None,)
            raise SwarmError(ErrorCode.UNAVAILABLE, "too much in flight")

        store.answer = unavailable
        await trio.sleep(10)
        assert planner.planned == [("a",), ("a",)]
        # the planner's memory is rolled back, since the changes may never have been applied
        assert [memory for _, _, memory in planner.calls] == [0, 0]


async def test_non_leader_stops_planning_without_an_error(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b", "c", "d"))

    def refuse(request: ProposeChanges) -> tuple[TransactionResult, ...]:
        raise SwarmError(ErrorCode.NOT_LEADER, "not in this term")

    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)
        store.answer = refuse
        await trio.sleep(5)
        await ref.tell(Touch(("z",)))
        await trio.sleep(5)
        assert planner.planned == [("a", "b", "c")]


async def test_wakeups_fire_when_due_and_the_newest_replaces_the_earlier(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b"), changes=False, wake={"a": 5.0, "b": 50.0})
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        await trio.sleep(1)
        planner.wake["b"] = 2.0
        await ref.tell(Touch(("b",)))
        await trio.sleep(1)
        await ref.tell(Touch(("a",)))  # replanning without a wakeup cancels the old one
        await trio.sleep(100)
        assert [(round(at), keys) for at, keys, _ in planner.calls] == [
            (0, ("a", "b")),
            (1, ("b",)),
            (2, ("a",)),
            (3, ("b",)),
        ]


async def test_wakeup_fires_after_the_wall_clock_jumps_forward(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",), changes=False, wake={"a": 3600.0})
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.sleep(100)
        TrioClock.skew = 3600.0
        try:
            await trio.sleep(11)
        finally:
            TrioClock.skew = 0.0
        assert len(planner.calls) == 2


async def test_waiting_keys_are_replanned_when_the_wall_clock_is_set_back(autojump_clock: Any) -> None:
    """A 5 s restart delay must not be extended by the size of the clock step."""
    planner = Recorder(first=("a", "b"), changes=False, wake={"a": 15.0, "b": 40.0})
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.sleep(2)
        TrioClock.skew = -3600.0
        try:
            await trio.sleep(11)
        finally:
            TrioClock.skew = 0.0
        assert planner.planned == [("a", "b"), ("a", "b")]


async def test_partially_planned_keys_continue_immediately(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b", "c", "d"), changes=False, again={"a": ("a",)})
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.testing.wait_all_tasks_blocked()
        assert planner.planned == [("a", "b", "c"), ("a", "d")]


async def test_watch_overrun_restarts_the_planner(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",), changes=False, wake={"a": 3.0})
    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)
        await trio.sleep(1)
        await ref.tell(Overrun())
        await trio.sleep(1)
        assert store.subscriptions == 2
        assert [(at, memory) for at, _, memory in planner.calls] == [
            (0, 0),
            (pytest.approx(1 + RESUBSCRIBE_DELAY_S), 0),
        ]
        await trio.sleep(10)
        assert len(planner.calls) == 2  # the earlier wakeup is discarded along with the planner's memory


@frozen
class Crash(Request[None]):
    pass


async def test_loop_resubscribes_after_the_store_restarts(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))

    class Crashing(FakeStore):
        @handles(Crash)
        def crash(self, request: Crash, turn: Turn[None]) -> None:
            raise RuntimeError("a bug")

    async with open_scope("s") as scope:
        ref = await scope.start("store", Crashing)
        await scope.start("loop", lambda: ControlLoop(planner, ref, TrioClock(), NoIds(), 1), restart=Restart.NEVER)
        await trio.sleep(0.05)  # a proposal is in flight
        with pytest.raises(SwarmError):
            await ref.ask(Crash(), timeout_s=1)
        await trio.sleep(5)
        assert set(planner.planned) == {("a",)} and len(planner.calls) >= 2


@define
class FailingPlanner(Recorder):
    """A planner that raises `bug` when it plans one of the keys in `bad`."""

    bad: frozenset[str] = frozenset()
    bug: type[Exception] = RecursionError
    aside: list[frozenset[str]] = field(factory=list)

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[int, Iterable[str]]:
        self.aside.append(frozenset(quarantined_ids))
        return 0, [key for key in self.first if key not in quarantined_ids]

    def plan(self, view: StoreView, keys: Collection[str], memory: int, now: Instant, ids: IdGenerator) -> Plan[int]:
        for key in keys:
            with working_on(key):
                if key in self.bad and key not in self.aside[-1]:
                    raise self.bug("of " + "endless " * 1000 + "length")
        return super().plan(view, keys, memory, now, ids)


@pytest.mark.parametrize("bug", [RecursionError, MemoryError, KeyError, AssertionError, ExceptionGroup])
async def test_object_that_crashes_the_planner_is_quarantined_and_others_are_planned(
    bug: type[Exception], autojump_clock: Any
) -> None:
    if bug is ExceptionGroup:
        bug = type("Several", (Exception,), {})
    planner, set_aside = FailingPlanner(first=tuple("abcde"), bad=frozenset("b"), bug=bug), QuarantineRegistry()
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner, set_aside=set_aside)
        await trio.sleep(1)
        assert planner.planned == [("a", "c", "d"), ("e",)]
        assert planner.aside == [frozenset(), frozenset(), frozenset("b")], "once may have been a want of memory"
        assert bug.__name__ in set_aside.describe_reason("b") and len(set_aside.describe_reason("b")) < 500
        assert not set_aside.describe_reason("a")

        planner.bad = frozenset()
        await ref.tell(Touch(("b",)))  # the object has changed
        await trio.sleep(1)
        assert planner.aside[-1] == frozenset()
        assert "b" in {key for keys in planner.planned for key in keys}
        assert not set_aside.describe_reason("b")


async def test_widely_spaced_failures_do_not_cause_quarantine(autojump_clock: Any) -> None:
    @define
    class Once(FailingPlanner):
        """A planner that fails on `b` only once each time the test sets `bad`."""

        def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[int, Iterable[str]]:
            self.bad = frozenset()
            return super().start(view, quarantined_ids)

    planner = Once(first=("a", "b"))
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        for count in range(1, 4):
            await trio.sleep(FAILURE_HISTORY_RESET_S + 1)
            planner.bad = frozenset("b")
            await ref.tell(Touch(("b",)))
            await trio.sleep(1)
            assert len(planner.aside) == 1 + count, "it has started over"
        assert set(planner.aside) == {frozenset()}


async def test_quarantining_many_objects_is_rate_limited(autojump_clock: Any) -> None:
    """Quarantining 1,600 services took 10 s of uninterrupted CPU time, and the cost grows quadratically."""
    keys = tuple(f"k{number:03}" for number in range(UNTHROTTLED_QUARANTINES_MAX + 10))
    planner = FailingPlanner(first=(*keys, "good"), bad=frozenset(keys))
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.sleep(QUARANTINE_DELAY_S / 2)
        assert len(planner.aside[-1]) == UNTHROTTLED_QUARANTINES_MAX
        await trio.sleep(20 * QUARANTINE_DELAY_S + 1)
        assert planner.aside[-1] == frozenset(keys)
        assert planner.planned == [("good",)]


async def test_bug_not_tied_to_an_object_restarts_the_planner_with_backoff(autojump_clock: Any) -> None:
    @define
    class Broken(Recorder):
        tries: list[float] = field(factory=list)

        def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[int, Iterable[str]]:
            self.tries.append(trio.current_time())
            if len(self.tries) < 5:
                raise ZeroDivisionError
            return 0, self.first

    planner = Broken(first=("a",))
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.sleep(60)
    assert planner.tries == [0, 1, 3, 7, 15]
    assert planner.planned == [("a",)]


async def test_bug_in_event_handling_restarts_the_planner(autojump_clock: Any) -> None:
    @define
    class Deaf(Recorder):
        def dirty(self, event: Event, memory: int) -> Iterable[str]:
            raise LookupError(event.object.id)

    planner = Deaf(first=("a",))
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        await trio.sleep(1)
        await ref.tell(Touch(("b",)))
        await trio.sleep(5)
    assert planner.planned == [("a",), ("a",)]
