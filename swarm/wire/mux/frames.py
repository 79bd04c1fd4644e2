"""Defines frames, the units that are sent over a connection.

Frames are plain tuples, and one message carries a batch of them as a msgpack array. A frame's first element is its
kind; for most kinds the second is the call number. Later versions only append elements: a reader ignores unknown
elements and fills in missing ones. Bodies are bytes from the codec, so a frame can be validated, size-limited and
forwarded without decoding its body. This module is stateless; `mux.py` checks the order of frames.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeAlias

import msgpack

from swarm.ca.identity import Peer, PeerRole
from swarm.model.released_phrases import format_released_address, parse_released_address

VERSION = 1
"""The protocol version. Both sides send theirs in Hello, and the newer side must speak the older version."""

HELLO = 0
OPEN = 1
ITEM = 2
CREDIT = 3
END = 4
FAIL = 5
CANCEL = 6
PING = 7
GO_AWAY = 8
WANT = 9

FRAME_KIND_NAMES = ("hello", "open", "item", "credit", "end", "fail", "cancel", "ping", "go-away", "want")

# Element positions. Frames stay plain tuples because they are built and read for every message.
FRAME_KIND_INDEX = 0
CALL_NUMBER_INDEX = 1
"""The index of the call number within a frame. It applies to the frame kinds from `OPEN` to `CANCEL`."""
FRAME_BODY_INDEX = 2
"""The position of the body, in `ITEM` frames and in `END` frames that have one."""

# The four kinds of call, as in `Ref`.
OFFER = 0
TELL = 1
ASK = 2
STREAM = 3

CALL_KIND_NAMES = ("offer", "tell", "ask", "stream")

FRAME_BATCH_BYTES = 128 * 1024
"""The size, in bytes, at which a writer stops adding frames to a batch. A batch of this size holds two 64 KiB chunks,
which halves the number of messages needed for a stream of chunks.
"""
BODY_BYTES_MAX = 48 * 1024 * 1024
"""The maximum size of a body. A list of 100,000 tasks with their names is about 30 MB."""
MESSAGE_BYTES_MAX = BODY_BYTES_MAX + 2 * FRAME_BATCH_BYTES
"""The maximum size of an incoming batch: one body of the maximum size, plus the other frames in the same batch."""
REQUEST_BODY_BYTES_MAX = 2 * 1024 * 1024
"""The maximum body size of a request to the leader, or of any message from a client. For comparison, one change in the
Raft log may be up to 1.5 MiB.
"""
REQUEST_ENTRIES_MAX = 50_000
"""The maximum number of entries in one list or map of a request. Processing this many entries takes the leader about 20 ms.

