"""Tests that fast construction yields ordinary frozen objects, and falls back for classes that need their own initializer."""

from __future__ import annotations

import attrs
import pytest

from swarm.model.codec.construct import make_constructor, make_copier
from swarm.model.objects import Task, TaskStatus


def get_field_values(it: object) -> tuple[object, ...]:
    return tuple(getattr(it, field.name) for field in attrs.fields(type(it)))


def test_constructed_object_is_an_ordinary_frozen_object() -> None:
    task = Task("t1", "s1", 3, 2, "n1")
    made = make_constructor(Task)(*get_field_values(task))
    assert type(made) is Task and made == task and hash(made.status) == hash(task.status)
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        made.slot = 9


def test_a_copy_differs_in_the_named_fields_only() -> None:
    task = Task("t1", "s1", 3, 2, "n1", restarts=4)
    assert make_copier(Task, "slot", "version")(task, 7, 8) == attrs.evolve(task, slot=7, version=8)
    with pytest.raises(TypeError, match="no field slott"):
        make_copier(Task, "slott")


def test_class_with_a_converter_or_validator_keeps_its_own_initializer() -> None:
    @attrs.frozen(weakref_slot=False)
    class Careful:
        number: int = attrs.field(converter=int)

    @attrs.frozen(weakref_slot=False)
    class Checked:
        number: int = attrs.field(validator=attrs.validators.gt(0))

    assert make_constructor(Careful)("5").number == 5
    with pytest.raises(ValueError, match="must be > 0"):
        make_constructor(Checked)(0)


def test_class_with_a_weakref_slot_is_supported() -> None:
    @attrs.frozen
    class Ordinary:
        a: int
        b: int = 2

    assert make_constructor(Ordinary)(1, 3) == Ordinary(1, 3)
    assert make_copier(Ordinary, "b")(Ordinary(1), 5) == Ordinary(1, 5)
    assert make_constructor(TaskStatus)(*get_field_values(TaskStatus())) == TaskStatus()
