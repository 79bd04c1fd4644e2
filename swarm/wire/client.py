"""The command line's client for its daemon: blocking calls over the unix socket, with a link's frames and multiplexer.

One connection, one thread, no trio. Errors are the same `SwarmError`s that an actor would get, and `NoDaemon` when no
daemon answers at the socket.
"""

from __future__ import annotations

import errno
import math
import os
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from swarm.ports.clock import monotonic_seconds
from swarm.ports.storage.default_paths import SCHEME
from swarm.ports.storage.paths import way_to_start
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.wire.codec import declaration, decode_reply, encode_message
from swarm.wire.errors import error_of
from swarm.wire.mux.events import Answered, Ended, Failed, GoneAway, ItemArrived
from swarm.wire.mux.frames import ASK, MESSAGE_BYTES_MAX, STREAM, FrameError, decode_batch, encode_batch
from swarm.wire.mux.mux import Mux
from swarm.wire.mux.state import ProtocolError
from swarm.wire.registry import tag_of

R = TypeVar("R")
T = TypeVar("T")

LENGTH_BYTES = 4
RECEIVE_BYTES = 256 * 1024
CONNECT_S = 5.0
"""Seconds for the daemon to accept the connection. A healthy one accepts at once."""
IDLE_S = 1.0
"""Seconds without news after which `idle` is called, so that a waiting command can say so."""
LANE = "single"


class NoDaemon(SwarmError):
    """No daemon answers at the socket: none runs here, or it uses another socket."""

    def __init__(self, path: str, why: str) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, f"no swarm daemon answers at {path}: {why}; {way_to_start(path)}")
        self.path = path