Services have lower limits; see `model/rules/limits.py`.
"""
NODE_BODY_BYTES_MAX = 8 * 1024 * 1024
"""The maximum size of a body from a worker. A report of 1,000 tasks is about 200 KiB."""
NODE_MESSAGE_BYTES_MAX = NODE_BODY_BYTES_MAX + 2 * FRAME_BATCH_BYTES
"""The maximum size of a batch from a worker."""
ANONYMOUS_MESSAGE_BYTES_MAX = 256 * 1024
"""The maximum size of a batch from a peer without a certificate. Its few calls carry only a token and a signing request."""
BATCH_FRAMES_MAX = 8192
"""The maximum number of frames in a batch. Writers never reach this limit, because each frame counts for at least
`FRAME_OVERHEAD_BYTES` of the batch size.
"""
BATCH_LISTS_MAX = 4 * BATCH_FRAMES_MAX
"""The maximum number of lists and maps in a batch. Each frame may need four: the frame itself, its call chain, its
original caller and its error details.
"""
FRAME_OVERHEAD_BYTES = 24
"""The bytes that each frame adds to the size of a batch or buffer, in addition to its body and strings."""
ERROR_TEXT_BYTES_MAX = 16 * 1024
"""The maximum length of an error message or reason on the wire. Longer ones are truncated."""
LENGTH_PREFIX_BYTES = 4
"""The size of the length that precedes each message on a Unix socket."""

Frame: TypeAlias = tuple[Any, ...]


class FrameError(Exception):
    """The peer sent data that is not a valid batch of frames."""


class Hello(NamedTuple):
    """The first frame of a connection, in both directions. `session` identifies the link, and `lane` this connection
    within it.
    """

    frame: int
    version: int
    session: str
    lane: str


class Open(NamedTuple):
    """The frame that opens a call to one of the peer's actors.

    `time_left_s` is None if there is no deadline. For streams, `window` is the number of items that may be sent before
    the first Credit.
    """

    frame: int
    call: int
    kind: int
    tag: str
    body: bytes
    time_left_s: float | None = None
    window: int = 0
    chain: tuple[str, ...] = ()
    caller: tuple[str, ...] | None = None
    """The original caller, if a manager is forwarding the call. See `encode_caller`."""


CALL_KIND_INDEX = Open._fields.index("kind")
_CHAIN_INDEX = Open._fields.index("chain")
_NONE_TYPE = type(None)
_FRAME_SHAPES: dict[int, tuple[int, tuple[Any, ...]]] = {
    # kind: (number of required elements, type of each element)
    HELLO: (4, (int, int, str, str)),
    OPEN: (5, (int, int, int, str, bytes, (int, float, _NONE_TYPE), int, tuple, (tuple, _NONE_TYPE))),
    ITEM: (3, (int, int, bytes)),
    CREDIT: (3, (int, int, int)),
    END: (2, (int, int, bytes)),
    FAIL: (4, (int, int, str, str, dict)),
    CANCEL: (2, (int, int, str)),
    PING: (3, (int, int, bool)),
    GO_AWAY: (2, (int, str, str)),
    WANT: (2, (int, str)),
}


def estimate_frame_bytes(frame: Frame) -> int:
    """Estimate a frame's size in batches and buffers: the length of its bytes and strings, plus `FRAME_OVERHEAD_BYTES`.

    The estimate does not include the frame's call chain or error details, so the real size can be larger by that much.
    """
    size = FRAME_OVERHEAD_BYTES
    for element in frame:
        if isinstance(element, (bytes, str)):
            size += len(element)
    return size


class ReusablePacker:
    """A msgpack packer that reuses its buffer, because creating a packer costs more than packing a small message."""

    __slots__ = ("_pack",)

    def __init__(self) -> None:
        self._pack = msgpack.Packer().pack

    def __call__(self, value: Any) -> bytes:
        packed: bytes = self._pack(value)
        if len(packed) > PACKER_BUFFER_BYTES_MAX:
            self._pack = msgpack.Packer().pack
        return packed


PACKER_BUFFER_BYTES_MAX = 1024 * 1024
"""The size above which the packer's buffer is released instead of reused."""
_pack = ReusablePacker()


def encode_batch(frames: Sequence[Frame]) -> bytes:
    """Encode these frames, in order, as one message."""
    return _pack(frames)


def add_length_prefix(message: bytes) -> bytes:
    """Return a message in the form in which it is sent over a Unix socket."""
    return len(message).to_bytes(LENGTH_PREFIX_BYTES, "big") + message


def pop_prefixed_message(buffer: bytearray) -> bytes | None:
    """Remove and return the first message that was read from a Unix socket, or return None if it is incomplete.

    Raises `FrameError` if the message is too large.
    """
    if len(buffer) < LENGTH_PREFIX_BYTES:
        return None
    size = int.from_bytes(buffer[:LENGTH_PREFIX_BYTES], "big")
    if size > MESSAGE_BYTES_MAX:
        raise FrameError(f"a message of {size} bytes exceeds the limit of {MESSAGE_BYTES_MAX}")
    end = LENGTH_PREFIX_BYTES + size
    if len(buffer) < end:
        return None
    message = bytes(buffer[LENGTH_PREFIX_BYTES:end])
    del buffer[:end]
    return message


def unpack_with_limit(data: bytes, lists_max: int, **options: Any) -> Any:
    """Unpack msgpack data from a peer. Raises `ValueError` if it contains more than `lists_max` lists and maps.

    An empty list takes one byte on the wire and 60 in memory, so 48 MiB of them would take 3 GB and stall this node for
    seconds.
    """
    # Every container takes at least one byte, so short data cannot exceed the limit and needs no hooks.
    if len(data) <= lists_max:
        return msgpack.unpackb(data, **options)
    left = lists_max

    def count_container(value: Any) -> Any:
        nonlocal left
        left -= 1
        if left < 0:
            raise ValueError(f"the data contains more than {lists_max} lists and maps")
        return value

    return msgpack.unpackb(data, list_hook=count_container, object_hook=count_container, **options)


