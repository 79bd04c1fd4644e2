"""Tests how plans and histories describe changes to a service's variables."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import ContainerSpec, ProcessSpec, ServiceSpec, TaskSpec


def describe(before: list[str], after: list[str], *, is_process: bool = False) -> str:
    runtimes = [
        ProcessSpec(("serve",), env=tuple(env)) if is_process else ContainerSpec("web", env=tuple(env))
        for env in (before, after)
    ]
    return ", ".join(describe_spec_changes(*(ServiceSpec("web", TaskSpec(it)) for it in runtimes)))


@pytest.mark.parametrize("is_process", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "text"),
    [
        ("A=1 B=1 C=1", "B=1 C=2 D=1", "env C changed, env A removed, env D added"),
        ("A=1 B=", "A B", "env A, B changed"),
        ("A=1 B=1", "B=1 A=2 A=1", ""),
        ("", "G=1 F=1 E=1 D=1 C=1 B=1 A=1", "env A, B, C, D, E and 2 more added"),
    ],
)
def test_variables_are_named(before: str, after: str, text: str, is_process: bool) -> None:
    assert describe(before.split(), after.split(), is_process=is_process) == text


_ENVIRONMENTS = st.lists(st.builds("{}=%{}".format, st.text("AB", min_size=1, max_size=300), st.text("%=", max_size=3)))


@given(_ENVIRONMENTS, _ENVIRONMENTS)
def test_description_is_short_and_shows_no_value(before: list[str], after: list[str]) -> None:
    text = describe(before, after)
    assert "%" not in text and len(text) < 750
    assert bool(text) == (dict(it.split("=", 1) for it in before) != dict(it.split("=", 1) for it in after))
