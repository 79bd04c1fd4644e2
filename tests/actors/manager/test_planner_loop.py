"""The shell of every planner, against a store that is scripted by the test."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define, field, frozen

from swarm.actors.manager.planner_loop import (
    ASIDE_FREE,
    ASIDE_PAUSE_S,
    FORGOTTEN_S,
    ControlLoop,
    _Answered,
)
from swarm.actors.set_aside import SetAside
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.changes import Advance, GroupRefusal, GroupResult, Kind, RefusalCode
from swarm.model.events import Event
from swarm.model.ids import Ids, Instant, NodeId, TaskId, Version
from swarm.model.objects import Node
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.plan.base import Plan
from swarm.plan.quarantine import about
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
    on,
    open_scope,
)
from swarm.runtime.actor import SUBSCRIBE_AGAIN_S
from swarm.runtime.step import step

VIEW: Any = object()


class TrioClock:
    """Wall time that follows the virtual clock."""

    skew = 0.0

    def now(self) -> Instant:
        return Instant(1000.0 + trio.current_time() + self.skew)

    def monotonic(self) -> float:
        return trio.current_time()


class NoIds:
    def new(self) -> str:
        return "x" * 25


@frozen
class Touch(Message):
    """The store commits one batch that touches these keys."""

    keys: tuple[str, ...]


@frozen
class Overrun(Message):
    pass


def event(key: str) -> Event:
    return Event(Kind.NODE, None, Node(NodeId(key)))


def group(key: str) -> tuple[Advance, ...]:
    return (Advance(TaskId(key), desired=TaskState.SHUTDOWN),)


class FakeStore(Actor):
    """Answers proposals after `latency_s` with what `answer` says."""

    def __init__(self) -> None:
        self.sinks: list[Sink[Committed]] = []
        self.proposals: list[tuple[float, tuple[str, ...], int | None]] = []
        self.answer: Callable[[ProposeChanges], tuple[GroupResult, ...]] = lambda request: (None,) * len(request.groups)
        self.latency_s = 0.1
        self.subscriptions = 0

    @on(WatchStore)
    def watch(self, request: WatchStore, turn: StreamTurn[Committed]) -> None:
        self.subscriptions += 1
        self.sinks = [turn.sink]
        turn.sink.offer(Committed(VIEW, (), Version(1)))

    @on(Touch)
    def touch(self, message: Touch, turn: Turn[None]) -> None:
        for sink in self.sinks:
            sink.offer(Committed(VIEW, tuple(event(key) for key in message.keys), Version(2)))

    @on(Overrun)
    def overrun(self, message: Overrun, turn: Turn[None]) -> None:
        for sink in self.sinks:
            sink.fail(SwarmError(ErrorCode.OVERRUN, "too slow"))

    @on(ProposeChanges)
    def propose(self, request: ProposeChanges, turn: Turn[tuple[GroupResult, ...]]) -> None:
        keys = tuple(change.task_id for group in request.groups for change in group if isinstance(change, Advance))
        self.proposals.append((trio.current_time(), keys, request.term))
        self.answer_in_job(turn, self.later, request)

    async def later(self, request: ProposeChanges) -> tuple[GroupResult, ...]:
        await trio.sleep(self.latency_s)
        return self.answer(request)


@define
class Recorder:
    """A planner that changes one thing for every key, and remembers how often it planned."""

    name: str = "recorder"
    slice_keys: int = 3
    first: tuple[str, ...] = ()
    calls: list[tuple[float, tuple[str, ...], int]] = field(factory=list)
    wake: dict[str, float] = field(factory=dict)
    again: dict[str, tuple[str, ...]] = field(factory=dict)
    changes: bool = True

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[int, Iterable[str]]:
        return 0, self.first

    def dirty(self, event: Event, memory: int) -> Iterable[str]:
        return (str(event.object.id),)

    def plan(self, view: StoreView, keys: Collection[str], memory: int, now: Instant, ids: Ids) -> Plan[int]:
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
    scope: Scope, planner: Recorder, term: int = 7, set_aside: SetAside | None = None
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
        # one proposal holds all groups of a plan, carries the term, and the next slice waits for its answer
        assert store.proposals == [(0.0, ("a", "b", "c"), 7), (pytest.approx(0.1), ("d", "e"), 7)]


async def test_slices_without_changes_follow_at_once(autojump_clock: Any) -> None:
    planner = Recorder(first=tuple("abcdefgh"), changes=False)
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.testing.wait_all_tasks_blocked()
        assert planner.planned == [("a", "b", "c"), ("d", "e", "f"), ("g", "h")]
        assert trio.current_time() == 0


async def test_a_single_change_is_planned_at_once_and_a_burst_is_gathered(autojump_clock: Any) -> None:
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


async def test_refused_groups_make_the_slice_dirty_again(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b"))
    refused = GroupRefusal(RefusalCode.OUT_OF_DATE, Kind.TASK, "a", "out of date")
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        answers = iter([(refused, None), (None, None)])
        store.answer = lambda request: next(answers)
        await trio.sleep(10)
        assert planner.planned == [("a", "b"), ("a", "b")]


async def test_a_planner_that_is_always_refused_does_not_fill_the_log(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))
    refused = GroupRefusal(RefusalCode.EXISTS, Kind.TASK, "a", "exists")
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


async def test_what_a_refused_plan_left_for_later_waits_with_it(autojump_clock: Any) -> None:
    """Found by a simulated cluster whose store was full: the rest was refused and put off 100,000 times a moment."""
    planner = Recorder(first=("a",), again={"a": ("rest",)})
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)
        store.latency_s = 0.001

        def full(request: ProposeChanges) -> tuple[GroupResult, ...]:
            planner.again = {"a": ("rest",), "rest": ("rest",)}
            raise SwarmError(ErrorCode.UNAVAILABLE, "too many changes are under way")

        store.answer = full
        await trio.sleep(60)
        assert 10 < len(store.proposals) < 30


async def test_what_an_earlier_life_left_in_the_mailbox_is_no_news(autojump_clock: Any) -> None:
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
            assert loop.offer(_Answered(None, None))  # type: ignore[arg-type]  # a bug of the loop itself
            assert loop.offer(Committed(VIEW, (event("late"),), Version(2)))
            assert loop.offer(_Answered(("a",), None))
        await trio.sleep(1)
        assert planner.planned == [("a",), ("a",)], "the second life planned everything"
        assert len(lives) == 2, "nothing crashed it"


async def test_an_unknown_outcome_brings_no_memory_back_from_before_a_new_beginning(autojump_clock: Any) -> None:
    class Knowing(Recorder):
        starts = 0

        def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[int, Iterable[str]]:
            self.starts += 1
            return 100 * self.starts, self.first

    planner = Knowing(first=("a",))
    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)

        def unavailable(request: ProposeChanges) -> tuple[GroupResult, ...]:
            store.answer = lambda request: (None,)
            raise SwarmError(ErrorCode.UNAVAILABLE, "leadership was lost")

        store.answer, store.latency_s = unavailable, 5 * SUBSCRIBE_AGAIN_S
        await trio.testing.wait_all_tasks_blocked()
        await ref.tell(Overrun())
        await trio.sleep(2)
    assert [memory for _, _, memory in planner.calls] == [100, 200]


async def test_an_unknown_outcome_is_planned_again(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))
    async with open_scope("s") as scope:
        store, _ = await start(scope, planner)

        def unavailable(request: ProposeChanges) -> tuple[GroupResult, ...]:
            store.answer = lambda request: (None,)
            raise SwarmError(ErrorCode.UNAVAILABLE, "too much in flight")

        store.answer = unavailable
        await trio.sleep(10)
        assert planner.planned == [("a",), ("a",)]
        assert [memory for _, _, memory in planner.calls] == [0, 0]  # what it remembered may never have happened


async def test_a_manager_that_does_not_lead_stops_planning_quietly(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b", "c", "d"))

    def refuse(request: ProposeChanges) -> tuple[GroupResult, ...]:
        raise SwarmError(ErrorCode.NOT_LEADER, "not in this term")

    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)
        store.answer = refuse
        await trio.sleep(5)
        await ref.tell(Touch(("z",)))
        await trio.sleep(5)
        assert planner.planned == [("a", "b", "c")]


async def test_wakes_come_when_due_and_the_newest_replaces_the_earlier(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b"), changes=False, wake={"a": 5.0, "b": 50.0})
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        await trio.sleep(1)
        planner.wake["b"] = 2.0
        await ref.tell(Touch(("b",)))
        await trio.sleep(1)
        await ref.tell(Touch(("a",)))  # planned without a wake: the old one is void
        await trio.sleep(100)
        assert [(round(at), keys) for at, keys, _ in planner.calls] == [
            (0, ("a", "b")),
            (1, ("b",)),
            (2, ("a",)),
            (3, ("b",)),
        ]


async def test_a_wake_is_found_after_the_wall_clock_jumped(autojump_clock: Any) -> None:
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


async def test_all_that_waits_is_planned_anew_when_the_wall_clock_was_set_back(autojump_clock: Any) -> None:
    """A restart delay of 5 s does not last as long as the clock was wrong."""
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


async def test_keys_whose_planning_was_cut_short_follow_at_once(autojump_clock: Any) -> None:
    planner = Recorder(first=("a", "b", "c", "d"), changes=False, again={"a": ("a",)})
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.testing.wait_all_tasks_blocked()
        assert planner.planned == [("a", "b", "c"), ("a", "d")]


async def test_an_overrun_starts_anew(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",), changes=False, wake={"a": 3.0})
    async with open_scope("s") as scope:
        store, ref = await start(scope, planner)
        await trio.sleep(1)
        await ref.tell(Overrun())
        await trio.sleep(1)
        assert store.subscriptions == 2
        assert [(at, memory) for at, _, memory in planner.calls] == [
            (0, 0),
            (pytest.approx(1 + SUBSCRIBE_AGAIN_S), 0),
        ]
        await trio.sleep(10)
        assert len(planner.calls) == 2  # the wake of before is forgotten with the memory


@frozen
class Crash(Request[None]):
    pass


async def test_a_store_that_restarts_is_followed_again(autojump_clock: Any) -> None:
    planner = Recorder(first=("a",))

    class Crashing(FakeStore):
        @on(Crash)
        def crash(self, request: Crash, turn: Turn[None]) -> None:
            raise RuntimeError("a bug")

    async with open_scope("s") as scope:
        ref = await scope.start("store", Crashing)
        await scope.start("loop", lambda: ControlLoop(planner, ref, TrioClock(), NoIds(), 1), restart=Restart.NEVER)
        await trio.sleep(0.05)  # a proposal is under way
        with pytest.raises(SwarmError):
            await ref.ask(Crash(), timeout_s=1)
        await trio.sleep(5)
        assert set(planner.planned) == {("a",)} and len(planner.calls) >= 2


@define
class Failing(Recorder):
    """A planner that changes its memory, and then meets a bug in some of its keys."""

    bad: frozenset[str] = frozenset()
    bug: type[Exception] = RecursionError
    aside: list[frozenset[str]] = field(factory=list)

    def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[int, Iterable[str]]:
        self.aside.append(frozenset(aside))
        return 0, [key for key in self.first if key not in aside]

    def plan(self, view: StoreView, keys: Collection[str], memory: int, now: Instant, ids: Ids) -> Plan[int]:
        for key in keys:
            with about(key):
                if key in self.bad and key not in self.aside[-1]:
                    raise self.bug("of " + "endless " * 1000 + "length")
        return super().plan(view, keys, memory, now, ids)


@pytest.mark.parametrize("bug", [RecursionError, MemoryError, KeyError, AssertionError, ExceptionGroup])
async def test_an_object_that_a_planner_fails_on_is_set_aside_and_all_others_are_planned(
    bug: type[Exception], autojump_clock: Any
) -> None:
    if bug is ExceptionGroup:
        bug = type("Several", (Exception,), {})
    planner, set_aside = Failing(first=tuple("abcde"), bad=frozenset("b"), bug=bug), SetAside()
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner, set_aside=set_aside)
        await trio.sleep(1)
        assert planner.planned == [("a", "c", "d"), ("e",)]
        assert planner.aside == [frozenset(), frozenset(), frozenset("b")], "once may have been a want of memory"
        assert bug.__name__ in set_aside.why("b") and len(set_aside.why("b")) < 500
        assert not set_aside.why("a")

        planner.bad = frozenset()
        await ref.tell(Touch(("b",)))  # it has changed
        await trio.sleep(1)
        assert planner.aside[-1] == frozenset()
        assert "b" in {key for keys in planner.planned for key in keys}
        assert not set_aside.why("b")


async def test_failures_that_are_long_apart_set_nothing_aside(autojump_clock: Any) -> None:
    @define
    class Once(Failing):
        """Fails on `b` once each time that it is told to."""

        def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[int, Iterable[str]]:
            self.bad = frozenset()
            return super().start(view, aside)

    planner = Once(first=("a", "b"))
    async with open_scope("s") as scope:
        _, ref = await start(scope, planner)
        for count in range(1, 4):
            await trio.sleep(FORGOTTEN_S + 1)
            planner.bad = frozenset("b")
            await ref.tell(Touch(("b",)))
            await trio.sleep(1)
            assert len(planner.aside) == 1 + count, "it has started over"
        assert set(planner.aside) == {frozenset()}


async def test_a_bug_in_very_many_objects_leaves_the_leader_time_for_other_work(autojump_clock: Any) -> None:
    """1,600 services took 10 s of processor time without a pause, and ten times as many take a hundred times as long."""
    keys = tuple(f"k{number:03}" for number in range(ASIDE_FREE + 10))
    planner = Failing(first=(*keys, "good"), bad=frozenset(keys))
    async with open_scope("s") as scope:
        await start(scope, planner)
        await trio.sleep(ASIDE_PAUSE_S / 2)
        assert len(planner.aside[-1]) == ASIDE_FREE
        await trio.sleep(20 * ASIDE_PAUSE_S + 1)
        assert planner.aside[-1] == frozenset(keys)
        assert planner.planned == [("good",)]


async def test_a_bug_that_nothing_is_to_blame_for_makes_the_planner_begin_anew_ever_later(autojump_clock: Any) -> None:
    @define
    class Broken(Recorder):
        tries: list[float] = field(factory=list)

        def start(self, view: StoreView, aside: Collection[str] = ()) -> tuple[int, Iterable[str]]:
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


async def test_a_bug_in_taking_an_event_in_costs_a_new_beginning(autojump_clock: Any) -> None:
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
