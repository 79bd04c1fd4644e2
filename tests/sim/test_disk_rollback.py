"""Tests managers whose disks are partly reverted to an older state: acknowledged writes survive, or the node waits
without losing anything more.
"""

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
from tests.sim.plants.log_loss import restart_all_with_stale_disk, roll_back_manager_disk
from tests.sim.scenario_helpers import (
    assert_linearizable,
    assert_no_violations,
    boot_with_web_service,
    change_node,
    make_web_spec,
    update_web_service,
)

PATIENCE_S = 20.0


async def has_newest_spec(world: World, name: str) -> bool:
    """Return True if the node replies with the newest spec, or False if it returns an error. An older spec is data loss
    and fails the test.
    """
    try:
        found = (await world.ask(name, GetService("web"), timeout_s=5)).service.spec
    except SwarmError:
        return False
    assert found == make_web_spec(2, "newest")
    return True


async def get_status_text(world: World, name: str) -> str:
    """Return the status text that the node shows to its operator."""
    try:
        status = await world.ask(name, GetNodeStatus(), to="node")
    except SwarmError:
        return world.nodes[name].waiting
    return " ".join((status.state, *status.notes))


async def restart_with_files(world: World, name: str, files: Mapping[str, bytes]) -> None:
    await world.crash(name)
    world.nodes[name].machine.files = dict(files)
    world.start(name)
    await trio.sleep(PATIENCE_S)


def test_reverting_any_one_file_loses_no_data_on_a_single_manager() -> None:
    """The node was promoted and the original manager was demoted, so its log is the only one."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 1)
        files, earlier = world.nodes["w1"].machine.files, []
        earlier.append(dict(files))
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await world.converge(60, stays_s=1)
        earlier.append(dict(files))
        await change_node(world, "m1", desired_role=Role.WORKER)
        await world.converge(60, stays_s=1)
        earlier.append(dict(files))
        await update_web_service(world, make_web_spec(2, "newest"))
        await world.converge(60, stays_s=1)
        await world.crash("w1")
        now = dict(world.nodes["w1"].machine.files)
        for number, old in enumerate(earlier):
            for file in sorted({*now, *old}):
                if now.get(file) == old.get(file):
                    continue
                without = {name: data for name, data in now.items() if name != file}
                await restart_with_files(world, "w1", without | ({file: old[file]} if file in old else {}))
                if not await has_newest_spec(world, "w1"):
                    said = await get_status_text(world, "w1")
                    assert PurePath(file).name in said, f"{file} as it was at {number}: {said}"
                    await restart_with_files(world, "w1", now)
                    assert await has_newest_spec(world, "w1"), f"{file} as it was at {number} has cost more than itself"

    assert_no_violations("older files", story)


async def assert_all_managers_current(world: World) -> None:
    """Wait for convergence, and assert that all three managers have the newest spec."""
    await world.converge(120)
    for name in ("m1", "m2", "m3"):
        assert await has_newest_spec(world, name)


@pytest.mark.parametrize("seed", range(4))
def test_manager_disk_can_be_reverted_while_the_others_keep_running(seed: int) -> None:
    """The disk image includes the log's high-water mark, the votes and the identity. Only the leader knows what the
    manager had.
    """

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 1)
        draw = world.entropy.integer
        for number in range(4):
            node = world.nodes[f"m{draw(1, 3)}"]
            image = node.machine.snapshot_disk()
            await update_web_service(world, make_web_spec(1, str(number)))
            await trio.sleep(world.entropy.uniform(0.0, 5.0))
            await update_web_service(world, make_web_spec(2, "newest"))
            await world.crash(node.name, power=bool(draw(0, 1)))
            node.machine.restore_disk(image)
            await trio.sleep(world.entropy.uniform(0.0, 3.0))
            world.start(node.name)
            await assert_all_managers_current(world)

    assert_linearizable(f"set back {seed}", story)


def test_manager_trusts_leader_that_it_has_lost_entries() -> None:
    """Regression test: the manager formed a majority with the one that had missed those writes, and they were lost
    although two disks had stored them.
    """
    assert_no_violations("leader knows", roll_back_manager_disk)


@pytest.mark.parametrize("seed", range(6))
def test_manager_with_newest_log_leads_after_full_restart(seed: int) -> None:
    """Regression test: in two of five starts, the other two managers elected one of themselves."""
    assert_no_violations(f"all start {seed}", restart_all_with_stale_disk)
