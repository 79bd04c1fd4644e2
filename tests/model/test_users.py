"""Tests for validating user names, and for which objects a deployer owns."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.users import User, UserRole, find_user_name_problem, owns_name

ANNA = User("anna", UserRole.DEPLOYER, ("shop", "Blog"))


@pytest.mark.parametrize("name", ["", "Anna", "anna b", "../x", "-a", "a" * 64, "ä", "a\n", "1" * 25])
def test_invalid_user_name_is_rejected(name: str) -> None:
    assert find_user_name_problem(name)


@pytest.mark.parametrize("name", ["anna", "a.b-c_d", "7", "a" * 63])
def test_valid_user_name_is_accepted(name: str) -> None:
    assert not find_user_name_problem(name)


@pytest.mark.parametrize("name", ["shop", "shop_web", "SHOP_web", "blog_db", "blog"])
def test_deployer_owns_the_objects_of_its_stacks(name: str) -> None:
    assert owns_name(ANNA, name)


@pytest.mark.parametrize("name", ["", "shopping", "shop-web", "web", "web_shop", "_shop", "shop.web"])
def test_only_an_admin_owns_objects_outside_the_stacks(name: str) -> None:
    assert not owns_name(ANNA, name)
    assert owns_name(evolve(ANNA, access=UserRole.ADMIN), name)


@given(st.text(max_size=8), st.text(max_size=8))
def test_ownership_requires_the_stack_name_or_its_prefix(stack: str, name: str) -> None:
    person = User("p", UserRole.DEPLOYER, (stack,))
    assert owns_name(person, f"{stack}_{name}") and owns_name(person, stack)
    assert owns_name(person, name) == (
        name.casefold() == stack.casefold() or name.casefold().startswith(f"{stack.casefold()}_")
    )
