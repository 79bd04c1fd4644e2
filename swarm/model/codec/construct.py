"""Constructs frozen attrs objects quickly, for the few places that create hundreds of thousands of them.

A frozen attrs class sets each field through `object.__setattr__`, which costs about 0.1 us per field. Here, a plain
class with the same slots is filled by ordinary assignments, and the object's class is then changed to the frozen one.
CPython allows that because the layouts are equal. A `Task` takes 0.3 us instead of 1.2 us, and the result is an
ordinary frozen object.

This works for classes declared with `@frozen(weakref_slot=False)` whose fields have no converter, validator or hook.
For any other class, the returned function calls the class itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

import attrs

T = TypeVar("T")


def make_constructor(cls: type[T]) -> Callable[..., T]:
    """Return a function that creates a `cls` from all of its fields, passed positionally in order. It applies no defaults."""
    return _generate_constructor(cls)


def make_copier(cls: type[T], *changed_fields: str) -> Callable[..., T]:
    """Return a function `copy(original, value, ...)` that copies an instance of `cls`, replacing `changed_fields` with
    the given values.
    """
    names = _list_field_names(cls)
    unknown = set(changed_fields) - set(names)
    if unknown:
        raise TypeError(f"{cls.__name__} has no field {', '.join(sorted(unknown))}")
    values = {name: name if name in changed_fields else f"source.{name}" for name in names}
    return _generate_factory(cls, names, ("source", *changed_fields), values)


def _generate_constructor(cls: type[T]) -> Callable[..., T]:
    names = _list_field_names(cls)
    return _generate_factory(cls, names, names, {name: name for name in names}) if names else cls


def _generate_factory(
    cls: type[T], names: tuple[str, ...], parameters: tuple[str, ...], values: dict[str, str]
) -> Callable[..., T]:
    """Generate a function that takes `parameters` and returns an instance of `cls`. `values` maps each field name to
    the source expression for its value.
    """
    lines = [f"def make({', '.join(parameters)}, /):"]
    scope: dict[str, Any] = {"cls": cls}
    if _can_swap_class(cls, names):
        scope["draft"] = type(f"{cls.__name__}Draft", (), {"__slots__": names})
        lines += ["    it = draft()"]
        lines += [f"    it.{name} = {value}" for name, value in values.items()]
        lines += ["    it.__class__ = cls", "    return it"]
    else:
        lines += [f"    return cls({', '.join(values.values())})"]
    exec("\n".join(lines), scope)
    return cast("Callable[..., T]", scope["make"])


def _can_swap_class(cls: type[Any], names: tuple[str, ...]) -> bool:
    if cls.__bases__ != (object,) or tuple(cls.__dict__.get("__slots__", ())) != names:
        return False
    if hasattr(cls, "__attrs_post_init__") or hasattr(cls, "__attrs_pre_init__"):
        return False
    return all(field.converter is None and field.validator is None for field in attrs.fields(cls))


def _list_field_names(cls: type[Any]) -> tuple[str, ...]:
    return tuple(field.name for field in attrs.fields(cls))
