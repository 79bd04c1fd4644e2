"""Generates code that converts one attrs class to and from a list of its fields.

For `class Point: x: int; y: float = 0.0; tags: tuple[str, ...] = ()` the generated code is, in essence:

    def encode(it):                                    def decode(values, _):
        if it.tags != d2:                                  n = len(values)
            return [it.x, it.y, hook2(it.tags)]            return construct(
        if it.y != d1:                                         (v if type(v := values[0]) is int else wrong(...)),
            return [it.x, it.y]                                (... if n > 1 else d1),
        return [it.x]                                          (hook2(values[2], type2) if n > 2 else d2))

Converting a task therefore costs no more than reading its fields, with no lookup by type and no dict of names.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Any, NoReturn, cast

import attrs

from swarm.classes import get_default_factory, get_stored_fields
from swarm.model.codec.construct import make_constructor

GetHook = Callable[[Any], Callable[..., Any]]
_ATTRS_FACTORY: Any = attrs.Factory
_EXACT_MATCH_TYPES = (str, int, bool, bytes)


class CodecError(ValueError):
    """Raised when a plain value or byte string does not represent an object of the expected type."""


def raise_wrong_type(field_name: str, expected: Any, value: Any) -> NoReturn:
    """Raise `CodecError` for a value of the wrong type."""
    name = getattr(expected, "__name__", str(expected))
    raise CodecError(f"{field_name}: expected {name}, got {type(value).__name__}")


def generate_class_encoder(cls: type[Any], get_hook: GetHook) -> Callable[[Any], list[Any]]:
    """Return a function that converts an object to its list of fields, omitting trailing fields that have their default."""
    fields = get_stored_fields(cls)
    scope: dict[str, Any] = {}
    parts = []
    for i, field in enumerate(fields):
        kind = unwrap_newtype(field.type)
        if kind in (*_EXACT_MATCH_TYPES, float):
            parts.append(f"it.{field.name}")
        elif is_enum(kind):
            parts.append(f"it.{field.name}._value_")
        else:
            scope[f"hook{i}"] = get_hook(field.type)
            parts.append(f"hook{i}(it.{field.name})")
    lines = ["def encode(it):"]
    end = len(fields)
    # Test the trailing fields from last to first. The first one that differs from its default ends the list.
    while end and (default := get_default_factory(fields[end - 1])) is not None:
        i = end - 1
        scope[f"d{i}"] = default()
        name = fields[i].name
        lines += [f"    if it.{name} is not d{i} and it.{name} != d{i}:", f"        return [{', '.join(parts[:end])}]"]
        end -= 1
    lines.append(f"    return [{', '.join(parts[:end])}]")
    exec("\n".join(lines), scope)
    return cast("Callable[[Any], list[Any]]", scope["encode"])


def generate_class_decoder(cls: type[Any], get_hook: GetHook) -> Callable[[Any, Any], Any]:
    """Return a function that builds an object from a list of fields. It ignores trailing fields added by a newer version."""
    fields = get_stored_fields(cls)
    required = max((i + 1 for i, field in enumerate(fields) if field.default is attrs.NOTHING), default=0)
    scope: dict[str, Any] = {"construct": make_constructor(cls), "wrong": raise_wrong_type, "CodecError": CodecError}
    parts = []
    for i, field in enumerate(fields):
        part = _generate_field_expression(cls, i, field, scope, get_hook)
        if i >= required:
            # A constant default can be shared by all objects, but a factory must be called for each.
            shared = not isinstance(field.default, _ATTRS_FACTORY)
            scope[f"d{i}"] = field.default if shared else get_default_factory(field)
            part = f"({part} if n > {i} else d{i}{'' if shared else '()'})"
        parts.append(part)
    lines = [
        "def decode(values, _):",
        "    if type(values) is not list: wrong(" + repr(cls.__name__) + ", list, values)",
        "    n = len(values)",
        f"    if n < {required}: raise CodecError(f'{cls.__name__}: {{n}} of {required} required fields')",
        f"    return construct({', '.join(parts)})",
    ]
    exec("\n".join(lines), scope)
    return cast("Callable[[Any, Any], Any]", scope["decode"])


def _generate_field_expression(
    cls: type[Any], field_index: int, field: attrs.Attribute[Any], scope: dict[str, Any], get_hook: GetHook
) -> str:
    kind = unwrap_newtype(field.type)
    field_label = repr(f"{cls.__name__}.{field.name}")
    if kind in _EXACT_MATCH_TYPES:
        return (
            f"(v if type(v := values[{field_index}]) is {kind.__name__} else wrong({field_label}, {kind.__name__}, v))"
        )
    if kind is float:
        return (
            f"(v if type(v := values[{field_index}]) is float else float(v) if type(v) is int else "
            f"wrong({field_label}, float, v))"
        )
    scope[f"hook{field_index}"] = get_hook(field.type)
    scope[f"type{field_index}"] = field.type
    return f"hook{field_index}(values[{field_index}], type{field_index})"


def unwrap_newtype(type: Any) -> Any:
    """Return the underlying type of a `NewType`. Any other type is returned unchanged."""
    while hasattr(type, "__supertype__"):
        type = type.__supertype__
    return type


def is_enum(kind: Any) -> bool:
    return isinstance(kind, type) and issubclass(kind, Enum)
