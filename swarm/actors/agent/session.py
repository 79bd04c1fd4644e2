"""Runs the agent's dispatcher sessions, one at a time: finds a manager, registers, receives updates and sends heartbeats.

Any failure ends the session, except a description update that the managers cannot commit, which is retried. A new
session starts after a backoff delay that grows until a registration succeeds. The node's tasks are not affected. The
loop runs as a job of the agent and reports every event to it; only the agent makes decisions.
"""

from __future__ import annotations

import math
from typing import Protocol

import trio

from swarm.actors.agent.description import STALL_TIMEOUT_S, NodeDescriber
from swarm.backoff import Backoff
from swarm.classes import frozen
from swarm.model.error_causes import ErrorCause, find_cause
from swarm.model.ids import NodeId
from swarm.model.specs import NodeDescription
from swarm.ports.entropy import Entropy
from swarm.runtime import ErrorCode, Inlet, Message, Ref, SwarmError
from swarm.wire.messages.dispatcher import (
    CLONE_DETAIL_KEY,
    MANAGER_DETAIL_PREFIX,
    DescribeNode,
    ManagerAddress,
    NodeHeartbeat,
    OpenSession,
    SessionItem,
    SessionOpened,
)

CALL_TIMEOUT_S = 5.0
"""The timeout in seconds for opening a session or sending a node description, and the upper limit for a heartbeat's
timeout.
"""
BACKOFF_MIN_S = 0.1
BACKOFF_MAX_S = 8.0
STREAM_WINDOW = 64


class ManagerConnection(Protocol):
    """A connection to a manager."""

    @property
    def node_id(self) -> NodeId: ...

    @property
    def dispatcher(self) -> Ref:
        """A reference to the cluster's dispatcher, routed through this manager."""
        ...

    async def wait_closed(self) -> SwarmError:
        """Wait until the connection closes, and return the reason."""
        ...

    def release(self, *, succeeded: bool, error: SwarmError | None = None) -> None:
        """Release the connection. `succeeded` and `error` describe how the session went, which affects the choice of the
        next manager.
        """
        ...


class ManagerFinder(Protocol):
    """The interface for finding a manager to connect to."""

    async def connect(self) -> ManagerConnection:
        """Connect to a manager that responds, within a bounded time. Otherwise raise `SwarmError`, listing each manager
        that was tried with its error.
        """
        ...

    def update_managers(self, managers: tuple[ManagerAddress, ...]) -> None:
        """Replace the list of managers."""
        ...


@frozen
class SessionUp(Message):
    """A notification that the node has registered with the dispatcher."""

    number: int
    session_id: str
    dispatcher: Ref
    manager: NodeId
    awaits_networks: bool = False
    """Whether the leader expects this node to confirm the network changes that it has applied. See `SessionOpened`."""


@frozen
class SessionItemReceived(Message):
    """A notification that carries an item from the dispatcher's session stream."""

    number: int
    item: SessionItem


@frozen
class SessionDown(Message):
    """A notification that a session has ended or could not be opened."""

    number: int
    why: str
    denied: bool = False
    """Whether a manager rejected the node itself, in which case retrying does not help."""
    is_copy: bool = False
    """Whether another host is running with this node's identity. If so, no further session is opened."""
    cause: ErrorCause | None = None


