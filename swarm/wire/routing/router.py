"""Routes each message to a local actor or to the leader. This is the only path from a link to a mailbox.

    IncomingCall             a peer's call, until it is answered, rejected or canceled (wire/calls.py)
       │  Router.handle      checks the tag, the sender's role, where it is handled, and the kind of call
    AuthorizedCall           the call and its effective sender
       ├── handled here ───────────> LocalDelivery       decoded, into the actor's mailbox
       │                                  │  ^
       │     this node lost leadership    v  │   this node became the leader
       └── handled by the leader ──> LeaderForwarding    undecoded, over a link, one hop at most

Both paths reply to the `IncomingCall`. Callers on this node take the same route through `local`. An error is sent as a
code, text and details. A bug is sent as INTERNAL with an incident number, under which the traceback is logged. The
router never blocks; work that must wait runs as a task in its nursery. The node that handles a request reports it to
its `AuditTrail`.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager
from typing import Any, Protocol, TypeAlias

import trio

import swarm
from swarm.ca.identity import ANONYMOUS, Peer, PeerRole
from swarm.model.error_causes import CAUSE_DETAIL, ErrorCause
from swarm.model.released_phrases import ReleasedPhrase
from swarm.ports.entropy import Entropy
from swarm.ports.network.net import DialError
from swarm.runtime.context import localize_chain
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.local import LocalRef
from swarm.wire.audit_rules import AuditOperation, AuditScope, describe_request, get_audit_scope
from swarm.wire.authorize import LocalOnlyError, authorize_sender
from swarm.wire.calls import AnyLink, IncomingCall
from swarm.wire.codec import decode_message
from swarm.wire.mux.frames import CALL_KIND_NAMES, TELL, FrameError, decode_caller
from swarm.wire.registry import NODES, At, WireMessage, find_declaration_by_tag
from swarm.wire.routing.audit_trail import AuditTrail
from swarm.wire.routing.delivery import AuthorizedCall, LocalDelivery
from swarm.wire.routing.forwarding import LeaderForwarding, make_error_details
from swarm.wire.routing.link import Link
from swarm.wire.routing.routed_ref import RoutedRef

log = logging.getLogger(__name__)

LEADER_LINK_TIMEOUT_S = 10.0
"""Seconds to wait for a link to the leader when a call has no deadline of its own, as with `stream` and `tell` calls."""

NOT_A_MANAGER_MESSAGE = (
    "this node is a worker; only managers can handle cluster-wide requests: run the command on a manager"
)


LeaderLinkProvider: TypeAlias = Callable[[], Awaitable[Link]]


class UserAuthorizer(Protocol):
    """Decides which requests a user may make."""

    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        """Authorize a user's message, and return the function that redacts each reply for that user. Raises DENIED."""
        ...


class _DenyAllUsers:
    def admit(self, peer: Peer, message: Any) -> Callable[[Any], Any]:
        raise SwarmError(ErrorCode.DENIED, "only managers can authorize users of the cluster")


DENY_ALL_USERS = _DenyAllUsers()


