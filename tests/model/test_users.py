"""Valid names of users, and the objects that a deployer owns."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.users import Access, Person, name_problem, owns

ANNA = Person("anna", Access.DEPLOYER, ("shop", "Blog"))


@pytest.mark.parametrize("name", ["", "Anna", "anna b", "../x", "-a", "a" * 64, "ä", "a\n", "1" * 25])
def test_names_that_nobody_can_have(name: str) -> None:
    assert name_problem(name)


@pytest.mark.parametrize("name", ["anna", "a.b-c_d", "7", "a" * 63])
def test_names(name: str) -> None:
    assert not name_problem(name)


@pytest.mark.parametrize("name", ["shop", "shop_web", "SHOP_web", "blog_db", "blog"])
def test_what_belongs_to_a_deployer(name: str) -> None:
    assert owns(ANNA, name)


@pytest.mark.parametrize("name", ["", "shopping", "shop-web", "web", "web_shop", "_shop", "shop.web"])
def test_what_does_not(name: str) -> None:
    assert not owns(ANNA, name)
    assert owns(evolve(ANNA, access=Access.ADMIN), name)


@given(st.text(max_size=8), st.text(max_size=8))
def test_a_stack_never_owns_what_belongs_to_another(stack: str, name: str) -> None:
    person = Person("p", Access.DEPLOYER, (stack,))
    assert owns(person, f"{stack}_{name}") and owns(person, stack)
    assert owns(person, name) == (
        name.casefold() == stack.casefold() or name.casefold().startswith(f"{stack.casefold()}_")
    )
