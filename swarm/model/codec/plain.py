"""Converts objects to and from plain values that msgpack supports, for the log, snapshots and the wire.

An attrs object becomes the list of its fields in order, without those at the end that have their default. So old bytes
remain readable after a field with a default is added at the end, and of a newer version's longer list the unknown rest
is ignored. A member of a union of classes is preceded by its `@union_tag`. Enums become their values. Tags, enum
values, defaults and the order of fields are part of the format, so they never change.

cattrs looks up the hook of each type once. The hooks of attrs classes are generated code (`plain_class.py`), since
every state of a task passes through here. Decoding is strict, because bytes may come from a peer: a value of another
type than declared is refused, with the name of its field.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from enum import Enum
from types import NoneType, UnionType
from typing import Any, TypeVar, Union, cast, get_args, get_origin

import attrs
import msgpack
from cattrs import Converter

from swarm.model.codec.plain_class import PlainError, decode_class, encode_class, wrong
from swarm.model.union_tags import get_union_tag

T = TypeVar("T")

__all__ = ["PlainError", "decoder", "dumps", "encoder", "loads"]


def dumps(value: Any, type: Any) -> bytes:
    """`value`, declared as `type`, as bytes."""
    return cast(bytes, msgpack.packb(encoder(type)(value)))


def loads(data: bytes, type: type[T]) -> T:
    """The object of `type` in `data`. Raises PlainError if there is none."""
    try:
        value = msgpack.unpackb(data, strict_map_key=False)
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise PlainError(f"not msgpack: {error}") from error
    return cast("T", decoder(type)(value))


def encoder(type: Any) -> Callable[[Any], Any]:
    """The function that turns values of this type into lists, dicts, numbers, text and bytes. Keep it where speed matters."""
    found = _ENCODERS.get(type)
    if found is None:
        found = _ENCODERS[type] = _converter.get_unstructure_hook(type)
    return found


def decoder(type: Any) -> Callable[[Any], Any]:
    """The function that makes objects of this type from plain values. It raises no other error than PlainError for bad input."""
    found = _DECODERS.get(type)
    if found is None:
        found = _DECODERS[type] = _guarded(type, _converter.get_structure_hook(type))
    return found


_ENCODERS: dict[Any, Callable[[Any], Any]] = {}
_DECODERS: dict[Any, Callable[[Any], Any]] = {}


def _guarded(type: Any, hook: Callable[[Any, Any], Any]) -> Callable[[Any], Any]:
    name = getattr(type, "__name__", str(type))

    def decode(value: Any) -> Any:
        try:
            return hook(value, type)
        except PlainError:
            raise
        except (TypeError, ValueError, KeyError, IndexError, AttributeError) as error:
            raise PlainError(f"{name}: {error.__class__.__name__}: {error}") from error

    return decode


# --- hooks ---------------------------------------------------------------------------------------------------------
def _strict(expected: type) -> Callable[[Any, Any], Any]:
    """The hook for a primitive type. cattrs also calls it for subclasses, such as an `IntEnum` for `int`."""

    def structure(value: Any, type_: Any) -> Any:
        if type_ is not expected:
            return _structure_enum(value, type_)
        return value if type(value) is expected else wrong(expected.__name__, expected, value)

    return structure


def _is_tagged_union(type: Any) -> bool:
    members = _members(type)
    return len(members) > 1 and all(attrs.has(member) for member in members)


def _is_union_of_primitives(type: Any) -> bool:
    members = _members(type)
    return len(members) > 1 and all(member in (str, int, float, bool, bytes) for member in members)


def _members(type: Any) -> tuple[Any, ...]:
    """The members of a union without None; empty for other types."""
    if get_origin(type) not in (Union, UnionType):
        return ()
    return tuple(member for member in get_args(type) if member is not NoneType)


def _encode_union(type_: Any) -> Callable[[Any], Any]:
    entries = {cls: (get_union_tag(cls), _converter.get_unstructure_hook(cls)) for cls in _members(type_)}
    if len({tag for tag, _ in entries.values()}) != len(entries):
        raise TypeError(f"two members of {type_} have the same tag")

    def unstructure(value: Any) -> Any:
        if value is None:
            return None
        tag, hook = entries[type(value)]
        return [tag, *hook(value)]

    return unstructure


def _decode_union(type: Any) -> Callable[[Any, Any], Any]:
    entries = {get_union_tag(cls): (cls, _converter.get_structure_hook(cls)) for cls in _members(type)}
    optional = len(get_args(type)) > len(entries)

    def structure(value: Any, _: Any) -> Any:
        if value is None and optional:
            return None
        if not isinstance(value, list) or not value or not isinstance(value[0], (int, str)) or value[0] not in entries:
            raise PlainError(f"expected a list that begins with one of the tags {list(entries)} of {type}")
        cls, hook = entries[value[0]]
        return hook(value[1:], cls)

    return structure


def _decode_primitives(type_: Any) -> Callable[[Any, Any], Any]:
    allowed = frozenset(get_args(type_))

    def structure(value: Any, _: Any) -> Any:
        return value if type(value) in allowed else wrong(str(type_), type_, value)

    return structure


def _is_many(type: Any) -> bool:
    return get_origin(type) is tuple and len(get_args(type)) == 2 and get_args(type)[1] is Ellipsis


def _encode_many(type: Any) -> Callable[[Any], Any]:
    hook = _converter.get_unstructure_hook(get_args(type)[0])
    return lambda value: [hook(item) for item in value]


def _decode_many(type: Any) -> Callable[[Any, Any], Any]:
    item_type = get_args(type)[0]
    hook = _converter.get_structure_hook(item_type)

    def structure(value: Any, _: Any) -> Any:
        if not isinstance(value, (list, tuple)):
            return wrong(str(type), list, value)
        return tuple([hook(item, item_type) for item in value])

    return structure


def _structure_enum(value: Any, type: Any) -> Any:
    try:
        return type._value2member_map_[value]
    except (KeyError, TypeError):
        raise PlainError(f"{type.__name__} has no value {value!r}") from None


def _structure_float(value: Any, _: Any) -> float:
    if type(value) is float:
        return value
    return float(value) if type(value) is int else cast(float, wrong("float", float, value))


def _make_converter() -> Converter:
    converter = Converter(detailed_validation=False)
    for primitive in (str, int, bool, bytes):
        converter.register_structure_hook(primitive, _strict(primitive))
    converter.register_structure_hook(float, _structure_float)
    converter.register_unstructure_hook(bytes, lambda value: value)
    converter.register_unstructure_hook(Enum, operator.attrgetter("_value_"))
    converter.register_structure_hook(Enum, _structure_enum)
    converter.register_structure_hook(NoneType, _strict(NoneType))
    converter.register_unstructure_hook_factory(_is_many, _encode_many)
    converter.register_structure_hook_factory(_is_many, _decode_many)
    converter.register_unstructure_hook_factory(_is_union_of_primitives, lambda _: lambda value: value)
    converter.register_structure_hook_factory(_is_union_of_primitives, _decode_primitives)
    converter.register_unstructure_hook_factory(_is_tagged_union, _encode_union)
    converter.register_structure_hook_factory(_is_tagged_union, _decode_union)
    converter.register_unstructure_hook_factory(
        attrs.has, lambda cls: encode_class(cls, converter.get_unstructure_hook)
    )
    converter.register_structure_hook_factory(attrs.has, lambda cls: decode_class(cls, converter.get_structure_hook))
    return converter


_converter = _make_converter()
