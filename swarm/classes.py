"""Defines and inspects attrs classes. `frozen` behaves like `attrs.frozen`, but takes less time and memory.

attrs compiles `__eq__`, `__hash__` and `__repr__` for each class. A command defines hundreds of classes and calls
almost none of these methods, so this decorator installs closures instead, which need no compiler. Comparisons are
somewhat slower, so a class that is compared in an inner loop may keep `attrs.frozen`.

A manager holds over a thousand of these classes, so they share whatever does not have to be fast.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from reprlib import recursive_repr
from typing import TYPE_CHECKING, Annotated, Any, cast, get_args, get_origin

import attrs

__all__ = ["frozen", "get_default_factory", "get_stored_fields"]

_ATTRS_FACTORY: Any = attrs.Factory
_REPLACED_METHODS = {"__eq__", "__ne__", "__hash__", "__repr__", "__getstate__", "__setstate__"}


class _Fields(tuple[Any, ...]):
    """The result of `attrs.fields`: a tuple whose items can also be read by name.

    attrs defines such a type for each class, with a property for each field. They would take 3 MB in a manager.
    """

    __slots__ = ()

    def __getattribute__(self, name: str) -> Any:
        # Not `__getattr__`: a field called `index` or `count` must hide the tuple's method.
        for field in self:
            if field.name == name:
                return field
        return super().__getattribute__(name)


def _define_frozen(cls: type | None = None, /, *, eq: bool = True, weakref_slot: bool = True) -> Any:
    if cls is None:
        return partial(_define_frozen, eq=eq, weakref_slot=weakref_slot)
    if issubclass(cls, BaseException) or vars(cls).keys() & _REPLACED_METHODS:
        # attrs decides which methods to generate for an exception, or beside a handwritten one.
        return attrs.frozen(cls, eq=None if eq else False, weakref_slot=weakref_slot)
    defined: Any = attrs.frozen(cls, eq=False, repr=False, getstate_setstate=False, weakref_slot=weakref_slot)
    fields = attrs.fields(defined)
    if any(field.eq_key is not None or callable(field.repr) for field in fields):
        raise TypeError(f"{cls.__name__} has a field with an `eq` or `repr` function; use attrs.frozen")
    defined.__attrs_attrs__ = _Fields(fields)
    defined.__repr__ = _represent
    defined.__getstate__ = _get_state
    defined.__setstate__ = _set_state
    if eq:
        defined.__eq__ = _make_eq([field.name for field in fields if field.eq])
        defined.__hash__ = _make_hash(
            [field.name for field in fields if (field.eq if field.hash is None else field.hash)]
        )
    return defined


def _make_eq(names: Sequence[str]) -> Callable[[object, object], object]:
    get_values = attrgetter(*names) if names else lambda _: ()

    def compare(self: object, other: object) -> object:
        if other.__class__ is not self.__class__:
            return NotImplemented
        return self is other or get_values(self) == get_values(other)

    return compare


def _make_hash(names: Sequence[str]) -> Callable[[object], int]:
    get_values = attrgetter(*names) if names else lambda _: ()
    return lambda self: hash(get_values(self))


@recursive_repr()
def _represent(self: Any) -> str:
    names = (field.name for field in attrs.fields(type(self)) if field.repr)
    values = ", ".join(f"{name}={getattr(self, name, attrs.NOTHING)!r}" for name in names)
    return f"{type(self).__qualname__.rpartition('>.')[2]}({values})"


def _get_state(self: Any) -> dict[str, object]:
    return {field.name: getattr(self, field.name) for field in attrs.fields(type(self))}


def _set_state(self: object, state: dict[str, object]) -> None:
    for name, value in state.items():
        object.__setattr__(self, name, value)


if TYPE_CHECKING:
    from attrs import frozen  # mypy understands only the decorator of attrs itself
else:
    frozen = _define_frozen


def get_stored_fields(cls: type[Any]) -> tuple[attrs.Attribute[Any], ...]:
    """Return the fields of a class in their stored order, with their types resolved and stripped of `Annotated` marks
    such as `Shown`.

    Raises `TypeError` if a field is keyword-only or has an alias.
    """
    attrs.resolve_types(cls)
    fields = tuple(field for field in attrs.fields(cls) if field.init)
    for field in fields:
        if field.alias != field.name or field.kw_only:
            raise TypeError(f"{cls.__name__}.{field.name} must be a positional field without an alias")
        # attrs resolves a class only once, and cattrs may have done so already, so `include_extras=False` is not enough.
        if get_origin(field.type) is Annotated:
            object.__setattr__(field, "type", get_args(field.type)[0])
    return fields


def get_default_factory(field: attrs.Attribute[Any]) -> Callable[[], Any] | None:
    """Return a function that returns the field's default, or None if the field has no default."""
    default: Any = field.default
    if default is attrs.NOTHING:
        return None
    return cast("Callable[[], Any]", default.factory) if isinstance(default, _ATTRS_FACTORY) else lambda: default
