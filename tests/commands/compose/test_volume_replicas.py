"""Tests for the `x-copies` key of Compose volumes."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.compose.source.text import ComposeError
from swarm.model.objects import Volume
from swarm.model.volumes.replicas import FailoverPolicy, ReplicationPolicy, ReplicationState
from swarm.plan.stacks.inventory import Inventory
from swarm.plan.stacks.steps import plan_steps
from swarm.wire.messages.stacks import build_step_request
from swarm.wire.messages.volumes import SetVolumeReplication, VolumeView
from tests.commands.compose.test_order import stack_of


def db(volume: str) -> str:
    return f"{{services: {{db: {{image: x, volumes: ['data:/d']}}}}, volumes: {{data: {volume}}}}}"


def test_x_copies_sets_the_replication_rule() -> None:
    stack = stack_of(db("{x-copies: {count: 2, every: 1h}}"))
    wanted = SetVolumeReplication("s_data", 2, 3600, may_create=True)
    assert stack.copies == (wanted,)
    assert [
        build_step_request(step, stack.to_declaration(), None)
        for step in plan_steps(stack.to_declaration(), Inventory(), prune=False)
        if step.kind == "volume"
    ] == [wanted]
    stored = Volume("s_data", copies=ReplicationState(ReplicationPolicy(2, 3600)))
    there = Inventory(volumes=(VolumeView(stored),))
    assert not [step for step in plan_steps(stack.to_declaration(), there, prune=False) if step.kind == "volume"]
    shorter = evolve(there, volumes=(VolumeView(evolve(stored, copies=ReplicationState(ReplicationPolicy(2, 60)))),))
    assert [
        step.verb for step in plan_steps(stack.to_declaration(), shorter, prune=False) if step.kind == "volume"
    ] == ["update"]


def test_omitted_replication_settings_are_left_unchanged() -> None:
    assert stack_of(db("{}")).copies == ()
    assert stack_of(db("{x-copies: {}}")).copies == (SetVolumeReplication("s_data", 1, may_create=True),)


@pytest.mark.parametrize(
    ("volume", "words"),
    [
        ("{x-copies: {every: often}}", "is not a duration"),
        ("{x-copies: {number: 1}}", "unknown key"),
        ("{x-copies: {}, x-home: any}", "only for local volumes whose tasks stay"),
        ("{x-copies: {}, driver_opts: {type: nfs, o: addr=nas, device: ':/d'}}", "only for local volumes whose tasks stay"),
    ],
)  # fmt: skip
def test_invalid_x_copies_is_rejected(volume: str, words: str) -> None:
    with pytest.raises(ComposeError, match=words):
        stack_of(db(volume))


def test_automatic_failover_requires_at_most_one() -> None:
    text = db("{x-copies: {on_loss: copy}}")
    with pytest.raises(ComposeError, match="service s_db needs x-at-most-one: true"):
        stack_of(text)
    stack = stack_of(text.replace("image: x", "image: x, x-at-most-one: true"))
    assert stack.copies == (SetVolumeReplication("s_data", 1, on_loss=FailoverPolicy.COPY, may_create=True),)


def test_automatic_failover_is_turned_off_before_services_lose_at_most_one() -> None:
    stack = stack_of(db("{x-copies: {on_loss: wait}}"))
    stored = Volume("s_data", copies=ReplicationState(ReplicationPolicy(1, 300, FailoverPolicy.COPY)))
    present = Inventory((), (), (), (VolumeView(stored),))
    assert [
        step.kind for step in plan_steps(stack.to_declaration(), present, prune=False) if step.kind != "network"
    ] == [
        "volume",
        "service",
    ]


@pytest.mark.parametrize(
    ("key", "changes"),
    [
        ("max_age: 2h", []),
        ("", []),
        ("max_age: 1m", ["1 copy, max age 60 s"]),
        ("max_age: 0", ["1 copy, default max age"]),
    ],
)
def test_the_plan_shows_a_changed_max_age(key: str, changes: list[str]) -> None:
    present = Inventory(
        volumes=(VolumeView(Volume("s_data", copies=ReplicationState(ReplicationPolicy(1, max_age_s=7200)))),)
    )
    todo = plan_steps(stack_of(db(f"{{x-copies: {{{key}}}}}")).to_declaration(), present, prune=False)
    assert [step.text for step in todo if step.kind == "volume"] == changes


def test_an_external_volume_does_not_need_at_most_one() -> None:
    """A job that only dumps the database may name its volume as external."""
    stack = stack_of(
        "{services: {db: {image: x, x-at-most-one: true, volumes: ['data:/d']}, dump: {image: x, volumes: ['same:/d']}},"
        " volumes: {data: {x-copies: {on_loss: copy}}, same: {external: true, name: s_data}}}"
    )
    assert [spec.at_most_one for spec in stack.services] == [True, False]
