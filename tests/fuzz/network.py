"""Defines the fuzz targets for network input: from other nodes, joining machines, containers, browsers, and Docker clients."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

import trio
import trio.testing

import swarm.wire.messages.all  # noqa: F401
from swarm.actors.networks import dns
from swarm.ca import certificates as pki
from swarm.ca.identity import PeerRole
from swarm.ca.tokens import SECRET_RANDOM_BYTES, TokenError, generate_token, parse_token
from swarm.docker_api.cluster import parse_cluster_settings
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.docker_api.files import parse_file_spec
from swarm.docker_api.filters import parse_filters_with_any_keys
from swarm.docker_api.init_join import parse_init_request, parse_join_request
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.network_json import parse_network_spec
from swarm.docker_api.node_json import parse_node_spec
from swarm.http.exchange import HttpLimits, HttpServerConnection, PendingResponses
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response
from swarm.model.ids import ClusterId, RaftId
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings, NodeSpec, ProcessSpec, ServiceSpec, TaskSpec
from swarm.raft import codec as raft
from swarm.raft.messages import Append, Entry, EntryKind, Member, RaftMembership, SnapshotChunk, SnapshotMeta, Vote
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.dns_client import make_query
from swarm.wire.codec import decode_message, decode_reply, encode_message, encode_reply, get_declaration
from swarm.wire.messages.ca import JoinWithToken
from swarm.wire.messages.control import CreateService, GetCluster
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply
from swarm.wire.mux import frames
from swarm.wire.registry import list_declarations
from swarm.wire.websocket.frames import FrameParser, FrameSkipper, FramingError, encode_frame
from tests.docker_api.fields.test_service import FULL, NAMES
from tests.fuzz.trial import Decoder

NOW: Final = 1.8e9
KEY: Final = pki.generate_key(b"k" * pki.KEY_RANDOM_BYTES)
SERIAL: Final = bytes(pki.SERIAL_RANDOM_BYTES)
ROOT: Final = pki.create_root_certificate(KEY, SERIAL, NOW)
REQUEST: Final = pki.create_csr(KEY)
LEAF: Final = pki.CertificateAuthority(ROOT, KEY).issue(
    REQUEST, node_id="n", cluster_id="c", role=PeerRole.WORKER, expiry_s=86400.0, serial=SERIAL, now=NOW
)
_MESSAGES: Final = list_declarations()


# --- nodes ---------------------------------------------------------------------------------------------------------
def _make_message_sample(message: object) -> bytes:
    """Return the encoded message, prefixed with the index of its declaration."""
    what = get_declaration(message)
    return _MESSAGES.index(what).to_bytes(2, "big") + encode_message(what, message)


def _make_reply_sample(message: object, answer: object) -> bytes:
    what = get_declaration(message)
    return _MESSAGES.index(what).to_bytes(2, "big") + encode_reply(what, answer)


def _decode_wire_message(data: bytes) -> None:
    what = _MESSAGES[int.from_bytes(data[:2], "big") % len(_MESSAGES)]
    decode_message(what, data[2:])


def _decode_wire_reply(data: bytes) -> None:
    what = _MESSAGES[int.from_bytes(data[:2], "big") % len(_MESSAGES)]
    decode_reply(what, data[2:])


def _make_masked_frame(message: bytes) -> bytes:
    return b"".join(encode_frame(message, b"mask"))


def _parse_websocket_frames(data: bytes) -> None:
    splitter = FrameParser(from_client=True, limit=1 << 20)
    for at in range(0, len(data), 700):
        splitter.feed(data[at : at + 700])


def _skip_websocket_frames(data: bytes) -> None:
    skipper = FrameSkipper()
    for at in range(0, len(data), 7):
        skipper.feed(data[at : at + 7])


_META: Final = SnapshotMeta(7, 2, RaftMembership((Member(RaftId(1), "n", "10.0.0.1:1"),), (RaftId(2),)))
_SERVICE: Final = ServiceSpec("web", TaskSpec(ProcessSpec(("httpd",), env=("A=1",))))


# --- machines and containers -----------------------------------------------------------------------------------------
def _decode_dns_query(data: bytes) -> None:
    question = dns.parse_question(data)
    dns.build_empty_reply(data, question, dns.ResponseCode.OK)
    if question is not None:
        dns.build_addresses_reply(data, question, ["10.0.0.1"], question.udp_bytes_max)
        dns.replace_query_name(data, question, "other")


def _decode_dns_reply(data: bytes) -> None:
    dns.is_reply_to(data, data)
    dns.parse_addresses(data, dns.RecordType.A)


def _serve_http_connection(data: bytes) -> None:
    """Send the input as a complete connection to an HTTP handler that reads the body."""

    async def answer(request: HttpRequest) -> HandlerResult:
        body = await request.body.read()
        return body if isinstance(body, HttpRejection) else Response(body=body)

    async def connect() -> None:
        client, server = trio.testing.memory_stream_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(HttpServerConnection(server, answer, HttpLimits(), PendingResponses()).run)
            try:
                await client.send_all(data)
                await client.send_eof()
                while await client.receive_some():
                    pass
            except trio.BrokenResourceError:
                pass  # the server may close first

    trio.run(connect, clock=trio.testing.MockClock(autojump_threshold=0))


# --- Docker's clients --------------------------------------------------------------------------------------------------
def _make_docker_decoder(read: Callable[[Any], Any]) -> Callable[[bytes], None]:
    """Return a decoder for a request's JSON body, behind the same check as in `actors/engine_api/cluster/answers.py`."""

    def decode(data: bytes) -> None:
        try:
            value = json.loads(data)
        except (ValueError, RecursionError):
            return
        read(value)

    return decode


