"""Makes a unary gRPC call over a Unix socket.

Each call uses its own connection, so a plugin restart needs no special handling and a canceled call leaves no state
behind. The format is gRPC over HTTP/2 ("PROTOCOL-HTTP2.md" in grpc/grpc): one request message, one response message,
and the status in the trailers.
"""

from __future__ import annotations

import struct
from urllib.parse import unquote

import trio
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ConnectionTerminated, DataReceived, ResponseReceived, StreamEnded, StreamReset, TrailersReceived
from h2.exceptions import ProtocolError

from swarm.csi.errors import CsiCallError

GRPC_STATUS_CODES = (
    "OK", "CANCELLED", "UNKNOWN", "INVALID_ARGUMENT", "DEADLINE_EXCEEDED", "NOT_FOUND", "ALREADY_EXISTS", "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED", "FAILED_PRECONDITION", "ABORTED", "OUT_OF_RANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE",
    "DATA_LOSS", "UNAUTHENTICATED",
)  # fmt: skip
"""The names of the gRPC status codes, indexed by number."""
RESPONSE_BYTES_MAX = 32 << 10
"""The maximum size of a CSI response in bytes. The limit is low because decoding blocks the event loop for up to 2
microseconds per byte. The CSI specification limits strings to 128 bytes and maps to 4 KiB.
"""
CALL_RECEIVED_BYTES_MAX = 96 << 10
"""The size limit for all frames of one call, so that a plugin cannot keep the node busy with empty frames."""
RECEIVE_CHUNK_BYTES = 4 << 10
"""The maximum number of bytes parsed per iteration of the event loop. A chunk of this size holds at most 455 HTTP/2 frames.
"""
_STREAM_ID = 1


async def call(socket: str, method: str, request: bytes, timeout_s: float) -> bytes:
    """Send one gRPC request and return the response. Raises `CsiCallError` if the call fails, including when the plugin
    is unreachable, times out, or does not speak gRPC.
    """
    with trio.move_on_after(timeout_s):
        try:
            async with await trio.open_unix_socket(socket) as stream:
                return await call_on_stream(stream, socket, method, request, timeout_s)
        except (OSError, trio.BrokenResourceError) as error:
            reason = getattr(error, "strerror", None) or "the connection broke"
            raise CsiCallError("UNAVAILABLE", f"{socket}: {reason}") from None
    raise CsiCallError("DEADLINE_EXCEEDED", f"no answer to {method.rpartition('/')[2]} within {timeout_s:g} s")


async def call_on_stream(stream: trio.abc.Stream, peer: str, method: str, request: bytes, timeout_s: float) -> bytes:
    """Make one call on an open stream and return the response. Raises `CsiCallError`, or the stream's own errors."""
    try:
        return await _send_and_receive(stream, method, request, timeout_s)
    except (ProtocolError, UnicodeError) as error:
        raise CsiCallError("INTERNAL", f"{peer} does not speak gRPC: {error}") from None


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
    http.send_headers(_STREAM_ID, headers)
    # A gRPC message starts with a compression flag and a 4-byte big-endian length.
    unsent = b"\0" + struct.pack("!I", len(request)) + request
    answer, fields = bytearray(), dict[str, str]()
    received_bytes = 0
    while True:
        while unsent and (
            size := min(len(unsent), http.local_flow_control_window(_STREAM_ID), http.max_outbound_frame_size)
        ):
            http.send_data(_STREAM_ID, unsent[:size], end_stream=size == len(unsent))
            unsent = unsent[size:]
        await stream.send_all(http.data_to_send())
        data = await stream.receive_some(RECEIVE_CHUNK_BYTES)
        if not data:
            raise CsiCallError("UNAVAILABLE", "the CSI plugin closed the connection")
        received_bytes += len(data)
        if received_bytes > CALL_RECEIVED_BYTES_MAX:
            raise CsiCallError(
                "RESOURCE_EXHAUSTED", f"the CSI plugin sent more than {CALL_RECEIVED_BYTES_MAX >> 10} KiB for one call"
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
                    http.acknowledge_received_data(event.flow_controlled_length or 0, _STREAM_ID)
                    if len(answer) > RESPONSE_BYTES_MAX:
                        raise CsiCallError(
                            "RESOURCE_EXHAUSTED", f"the response is longer than {RESPONSE_BYTES_MAX >> 10} KiB"
                        )
                case StreamEnded():
                    return _extract_message(bytes(answer), fields)
                case StreamReset() | ConnectionTerminated():
                    if "grpc-status" in fields:  # the plugin rejected the call before it had read the whole request
                        return _extract_message(bytes(answer), fields)
                    raise CsiCallError("UNAVAILABLE", "the CSI plugin aborted the call")


def _extract_message(data: bytes, fields: dict[str, str]) -> bytes:
    """Return the message in a response body, or raise the `CsiCallError` that its status reports."""
    code = fields.get("grpc-status", "")
    if code != "0":
        is_known = code.isdecimal() and len(code) <= 2 and int(code) < len(GRPC_STATUS_CODES)
        text = unquote(fields.get("grpc-message", "")) or f"HTTP status {fields.get(':status', 'unknown')}"
        raise CsiCallError(GRPC_STATUS_CODES[int(code)] if is_known else "UNKNOWN", text)
    if len(data) < 5 or data[0] or len(data) - 5 != int.from_bytes(data[1:5], "big"):
        raise CsiCallError("INTERNAL", "invalid gRPC response: expected exactly one uncompressed message")
    return data[5:]
