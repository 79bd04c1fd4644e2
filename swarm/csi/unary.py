"""One gRPC call over a unix socket.

Each call has a connection of its own: a driver that has started again needs no care, and a call that is given up leaves nothing
behind. The format is that of gRPC over HTTP/2 ("PROTOCOL-HTTP2.md" in grpc/grpc): a request and an answer of one message each,
and the outcome in the trailers.
"""

from __future__ import annotations

import struct
from urllib.parse import unquote

import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, ResponseReceived, StreamEnded, StreamReset, TrailersReceived
from h2.exceptions import ProtocolError

from swarm.csi.errors import CallError

CODES = (
    "OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE",
    "DATA_LOSS", "UNAUTHENTICATED",
)  # fmt: skip
"""By their numbers."""
ANSWER_BYTES_MAX = 32 << 10
"""The CSI specification limits strings to 128 bytes and maps to 4 KiB. Decoding runs on the event loop, at up to 2 us a byte."""
RECEIVED_BYTES_MAX = 96 << 10
"""The size limit for all frames of one call, so that a plugin cannot keep the node busy with empty frames."""
RECEIVE_BYTES = 4 << 10
"""The number of bytes parsed in one turn of the event loop: 455 frames at most."""
_STREAM = 1


async def call(socket: str, method: str, request: bytes, timeout_s: float) -> bytes:
    """The answer to one request. `CallError` also when the driver is away, silent, or something else."""
    with trio.move_on_after(timeout_s):
        try:
            async with await trio.open_unix_socket(socket) as stream:
                return await exchange(stream, socket, method, request, timeout_s)
        except (OSError, trio.BrokenResourceError) as error:
            reason = getattr(error, "strerror", None) or "the connection broke"
            raise CallError("UNAVAILABLE", f"{socket}: {reason}") from None
    raise CallError("DEADLINE_EXCEEDED", f"no answer to {method.rpartition('/')[2]} within {timeout_s:g} s")


async def exchange(stream: trio.abc.Stream, peer: str, method: str, request: bytes, timeout_s: float) -> bytes:
    """Make one call on an open stream and return the response. Raises `CallError`, or the stream's own errors."""
    try:
        return await _send_and_receive(stream, method, request, timeout_s)
    except (ProtocolError, UnicodeError) as error:
        raise CallError("INTERNAL", f"{peer} does not speak gRPC: {error}") from None


async def _send_and_receive(stream: trio.abc.Stream, method: str, request: bytes, timeout_s: float) -> bytes:
    http = H2Connection(H2Configuration(client_side=True, header_encoding="utf-8"))
    http.initiate_connection()
    headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", method),
        (":authority", "localhost"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
        ("grpc-timeout", f"{max(1, int(timeout_s * 1000))}m"),
    ]
    http.send_headers(_STREAM, headers)
    left = b"\0" + struct.pack("!I", len(request)) + request
    answer, fields = bytearray(), dict[str, str]()
    received_bytes = 0
    while True:
        while left and (size := min(len(left), http.local_flow_control_window(_STREAM), http.max_outbound_frame_size)):
            http.send_data(_STREAM, left[:size], end_stream=size == len(left))
            left = left[size:]
        await stream.send_all(http.data_to_send())
        data = await stream.receive_some(RECEIVE_BYTES)
        if not data:
            raise CallError("UNAVAILABLE", "the driver closed the connection")
        received_bytes += len(data)
        if received_bytes > RECEIVED_BYTES_MAX:
            raise CallError(
                "RESOURCE_EXHAUSTED", f"the driver sent more than {RECEIVED_BYTES_MAX >> 10} KiB for one call"
            )
        try:
            events = http.receive_data(data)
        except KeyError:  # h2 has no handler for some frame types that hyperframe parses, such as ORIGIN
            raise ProtocolError("unsupported frame type") from None
        for event in events:
            match event:
                case ResponseReceived() | TrailersReceived():
                    fields.update((str(key), str(value)) for key, value in event.headers or ())
                case DataReceived():
                    answer += event.data or b""
                    http.acknowledge_received_data(event.flow_controlled_length or 0, _STREAM)
                    if len(answer) > ANSWER_BYTES_MAX:
                        raise CallError("RESOURCE_EXHAUSTED", f"the answer is longer than {ANSWER_BYTES_MAX >> 10} KiB")
                case StreamEnded():
                    return _message(bytes(answer), fields)
                case StreamReset() | ConnectionTerminated():
                    if "grpc-status" in fields:  # it had refused before it read the whole request
                        return _message(bytes(answer), fields)
                    raise CallError("UNAVAILABLE", "the driver gave the call up")


def _message(data: bytes, fields: dict[str, str]) -> bytes:
    """The message in an answer, or the error that it reports."""
    code = fields.get("grpc-status", "")
    if code != "0":
        is_known = code.isdecimal() and len(code) <= 2 and int(code) < len(CODES)
        text = unquote(fields.get("grpc-message", "")) or f"HTTP status {fields.get(':status', 'unknown')}"
        raise CallError(CODES[int(code)] if is_known else "UNKNOWN", text)
    if len(data) < 5 or data[0] or len(data) - 5 != int.from_bytes(data[1:5], "big"):
        raise CallError("INTERNAL", "the answer is not one plain message")
    return data[5:]
