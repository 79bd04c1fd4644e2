"""Tests autolock: whatever happens to keys and disks, a key that the operators hold unlocks every manager."""

from __future__ import annotations

import pytest
import trio

from swarm.actors.node.gateway import LocalSocketGateway
from swarm.ca.unlock_key import format_unlock_key, parse_unlock_key
from swarm.model.states import Role
from swarm.ports.entropy import SeededEntropy
from swarm.ports.network.net import DialError
from swarm.ports.storage.files import StateDirError
from swarm.ports.storage.vault import LOCK_FILE
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.sim.machine import SimClock
from swarm.testing.world import World
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.locks import GetUnlockKey, UnlockNode
from swarm.wire.messages.node import GetNodeStatus, LeaveCluster
from swarm.wire.routing.links import open_links
from tests.actors.engine_api.clients import docker
from tests.actors.web.clients import get
from tests.sim.intruder import DenyAllHandler
from tests.sim.scenario_helpers import assert_no_violations, boot_with_web_service, change_node
from tests.sim.storm.locking import lose_key, rotate_unlock_key, set_autolock


def test_locked_manager_neither_serves_nor_votes_until_unlocked() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 4)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        for name in ("m2", "m3"):
            world.nodes[name].on_locked = lambda node: None  # no operator enters the key
            await world.crash(name)
            world.start(name)
        await trio.sleep(10)
        for name in ("m2", "m3"):
            node = world.nodes[name]
            assert node.raft is None and node.machine.tasks.list_running()
            status = await world.ask(name, GetNodeStatus(), to="node")
            assert status.is_locked and status.state == "locked: waiting for the unlock key"
            with pytest.raises(SwarmError, match="this manager is locked"):
                await world.ask(name, ListNodes(stale=True))
            with pytest.raises(SwarmError, match="a locked manager cannot leave") as stays:
                async with world.stream(name, LeaveCluster(force=True), to="node") as inlet:
                    await inlet.receive()
            assert f"swarm node rm --force {name}" in stays.value.details["hint"]
            with pytest.raises(SwarmError) as refused:
                await world.ask(name, UnlockNode(format_unlock_key(bytes(32))), to="node")
            assert refused.value.code is ErrorCode.DENIED
        assert world.leader is None  # one of three is not a majority
        await world.key_keepers.unlock_manager(world.nodes["m2"])
        await world.key_keepers.unlock_manager(world.nodes["m3"])
        await world.converge(60)

    assert_no_violations("locked", story)


def test_locked_manager_serves_its_socket_before_it_reports_that_it_is_locked(monkeypatch: pytest.MonkeyPatch) -> None:
    """`swarm up --detach` exits when the daemon reports that it is locked, and a script may run `swarm unlock` at once."""
    on_start = LocalSocketGateway.on_start

    async def start_slowly(gateway: LocalSocketGateway) -> None:
        await trio.sleep(1)
        await on_start(gateway)

    async def story(world: World) -> None:
        await world.boot(1, 0)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        reported = trio.Event()
        world.nodes["m1"].on_locked = lambda node: reported.set()
        await world.crash("m1")
        monkeypatch.setattr(LocalSocketGateway, "on_start", start_slowly)
        world.start("m1")
        await reported.wait()
        assert (await world.ask("m1", GetNodeStatus(), to="node")).is_locked

    assert_no_violations("locked", story)


def test_manager_down_during_rotation_unlocks_with_old_key_then_adopts_new() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 4)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        await world.crash("m3")
        for _ in range(2):
            await rotate_unlock_key(world)
        old, _, new = world.key_keepers.keys
        world.key_keepers.keys = [old]
        world.start("m3")
        await world.nodes["m3"].ready.wait()
        world.key_keepers.keys = [new]
        await world.converge(60, stays_s=1)
        await world.crash("m3")
        world.start("m3")
        await world.converge(60)

    assert_no_violations("off while rotated", story)


def test_promoted_node_is_locked_and_demoted_node_is_unlocked() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 4)
        await set_autolock(world, on=True)
        await change_node(world, "w1", desired_role=Role.MANAGER)
        await world.converge(60, stays_s=1)
        assert LOCK_FILE in world.nodes["w1"].machine.files
        await change_node(world, "w1", desired_role=Role.WORKER)
        await world.converge(60, stays_s=1)
        assert LOCK_FILE not in world.nodes["w1"].machine.files
        await set_autolock(world, on=False)
        await world.converge(60, stays_s=1)
        for name in world.nodes:
            await world.crash(name)
            world.start(name)
        await world.converge(60)

    assert_no_violations("promoted while locked", story)


