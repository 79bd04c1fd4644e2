"""Tests the frame encoder and parser against wsproto, and the rejection of invalid frames."""

from __future__ import annotations

import itertools
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st
from wsproto.frame_protocol import FrameProtocol, Opcode, ParseFailed

from swarm.ports.entropy import SeededEntropy
from swarm.wire.websocket.frames import (
    MASKING_KEYS_PER_BATCH,
    MESSAGE_TOO_BIG,
    PROTOCOL_ERROR,
    UNSUPPORTED_DATA,
    FrameParser,
    FrameSkipper,
    FramingError,
    MaskingKeys,
    encode_frame,
)

LIMIT = 100_000
SIZES = st.one_of(st.integers(0, 300), st.sampled_from([125, 126, 1024, 1025, 65_535, 65_536]))
LENGTHS = st.one_of(
    st.integers(0, 125).map(lambda size: bytes([size])),
    SIZES.map(lambda size: b"\x7e" + min(size, 0xFFFF).to_bytes(2, "big")),
    (SIZES | st.just(2**63)).map(lambda size: b"\x7f" + size.to_bytes(8, "big")),
)
"""Payload lengths in all three encodings, including invalid ones."""


def make_payload(size: int, seed: int = 0) -> bytes:
    return SeededEntropy(str(seed)).bytes(size)


def parse(*chunks: bytes, from_client: bool = True) -> FrameParser:
    parser = FrameParser(from_client=from_client, limit=LIMIT)
    for chunk in chunks:
        parser.feed(chunk)
    return parser


@given(
    from_client=st.booleans(),
    frames=st.lists(st.tuples(st.sampled_from(["message", "fragments", "ping", "pong"]), SIZES), max_size=6),
    cuts=st.lists(st.integers(0, 200_000), max_size=8),
    closes=st.booleans(),
)
def test_frames_from_wsproto_are_parsed_in_any_chunking(
    from_client: bool, frames: list[tuple[str, int]], cuts: list[int], closes: bool
) -> None:
    library = FrameProtocol(from_client, [])
    stream, messages, control = b"", [], b""
    for number, (kind, size) in enumerate(frames):
        payload = make_payload(size, seed=number)
        if kind == "message":
            stream += library.send_data(payload)
            messages.append(payload)
        elif kind == "fragments":
            ping = bytes(library.ping(b"between"))
            first, second = library.send_data(payload[: size // 2], fin=False), library.send_data(payload[size // 2 :])
            stream += bytes(first) + ping + bytes(second)
            messages.append(payload)
            control += ping
        else:
            sent = bytes((library.ping if kind == "ping" else library.pong)(payload[:125]))
            stream += sent
            control += sent
    if closes:
        sent = bytes(library.close(1000, "done"))
        stream += sent
        control += sent
    at = sorted({min(cut, len(stream)) for cut in cuts} | {0, len(stream)})
    chunks = [stream[low:high] for low, high in itertools.pairwise(at)]
    parser = parse(*chunks, from_client=from_client)
    assert list(parser.messages) == messages
    assert parser.control_frames == control
    assert parser.close_received is closes
    assert parser.take_unparsed_bytes() == b""


@given(key=st.none() | st.just(bytes(4)) | st.binary(min_size=4, max_size=4), size=SIZES)
def test_encoded_frames_are_parsed_by_wsproto_and_by_our_parser(key: bytes | None, size: int) -> None:
    """The zero key is included because clients of earlier releases use it."""
    payload, from_client = make_payload(size), key is not None
    frame = b"".join(encode_frame(payload, key))
    library = FrameProtocol(not from_client, [])
    library.receive_bytes(frame)
    (read,) = library.received_frames()
    assert (read.opcode, bytes(read.payload), read.message_finished) == (Opcode.BINARY, payload, True)
    assert list(parse(frame, from_client=from_client).messages) == [payload]


def test_masking_keys_use_each_byte_of_entropy_once() -> None:
    keys, reference = MaskingKeys(SeededEntropy("keys")), SeededEntropy("keys")
    for _ in range(3):
        assert b"".join(keys.draw() for _ in range(MASKING_KEYS_PER_BATCH)) == reference.bytes(
            4 * MASKING_KEYS_PER_BATCH
        )


def test_masked_frame_from_a_server_is_rejected() -> None:
    with pytest.raises(FramingError) as caught:
        parse(bytes(FrameProtocol(True, []).send_data(b"masked")), from_client=False)
    assert caught.value.code == PROTOCOL_ERROR


@given(from_client=st.booleans(), first=st.integers(0, 255), masked=st.booleans(), length=LENGTHS)
def test_headers_that_wsproto_rejects_are_rejected(from_client: bool, first: int, masked: bool, length: bytes) -> None:
    header = bytes([first, length[0] | masked << 7]) + length[1:] + b"mask" * masked
    library = FrameProtocol(not from_client, [])
    library.receive_bytes(header)
    try:
        list(library.received_frames())
    except ParseFailed:
        with pytest.raises(FramingError):
            parse(header, from_client=from_client)


def test_data_after_a_close_frame_stays_unparsed() -> None:
    client = FrameProtocol(True, [])
    behind = bytes(client.send_data(b"late"))
    parser = parse(bytes(client.close(1000)) + behind)
    assert not parser.messages
    assert parser.take_unparsed_bytes() == behind


def test_partial_frame_stays_unparsed() -> None:
    whole = bytes(FrameProtocol(True, []).send_data(b"message"))
    parser = parse(whole, whole[:5])
    assert list(parser.messages) == [b"message"]
    assert parser.take_unparsed_bytes() == whole[:5]


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (bytes(FrameProtocol(False, []).send_data(b"not masked")), PROTOCOL_ERROR),
        (bytes(FrameProtocol(True, []).send_data("a text")), UNSUPPORTED_DATA),
        (b"\xc2\x80\x00\x00\x00\x00", PROTOCOL_ERROR),  # a reserved bit
        (b"\x83\x80\x00\x00\x00\x00", PROTOCOL_ERROR),  # a reserved opcode
        (b"\x8b\x80\x00\x00\x00\x00", PROTOCOL_ERROR),
        (b"\x89\xfe\x01\x00\x00\x00\x00\x00", PROTOCOL_ERROR),  # a ping of 256 bytes
        (b"\x80\x80\x00\x00\x00\x00", PROTOCOL_ERROR),  # a continuation without a first fragment
        (b"\x02\x80\x00\x00\x00\x00" * 2, PROTOCOL_ERROR),  # a message within a message
        (b"\x09\x80\x00\x00\x00\x00", PROTOCOL_ERROR),  # a fragmented ping
        (b"\x82\xfe\x00\x7d", PROTOCOL_ERROR),  # 125 as a 16-bit length
        (b"\x82\xff" + (0xFFFF).to_bytes(8, "big"), PROTOCOL_ERROR),  # 65,535 as a 64-bit length
        (b"\x82\xff" + (2**63).to_bytes(8, "big"), PROTOCOL_ERROR),  # the top bit of a 64-bit length
    ],
    ids=map(str, range(12)),  # masking keys are random, so IDs derived from the bytes would differ between runs
)
def test_invalid_frame_is_rejected_with_its_close_code(data: bytes, code: int) -> None:
    with pytest.raises(FramingError) as caught:
        parse(data)
    assert caught.value.code == code


