"""Tests finding the nodes that have a path, and placing tasks with bind mounts on them."""

from __future__ import annotations

import trio

from swarm.model.reports.host_checks import PathLocation, PathLocations
from swarm.model.users import UserRole
from swarm.testing.sim.containers import simulated_containers
from swarm.testing.world import World
from swarm.wire.messages.host_checks import CheckPaths, LocatePaths
from tests.sim.scenario_helpers import assert_no_violations
from tests.sim.test_reply_canaries import ask_as_admin, log_in


def remove_path(world: World, path: str, *names: str) -> None:
    for name in names:
        world.nodes[name].machine.tasks.missing_paths.add(path)


def test_path_is_unknown_on_a_node_that_does_not_answer() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 2)
        await trio.sleep(10)
        remove_path(world, "/srv/a", "m1", "m2", "w2")
        remove_path(world, "/srv/b", "m1", "m2", "w1", "w2")
        request = LocatePaths(("/srv/a", "/srv/b"))
        expected = (PathLocation("/srv/a", ("w1",)), PathLocation("/srv/b"))
        assert await ask_as_admin(world, request) == PathLocations(True, expected)

        await world.crash("w2")
        for delay_s in (0, 60):  # before and after the leader notices
            await trio.sleep(delay_s)
            expected = (PathLocation("/srv/a", ("w1",), ("w2",)), PathLocation("/srv/b", (), ("w2",)))
            assert await ask_as_admin(world, request) == PathLocations(True, expected)

    assert_no_violations("unknown", story)


def test_no_node_is_asked_for_a_user_who_may_not_bind() -> None:
    async def story(world: World) -> None:
        world.executors = simulated_containers
        await world.boot(2, 0)
        await trio.sleep(10)
        sent: list[object] = []
        world.checkers.on_message.append(sent.append)
        for role in (UserRole.VIEWER, UserRole.DEPLOYER, UserRole.ADMIN):
            async with log_in(world, role) as link:
                reply = await link.ref("stacks").ask(LocatePaths(("/etc",)), timeout_s=30)
            is_admin = role is UserRole.ADMIN
            assert reply == PathLocations(is_admin, (PathLocation("/etc", ("m1", "m2")),) if is_admin else ())
            assert (CheckPaths(("/etc",)) in sent) == is_admin

    assert_no_violations("deployer", story)
