"""What comes over the network: from other nodes, machines that join, containers, browsers and Docker's clients."""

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
from swarm.ca.tokens import SECRET_RANDOM_BYTES, TokenError, new_token, parse_token
from swarm.docker_api.cluster import read_settings
from swarm.docker_api.fields.service import BLANK, read_service
from swarm.docker_api.files import read_file
from swarm.docker_api.filters import read_any_filters
from swarm.docker_api.init_join import read_founding, read_joining
from swarm.docker_api.json_field import Came
from swarm.docker_api.network_json import read_network
from swarm.docker_api.node_json import read_node
from swarm.http.exchange import Exchange, Limits, Owed
from swarm.http.values import Answer, HttpRequest, Refusal, Response
from swarm.model.ids import ClusterId, RaftId
from swarm.model.objects import Cluster
from swarm.model.specs import ClusterSettings, NodeSpec, ProcessSpec, ServiceSpec, TaskSpec
from swarm.raft import codec as raft
from swarm.raft.messages import Append, Entry, EntryKind, Member, RaftMembership, SnapshotChunk, SnapshotMeta, Vote
from swarm.runtime.errors import SwarmError
from swarm.testing.doubles.dns_client import make_query
from swarm.wire.codec import declaration, decode_message, decode_reply, encode_message, encode_reply
from swarm.wire.messages.ca import JoinWithToken
from swarm.wire.messages.control import CreateService, GetCluster
from swarm.wire.messages.dispatcher import NodeHeartbeat, NodeHeartbeatReply
from swarm.wire.mux import frames
from swarm.wire.registry import declared
from swarm.wire.websocket.frames import FrameParser, FrameSkipper, FramingError, encode_frame
from tests.docker_api.fields.test_service import FULL, NAMES
from tests.fuzz.trial import Decoder

NOW: Final = 1.8e9
KEY: Final = pki.new_key(b"k" * pki.KEY_RANDOM_BYTES)
SERIAL: Final = bytes(pki.SERIAL_RANDOM_BYTES)
ROOT: Final = pki.create_root(KEY, SERIAL, NOW)
REQUEST: Final = pki.make_request(KEY)
LEAF: Final = pki.Authority(ROOT, KEY).issue(
    REQUEST, node_id="n", cluster_id="c", role=PeerRole.WORKER, expiry_s=86400.0, serial=SERIAL, now=NOW
)
_MESSAGES: Final = declared()


# --- nodes ---------------------------------------------------------------------------------------------------------
def _sample_of(message: object) -> bytes:
    """The message after the number of its declaration."""
    what = declaration(message)
    return _MESSAGES.index(what).to_bytes(2, "big") + encode_message(what, message)


def _answer_to(message: object, answer: object) -> bytes:
    what = declaration(message)
    return _MESSAGES.index(what).to_bytes(2, "big") + encode_reply(what, answer)


def _message(data: bytes) -> None:
    what = _MESSAGES[int.from_bytes(data[:2], "big") % len(_MESSAGES)]
    decode_message(what, data[2:])


def _reply(data: bytes) -> None:
    what = _MESSAGES[int.from_bytes(data[:2], "big") % len(_MESSAGES)]
    decode_reply(what, data[2:])


def _make_masked_frame(message: bytes) -> bytes:
    return b"".join(encode_frame(message, b"mask"))


def _websocket(data: bytes) -> None:
    splitter = FrameParser(from_client=True, limit=1 << 20)
    for at in range(0, len(data), 700):
        splitter.feed(data[at : at + 700])


def _skipped(data: bytes) -> None:
    skipper = FrameSkipper()
    for at in range(0, len(data), 7):
        skipper.feed(data[at : at + 7])


_META: Final = SnapshotMeta(7, 2, RaftMembership((Member(RaftId(1), "n", "10.0.0.1:1"),), (RaftId(2),)))
_SERVICE: Final = ServiceSpec("web", TaskSpec(ProcessSpec(("httpd",), env=("A=1",))))


# --- machines and containers -----------------------------------------------------------------------------------------
def _question(data: bytes) -> None:
    question = dns.read_question(data)
    dns.failure_reply(data, question, dns.Code.OK)
    if question is not None:
        dns.addresses_reply(data, question, ["10.0.0.1"], question.udp_bytes_max)
        dns.renamed(data, question, "other")


def _dns_reply(data: bytes) -> None:
    dns.replies_to(data, data)
    dns.read_addresses(data, dns.RecordType.A)


