"""Tests that a rehearsal shares no identity with the original cluster, and cannot be connected to the outside."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.alerts import Webhook
from swarm.model.changes import Create, Update
from swarm.model.cluster import JoinTokens, RootRotation
from swarm.model.errors import ErrorCode, SwarmError
from swarm.plan.rehearsals import check_rehearsal_changes, mark_as_rehearsal, separate_volumes
from swarm.plan.volumes.lineage import get_lineage, resolve_lineage
from tests.plan.backups.world import TARGET, BackupWorld

TOKENS, SIGNERS = JoinTokens("worker", "manager"), ("https://ca.example.com",)
ROTATION = RootRotation(b"next", b"", b"cross", JoinTokens("a", "b"), 1.0, 60.0, SIGNERS)


def test_rehearsal_signs_with_its_own_root_even_if_the_original_was_rotating_to_an_external_ca():
    original = evolve(BackupWorld().store.cluster, signers=SIGNERS, rotation=ROTATION)
    cluster = mark_as_rehearsal(original, b"root", b"key", TOKENS)
    assert (cluster.signing_root, cluster.root_key, cluster.tokens) == (b"root", b"key", TOKENS)
    assert cluster.is_rehearsal and not cluster.active_signers


def test_volume_gets_a_new_identity_but_keeps_its_backups():
    world = BackupWorld()
    world.start_on("w1")
    world.add_target()
    world.set_policy("unused")
    before = world.volume("data")
    (after,) = [change.object for change in separate_volumes(world.store, world.ids)]
    assert after.homes[0].generation.volume_id != before.homes[0].generation.volume_id
    assert get_lineage(after) == resolve_lineage(after, "") == get_lineage(before)


def test_only_a_rehearsal_refuses_connections_to_the_outside():
    world = BackupWorld()
    world.add_target(is_read_only=True)
    cluster, target = world.store.cluster, world.store.backups.get_target(TARGET)
    harmless = (Update(target), Update(cluster))
    connections = (
        Update(evolve(target, is_read_only=False)),
        Create(Webhook("chat", "https://chat.example.com")),
        Update(evolve(cluster, signers=SIGNERS)),
        Update(evolve(cluster, rotation=ROTATION)),
    )
    check_rehearsal_changes(world.store, connections)
    world.commit(Update(evolve(cluster, is_rehearsal=True)))
    check_rehearsal_changes(world.store, harmless)
    for change in connections:
        with pytest.raises(SwarmError) as refusal:
            check_rehearsal_changes(world.store, (*harmless, change))
        assert refusal.value.code is ErrorCode.PRECONDITION
