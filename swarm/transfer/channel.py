"""The channel between the daemon and the transfer process: a stream of msgpack frames on a Unix socket pair.

The daemon numbers its requests, and several may be in flight. Each gets any number of `ProgressFrame`s and then exactly one
`ResultFrame` or `FailureFrame`. cattrs converts the frames and tags each with its class name.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import Generic, TypeAlias, TypeVar, cast, get_args

import cattrs
import msgpack
import trio
from attrs import field
from cattrs.strategies import configure_tagged_union

from swarm.classes import frozen
from swarm.transfer.messages import AnyTransferRequest, Failure, TransferRequest

R = TypeVar("R")
Outgoing = TypeVar("Outgoing")
Incoming = TypeVar("Incoming")

CHANNEL_FD = 3
"""The file descriptor of the channel in the transfer process."""
_UNICODE_ERROR_HANDLER = "surrogatepass"
"""The msgpack error handler for strings. An error text may quote a file name that is not valid UTF-8, which Python
represents with lone surrogates.
"""


@frozen
class ConfigFrame:
    """A frame that replaces the node's TLS credentials and the list of nodes whose connections are refused. It is the
    first frame that the transfer process receives.
    """

    cluster_id: str
    certificate_pem: bytes
    key_pem: bytes = field(repr=False)
    root_pem: bytes
    removed_nodes: tuple[str, ...] = ()


@frozen
class RequestFrame:
    """Starts a request."""

    id: int
    request: AnyTransferRequest


@frozen
class CancelFrame:
    """Cancels a request. It is ignored if the request has already finished."""

    id: int


@frozen
class ProgressFrame:
    """Reports the progress of a request as text for the user."""

    id: int
    text: str


@frozen
class ResultFrame:
    """Ends a successful request."""

    id: int
    result: object
    """The request's result as plain data, because its type depends on the request. See `encode_result` and `decode_result`.
    """


@frozen
class FailureFrame:
    """Ends a failed request."""

    id: int
    failure: Failure


@frozen
class IdleFrame:
    """Tells the daemon that the process has no work. The daemon may then close the channel, which ends the process."""


DaemonFrame: TypeAlias = ConfigFrame | RequestFrame | CancelFrame
ProcessFrame: TypeAlias = ProgressFrame | ResultFrame | FailureFrame | IdleFrame

_converter = cattrs.Converter()
_converter.register_structure_hook_func(lambda kind: kind is object, lambda value, _: value)
# `RequestFrame` contains the first union, so that one must be configured first.
for _union in (AnyTransferRequest, DaemonFrame, ProcessFrame):
    configure_tagged_union(_union, _converter)


def encode_result(result: object) -> object:
    """Unstructure a result for a `ResultFrame`."""
    return _converter.unstructure(result)


def decode_result(request: TransferRequest[R], frame: ResultFrame) -> R:
    """Convert the plain data in a result frame to the result type that the request's class declares."""
    (base,) = type(request).__orig_bases__  # type: ignore[attr-defined]  # `TransferRequest[ResultType]`
    (result_type,) = get_args(base)
    return cast("R", _converter.structure(frame.result, result_type))


class Channel(Generic[Outgoing, Incoming]):
    """One end of the channel. Any task may send; only one may receive."""

    def __init__(self, stream: trio.abc.Stream, outgoing_type: object, incoming_type: object) -> None:
        self._stream = stream
        self._unstructure = _converter.get_unstructure_hook(outgoing_type)
        self._structure = _converter.get_structure_hook(incoming_type)
        self._incoming_type = incoming_type
        self._send_lock = trio.Lock()
        self._is_broken = False
        self._unsent: deque[memoryview] = deque()
        """The frames that have not been written yet. The first may have been written in part."""

    async def send(self, frame: Outgoing) -> bool:
        """Send a frame. Return False if the channel is closed.

        If the caller is canceled, the next call sends the rest of the frame. Without that, the receiver would mistake
        the following frames for the missing part, and never answer them.
        """
        self._unsent.append(memoryview(msgpack.packb(self._unstructure(frame), unicode_errors=_UNICODE_ERROR_HANDLER)))
        async with self._send_lock:
            try:
                while self._unsent:
                    sent_bytes = await self._send_some(self._unsent[0])
                    if rest := self._unsent.popleft()[sent_bytes:]:
                        self._unsent.appendleft(rest)
            except (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
                self._unsent.clear()
                self._is_broken = True
        return not self._is_broken

    async def _send_some(self, data: memoryview) -> int:
        """Write the start of `data`, and return the number of bytes written. A canceled call has written nothing."""
        if isinstance(self._stream, trio.SocketStream):  # its `send_all` does not say how far it got
            return await self._stream.socket.send(data)
        await self._stream.send_all(data)
        return len(data)

    async def receive_frames(self) -> AsyncGenerator[Incoming, None]:
        """Yield frames until the other side closes the channel or dies."""
        unpacker = msgpack.Unpacker(unicode_errors=_UNICODE_ERROR_HANDLER)
        with suppress(trio.BrokenResourceError):
            while data := await self._stream.receive_some():
                unpacker.feed(data)
                for value in unpacker:
                    yield self._structure(value, self._incoming_type)


DaemonChannel: TypeAlias = Channel[DaemonFrame, ProcessFrame]
ProcessChannel: TypeAlias = Channel[ProcessFrame, DaemonFrame]


def open_daemon_channel(stream: trio.abc.Stream) -> DaemonChannel:
    """Return the daemon's end of the channel."""
    return Channel(stream, DaemonFrame, ProcessFrame)


def open_process_channel(stream: trio.abc.Stream) -> ProcessChannel:
    """Return the transfer process's end of the channel."""
    return Channel(stream, ProcessFrame, DaemonFrame)
