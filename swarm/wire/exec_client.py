"""The command line's side of a program in a task: the daemon sends the output, and reads the input from here.

Both are streams with credit over one connection. The caller decides when to wait: `turn` takes what has arrived.
"""

from __future__ import annotations

import math
from collections import deque

from swarm.ports.entropy import SystemEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.client import LocalClient
from swarm.wire.codec import declaration, decode_message, decode_reply, encode_message, encode_reply
from swarm.wire.errors import error_of
from swarm.wire.messages.exec import FindFile, ProgramInput, ProgramOutput, ReadInput, RunProgram, Wanted
from swarm.wire.mux.events import Cancelled, Ended, Failed, GoneAway, ItemArrived, Opened
from swarm.wire.mux.frames import STREAM
from swarm.wire.registry import tag_of

WINDOW = 16
"""Parts of the output that may be under way."""
_INPUT = declaration(ReadInput(""))
_RUN = declaration(RunProgram("", FindFile(""), ""))


class ProgramClient(LocalClient):
    """A connection that carries one program."""

    def __init__(self, path: str) -> None:
        super().__init__(path)
        self._call = 0
        self._session = ""
        self._input = 0
        """The daemon's subscription to the input; 0 before it."""
        self.output: deque[ProgramOutput] = deque()
        """What has arrived and was not taken yet."""
        self.has_begun = False
        """Whether the program runs, so that the first part of its output has arrived."""
        self.has_ended = False

    def begin(self, who: str, wanted: Wanted, inbox: str = "") -> None:
        """Ask for the program. `inbox`: see `RunProgram`."""
        self._session = SystemEntropy().new()
        request = RunProgram(who, wanted, self._session, inbox)
        self._connect()
        self._call = self._mux.open(STREAM, tag_of(_RUN, request), encode_message(_RUN, request), window=WINDOW)
        self._flush()

    def fileno(self) -> int:
        """The connection's descriptor, which is readable when `turn` has something to do."""
        assert self._socket is not None, "begun"
        return self._socket.fileno()

    @property
    def takes_input(self) -> bool:
        """Whether the program is ready for another part of its input."""
        return bool(self._input and self._mux.credit(self._input))

    def send(self, item: ProgramInput) -> None:
        """Send a part of the input. Only while `takes_input`."""
        self._mux.item(self._input, encode_reply(_INPUT, item))
        self._flush()

    def wait(self) -> None:
        """Wait until something arrives. Raises the `SwarmError` with which the program could not be run."""
        self._receive(math.inf)
        self._take()

    def next_output(self) -> ProgramOutput | None:
        """The next part of the output, waiting for it; None at its end."""
        while not self.output and not self.has_ended:
            self.wait()
        return self.taken() if self.output else None

    def taken(self) -> ProgramOutput:
        """Take the first part from `output`, which makes room for another one."""
        item = self.output.popleft()
        self._mux.taken(self._call, len(item.data))
        self._flush()
        return item

    def _take(self) -> None:
        while self._events:
            event = self._events.popleft()
            match event:
                case ItemArrived():
                    self.has_begun = True
                    self.output.append(decode_reply(_RUN, event.body))
                case Opened():
                    self._opened(event)
                case Cancelled() if event.call == self._input:
                    self._input = 0
                case Failed() if event.call == self._call:
                    raise error_of(event.code, event.text, event.details)
                case Ended() if event.call == self._call:
                    self.has_ended = True
                case GoneAway():
                    self.close()
                    raise SwarmError(ErrorCode.UNAVAILABLE, f"the daemon ended the connection: {event.reason}")
        self._flush()

    def _opened(self, event: Opened) -> None:
        request = decode_message(_INPUT, event.open.body) if event.open.tag == _INPUT.tag else None
        if event.open.kind == STREAM and request == ReadInput(self._session):
            self._input = event.call
        elif event.call:
            self._mux.fail(event.call, ErrorCode.NOT_FOUND, "a program answers no calls")
