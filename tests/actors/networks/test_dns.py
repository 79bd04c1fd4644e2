"""DNS messages: parsing queries, and the replies as the client sees them."""

from __future__ import annotations

from ipaddress import IPv4Address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.actors.networks.dns import (
    RECORD_TTL_S,
    TCP_BYTES_MAX,
    UDP_BYTES_MAX,
    DnsQuestion,
    ResponseCode,
    build_addresses_reply,
    build_empty_reply,
    get_response_code,
    is_query,
    is_reply_to,
    parse_question,
)
from swarm.testing.doubles.dns_client import AAAA, make_query, parse_reply

LABELS = st.text("abcXYZ019-_", min_size=1, max_size=63)
ADDRESSES = st.lists(st.integers(0, 2**32 - 1).map(lambda number: str(IPv4Address(number))), max_size=200)


def parse_valid_question(query: bytes) -> DnsQuestion:
    question = parse_question(query)
    assert question is not None
    return question


def test_names_are_parsed_in_lower_case_and_echoed_in_their_original_case() -> None:
    query = make_query("Tasks.DB.", AAAA)
    question = parse_valid_question(query)
    assert (question.name, question.type) == ("tasks.db", AAAA)
    assert b"Tasks\x02DB\0" in build_empty_reply(query, question, ResponseCode.OK)


@given(
    st.lists(LABELS, min_size=1, max_size=3),
    ADDRESSES,
    st.sampled_from([0, 100, 512, 1000, 4096, 65535]),
    st.booleans(),
)
def test_reply_has_all_addresses_or_is_marked_truncated(
    labels: list[str], addresses: list[str], udp_bytes_max: int, by_tcp: bool
) -> None:
    query = make_query(".".join(labels), udp_bytes_max=udp_bytes_max)
    question = parse_valid_question(query)
    assert question.name == ".".join(labels).lower()
    assert question.udp_bytes_max == min(max(512, udp_bytes_max), UDP_BYTES_MAX)
    bytes_max = TCP_BYTES_MAX if by_tcp else question.udp_bytes_max
    reply = build_addresses_reply(query, question, addresses, bytes_max)
    assert len(reply) <= bytes_max and is_reply_to(reply, query)
    read = parse_reply(reply, query)
    assert read.code == ResponseCode.OK and read.ttls_s <= {RECORD_TTL_S}
    assert read.addresses == tuple(addresses[: len(read.addresses)])
    assert read.truncated == (len(read.addresses) < len(addresses))
    assert not (by_tcp and read.truncated)
    assert not read.truncated or len(reply) + 16 > bytes_max, "there was room for more"


@pytest.mark.parametrize(
    "damaged",
    [
        b"",
        make_query("db")[:11],
        make_query("db")[:-1],
        make_query("db")[:12],
        make_query("a" * 64),
        make_query(".".join(["a" * 60] * 5)),
        make_query("bücher"),
        make_query("db")[:12] + b"\xc0\x0c\x00\x01\x00\x01",
        make_query("db")[:4] + b"\x00\x02" + make_query("db")[6:],
        make_query("db")[:2] + b"\x28\x00" + make_query("db")[4:],
        make_query("db")[:-1] + b"\x03",
    ],
    ids=[
        "empty",
        "header",
        "cut",
        "nameless",
        "long-label",
        "long-name",
        "not-ascii",
        "loop",
        "two-questions",
        "update",
        "class-chaos",
    ],
)
def test_malformed_or_unsupported_query_is_not_parsed(damaged: bytes) -> None:
    assert parse_question(damaged) is None


@given(st.one_of(st.binary(max_size=80), st.binary(max_size=80).map(lambda tail: make_query("db")[:12] + tail)))
def test_arbitrary_bytes_never_crash_the_parser(message: bytes) -> None:
    question = parse_question(message)
    if not is_query(message):
        assert question is None
        return
    reply = build_empty_reply(message, question, ResponseCode.FAILED)
    assert get_response_code(reply) == ResponseCode.FAILED and is_reply_to(reply, message) and not is_query(reply)


@given(st.integers(0, 40), st.integers(0, 255))
def test_query_with_one_corrupt_byte_gets_a_valid_reply_or_is_not_parsed(at: int, byte: int) -> None:
    query = bytearray(make_query("tasks.backend", udp_bytes_max=1232))
    query[at % len(query)] = byte
    question = parse_question(bytes(query))
    if question is not None:
        reply = build_addresses_reply(bytes(query), question, ["10.64.1.2"], question.udp_bytes_max)
        assert is_reply_to(reply, bytes(query)) and question.raw in reply


def test_reply_is_matched_by_id_and_never_treated_as_a_query() -> None:
    query = make_query("db", id=7)
    reply = build_empty_reply(query, parse_valid_question(query), ResponseCode.REFUSED)
    assert (
        is_reply_to(reply, query) and not is_reply_to(reply, make_query("db", id=8)) and not is_reply_to(query, query)
    )
    assert is_query(query) and not is_query(reply) and not is_reply_to(b"", query)


def test_invalid_addresses_are_omitted_from_the_reply() -> None:
    query = make_query("db")
    addresses = ["", "fd00::1", "10.64.1.2", "10.1", "10.64.1.2\0", "10.64.1.300", "\ud800"]
    assert parse_reply(build_addresses_reply(query, parse_valid_question(query), addresses, 512), query).addresses == (
        "10.64.1.2",
    )


def test_aaaa_query_returns_only_ipv6_addresses() -> None:
    query = make_query("db", AAAA)
    addresses = ["fd00::1", "10.64.1.2", "fd00::2"] + [f"fd00::1:{last}" for last in range(99)]
    reply = parse_reply(build_addresses_reply(query, parse_valid_question(query), addresses, 512), query)
    assert reply.truncated and reply.addresses == ("fd00::1", "fd00::2", *addresses[3 : len(reply.addresses) + 1])


def parse_edns_record(message: bytes) -> tuple[int, int, int]:
    """Return the extended RCODE, version and flags of the EDNS record at the end of a message (RFC 6891, 6.1.3)."""
    assert message[-11:-8] == b"\0\0\x29" and message[-2:] == b"\0\0"
    return message[-6], message[-5], int.from_bytes(message[-4:-2])


@pytest.mark.parametrize("code", [ResponseCode.OK, ResponseCode.BAD_VERSION])
def test_unknown_edns_version_is_rejected_and_the_do_bit_is_echoed(code: ResponseCode) -> None:
    plain = make_query("db", udp_bytes_max=1232)
    query = plain[:-6] + bytes([0, 3 if code else 0, 0xFF, 0xFF]) + bytes(2)
    question = parse_valid_question(query)
    assert (question.options_version, question.options_flags) == (3 if code else 0, 0x8000)
    reply = build_empty_reply(query, question, code)
    assert get_response_code(reply) == 0
    assert parse_edns_record(reply) == (code >> 4, 0, 0x8000)
    assert parse_edns_record(build_addresses_reply(query, question, ["10.64.7.2"], 512)) == (0, 0, 0x8000)
