"""Tests for the `x-members` Compose key and its flags."""

from __future__ import annotations

import pytest

from swarm.commands.compose.scaling import export_members
from swarm.commands.compose.source.text import ComposeError
from swarm.commands.services.members import apply_member_flags
from swarm.model.specs import Members
from tests.commands.compose.test_order import spec_of, stack_of


def write(keys: str, volume: str = "{name: 'data-{{.Task.Slot}}'}") -> str:
    return f"{{services: {{db: {{image: x, volumes: ['data:/data'], {keys}}}}}, volumes: {{data: {volume}}}}}"


@pytest.mark.parametrize(
    ("value", "members"),
    [
        ("true", Members()),
        ("{}", Members()),
        ("false", None),
        ("{ready: [check, now], verify: exec serve}", Members(("check", "now"), ("/bin/sh", "-c", "exec serve"))),
    ],
)
def test_key_is_parsed(value, members) -> None:
    spec = spec_of(stack_of(write(f"scale: 3, x-members: {value}")), "db")
    assert spec.members == members
    assert bool(export_members(spec)) is (members is not None)


def test_service_without_replicas_is_accepted() -> None:
    assert spec_of(stack_of(write("scale: 0, x-members: true")), "db").members == Members()


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        (write("x-members: true"), "set the replicas to 3 instead of 1"),
        (write("scale: 2, x-members: true"), "set the replicas to 3 instead of 2"),
        (write("scale: 3, x-members: true", "{name: data}"), "a name such as 'data-{{.Task.Slot}}'"),
        (write("scale: 3, x-members: true", "{name: 'data-{{.Node.ID}}'}"), "a name such as 'data-{{.Task.Slot}}'"),
        (write("scale: 3, x-members: true", "{name: data}").replace("/data'", "/data:ro'"), "a volume for each member"),
        (write("deploy: {mode: global}, x-members: true"), "requires a replicated service"),
        (write("x-autoscale: {replicas: 3..5, metrics: [cpu=70%]}, x-members: true"), "remove x-autoscale"),
        (write("scale: 3, restart: on-failure, x-members: true"), "always restart"),
        (write("deploy: {replicas: 3, update_config: {order: start-first}}, x-members: true"), "use stop-first"),
        (write("scale: 3, x-members: {ready: [CMD, check]}"), "remove CMD"),
        (write("scale: 3, x-members: {ready: ['']}"), "name a program"),
        (write("scale: 3, x-members: {redy: check}"), "did you mean ready?"),
    ],
)
def test_bad_input_is_refused_with_the_remedy(text, remedy) -> None:
    with pytest.raises(ComposeError) as caught:
        stack_of(text)
    assert any(remedy in problem for problem in caught.value.problems), caught.value.problems


def test_flags_change_only_what_they_name() -> None:
    both = Members(("/bin/sh", "-c", "a"), ("/bin/sh", "-c", "b"))
    assert apply_member_flags({}, None) is None
    assert apply_member_flags({"members": True}, None) == Members()
    assert apply_member_flags({"member_ready": "a", "member_verify": "b"}, None) == both
    assert apply_member_flags({"members": True}, both) == apply_member_flags({}, both) == both
    assert apply_member_flags({"member_ready": ""}, both) == Members(verify=both.verify)
    assert apply_member_flags({"members": False}, both) is None
    with pytest.raises(ValueError, match="cannot be used with"):
        apply_member_flags({"members": False, "member_ready": "a"}, both)
