"""Tests how a file without a restart policy is stored, exported, and compared with what an earlier release stored."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.commands.services.spec import build_updated_spec
from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.states import Role
from swarm.plan.requests.service_specs import drop_unusable_hints
from swarm.plan.stacks.specs import merge_with_stored_spec
from tests.commands.compose.test_syntax_variants import service
from tests.plan.members import RAFT_MEMBER
from tests.plan.world import World


@pytest.mark.parametrize(
    ("text", "may_complete"),
    [
        ("init: true", True),
        ("restart: always", False),
        ("restart: unless-stopped", False),
        ("deploy: {restart_policy: {delay: 1s}}", False),
        ("restart: on-failure", None),
        ("deploy: {mode: replicated-job}", None),
    ],
)
def test_only_a_service_without_a_policy_may_complete(text: str, may_complete: bool | None) -> None:
    assert service(text).may_complete is may_complete


@pytest.mark.parametrize("text", ["init: true", "restart: always"])
def test_unchanged_file_changes_nothing_after_an_upgrade(text: str) -> None:
    stored = evolve(service(text), may_complete=None)
    assert merge_with_stored_spec(stored, service(text)) == stored
    assert bool(merge_with_stored_spec(stored, service(f"{text}, user: new")).may_complete) is (text == "init: true")


def test_adding_or_removing_restart_always_is_a_change() -> None:
    unset, always = service("init: true"), service("init: true, restart: always")
    for stored, desired in ((unset, always), (always, unset)):
        assert describe_spec_changes(stored, merge_with_stored_spec(stored, desired)) == ["restart policy"]


def test_restart_condition_flag_settles_the_policy() -> None:
    assert build_updated_spec(service("init: true"), {"force": True}, ()).may_complete
    assert not build_updated_spec(service("init: true"), {"restart_condition": "any"}, ()).may_complete


@pytest.mark.parametrize("version", [Feature.ONE_SHOT_SERVICES - 1, Feature.ONE_SHOT_SERVICES])
def test_flag_is_not_stored_while_a_manager_is_older(version: int) -> None:
    world = World()
    world.add_node("m", version=version)
    world.commit(Update(evolve(next(iter(world.store.nodes())), role=Role.MANAGER, manager=RAFT_MEMBER)))
    stored = drop_unusable_hints(world.store, service("init: true"))
    assert stored.may_complete is (True if version == Feature.ONE_SHOT_SERVICES else None)
