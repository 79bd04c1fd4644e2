"""Tests for encoding transactions: any mix of changes round-trips, columnar encoding saves space, and corrupt data is
rejected.
"""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import attrs
import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model.changes import Advance, Assign, Change, Create, Delete, Kind, Transaction, Update
from swarm.model.codec.changes import (
    COLUMNAR_ROWS_MIN,
    decode_objects,
    decode_transactions,
    encode_objects,
    encode_transactions,
)
from swarm.model.codec.columns import get_column_codec
from swarm.model.codec.plain import CodecError
from swarm.model.features import VERSION, Feature
from swarm.model.ids import id_from_bytes
from swarm.model.objects import (
    Cluster,
    ClusterFile,
    LeaseTerms,
    Network,
    Node,
    Revision,
    Service,
    Task,
    TaskStatus,
    Volume,
)
from swarm.model.placement_reasons import ReasonCode, TaskReason
from swarm.model.specs import ContainerSpec, FileReference, GenericResource, ProcessSpec, ServiceSpec, TaskSpec
from swarm.model.states import FileKind, TaskState
from tests.examples import examples
from tests.model.test_plain import arbitrary_instances
from tests.odd_values import mutate_one_value

TESTDATA = Path(__file__).parent.parent / "testdata"
GOLDEN = TESTDATA / "entry_format_1.hex"
GOLDEN_FILES = TESTDATA / "entry_format_1_files.hex"

objects = st.one_of(
    [arbitrary_instances(cls) for cls in (Cluster, Node, Service, Revision, Task, ClusterFile, Network, Volume)]
)
changes = st.one_of(
    objects.map(Create),
    objects.map(Update),
    arbitrary_instances(Delete),
    arbitrary_instances(Advance),
    arbitrary_instances(Assign),
)


@settings(max_examples=examples(60), deadline=None)
@given(st.lists(changes, max_size=6), st.lists(st.lists(st.integers(0, 5), max_size=4), max_size=6))
def test_any_transactions_round_trip(drawn: list[Change], picks: list[list[int]]) -> None:
    """Most changes appear in several transactions, because generating a change takes longer than the code under test."""
    groups: list[Transaction] = [tuple(drawn[pick] for pick in group if pick < len(drawn)) for group in picks]
    assert decode_transactions(encode_transactions(groups)) == groups


@settings(max_examples=examples(30), deadline=None)
@given(
    st.lists(arbitrary_instances(Task), min_size=1, max_size=4),
    st.lists(st.integers(0, 3), min_size=COLUMNAR_ROWS_MIN, max_size=40),
)
def test_long_tables_with_repeated_rows_round_trip(drawn: list[Task], picks: list[int]) -> None:
    groups: list[Transaction] = [(Create(drawn[pick % len(drawn)]),) for pick in picks]
    assert decode_transactions(encode_transactions(groups)) == groups


@settings(max_examples=examples(60), deadline=None)
@given(
    st.one_of(
        st.lists(arbitrary_instances(ServiceSpec), min_size=1, max_size=10).map(lambda values: (ServiceSpec, values)),
        st.lists(st.integers(-5, 5), min_size=1).map(lambda values: (int, values)),
        st.lists(st.floats(allow_nan=False), min_size=1).map(lambda values: (float, values)),
        st.lists(st.sampled_from(TaskState), min_size=1).map(lambda values: (TaskState, values)),
        st.lists(
            st.none() | st.sampled_from([TaskReason(ReasonCode.JOB, "a"), TaskReason(ReasonCode.JOB, "b")]), min_size=1
        ).map(lambda values: (TaskReason | None, values)),
    )
)
def test_any_column_round_trips(drawn: tuple[Any, list[Any]]) -> None:
    type, values = drawn
    codec = get_column_codec(type)
    plain = msgpack.unpackb(msgpack.packb(codec.encode(values)), strict_map_key=False)
    assert codec.decode(plain, len(values)) == values


@pytest.mark.parametrize("distinct", [256, 257, 65536, 65537])
def test_indexed_columns_round_trip_at_every_index_width(distinct: int) -> None:
    values = [f"v{number % distinct}" for number in range(2 * distinct)]
    codec = get_column_codec(str)
    assert codec.decode(codec.encode(values), len(values)) == values


