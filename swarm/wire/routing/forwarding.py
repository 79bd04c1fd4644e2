"""Forwards leader-only calls to the leader without decoding them, and retries them while leadership changes."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import trio
from attrs import evolve

from swarm.backoff import Backoff
from swarm.ca.identity import Peer, PeerRole
from swarm.model.error_causes import ErrorCause, find_cause
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError, find_swarm_error
from swarm.wire.calls import IncomingCall
from swarm.wire.errors import make_outcome_unknown_error
from swarm.wire.mux.frames import OFFER, STREAM, encode_caller
from swarm.wire.registry import WireMessage
from swarm.wire.remote import RemoteInlet
from swarm.wire.routing.delivery import AuthorizedCall
from swarm.wire.routing.link import Link

if TYPE_CHECKING:
    from swarm.wire.routing.router import Router

log = logging.getLogger(__name__)

LEADER_WAIT_TIMEOUT_S = 4.0
"""Seconds that a call waits for a reachable leader. An election takes a fraction of this."""
FORMER_LEADER_GRACE_S = 1.0
"""Seconds to wait for a former leader to answer the calls that it had accepted. The wait is limited because a frozen
leader would never answer.
"""
RETRY_DELAY_S = 0.01
"""The initial delay between attempts to find the leader. It doubles up to `RETRY_DELAY_MAX_S`.

