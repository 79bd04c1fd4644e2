"""The blocking client that the CLI uses to call its daemon over the Unix socket. It uses the same frames and
multiplexer as a link between nodes.

It uses one connection, one thread and no trio. It raises the same `SwarmError`s that an actor would get, and `NoDaemon`
when no daemon is listening on the socket. For a login, `login_connection.py` provides the socket.

Opening a login's connection takes several round trips, and over SSH it also starts a process on each side. Within
`reuse_connections`, a client therefore passes its connection on to the next client instead of closing it.
"""

from __future__ import annotations

import errno
import math
import os
import select
import socket
import struct
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import TracebackType
from typing import Any, Self, TypeVar, cast

from swarm.ports.clock import monotonic_seconds
from swarm.ports.storage.default_paths import CONTEXT_SCHEME
from swarm.ports.storage.paths import format_start_advice
from swarm.runtime.errors import AskTimeout, ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.wire.codec import decode_reply, encode_message, get_declaration
from swarm.wire.errors import error_from_wire, make_connection_error, make_outcome_unknown_error
from swarm.wire.mux.events import CallAnswered, CallFailed, GoAwayReceived, ItemArrived, StreamEnded
from swarm.wire.mux.frames import (
    ASK,
    STREAM,
    FrameError,
    add_length_prefix,
    decode_batch,
    encode_batch,
    pop_prefixed_message,
)
from swarm.wire.mux.mux import Mux
from swarm.wire.mux.state import ProtocolError
from swarm.wire.registry import get_wire_tag

R = TypeVar("R")
T = TypeVar("T")

RECEIVE_BUFFER_BYTES = 256 * 1024
CONNECT_TIMEOUT_S = 5.0
"""Seconds to wait for the daemon to accept the connection. A healthy daemon accepts immediately."""
IDLE_INTERVAL_S = 1.0
"""Seconds without data after which a stream's `idle` callback is called, so that a command can report that it is still
waiting.
"""
TRUSTED_SILENCE_S = 1.0
"""Seconds since a manager's last message during which its connection is reused without a test."""
CONNECTION_TEST_TIMEOUT_S = 1.5
"""Seconds that a manager gets to answer the test of an idle connection. A new connection waits as long before it tries
the next manager.
"""
SINGLE_LANE_NAME = "single"
_REFUSAL_CODES = frozenset({ErrorCode.NOT_FOUND, ErrorCode.INVALID, ErrorCode.DENIED, ErrorCode.PRECONDITION})

_spare_clients: ContextVar[dict[str, LocalClient] | None] = ContextVar("spare_clients", default=None)
"""The clients that hold idle connections, by path. It is None outside `reuse_connections`, and on other threads."""