def make_task_batch(count: int) -> list[Transaction]:
    """Build tasks as an orchestrator does: the IDs and slots differ, and all other fields are shared."""
    source = random.Random(7)
    reason = TaskReason(ReasonCode.SCALED_UP, "scaled to 10000")
    return [
        (Create(Task(id_from_bytes(source.randbytes(17)), "s" * 25, 3, slot, created_at=5.0, reason=reason)),)
        for slot in range(1, count + 1)
    ]


def test_ten_thousand_tasks_cost_little_more_than_their_ids() -> None:
    groups = make_task_batch(10_000)
    ids = sum(2 + len(change.object.id) for (change,) in groups)
    assert len(encode_transactions(groups)) < ids + 200


def test_values_shared_in_a_batch_are_shared_after_decoding() -> None:
    read = decode_transactions(encode_transactions(make_task_batch(COLUMNAR_ROWS_MIN)))
    assert len({id(change.object.reason) for (change,) in read}) == 1
    assert len({id(change.object.service_id) for (change,) in read}) == 1


def test_objects_are_decoded_in_their_original_order() -> None:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("busybox")))
    file = ClusterFile(FileKind.SECRET, "key", 1, b"\xff\x00x")
    network = Network("back", 1, "10.1.0.0/16")
    rows = [
        Cluster("c"),
        Node("n"),
        file,
        network,
        Service("s", spec),
        Revision("s", 1, spec),
        Task("t", "s", 1),
        Node("n2"),
    ]
    assert decode_objects(encode_objects(rows)) == rows
    assert decode_objects(encode_objects(rows * 10)) == rows * 10
    assert decode_objects(encode_objects([])) == []


def make_golden_transactions() -> list[Transaction]:
    """Return one change of every kind, as the first version wrote them to `entry_format_1.hex`."""
    spec = ServiceSpec("web", TaskSpec(ProcessSpec(("sleep", "1"))), labels={"a": "b"})
    status = TaskStatus(TaskState.RUNNING, 1.5, "started", pid=7)
    reason = TaskReason(ReasonCode.PLACED, "least loaded")
    advances: list[Transaction] = [
        (Advance(f"t{n}", TaskState.RUNNING, attrs.evolve(status, pid=n)),) for n in range(10)
    ]
    assigns: list[Transaction] = [
        (Assign(f"t{n}", 5 + n % 2, f"n{n % 3}", status, (GenericResource("gpu", 1),), reason),) for n in range(10)
    ]
    return [
        (Create(Cluster("c1")), Create(Node("n1")), Create(Service("s1", spec)), Create(Revision("s1", 1, spec))),
        (Update(Node("n1", version=4)), Delete(Kind.TASK, "t9", 3), Delete(Kind.NODE, "n9")),
        *((Create(Task(f"t{n}", "s1", 1, n + 1)),) for n in range(10)),
        *advances,
        *assigns,
    ]


def test_bytes_written_by_the_first_version_decode() -> None:
    assert decode_transactions(bytes.fromhex(GOLDEN.read_text())) == make_golden_transactions()


def make_golden_file_transactions() -> list[Transaction]:
    """Return the secrets and configs that the first version to support them wrote to `entry_format_1_files.hex`."""
    uses = (
        FileReference(FileKind.SECRET, "key", 3, "db/key", 1000, 1000, 0o400),
        FileReference(FileKind.CONFIG, "conf", 1),
    )
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("busybox"), files=uses))
    secret = ClusterFile(FileKind.SECRET, "key", 3, b"\x00\xffsecret", {"team": "a"}, 5.5)
    return [
        (Create(secret), Create(ClusterFile(FileKind.CONFIG, "conf", 1, b"a = 1"))),
        (Create(Revision("s1", 1, spec)), Delete(Kind.FILE, secret.id, 7)),
    ]


def test_files_written_by_the_first_version_decode() -> None:
    assert decode_transactions(bytes.fromhex(GOLDEN_FILES.read_text())) == make_golden_file_transactions()


def test_error_for_corrupt_bytes_does_not_reveal_their_content() -> None:
    data = encode_transactions([(Create(ClusterFile(FileKind.SECRET, "key", 1, b"hunter2")),)])
    for damaged in (data + b"x", data[:-1], data.replace(b"\xc4\x07hunter2", b"\xa7\xffunter2")):
        with pytest.raises(CodecError) as refused:
            decode_transactions(damaged)
        assert "unter2" not in str(refused.value)