def _http(data: bytes) -> None:
    """A whole connection to a handler that reads the body."""

    async def answer(request: HttpRequest) -> Answer:
        body = await request.body.read()
        return body if isinstance(body, Refusal) else Response(body=body)

    async def connect() -> None:
        client, server = trio.testing.memory_stream_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Exchange(server, answer, Limits(), Owed()).run)
            try:
                await client.send_all(data)
                await client.send_eof()
                while await client.receive_some():
                    pass
            except trio.BrokenResourceError:
                pass  # the server may close first

    trio.run(connect, clock=trio.testing.MockClock(autojump_threshold=0))


# --- Docker's clients --------------------------------------------------------------------------------------------------
def _docker(read: Callable[[Any], Any]) -> Callable[[bytes], None]:
    """A reader of a request's JSON, behind the same check as in `actors/engine_api/cluster/answers.py`."""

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
        _message,
        (SwarmError,),
        (
            _sample_of(NodeHeartbeat("session")),
            _sample_of(CreateService(_SERVICE)),
            _sample_of(JoinWithToken("token", b"csr", "nonce", {"zone": "a"})),
        ),
    ),
    Decoder("wire-answers", _reply, (SwarmError,), (_answer_to(NodeHeartbeat("session"), NodeHeartbeatReply(5.0)),
        _answer_to(GetCluster(), Cluster(ClusterId("c"), removed_nodes={"n": 1.0})),
    )),
    Decoder(
        "websocket",
        _websocket,
        (FramingError,),
        (_make_masked_frame(b"hello"), _make_masked_frame(bytes(300))),
    ),
    Decoder("websocket-refused", _skipped, (), (_make_masked_frame(b"hello") + b"\x88\x80abcd",)),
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
        new_token(ROOT, b"s" * SECRET_RANDOM_BYTES).encode(),
    )),
    Decoder("certificate-request", pki.request_key_bytes, (pki.CertificateError,), (REQUEST,)),
    Decoder("certificate", lambda data: pki.verify_chain(data, ROOT, NOW), (pki.CertificateError,), (LEAF, LEAF + ROOT)),
    Decoder("dns-query", _question, (), (make_query("db"), make_query("a.b.example.com", id=7))),
    Decoder("dns-reply", _dns_reply, (), (
        dns.addresses_reply(
            make_query("db"), dns.read_question(make_query("db")), ["10.0.0.1", "10.0.0.2"], 512  # type: ignore[arg-type]
        ),
    )),
    Decoder("http", _http, (), (
        b"POST /v1.41/a%20b?x=1&y=%ff HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhelloGET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n3;a=b\r\nyou\r\n0\r\nA: b\r\n\r\n",
        b"PUT / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nConnection: Upgrade\r\nUpgrade: h2c\r\nContent-Length: 1\r\n\r\nx",
    )),
    Decoder("docker-service", _docker(lambda body: read_service(body, BLANK, NAMES)), (SwarmError,), (_json(FULL),)),
    Decoder("docker-settings", _docker(lambda body: read_settings(Came(body), ClusterSettings())), (SwarmError,), (
        _json({"Name": "default", "Dispatcher": {"HeartbeatPeriod": 5_000_000_000}, "CAConfig": {"NodeCertExpiry": 10**16}}),
    )),
    Decoder("docker-node", _docker(lambda body: read_node(body, NodeSpec())), (SwarmError,), (
        _json({"Name": "", "Labels": {"a": "b"}, "Role": "manager", "Availability": "drain"}),
    )),
    Decoder("docker-network", _docker(read_network), (SwarmError,), (
        _json({"Name": "n", "Driver": "overlay", "Labels": {"a": "b"}, "IPAM": {"Config": [{"Subnet": "10.8.0.0/24"}]}}),
    )),
    Decoder("docker-secret", _docker(read_file), (SwarmError,), (_json({"Name": "s", "Labels": {}, "Data": "aGk="}),)),
    Decoder("docker-init", _docker(lambda body: read_founding(body, _no_interface)), (SwarmError,), (
        _json({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathPort": 4789, "AutoLockManagers": True}),
    )),
    Decoder("docker-join", _docker(lambda body: read_joining(body, _no_interface)), (SwarmError,), (
        _json({"ListenAddr": "[::]:1", "AdvertiseAddr": "[::1]:1", "RemoteAddrs": ["10.0.0.1:2377"], "JoinToken": "t"}),
    )),
    Decoder("docker-filters", lambda data: read_any_filters(data.decode("utf-8", "replace")), (SwarmError,), (
        _json({"label": ["a=b"], "name": {"x": True}}),
    )),
)  # fmt: skip