class NoDaemon(SwarmError):
    """No daemon is listening on the socket: either none is running, or it uses another socket."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(
            ErrorCode.UNAVAILABLE, f"no swarm daemon answers at {path}: {reason}; {format_start_advice(path)}"
        )
        self.path = path


@contextmanager
def reuse_connections() -> Iterator[None]:
    """Let the clients of a login share a connection within the block, as long as they are used one after the other."""
    spares: dict[str, LocalClient] = {}
    token = _spare_clients.set(spares)
    try:
        yield
    finally:
        _spare_clients.reset(token)
        for spare in spares.values():
            spare.close()


class LocalClient:
    """A connection to the daemon whose unix socket is at `path`, opened by the first call. Not thread-safe."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._socket: socket.socket | None = None
        self._mux = Mux(is_dialer=True)
        self._buffer = bytearray()
        self._events: deque[Any] = deque()
        self._heard_at = -math.inf

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        spares = _spare_clients.get()
        # After any other error, a new connection may reach a better manager.
        is_sound = error is None or (isinstance(error, SwarmError) and error.code in _REFUSAL_CODES)
        if spares is not None and self._socket and is_sound and self.path.startswith(CONTEXT_SCHEME):
            spares.setdefault(self.path, LocalClient(self.path))._take_connection(self)
        self.close()

    def close(self) -> None:
        """Close the connection. The daemon cancels the open calls."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def get_daemon_pid(self) -> int | None:
        """Return the daemon's PID in this process's PID namespace, or 0 if it is not visible from here.

        Return None before the first call, and on systems that do not report it.
        """
        if self._socket is None or not hasattr(socket, "SO_PEERCRED"):
            return None
        return int(struct.unpack("3i", self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])

    def ask(self, request: Request[R], *, timeout_s: float) -> R:
        """Send a request and return the reply. Raises the daemon's `SwarmError`, `AskTimeout` or `NoDaemon`."""
        declared = get_declaration(request)
        self._connect()  # This is not part of the timeout, because `ssh` may be slow, or wait for a passphrase.
        deadline = monotonic_seconds() + timeout_s
        body = encode_message(declared, request)
        call = self._mux.open(ASK, get_wire_tag(declared, request), body, time_left_s=timeout_s)
        try:
            while True:
                event = self._next_event(call, deadline)
                if isinstance(event, CallAnswered):
                    return cast(R, decode_reply(declared, event.body))
        except TimeoutError:
            self._mux.cancel(call, "the caller gave up")
            self._flush_outbox()
            raise AskTimeout(f"the daemon at {self.path} did not answer within {timeout_s:g} s") from None

    def stream(
        self,
        request: Subscribe[T],
        *,
        window: int = 64,
        timeout_s: float | None = None,
        idle: Callable[[], None] | None = None,
    ) -> Iterator[T]:
        """Yield the stream's items until the daemon ends it. If the stream fails, raise its `SwarmError`.

        Raises `AskTimeout` if the whole stream takes longer than `timeout_s`. `idle` is called whenever nothing has
        arrived for `IDLE_INTERVAL_S`. Closing the iterator cancels the stream.
        """
        declared = get_declaration(request)
        self._connect()
        deadline = math.inf if timeout_s is None else monotonic_seconds() + timeout_s
        call = self._mux.open(STREAM, declared.tag, encode_message(declared, request), window=window)
        try:
            while True:
                event = self._next_event_or_idle(call, deadline, idle)
                if isinstance(event, ItemArrived):
                    self._mux.mark_consumed(call, len(event.body))
                    yield cast(T, decode_reply(declared, event.body))
                elif isinstance(event, StreamEnded):
                    return
        except TimeoutError:
            raise AskTimeout(f"the operation did not finish within {timeout_s:g} s") from None
        finally:
            if self._mux.cancel(call, "the caller gave up") and self._socket is not None:
                self._flush_outbox()

    # --- the connection ---------------------------------------------------------------------------------------------
    def _connect(self) -> None:
        if self._socket is not None and not self._mux.over:
            return
        self.close()  # the daemon may have sent GoAway after its last reply; no new call has started yet
        if spare := (_spare_clients.get() or {}).pop(self.path, None):
            if spare._test_connection():
                self._take_connection(spare)
                return
            spare.close()
        self._socket = _connect_socket(self.path)
        self._mux = Mux(is_dialer=True)
        self._mux.send_hello(f"{os.getpid()}-{id(self)}-{monotonic_seconds()}", SINGLE_LANE_NAME)
        self._buffer.clear()
        self._events.clear()

    def _take_connection(self, other: LocalClient) -> None:
        self.close()
        self._socket, self._mux, self._heard_at = other._socket, other._mux, other._heard_at
        self._buffer, self._events = other._buffer.copy(), other._events.copy()
        other._socket = None

    def _test_connection(self) -> bool:
        """Return whether the manager still answers. A request sent on a dead connection would have an unknown outcome."""
        from swarm.wire.messages.node import GetNodeStatus

        if self._socket is None or self._mux.over:
            return False
        is_quiet = not select.select([self._socket], [], [], 0)[0]
        try:
            if not is_quiet or monotonic_seconds() - self._heard_at > TRUSTED_SILENCE_S:
                self.ask(GetNodeStatus(), timeout_s=CONNECTION_TEST_TIMEOUT_S)
        except SwarmError:
            return False
        return True

    def _next_event_or_idle(self, call_number: int, deadline: float, on_idle: Callable[[], None] | None) -> Any:
        """Return the next event like `_next_event`, calling `on_idle` whenever nothing has arrived for `IDLE_INTERVAL_S`."""
        while on_idle is not None and (pause_end := monotonic_seconds() + IDLE_INTERVAL_S) < deadline:
            try:
                return self._next_event(call_number, pause_end)
            except TimeoutError:
                on_idle()
        return self._next_event(call_number, deadline)

    def _next_event(self, call_number: int, deadline: float) -> Any:
        """Return the next event of a call. Raises `TimeoutError` at the deadline, and `SwarmError` if the call fails."""
        while True:
            self._flush_outbox()
            while self._events:
                event = self._events.popleft()
                if isinstance(event, GoAwayReceived):
                    raise self._handle_go_away(event)
                if getattr(event, "call", 0) != call_number:
                    continue  # belongs to an earlier call that was canceled
                if isinstance(event, CallFailed):
                    raise error_from_wire(event.code, event.text, event.details)
                return event
            self._receive_messages(deadline)

    def _flush_outbox(self) -> None:
        while batch := self._mux.take():
            data = encode_batch(batch)
            assert self._socket is not None
            self._socket.settimeout(None)
            # If the daemon has closed the connection, its final frames are still unread and explain more than this
            # error does.
            with suppress(OSError):
                self._socket.sendall(add_length_prefix(data))

    def _receive_messages(self, deadline: float) -> None:
        """Wait for data, and process all complete messages."""
        assert self._socket is not None
        remaining_s = deadline - monotonic_seconds()
        if remaining_s <= 0:
            raise TimeoutError
        self._socket.settimeout(remaining_s if math.isfinite(remaining_s) else None)
        try:
            data = self._socket.recv(RECEIVE_BUFFER_BYTES)
        except TimeoutError:
            raise
        except OSError as error:
            raise self._handle_connection_lost(error) from None
        if not data:
            raise self._handle_connection_lost(None)
        self._buffer += data
        self._heard_at = monotonic_seconds()
        while (message := self._pop_message()) is not None:
            try:
                self._events.extend(self._mux.receive(decode_batch(message)))
            except (FrameError, ProtocolError) as error:
                self.close()
                raise SwarmError(
                    ErrorCode.INTERNAL, f"the daemon at {self.path} speaks an incompatible protocol: {error}"
                ) from None

    def _pop_message(self) -> bytes | None:
        try:
            return pop_prefixed_message(self._buffer)
        except FrameError:
            self.close()
            raise SwarmError(
                ErrorCode.INTERNAL, f"the process listening on {self.path} is not a swarm daemon"
            ) from None

    def _handle_go_away(self, event: GoAwayReceived) -> SwarmError:
        self.close()
        # A login's connection is also ended from this side, when the manager is silent.
        summary = "the connection ended" if self.path.startswith(CONTEXT_SCHEME) else "the daemon ended the connection"
        return make_connection_error(f"{summary}: {event.reason}", event.cause)

    def _handle_connection_lost(self, error: OSError | None) -> SwarmError:
        self.close()
        reason_suffix = f": {error.strerror}" if error is not None and error.strerror else ""
        return make_outcome_unknown_error(f"the daemon at {self.path} closed the connection{reason_suffix}")


