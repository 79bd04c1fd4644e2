"""Encodes and decodes message bodies according to their declarations in the registry.

`model/codec/plain.py` converts objects to plain data with code generated for each class: a heartbeat takes half a
microsecond, and a batch of Raft messages takes one. Data from a peer is validated against the declared types. A
mismatch raises INVALID, never any other exception. A request that returns nothing has an empty reply body. If
it gains a reply in a later version, that reply must be optional.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from types import NoneType
from typing import Any, get_args

import msgpack

from swarm.model.codec.plain import CodecError, get_decoder, get_encoder
from swarm.model.text.quote import quote_input
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.mux.frames import (
    BODY_BYTES_MAX,
    NODE_BODY_BYTES_MAX,
    REQUEST_BODY_BYTES_MAX,
    REQUEST_ENTRIES_MAX,
    ReusablePacker,
    unpack_with_limit,
)
from swarm.wire.registry import WireMessage, find_declaration_by_class
from swarm.wire.registry import list_declarations as all_declared

NODE_BODY_CONTAINERS_MAX = 65_536
"""The maximum number of lists and maps in a message body from a worker. For comparison, a report of 1,000 tasks with
five ports each contains 8,000 lists and maps.
"""
REQUEST_WEIGHT_MAX = 130_000
"""The maximum weight of a request, which corresponds to about 50 ms of decoding.

The weight is the number of list and map entries, plus `WEIGHT_PER_LIST_OR_MAP` for each list or map. The largest
service that `model/rules/limits.py` allows is below this limit.
"""
WEIGHT_PER_LIST_OR_MAP = 2
_pack = ReusablePacker()


def prepare_codecs() -> None:
    """Generate the codecs for all messages and replies now, instead of on first use.

    Managers call this before other nodes depend on them. A follower forwards messages without decoding them, so a newly
    elected leader would otherwise spend its first 50 ms generating code. It takes about half a second of one core and
    4 MB in total.
    """
    for declaration in all_declared():
        for type in (declaration.cls, declaration.reply):
            if type not in (None, NoneType):
                get_encoder(type)
                get_decoder(type)


def get_declaration(message: object) -> WireMessage:
    """Return the wire declaration of a message. Raises `TypeError` for a message that must not leave its node."""
    declared = find_declaration_by_class(type(message))
    if declared is None:
        raise TypeError(
            f"{type(message).__name__} is not declared with @wire_message, so it cannot be sent to another node"
        )
    return declared


def encode_message(declaration: WireMessage, message: Any) -> bytes:
    """Encode a message as the body of an Open frame.

    Raises INVALID if the body exceeds the size limit, or contains a number or string that cannot be encoded.
    """
    try:
        body = _pack(get_encoder(declaration.cls)(message))
    except OverflowError:
        raise SwarmError(ErrorCode.INVALID, f"a number is too large: the maximum is {2**63 - 1}") from None
    except UnicodeEncodeError as error:
        raise SwarmError(ErrorCode.INVALID, f"{quote_input(error.object)} is not UTF-8 text") from None
    if declaration.has_request_limits:
        return _check_request_size(body)
    return _check_body_size(declaration, body, "message", is_from_node=declaration.from_nodes)


def decode_message(declaration: WireMessage, body: bytes) -> Any:
    """Decode the message in an Open frame. Raises INVALID if the bytes do not match its type."""
    if declaration.has_request_limits:
        entries: dict[str, Any] = {"max_map_len": REQUEST_ENTRIES_MAX, "max_array_len": REQUEST_ENTRIES_MAX}
        # Every entry takes at least one byte, so a small body cannot exceed the limit and needs no hook.
        if len(body) * (1 + WEIGHT_PER_LIST_OR_MAP) > REQUEST_WEIGHT_MAX:
            entries["list_hook"] = entries["object_hook"] = _make_entry_limit_hook()
        return _decode_body(
            declaration, declaration.cls, _check_request_size(body), "message", is_from_node=False, **entries
        )
    return _decode_body(declaration, declaration.cls, body, "message", is_from_node=declaration.from_nodes)


def encode_reply(declaration: WireMessage, value: Any) -> bytes:
    """Encode the body of a reply or stream item. Raises INVALID if it exceeds the size limit."""
    if declaration.reply in (None, NoneType):
        if value is not None:
            raise TypeError(f"the reply to {declaration.tag} must be None, not {type(value).__name__}")
        return b""
    return _check_body_size(
        declaration, _pack(get_encoder(declaration.reply)(value)), "answer", is_from_node=declaration.by_nodes
    )


def decode_reply(declaration: WireMessage, body: bytes) -> Any:
    """Decode a reply or stream item. Raises INVALID if the bytes do not match its type."""
    if declaration.reply in (None, NoneType):
        return None
    if not body and NoneType in get_args(declaration.reply):
        return None  # from an older version, in which the request returned nothing
    return _decode_body(declaration, declaration.reply, body, "answer", is_from_node=declaration.by_nodes)


def _make_entry_limit_hook() -> Callable[[Sized], Sized]:
    """Return a msgpack hook that raises `ValueError` once a request exceeds `REQUEST_WEIGHT_MAX`."""
    weight = 0

    def add_container_weight(container: Sized) -> Sized:
        nonlocal weight
        weight += WEIGHT_PER_LIST_OR_MAP + len(container)
        if weight > REQUEST_WEIGHT_MAX:
            raise ValueError("the request's lists and maps have too many entries in total")
        return container

    return add_container_weight


def _check_request_size(body: bytes) -> bytes:
    """Check the size of a request before decoding it, because decoding blocks the daemon's only thread."""
    if len(body) > REQUEST_BODY_BYTES_MAX:
        text = (
            f"a request of {len(body) / 2**20:.1f} MiB is too large; the limit is "
            f"{REQUEST_BODY_BYTES_MAX // 2**20} MiB. Split the request, or remove large values (labels, environment, "
            "payloads) from the spec"
        )
        raise SwarmError(ErrorCode.INVALID, text)
    return body


def _check_body_size(declaration: WireMessage, body: bytes, body_kind: str, *, is_from_node: bool) -> bytes:
    limit_bytes = NODE_BODY_BYTES_MAX if is_from_node else BODY_BYTES_MAX
    if len(body) > limit_bytes:
        text = (
            f"the {body_kind} of {declaration.tag} is {len(body) // 2**20} MiB, which exceeds the limit of "
            f"{limit_bytes // 2**20} MiB; request less data at a time"
        )
        raise SwarmError(ErrorCode.INVALID, text)
    return body


def _decode_body(
    declaration: WireMessage, expected_type: Any, body: bytes, body_kind: str, *, is_from_node: bool, **options: Any
) -> Any:
    try:
        value = unpack_with_limit(
            body, NODE_BODY_CONTAINERS_MAX if is_from_node else len(body), strict_map_key=False, **options
        )
        return get_decoder(expected_type)(value)
    except (CodecError, ValueError, TypeError, RecursionError, msgpack.UnpackException) as error:
        text = f"the {body_kind} of {declaration.tag} cannot be read: {str(error) or type(error).__name__}"
        raise SwarmError(ErrorCode.INVALID, text) from error
