"""Tests what a rollback returns to during and after a restart."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given, settings
from hypothesis import strategies as st

from swarm.commands.services import restart as command
from swarm.model.ids import NodeId
from swarm.model.specs import UpdateConfig
from swarm.model.states import FailureAction, UpdateState
from swarm.plan.requests.services import rollback_service, update_service
from swarm.plan.services.restart_revisions import mark_restart
from tests.plan.stacks.world import StackWorld, declare, service


def make_world(**fields: object) -> StackWorld:
    """Return a world in which `web` was updated from version 1 to version 2."""
    world = StackWorld()
    for version in (1, 2):
        world.ship(declare(service("web", f"web:{version}", replicas=2, **fields)))
    return world


def restart(world: StackWorld, **changes: object) -> None:
    web = world.service("shop_web")
    spec = evolve(web.spec, task=evolve(web.spec.task, force_update=web.spec.task.force_update + 1), **changes)
    update = update_service(world.store, web.id, web.version, spec, NodeId("a"), world.now)
    world.commit(*mark_restart(world.store, web, update, "restarted"))


def roll_back(world: StackWorld) -> list[str]:
    world.commit(*rollback_service(world.store, "shop_web", None, NodeId("a"), world.now)[1])
    world.pass_time(120)
    return world.images("web")


@settings(max_examples=15, deadline=None)
@given(st.lists(st.sampled_from([0, 1, 60]), min_size=1, max_size=12))
def test_rollback_skips_any_number_of_restarts_even_if_they_overtake_each_other(pauses_s: list[int]) -> None:
    world = make_world()
    for pause_s in pauses_s:
        restart(world)
        world.pass_time(pause_s)
    world.pass_time(120)
    assert world.images("web") == ["web:2"] * 2 and roll_back(world) == ["web:1"] * 2


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_failed_restart_does_not_bring_the_older_version_back(action: FailureAction) -> None:
    world = make_world(update=UpdateConfig(failure_action=action))
    world.broken.add("web:2")
    restart(world)
    world.pass_time(30)
    world.broken.clear()
    world.pass_time(120)
    assert (roll_back(world) if action is FailureAction.PAUSE else world.images("web")) == ["web:2"] * 2


def test_update_that_changes_a_setting_cannot_pose_as_a_restart() -> None:
    world = make_world()
    restart(world, labels={**world.service("shop_web").spec.labels, "a": "b"})
    world.pass_time(120)
    assert roll_back(world) == ["web:2"] * 2 and "a" not in world.service("shop_web").spec.labels


class _Leader:
    def __init__(self, world: StackWorld) -> None:
        self._world = world

    def ask(self, request: object) -> object:
        return self._world.store.revisions_of(self._world.service("shop_web").id)


@pytest.mark.parametrize("is_restart", [False, True])
def test_command_retries_a_failed_restart_but_does_not_spread_a_failed_update(is_restart: bool) -> None:
    world = make_world()
    world.broken |= {"web:2" if is_restart else "web:3"}
    restart(world) if is_restart else world.edit("web", image="web:3")
    world.pass_time(30)
    web = world.service("shop_web")
    assert web.update_status is not None and web.update_status.state is UpdateState.PAUSED
    try:
        command._check_service(_Leader(world), web)
    except SystemExit:
        assert not is_restart
    else:
        assert is_restart
