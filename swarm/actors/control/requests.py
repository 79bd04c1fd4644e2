"""Implements the two kinds of operator request for the API actors: reads, and writes of a single transaction.

Both start with a linearizable read and then call a pure function. Anything that blocks runs in a job, so a slow commit
never delays a read. A bug in one request is reported only to its caller and does not affect other requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any, TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.store.messages import ProposeChanges, ReadBarrier
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX
from swarm.plan.rehearsals import check_rehearsal_changes
from swarm.plan.requests.authorization import add_quota_guards, authorize_changes
from swarm.plan.requests.route_inheritance import pass_on_access_rules
from swarm.plan.requests.stack_registration import register_new_stacks
from swarm.plan.requests.transactions import check_manager_versions, find_commit_error, set_change_authors
from swarm.runtime.actor import Actor
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError, unwrap_swarm_errors
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn, Turn
from swarm.wire.routing.audit_trail import format_author as format_author

READ_TIMEOUT_S = 20.0
"""Seconds to wait for a read. The timeout is longer than a leader election, so a request does not fail because of an
election.
"""
COMMIT_TIMEOUT_S = 20.0
OUTCOME_UNKNOWN_MESSAGE = "the change may still take effect: check whether it was applied before retrying"
NOT_COMMITTED_MESSAGE = (
    f"too few managers wrote the change to disk in time; {OUTCOME_UNKNOWN_MESSAGE}; run `swarm status` on each "
    "manager to see why"
)
SOLE_MANAGER_DISK_MESSAGE = "the only manager cannot write to its disk"
DISK_CHECK_INTERVAL_S = 0.5
"""Seconds between disk health checks while a cluster's only manager waits for a commit."""
WRITE_ATTEMPTS_MAX = 32
"""The maximum number of attempts for a write that conflicts with other writes.

When several writes to one object run concurrently, only one succeeds per attempt. This limit is therefore also the
number of nodes that can be removed concurrently.
"""
SHUTDOWN_GRACE_S = 3.0
"""Seconds that in-flight requests get to finish during a graceful shutdown."""

R = TypeVar("R")
T = TypeVar("T")
ReplyBuilder = Callable[[StoreView], R]


