"""Connects a command to a remote cluster through a socket that behaves like the local daemon's.

A command may leave the local socket alone for hours, while it writes to a full pipe or waits for an engine or its user.
A manager is less patient: it drops a client that sends nothing for 30 s, or 10 s during an exec, or that leaves the TCP
window closed for 8 s. A thread therefore serves the connection, and never waits for the command:

- It reads whatever the manager sends. Only the command grants credit, so the backlog is one window per stream.
- It sends a ping as a heartbeat. Answering the manager's pings would not do, since they queue behind bulk data.
- It gives up on a silent manager. It counts heartbeats and not seconds, so that time in which this process was
  suspended is not held against the manager.
"""

from __future__ import annotations

import atexit
import selectors
import socket
import ssl
from contextlib import closing, suppress
from threading import Thread

from wsproto.connection import ConnectionState
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason

from swarm.model.error_causes import ErrorCause
from swarm.ports.clock import monotonic_seconds
from swarm.ports.storage.user_logins import load_login
from swarm.wire.login_dial import TLS_RECORD_BYTES, ManagerSocket, dial_any_manager
from swarm.wire.mux.frames import (
    FRAME_BATCH_BYTES,
    FRAME_KIND_INDEX,
    GO_AWAY,
    MESSAGE_BYTES_MAX,
    PING,
    FrameError,
    ReusablePacker,
    add_length_prefix,
    decode_batch,
    pop_prefixed_message,
)
from swarm.wire.mux.state import DEFAULT_MUX_LIMITS

HEARTBEAT_INTERVAL_S = 3.0
"""Seconds between pings. This is less than a manager's shortest interval between liveness checks (`wire/remote.py`)."""
SILENT_HEARTBEATS_MAX = 10
"""The number of consecutive heartbeats without any data from the manager after which it is considered dead."""
BACKLOG_BYTES_MAX = DEFAULT_MUX_LIMITS.held_bytes
"""The amount of data waiting for the command at which reading stops. Flow control normally keeps it near 1 MiB."""
TRANSFER_BYTES = 2 * FRAME_BATCH_BYTES
"""The amount that is read from one side at a time, and the amount of unsent data at which the command has to wait."""
PING_BATCH_BYTES_MAX = 256
"""The size up to which a message is decoded, to see whether it holds only pings."""
EXIT_TIMEOUT_S = 1.0
"""Seconds that an exiting process waits for the thread."""
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


def connect_to_context(context: str, *, in_order: bool = False) -> socket.socket:
    """Return a socket that leads to a manager of the context's cluster (see `dial_any_manager`). Raises `SwarmError`."""
    manager = dial_any_manager(load_login(context), in_order=in_order)
    command_end, thread_end = socket.socketpair()
    _ConnectionThread(manager, thread_end).start()
    return command_end


