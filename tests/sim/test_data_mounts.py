"""Tests that the store follows the nodes' records of data directories."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.store.messages import ProposeChanges
from swarm.actors.volumes import node_inventory
from swarm.model.changes import Create
from swarm.model.ids import NodeId, Slot
from swarm.model.states import Availability
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.volumes.ledger import DataLedger, LedgerEntry
from swarm.runtime.errors import SwarmError
from swarm.testing.sim import inventory
from swarm.testing.sim.images import make_sharing_executors
from swarm.testing.world import World, run_world
from swarm.wire.messages.control import RemoveNode, RemoveService
from swarm.wire.messages.data_mounts import ListAnonymousVolumes, PruneAnonymousVolume
from tests.sim.scenario_helpers import change_node
from tests.sim.test_volumes import find_writer, start_database


def test_records_follow_a_move_outlive_the_service_and_end_with_their_directory_or_node() -> None:
    async def story(world: World) -> None:
        volumes = await start_database(world)
        store = world.checkers.store
        await trio.sleep(15)
        (first,) = store.data_mounts.list_for_source("data")
        assert (first.service_name, first.target, first.content, first.is_in_use) == ("db", "/data", "files", True)

        await world.crash("m1")
        world.start("m1")
        await trio.sleep(60)
        assert store.data_mounts.list_for_service("DB") == [first], "an unchanged report writes nothing"

        source = find_writer(volumes)
        await change_node(world, source, availability=Availability.DRAIN)
        await trio.sleep(60)
        (second,) = [mount for mount in store.data_mounts.all() if mount.is_in_use]
        assert second.node_id != first.node_id

        await world.ask("m1", RemoveService(first.service_id))
        await trio.sleep(30)
        assert [mount.is_in_use for mount in store.data_mounts.list_for_slot("db", first.slot)] == [False, False]

        disk = volumes.find_disk(second.node_id)
        assert disk is not None and volumes.remove_volume(disk, "data")
        await world.crash(source)
        await trio.sleep(30)
        assert [mount.node_id for mount in store.data_mounts.all()] == [first.node_id]
        await world.ask("m1", RemoveNode(first.node_id, force=True))
        await trio.sleep(5)
        assert not store.data_mounts.all()

    assert run_world("mounts", story).violations == []


def test_prune_reaches_every_node_through_its_manager_and_returns_the_refusal() -> None:
    async def story(world: World) -> None:
        world.executors = make_sharing_executors(world)
        await world.boot(3, 4)
        for number, node in enumerate(world.nodes.values()):
            mount = DataMount(NodeId(node.machine.node_id), DataMountKind.IMAGE, f"{number}" * 64, "db", Slot(1), "/d")
            node.machine.data_ledgers.setdefault(mount.node_id, DataLedger()).entries[mount.id] = LedgerEntry(mount)
            await trio.sleep(12)
            with pytest.raises(SwarmError, match="a simulated engine has no anonymous volumes"):
                await world.ask("m1", PruneAnonymousVolume(mount.short_source))

    assert run_world("relayed", story).violations == []


def test_prune_gives_up_the_volume_of_a_departed_host() -> None:
    mount = DataMount(NodeId("gone"), DataMountKind.IMAGE, "a" * 64, "db", Slot(1), "/d", departed_host="w9")

    async def story(world: World) -> None:
        await world.boot(1, 0)
        store = world.nodes["m1"].find_actor("node/manager/store").ref
        await store.ask(ProposeChanges(((Create(mount),),)), timeout_s=10)
        (listed,) = await world.ask("m1", ListAnonymousVolumes())
        assert (listed.node, listed.node_id) == ("w9", "")
        for is_dry_run in (True, False):
            assert await world.ask("m1", PruneAnonymousVolume(mount.short_source, is_dry_run)) == listed
        assert not await world.ask("m1", ListAnonymousVolumes())

    assert run_world("departed", story).violations == []


def test_anonymous_volume_ages_only_without_its_service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_inventory, "AGING_INTERVAL_S", 5.0)
    monkeypatch.setattr(inventory, "read_content", lambda *_: DirectoryContent.FILES)

    async def story(world: World) -> None:
        volumes = await start_database(world)
        machine, store = world.nodes[find_writer(volumes)].machine, world.checkers.store
        for name in ("db", "removed"):
            mount = DataMount(NodeId(machine.node_id), DataMountKind.IMAGE, name, name, Slot(2), "/uploads")
            machine.data_ledgers[mount.node_id].entries[mount.id] = LedgerEntry(mount, name)
        await trio.sleep(40)
        assert [mount.service_name for mount in store.data_mounts.all() if mount.expires_at] == ["removed"]

    assert run_world("aging", story).violations == []