def test_oversized_message_is_rejected_from_its_header() -> None:
    client = FrameProtocol(True, [])
    whole = bytes(client.send_data(bytes(LIMIT + 1)))
    with pytest.raises(FramingError, match="maximum message size") as caught:
        parse(whole[:14])
    assert caught.value.code == MESSAGE_TOO_BIG
    half = bytes(client.send_data(bytes(LIMIT), fin=False))
    parser = parse(half)
    with pytest.raises(FramingError, match="maximum message size"):
        parser.feed(bytes(client.send_data(b"!")))


def test_empty_fragments_use_no_memory() -> None:
    parser = parse(b"\x02\x80\x00\x00\x00\x00")
    tracemalloc.start()
    for _ in range(3):
        parser.feed(b"\x00\x80\x00\x00\x00\x00" * 10_000)
    grown, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert grown < 100_000
    parser.feed(bytes(FrameProtocol(True, []).send_data(b"end")).replace(b"\x82", b"\x80", 1))
    assert list(parser.messages) == [b"end"]


def test_control_frame_between_fragments_is_not_part_of_the_message() -> None:
    client = FrameProtocol(True, [])
    first, ping = bytes(client.send_data(bytes(LIMIT - 1), fin=False)), bytes(client.ping(b"alive?"))
    parser = parse(first, ping, bytes(client.send_data(b"!")))
    assert list(parser.messages) == [bytes(LIMIT - 1) + b"!"]
    assert parser.control_frames == ping


# --- FrameSkipper -----------------------------------------------------------------------------------------------------
@given(
    from_client=st.booleans(),
    sizes=st.lists(st.one_of(st.integers(0, 300), st.sampled_from([65_535, 65_536, LIMIT + 1])), max_size=5),
    cuts=st.lists(st.integers(0, 400_000), max_size=8),
)
def test_skipper_finds_the_close_frame_and_ignores_payloads(
    from_client: bool, sizes: list[int], cuts: list[int]
) -> None:
    library = FrameProtocol(from_client, [])
    before = b"".join(bytes(library.send_data(b"\x88" * size)) for size in sizes)
    ends = sorted({*(cut for cut in cuts if cut < len(before)), len(before)})
    skipper = FrameSkipper()
    for start, end in itertools.pairwise([0, *ends]):
        skipper.feed(before[start:end])
        assert not skipper.close_received
    skipper.feed(bytes(library.close(1009, "too large")))
    assert skipper.close_received


def test_skipper_starts_at_the_rejected_frame() -> None:
    client = FrameProtocol(True, [])
    parser, skipper = FrameParser(from_client=True, limit=LIMIT), FrameSkipper()
    whole = bytes(client.send_data(b"fine")) + bytes(client.send_data(bytes(LIMIT + 1)))
    parser.feed(whole[:3])
    with pytest.raises(FramingError):
        parser.feed(whole[3:50])
    assert list(parser.messages) == [b"fine"]
    skipper.feed(parser.take_unparsed_bytes())
    skipper.feed(whole[50:])
    assert not skipper.close_received
    skipper.feed(bytes(client.close(1009)))
    assert skipper.close_received


def test_skipper_does_not_buffer_garbage() -> None:
    skipper = FrameSkipper()
    skipper.feed(b"GET / HTTP/1.1\r\n" * 1_000)
    tracemalloc.start()
    for _ in range(100):
        skipper.feed(bytes(range(256)) * 100)
    grown, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert grown < 100_000


@pytest.mark.parametrize("size", [5, 300, 70_000])
def test_frames_can_arrive_one_byte_at_a_time(size: int) -> None:
    library, parser, skipper = FrameProtocol(True, []), parse(), FrameSkipper()
    for frame in (library.send_data(bytes(size)), library.close(1000)):
        assert not parser.close_received and not skipper.close_received
        for byte in bytes(frame):
            parser.feed(bytes([byte]))
            skipper.feed(bytes([byte]))
    assert list(parser.messages) == [bytes(size)]
    assert parser.close_received and skipper.close_received
