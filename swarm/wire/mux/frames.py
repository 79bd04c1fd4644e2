"""Frames, the units that cross a connection.

They are plain tuples; one message carries a batch of them as a msgpack array. A frame's first element is its kind; in
most kinds the second is the number of the call. Later versions only append elements: a reader ignores elements that it
does not know, and fills in missing ones. Bodies are bytes from the codec, so a frame can be checked, limited and
forwarded without decoding its body. Nothing here keeps state; `mux.py` checks the order.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeAlias

import msgpack

from swarm.ca.identity import Peer, PeerRole

VERSION = 1
"""Both sides send their version in Hello; the newer side must speak the older version."""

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

NAMES = ("hello", "open", "item", "credit", "end", "fail", "cancel", "ping", "go-away", "want")

# Where a frame has what. Frames stay plain tuples, since they are made and read for every message.
KIND_AT = 0
CALL_AT = 1
"""In the frames from `OPEN` to `CANCEL`."""
BODY_AT = 2
"""In `ITEM`, and in an `END` that has one."""

# The four kinds of call, as in `Ref`.
OFFER = 0
TELL = 1
ASK = 2
STREAM = 3

CALL_NAMES = ("offer", "tell", "ask", "stream")

BATCH_BYTES = 128 * 1024
"""A writer closes a batch once it holds this much: two 64 KiB chunks, which halves the messages of a stream of chunks.
"""
BODY_BYTES_MAX = 48 * 1024 * 1024
"""Largest body. The list of 100,000 tasks with their names has some 30 MB."""
MESSAGE_BYTES_MAX = BODY_BYTES_MAX + 2 * BATCH_BYTES
"""Largest batch that is read: one body of the largest size, and the batch that it completed."""
REQUEST_BODY_BYTES_MAX = 2 * 1024 * 1024
"""Largest body of a request to the leader, or of any message from a client. A change may take 1.5 MiB in the log."""
REQUEST_ENTRIES_MAX = 50_000
"""Most entries of one list or map in a request: some 20 ms of the leader's time.

Services have lower limits, see `model/rules/limits.py`.
"""
NODE_BODY_BYTES_MAX = 8 * 1024 * 1024
"""Largest body from a worker. A report of a thousand tasks has some 200 KiB."""
NODE_MESSAGE_BYTES_MAX = NODE_BODY_BYTES_MAX + 2 * BATCH_BYTES
"""Largest batch that is read from a worker."""
ANONYMOUS_MESSAGE_BYTES_MAX = 256 * 1024
"""Largest batch that is read from a peer without a certificate. Its few calls carry a token and a signing request."""
BATCH_FRAMES_MAX = 8192
"""Most frames in a batch. Writers stay below it, since each frame counts at least `FRAME_BYTES`."""
BATCH_LISTS_MAX = 4 * BATCH_FRAMES_MAX
"""Most lists and maps in a batch: each frame, its chain, its caller and its details."""
FRAME_BYTES = 24
"""Overhead that each frame adds to the size of a batch or buffer, beside its body and texts."""
TEXT_BYTES_MAX = 16 * 1024
"""Longest error or reason text that is sent; longer ones are cut."""

Frame: TypeAlias = tuple[Any, ...]


class FrameError(Exception):
    """The peer sent something that is not a batch of frames; the text says what."""


class Hello(NamedTuple):
    """First frame of a connection, in both directions. `session` groups a link's connections; `lane` names this one."""

    frame: int
    version: int
    session: str
    lane: str


