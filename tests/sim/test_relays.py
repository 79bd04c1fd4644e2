"""Tests that each feature reaches a worker that is linked only to another manager."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

from swarm.model.ids import NodeId, Slot
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import Availability
from swarm.model.volumes.inventory import DataMount, DataMountKind
from swarm.plan.volumes.ledger import DataLedger, LedgerEntry
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import SwarmError
from swarm.testing.checks.checkers import Checkers
from swarm.testing.executor import TaskScript
from swarm.testing.sim.images import EngineHooks, make_sharing_executors
from swarm.testing.volumes import SimVolumes
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, FollowLogs
from swarm.wire.messages.data_mounts import PruneAnonymousVolume
from swarm.wire.messages.doctor import ExamineCluster
from swarm.wire.messages.drills import StartDrill
from swarm.wire.messages.image_uploads import CompleteUpload, SendLayerChunk
from swarm.wire.messages.traffic import GetAccessLog, GetTraffic
from swarm.wire.messages.volumes import ListVolumeDirectories
from swarm.wire.registry import find_declaration_by_class
from tests.actors.ingress.test_traffic import SPEC as ROUTED_SPEC
from tests.actors.ingress.test_traffic import make_line
from tests.sim.scenario_helpers import assert_no_violations, change_node, get_leader_name, make_web_spec
from tests.sim.test_exec_processes import assert_exec_echoes
from tests.sim.test_image_uploads import DIGEST, IMAGE

MANAGERS = ("m1", "m2", "m3")
TAGS_WITH_EFFECTS = ("exec.run_there", "relay.request", "drills.stand_still", "drills.start")


def list_linked_nodes(world: World, name: str) -> list[str]:
    """Return the names of the nodes that a node is linked to, in the order of its links."""
    names = {node.node_id: node.name for node in world.nodes.values()}
    links = world.nodes[name].find_actor("node/node")._node.links.all
    peers = [names.get(link.peer.node_id, name) for link in links if link.is_open]
    return [peer for peer in dict.fromkeys(peers) if peer != name]


async def boot_with_distant_worker(world: World, *, has_volumes: bool = False) -> str:
    """Boot a cluster whose tasks all run on w1, and link w1 only to the manager that the leader m1 tries last. Return
    the name of that manager.
    """
    hooks = EngineHooks()
    world.executors = make_sharing_executors(world, hooks)
    if has_volumes:
        world.on_machine = SimVolumes(world, hooks, SeededEntropy(world.seed)).attach_disk
    await world.boot(managers=3, workers=1)
    for name in MANAGERS:
        await change_node(world, name, availability=Availability.DRAIN)
    await trio.sleep(5)
    _, relay = [name for name in list_linked_nodes(world, "m1") if name in MANAGERS]
    for name in MANAGERS:
        if name != relay:
            world.network.block("w1", name)
            world.network.cut("w1", name)
    await trio.sleep(30)
    assert (get_leader_name(world), list_linked_nodes(world, "w1")) == ("m1", [relay])
    return relay


async def start_service(world: World, spec: ServiceSpec) -> None:
    await world.ask("m1", CreateService(spec))
    await trio.sleep(5)


async def read_logs(world: World) -> None:
    world.script = lambda workload: TaskScript(out=("hello",))
    await start_service(world, make_web_spec(1))
    async with world.stream("m1", FollowLogs("web"), to="logs") as items:
        assert [(item.node_name, item.line and item.line.data) async for item in items] == [("w1", b"hello")]


async def run_exec(world: World) -> None:
    await start_service(world, make_web_spec(1))
    await assert_exec_echoes(world, "m1", "web")


async def upload_image(world: World) -> None:
    async with world.stream("m1", IMAGE, to="uploads") as tickets:
        id = (await tickets.receive()).upload_id
        await world.ask("m1", SendLayerChunk(id, DIGEST, b"", is_last=True), to="uploads")
        assert await world.ask("m1", CompleteUpload(id), to="uploads") == DIGEST
    assert world.nodes["w1"].machine.images


async def run_doctor(world: World) -> None:
    async with world.stream("m1", ExamineCluster("w1"), to="doctor") as progress:
        report = [item async for item in progress][-1]
    assert report.is_done and "cannot be examined" not in str(report.findings)


async def start_drill(world: World) -> None:
    await world.ask("m1", StartDrill(NodeId(world.nodes["w1"].node_id), 5.0), to="drills")


async def start_drill_of_leader(world: World) -> None:
    await world.ask("m1", StartDrill(NodeId(world.nodes["m1"].node_id), 5.0), to="drills")


async def read_traffic(world: World) -> None:
    await start_service(world, ROUTED_SPEC)
    world.nodes["w1"].machine.proxy.log = f"{make_line(1)}\n".encode()
    assert [line.node for line in (await world.ask("m1", GetAccessLog(10), to="traffic")).lines] == ["w1"]
    assert (await world.ask("m1", GetTraffic(), to="traffic")).silent_nodes == ()


async def scan_volume(world: World) -> None:
    await start_service(world, ServiceSpec("db", TaskSpec(ContainerSpec("db", mounts=(Mount("/data", "data"),)))))
    (directory,) = await world.ask("m1", ListVolumeDirectories("data"))
    assert directory.node == "w1" and directory.size_bytes is not None


async def prune_volume(world: World) -> None:
    machine = world.nodes["w1"].machine
    mount = DataMount(NodeId(machine.node_id), DataMountKind.IMAGE, "a" * 64, "db", Slot(1), "/d")
    machine.data_ledgers.setdefault(mount.node_id, DataLedger()).entries[mount.id] = LedgerEntry(mount)
    await trio.sleep(12)
    with pytest.raises(SwarmError) as refused:
        await world.ask("m1", PruneAnonymousVolume(mount.short_source))
    if "a simulated engine has no anonymous volumes" not in refused.value.text:
        raise refused.value


@pytest.mark.parametrize(
    ("use_feature", "relay_tag", "node_tag"),
    [
        (read_logs, "log_relay.read", "agent.logs"),
        (run_exec, "exec.run_there", "exec.run_there"),
        (upload_image, "uploads.open_there", "uploads.open_there"),
        (run_doctor, "examiner.relay", "examiner.examine"),
        (start_drill, "drills.stand_still", "drills.stand_still"),
        (read_traffic, "traffic.node.logs", "traffic.node.logs"),
        (scan_volume, "volumes.relay_measure", "volumes.measure"),
        (prune_volume, "relay.request", "volumes.delete_anonymous"),
    ],
)
def test_feature_reaches_a_node_through_another_manager(
    use_feature: Callable[[World], Awaitable[None]], relay_tag: str, node_tag: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tags must not change, because older managers relay nothing else."""
    received: list[tuple[str, str]] = []
    check = Checkers.check_peer_message

    def record(self: Checkers, host: str, actor: str, message: object, *rest: Any) -> None:
        if (declaration := find_declaration_by_class(type(message))) and declaration.tag in (relay_tag, node_tag):
            received.append((host, declaration.tag))
        check(self, host, actor, message, *rest)

    async def story(world: World) -> None:
        relay = await boot_with_distant_worker(world, has_volumes=use_feature is scan_volume)
        await use_feature(world)
        assert (relay, relay_tag) in received and received.count(("w1", node_tag)) == 1

    monkeypatch.setattr(Checkers, "check_peer_message", record)
    assert_no_violations("relays", story)


