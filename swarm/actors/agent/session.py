"""The agent's sessions with the dispatcher, one at a time: find a manager, register, listen, send heartbeats.

Any failure ends the session. A new one follows after a pause that grows until a registration succeeds. Tasks on the
node are not affected. This runs as a job of the agent: it reports every event to the agent, which alone makes
decisions.
"""

from __future__ import annotations

from typing import Protocol

import trio
from attrs import frozen

from swarm.actors.agent.description import Describer
from swarm.backoff import Backoff
from swarm.model.ids import NodeId
from swarm.model.specs import NodeDescription
from swarm.ports.entropy import Entropy
from swarm.runtime import ErrorCode, Inlet, Message, Ref, SwarmError
from swarm.wire.messages.dispatcher import (
    COPY_DETAIL,
    MANAGER_DETAIL,
    DescribeNode,
    ManagerAddress,
    NodeHeartbeat,
    OpenSession,
    SessionItem,
    SessionOpened,
)

CALL_TIMEOUT_S = 5.0
"""Seconds for opening a session and for sending a description; at most for a heartbeat."""
BACKOFF_S_MIN = 0.1
BACKOFF_S_MAX = 8.0
WINDOW = 64


class ManagerConnection(Protocol):
    """A connection to a manager."""

    @property
    def node_id(self) -> NodeId: ...

    @property
    def dispatcher(self) -> Ref:
        """The cluster's dispatcher, through this manager."""
        ...

    async def closed(self) -> str:
        """Wait until the connection is gone, and return the reason."""
        ...

    def done(self, *, good: bool, error: SwarmError | None = None) -> None:
        """Release the connection. Whether it served well, and how the session ended, counts in the next choice."""
        ...


class ManagerFinder(Protocol):
    """Finds a manager to connect to."""

    async def connect(self) -> ManagerConnection:
        """Connect to a manager that answers. `SwarmError` lists those that were tried and their errors. Takes a bounded
        time."""
        ...

    def learn(self, managers: tuple[ManagerAddress, ...]) -> None:
        """Replace the list of managers."""
        ...


@frozen
class SessionUp(Message):
    """The node is registered."""

    number: int
    session_id: str
    dispatcher: Ref
    manager: NodeId
    awaits_networks: bool = False
    """See `SessionOpened`."""


@frozen
class SessionItemCame(Message):
    """The dispatcher sent an item."""

    number: int
    item: SessionItem


@frozen
class SessionDown(Message):
    """The session has ended, or could not be opened."""

    number: int
    why: str
    denied: bool = False
    """A manager refused this node itself, so retrying does not help."""
    is_copy: bool = False
    """Another machine runs as this node: no session follows."""


