"""Tests message bodies: declared messages round-trip, older encodings still decode, and invalid input gets a specific
error.
"""

from __future__ import annotations

from collections.abc import Callable

import msgpack
import pytest
from attrs import evolve, frozen
from hypothesis import given
from hypothesis import strategies as st

import swarm.wire.messages.all  # noqa: F401
from swarm.model.codec import plain
from swarm.model.ids import NodeId, RaftId, ServiceId, TaskId
from swarm.model.objects import PortStatus, Service, Task, TaskStatus
from swarm.model.specs import ContainerSpec, GlobalJob, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.wire.codec import decode_message, decode_reply, encode_message, encode_reply, get_declaration, prepare_codecs
from swarm.wire.messages.ca import IssuedCertificate, JoinWithToken
from swarm.wire.messages.control import CreateService, ListServices, RemoveService, ServiceView
from swarm.wire.messages.dispatcher import (
    Assignments,
    NodeHeartbeat,
    NodeHeartbeatReply,
    OpenSession,
    ReportStatus,
    TaskReport,
)
from swarm.wire.messages.node import StopNode
from swarm.wire.messages.raft import LeaveRaft, RaftMessages
from swarm.wire.mux.frames import REQUEST_BODY_BYTES_MAX, REQUEST_ENTRIES_MAX
from swarm.wire.registry import find_declaration_by_tag, list_declarations

PROCESS = ServiceSpec("web", TaskSpec(ProcessSpec(("httpd", "-p", "80"), env=("A=1",))))
CONTAINER = ServiceSpec("job", TaskSpec(ContainerSpec("busybox", labels={"a": "b"})), mode=GlobalJob())


@pytest.mark.parametrize(
    "message",
    [
        NodeHeartbeat("session"),
        RaftMessages(RaftId(7), (b"one", b"two")),
        ListServices(stale=True),
        CreateService(PROCESS),
        CreateService(CONTAINER, plan_only=True),
        JoinWithToken("token", b"csr", "nonce", {"zone": "a"}),
        ReportStatus("s", (TaskReport(TaskId("t"), TaskStatus(TaskState.RUNNING, message="up", exit_code=None)),)),
    ],
    ids=lambda message: type(message).__name__,
)
def test_messages_round_trip(message: object) -> None:
    what = get_declaration(message)
    assert decode_message(what, encode_message(what, message)) == message


def test_replies_and_stream_items_round_trip() -> None:
    service = Service(ServiceId("s"), PROCESS)
    views = (ServiceView(service, 1, 2), ServiceView(service, 3, 4))
    for message, value in (
        (NodeHeartbeat("s"), NodeHeartbeatReply(5.0)),
        (ListServices(), views),
        (RemoveService("web"), service),
        (OpenSession, Assignments(1, True)),
    ):
        what = (
            get_declaration(message)
            if not isinstance(message, type)
            else find_declaration_by_tag("dispatcher.open_session")
        )
        assert what is not None
        assert decode_reply(what, encode_reply(what, value)) == value


def test_none_reply_is_encoded_as_empty_body() -> None:
    for message in (StopNode(), LeaveRaft(RaftId(1))):
        what = get_declaration(message)
        assert encode_reply(what, None) == b""
        assert decode_reply(what, b"") is None
        with pytest.raises(TypeError, match="must be None"):
            encode_reply(what, "something")


def test_empty_reply_of_an_older_version_is_none_only_if_the_reply_is_optional() -> None:
    assert decode_reply(find_declaration_by_tag("dispatcher.renew_lease"), b"") is None  # as sent before protocol 14
    with pytest.raises(SwarmError, match="cannot be read"):
        decode_reply(get_declaration(ListServices()), b"")


def test_every_declared_message_has_encoder_and_decoder() -> None:
    from swarm.model.codec.plain import get_decoder, get_encoder

    for what in list_declarations():
        get_encoder(what.cls), get_decoder(what.cls)
        if what.reply not in (None, type(None)):
            get_encoder(what.reply), get_decoder(what.reply)


def test_an_undeclared_message_is_not_encoded() -> None:
    @frozen
    class Secret(Request[int]):
        value: int

    with pytest.raises(TypeError, match="cannot be sent to another node"):
        get_declaration(Secret(1))


@pytest.mark.parametrize(
    ("tag", "value", "about"),
    [
        ("dispatcher.heartbeat", [7], "session_id"),
        ("dispatcher.heartbeat", "text", "heartbeat"),
        ("raft.messages", [1, ["text"]], "raft.messages"),
        ("raft.messages", ["1", []], "to_member"),
        ("control.service.create", [["web", [9, []]]], "control.service.create"),
    ],
)
def test_type_mismatch_error_names_message_or_field(tag: str, value: object, about: str) -> None:
    what = find_declaration_by_tag(tag)
    assert what is not None
    with pytest.raises(SwarmError, match=about) as caught:
        decode_message(what, msgpack.packb(value))
    assert caught.value.code is ErrorCode.INVALID


def test_worker_body_of_empty_lists_is_rejected_before_exhausting_memory() -> None:
    count = 1_000_000
    body = b"\xdd" + count.to_bytes(4, "big") + b"\x90" * count
    for tag, decode in (("dispatcher.report", decode_message), ("agent.logs", decode_reply)):
        what = find_declaration_by_tag(tag)
        assert what is not None
        with pytest.raises(SwarmError, match="more than 65536 lists and maps") as caught:
            decode(what, body)
        assert caught.value.code is ErrorCode.INVALID