A leader change interrupts the delay and resets the backoff, since a newly elected leader starts answering very soon.
"""
RETRY_DELAY_MAX_S = 0.16


class NoLeader(SwarmError):
    """No leader is known. Retrying is pointless until `Router.notify_leader_changed` reports one."""

    def __init__(self, text: str, details: Mapping[str, str] | None = None) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, text, details)


def make_error_details(declaration: WireMessage) -> dict[str, str]:
    """Return error details that identify the wire message, for developers. The error text omits the message's name,
    because users only know the commands that they ran.
    """
    return {"message": declaration.tag}


class LeaderForwarding:
    """Forwards calls to whichever manager is currently the leader."""

    def __init__(self, nursery: trio.Nursery, router: Router) -> None:
        self._nursery = nursery
        self._router = router
        self._in_flight: dict[trio.CancelScope, Link] = {}
        """The calls that are waiting for a leader's reply, each with the link that carries it."""
        self._leader_changed = trio.Event()
        """The event that is set, and then replaced, whenever the leader may have changed."""

    def forward(self, authorized_call: AuthorizedCall) -> None:
        """Forward this call to the leader in the background."""
        self._nursery.start_soon(self._forward_to_leader, authorized_call)

    def retry(self) -> None:
        """Wake the waiting calls so that they retry, because the leader may have changed."""
        self._leader_changed.set()
        self._leader_changed = trio.Event()

    def handle_leader_change(self, address: str) -> None:
        """Retry waiting calls, and schedule the cancellation of calls sent to a former leader. See
        `Router.notify_leader_changed`.
        """
        self.retry()
        late = [scope for scope, link in self._in_flight.items() if address and link.remote_address != address]
        if late:
            self._nursery.start_soon(self._cancel_after_grace_period, late)

    async def _cancel_after_grace_period(self, scopes: list[trio.CancelScope]) -> None:
        await trio.sleep(FORMER_LEADER_GRACE_S)
        for scope in scopes:
            scope.cancel()

    async def _forward_to_leader(self, authorized_call: AuthorizedCall) -> None:
        """Forward a call to whichever manager is currently the leader.

        Leadership may change while a call is in progress. A call that was rejected with NOT_LEADER or never sent is
        retried until the caller's deadline, or until there has been no leader for `LEADER_WAIT_TIMEOUT_S`. The same applies to a
        read that a lost leader did not answer. A write that may have taken effect is never retried.
        """
        with _ForwardingScope(authorized_call):
            give_up_at, backoff = trio.current_time() + LEADER_WAIT_TIMEOUT_S, Backoff(RETRY_DELAY_S, RETRY_DELAY_MAX_S)
            while True:
                # Take the event before the attempt, so that a leader change during the attempt is not missed.
                leader_changed = self._leader_changed
                try:
                    if self._router.leading:
                        return self._router.deliver(authorized_call)
                    link = await self._router.get_leader_link(authorized_call.declared)
                except SwarmError as error:
                    if not self._router.can_find_leader or trio.current_time() >= give_up_at:
                        raise
                    log.debug("request %s is waiting for a leader: %s", authorized_call.declared.tag, error.text)
                    # Polling cannot help while no leader is known, so just wait for the leader change.
                    if isinstance(error, NoLeader):
                        backoff.delay_s = give_up_at - trio.current_time()
                else:
                    if await self._try_forward(link, authorized_call, give_up_at):
                        return None
                with trio.move_on_after(backoff.next_delay_s()):
                    await leader_changed.wait()
                    backoff.reset()

    async def _try_forward(self, link: Link, authorized_call: AuthorizedCall, give_up_at: float) -> bool:
        """Forward the call over this link. Return False if it should be retried, because it had no effect or is a read."""
        declared, peer = authorized_call.declared, authorized_call.peer
        if peer.role is PeerRole.LOCAL:
            # say which node's socket it was, since the leader has one too
            peer = evolve(peer, node_id=self._router.me.node_id)
        relay = _StreamRelay(authorized_call.incoming)
        scope = trio.CancelScope()
        self._in_flight[scope] = link
        try:
            with scope:
                await self._relay_call(link, authorized_call, relay, encode_caller(peer, authorized_call.address))
            if scope.cancelled_caught:
                raise make_outcome_unknown_error("the leader changed during the request", make_error_details(declared))
        except SwarmError as refusal:
            if self._may_concern_another_node(refusal, peer):
                text = "the call to the leader was interrupted by a change in the membership of the cluster"
                raise SwarmError(ErrorCode.UNAVAILABLE, text, make_error_details(declared)) from None
            undone = refusal.code is ErrorCode.NOT_LEADER
            read = declared.may_be_stale and refusal.code is ErrorCode.UNAVAILABLE
            if not (undone or read) or relay.begun or trio.current_time() >= give_up_at:
                raise
            return False
        finally:
            del self._in_flight[scope]
        return True

    def _may_concern_another_node(self, error: SwarmError, caller: Peer) -> bool:
        """Return True if the error reports a removal that the calling node could mistake for its own.

        The removed node may be this manager or the leader, and a node that believes it was removed stops its proxy. If
        the caller was removed, this manager refuses its next call after applying the removal.
        """
        return (
            caller.role in (PeerRole.WORKER, PeerRole.MANAGER)
            and caller.node_id not in self._router.removed
            and find_cause(error) in (ErrorCause.NODE_REMOVED, ErrorCause.CLOSED_LOCALLY)
        )

    async def _relay_call(
        self, link: Link, authorized_call: AuthorizedCall, relay: _StreamRelay, caller: Sequence[str]
    ) -> None:
        incoming, opened = authorized_call.incoming, authorized_call.incoming.open
        options: dict[str, Any] = {"chain": opened.chain, "caller": caller}
        connection = link.connection(authorized_call.declared.lane)
        await connection.wait_for_space()
        if opened.kind == OFFER:
            connection.call(None, OFFER, opened.tag, opened.body, **options)
        elif opened.kind == STREAM:
            window = max(1, opened.window)
            await relay.run(RemoteInlet(connection, authorized_call.declared, opened.body, window, **options))
        else:
            if opened.time_left_s is not None:
                options["time_left_s"] = incoming.deadline - trio.current_time()
            incoming.answer(await connection.call_and_wait(opened.kind, opened.tag, opened.body, **options))


class _ForwardingScope:
    """A context manager around the forwarding of one call. It cancels the work when the peer cancels or the deadline
    passes.

    A `SwarmError` is sent as the reply, and any other exception is reported as a bug.
    """

    def __init__(self, authorized_call: AuthorizedCall) -> None:
        self._arrival = authorized_call
        self._incoming = incoming = authorized_call.incoming
        self._scope = trio.CancelScope(deadline=incoming.deadline)

    def __enter__(self) -> None:
        self._scope.__enter__()
        self._incoming.on_cancel(self._scope.cancel)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: Any) -> bool:
        if error is not None and (refusal := find_swarm_error(error)) is not None:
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
    """Relays a stream from the leader, item by item."""

    __slots__ = ("begun", "incoming")

    def __init__(self, incoming: IncomingCall) -> None:
        self.incoming = incoming
        self.begun = False
        """Whether a stream item has already been relayed to the caller. After that, the stream cannot be restarted on
        another leader.
        """

    async def run(self, leader_stream: RemoteInlet[Any]) -> None:
        """Relay items until the stream ends."""
        try:
            while True:
                body = await leader_stream.receive_body()
                self.begun = True
                await self.incoming.send(body)
        except trio.EndOfChannel:
            self.incoming.answer()
        finally:
            leader_stream.leave()
