"""Tests `SocketIO` on closed and reset sockets."""

from __future__ import annotations

import socket
import struct

import pytest
import trio

from swarm.wire.websocket.streams import TcpStreams, make_raw_io

pytestmark = pytest.mark.integration

RESET_ON_CLOSE = struct.pack("ii", 1, 0)
"""An SO_LINGER value that makes `close` discard unsent data and reset the connection."""


async def test_connection_reset_is_an_error_rather_than_eof() -> None:
    streams = TcpStreams()
    [listener] = await streams.listen("127.0.0.1", 0)
    host, port = streams.local_address(listener).rsplit(":", 1)
    near = await streams.connect(host, int(port))
    far = await listener.accept()
    assert isinstance(far, trio.SocketStream)
    assert streams.remote_address(near) == f"{host}:{port}"
    far.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET_ON_CLOSE)
    await far.aclose()
    with trio.fail_after(60), pytest.raises(trio.BrokenResourceError, match="reset by peer"):
        await make_raw_io(near).receive()
    with pytest.raises(trio.BrokenResourceError, match="socket connection broken"):
        make_raw_io(near).send_now(b"nobody reads this")
    assert streams.remote_address(near) == ""
    await near.aclose()
    await listener.aclose()


async def test_closed_socket_rejects_sends_and_receives() -> None:
    near, far = map(trio.SocketStream, trio.socket.socketpair())
    closed = make_raw_io(near)
    await near.aclose()
    with pytest.raises(trio.ClosedResourceError):
        closed.send_now(b"late")
    with pytest.raises(trio.ClosedResourceError):
        await closed.receive()
    await far.aclose()