def _connect_socket(path: str) -> socket.socket:
    if path.startswith(CONTEXT_SCHEME):
        from swarm.wire.login_connection import connect_to_context

        return connect_to_context(path.removeprefix(CONTEXT_SCHEME))
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    connection.settimeout(CONNECT_TIMEOUT_S)
    try:
        connection.connect(path)
    except (OSError, ValueError) as error:
        connection.close()
        raise make_connect_error(path, error) from None
    return connection


def make_connect_error(path: str, error: OSError | ValueError) -> SwarmError:
    """Return the error to show when a command cannot connect to the daemon's socket."""
    if isinstance(error, PermissionError):
        text = f"the socket {path} belongs to another user; run this command as the user who started the daemon"
        return SwarmError(ErrorCode.DENIED, text)
    return NoDaemon(path, _describe_connect_error(error))


def _describe_connect_error(error: OSError | ValueError) -> str:
    number = getattr(error, "errno", None)
    if number in (errno.ENOENT, errno.ENOTDIR):
        return "there is no such socket"
    if number == errno.ECONNREFUSED:
        return "the daemon is no longer running"
    if isinstance(error, BlockingIOError | TimeoutError):  # Linux raises BlockingIOError instead of waiting
        return "the daemon is not accepting connections"
    return getattr(error, "strerror", None) or str(error)