def _json(value: object) -> bytes:
    return json.dumps(value).encode()


def _no_interface(_name: str) -> str:
    return ""


DECODERS: Final = (
    Decoder(
        "wire-frames",
        frames.decode_batch,
        (frames.FrameError,),
        (
            frames.encode_batch([frames.Hello(frames.HELLO, 1, "session", "control"), (frames.ITEM, 1, b"x")]),
            frames.encode_batch([frames.Open(frames.OPEN, 1, frames.ASK, "a.b", b"b", 1.5, 0, ("x",), ("worker",) * 4)]),
            frames.encode_batch([(frames.FAIL, 1, "denied", "no", {"why": "so"}), (frames.GO_AWAY, "bye")]),
        ),
    ),
    Decoder(
        "wire-messages",
        _decode_wire_message,
        (SwarmError,),
        (
            _make_message_sample(NodeHeartbeat("session")),
            _make_message_sample(CreateService(_SERVICE)),
            _make_message_sample(JoinWithToken("token", b"csr", "nonce", {"zone": "a"})),
        ),
    ),
    Decoder("wire-answers", _decode_wire_reply, (SwarmError,), (
        _make_reply_sample(NodeHeartbeat("session"), NodeHeartbeatReply(5.0)),
        _make_reply_sample(GetCluster(), Cluster(ClusterId("c"), removed_nodes={"n": 1.0})),
    )),
    Decoder(
        "websocket",
        _parse_websocket_frames,
        (FramingError,),
        (_make_masked_frame(b"hello"), _make_masked_frame(bytes(300))),
    ),
    Decoder("websocket-refused", _skip_websocket_frames, (), (_make_masked_frame(b"hello") + b"\x88\x80abcd",)),
    Decoder(
        "raft",
        raft.decode,
        (raft.BadMessage,),
        (
            raft.encode(Append(RaftId(1), RaftId(2), 3, 4, 3, 4, (Entry(5, 3, EntryKind.NORMAL, b"data"),))),
            raft.encode(Vote(RaftId(1), RaftId(2), 3, 4, 3)),
            raft.encode(SnapshotChunk(RaftId(1), RaftId(2), 3, _META, 0, 2, b"chunk")),
        ),
    ),
    Decoder("join-token", lambda data: parse_token(data.decode("utf-8", "surrogateescape")), (TokenError,), (
        generate_token(ROOT, b"s" * SECRET_RANDOM_BYTES).encode(),
    )),
    Decoder("certificate-request", pki.encode_csr_public_key, (pki.CertificateError,), (REQUEST,)),
    Decoder("certificate", lambda data: pki.verify_chain(data, ROOT, NOW), (pki.CertificateError,), (LEAF, LEAF + ROOT)),
    Decoder("dns-query", _decode_dns_query, (), (make_query("db"), make_query("a.b.example.com", id=7))),
    Decoder("dns-reply", _decode_dns_reply, (), (
        dns.build_addresses_reply(
            make_query("db"), dns.parse_question(make_query("db")), ["10.0.0.1", "10.0.0.2"], 512  # type: ignore[arg-type]
        ),
    )),
    Decoder("http", _serve_http_connection, (), (
        b"POST /v1.41/a%20b?x=1&y=%ff HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhelloGET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n3;a=b\r\nyou\r\n0\r\nA: b\r\n\r\n",
        b"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 1\r\n\r\nx",
    )),
    Decoder("docker-service", _make_docker_decoder(lambda body: parse_service_spec(body, BLANK_SERVICE_SPEC, NAMES)),
        (SwarmError,), (_json(FULL),)),
    Decoder("docker-settings", _make_docker_decoder(lambda body: parse_cluster_settings(JsonField(body), ClusterSettings())),
        (SwarmError,), (
        _json({"Name": "default", "Dispatcher": {"HeartbeatPeriod": 5_000_000_000}, "CAConfig": {"NodeCertExpiry": 10**16}}),
    )),
    Decoder("docker-node", _make_docker_decoder(lambda body: parse_node_spec(body, NodeSpec())), (SwarmError,), (
        _json({"Name": "", "Labels": {"a": "b"}, "Role": "manager", "Availability": "drain"}),
    )),
    Decoder("docker-network", _make_docker_decoder(parse_network_spec), (SwarmError,), (
        _json({"Name": "n", "Driver": "overlay", "Labels": {"a": "b"}, "IPAM": {"Config": [{"Subnet": "10.8.0.0/24"}]}}),
    )),
    Decoder("docker-secret", _make_docker_decoder(parse_file_spec), (SwarmError,),
        (_json({"Name": "s", "Labels": {}, "Data": "aGk="}),)),
    Decoder("docker-init", _make_docker_decoder(lambda body: parse_init_request(body, _no_interface)), (SwarmError,), (
        _json({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathPort": 4789, "AutoLockManagers": True}),
    )),
    Decoder("docker-join", _make_docker_decoder(lambda body: parse_join_request(body, _no_interface)), (SwarmError,), (
        _json({"ListenAddr": "[::]:1", "AdvertiseAddr": "[::1]:1", "RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "t"}),
    )),
    Decoder("docker-filters", lambda data: parse_filters_with_any_keys(data.decode("utf-8", "replace")), (SwarmError,), (
        _json({"label": ["a=b"], "name": {"x": True}}),
    )),
)  # fmt: skip
