"""Tests what requests for the cluster's settings and join tokens change."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.objects import JoinTokens
from swarm.model.specs import (
    ClusterSettings,
    RaftSettings,
)
from swarm.model.states import Role
from swarm.plan.requests import lookup
from swarm.plan.requests.settings import rotate_join_token, update_settings
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import World

ENTROPY = SeededEntropy("decisions")


@pytest.fixture
def world() -> World:
    return World()


def test_only_one_token_is_rotated(world: World) -> None:
    world.apply(rotate_join_token(world.store, Role.WORKER, "fresh"))
    assert lookup.require_cluster(world.store).tokens == JoinTokens("fresh", "tm")


def test_settings_update_changes_nothing_else_in_the_cluster(world: World) -> None:
    before = lookup.require_cluster(world.store)
    settings = ClusterSettings(task_history_limit=-1, replace_after_s=2.0, raft=RaftSettings(100, 0))
    world.apply(update_settings(world.store, before.version, settings, ENTROPY))
    after = lookup.require_cluster(world.store)
    assert after == evolve(before, settings=settings, version=after.version)


def test_settings_update_with_a_stale_version_is_out_of_date(world: World) -> None:
    before = lookup.require_cluster(world.store)
    world.apply(update_settings(world.store, before.version, ClusterSettings(task_history_limit=1), ENTROPY))
    with pytest.raises(SwarmError) as refused:
        update_settings(world.store, before.version, ClusterSettings(), ENTROPY)
    assert refused.value.code is ErrorCode.OUT_OF_DATE


@pytest.mark.parametrize(
    ("settings", "word"),
    [
        (ClusterSettings(task_history_limit=-2), "task history limit is -2"),
        (ClusterSettings(revision_history_limit=0), "revision history limit is 0"),
        (ClusterSettings(heartbeat_period_s=0.0), "heartbeat period is 0 s"),
        (ClusterSettings(heartbeat_period_s=float("nan")), "heartbeat period"),
        (ClusterSettings(replace_after_s=-1.0), "replace-after delay is -1 s"),
        (ClusterSettings(certificate_expiry_s=60.0), "certificate expiry is 60 s"),
        (ClusterSettings(raft=RaftSettings(snapshot_interval=-1)), "snapshot interval is -1"),
        (ClusterSettings(raft=RaftSettings(kept_entries=-1)), "kept entries is -1"),
    ],
)
def test_invalid_settings_are_rejected(world: World, settings: ClusterSettings, word: str) -> None:
    with pytest.raises(SwarmError) as refused:
        update_settings(world.store, lookup.require_cluster(world.store).version, settings, ENTROPY)
    assert refused.value.code is ErrorCode.INVALID
    assert word in refused.value.text
