"""Computes the protocol version that a value needs, by walking the gates that its classes declare (`features.py`).

The walk of each class is planned once, from its field types. It skips the fields that cannot contain a gate, and those
that have their default value.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any, NamedTuple, get_args

import attrs

from swarm.classes import get_default_factory, get_stored_fields
from swarm.model.features import CLASS_GATES, UNGATED, Gate, Reader
from swarm.model.specs import FIRST_PROTOCOL_VERSION


class _FieldPlan(NamedTuple):
    name: str
    default: object
    gates: tuple[Gate, ...]
    has_nested_gates: bool


def compute_version(value: Any, reader: Reader, minimum: int = FIRST_PROTOCOL_VERSION) -> int:
    """Return the lowest protocol version with which `reader` understands an attrs object or a collection of them.

    The result is at least `minimum`. A higher minimum is faster, because the walk skips the gates up to that version.
    """
    return int(_raise_version(minimum, value, reader, minimum))


def _raise_version(version: int, value: Any, reader: Reader, minimum: int) -> int:
    cls: type = type(value)
    if cls in (tuple, list, frozenset, dict):
        for item in value.values() if cls is dict else value:
            version = _raise_version(version, item, reader, minimum)
        return version
    class_gates, fields = _plan_walk(cls, reader, minimum)
    if class_gates:
        version = _apply_gates(version, value, class_gates)
    for name, default, gates, has_nested_gates in fields:
        item = getattr(value, name)
        if item is default:
            continue
        if gates and item != default:
            version = _apply_gates(version, item, gates)
        if has_nested_gates:
            version = _raise_version(version, item, reader, minimum)
    return version


def _apply_gates(version: int, value: object, gates: tuple[Gate, ...]) -> int:
    for gate in gates:
        if gate.feature > version and (gate.when is None or gate.when(value)):
            version = gate.feature
    return version


@cache
def _plan_walk(cls: type, reader: Reader, minimum: int) -> tuple[tuple[Gate, ...], tuple[_FieldPlan, ...]]:
    """Return the class's own gates above `minimum` for this reader, and the fields that have or may contain one."""

    def select(gates: Iterable[Gate]) -> tuple[Gate, ...]:
        return tuple(gate for gate in gates if gate.needs >= reader and gate.feature > minimum)

    plans = []
    for field in get_stored_fields(cls) if attrs.has(cls) else ():
        if UNGATED in field.metadata:
            continue
        gates = select(list_field_gates(field))
        has_nested_gates = any(any(_plan_walk(inner, reader, minimum)) for inner in iter_classes(field.type))
        if gates or has_nested_gates:
            make_default = get_default_factory(field)
            default = attrs.NOTHING if make_default is None else make_default()
            plans.append(_FieldPlan(field.name, default, gates, has_nested_gates))
    return select(CLASS_GATES.get(cls, ())), tuple(plans)


def list_field_gates(field: attrs.Attribute[Any]) -> list[Gate]:
    """Return the gates that `since` has declared on a field."""
    return [key for key in field.metadata if isinstance(key, Gate)]


def iter_classes(annotation: Any) -> Iterator[type]:
    """Yield the classes that a type annotation names, looking inside unions and collections."""
    if isinstance(annotation, type):
        yield annotation
    for argument in get_args(annotation):
        yield from iter_classes(argument)
