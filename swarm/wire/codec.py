"""Message bodies: encodes objects to bytes and back, as the registry declares them.

`model/codec/plain.py` turns objects into plain data, with code generated for each class: a heartbeat takes half a
microsecond, a batch of Raft messages one. Data from a peer is checked against the declared types. What does not fit
raises INVALID, never any other exception. The answer of a request that returns nothing has no bytes.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from types import NoneType
from typing import Any

import msgpack

from swarm.model.codec.plain import PlainError, decoder, encoder
from swarm.model.text.quote import quoted
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.mux.frames import (
    BODY_BYTES_MAX,
    NODE_BODY_BYTES_MAX,
    REQUEST_BODY_BYTES_MAX,
    REQUEST_ENTRIES_MAX,
    Packing,
    unpack,
)
from swarm.wire.registry import WireMessage, by_class
from swarm.wire.registry import declared as all_declared

NODE_LISTS_MAX = 65_536
"""Most lists and maps in a worker's body. A report of a thousand tasks with five ports each has 8,000."""
REQUEST_WEIGHT_MAX = 130_000
"""The limit on a request's list and map entries, plus `CONTAINER_WEIGHT` per list or map: about 50 ms of decoding.

The largest service that `model/rules/limits.py` admits weighs less.
"""
CONTAINER_WEIGHT = 2
_pack = Packing()


def prepare() -> None:
    """Generate the code for every message and answer now, instead of when the first of its kind arrives.

    For managers, before other nodes depend on them. A follower forwards messages without decoding them, so a newly
    elected leader would spend its first 50 ms on this. All of it takes 0.2 s of one core and less than a MiB.
    """
    for one in all_declared():
        for type in (one.cls, one.reply):
            if type not in (None, NoneType):
                encoder(type)
                decoder(type)


def declaration(message: object) -> WireMessage:
    """How a message is declared. Raises `TypeError` for a message that must not leave its node."""
    declared = by_class(type(message))
    if declared is None:
        raise TypeError(f"{type(message).__name__} is not declared with @wire_message: it must not leave its node")
    return declared


def encode_message(declared: WireMessage, message: Any) -> bytes:
    """The body of an Open frame.

    Raises INVALID when it is larger than any peer accepts, or holds a number or text that cannot be sent.
    """
    try:
        body = _pack(encoder(declared.cls)(message))
    except OverflowError:
        raise SwarmError(ErrorCode.INVALID, f"a number is too large: {2**63 - 1} is the most for any") from None
    except UnicodeEncodeError as error:
        raise SwarmError(ErrorCode.INVALID, f"{quoted(error.object)} is not UTF-8 text") from None
    if declared.has_request_limits:
        return _limited_request(body)
    return _limited(declared, body, "message", of_node=declared.from_nodes)


def decode_message(declared: WireMessage, body: bytes) -> Any:
    """The message in an Open frame. Raises INVALID when the bytes do not fit its type."""
    if declared.has_request_limits:
        entries: dict[str, Any] = {"max_map_len": REQUEST_ENTRIES_MAX, "max_array_len": REQUEST_ENTRIES_MAX}
        if len(body) * (1 + CONTAINER_WEIGHT) > REQUEST_WEIGHT_MAX:
            entries["list_hook"] = entries["object_hook"] = _make_weigher()
        return _decode(declared, declared.cls, _limited_request(body), "message", of_node=False, **entries)
    return _decode(declared, declared.cls, body, "message", of_node=declared.from_nodes)


def encode_reply(declared: WireMessage, value: Any) -> bytes:
    """The body of an answer or stream item. Raises INVALID when it is larger than any peer accepts."""
    if declared.reply in (None, NoneType):
        if value is not None:
            raise TypeError(f"{declared.tag} is answered with nothing, not with a {type(value).__name__}")
        return b""
    return _limited(declared, _pack(encoder(declared.reply)(value)), "answer", of_node=declared.by_nodes)


def decode_reply(declared: WireMessage, body: bytes) -> Any:
    """The value of an answer or stream item. Raises INVALID when the bytes do not fit its type."""
    if declared.reply in (None, NoneType):
        return None
    return _decode(declared, declared.reply, body, "answer", of_node=declared.by_nodes)


def _make_weigher() -> Callable[[Sized], Sized]:
    """Return a msgpack hook that raises `ValueError` once a request exceeds `REQUEST_WEIGHT_MAX`."""
    weight = 0

    def weigh(container: Sized) -> Sized:
        nonlocal weight
        weight += CONTAINER_WEIGHT + len(container)
        if weight > REQUEST_WEIGHT_MAX:
            raise ValueError("its lists and maps have too many entries in total")
        return container

    return weigh


def _limited_request(body: bytes) -> bytes:
    """Check the size before decoding, which would block the daemon's only thread."""
    if len(body) > REQUEST_BODY_BYTES_MAX:
        text = (
            f"a request of {len(body) / 2**20:.1f} MiB is too large; {REQUEST_BODY_BYTES_MAX // 2**20} MiB are allowed. Split "
            "it, or take what is large (labels, environment, payloads) out of the spec"
        )
        raise SwarmError(ErrorCode.INVALID, text)
    return body


def _limited(declared: WireMessage, body: bytes, what: str, *, of_node: bool) -> bytes:
    most = NODE_BODY_BYTES_MAX if of_node else BODY_BYTES_MAX
    if len(body) > most:
        text = (
            f"the {what} of {declared.tag} has {len(body) // 2**20} MiB, more than the {most // 2**20} MiB "
            "that are sent; ask for less at once"
        )
        raise SwarmError(ErrorCode.INVALID, text)
    return body


def _decode(declared: WireMessage, wanted: Any, body: bytes, what: str, *, of_node: bool, **options: Any) -> Any:
    try:
        value = unpack(body, NODE_LISTS_MAX if of_node else len(body), strict_map_key=False, **options)
        return decoder(wanted)(value)
    except (PlainError, ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        text = f"the {what} of {declared.tag} cannot be read: {error or type(error).__name__}"
        raise SwarmError(ErrorCode.INVALID, text) from error
