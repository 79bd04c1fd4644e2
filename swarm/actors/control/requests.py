"""The two kinds of operators' requests, for the actors that answer them: a read, and a write of one atomic group.

Both start with a linearizable read and decide in a pure function. Everything that waits runs in a job, so that a slow
commit never delays a read. A bug in one request is reported to its caller only and does not affect other requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.model.changes import Group
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.transactions import check_versions, refused, signed
from swarm.runtime.actor import Actor
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError, unwrapping_refusals
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.routing.audit_trail import author_of as author_of

READ_TIMEOUT_S = 20.0
"""Longer than an election, so that a request survives one."""
COMMIT_TIMEOUT_S = 20.0
UNKNOWN = "the change may still take effect: check before repeating it"
NOT_COMMITTED = (
    f"too few managers have written the change to their disks in time; {UNKNOWN}; `swarm status` on each "
    "manager shows why"
)
ALONE = "the only manager cannot write to its disk"
DISK_CHECK_S = 0.5
"""Seconds between checks of the disk of a manager that is alone, while it has not committed a change."""
WRITE_TRIES = 32
"""When several requests change one object at once, only one succeeds at a time. This many machines may be removed at
once."""
DRAIN_S = 3.0
"""Seconds that requests under way have at an orderly stop."""

R = TypeVar("R")
T = TypeVar("T")
Read = Callable[[StoreView], R]


class OperatorsActor(Actor):
    """Base of the actors that answer operators. It changes the store, and reaches other actors, only by messages."""

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._store = manager.store
        self._raft = manager.raft
        self._local = manager.view
        self._me = manager.node_id
        self._clock = manager.clock
        self._under_way = 0
        self._idle = trio.Event()
        self._incident = manager.router.incident

    def _read(self, turn: Turn[R], stale: bool, answer: Read[R]) -> None:
        """Answer from the local view (`stale`), or from one that contains every commit until now."""

        async def read() -> R:
            return answer(self._local() if stale else await self._barrier())

        self.answer_in_job(turn, read)

    def _write(self, turn: Turn[R], decide: Callable[[StoreView], tuple[Group, Read[R]]]) -> None:
        """Commit the group that `decide` makes from the newest view, then answer from the view that contains it."""

        async def decided(view: StoreView) -> tuple[Group, Read[R]]:
            return decide(view)

        async def write() -> R:
            answer = await self._commit_newest(decided, self._author(turn))
            return answer(self._local())

        self.answer_in_job(turn, write)

    def _write_then_read(self, turn: Turn[R], decide: Callable[[StoreView], Group], answer: Read[R]) -> None:
        """A write whose answer needs nothing of the decision."""
        self._write(turn, lambda view: (decide(view), answer))

    def _write_and_return(self, turn: Turn[R], decide: Callable[[StoreView], tuple[R, Group]]) -> None:
        """A write whose answer comes with the decision, such as what is removed."""

        def decided(view: StoreView) -> tuple[Group, Read[R]]:
            answer, group = decide(view)
            return group, lambda after: answer

        self._write(turn, decided)

    async def _commit_newest(
        self, decide: Callable[[StoreView], Awaitable[tuple[Group, T]]], author: NodeId | None
    ) -> T:
        """Commit what `decide` makes from the newest view, for an operator of the node `author`, or None for a node's report.

        Repeats this when the store refuses the group because another change came first.
        On the repetition `decide` refuses a client that named an outdated version, or wants something that was taken,
        with a suitable error. An empty group is not committed. The view may move on while `decide` waits: the store judges
        the group by the versions of its objects.
        """
        for tries_left in reversed(range(WRITE_TRIES)):
            view = await self._barrier()
            group, decided = await decide(view)
            if author is not None:
                group = authorize_changes(view, group, author)
            check_versions(view, group)
            if author is not None:
                group = signed(view, group, author, self._clock.now())
            refusal = await self._commit(group) if group else None
            if refusal is None:
                break
            if not tries_left:
                raise refusal
        return decided

    async def _barrier(self) -> StoreView:
        return await self._store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)

    async def _commit(self, group: Group) -> SwarmError | None:
        """Commit the group. Returns the store's refusal, or None when the group was applied."""
        status = await self._raft_status()
        is_alone = len(status.members) == 1
        if status.problem and is_alone:
            raise SwarmError(ErrorCode.UNAVAILABLE, f"nothing can be changed: {ALONE}: {status.problem}")
        try:
            asked = partial(self._store.ask, ProposeChanges((group,)), timeout_s=COMMIT_TIMEOUT_S)
            return refused(await (self._unless_stuck(asked) if is_alone else asked()))
        except AskTimeout:
            problem = (await self._raft_status()).problem
            raise AskTimeout(f"{problem}; {UNKNOWN}" if problem else NOT_COMMITTED) from None

    async def _unless_stuck(self, propose: Callable[[], Awaitable[T]]) -> T:
        """The answer to `propose`. Fails as soon as this manager's disk refuses writes: it has no successor."""
        outcome: list[T | SwarmError] = []

        async def answer() -> None:
            try:
                outcome.append(await propose())
            except SwarmError as error:
                outcome.append(error)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(answer)
            problem = ""
            while not problem:
                await trio.sleep(DISK_CHECK_S)
                problem = (await self._raft_status()).problem
            outcome.append(SwarmError(ErrorCode.UNAVAILABLE, f"{ALONE}: {problem}; {UNKNOWN}"))
            nursery.cancel_scope.cancel()
        if isinstance(outcome[0], SwarmError):
            raise outcome[0]
        return outcome[0]

    async def _raft_status(self) -> RaftStatusView:
        return await self._raft.ask(GetRaftStatus(), timeout_s=READ_TIMEOUT_S)

    def answer_in_job(self, turn: Turn[R], function: Callable[..., Awaitable[R]], *args: Any, name: str = "") -> None:
        """Like `Actor.answer_in_job`, but counted, so that an orderly stop waits for it. A bug becomes an error for the
        caller."""

        async def counted() -> R:
            try:
                with unwrapping_refusals():
                    return await function(*args)
            except SwarmError:
                raise
            except Exception as bug:
                raise self._incident(bug, type(self).__name__) from None
            finally:
                self._under_way -= 1
                if not self._under_way:
                    self._idle.set()
                    self._idle = trio.Event()

        self._under_way += 1
        super().answer_in_job(turn, counted, name=name or getattr(function, "__name__", ""))

    def _tell_in_job(
        self, turn: StreamTurn[R], function: Callable[..., Awaitable[None]], *args: Any
    ) -> trio.CancelScope:
        """Run `function` in a job that sends to the stream's sink. A bug fails the stream. Returns the job's scope."""

        async def guarded() -> None:
            try:
                with unwrapping_refusals():
                    await function(*args)
            except SwarmError:
                raise
            except Exception as bug:
                turn.sink.fail(self._incident(bug, function.__name__))

        return self.job(guarded, name=function.__name__)

    async def stopping(self) -> None:
        """Wait for the requests under way. Another manager leads by now, and commits their changes."""
        with trio.move_on_after(DRAIN_S):
            while self._under_way:
                await self._idle.wait()

    def _author(self, turn: Turn[R]) -> NodeId:
        return author_of(turn.caller, self._me)


@contextmanager
def ending(sink: Sink[T]) -> Iterator[None]:
    """End the stream as the block ends: complete, or with its `SwarmError`. A reader that has left is no error."""
    try:
        yield
    except SwarmError as error:
        sink.fail(error)
    except trio.BrokenResourceError:
        pass
    except trio.EndOfChannel:  # of a watch of the store
        sink.fail(SwarmError(ErrorCode.UNAVAILABLE, "the leader changed"))
    else:
        sink.close()
