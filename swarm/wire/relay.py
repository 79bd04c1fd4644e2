"""Connects a command to a remote cluster through a socket that behaves like the local daemon's.

A manager's port speaks the same frames as a daemon's socket, wrapped in websockets and TLS. Commands can therefore use
a single client: a thread provides it with a socket and relays the frames.
"""

from __future__ import annotations

import socket
from queue import SimpleQueue
from threading import Thread

import trio

from swarm.ports.network.net import DialError, Net, Transport, TransportClosed
from swarm.ports.storage.default_paths import ENVIRONMENT_CONTEXT
from swarm.ports.storage.user_logins import UserLogin, load_login
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.local import LocalTransport
from swarm.wire.websocket.net import open_net

DIAL_TIMEOUT_S = 10.0
"""Seconds to wait for a connection to each manager."""


def connect_to_context(context: str) -> socket.socket:
    """Return a socket that is relayed to a manager of the context's cluster. Raises `SwarmError`."""
    login = load_login(context)
    client_socket, relay_socket = socket.socketpair()
    outcome: SimpleQueue[SwarmError | None] = SimpleQueue()
    Thread(target=trio.run, args=(_relay_frames, login, relay_socket, outcome), name="relay", daemon=True).start()
    if (problem := outcome.get()) is not None:
        client_socket.close()
        raise problem
    return client_socket


async def _relay_frames(login: UserLogin, local_socket: socket.socket, outcome: SimpleQueue[SwarmError | None]) -> None:
    """Relay frames until either side closes."""
    command = LocalTransport(trio.SocketStream(trio.socket.from_stdlib_socket(local_socket)))
    has_outcome = False
    try:
        async with open_net(login.credentials) as net:
            try:
                manager = await _dial_any_manager(login, net)
            except SwarmError as error:  # caught here, or the network's nursery would wrap it in an exception group
                has_outcome = True
                return outcome.put(error)
            has_outcome = True
            outcome.put(None)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_forward_frames, command, manager, nursery.cancel_scope)
                nursery.start_soon(_forward_frames, manager, command, nursery.cancel_scope)
    finally:
        if not has_outcome:  # a bug must not leave the command waiting
            outcome.put(SwarmError(ErrorCode.INTERNAL, f"the connection to {login.name} failed"))
        await command.aclose()


async def _dial_any_manager(login: UserLogin, net: Net) -> Transport:
    problems: dict[str, None] = {}
    for address in login.managers:
        try:
            return await net.dial(address, timeout_s=DIAL_TIMEOUT_S)
        except DialError as error:
            problems[str(error)] = None
    hint = "if your login has expired, run `swarm user invite NAME` on a manager to get a new login command"
    if login.name == ENVIRONMENT_CONTEXT:
        hint = "check SWARM_ADDRESS, and run `swarm status` on a manager"
    raise SwarmError(
        ErrorCode.UNAVAILABLE, f"cannot connect to any manager of {login.name}: {'; '.join(problems)}", {"hint": hint}
    )


async def _forward_frames(source: Transport, target: Transport, relay_scope: trio.CancelScope) -> None:
    try:
        while True:
            await target.send(await source.receive())
    except TransportClosed:
        await target.aclose()  # only after everything that the source sent has been forwarded
        relay_scope.cancel()
