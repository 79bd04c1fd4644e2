"""`swarm.classes.frozen` must behave like `attrs.frozen`."""

import copy
import pickle

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.classes import frozen
from swarm.model.specs import ContainerSpec

OPTIONS = st.sampled_from([{}, {"eq": False}, {"repr": False}, {"hash": False}, {"eq": False, "hash": True}])


def define(decorator, options, base=object, prefix="a"):
    return decorator(type("Sample", (base,), {f"{prefix}{i}": attrs.field(**one) for i, one in enumerate(options)}))


@given(st.lists(OPTIONS, max_size=2), st.lists(OPTIONS, max_size=2), st.booleans(), st.data())
def test_methods_agree_with_attrs(inherited, own, eq, data):
    values = st.tuples(*[st.sampled_from([1, 2, "text"])] * len(inherited + own))
    first, second = data.draw(values), data.draw(values)

    def observe(decorator):
        base = define(decorator, inherited)
        cls = define(decorator(eq=eq), own, base, "b")
        a, b = cls(*first), cls(*second)
        return a == b, a != b, hash(a) == hash(b), repr(a), a == base(*first[: len(inherited)]), a == first

    assert observe(frozen) == observe(attrs.frozen)


def test_handwritten_method_is_kept():
    @frozen
    class Password:
        text: str

        def __repr__(self):
            return "***"

    assert repr(Password("a")) == "***"
    assert len({Password("a"), Password("a"), Password("b")}) == 2


@pytest.mark.parametrize("option", ["eq", "repr"])
def test_field_function_is_refused_instead_of_ignored(option):
    with pytest.raises(TypeError, match=r"use attrs\.frozen"):
        define(frozen, [{option: str.lower}])


def test_instance_is_immutable_and_can_be_copied():
    spec = ContainerSpec(image="nginx", labels={"a": "b"})
    assert len({spec, pickle.loads(pickle.dumps(spec)), copy.deepcopy(spec), attrs.evolve(spec)}) == 1
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        spec.image = "other"


def test_fields_can_be_read_by_position_and_by_name():
    @frozen
    class Position:
        term: int
        index: int

    fields = attrs.fields(Position)
    assert [field.name for field in fields] == ["term", "index"]
    assert (fields.term, fields.index) == fields
    assert not hasattr(fields, "other")
    assert type(fields) is type(attrs.fields(ContainerSpec)), "a type for each class takes megabytes"


def test_exception_is_compared_by_identity():
    error = define(frozen, [{}], Exception)
    assert error(1) != error(1)
