"""Tests that a task that leaves its slot's database never becomes ready, and that the old version returns."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from swarm.model.specs import UpdateConfig
from swarm.model.states import FailureAction, UpdateState
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.plants.served_databases import (
    BIND,
    CRASHES,
    GOOD,
    MOVES,
    MOVES_OUT,
    VOLUME,
    change_container,
    get_service,
    list_ready_containers,
    make_spec,
    start_database,
)

CHANGES = {
    "subdirectory": {"image": MOVES},
    "own layer": {"image": MOVES_OUT},
    "crash": {"image": CRASHES},
    "no server": {"args": ("sleep", "3600")},
}


def assert_only_original_has_served(world: World, original) -> None:
    assert list_ready_containers(world) == [original.task.runtime]
    assert all(container == original.task.runtime for container in list_ready_containers(world, ever=True))


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize(("mount", "action"), [(VOLUME, FailureAction.PAUSE), (BIND, FailureAction.CONTINUE)])
def test_old_version_returns_whatever_the_failure_action(change, mount, action) -> None:
    async def story(world: World) -> None:
        await start_database(world, evolve(make_spec(mount=mount), update=UpdateConfig(failure_action=action)))
        original = get_service(world).spec
        await change_container(world, **change)
        await trio.sleep(100)
        assert_only_original_has_served(world, original)
        status = get_service(world).update_status
        assert status.state is UpdateState.ROLLBACK_COMPLETED
        (failed,) = (task for task in world.checkers.store.tasks() if task.status.has_left_database)
        assert mount.source in failed.status.error

    assert run_world("1", story).violations == []


def test_rollback_skips_a_revision_that_never_ran() -> None:
    async def story(world: World) -> None:
        await start_database(world, make_spec())
        original = get_service(world).spec
        await change_container(world, args=("sleep", "3600"))
        await trio.sleep(10)
        await change_container(world, args=(), image=MOVES)
        await trio.sleep(100)
        assert_only_original_has_served(world, original)

    assert run_world("1", story).violations == []


@pytest.mark.parametrize("delay_s", [0.05, 0.4, 20])
def test_check_survives_the_loss_of_every_daemon(delay_s) -> None:
    async def story(world: World) -> None:
        await start_database(world, make_spec(mount=BIND), managers=3)
        original = get_service(world).spec
        await change_container(world, **CHANGES["no server" if delay_s > 1 else "subdirectory"])
        await trio.sleep(delay_s)
        for name in list(world.nodes):
            await world.crash(name)
            world.start(name)
        await trio.sleep(150)
        assert_only_original_has_served(world, original)

    assert run_world("1", story).violations == []


@pytest.mark.parametrize("name", ["db", "renamed"])
def test_service_that_is_created_again_inherits_the_database(name) -> None:
    async def story(world: World) -> None:
        await start_database(world, make_spec())
        await world.ask("m1", RemoveService("db"))
        await trio.sleep(20)
        await world.ask("m1", CreateService(make_spec(name, MOVES)))
        await trio.sleep(60)
        assert list_ready_containers(world, ever=True) == []
        await change_container(world, image=GOOD)
        await trio.sleep(60)
        assert [it.image for it in list_ready_containers(world)] == [GOOD]

    assert run_world("1", story).violations == []


def test_harmless_updates_and_a_new_volume_pass() -> None:
    async def story(world: World) -> None:
        await start_database(world, make_spec())
        for change in ({"env": ("A=1",)}, {"mounts": (evolve(VOLUME, source="new"),)}, {"mounts": (VOLUME,)}):
            await change_container(world, **change)
            await trio.sleep(30)
            assert get_service(world).update_status.state is UpdateState.COMPLETED

    assert run_world("1", story).violations == []