class Router:
    """A node's message router. Create it with `open_router`, or construct it directly and pass a nursery in which to
    run the calls that have to wait.
    """

    def __init__(self, nursery: trio.Nursery, entropy: Entropy) -> None:
        self.me: Peer = ANONYMOUS
        """This node's identity according to its certificate. It is updated whenever the certificate changes."""
        self.removed: Container[str] = frozenset()
        """The IDs of nodes that were removed from the cluster. All their messages are rejected."""
        self.people: UserAuthorizer = DENY_ALL_USERS
        """The authorizer that checks every message from a user."""
        self.audit = AuditTrail(nursery)
        self._nursery = nursery
        self._entropy = entropy
        self._actors: dict[str, LocalRef] = {}
        self._leading: Callable[[], bool] | None = None
        self._leader_link: LeaderLinkProvider | None = None
        self._forwarding = LeaderForwarding(nursery, self)
        self._delivery = LocalDelivery(
            nursery, self._forwarding.forward, self.audit, lambda chain: localize_chain(chain, self.me.node_id)
        )

    # --- local actors and leadership --------------------------------------------------------------------------------
    def register(self, name: str, ref: LocalRef) -> None:
        """Route messages for `name` to `ref` from now on."""
        self._actors[name] = ref
        self._forwarding.retry()

    def unregister(self, name: str) -> None:
        """Reject messages for `name` from now on."""
        self._actors.pop(name, None)

    def enter_manager_role(self, leading: Callable[[], bool], leader_link: LeaderLinkProvider) -> None:
        """Start routing as a manager. `leading` returns whether this node is the leader; `leader_link` returns a link
        to the leader.

        If there is no leader, `leader_link` raises `NoLeader`, another `SwarmError` (NOT_LEADER, UNAVAILABLE) or
        `DialError`.
        """
        self._leading, self._leader_link = leading, leader_link
        self._forwarding.retry()

    def exit_manager_role(self) -> None:
        """Stop routing as a manager."""
        self._leading = self._leader_link = None
        self.people = DENY_ALL_USERS
        self.audit.explain_full_log = None
        self._forwarding.retry()

    def notify_leader_changed(self, address: str) -> None:
        """Record that the manager at `address` is now the leader, and wake waiting calls. An empty address means that
        no leader is known.

        Calls that were sent to other managers get another `FORMER_LEADER_GRACE_S` to be answered.
        """
        self._forwarding.handle_leader_change(address)

    @property
    def can_find_leader(self) -> bool:
        """Whether this node is a manager, and so will eventually learn who the leader is."""
        return self._leader_link is not None

    @property
    def leading(self) -> bool:
        """Whether this node is the leader."""
        return self._leading is not None and self._leading()

    def local(self, actor_name: str) -> RoutedRef:
        """Return a reference to the actor named `actor_name`. Leader-only messages are routed to that actor on the leader, and
        all other messages to the local actor.

        Callers act with this node's ID and role, and are authorized as they would be over a link.
        """
        return RoutedRef(self, actor_name)

    def find_local_actor(self, name: str) -> LocalRef | None:
        """Return this node's own actor, bypassing authorization, or None if it is not running."""
        return self._actors.get(name)

    def get_actor(self, declaration: WireMessage) -> LocalRef:
        """Return the local actor that handles a message. Raises UNAVAILABLE with the reason if it is not running."""
        actor = self._actors.get(declaration.to)
        if actor is not None:
            return actor
        is_here = declaration.at is At.NODE or self.me.role is PeerRole.MANAGER
        text = "this node is starting or stopping" if is_here else NOT_A_MANAGER_MESSAGE
        raise SwarmError(ErrorCode.UNAVAILABLE, text, make_error_details(declaration))

    async def get_leader_link(self, declaration: WireMessage) -> Link:
        """Return a link to the leader. Raises NOT_LEADER or UNAVAILABLE with the reason if there is none."""
        if self._leader_link is None:
            starting = self.me.role is PeerRole.MANAGER
            text = "this manager is starting: no leader has been elected yet" if starting else NOT_A_MANAGER_MESSAGE
            raise SwarmError(ErrorCode.NOT_LEADER, text, make_error_details(declaration))
        try:
            with trio.fail_after(LEADER_LINK_TIMEOUT_S):
                return await self._leader_link()
        except (DialError, trio.TooSlowError) as error:
            text = f"the leader cannot be reached: {str(error) or 'no answer in time'}"
            raise SwarmError(ErrorCode.UNAVAILABLE, text, make_error_details(declaration)) from error

    # --- calls from peers -------------------------------------------------------------------------------------------
    def handle(self, incoming: IncomingCall) -> None:
        """Reply to a peer's call, now or later."""
        try:
            self._dispatch_call(incoming)
        except SwarmError as refusal:
            incoming.fail(refusal)
        # Catch everything at the boundary to peers: a bug must not abort the link's other calls.
        except Exception as bug:
            incoming.fail(self.report_bug(bug, incoming.open.tag))

    def report_bug(self, bug: Exception, tag: str) -> SwarmError:
        """Log a bug's traceback under a new incident number, and return the error to send to the peer."""
        number = self._entropy.new()[:10]
        log.error("incident %s while handling %s", number, tag, exc_info=bug)
        text = (
            f"an internal error occurred; for details, search the log of node {self.me.node_id} for incident {number}"
        )
        return SwarmError(ErrorCode.INTERNAL, text, {"incident": number, "message": tag})

    def _dispatch_call(self, incoming: IncomingCall) -> None:
        opened = incoming.open
        declared = find_declaration_by_tag(opened.tag) or _import_messages_and_find_declaration(opened.tag)
        if declared is None:
            text = (
                f"{ReleasedPhrase.UNKNOWN_MESSAGE} {opened.tag!r} (this node runs swarm {swarm.__version__}): "
                "the client's version "
                "is newer"
            )
            hint = (
                f"upgrade node {self.me.node_id}; if it is already upgraded, restart the daemon on that node "
                "with `swarm stop`, then `swarm up --detach`"
            )
            raise SwarmError(ErrorCode.INVALID, text, {"hint": hint, CAUSE_DETAIL: ErrorCause.UNKNOWN_MESSAGE.value})
        forwarded, address = None, incoming.link.remote_address
        if opened.caller is not None:
            try:
                forwarded, address = decode_caller(opened.caller)
            except FrameError as error:
                raise SwarmError(ErrorCode.INVALID, f"{opened.tag}: {error}") from None
        try:
            peer = authorize_sender(declared, incoming.link.peer, forwarded, self.me.cluster_id, self.removed)
        except SwarmError as refusal:
            self._record_unauthorized_message(declared, incoming.link, refusal)
            raise
        if opened.kind not in declared.kinds:
            raise SwarmError(
                ErrorCode.INVALID, f"{opened.tag} cannot be sent as a call of kind {CALL_KIND_NAMES[opened.kind]}"
            )
        may_move = declared.at is At.LEADER and forwarded is None
        arrival = AuthorizedCall(declared, incoming, peer, address, self.report_bug, may_move)
        if declared.at is At.LEADER and not self.leading and not _allows_stale_read(declared, opened.body):
            # Forwarding is limited to one hop. The manager that forwarded the call retries it.
            if forwarded is not None:
                raise SwarmError(
                    ErrorCode.NOT_LEADER, "this manager is no longer the leader", make_error_details(declared)
                )
            self._forwarding.forward(arrival)
        else:
            self.deliver(arrival)

    def deliver(self, authorized_call: AuthorizedCall) -> None:
        """Decode and audit a call, then deliver it to this node's own actor."""
        actor = self.get_actor(authorized_call.declared)
        declared = authorized_call.declared
        try:
            authorized_call.message = decode_message(declared, authorized_call.incoming.open.body)
            if authorized_call.peer.role is PeerRole.PERSON and PeerRole.ANONYMOUS not in declared.roles:
                authorized_call.veil = self.people.admit(authorized_call.peer, authorized_call.message)
            first = None
            if get_audit_scope(declared.tag) is AuditScope.ALL:
                authorized_call.audited_caller = (
                    None  # left over from an earlier delivery, if leadership was lost and regained
                )
                authorized_call.audited_caller, first = self.audit.start_request(
                    authorized_call.caller, declared.tag, authorized_call.message
                )
        except SwarmError as refusal:
            self.audit.finish_request(authorized_call.caller, declared.tag, authorized_call.message, refusal)
            raise
        # A manager relays a drill that targets itself to another manager, and has already recorded who requested it.
        is_relayed = declared.at is At.MANAGER and authorized_call.peer.role is PeerRole.MANAGER
        if first is None or is_relayed:
            self._delivery.deliver(authorized_call, actor)
        else:
            self._nursery.start_soon(self._record_then_deliver, authorized_call, first)

    async def _record_then_deliver(self, authorized_call: AuthorizedCall, operation: AuditOperation) -> None:
        incoming = authorized_call.incoming
        try:
            await self.audit.record_first(authorized_call.caller, operation)
            if not incoming.done:
                self._delivery.deliver(authorized_call, self.get_actor(authorized_call.declared))
        except SwarmError as refusal:
            self.audit.finish_request(
                authorized_call.caller, authorized_call.declared.tag, authorized_call.message, refusal
            )
            incoming.fail(refusal)
        except Exception as bug:  # the boundary to peers, as in `handle`
            incoming.fail(self.report_bug(bug, incoming.open.tag))

    def _record_unauthorized_message(self, declaration: WireMessage, link: AnyLink, error: SwarmError) -> None:
        """Add an audit record for a message that was denied because the peer's certificate does not allow it.

        Routine traffic from a removed or demoted daemon is not recorded, because the daemon keeps retrying until it
        learns of the change.
        """
        if isinstance(error, LocalOnlyError) and get_audit_scope(declaration.tag) is AuditScope.DENIALS:
            return  # a command tries some reads on the node first, and then falls back to the user's machine
        is_routine = (
            link.peer.role is PeerRole.MANAGER or link.peer.node_id in self.removed or TELL in declaration.kinds
        )
        if not (get_audit_scope(declaration.tag) is AuditScope.INTERNAL and link.peer.role in NODES and is_routine):
            self.audit.record_refusal(link.caller, describe_request(declaration.tag, None), error)


def _allows_stale_read(declaration: WireMessage, body: bytes) -> bool:
    """Return True if the caller accepts a reply from this manager's own, possibly stale, state."""
    return declaration.may_be_stale and bool(decode_message(declaration, body).stale)


@asynccontextmanager
async def open_router(entropy: Entropy) -> AsyncIterator[Router]:
    """Create a router. Calls that are still waiting are canceled when the context exits."""
    async with trio.open_nursery() as nursery:
        router = Router(nursery, entropy)
        try:
            yield router
        finally:
            router.audit.disconnect()
            nursery.cancel_scope.cancel()


def _import_messages_and_find_declaration(tag: str) -> WireMessage | None:
    """Import all message modules, then look up a tag whose declaration was not loaded yet. Even a worker needs every
    declaration, so that it can tell a caller which node handles a message.
    """
    import swarm.wire.messages.all  # noqa: F401

    return find_declaration_by_tag(tag)
