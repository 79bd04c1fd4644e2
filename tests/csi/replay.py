"""Builds the bytes of a gRPC response, and feeds bytes to the gRPC client without a socket."""

from __future__ import annotations

import trio.testing
from hpack import Encoder
from hyperframe.frame import DataFrame, Frame, HeadersFrame, SettingsFrame

from swarm.csi.unary import call_on_stream

FRAME_BYTES = 16_384


def make_response(message: bytes, status: str = "0", *, is_complete: bool = True) -> bytes:
    """Return all the bytes that a server sends for one call. An incomplete response has no trailers."""
    encoder, body = Encoder(), b"\0" + len(message).to_bytes(4, "big") + message
    frames: list[Frame] = [SettingsFrame(), HeadersFrame(1, encoder.encode({":status": "200"}), flags=["END_HEADERS"])]
    frames += [DataFrame(1, body[at : at + FRAME_BYTES]) for at in range(0, len(body), FRAME_BYTES)]
    if is_complete:
        trailers = encoder.encode({"grpc-status": status, "grpc-message": "100%25"}, huffman=False)
        frames.append(HeadersFrame(1, trailers, flags=["END_HEADERS", "END_STREAM"]))
    return b"".join(frame.serialize() for frame in frames)


async def replay(response: bytes) -> bytes:
    """Feed `response` to the client and return the message that it reads. Raise `CsiCallError` if the call fails."""
    client, server = trio.testing.memory_stream_pair()
    await server.send_all(response)
    await server.send_eof()
    return await call_on_stream(client, "plugin.sock", "/csi.v1.Node/NodeGetInfo", b"", 1.0)
