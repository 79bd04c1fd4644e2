"""Connects a command with a cluster elsewhere, as if a daemon of this machine answered.

A manager speaks the same frames at its port as a daemon at its socket, inside websockets and TLS. So commands keep their one
client: a thread gives it a socket and passes the frames on.
"""

from __future__ import annotations

import socket
from queue import SimpleQueue
from threading import Thread

import trio

from swarm.ports.network.net import DialError, Net, Transport, TransportClosed
from swarm.ports.storage.user_logins import Login, load
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.local import LocalTransport
from swarm.wire.websocket.net import open_net

DIAL_S = 10.0
"""For each manager."""


def connect(context: str) -> socket.socket:
    """A socket at which a manager of the context's cluster answers. Raises `SwarmError`."""
    login = load(context)
    ours, theirs = socket.socketpair()
    outcome: SimpleQueue[SwarmError | None] = SimpleQueue()
    Thread(target=trio.run, args=(_relay, login, theirs, outcome), name="relay", daemon=True).start()
    if (problem := outcome.get()) is not None:
        ours.close()
        raise problem
    return ours


async def _relay(login: Login, local: socket.socket, outcome: SimpleQueue[SwarmError | None]) -> None:
    """Pass on frames until either side closes."""
    command = LocalTransport(trio.SocketStream(trio.socket.from_stdlib_socket(local)))
    has_outcome = False
    try:
        async with open_net(login.credentials) as net:
            try:
                manager = await _dialled(login, net)
            except SwarmError as error:  # here: the net's nursery would put it into a group
                has_outcome = True
                return outcome.put(error)
            has_outcome = True
            outcome.put(None)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_pass_on, command, manager, nursery.cancel_scope)
                nursery.start_soon(_pass_on, manager, command, nursery.cancel_scope)
    finally:
        if not has_outcome:  # a bug must not leave the command waiting
            outcome.put(SwarmError(ErrorCode.INTERNAL, f"the connection to {login.name} failed"))
        await command.aclose()


async def _dialled(login: Login, net: Net) -> Transport:
    problems: dict[str, None] = {}
    for address in login.managers:
        try:
            return await net.dial(address, timeout_s=DIAL_S)
        except DialError as error:
            problems[str(error)] = None
    hint = "if the login has expired, `swarm user invite NAME` on a manager prints what logs in again"
    raise SwarmError(
        ErrorCode.UNAVAILABLE, f"no manager of {login.name} answers: {'; '.join(problems)}", {"hint": hint}
    )


async def _pass_on(source: Transport, target: Transport, both: trio.CancelScope) -> None:
    try:
        while True:
            await target.send(await source.receive())
    except TransportClosed:
        await target.aclose()  # after what the other side has sent before
        both.cancel()