class SessionLoop:
    """The loop that keeps a dispatcher session open until it is canceled. `describer` provides the node description."""

    def __init__(
        self, agent: Ref, finder: ManagerFinder, describer: NodeDescriber, entropy: Entropy, incarnation_id: str = ""
    ) -> None:
        self._agent = agent
        self._finder = finder
        self._describer = describer
        self._entropy = entropy
        self._incarnation = incarnation_id
        self._number = 0
        self._end_cause: ErrorCause | None = None
        self._scope = trio.CancelScope()
        self._end_reason = ""
        self._error: SwarmError | None = None
        self._registered = False
        self._backoff = Backoff(0.0, BACKOFF_MAX_S, increment_s=BACKOFF_MIN_S)
        self._backoff_scope = trio.CancelScope()

    def retry_now(self) -> None:
        """Reset the backoff and retry immediately, because the cause of the earlier failures is gone."""
        self._backoff.reset()
        self._backoff_scope.cancel()

    def end_session(self, session_number: int, reason: str) -> None:
        """End the session with the given number if it is still open. A new session follows."""
        if session_number == self._number:
            self._end_current_session(reason)

    async def run(self) -> None:
        """Open one session after another. Return only if another host is running with this node's identity."""
        while True:
            self._backoff_scope = trio.CancelScope()
            with self._backoff_scope:
                await trio.sleep(self._entropy.uniform(0.0, self._backoff.delay_s))
            self._number += 1
            self._end_cause = None
            self._scope, self._end_reason, self._error, self._registered = trio.CancelScope(), "", None, False
            with self._scope:
                await self._run_session(self._number)
            if self._registered:
                self._backoff.reset()
            self._backoff.increase()  # also after a good session, so that agents do not all reconnect at once
            down = _make_session_down(self._number, self._end_reason, self._end_cause, self._error)
            await self._agent.tell(down)
            if down.is_copy:
                return

    def _end_current_session(self, reason: str, error: SwarmError | None = None) -> None:
        # Keep the first reason, since later ones are only consequences of it.
        if not self._end_reason:
            self._end_reason, self._end_cause = reason, find_cause(error) if error else None
        self._scope.cancel()

    async def _run_session(self, session_number: int) -> None:
        """Run one session until it ends, and store the reason in `_end_reason`."""
        connection: ManagerConnection | None = None
        try:
            connection = await self._finder.connect()
            description = await self._describer.get_recent_description()
            async with connection.dispatcher.stream(
                OpenSession(description, self._incarnation, confirms_networks=True), window=STREAM_WINDOW
            ) as session_items:
                opened = await self._wait_until_opened(session_items)
                self._registered = True
                up = (
                    session_number,
                    opened.session_id,
                    connection.dispatcher,
                    connection.node_id,
                    opened.awaits_networks,
                )
                await self._agent.tell(SessionUp(*up))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._send_heartbeats, connection.dispatcher, opened)
                    nursery.start_soon(
                        self._send_description_updates, connection.dispatcher, opened.session_id, description
                    )
                    nursery.start_soon(self._watch_connection, connection)
                    nursery.start_soon(self._forward_session_items, session_number, session_items)
        except SwarmError as error:
            self._error = error
            self._end_current_session(error.text, error)
            self._finder.update_managers(extract_manager_addresses(error))
        finally:
            if connection is not None:
                connection.release(succeeded=self._registered, error=self._error)

    async def _wait_until_opened(self, session_items: Inlet[SessionItem]) -> SessionOpened:
        with trio.move_on_after(CALL_TIMEOUT_S):
            try:
                opened = await session_items.receive()
            except trio.EndOfChannel:
                raise SwarmError(ErrorCode.UNAVAILABLE, "the dispatcher closed the session immediately") from None
            if isinstance(opened, SessionOpened):
                return opened
            raise SwarmError(
                ErrorCode.INVALID,
                f"expected the session ID as the first message of a session, got {type(opened).__name__}",
            )
        raise SwarmError(ErrorCode.TIMEOUT, f"the dispatcher did not open a session within {CALL_TIMEOUT_S:g} s")

    # --- session tasks: the session ends as soon as any of them exits -----------------------------------------------
    async def _forward_session_items(self, session_number: int, session_items: Inlet[SessionItem]) -> None:
        try:
            async for item in session_items:
                await self._agent.tell(SessionItemReceived(session_number, item))
        except SwarmError as error:
            self._error = error
            self._end_current_session(error.text, error)
        else:
            self._end_current_session("the dispatcher ended the session")

    async def _watch_connection(self, connection: ManagerConnection) -> None:
        error = await connection.wait_closed()
        self._end_current_session(error.text, error)

    async def _send_heartbeats(self, dispatcher: Ref, opened: SessionOpened) -> None:
        period_s = opened.heartbeat_period_s
        while True:
            await trio.sleep(period_s)
            try:
                # Time out within one period, which leaves time to register through another manager.
                timeout_s = min(CALL_TIMEOUT_S, period_s)
                answer = await dispatcher.ask(NodeHeartbeat(opened.session_id), timeout_s=timeout_s)
            except SwarmError as error:
                self._error = error
                self._end_current_session(f"heartbeat failed: {error.text}", error)
                return
            period_s = answer.period_s

    async def _send_description_updates(self, dispatcher: Ref, session_id: str, registered: NodeDescription) -> None:
        last_sent: NodeDescription | None = registered  # None while it is unknown which description will be committed
        while True:
            with trio.move_on_after(CALL_TIMEOUT_S if last_sent is None else math.inf):
                await self._describer.wait_for_refresh()
            description = await self._describer.describe(STALL_TIMEOUT_S)
            if description == last_sent:
                continue
            try:
                await dispatcher.ask(DescribeNode(session_id, description), timeout_s=CALL_TIMEOUT_S)
            except SwarmError as error:
                # The managers' disks may be full. Keep the session, because lease renewals need it. If the session
                # itself is broken, a heartbeat will fail.
                if error.code in (ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE):
                    last_sent = None
                    continue
                self._end_current_session(f"could not update the node description: {error.text}", error)
                return
            last_sent = description


def _make_session_down(
    session_number: int, reason: str, cause: ErrorCause | None, error: SwarmError | None
) -> SessionDown:
    if error is None:
        return SessionDown(session_number, reason, cause=cause)
    return SessionDown(
        session_number,
        reason,
        denied=error.code is ErrorCode.DENIED,
        is_copy=CLONE_DETAIL_KEY in error.details,
        cause=cause,
    )


def extract_manager_addresses(refusal: SwarmError) -> tuple[ManagerAddress, ...]:
    """Return the manager addresses listed in an error's details."""
    return tuple(
        [
            ManagerAddress(NodeId(name.removeprefix(MANAGER_DETAIL_PREFIX)), address)
            for name, address in refusal.details.items()
            if name.startswith(MANAGER_DETAIL_PREFIX)
        ]
    )