@pytest.mark.parametrize("seed", range(3))
def test_manager_crash_at_any_point_of_key_rotation_is_recoverable(seed: int) -> None:
    """Crashes managers at varying points between their file writes, while unlock keys are created, rotated and removed."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        await set_autolock(world, on=True)
        for number in range(12):
            if number % 4 == 3:
                await set_autolock(world, on=False)
            elif number % 4 == 0:
                await set_autolock(world, on=True)
            else:
                await rotate_unlock_key(world)
            name = f"m{world.entropy.integer(1, 3)}"
            await trio.sleep(world.entropy.uniform(0.0, 0.01))
            await world.crash(name, power=bool(world.entropy.integer(0, 1)))
            world.start(name)
            await world.nodes[name].ready.wait()
        await world.converge(120)

    assert_no_violations(f"dies while rotating {seed}", story)


def test_restored_locked_cluster_starts_without_key_and_locks_again() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 1, 2)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        backup = await world.backup("m1")
        await world.crash("m1", power=True)
        world.replace("m1")
        world.key_keepers.keys.clear()
        await world.restore("m1", backup)
        world.start("m1")
        await world.nodes["m1"].ready.wait()
        await world.converge(60, stays_s=1)
        shown = await world.ask("m1", GetUnlockKey())
        world.key_keepers.keys.append(parse_unlock_key(shown.key))
        await world.crash("m1")
        world.start("m1")
        await world.converge(60)

    assert_no_violations("restored while locked", story)


def test_docker_client_unlocks_a_manager() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 0)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        key = (await world.ask("m1", GetUnlockKey())).key
        world.nodes["m1"].on_locked = lambda node: None
        await world.crash("m1")
        world.start("m1")
        await trio.sleep(1)
        async with docker(world, "m1") as client:
            assert (await client.get("/info"))["Swarm"]["LocalNodeState"] == "locked"
            assert (await client.refusal("GET", "/nodes"))[0] == 503
            assert (await get(world, "m1", "/health")).status == 200
            ready = await get(world, "m1", "/ready")
            assert (ready.status, ready.body) == (503, b"locked: waiting for the unlock key\n")
            wrong = {"UnlockKey": format_unlock_key(bytes(32))}
            status, text = await client.refusal("POST", "/swarm/unlock", wrong)
            assert status == 403 and text.startswith("swarm could not be unlocked: invalid key provided")
            status, text = await client.refusal("POST", "/swarm/leave", {}, force=True)
            assert status == 503 and text.startswith("Swarm is encrypted and locked")
            await client.post("/swarm/unlock", {"UnlockKey": key})
            assert len(await client.get("/nodes")) == 1, "the same connection leads to the node"
            assert (await client.get("/info"))["Swarm"]["LocalNodeState"] == "active"

    assert_no_violations("unlocked by docker", story)


def test_manager_with_lost_key_is_removed_and_rejoins() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 4)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        lost = world.nodes["m2"].node_id
        await lose_key(world, "m2")
        await world.converge(120)
        assert world.nodes["m2"].node_id not in ("", lost)

    assert_no_violations("lost key", story)


def test_last_running_manager_shows_unlock_key_without_a_leader() -> None:
    """After a power failure, the other managers need that key in order to start."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        await set_autolock(world, on=True)
        await world.converge(30, stays_s=1)
        for name in ("m2", "m3"):
            await world.crash(name)
        shown = await world.ask("m1", GetUnlockKey(stale=True))
        assert parse_unlock_key(shown.key) == world.key_keepers.keys[-1]
        for name in ("m2", "m3"):
            world.start(name)
        await world.converge(60)

    assert_no_violations("key without a leader", story)


def test_failed_rekey_retries_with_the_same_data_key() -> None:
    async def story(world: World) -> None:
        await boot_with_web_service(world, 1, 0, 0)
        machine = world.nodes["m1"].machine
        tried: list[bytes] = []

        async def refuse(data_key: bytes) -> None:
            tried.append(data_key)
            raise StateDirError(ErrorCode.UNAVAILABLE, "the disk is full")

        works, machine.log.rekey = machine.log.rekey, refuse  # type: ignore[method-assign]
        await set_autolock(world, on=True)
        await trio.sleep(60)
        machine.log.rekey = works  # type: ignore[method-assign]
        await world.converge(30, stays_s=1)
        assert len(tried) > 3 and len(set(tried)) == 1

    assert_no_violations("no room for a data key", story)


def test_certificate_copied_before_autolock_is_rejected() -> None:
    """Before autolock, the certificate's private key was on disk in plain text, and the certificate is valid for months."""

    async def story(world: World) -> None:
        await boot_with_web_service(world, 3, 1, 2)
        thief = world.nodes["w1"]
        assert thief.ports is not None
        stolen = {name: world.nodes[name].find_actor("node/renewer")._credentials for name in ("m1", "m2", "m3")}
        await set_autolock(world, on=True)
        await world.converge(60, stays_s=5)
        for name, credentials in stolen.items():
            present = world.nodes[name].find_actor("node/renewer")._credentials
            assert present.key_pem != credentials.key_pem
            for mine, is_old in ((credentials, True), (present, False)):
                async with thief.ports.open_net() as net:
                    net.set_credentials(mine)
                    entropy = SeededEntropy(f"thief {name} {is_old}")
                    async with open_links(net, DenyAllHandler(), clock=SimClock(), entropy=entropy) as links:
                        for other in world.nodes.values():
                            if other.name == "w1":
                                continue
                            if is_old:
                                with pytest.raises(DialError, match="this certificate was replaced"):
                                    await links.dial(other.machine.address, timeout_s=10)
                            else:
                                (await links.dial(other.machine.address, timeout_s=10)).close("done")

    assert_no_violations("stolen before the lock", story)