class Open(NamedTuple):
    """A call to one of the peer's actors.

    `time_left_s` is None without a deadline. `window` is the number of items that may be sent before the first Credit
    (streams only).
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
    """The original caller, when a manager forwards its call: see `caller_of`."""


CALL_KIND_AT = Open._fields.index("kind")
_CHAIN_AT = Open._fields.index("chain")
_NONE = type(None)
_SHAPES: dict[int, tuple[int, tuple[Any, ...]]] = {
    # kind: (number of required elements, type of each element)
    HELLO: (4, (int, int, str, str)),
    OPEN: (5, (int, int, int, str, bytes, (int, float, _NONE), int, tuple, (tuple, _NONE))),
    ITEM: (3, (int, int, bytes)),
    CREDIT: (3, (int, int, int)),
    END: (2, (int, int, bytes)),
    FAIL: (4, (int, int, str, str, dict)),
    CANCEL: (2, (int, int, str)),
    PING: (3, (int, int, bool)),
    GO_AWAY: (2, (int, str)),
    WANT: (2, (int, str)),
}


def frame_bytes(frame: Frame) -> int:
    """A frame's size in batches and buffers: its bytes and texts plus `FRAME_BYTES`.

    The real size can exceed it only by the overhead of a chain or of details.
    """
    size = FRAME_BYTES
    for element in frame:
        if isinstance(element, (bytes, str)):
            size += len(element)
    return size


class Packing:
    """A msgpack packer that reuses its buffer: a new one costs more than packing a small message."""

    __slots__ = ("_pack",)

    def __init__(self) -> None:
        self._pack = msgpack.Packer().pack

    def __call__(self, value: Any) -> bytes:
        packed: bytes = self._pack(value)
        if len(packed) > PACKING_BYTES_MAX:
            self._pack = msgpack.Packer().pack
        return packed


PACKING_BYTES_MAX = 1024 * 1024
"""Once the buffer has grown beyond this, it is released."""
_pack = Packing()


def encode_batch(frames: Sequence[Frame]) -> bytes:
    """One message that holds these frames, in order."""
    return _pack(frames)


def unpack(data: bytes, lists_max: int, **options: Any) -> Any:
    """The plain value of bytes from a peer. Raises `ValueError` when it holds more than `lists_max` lists and maps.

    An empty list takes one byte here and sixty in memory: 48 MiB of them would take 3 GB and stop this node for
    seconds.
    """
    if len(data) <= lists_max:
        return msgpack.unpackb(data, **options)
    left = lists_max

    def count(value: Any) -> Any:
        nonlocal left
        left -= 1
        if left < 0:
            raise ValueError(f"more than {lists_max} lists and maps")
        return value

    return msgpack.unpackb(data, list_hook=count, object_hook=count, **options)


def decode_batch(data: bytes) -> list[Frame]:
    """The frames of a message, each of a known kind and the right shape. Raises `FrameError`, which says what is wrong.

    Frames of unknown kinds are left out: newer peers may send them as long as this version can do without.
    """
    try:
        batch = unpack(data, BATCH_LISTS_MAX, raw=False, use_list=False, strict_map_key=True)
    except (ValueError, msgpack.UnpackException) as error:
        raise FrameError(f"{len(data)} bytes that are not a batch: {error or type(error).__name__}") from error
    if type(batch) is not tuple:
        raise FrameError(f"a batch that is a {type(batch).__name__}, not an array")
    if len(batch) > BATCH_FRAMES_MAX:
        raise FrameError(f"a batch of {len(batch)} frames, more than {BATCH_FRAMES_MAX}")
    return [frame for frame in batch if _checked(frame)]


def _checked(frame: object) -> bool:
    if type(frame) is not tuple or not frame or type(kind := frame[KIND_AT]) is not int:
        raise FrameError("a frame that is not an array with a kind")
    shape = _SHAPES.get(kind)
    if shape is None:
        return False
    least, types = shape
    if len(frame) < least:
        raise FrameError(f"{NAMES[kind]} frame of {len(frame)} elements, needs {least}")
    for element, wanted in zip(frame, types, strict=False):
        if not isinstance(element, wanted) or (wanted is int and type(element) is bool):
            raise FrameError(f"{NAMES[kind]} frame with a {type(element).__name__} in the wrong place")
    if kind == OPEN and len(frame) > _CHAIN_AT and not all(type(link) is str for link in frame[_CHAIN_AT]):
        raise FrameError("open frame with a chain that is not of texts")
    return True


def caller_of(peer: Peer, address: str) -> tuple[str, ...]:
    """The value of `Open.caller` for a forwarded call: (role, node id, cluster id, address), and for a person the time from
    which their certificate is valid, since the leader refuses those from before a theft."""
    caller = (peer.role.value, peer.node_id, peer.cluster_id, address)
    return (*caller, repr(peer.valid_from)) if peer.role is PeerRole.PERSON else caller


def peer_of(caller: Sequence[object]) -> tuple[Peer, str]:
    """The forwarded caller and its address. Raises `FrameError` when the value does not describe one."""
    if len(caller) < 4 or not all(isinstance(part, str) for part in caller):
        raise FrameError("a forwarded caller that is not a (role, node, cluster, address)")
    role, node_id, cluster_id, address = (str(part) for part in caller[:4])
    try:
        return Peer(PeerRole(role), node_id, cluster_id, valid_from=float(str(*caller[4:5]) or 0.0)), address
    except ValueError:
        raise FrameError(f"a forwarded caller of the unknown role {role!r}, or with a broken time") from None


def cut(text: str, most: int = TEXT_BYTES_MAX) -> str:
    """`text`, cut to `most` characters."""
    return text if len(text) <= most else text[: most - 1] + "…"
