"""Stories with a plot about networks: names and peers are right on every node after all that happens to a cluster.

The checkers compare what each machine has, and what its names resolve to, with the stored tasks.
"""

from __future__ import annotations

from itertools import chain

import pytest
import trio
from attrs import evolve

from swarm.actors.networks.networks import LINGER_S
from swarm.actors.store.messages import ProposeChanges
from swarm.executors.base import Exit, TemporaryError
from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.changes import Change, Create, Delete, Kind, Update
from swarm.model.ids import NodeNumber, Version
from swarm.model.objects import Network
from swarm.model.specs import ContainerSpec, NetworkUse, ServiceSpec
from swarm.model.states import EndpointMode
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import draw_faults, heal
from swarm.testing.sim.containers import ContainerController, SimulatedContainers, simulated_containers
from swarm.testing.sim_node import leader_of
from swarm.testing.world import World
from swarm.wire.messages.control import CreateService, RemoveService
from tests.sim.scenario_helpers import change, holds, is_updated, spec_of, until_done

BACKEND = Network("backend", 1, "10.64.0.0/16", subnet_ipv6="fd12:3456:789a:1::/64")


def on_network(name: str, replicas: int, *words: str, network: str = "backend") -> ServiceSpec:
    spec = spec_of(replicas)
    task = evolve(spec.task, runtime=ContainerSpec("image", command=words), networks=(NetworkUse(network, ("alias",)),))
    return evolve(spec, name=name, task=task)


def with_address(name: str, replicas: int) -> ServiceSpec:
    return evolve(on_network(name, replicas), endpoint_mode=EndpointMode.VIP)


async def write(world: World, *changes: Change) -> None:
    leader = world.leader
    if leader is None:
        raise SwarmError(ErrorCode.NOT_LEADER, "nobody leads")
    (refusal,) = await leader.actor("node/manager/store").ref.ask(ProposeChanges((changes,)), timeout_s=10.0)
    if refusal is not None:
        raise SwarmError(ErrorCode.PRECONDITION, refusal.text)


async def boot(world: World, managers: int, workers: int, *networks: Network) -> None:
    """A cluster with networks, whose nodes have their numbers."""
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

    await until_done(world, number)


def version_of(world: World, network: str) -> Version:
    found = world.checkers.store.networks.named(network)
    assert found is not None
    return found.version


def lookup(world: World, node: str, name: str, network: str = "backend") -> tuple[str, ...] | None:
    """The IPv4 addresses that a container on that machine is told. The checkers compare those of IPv6 too."""
    tables = tuple(world.nodes[node].machine.tasks.bridges.answering.values())
    found = tables[0].lookup(network, name) if tables else None
    return None if found is None else tuple([address for address in found if not is_ipv6(address)])


def test_a_service_is_found_by_its_names_through_updates_scaling_and_its_end() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        web = (await world.ask("m1", CreateService(on_network("web", 6)))).service
        await world.ask("m1", CreateService(on_network("db", 5)))
        await world.converge(60, stays_s=1)
        assert lookup(world, "w1", "WEB") == lookup(world, "w1", "tasks.web") == lookup(world, "w2", "web")
        assert [len(lookup(world, "w1", name) or ()) for name in ("web", "web.2", "alias")] == [6, 1, 11]
        assert lookup(world, "w1", "web.9") == () and lookup(world, "w1", "example.org") is None
        await change(world, on_network("web", 4, "newer"))
        await world.converge(60, stays_s=1)
        assert is_updated(world)
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)
        assert lookup(world, "w1", "web") is None and lookup(world, "w1", "alias") == lookup(world, "w1", "db")

    holds("names", story)


def test_a_service_with_an_address_is_one_name_for_whichever_tasks_run() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        await world.ask("m1", CreateService(with_address("web", 5)))
        await world.converge(60, stays_s=1)
        (address,) = lookup(world, "w1", "web") or ()
        assert address.startswith("10.64.0.") and lookup(world, "w2", "alias") == (address,)
        assert len(lookup(world, "w1", "tasks.web") or ()) == 5
        for replicas in (2, 0, 5):
            await change(world, with_address("web", replicas))
            await world.converge(60, stays_s=1)
            assert lookup(world, "m1", "web") in ((address,), None), "None: no task there, so no network"
        await change(world, evolve(with_address("web", 5), endpoint_mode=EndpointMode.DNSRR))
        await world.converge(60, stays_s=1)
        assert len(lookup(world, "w1", "web") or ()) == 5

    holds("address", story)


