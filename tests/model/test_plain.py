"""Tests for converting objects to plain values and back. Objects round-trip, older encodings still decode, and invalid
data is rejected.
"""

from __future__ import annotations

from types import UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.model import changes, specs
from swarm.model.codec.plain import CodecError, dumps, get_decoder, get_encoder, loads
from swarm.model.codec.plain_class import get_stored_fields
from swarm.model.objects import Network, Node, StoreObject, Task, TaskStatus
from swarm.model.specs import ContainerSpec, Global, ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.states import TaskState
from swarm.model.union_tags import union_tag
from tests.examples import examples


def to_plain(value: Any, type: Any) -> Any:
    return get_encoder(type)(value)


def from_plain(value: Any, type: Any) -> Any:
    return get_decoder(type)(value)


def arbitrary_instances(cls: type) -> st.SearchStrategy[Any]:
    """Return a strategy for instances of an attrs class that draws every field, including fields with defaults."""
    get_stored_fields(cls)
    drawn = {field.name: st.deferred(lambda type=field.type: make_strategy(type)) for field in attrs.fields(cls)}
    if cls is Network:
        drawn["subnet"] = st.sampled_from(("10.0.0.0/8", "192.168.0.0/16"))  # `Network` accepts only valid subnets.
        drawn["subnet_ipv6"] = st.sampled_from(("", "fd00::/64"))
    return st.builds(cls, **drawn)


def make_strategy(type: Any) -> st.SearchStrategy[Any]:
    if attrs.has(type):
        return arbitrary_instances(type)
    if type is float:
        return st.floats(allow_nan=False)
    if type is int:
        return st.integers(-(2**63), 2**63 - 1)
    if hasattr(type, "__supertype__"):
        return make_strategy(type.__supertype__)
    args = get_args(type)
    if args and args[-1] is Ellipsis:
        return st.lists(make_strategy(args[0]), max_size=2).map(tuple)
    if get_origin(type) is tuple:
        return st.tuples(*map(make_strategy, args))
    if get_origin(type) in (Union, UnionType):
        return st.one_of([st.none() if arg in (None, None.__class__) else make_strategy(arg) for arg in args])
    if get_origin(type) is dict:
        return st.dictionaries(make_strategy(args[0]), make_strategy(args[1]), max_size=3)
    return st.from_type(type)


@settings(max_examples=examples(100), deadline=None)
@given(st.one_of([arbitrary_instances(cls) for cls in get_args(StoreObject)]))
def test_every_stored_object_round_trips(it: Any) -> None:
    assert loads(dumps(it, StoreObject), StoreObject) == it
    assert loads(dumps(it, type(it)), type(it)) == it


@settings(max_examples=examples(50), deadline=None)
@given(
    st.one_of(
        [
            arbitrary_instances(changes.Advance),
            arbitrary_instances(changes.Assign),
            arbitrary_instances(changes.Delete),
            arbitrary_instances(changes.TransactionRefusal),
        ]
    )
)
def test_every_change_round_trips(it: Any) -> None:
    read = loads(dumps(it, type(it)), type(it))
    assert read == it
    for field in attrs.fields(type(it)):
        assert type(getattr(read, field.name)) is type(getattr(it, field.name))


def test_trailing_fields_with_default_values_are_omitted() -> None:
    assert to_plain(Replicated(), Replicated) == []
    assert to_plain(Task("t", "s", 1), Task) == ["t", "s", 1]
    assert to_plain(Task("t", "s", 1, version=7), Task)[-1] == 7


def test_encodings_stay_compatible_after_a_field_is_added() -> None:
    @attrs.frozen
    class Yesterday:
        name: str
        size: int = 0

    @attrs.frozen
    class Today:
        name: str
        size: int = 0
        labels: dict[str, str] = attrs.field(factory=dict)
        color: str = "red"

    assert loads(dumps(Yesterday("a", 5), Yesterday), Today) == Today("a", 5)
    assert (
        loads(dumps(Yesterday("a"), Yesterday), Today).labels
        is not loads(dumps(Yesterday("a"), Yesterday), Today).labels
    )
    assert loads(dumps(Today("a", 5, {"x": "y"}, "blue"), Today), Yesterday) == Yesterday("a", 5)


