"""The CLI's side of an exec session: the daemon sends the output, and reads the input from this client.

Both directions are flow-controlled streams on one connection. The caller decides when to block, by calling `wait`.
"""

from __future__ import annotations

import math
from collections import deque

from swarm.ports.entropy import SystemEntropy
from swarm.runtime.errors import ErrorCode
from swarm.wire.client import LocalClient
from swarm.wire.codec import decode_message, decode_reply, encode_message, encode_reply, get_declaration
from swarm.wire.errors import error_from_wire
from swarm.wire.messages.exec import ExecInput, ExecOperation, ExecOutput, FindFile, ReadExecInput, RunExec
from swarm.wire.mux.events import CallCancelled, CallFailed, CallOpened, GoAwayReceived, ItemArrived, StreamEnded
from swarm.wire.mux.frames import STREAM
from swarm.wire.registry import get_wire_tag

OUTPUT_WINDOW_CHUNKS = 16
"""The maximum number of output chunks in flight."""
_READ_INPUT_DECLARATION = get_declaration(ReadExecInput(""))
_RUN_EXEC_DECLARATION = get_declaration(RunExec("", FindFile(""), ""))


class ExecClient(LocalClient):
    """A connection to the daemon that carries one exec session."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._call = 0
        self._session = ""
        self._input = 0
        """The call number of the stream over which the daemon reads the session's input, or 0 until the daemon has
        subscribed.
        """
        self.output: deque[ExecOutput] = deque()
        """The output items that have arrived but have not been consumed yet."""
        self.has_begun = False
        """Whether the exec process has started. The first output item without a notice signals the start."""
        self.has_ended = False

    def start(self, name_or_id: str, operation: ExecOperation, inbox: str = "") -> None:
        """Send the exec request. See `RunExec` for `inbox`."""
        self._session = SystemEntropy().new()
        request = RunExec(name_or_id, operation, self._session, inbox)
        self._connect()
        self._call = self._mux.open(
            STREAM,
            get_wire_tag(_RUN_EXEC_DECLARATION, request),
            encode_message(_RUN_EXEC_DECLARATION, request),
            window=OUTPUT_WINDOW_CHUNKS,
        )
        self._flush_outbox()

    def fileno(self) -> int:
        """Return the connection's file descriptor, which is readable when `wait` has something to process."""
        assert self._socket is not None, "the exec session must be started first"
        return self._socket.fileno()

    @property
    def accepts_input(self) -> bool:
        """Whether the process is ready for another chunk of input."""
        return bool(self._input and self._mux.get_credit(self._input))

    def send(self, item: ExecInput) -> None:
        """Send a chunk of input. Call this only while `accepts_input` is true."""
        self._mux.send_item(self._input, encode_reply(_READ_INPUT_DECLARATION, item))
        self._flush_outbox()

    def wait(self) -> None:
        """Block until data arrives, and process it. Raises `SwarmError` if the process could not be started."""
        self._receive_messages(math.inf)
        self._process_events()

    def next_output(self) -> ExecOutput | None:
        """Wait for the next output item and return it. Return None at the end of the output."""
        while not self.output and not self.has_ended:
            self.wait()
        return self.pop_output() if self.output else None

    def pop_output(self) -> ExecOutput:
        """Remove and return the first item of `output`, and grant the daemon credit to send one more item."""
        item = self.output.popleft()
        self._mux.mark_consumed(self._call, len(item.data))
        self._flush_outbox()
        return item

    def _process_events(self) -> None:
        while self._events:
            event = self._events.popleft()
            match event:
                case ItemArrived():
                    self.output.append(decode_reply(_RUN_EXEC_DECLARATION, event.body))
                    self.has_begun |= not self.output[-1].notice
                case CallOpened():
                    self._handle_incoming_call(event)
                case CallCancelled() if event.call == self._input:
                    self._input = 0
                case CallFailed() if event.call == self._call:
                    raise error_from_wire(event.code, event.text, event.details)
                case StreamEnded() if event.call == self._call:
                    self.has_ended = True
                case GoAwayReceived():
                    raise self._handle_go_away(event)
        self._flush_outbox()

    def _handle_incoming_call(self, event: CallOpened) -> None:
        request = (
            decode_message(_READ_INPUT_DECLARATION, event.open.body)
            if event.open.tag == _READ_INPUT_DECLARATION.tag
            else None
        )
        if event.open.kind == STREAM and request == ReadExecInput(self._session):
            self._input = event.call
        elif event.call:
            self._mux.fail(event.call, ErrorCode.NOT_FOUND, "this client does not accept calls")