class OperatorApiActor(Actor):
    """The base class of actors that handle operator requests. These actors change the store and communicate with other
    actors only by sending messages.
    """

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._store = manager.store
        self._raft = manager.raft
        self._local_view = manager.view
        self._node_id = manager.node_id
        self._clock = manager.clock
        self._in_flight = 0
        self._idle = trio.Event()
        self._report_bug = manager.router.report_bug

    def _serve_read(self, turn: Turn[R], allow_stale: bool, build_reply: ReplyBuilder[R]) -> None:
        """Reply from the local view if `allow_stale` is set, or else from a view that includes every commit so far."""

        async def read() -> R:
            return build_reply(self._local_view() if allow_stale else await self._read_latest_view())

        self.answer_in_job(turn, read)

    def _serve_write(
        self,
        turn: Turn[R],
        decide: Callable[[StoreView], tuple[Transaction, ReplyBuilder[R]]],
        prepare: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Commit the transaction that `decide` builds from the latest view, then reply from a view that includes it.
        `prepare` runs first.
        """

        async def decide_async(view: StoreView) -> tuple[Transaction, ReplyBuilder[R]]:
            return decide(view)

        async def write() -> R:
            if prepare is not None:
                await prepare()
            answer = await self._commit_with_retry(decide_async, self._get_author(turn))
            return answer(self._local_view())

        self.answer_in_job(turn, write)

    def _write_then_read(
        self, turn: Turn[R], decide: Callable[[StoreView], Transaction], build_reply: ReplyBuilder[R]
    ) -> None:
        """Commit a write, then compute the reply solely from the store view that includes the write."""
        self._serve_write(turn, lambda view: (decide(view), build_reply))

    def _write_and_return(self, turn: Turn[R], decide: Callable[[StoreView], tuple[R, Transaction]]) -> None:
        """Commit the transaction that `decide` returns, and reply with the value that `decide` returns alongside it,
        such as a list of removed objects.
        """

        def decide_with_reply(view: StoreView) -> tuple[Transaction, ReplyBuilder[R]]:
            answer, group = decide(view)
            return group, lambda after: answer

        self._serve_write(turn, decide_with_reply)

    async def _commit_with_retry(
        self, decide: Callable[[StoreView], Awaitable[tuple[Transaction, T]]], author: NodeId | None
    ) -> T:
        """Commit the transaction that `decide` builds from the latest view, retrying on conflict. Return the value that
        `decide` returns alongside the transaction.

        `author` identifies the operator, or is None for a node's own report. On a retry, `decide` sees the winning
        change and raises a suitable error if the client's version is stale or the requested resource was taken.

        An empty transaction is not committed. The state may change while `decide` is waiting, which is safe because the
        store checks the version of each object in the transaction.
        """
        for tries_left in reversed(range(WRITE_ATTEMPTS_MAX)):
            view = await self._read_latest_view()
            group, decided = await decide(view)
            if author is not None:
                group = register_new_stacks(view, authorize_changes(view, group, author), author, self._clock.now())
                group, _ = pass_on_access_rules(view, group, author, self._clock.now())
                group = add_quota_guards(view, group, author)
            check_manager_versions(view, group)
            check_rehearsal_changes(view, group)
            if author is not None:
                group = set_change_authors(view, group, author, self._clock.now())
            refusal = await self._commit(group) if group else None
            if refusal is None:
                break
            if not tries_left:
                raise refusal
        return decided

    async def _read_latest_view(self) -> StoreView:
        return await self._store.ask(ReadBarrier(), timeout_s=READ_TIMEOUT_S)

    async def _commit(self, transaction: Transaction) -> SwarmError | None:
        """Commit the transaction. Return the store's rejection, or None if it was applied."""
        status = await self._fetch_raft_status()
        is_alone = len(status.members) == 1
        if status.problem and is_alone:
            raise SwarmError(
                ErrorCode.UNAVAILABLE, f"cannot commit changes: {SOLE_MANAGER_DISK_MESSAGE}: {status.problem}"
            )
        try:
            propose = partial(self._store.ask, ProposeChanges((transaction,)), timeout_s=COMMIT_TIMEOUT_S)
            return find_commit_error(await (self._propose_with_disk_check(propose) if is_alone else propose()))
        except AskTimeout:
            # The entry may already be in the Raft log and commit later, so the outcome is unknown.
            problem = (await self._fetch_raft_status()).problem
            raise AskTimeout(f"{problem}; {OUTCOME_UNKNOWN_MESSAGE}" if problem else NOT_COMMITTED_MESSAGE) from None

    async def _propose_with_disk_check(self, propose: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `propose`, but fail as soon as this manager's disk rejects writes.

        This is for a cluster's only manager, where no other manager can take over and commit the change.
        """
        outcome: list[T | SwarmError] = []

        async def run_proposal() -> None:
            try:
                outcome.append(await propose())
            except SwarmError as error:
                outcome.append(error)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_proposal)
            problem = ""
            while not problem:
                await trio.sleep(DISK_CHECK_INTERVAL_S)
                problem = (await self._fetch_raft_status()).problem
            outcome.append(
                SwarmError(ErrorCode.UNAVAILABLE, f"{SOLE_MANAGER_DISK_MESSAGE}: {problem}; {OUTCOME_UNKNOWN_MESSAGE}")
            )
            nursery.cancel_scope.cancel()
        if isinstance(outcome[0], SwarmError):
            raise outcome[0]
        return outcome[0]

    async def _fetch_raft_status(self) -> RaftStatusView:
        return await self._raft.ask(GetRaftStatus(), timeout_s=READ_TIMEOUT_S)

    def answer_in_job(self, turn: Turn[R], function: Callable[..., Awaitable[R]], *args: Any, name: str = "") -> None:
        """Reply from a job like `Actor.answer_in_job`, and track it so that a graceful shutdown waits for it.

        An unexpected exception is returned to the caller as an error.
        """

        async def run_tracked() -> R:
            try:
                with unwrap_swarm_errors():
                    return await function(*args)
            except SwarmError:
                raise
            except Exception as bug:
                raise self._report_bug(bug, type(self).__name__) from None
            finally:
                self._in_flight -= 1
                if not self._in_flight:
                    self._idle.set()
                    self._idle = trio.Event()

        self._in_flight += 1
        super().answer_in_job(turn, run_tracked, name=name or getattr(function, "__name__", ""))

    def _stream_in_job(
        self, turn: StreamTurn[R], function: Callable[..., Awaitable[None]], *args: Any
    ) -> trio.CancelScope:
        """Run `function` in a job that writes to the stream's sink, and return its cancel scope. A bug fails the stream."""

        async def run_guarded() -> None:
            try:
                with unwrap_swarm_errors():
                    await function(*args)
            except SwarmError:
                raise
            except Exception as bug:
                turn.sink.fail(self._report_bug(bug, function.__name__))

        return self.job(run_guarded, name=function.__name__)

    async def on_stop(self) -> None:
        """Wait for in-flight requests to finish. When this actor stops, another manager has already become the leader
        and commits the requests' changes.
        """
        with trio.move_on_after(SHUTDOWN_GRACE_S):
            while self._in_flight:
                await self._idle.wait()

    def _get_author(self, turn: Turn[R]) -> NodeId:
        return format_author(turn.caller, self._node_id)


class QuotaApiActor(OperatorApiActor):
    """The base class of the API actors whose writes can use up a quota."""

    async def _commit_with_retry(
        self, decide: Callable[[StoreView], Awaitable[tuple[Transaction, T]]], author: NodeId | None
    ) -> T:
        """Commit a write, serializing the writes of users who have a quota.

        The store detects conflicts by object, so two new services or configs could each fit the quota and exceed it
        together. Releases do not take this lock; see `add_quota_guards`.
        """
        cluster = self._local_view().cluster
        users = () if cluster is None else cluster.people
        has_quota = any(user.quota is not None and USER_PREFIX + user.name == author for user in users)
        async with self._manager.quota_lock if has_quota else nullcontext():
            return await super()._commit_with_retry(decide, author)


@contextmanager
def closing_sink(sink: Sink[T]) -> Iterator[None]:
    """Close the stream when the block exits, or fail it with the block's `SwarmError`. A disconnected reader is ignored."""
    try:
        yield
    except SwarmError as error:
        sink.fail(error)
    except trio.BrokenResourceError:
        pass
    except trio.EndOfChannel:  # the store watch has ended
        sink.fail(SwarmError(ErrorCode.UNAVAILABLE, "the leader changed while the stream was open"))
    else:
        sink.close()