class SessionLoop:
    """Keeps a session open until cancelled. `describer` describes the machine to the dispatcher."""

    def __init__(
        self, agent: Ref, finder: ManagerFinder, describer: Describer, entropy: Entropy, life: str = ""
    ) -> None:
        self._agent = agent
        self._finder = finder
        self._describer = describer
        self._entropy = entropy
        self._life = life
        self._number = 0
        self._scope = trio.CancelScope()
        self._why = ""
        self._error: SwarmError | None = None
        self._registered = False
        self._backoff = Backoff(0.0, BACKOFF_S_MAX, increment_s=BACKOFF_S_MIN)
        self._pause = trio.CancelScope()

    def hurry(self) -> None:
        """Try again now: the reason for earlier failures is gone."""
        self._backoff.reset()
        self._pause.cancel()

    def end(self, number: int, why: str) -> None:
        """End the session with this number if it is still open; a new one follows."""
        if number == self._number:
            self._finish(why)

    async def run(self) -> None:
        """Open one session after the other. Returns only when another machine runs as this node."""
        while True:
            self._pause = trio.CancelScope()
            with self._pause:
                await trio.sleep(self._entropy.uniform(0.0, self._backoff.delay_s))
            self._number += 1
            self._scope, self._why, self._error, self._registered = trio.CancelScope(), "", None, False
            with self._scope:
                await self._session(self._number)
            if self._registered:
                self._backoff.reset()
            self._backoff.increase()  # also after a good session, so that agents do not all reconnect at once
            down = _ended(self._number, self._why, self._error)
            await self._agent.tell(down)
            if down.is_copy:
                return

    def _finish(self, why: str) -> None:
        if not self._why:
            self._why = why
        self._scope.cancel()

    async def _session(self, number: int) -> None:
        """Run one session to its end, and leave the reason in `_why`."""
        connection: ManagerConnection | None = None
        try:
            connection = await self._finder.connect()
            description = await self._describer.recent()
            async with connection.dispatcher.stream(
                OpenSession(description, self._life, confirms_networks=True), window=WINDOW
            ) as inlet:
                opened = await self._opened(inlet)
                self._registered = True
                up = number, opened.session_id, connection.dispatcher, connection.node_id, opened.awaits_networks
                await self._agent.tell(SessionUp(*up))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._beat, connection.dispatcher, opened)
                    nursery.start_soon(self._describe_again, connection.dispatcher, opened.session_id, description)
                    nursery.start_soon(self._watch, connection)
                    nursery.start_soon(self._listen, number, inlet)
        except SwarmError as error:
            self._error = error
            self._finish(error.text)
            self._finder.learn(managers_in(error))
        finally:
            if connection is not None:
                connection.done(good=self._registered, error=self._error)

    async def _opened(self, inlet: Inlet[SessionItem]) -> SessionOpened:
        with trio.move_on_after(CALL_TIMEOUT_S):
            try:
                opened = await inlet.receive()
            except trio.EndOfChannel:
                raise SwarmError(ErrorCode.UNAVAILABLE, "the dispatcher ended the session at once") from None
            if isinstance(opened, SessionOpened):
                return opened
            raise SwarmError(ErrorCode.INVALID, f"a session begins with its id, not with {type(opened).__name__}")
        raise SwarmError(ErrorCode.TIMEOUT, f"the dispatcher did not open a session within {CALL_TIMEOUT_S:g} s")

    # --- while it lasts: each of these ends the session when it ends --------------------------------------------------
    async def _listen(self, number: int, inlet: Inlet[SessionItem]) -> None:
        try:
            async for item in inlet:
                await self._agent.tell(SessionItemCame(number, item))
        except SwarmError as error:
            self._error = error
            self._finish(error.text)
        else:
            self._finish("the dispatcher ended the session")

    async def _watch(self, connection: ManagerConnection) -> None:
        self._finish(await connection.closed())

    async def _beat(self, dispatcher: Ref, opened: SessionOpened) -> None:
        period_s = opened.heartbeat_period_s
        while True:
            await trio.sleep(period_s)
            try:
                # No longer than a period, so that there is time to register through another manager.
                timeout_s = min(CALL_TIMEOUT_S, period_s)
                answer = await dispatcher.ask(NodeHeartbeat(opened.session_id), timeout_s=timeout_s)
            except SwarmError as error:
                self._error = error
                self._finish(f"a heartbeat was not answered: {error.text}")
                return
            period_s = answer.period_s

    async def _describe_again(self, dispatcher: Ref, session_id: str, sent: NodeDescription) -> None:
        while True:
            await self._describer.pause()
            description = await self._describer.describe()
            if description == sent:
                continue
            try:
                await dispatcher.ask(DescribeNode(session_id, description), timeout_s=CALL_TIMEOUT_S)
            except SwarmError as error:
                self._finish(f"the machine's new description was not accepted: {error.text}")
                return
            sent = description


def _ended(number: int, why: str, error: SwarmError | None) -> SessionDown:
    if error is None:
        return SessionDown(number, why)
    return SessionDown(number, why, denied=error.code is ErrorCode.DENIED, is_copy=COPY_DETAIL in error.details)


def managers_in(refusal: SwarmError) -> tuple[ManagerAddress, ...]:
    """The managers that a refusal names."""
    return tuple(
        [
            ManagerAddress(NodeId(name.removeprefix(MANAGER_DETAIL)), address)
            for name, address in refusal.details.items()
            if name.startswith(MANAGER_DETAIL)
        ]
    )
