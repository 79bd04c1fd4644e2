"""Tests frame batches: valid batches round-trip, and invalid ones are rejected with a specific error."""

from __future__ import annotations

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.ca.identity import Peer, PeerRole
from swarm.wire.mux import frames as f

GOOD: list[f.Frame] = [
    f.Hello(f.HELLO, 1, "session", "control"),
    f.Open(f.OPEN, 1, f.ASK, "a.b", b"body", 1.5, 0, ("x", "y"), ("worker", "w1", "c", "10.0.0.1:1")),
    f.Open(f.OPEN, 0, f.OFFER, "a.b", b"body"),
    (f.ITEM, 1, b"x"),
    (f.CREDIT, 1, 32),
    (f.END, 1),
    (f.END, 1, b"answer"),
    (f.FAIL, 1, "denied", "no", {"why": "so"}),
    (f.CANCEL, 1, "stopped"),
    (f.PING, 7, False),
    (f.GO_AWAY, "bye"),
    (f.WANT, "bulk"),
]


def test_batch_round_trips() -> None:
    assert f.decode_batch(f.encode_batch(GOOD)) == [tuple(frame) for frame in GOOD]


def test_unknown_frame_kinds_are_skipped_and_extra_elements_tolerated() -> None:
    newer = [(99, "what"), (f.PING, 1, True, "new"), (f.ITEM, 1, b"x", 5)]
    assert f.decode_batch(msgpack.packb(newer)) == [(f.PING, 1, True, "new"), (f.ITEM, 1, b"x", 5)]


@pytest.mark.parametrize(
    ("value", "about"),
    [
        (7, "must be an array"),
        ([7], "starts with its kind"),
        ([[]], "starts with its kind"),
        ([["x"]], "starts with its kind"),
        ([[f.HELLO, 1]], "at least 4"),
        ([[f.ITEM, 1, "text"]], "unexpected type str"),
        ([[f.ITEM, True, b""]], "unexpected type bool"),
        ([[f.OPEN, 1, 2, "t", b"", None, 0, [7]]], "chain"),
        ([[f.OPEN, 1, 2, "t", b"", None, 0, [], "x"]], "unexpected type"),
        ([[f.PING, 1, True]] * (f.BATCH_FRAMES_MAX + 1), "exceeds the limit"),
    ],
)
def test_malformed_batch_is_rejected_with_specific_error(value: object, about: str) -> None:
    with pytest.raises(f.FrameError, match=about):
        f.decode_batch(msgpack.packb(value))


@pytest.mark.parametrize("empty", [b"\x80", b"\x90"], ids=["maps", "lists"])
def test_batch_of_empty_containers_is_rejected_before_exhausting_memory(empty: bytes) -> None:
    """Decoding a million empty containers took 80 MB and half a second, and one message can hold fifty million."""
    count = 1_000_000
    with pytest.raises(f.FrameError, match="more than 32768 lists and maps"):
        f.decode_batch(b"\xdd" + count.to_bytes(4, "big") + empty * count)


@given(st.integers(0, 400), st.binary(max_size=4))
def test_truncated_batch_decodes_or_raises_frame_error(length: int, tail: bytes) -> None:
    torn = f.encode_batch(GOOD)[:length] + tail
    try:
        f.decode_batch(torn)
    except f.FrameError:
        return


@given(st.binary(max_size=64))
def test_random_bytes_decode_or_raise_frame_error(noise: bytes) -> None:
    try:
        f.decode_batch(noise)
    except f.FrameError:
        return


def test_frame_size_estimate_is_close_to_encoded_size() -> None:
    for frame in GOOD:
        real = len(f.encode_batch([frame]))
        assert f.estimate_frame_bytes(frame) - f.FRAME_OVERHEAD_BYTES <= real <= f.estimate_frame_bytes(frame) + 40


def test_forwarded_caller_round_trips_and_malformed_one_is_rejected() -> None:
    peer = Peer(PeerRole.WORKER, "w1", "c")
    assert f.decode_caller(f.encode_caller(peer, "10.0.0.1:1")) == (peer, "10.0.0.1:1")
    anna = Peer(PeerRole.PERSON, "anna", "c", valid_from=1.5)
    assert f.decode_caller(f.encode_caller(anna, "a")) == (anna, "a"), "the leader compares it with the time of a theft"
    assert f.decode_caller(f.encode_caller(anna, "a")[:4])[0].valid_from == 0.0, "as older managers forward it"
    king, late = ("king", "w1", "c", "a"), ("person", "anna", "c", "a", "soon")
    for broken in ((), ("worker", "w1", "c"), king, late, ("worker", 1, "c", "a")):
        with pytest.raises(f.FrameError):
            f.decode_caller(broken)


def test_long_text_is_truncated() -> None:
    assert f.truncate_text("short") == "short"
    assert len(f.truncate_text("x" * 100_000)) == f.ERROR_TEXT_BYTES_MAX