def test_status_report_allows_thousands_of_tasks_but_is_limited_in_size() -> None:
    status = TaskStatus(TaskState.RUNNING, ports=tuple(PortStatus(80, 8000 + number) for number in range(8)))
    report = ReportStatus("s", tuple(TaskReport(TaskId(f"t{number}"), status) for number in range(5000)))
    what = get_declaration(report)
    assert decode_message(what, encode_message(what, report)) == report
    huge = ReportStatus("s", (TaskReport(TaskId("t"), TaskStatus(TaskState.FAILED, error="x" * 9_000_000)),))
    with pytest.raises(SwarmError, match="exceeds the limit of 8 MiB") as caught:
        encode_message(what, huge)
    assert caught.value.code is ErrorCode.INVALID


@given(st.sampled_from(list_declarations()), st.binary(max_size=40))
def test_random_bytes_decode_or_raise_invalid_error(what: object, noise: bytes) -> None:
    try:
        decode_message(what, noise)  # type: ignore[arg-type]
    except SwarmError as refused:
        assert refused.code is ErrorCode.INVALID


@pytest.mark.parametrize(
    ("spec", "says"),
    [
        (evolve(PROCESS, mode=Replicated(10**30)), "a number is too large"),
        (evolve(PROCESS, name="caf\udce9"), "is not UTF-8 text"),
    ],
)
def test_unencodable_value_is_rejected_by_sender(spec: ServiceSpec, says: str) -> None:
    message = CreateService(spec)
    with pytest.raises(SwarmError, match=says) as refused:
        encode_message(get_declaration(message), message)
    assert refused.value.code is ErrorCode.INVALID


def test_oversized_body_is_rejected_by_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.wire.codec.BODY_BYTES_MAX", 1000)
    what = get_declaration(RaftMessages(RaftId(1), ()))
    with pytest.raises(SwarmError, match="request less"):
        encode_message(what, RaftMessages(RaftId(1), (bytes(2000),)))


def test_oversized_request_is_rejected_before_parsing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: a request with a million labels kept the leader busy for seconds."""
    request = CreateService(evolve(PROCESS, labels={str(number): "x" * 20 for number in range(100_000)}))
    what = get_declaration(request)
    with pytest.raises(SwarmError, match=r"a request of 2\.\d MiB is too large; the limit is 2 MiB"):
        encode_message(what, request)
    monkeypatch.setattr("swarm.wire.codec.unpack_with_limit", None)
    with pytest.raises(SwarmError, match="is too large"):
        decode_message(what, bytes(REQUEST_BODY_BYTES_MAX + 1))


@pytest.mark.parametrize("entries", [list, lambda numbers: dict.fromkeys(map(str, numbers))])
def test_request_with_oversized_list_or_map_is_rejected(entries: Callable[[range], object]) -> None:
    body = msgpack.packb([["web", entries(range(REQUEST_ENTRIES_MAX + 1))]])
    with pytest.raises(SwarmError, match=f"cannot be read: {REQUEST_ENTRIES_MAX + 1} exceeds max_"):
        decode_message(get_declaration(CreateService(PROCESS)), body)


@pytest.mark.parametrize("entry", ["", []])
def test_request_with_many_long_lists_is_refused_while_it_is_unpacked(entry: object) -> None:
    body = msgpack.packb([["web", [[entry] * REQUEST_ENTRIES_MAX] * 40]])
    with pytest.raises(SwarmError, match="too many entries in total"):
        decode_message(get_declaration(CreateService(PROCESS)), body)


def test_encodings_of_older_and_newer_versions_decode() -> None:
    """The bytes are those that version 0.1.0 sent. A new field must be added at the end and have a default."""
    yesterday = {
        "dispatcher.heartbeat": ("91a773657373696f6e", NodeHeartbeat("session")),
        "raft.messages": ("920792c4036f6e65c40374776f", RaftMessages(RaftId(7), (b"one", b"two"))),
        "control.service.list": ("90", ListServices()),
        "control.service.remove": ("91a3776562", RemoveService("web")),
        "raft.leave": ("9107", LeaveRaft(RaftId(7))),
    }
    for tag, (sent, message) in yesterday.items():
        what = find_declaration_by_tag(tag)
        assert what is not None
        assert decode_message(what, bytes.fromhex(sent)) == message
        longer = [*msgpack.unpackb(bytes.fromhex(sent)), *([True] if tag == "raft.leave" else [])]
        decode_message(what, msgpack.packb(longer))
    issued = find_declaration_by_tag("ca.join")
    assert issued is not None
    newer = msgpack.packb(["node", b"pem", b"root", [], "a field that is not known yet"])
    assert decode_reply(issued, newer) == IssuedCertificate(NodeId("node"), b"pem", b"root")


def test_encoded_task_is_small() -> None:
    task = Task(TaskId("t" * 25), ServiceId("s" * 25), 1, slot=1, node_id=NodeId("n" * 25))  # type: ignore[arg-type]
    what = find_declaration_by_tag("dispatcher.open_session")
    assert what is not None
    from swarm.wire.messages.dispatcher import AssignedTask

    assert len(encode_reply(what, Assignments(1, False, tasks=(AssignedTask(task),)))) < 150


def test_prepare_builds_all_codecs_before_first_message(monkeypatch: pytest.MonkeyPatch) -> None:
    prepare_codecs()
    monkeypatch.setattr(plain, "_converter", None)
    for one in list_declarations():
        plain.get_encoder(one.cls), plain.get_decoder(one.cls)
        if one.reply not in (None, type(None)):
            plain.get_encoder(one.reply), plain.get_decoder(one.reply)