class LocalClient:
    """A connection to the daemon whose unix socket is at `path`, opened by the first call. Not thread-safe."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._socket: socket.socket | None = None
        self._mux = Mux(dialler=True)
        self._buffer = bytearray()
        self._events: deque[Any] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. The daemon cancels the open calls."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def peer_process(self) -> int | None:
        """The daemon's process id in this process's namespace; 0 when it is not visible from here.

        None before the first call, and on systems that do not report it.
        """
        if self._socket is None or not hasattr(socket, "SO_PEERCRED"):
            return None
        return int(struct.unpack("3i", self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])

    def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """The answer. Raises the daemon's `SwarmError`, `AskTimeout` or `NoDaemon`."""
        declared = declaration(request)
        deadline = monotonic_seconds() + timeout_s
        self._connect()
        body = encode_message(declared, request)
        call = self._mux.open(ASK, tag_of(declared, request), body, time_left_s=timeout_s)
        try:
            while True:
                event = self._next(call, deadline)
                if isinstance(event, Answered):
                    return cast(R, decode_reply(declared, event.body))
        except TimeoutError:
            self._mux.cancel(call, "the caller gave up")
            self._flush()
            raise AskTimeout(f"the daemon at {self.path} did not answer within {timeout_s:g} s") from None

    def stream(
        self,
        request: Subscribe[T],
        *,
        window: int = 64,
        timeout_s: float | None = None,
        idle: Callable[[], None] | None = None,
    ) -> Iterator[T]:
        """The stream's items, until the daemon ends it. Raises the `SwarmError` that the stream failed with.

        Raises `AskTimeout` when the whole stream takes longer than `timeout_s`. `idle` is called whenever nothing has
        arrived for `IDLE_S`. Closing the iterator ends the stream.
        """
        declared = declaration(request)
        deadline = math.inf if timeout_s is None else monotonic_seconds() + timeout_s
        self._connect()
        call = self._mux.open(STREAM, declared.tag, encode_message(declared, request), window=window)
        try:
            while True:
                event = self._next_or_idle(call, deadline, idle)
                if isinstance(event, ItemArrived):
                    self._mux.taken(call, len(event.body))
                    yield cast(T, decode_reply(declared, event.body))
                elif isinstance(event, Ended):
                    return
        except TimeoutError:
            raise AskTimeout(f"not done within {timeout_s:g} s") from None
        finally:
            if self._mux.cancel(call, "the caller gave up") and self._socket is not None:
                self._flush()

    # --- the connection ---------------------------------------------------------------------------------------------
    def _connect(self) -> None:
        if self._socket is not None and not self._mux.over:
            return
        self.close()  # the daemon may have sent GoAway after its last answer; the next call has not begun
        self._socket = _connected(self.path)
        self._mux = Mux(dialler=True)
        self._mux.hello(f"{os.getpid()}-{id(self)}-{monotonic_seconds()}", LANE)
        self._buffer.clear()
        self._events.clear()

    def _next_or_idle(self, call: int, deadline: float, idle: Callable[[], None] | None) -> Any:
        """As `_next`, calling `idle` whenever nothing has arrived for `IDLE_S`."""
        while idle is not None and (pause_end := monotonic_seconds() + IDLE_S) < deadline:
            try:
                return self._next(call, pause_end)
            except TimeoutError:
                idle()
        return self._next(call, deadline)

    def _next(self, call: int, deadline: float) -> Any:
        """The next event of a call. Raises `TimeoutError` at the deadline, and the call's error as `SwarmError`."""
        while True:
            self._flush()
            while self._events:
                event = self._events.popleft()
                if isinstance(event, GoneAway):
                    self.close()
                    raise SwarmError(ErrorCode.UNAVAILABLE, f"the daemon ended the connection: {event.reason}")
                if getattr(event, "call", 0) != call:
                    continue  # of an earlier call that was given up
                if isinstance(event, Failed):
                    raise error_of(event.code, event.text, event.details)
                return event
            self._receive(deadline)

    def _flush(self) -> None:
        while batch := self._mux.take():
            data = encode_batch(batch)
            assert self._socket is not None
            self._socket.settimeout(None)
            # On a closed connection, the daemon's last words are still unread, and say more than this error.
            with suppress(OSError):
                self._socket.sendall(len(data).to_bytes(LENGTH_BYTES, "big") + data)

    def _receive(self, deadline: float) -> None:
        """Wait for bytes, and process the messages that are complete."""
        assert self._socket is not None
        left = deadline - monotonic_seconds()
        if left <= 0:
            raise TimeoutError
        self._socket.settimeout(left if math.isfinite(left) else None)
        try:
            data = self._socket.recv(RECEIVE_BYTES)
        except TimeoutError:
            raise
        except OSError as error:
            raise self._lost(error) from None
        if not data:
            raise self._lost(None)
        self._buffer += data
        while (message := self._message()) is not None:
            try:
                self._events.extend(self._mux.receive(decode_batch(message)))
            except (FrameError, ProtocolError) as error:
                self.close()
                raise SwarmError(
                    ErrorCode.INTERNAL, f"the daemon at {self.path} speaks an incompatible protocol: {error}"
                ) from None

    def _message(self) -> bytes | None:
        buffer = self._buffer
        if len(buffer) < LENGTH_BYTES:
            return None
        size = int.from_bytes(buffer[:LENGTH_BYTES], "big")
        if size > MESSAGE_BYTES_MAX:
            self.close()
            raise SwarmError(ErrorCode.INTERNAL, f"what answers at {self.path} is not a swarm daemon")
        if len(buffer) < LENGTH_BYTES + size:
            return None
        message = bytes(buffer[LENGTH_BYTES : LENGTH_BYTES + size])
        del buffer[: LENGTH_BYTES + size]
        return message

    def _lost(self, error: OSError | None) -> SwarmError:
        self.close()
        why = f": {error.strerror}" if error is not None and error.strerror else ""
        text = (
            f"the daemon at {self.path} closed the connection{why}; the request may have taken effect: check before "
            "repeating it"
        )
        return SwarmError(ErrorCode.UNAVAILABLE, text)


def _connected(path: str) -> socket.socket:
    if path.startswith(SCHEME):
        from swarm.wire import relay

        return relay.connect(path.removeprefix(SCHEME))
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(CONNECT_S)
    try:
        connection.connect(path)
    except (OSError, ValueError) as error:
        connection.close()
        raise why_not_connected(path, error) from None
    return connection


def why_not_connected(path: str, error: OSError | ValueError) -> SwarmError:
    """The error for a command whose connection to the socket has failed."""
    if isinstance(error, PermissionError):
        text = f"the socket {path} belongs to another user; run this as the user who started the daemon"
        return SwarmError(ErrorCode.DENIED, text)
    return NoDaemon(path, _reason(error))


def _reason(error: OSError | ValueError) -> str:
    number = getattr(error, "errno", None)
    if number in (errno.ENOENT, errno.ENOTDIR):
        return "there is no such socket"
    if number == errno.ECONNREFUSED:
        return "its daemon is no longer running"
    if isinstance(error, BlockingIOError | TimeoutError):  # the former on Linux: no wait
        return "it does not take connections"
    return getattr(error, "strerror", None) or str(error)
