"""Calls that only the leader answers: forwarded to it, undecoded, for as long as the leadership moves."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import trio
from attrs import evolve

from swarm.backoff import Backoff
from swarm.ca.identity import PeerRole
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError, find_refusal
from swarm.wire.calls import Incoming
from swarm.wire.mux.frames import OFFER, STREAM, caller_of
from swarm.wire.registry import WireMessage
from swarm.wire.remote import RemoteInlet
from swarm.wire.routing.delivery import Arrival
from swarm.wire.routing.link import Link

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

NO_LEADER_S = 4.0
"""Seconds that a caller waits for a reachable leader. An election takes a fraction of it."""
FAREWELL_S = 1.0
"""Seconds that a former leader has to answer the calls it accepted; a frozen one never will."""
RETRY_S = 0.01
"""Seconds before the first retry to find the leader, doubled up to `RETRY_S_MAX`.

News of a new leader ends the pause and resets it, since a leader that was just elected answers a moment later.
"""
RETRY_S_MAX = 0.16


class NoLeader(SwarmError):
    """No leader is known. A retry makes no sense before `Router.leader_moved` reports one."""

    def __init__(self, text: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text, details)


def about(declared: WireMessage) -> dict[str, str]:
    """Error details for developers. The text is for users, who know commands but not messages."""
    return {"message": declared.tag}


class LeaderForwarding:
    """Has the leader answer calls, whichever manager that is by then."""

    def __init__(self, nursery: trio.Nursery, router: Router) -> None:
        self._nursery = nursery
        self._router = router
        self._asked: dict[trio.CancelScope, Link] = {}
        """Calls that are waiting for a leader's answer, each with the link that carries it."""
        self._news = trio.Event()
        """Set, and replaced, whenever a different manager may answer."""

    def forward(self, arrival: Arrival) -> None:
        """Have the leader answer this call."""
        self._nursery.start_soon(self._forward, arrival)

    def retry(self) -> None:
        """Another manager may answer."""
        self._news.set()
        self._news = trio.Event()

    def leader_moved(self, address: str) -> None:
        """See `Router.leader_moved`."""
        self.retry()
        late = [scope for scope, link in self._asked.items() if address and link.remote_address != address]
        if late:
            self._nursery.start_soon(self._give_up, late)

    async def _give_up(self, late: list[trio.CancelScope]) -> None:
        await trio.sleep(FAREWELL_S)
        for scope in late:
            scope.cancel()

    async def _forward(self, arrival: Arrival) -> None:
        """Have the leader answer a call, whichever manager that is by then.

        Leadership may move while a call is in progress. A call that was refused with NOT_LEADER or never sent is
        retried until the caller's deadline, or until there has been no leader for `NO_LEADER_S`. So is a read that a
        lost leader did not answer. A write that may have taken effect is never repeated.
        """
        with _Guard(arrival):
            give_up_at, backoff = trio.current_time() + NO_LEADER_S, Backoff(RETRY_S, RETRY_S_MAX)
            while True:
                news = self._news
                try:
                    if self._router.leading:
                        return self._router.deliver(arrival)
                    link = await self._router.leader_link(arrival.declared)
                except SwarmError as error:
                    if not self._router.finds_leaders or trio.current_time() >= give_up_at:
                        raise
                    log.debug("%s waits for a leader: %s", arrival.declared.tag, error.text)
                    if isinstance(error, NoLeader):
                        backoff.delay_s = give_up_at - trio.current_time()
                else:
                    if await self._is_answered(link, arrival, give_up_at):
                        return None
                with trio.move_on_after(backoff.next_delay_s()):
                    await news.wait()
                    backoff.reset()

    async def _is_answered(self, link: Link, arrival: Arrival, give_up_at: float) -> bool:
        """Forward over this link. False when that manager did not lead and nothing was done."""
        declared, peer = arrival.declared, arrival.peer
        if peer.role is PeerRole.LOCAL:
            peer = evolve(peer, node_id=self._router.me.node_id)  # whose socket it was: the leader has one, too
        relay = _StreamRelay(arrival.incoming)
        scope = trio.CancelScope()
        self._asked[scope] = link
        try:
            with scope:
                await self._ask(link, arrival, relay, caller_of(peer, arrival.address))
            if scope.cancelled_caught:
                text = "leadership moved in the meantime; the request may have taken effect"
                raise SwarmError(ErrorCode.UNAVAILABLE, f"{text}: check before repeating it", about(declared))
        except SwarmError as refusal:
            undone = refusal.code is ErrorCode.NOT_LEADER
            read = declared.may_be_stale and refusal.code is ErrorCode.UNAVAILABLE
            if not (undone or read) or relay.begun or trio.current_time() >= give_up_at:
                raise
            return False
        finally:
            del self._asked[scope]
        return True

    async def _ask(self, link: Link, arrival: Arrival, relay: _StreamRelay, caller: Sequence[str]) -> None:
        incoming, opened = arrival.incoming, arrival.incoming.open
        options: dict[str, Any] = {"chain": opened.chain, "caller": caller}
        connection = link.connection(arrival.declared.lane)
        await connection.room()
        if opened.kind == OFFER:
            connection.call(None, OFFER, opened.tag, opened.body, **options)
        elif opened.kind == STREAM:
            window = max(1, opened.window)
            await relay.run(RemoteInlet(connection, arrival.declared, opened.body, window, **options))
        else:
            if opened.time_left_s is not None:
                options["time_left_s"] = incoming.deadline - trio.current_time()
            incoming.answer(await connection.answer_to(opened.kind, opened.tag, opened.body, **options))


class _Guard:
    """Wraps the task that forwards one call. Cancels it when the peer gives up or the deadline passes.

    A refusal becomes the answer, a bug an incident.
    """

    def __init__(self, arrival: Arrival) -> None:
        self._arrival = arrival
        self._incoming = incoming = arrival.incoming
        self._scope = trio.CancelScope(deadline=incoming.deadline)

    def __enter__(self) -> None:
        self._scope.__enter__()
        self._incoming.on_cancel(self._scope.cancel)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: Any) -> bool:
        if error is not None and (refusal := find_refusal(error)) is not None:
            self._incoming.fail(refusal)
        elif isinstance(error, trio.BrokenResourceError) and self._incoming.done:
            pass
        elif isinstance(error, Exception):
            self._incoming.fail(self._arrival.incident(error, self._incoming.open.tag))
        elif error is not None:
            caught = bool(self._scope.__exit__(kind, error, traceback))
            if caught:
                self._incoming.fail(AskTimeout("the leader did not answer in time"))
            return caught
        self._scope.__exit__(None, None, None)
        return error is not None


class _StreamRelay:
    """Passes on a stream from the leader, item by item."""

    __slots__ = ("begun", "incoming")

    def __init__(self, incoming: Incoming) -> None:
        self.incoming = incoming
        self.begun = False
        """Whether an item was passed on; from then on the stream cannot restart at another leader."""

    async def run(self, inlet: RemoteInlet[Any]) -> None:
        """Pass on items until the stream ends."""
        try:
            while True:
                body = await inlet.receive_body()
                self.begun = True
                await self.incoming.send(body)
        except trio.EndOfChannel:
            self.incoming.answer()
        finally:
            inlet.leave()