@pytest.mark.parametrize("others", [0, COLUMNAR_ROWS_MIN])
@pytest.mark.parametrize(("lease", "format_byte"), [(None, 1), (LeaseTerms(60.0, 60.0), Feature.LEASE_TERMS)])
def test_one_task_with_lease_terms_sets_the_format(others: int, lease: LeaseTerms | None, format_byte: int) -> None:
    task = Task("t", "s", 1, follows_stable_task=True, start_period_s=1.0)
    tasks = [*[task] * others, attrs.evolve(task, lease=lease)]
    groups: list[Transaction] = [(Update(it),) for it in tasks]
    entry, segment = encode_transactions(groups), encode_objects(tasks)
    assert entry[0] == segment[0] == format_byte
    assert (decode_transactions(entry), decode_objects(segment)) == (groups, tasks)


def pack_entry(*parts: Any) -> bytes:
    return b"\x01" + msgpack.packb(list(parts))


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"", "format none"),
        (b"\x02\x90", "unknown format 2"),
        (bytes((VERSION + 1, 0x90)), f"unknown format {VERSION + 1}"),
        (b"\x01", "corrupt"),
        (b"\x01\xc1", "corrupt"),
        (pack_entry(), "corrupt"),
        (pack_entry(None), "corrupt"),
        (pack_entry(None, None, [99, [[]]]), "code 99"),
        (pack_entry(None, None, [15, 10]), "corrupt"),
        (pack_entry(None, None, [15, 1 << 40, [0, ["t", "s", 1]]]), "invalid row count"),
        (pack_entry(None, None, [15, True, [0, ["t", "s", 1]]]), "invalid row count"),
        (pack_entry(None, None, [15, 9, [2, [["t", "s", 1]]]]), "expected 9 values"),
        (pack_entry(None, None, [15, 9, [7]]), "unknown encoding 7"),
        (pack_entry(None, None, [15, 9, 5]), "unknown encoding None"),
        (pack_entry(None, None, [15, 9, [4, [2, ["t"] * 9]]]), "required fields"),
        (pack_entry(None, None, [15, 9, [4, [2, ["t"] * 9], [1, [2, ["s"]], b""]]]), "indexes"),
        (pack_entry(None, None, [15, 9, [4, [2, [5] * 9], [0, "s"], [0, 1]]]), "expected str, got int"),
        (pack_entry(None, b"\x00", [15, [["t", "s", 1]]], [11, [["c"]]]), "omits some rows"),
        (pack_entry(None, b"\x00\x00", [15, [["t", "s", 1]]], [11, [["c"]]]), "do not exist"),
        (pack_entry(None, b"\x00\x05", [15, [["t", "s", 1]]], [11, [["c"]]]), "do not exist"),
        (pack_entry(None, None, [15, [["t", "s", 1]]], [11, [["c"]]]), "does not specify their order"),
        (pack_entry([2], None, [15, [["t", "s", 1]]]), "add up"),
    ],
)
def test_corrupt_data_is_rejected(data: bytes, text: str) -> None:
    with pytest.raises(CodecError, match=text):
        decode_transactions(data)


def test_any_flipped_byte_decodes_or_raises_plain_error() -> None:
    data = encode_transactions(make_golden_transactions())
    for at in range(len(data)):
        flipped = bytearray(data)
        flipped[at] ^= 0x41
        try:
            decode_transactions(bytes(flipped))
        except CodecError:
            pass


def test_any_unexpected_value_decodes_or_raises_plain_error() -> None:
    """A list in place of a size or a row number used to raise `TypeError`, which crashes any reader of the log."""
    chance = random.Random(1)
    for groups in (make_golden_transactions(), make_golden_file_transactions(), make_task_batch(COLUMNAR_ROWS_MIN)):
        data = encode_transactions(groups)
        for _ in range(700):
            try:
                decode_transactions(data[:1] + mutate_one_value(data[1:], chance))
            except CodecError:
                pass
    data = encode_objects([Cluster("c1"), Node("n1"), *[Task(f"t{n}", "s1", 1, n) for n in range(COLUMNAR_ROWS_MIN)]])
    for _ in range(700):
        try:
            decode_objects(data[:1] + mutate_one_value(data[1:], chance))
        except CodecError:
            pass