@pytest.mark.parametrize(("work_s", "loses_leader"), [(0.0, False), (3.0, False), (0.0, True)])
def test_a_task_has_left_all_names_and_addresses_before_it_gets_its_stop_signal(
    work_s: float, loses_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also if one node is slow to change its packet tables, and if one finds a new leader late."""

    async def story(world: World) -> None:
        signalled: list[str] = []
        lost: set[str] = set()
        shutdown = ContainerController.shutdown

        async def checked(controller: ContainerController) -> Exit:
            machine, id = controller._machine, controller._workload.task_id
            if id in machine.tasks and machine.tasks[id].is_running:
                signalled.append(id)
                (address,) = machine.tasks[id].addresses
                for name in world.nodes.keys() - lost:
                    assert address.address not in (lookup(world, name, "tasks.web") or ()), f"{name} still names it"
                    for bridge in world.nodes[name].machine.tasks.bridges.by_number.values():
                        assert address.address not in chain(*bridge.services.values()), f"{name} still leads to it"
            return await shutdown(controller)

        monkeypatch.setattr(ContainerController, "shutdown", checked)
        await boot(world, 3, 2)
        world.nodes["w1"].machine.tasks.bridges.work_s = work_s
        await world.ask("m1", CreateService(with_address("web", 5)))
        await world.converge(60, stays_s=1)
        await change(world, evolve(on_network("web", 5, "newer"), endpoint_mode=EndpointMode.VIP))
        if loses_leader:
            leader = leader_of(world.nodes.values())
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

    holds("farewell", story)


def test_names_work_while_no_manager_is_there_after_a_restart_too() -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 2)
        await world.ask("m1", CreateService(on_network("web", 5)))
        await world.converge(60, stays_s=12)  # what was told is on disk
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

    holds("alone", story)


def test_a_node_that_is_lost_leaves_the_names_and_comes_back_to_them() -> None:
    async def story(world: World) -> None:
        await boot(world, 1, 3)
        await world.ask("m1", CreateService(evolve(on_network("web", 4), replace_after_s=600)))
        await world.converge(60, stays_s=1)
        await world.crash("w1")
        await trio.sleep(30)
        assert len(lookup(world, "w2", "web") or ()) == 3
        world.start("w1")
        await world.converge(60, stays_s=1)
        assert len(lookup(world, "w2", "web") or ()) == 4

    holds("lost", story)


def test_a_network_leaves_a_node_some_time_after_its_last_task_and_one_of_the_same_name_is_another() -> None:
    async def story(world: World) -> None:
        await boot(world, 1, 2, BACKEND, Network("other", 2, "10.65.0.0/16"))
        machines = [node.machine.tasks for node in world.nodes.values()]
        web = (await world.ask("m1", CreateService(on_network("web", 3)))).service
        await world.ask("m1", CreateService(evolve(on_network("db", 3, network="other"))))
        await world.converge(60, stays_s=1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[1, 2]] * 3
        await world.ask("m1", RemoveService(web.id))
        await world.converge(60, stays_s=1)
        await write(world, Delete(Kind.NETWORK, "backend", version_of(world, "backend")))
        await write(world, Create(Network("backend", 3, "10.66.0.0/16")))
        await world.ask("m1", CreateService(on_network("web", 3)))
        await world.converge(60, stays_s=1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[2, 3]] * 3
        await world.ask("m1", RemoveService("web"))
        await world.converge(60, stays_s=LINGER_S + 1)
        assert [sorted(machine.bridges.by_number) for machine in machines] == [[2]] * 3

    holds("another", story)


def test_a_task_says_for_which_network_it_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(world: World) -> None:
        connect, refusing = SimulatedContainers.connect, ["no module vxlan"]

        async def refused(executor: SimulatedContainers, place: NetworkPlace, peers: frozenset[str]) -> None:
            for text in refusing:
                raise TemporaryError(text)
            await connect(executor, place, peers)

        monkeypatch.setattr(SimulatedContainers, "connect", refused)
        await boot(world, 1, 0)
        web = (await world.ask("m1", CreateService(on_network("web", 1)))).service
        await trio.sleep(20)
        (task,) = world.checkers.store.tasks_of_service(web.id)
        assert (task.status.state.name, task.status.error) == (
            "PREPARING",
            "waiting for network backend: no module vxlan",
        )
        refusing.clear()
        await world.converge(31, stays_s=1)

    holds("waits", story)


@pytest.mark.parametrize("seed", ["1", "2", "3"])
def test_names_and_peers_are_right_everywhere_once_faults_have_ended(seed: str) -> None:
    async def story(world: World) -> None:
        await boot(world, 3, 3)
        await world.ask("m1", CreateService(on_network("web", 8)))
        await world.ask("m1", CreateService(with_address("db", 2)))
        await world.converge(60, stays_s=1)
        with trio.move_on_after(60):
            await draw_faults(world)
        await heal(world)
        await number_nodes(world)
        await world.converge(240)

    holds(f"faults {seed}", story)
