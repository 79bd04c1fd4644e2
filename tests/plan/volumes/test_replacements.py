"""Tests that the volumes of a group return together to the data that they had together."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import authorize_message
from swarm.model.errors import SwarmError
from swarm.model.states import Availability, NodeState
from swarm.plan.losses.nodes import list_node_losses
from swarm.plan.requests.volume_directories import preview_promotion, promote_directory
from swarm.plan.volumes.directories import format_directory_id
from swarm.plan.volumes.replacements import find_data_before_restore
from swarm.wire.messages.volumes import PromoteDirectory
from tests.plan.backups.test_restores import DEPLOYER, RestoreWorld, mounting

GROUP = "data", "logs"


def build_request(world, token, name="data"):
    (id,) = [
        format_directory_id(world.store, it)
        for it in world.volume(name).directories
        if it.token == token and not it.marker.snapshot
    ]
    return PromoteDirectory(name, id, companions=preview_promotion(world.store, world.volume(name), id).promoted)


def promote(world, request):
    world.apply(promote_directory(world.store, world.volume(), request, world.ids))
    world.pass_time(60)


def fail_over(world):
    world.replicate()
    world.fence("w1")
    world.pass_time(60)
    world.silent.clear()
    world.set_node("w1", state=NodeState.READY)
    world.pass_time(60)


def move(world):
    world.set_node("w1", availability=Availability.DRAIN)
    world.pass_time(60)
    world.set_node("w1", availability=Availability.ACTIVE)


@pytest.mark.parametrize("replace", [RestoreWorld.restore_now, fail_over, move])
def test_group_returns_together(replace):
    world = RestoreWorld(*GROUP)
    old = [world.generation(name).token for name in GROUP]
    replace(world)
    new = [world.generation(name).token for name in GROUP]
    assert (find_data_before_restore(world.volume()) is None) == (replace is not RestoreWorld.restore_now)
    # The world gives all replaced data of a node one name, so it can return twice only from node to node.
    for tokens in (old, new) if replace is fail_over else (old,):
        before = world.generation("logs")
        promote(world, build_request(world, tokens[0]))
        assert [world.generation(name).ancestors[0] for name in GROUP] == tokens and world.generation("logs") != before
        assert world.running("db") and find_data_before_restore(world.volume()) is None


def test_volume_that_was_restored_alone_returns_alone():
    world = RestoreWorld(*GROUP)
    world.restore_now()
    world.add_backup("bbbbbbbb", world.now, "data")
    world.restore_now(snapshot="bbbbbbbb")
    request = build_request(world, find_data_before_restore(world.volume()).token)
    assert request.companions == {}
    assert preview_promotion(world.store, world.volume(), request.directory).unchanged == ("logs",)


def test_node_removal_lists_the_data_that_a_restore_replaced():
    world = RestoreWorld("data")
    assert list_node_losses(world.store, "w1") == ()
    world.restore_now()
    (loss,) = list_node_losses(world.store, "w1")
    assert loss.needs_confirmation and "swarm volume restore data --undo" in loss.text
    assert list_node_losses(world.store, "w2") == ()


def test_only_the_volumes_that_the_user_saw_are_changed():
    world = RestoreWorld(*GROUP)
    world.restore_now()
    request, logs = build_request(world, find_data_before_restore(world.volume()).token), world.generation("logs")
    with pytest.raises(SwarmError, match="has changed"):
        promote(world, evolve(request, companions={}))
    promote(world, evolve(request, companions=None))
    assert world.generation("logs") == logs


def test_deployer_may_undo_a_restore_but_promote_nothing_else():
    world = RestoreWorld()
    world.create(mounting("shop_a", name="shop_db"))
    world.pass_time(10)
    world.add_backup("22222222", world.now, "shop_a")
    requests = []
    for name in ("shop_a", "data"):
        world.restore_now(name)
        requests.append(build_request(world, find_data_before_restore(world.volume(name)).token, name))
    own, foreign = requests
    authorize_message(world.store, DEPLOYER, own)
    for request in (foreign, evolve(own, is_empty=True), evolve(own, directory=world.homes("shop_a")[0])):
        with pytest.raises(SwarmError) as refusal:
            authorize_message(world.store, DEPLOYER, request)
        assert refusal.value.code.name == "DENIED"