@pytest.mark.parametrize("use_feature", [run_exec, prune_volume, start_drill, start_drill_of_leader])
def test_request_with_an_effect_is_not_repeated_after_a_lost_reply(
    use_feature: Callable[[World], Awaitable[None]], monkeypatch: pytest.MonkeyPatch
) -> None:
    receivers: list[str] = []
    check = Checkers.check_peer_message

    async def story(world: World) -> None:
        await boot_with_distant_worker(world)

        def cut_link(self: Checkers, host: str, actor: str, message: object, *rest: Any) -> None:
            declaration = find_declaration_by_class(type(message))
            if host in MANAGERS[1:] and declaration and declaration.tag in TAGS_WITH_EFFECTS:
                receivers.append(host)
                world.network.cut("m1", host)
            check(self, host, actor, message, *rest)

        monkeypatch.setattr(Checkers, "check_peer_message", cut_link)
        with pytest.raises(SwarmError):
            await use_feature(world)

    assert_no_violations("relays", story)
    assert len(receivers) == 1


@pytest.mark.parametrize("use_feature", [run_exec, upload_image, prune_volume])
def test_hung_manager_does_not_fail_a_request_that_another_manager_can_relay(
    use_feature: Callable[[World], Awaitable[None]],
) -> None:
    async def story(world: World) -> None:
        (unrelated,) = set(MANAGERS) - {"m1", await boot_with_distant_worker(world)}
        world.pause(unrelated)
        await use_feature(world)
        assert unrelated in list_linked_nodes(world, "m1"), "the request waited for the link to close"
        world.resume(unrelated)

    assert_no_violations("relays", story)
