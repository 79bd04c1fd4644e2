"""Compares the generated codec with plain cattrs, for every wire message, reply and stored type.

The reference is a cattrs converter in tuple mode, which shares no code with the generated codec. It is configured with
only the two rules that the format adds to cattrs: a union member is preceded by its tag, and trailing fields that have
their default value are omitted.
"""

from __future__ import annotations

from enum import Enum
from functools import cache
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin

import attrs
import msgpack
import pytest
from cattrs import Converter, UnstructureStrategy
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import swarm.wire.messages.all  # noqa: F401
from swarm.model.changes import Advance, AppendAudit, Assign, Delete
from swarm.model.codec.plain import dumps, loads
from swarm.model.codec.plain_class import get_stored_fields
from swarm.model.objects import Network, StoreObject
from swarm.model.union_tags import get_union_tag
from swarm.plan.networks.names import NetworkChange
from swarm.wire.registry import list_declarations
from tests.examples import examples


def get_union_members(type_: Any) -> tuple[Any, ...]:
    """Return the members of a union other than None, or () for any other type."""
    is_union = get_origin(type_) in (Union, UnionType)
    return tuple(member for member in get_args(type_) if member is not NoneType) if is_union else ()


def is_union_of(type_: Any, *, classes: bool) -> bool:
    members = get_union_members(type_)
    return len(members) > 1 and all(attrs.has(member) == classes for member in members)


def get_default(field: attrs.Attribute[Any]) -> Any:
    default: Any = field.default
    return default.factory() if hasattr(default, "factory") else default


def make_reference(*, omit_defaults: bool) -> Converter:
    converter = Converter(unstruct_strat=UnstructureStrategy.AS_TUPLE)

    def unstructure_class(value: Any) -> list[Any]:
        items, fields = list(converter.unstructure_attrs_astuple(value)), list(attrs.fields(type(value)))
        while omit_defaults and fields and getattr(value, fields[-1].name) == get_default(fields[-1]):
            fields.pop()
        return items[: len(fields)]

    def unstructure_union(value: Any) -> Any:
        return None if value is None else [get_union_tag(type(value)), *unstructure_class(value)]

    def structure_union(items: Any, type_: Any) -> Any:
        classes = {get_union_tag(member): member for member in get_union_members(type_)}
        return None if items is None else converter.structure(items[1:], classes[items[0]])

    converter.register_unstructure_hook_func(attrs.has, unstructure_class)
    converter.register_unstructure_hook_func(lambda type_: is_union_of(type_, classes=True), unstructure_union)
    converter.register_structure_hook_func(lambda type_: is_union_of(type_, classes=True), structure_union)
    converter.register_structure_hook_func(lambda type_: is_union_of(type_, classes=False), lambda value, _: value)
    return converter


@cache
def make_strategy(type_: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for values of a type. Objects often end in a run of default values."""
    arguments, origin = get_args(type_), get_origin(type_)
    if attrs.has(type_):
        get_stored_fields(type_)  # resolves the types
        return build_object(type_)
    if hasattr(type_, "__supertype__"):
        return make_strategy(type_.__supertype__)
    if origin in (Union, UnionType):
        return st.one_of([make_strategy(member) for member in arguments])
    if origin is tuple and arguments[-1] is Ellipsis:
        return st.lists(make_strategy(arguments[0]), max_size=2).map(tuple)
    if origin is tuple:
        return st.tuples(*map(make_strategy, arguments))
    if origin is dict:
        return st.dictionaries(*map(make_strategy, arguments), max_size=2)
    if isinstance(type_, type) and issubclass(type_, Enum):
        return st.sampled_from(type_)
    return PRIMITIVES[type_]


@st.composite
def build_object(draw: st.DrawFn, cls: Any) -> Any:
    fields = attrs.fields(cls)
    required = sum(field.default is attrs.NOTHING for field in fields)
    count = len(fields) if draw(st.booleans()) else draw(st.integers(required, len(fields)))
    return cls(*(draw(VALIDATED.get((cls, field.name), make_strategy(field.type))) for field in fields[:count]))


PRIMITIVES: dict[Any, st.SearchStrategy[Any]] = {
    NoneType: st.none(),
    bool: st.booleans(),
    int: st.integers(-(2**63), 2**63 - 1),
    float: st.floats(allow_nan=False),
    str: st.text(max_size=4),
    bytes: st.binary(max_size=4),
}
VALIDATED: dict[tuple[Any, str], st.SearchStrategy[Any]] = {
    (Network, "subnet"): st.sampled_from(("10.0.0.0/8", "192.168.0.0/16")),
    (Network, "subnet_ipv6"): st.sampled_from(("", "fd00::/64")),
}
"""Strategies for the fields whose class rejects arbitrary values."""
REFERENCE = make_reference(omit_defaults=True)
REFERENCE_WITH_DEFAULTS = make_reference(omit_defaults=False)
TYPES: dict[str, Any] = {
    "StoreObject": StoreObject,
    **{cls.__name__: cls for cls in (*get_args(StoreObject), Advance, AppendAudit, Assign, Delete, NetworkChange)},
    **{message.tag: message.cls for message in list_declarations()},
    **{
        f"{message.tag}-reply": message.reply
        for message in list_declarations()
        if message.reply not in (None, NoneType)
    },
}


@pytest.mark.parametrize("name", TYPES)
@settings(max_examples=examples(10), deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_generated_codec_agrees_with_cattrs(name: str, data: st.DataObject) -> None:
    type_ = TYPES[name]
    value = data.draw(make_strategy(type_))
    encoded = dumps(value, type_)
    assert encoded == msgpack.packb(REFERENCE.unstructure(value, type_))

    complete = msgpack.packb(REFERENCE_WITH_DEFAULTS.unstructure(value, type_))
    expected = REFERENCE.structure(msgpack.unpackb(complete, strict_map_key=False), type_)
    assert expected == value
    # Comparing reprs also distinguishes values that are equal but differ in type, such as an IntEnum and an int.
    assert repr(loads(complete, type_)) == repr(expected)
    assert loads(encoded, type_) == expected