def decode_batch(data: bytes) -> list[Frame]:
    """Decode a message into frames of known kinds and valid shapes. Raises `FrameError` if it is malformed.

    Frames of unknown kinds are skipped, so newer peers may send any frame that this version can safely ignore.
    """
    try:
        batch = unpack_with_limit(data, BATCH_LISTS_MAX, raw=False, use_list=False, strict_map_key=True)
    except (ValueError, msgpack.UnpackException) as error:
        raise FrameError(
            f"a message of {len(data)} bytes is not a batch of frames: {str(error) or type(error).__name__}"
        ) from error
    if type(batch) is not tuple:
        raise FrameError(f"a batch must be an array, not a {type(batch).__name__}")
    if len(batch) > BATCH_FRAMES_MAX:
        raise FrameError(f"a batch of {len(batch)} frames exceeds the limit of {BATCH_FRAMES_MAX}")
    return [frame for frame in batch if _validate_frame(frame)]


def _validate_frame(frame: object) -> bool:
    if type(frame) is not tuple or not frame or type(kind := frame[FRAME_KIND_INDEX]) is not int:
        raise FrameError("a frame must be an array that starts with its kind")
    shape = _FRAME_SHAPES.get(kind)
    if shape is None:
        return False
    length_min, types = shape
    if len(frame) < length_min:
        raise FrameError(f"{FRAME_KIND_NAMES[kind]} frame has {len(frame)} elements, expected at least {length_min}")
    for element, expected_type in zip(frame, types, strict=False):
        if not isinstance(element, expected_type) or (expected_type is int and type(element) is bool):
            raise FrameError(
                f"{FRAME_KIND_NAMES[kind]} frame has an element of unexpected type {type(element).__name__}"
            )
    if kind == OPEN and len(frame) > _CHAIN_INDEX and not all(type(link) is str for link in frame[_CHAIN_INDEX]):
        raise FrameError("the call chain of an open frame must contain only strings")
    return True


def encode_caller(peer: Peer, address: str) -> tuple[str, ...]:
    """Return the `Open.caller` value for a forwarded call: (role, node ID, cluster ID, address).

    For a user, the start of the certificate's validity is appended, because the leader rejects certificates that were
    issued before a revocation. The credential and the certificate's expiry follow; an older leader ignores them.

    A local caller's address and login name come last. An older leader reads both from the fourth element.
    """
    caller = (peer.role.value, peer.node_id, peer.cluster_id, address)
    if peer.login_name:
        return (*caller[:3], format_released_address(address, peer.login_name), "", "", "", address, peer.login_name)
    if peer.role is not PeerRole.PERSON:
        return caller
    return (*caller, repr(peer.valid_from), peer.credential, repr(peer.expires_at))


def decode_caller(caller: Sequence[object]) -> tuple[Peer, str]:
    """Return the original caller of a forwarded call and its address. Raises `FrameError` if the value is malformed."""
    if len(caller) < 4 or not all(isinstance(part, str) for part in caller):
        raise FrameError("a forwarded caller must be a (role, node, cluster, address) tuple of strings")
    role, node_id, cluster_id, address = (str(part) for part in caller[:4])
    address, login_name = map(str, caller[7:9]) if len(caller) >= 9 else parse_released_address(address)
    try:
        valid_from, expires_at = float(str(*caller[4:5]) or 0.0), float(str(*caller[6:7]) or 0.0)
        return Peer(PeerRole(role), node_id, cluster_id, expires_at, valid_from, str(*caller[5:6]), login_name), address
    except ValueError:
        raise FrameError(f"a forwarded caller has the unknown role {role!r} or an invalid timestamp") from None


def truncate_text(text: str, max_length: int = ERROR_TEXT_BYTES_MAX) -> str:
    """Truncate `text` to `max_length` characters."""
    return text if len(text) <= max_length else text[: max_length - 1] + "…"
