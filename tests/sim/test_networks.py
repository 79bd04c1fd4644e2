"""Tests networks in scripted scenarios: DNS names and peers are correct on every node after every change and fault.

The checkers compare each machine's network state, and what its names resolve to, with the stored tasks.
"""

from __future__ import annotations

from itertools import chain

import pytest
import trio
from attrs import evolve

from swarm.actors.networks.networks import UNUSED_NETWORK_LINGER_S
from swarm.actors.store.messages import ProposeChanges
from swarm.executors.base import Exit, TemporaryError
from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.ids import NodeNumber, Version
from swarm.model.objects import Network
from swarm.model.specs import ContainerSpec, NetworkAttachment, Placement, ServiceSpec
from swarm.model.states import EndpointMode, NodeState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import draw_faults, heal
from swarm.testing.sim.containers import SimulatedContainerController, SimulatedContainers, simulated_containers
from swarm.testing.sim_node import find_leader
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.scenario_helpers import (
    assert_no_violations,
    change_node,
    is_updated,
    make_web_spec,
    retry_until_done,
    update_web_service,
)

BACKEND = Network("backend", 1, "10.64.0.0/16", subnet_ipv6="fd12:3456:789a:1::/64")


def make_networked_spec(name: str, replicas: int, *words: str, network: str = "backend") -> ServiceSpec:
    spec = make_web_spec(replicas)
    task = evolve(
        spec.task, runtime=ContainerSpec("image", command=words), networks=(NetworkAttachment(network, ("alias",)),)
    )
    return evolve(spec, name=name, task=task)


def make_vip_spec(name: str, replicas: int) -> ServiceSpec:
    return evolve(make_networked_spec(name, replicas), endpoint_mode=EndpointMode.VIP)


async def write(world: World, *changes: Change) -> None:
    leader = world.leader
    if leader is None:
        raise SwarmError(ErrorCode.NOT_LEADER, "nobody leads")
    (refusal,) = await leader.find_actor("node/manager/store").ref.ask(ProposeChanges((changes,)), timeout_s=10.0)
    if refusal is not None:
        raise SwarmError(ErrorCode.PRECONDITION, refusal.text)


async def boot(world: World, managers: int, workers: int, *networks: Network) -> None:
    """Boot a cluster, create its networks, and assign the node numbers."""
    world.executors = simulated_containers
    await world.boot(managers, workers)
    await write(world, *map(Create, networks or (BACKEND,)))
    await number_nodes(world)


async def number_nodes(world: World) -> None:
    async def number() -> None:
        for node in world.checkers.store.nodes():
            if not node.number:
                highest = max(other.number for other in world.checkers.store.nodes())
                await write(world, Update(evolve(node, number=NodeNumber(highest + 1))))

    await retry_until_done(world, number)


def get_network_version(world: World, network: str) -> Version:
    found = world.checkers.store.networks.get_by_name(network)
    assert found is not None
    return found.version


def lookup(world: World, node: str, name: str, network: str = "backend") -> tuple[str, ...] | None:
    """Return the IPv4 addresses that a container on this node resolves the name to. The checkers also compare the IPv6
    addresses.
    """
    tables = tuple(world.nodes[node].machine.tasks.bridges.answering.values())
    found = tables[0].lookup(network, name) if tables else None
    return None if found is None else tuple([address for address in found if not is_ipv6(address)])


def test_service_names_resolve_through_update_scale_and_removal() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        web = (await world.ask("m1", CreateService(make_networked_spec("web", 6)))).service
        await world.ask("m1", CreateService(make_networked_spec("db", 5)))
        await world.converge(60, stays_s=1)
        assert lookup(world, "w1", "WEB") == lookup(world, "w1", "tasks.web") == lookup(world, "w2", "web")
        assert [len(lookup(world, "w1", name) or ()) for name in ("web", "web.2", "alias")] == [6, 1, 11]
        assert lookup(world, "w1", "web.9") == () and lookup(world, "w1", "example.org") is None
        await update_web_service(world, make_networked_spec("web", 4, "newer"))
        await world.converge(60, stays_s=1)
        assert is_updated(world)
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)
        assert lookup(world, "w1", "web") is None and lookup(world, "w1", "alias") == lookup(world, "w1", "db")

    assert_no_violations("names", story)


