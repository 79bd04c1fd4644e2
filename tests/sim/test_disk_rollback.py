"""Managers of whose disks a part was set back: what was acknowledged is there, or the node waits and has lost nothing more."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import PurePath

import pytest
import trio

from swarm.model.states import Role
from swarm.runtime.errors import SwarmError
from swarm.testing.world import World
from swarm.wire.messages.control import GetService
from swarm.wire.messages.node import GetNodeStatus
from tests.sim.plants.log_loss import all_start, set_back
from tests.sim.scenario_helpers import begun, change, change_node, holds, holds_for_clients, spec_of

PATIENCE_S = 20.0


async def has_all(world: World, name: str) -> bool:
    """Whether the node answers with the newest spec. An older one is a loss."""
    try:
        found = (await world.ask(name, GetService("web"), timeout_s=5)).service.spec
    except SwarmError:
        return False
    assert found == spec_of(2, "newest")
    return True


async def says(world: World, name: str) -> str:
    """What the node tells its operator."""
    try:
        status = await world.ask(name, GetNodeStatus(), to="node")
    except SwarmError:
        return world.nodes[name].waiting
    return " ".join((status.state, *status.notes))


async def put_back(world: World, name: str, files: Mapping[str, bytes]) -> None:
    await world.crash(name)
    world.nodes[name].machine.files = dict(files)
    world.start(name)
    await trio.sleep(PATIENCE_S)


def test_no_older_file_makes_a_lone_manager_forget() -> None:
    """It was promoted, and the first manager has left: its log is the only one."""

    async def story(world: World) -> None:
        await begun(world, 1, 1, 1)
        files, earlier = world.nodes["w1"].machine.files, []
        earlier.append(dict(files))
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await world.converge(60, stays_s=1)
        earlier.append(dict(files))
        await change_node(world, "m1", desired_role=Role.WORKER)
        await world.converge(60, stays_s=1)
        earlier.append(dict(files))
        await change(world, spec_of(2, "newest"))
        await world.converge(60, stays_s=1)
        await world.crash("w1")
        now = dict(world.nodes["w1"].machine.files)
        for number, old in enumerate(earlier):
            for file in sorted({*now, *old}):
                if now.get(file) == old.get(file):
                    continue
                without = {name: data for name, data in now.items() if name != file}
                await put_back(world, "w1", without | ({file: old[file]} if file in old else {}))
                if not await has_all(world, "w1"):
                    said = await says(world, "w1")
                    assert PurePath(file).name in said, f"{file} as it was at {number}: {said}"
                    await put_back(world, "w1", now)
                    assert await has_all(world, "w1"), f"{file} as it was at {number} has cost more than itself"

    holds("older files", story)


async def are_three(world: World) -> None:
    """Three managers take part, and have the newest spec."""
    await world.converge(120)
    for name in ("m1", "m2", "m3"):
        assert await has_all(world, name)


@pytest.mark.parametrize("seed", range(4))
def test_the_disk_of_any_manager_may_return_to_an_older_state_while_the_others_go_on(seed: int) -> None:
    """With the mark of its end, votes and identity. The leader knows what the manager had."""

    async def story(world: World) -> None:
        await begun(world, 3, 1, 1)
        draw = world.entropy.integer
        for number in range(4):
            node = world.nodes[f"m{draw(1, 3)}"]
            image = node.machine.image()
            await change(world, spec_of(1, str(number)))
            await trio.sleep(world.entropy.uniform(0.0, 5.0))
            await change(world, spec_of(2, "newest"))
            await world.crash(node.name, power=bool(draw(0, 1)))
            node.machine.set_back(image)
            await trio.sleep(world.entropy.uniform(0.0, 3.0))
            world.start(node.name)
            await are_three(world)

    holds_for_clients(f"set back {seed}", story)


def test_a_manager_believes_its_leader_that_it_had_more() -> None:
    """It made a majority with the one that had missed those writes, and they were gone although two disks had them."""
    holds("leader knows", set_back)


@pytest.mark.parametrize("seed", range(6))
def test_when_all_managers_start_the_one_with_the_newest_log_leads(seed: int) -> None:
    """In two of five starts, the two others elected one of themselves."""
    holds(f"all start {seed}", all_start)