def test_bytes_stored_by_the_first_version_decode() -> None:
    """These bytes were written by the first version of this code and have not been changed since."""
    stored = bytes.fromhex(
        "9905a27431a273310302a26e31cd028095cd02c0cb3ff8000000000000a46e6f7465a665786974203101cb3ff0000000000000"
    )
    task = Task("t1", "s1", 3, 2, "n1", TaskState.SHUTDOWN, TaskStatus(TaskState.FAILED, 1.5, "note", "exit 1", 1), 1.0)
    assert loads(stored, StoreObject) == task


def test_a_member_of_a_union_carries_its_tag() -> None:
    spec = ServiceSpec("web", TaskSpec(ContainerSpec("busybox")), mode=Global())
    assert to_plain(spec, ServiceSpec) == ["web", [[2, "busybox"]], [2]]
    assert from_plain(to_plain(spec, ServiceSpec), ServiceSpec) == spec
    assert to_plain(Node("n"), StoreObject) == [2, "n"]


@union_tag("left")
@attrs.frozen
class Left:
    a: int


@union_tag(2)
@attrs.frozen
class Right:
    a: int


@union_tag("left")
@attrs.frozen
class OtherLeft:
    a: int


@attrs.frozen
class Untagged(Right):
    pass


def test_union_member_is_encoded_with_its_declared_tag() -> None:
    assert to_plain(Right(1), Left | Right) == [2, 1]
    assert from_plain(["left", 2], Left | Right | None) == Left(2)
    assert from_plain(None, Left | Right | None) is None and to_plain(None, Left | Right | None) is None


@pytest.mark.parametrize("make_codec", [get_encoder, get_decoder])
def test_union_member_without_a_tag_of_its_own_is_rejected(make_codec: Any) -> None:
    with pytest.raises(TypeError, match=r"Untagged .* needs a @union_tag"):
        make_codec(Left | Untagged)


def test_tags_are_unique_within_a_union() -> None:
    with pytest.raises(TypeError, match="same tag"):
        to_plain(Left(1), Left | OtherLeft)


@pytest.mark.parametrize(
    ("value", "type", "text"),
    [
        (5, Task, "Task: expected list, got int"),
        (["t"], Task, "Task: 1 of 3 required fields"),
        (["t", "s", "1"], Task, "Task.revision: expected int, got str"),
        (["t", "s", True], Task, "Task.revision: expected int, got bool"),
        (["t", "s", 1, 1, "", 513], Task, "TaskState has no value 513"),
        (["t", "s", 1, 1, "", []], Task, "TaskState has no value"),
        ([["a"]], ProcessSpec, None),
        ([["a", 5]], ProcessSpec, "expected str, got int"),
        ([5], ProcessSpec, "expected list, got int"),
        (["a"], ProcessSpec, "expected list, got str"),
        ([9, "x"], StoreObject, "one of the union tags"),
        ([[1], "x"], StoreObject, "one of the union tags"),
        ([], StoreObject, "one of the union tags"),
        (None, StoreObject, "one of the union tags"),
        ([{}], specs.NodeSpec, None),
        ([[]], specs.NodeSpec, "NodeSpec"),
        ([{"a": 1}], specs.NodeSpec, "expected str, got int"),
        (["x"], specs.GenericResource, None),
        ([1], specs.UpdateConfig, None),
        ([1, "x"], specs.UpdateConfig, "UpdateConfig.delay_s: expected float, got str"),
    ],
)
def test_decoding_error_names_the_invalid_field_or_type(value: Any, type: Any, text: str | None) -> None:
    if text is None:
        from_plain(value, type)
    else:
        with pytest.raises(CodecError, match=text.replace("|", "[|]")):
            from_plain(value, type)


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x93\x01", b"\x01\x01", b"\xdd\xff\xff\xff\xff"])
def test_invalid_msgpack_is_rejected(data: bytes) -> None:
    with pytest.raises(CodecError):
        loads(data, Task)


def test_integer_decodes_into_a_float_field() -> None:
    read = from_plain([1, 2], specs.UpdateConfig)
    assert type(read.delay_s) is float and read.delay_s == 2.0


def test_encoder_is_cached_per_type() -> None:
    assert get_encoder(Task) is get_encoder(Task)