def test_vip_service_keeps_one_address_while_its_tasks_change() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        await world.ask("m1", CreateService(make_vip_spec("web", 5)))
        await world.converge(60, stays_s=1)
        (address,) = lookup(world, "w1", "web") or ()
        assert address.startswith("10.64.0.") and lookup(world, "w2", "alias") == (address,)
        assert len(lookup(world, "w1", "tasks.web") or ()) == 5
        for replicas in (2, 0, 5):
            await update_web_service(world, make_vip_spec("web", replicas))
            await world.converge(60, stays_s=1)
            assert lookup(world, "m1", "web") in ((address,), None), "None: no task there, so no network"
        await update_web_service(world, evolve(make_vip_spec("web", 5), endpoint_mode=EndpointMode.DNSRR))
        await world.converge(60, stays_s=1)
        assert len(lookup(world, "w1", "web") or ()) == 5

    assert_no_violations("address", story)


@pytest.mark.parametrize(("work_s", "loses_leader"), [(0.0, False), (3.0, False), (0.0, True)])
def test_task_leaves_dns_and_load_balancing_before_its_stop_signal(
    work_s: float, loses_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This also holds if one node is slow to update its packet tables, or is late to find a new leader."""

    async def story(world: World) -> None:
        signalled: list[str] = []
        lost: set[str] = set()
        shutdown = SimulatedContainerController.shutdown

        async def checked(controller: SimulatedContainerController) -> Exit:
            machine, id = controller._machine, controller._workload.task_id
            if id in machine.tasks and machine.tasks[id].is_running:
                signalled.append(id)
                (address,) = machine.tasks[id].addresses
                for name in world.nodes.keys() - lost:
                    assert address.address not in (lookup(world, name, "tasks.web") or ()), f"{name} still names it"
                    for bridge in world.nodes[name].machine.tasks.bridges.by_number.values():
                        assert address.address not in chain(*bridge.services.values()), f"{name} still leads to it"
            return await shutdown(controller)

        monkeypatch.setattr(SimulatedContainerController, "shutdown", checked)
        await boot(world, 3, 2)
        world.nodes["w1"].machine.tasks.bridges.work_s = work_s
        await world.ask("m1", CreateService(make_vip_spec("web", 5)))
        await world.converge(60, stays_s=1)
        await update_web_service(world, evolve(make_networked_spec("web", 5, "newer"), endpoint_mode=EndpointMode.VIP))
        if loses_leader:
            leader = find_leader(world.nodes.values())
            assert leader is not None
            lost.add(leader.machine.name)
            late = [("w1", name) for name in ("m1", "m2", "m3")]
            for pair in late:
                world.network.block(*pair)
            await world.crash(leader.machine.name)
            await trio.sleep(6)
            for pair in late:
                world.network.unblock(*pair)
            await trio.sleep(40)
            world.start(leader.machine.name)
        await world.converge(90, stays_s=1)
        assert len(set(signalled)) == 5

    assert_no_violations("farewell", story)


def test_names_resolve_without_managers_even_after_a_restart() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        await world.ask("m1", CreateService(make_networked_spec("web", 5)))
        await world.converge(60, stays_s=12)  # long enough for the received names to be persisted
        addresses = lookup(world, "w1", "web")
        bridges = world.nodes["w1"].machine.tasks.bridges
        before = {number: evolve(bridge) for number, bridge in bridges.by_number.items()}
        for name in ("m1", "m2", "m3"):
            await world.crash(name)
        await world.crash("w1")
        assert not bridges.answering and before[1].peers is not None and len(before[1].peers) == 4
        bridges.power_off()
        world.start("w1")
        await trio.sleep(5)
        assert lookup(world, "w1", "web") == addresses and bridges.by_number == before
        for name in ("m1", "m2", "m3"):
            world.start(name)
        await world.converge(120)

    assert_no_violations("alone", story)


def test_tasks_of_a_lost_node_leave_dns_and_return_with_it() -> None:
    async def story(world: World) -> None:
        await boot(world, 1, 3)
        await world.ask("m1", CreateService(evolve(make_networked_spec("web", 4), replace_after_s=600)))
        await world.converge(60, stays_s=1)
        await world.crash("w1")
        await trio.sleep(30)
        assert len(lookup(world, "w2", "web") or ()) == 3
        world.start("w1")
        await world.converge(60, stays_s=1)
        assert len(lookup(world, "w2", "web") or ()) == 4

    assert_no_violations("lost", story)


def test_task_that_cannot_be_replaced_keeps_its_name_while_its_daemon_is_away() -> None:
    async def story(world: World) -> None:
        await boot(world, 1, 1)
        await world.ask("m1", CreateService(make_networked_spec("web", 2)))
        await change_node(world, "w1", labels={"data": "yes"})
        spec = make_vip_spec("db", 1)
        placement = Placement(constraints=("node.labels.data==yes",))
        await world.ask("m1", CreateService(evolve(spec, task=evolve(spec.task, placement=placement))))
        await world.converge(60, stays_s=1)
        addresses = lookup(world, "m1", "tasks.db")
        await world.stop("w1")
        await trio.sleep(60)
        assert NodeState.DOWN in {node.status.state for node in world.checkers.store.nodes()}
        assert addresses and lookup(world, "m1", "tasks.db") == addresses
        assert addresses[0] in chain(*world.nodes["m1"].machine.tasks.bridges.by_number[1].services.values())
        world.start("w1")
        await world.converge(60, stays_s=1)
        assert lookup(world, "m1", "tasks.db") == addresses

    assert_no_violations("stranded", story)


def test_unused_network_lingers_on_node_and_recreated_network_is_distinct() -> None:
    async def story(world: World) -> None:
        await boot(world, 1, 2, BACKEND, Network("other", 2, "10.65.0.0/16"))
        machines = [node.machine.tasks for node in world.nodes.values()]
        web = (await world.ask("m1", CreateService(make_networked_spec("web", 3)))).service
        await world.ask("m1", CreateService(evolve(make_networked_spec("db", 3, network="other"))))
        await world.converge(60, stays_s=1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[1, 2]] * 3
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)
        await write(world, Delete(Kind.NETWORK, "backend", get_network_version(world, "backend")))
        await write(world, Create(Network("backend", 3, "10.66.0.0/16")))
        await world.ask("m1", CreateService(make_networked_spec("web", 3)))
        await world.converge(60, stays_s=1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[2, 3]] * 3
        await world.ask("m1", RemoveService("web"))
        await world.converge(60, stays_s=UNUSED_NETWORK_LINGER_S + 1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[2]] * 3

    assert_no_violations("another", story)


def test_task_status_names_the_network_it_waits_for(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        connect, refusing = SimulatedContainers.connect, ["no module vxlan"]

        async def refused(executor: SimulatedContainers, place: NodeNetwork, peers: frozenset[str]) -> None:
            for text in refusing:
                raise TemporaryError(text)
            await connect(executor, place, peers)

        monkeypatch.setattr(SimulatedContainers, "connect", refused)
        await boot(world, 1, 0)
        web = (await world.ask("m1", CreateService(make_networked_spec("web", 1)))).service
        await trio.sleep(20)
        (task,) = world.checkers.store.tasks_of_service(web.id)
        assert (task.status.state.name, task.status.error) == (
            "PREPARING",
            "waiting for network backend: no module vxlan",
        )
        refusing.clear()
        await world.converge(31, stays_s=1)

    assert_no_violations("waits", story)


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_names_and_peers_converge_on_all_nodes_after_faults(seed: str) -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 3)
        await world.ask("m1", CreateService(make_networked_spec("web", 8)))
        await world.ask("m1", CreateService(make_vip_spec("db", 2)))
        await world.converge(60, stays_s=1)
        with trio.move_on_after(60):
            await draw_faults(world)
        await heal(world)
        await number_nodes(world)
        await world.converge(240)

    assert_no_violations(f"faults {seed}", story)