class _ConnectionThread(Thread):
    """The thread that passes messages between a command and a manager. It owns both sockets."""

    def __init__(self, manager: ManagerSocket, command: socket.socket) -> None:
        super().__init__(name="login connection", daemon=True)
        self._manager = manager
        self._command = command
        self._from_command = bytearray()
        self._to_manager = bytearray()
        self._from_manager = bytearray()
        self._to_command = bytearray()
        self._encode_batch = ReusablePacker()  # the shared packer belongs to the command's thread
        self._is_connected = True
        self._has_hello = False
        """Whether the manager has answered the command's Hello, which must precede any ping."""
        self._silent_heartbeats = 0
        self._heartbeat_at = monotonic_seconds() + HEARTBEAT_INTERVAL_S

    def run(self) -> None:
        """Pass messages until the command closes its socket, or has been sent all that arrived before a disconnect."""
        atexit.register(self._stop_at_exit)
        with self._command, closing(self._manager), selectors.DefaultSelector() as selector:
            self._command.setblocking(False)
            self._manager.tls.setblocking(False)
            with suppress(EOFError, OSError):  # the command has closed its socket
                while self._is_connected or self._to_command:
                    self._wait_until_ready(selector)
                    self._read_from_command()
                    if self._is_connected:
                        self._serve_manager()
                    _send_buffered(self._command, self._to_command)
            self._disconnect()
        atexit.unregister(self._stop_at_exit)

    def _stop_at_exit(self) -> None:
        """End the thread, which must not be inside OpenSSL while the exiting process unloads that library."""
        with suppress(OSError):
            self._command.shutdown(socket.SHUT_RDWR)
        self.join(EXIT_TIMEOUT_S)

    @property
    def _accepts_from_command(self) -> bool:
        return len(self._to_manager) < TRANSFER_BYTES

    @property
    def _accepts_from_manager(self) -> bool:
        return self._is_connected and len(self._to_command) < BACKLOG_BYTES_MAX

    def _wait_until_ready(self, selector: selectors.BaseSelector) -> None:
        _watch_socket(selector, self._command, read=self._accepts_from_command, write=bool(self._to_command))
        _watch_socket(selector, self._manager.tls, read=self._accepts_from_manager, write=bool(self._to_manager))
        selector.select(self._heartbeat_at - monotonic_seconds() if self._is_connected else None)

    def _read_from_command(self) -> None:
        if self._accepts_from_command:
            with suppress(BlockingIOError):
                self._from_command += _receive(self._command, TRANSFER_BYTES)
        while (message := pop_prefixed_message(self._from_command)) is not None:
            # After a disconnect, discard messages, so that the command can finish writing and then read the error.
            if self._is_connected:
                self._to_manager += self._manager.websocket.send(BytesMessage(message))

    def _serve_manager(self) -> None:
        # Ignore a failed write: the read below delivers the manager's last messages, and then detects the disconnect.
        try:
            _send_buffered(self._manager.tls, self._to_manager)
        except OSError:
            self._to_manager.clear()
        try:
            self._read_from_manager()
        except (EOFError, OSError):
            self._disconnect()
        except FrameError as error:
            self._give_up(f"speaks an incompatible protocol: {error}")
        else:
            if monotonic_seconds() >= self._heartbeat_at:
                self._send_heartbeat()

    def _read_from_manager(self) -> None:
        if not self._accepts_from_manager:
            self._silent_heartbeats = 0  # reading is paused for a slow command, so the manager may be alive
            return
        with suppress(*_WOULD_BLOCK):
            for _ in range(TRANSFER_BYTES // TLS_RECORD_BYTES):
                self._manager.websocket.receive_data(_receive(self._manager.tls, TLS_RECORD_BYTES))
                self._silent_heartbeats = 0
                self._handle_websocket_events()

    def _handle_websocket_events(self) -> None:
        for event in self._manager.websocket.events():
            match event:
                case BytesMessage():
                    self._add_fragment(event)
                case Ping() if not self._to_manager:
                    self._to_manager += self._manager.websocket.send(event.response())
                case TextMessage() | CloseConnection():
                    raise EOFError

    def _add_fragment(self, fragment: BytesMessage) -> None:
        self._from_manager += fragment.data
        if len(self._from_manager) > MESSAGE_BYTES_MAX:
            raise FrameError(f"a message exceeds the limit of {MESSAGE_BYTES_MAX} bytes")
        if fragment.message_finished:
            message, self._from_manager = bytes(self._from_manager), bytearray()
            self._has_hello = True
            # Pings and their replies are not subject to flow control, so they would pile up during a long pause.
            if not _holds_only_pings(message):
                self._to_command += add_length_prefix(message)

    def _send_heartbeat(self) -> None:
        """Queue a ping, or give up if the manager has been silent for too long."""
        self._heartbeat_at = monotonic_seconds() + HEARTBEAT_INTERVAL_S
        self._silent_heartbeats += 1
        if self._silent_heartbeats > SILENT_HEARTBEATS_MAX:
            self._give_up(f"has not responded for {SILENT_HEARTBEATS_MAX * HEARTBEAT_INTERVAL_S:g} s")
        elif self._has_hello and not self._to_manager:
            self._to_manager += self._manager.websocket.send(BytesMessage(self._encode_batch([(PING, 0, False)])))

    def _give_up(self, problem: str) -> None:
        """Disconnect, and tell the command what is wrong with the manager."""
        reason = f"the manager at {self._manager.address} {problem}"
        self._to_command += add_length_prefix(self._encode_batch([(GO_AWAY, reason, ErrorCause.OUTCOME_UNKNOWN.value)]))
        self._disconnect()

    def _disconnect(self) -> None:
        """End the connection to the manager without waiting. The manager then cancels the open calls."""
        self._is_connected = False
        if self._manager.websocket.state in (ConnectionState.OPEN, ConnectionState.REMOTE_CLOSING):
            self._to_manager += self._manager.websocket.send(CloseConnection(CloseReason.NORMAL_CLOSURE))
            with suppress(OSError):
                _send_buffered(self._manager.tls, self._to_manager)
        self._to_manager.clear()


def _holds_only_pings(message: bytes) -> bool:
    is_small = len(message) <= PING_BATCH_BYTES_MAX
    return is_small and all(frame[FRAME_KIND_INDEX] == PING for frame in decode_batch(message))


def _watch_socket(selector: selectors.BaseSelector, connection: socket.socket, *, read: bool, write: bool) -> None:
    events = (selectors.EVENT_READ if read else 0) | (selectors.EVENT_WRITE if write else 0)
    is_watched = connection.fileno() in selector.get_map()
    if events:
        (selector.modify if is_watched else selector.register)(connection, events)
    elif is_watched:
        selector.unregister(connection)


def _receive(connection: socket.socket, size_bytes: int) -> bytes:
    """Return the data that has arrived. Raises `EOFError` at the end of the stream."""
    if data := connection.recv(size_bytes):
        return data
    raise EOFError


def _send_buffered(connection: socket.socket, buffer: bytearray) -> None:
    """Send as much as the socket accepts without blocking, and remove it from the buffer."""
    with suppress(*_WOULD_BLOCK):
        while buffer:
            del buffer[: connection.send(buffer)]
