"""Tests operator requests for the managers' autolock."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Update
from swarm.model.features import Feature
from swarm.model.specs import FIRST_PROTOCOL_VERSION, NodeDescription
from swarm.model.states import Role
from swarm.plan.requests import lookup, settings
from swarm.plan.requests.lookup import find_node
from swarm.plan.requests.settings import update_settings
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.world import World

ENTROPY = SeededEntropy("locks")


def lock(world: World, *, on: bool) -> None:
    """Do the equivalent of `swarm cluster update --autolock` or `--no-autolock`."""
    cluster = lookup.require_cluster(world.store)
    settings = evolve(cluster.settings, autolock=on)
    world.apply(update_settings(world.store, cluster.version, settings, ENTROPY))


def test_autolock_requires_all_managers_to_support_it() -> None:
    """An older manager would keep the cluster state unencrypted on its disk and drop the other managers' key."""
    world = World()
    world.node("worker", description=NodeDescription("w1", version=FIRST_PROTOCOL_VERSION))
    old = NodeDescription("m1", version=Feature.LOCKED_MANAGERS - 1)
    id = world.node("old", role=Role.MANAGER, manager=RAFT_MEMBER, description=old)
    with pytest.raises(SwarmError, match=r"cannot be locked yet.* on m1$") as refused:
        lock(world, on=True)
    assert refused.value.code is ErrorCode.PRECONDITION and "upgrade" in refused.value.details["hint"]
    lock(world, on=False)
    world.apply((Update(evolve(find_node(world.store, id), description=evolve(old, version=Feature.LOCKED_MANAGERS))),))
    lock(world, on=True)
    assert settings.build_unlock_key_view(lookup.require_cluster(world.store)).key


def test_each_lock_change_gets_a_new_key_and_generation() -> None:
    world, found = World(), []
    for on in (True, True, False, True):
        lock(world, on=on)
        found.append(lookup.require_cluster(world.store).lock)
    world.apply(settings.rotate_unlock_key(lookup.require_cluster(world.store), ENTROPY))
    found.append(lookup.require_cluster(world.store).lock)
    assert [one.generation for one in found] == [1, 1, 2, 3, 4]
    assert len({one.key for one in found}) == 4 and not found[2].key
    lock(world, on=False)
    with pytest.raises(SwarmError, match="managers are not locked"):
        settings.rotate_unlock_key(lookup.require_cluster(world.store), ENTROPY)
