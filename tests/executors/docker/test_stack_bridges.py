"""Confined containers without a network use their stack's bridge. The engine runs in a network namespace of its own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from ipaddress import IPv4Network
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, Running, Workload
from swarm.executors.docker.config import build_container_config, get_stack_network_name
from swarm.executors.docker.stack_bridges import (
    LABEL_STACK_BRIDGE,
    StackBridges,
    build_bridge_options,
    find_free_subnets,
)
from swarm.model.ids import NodeId
from swarm.model.specs import ContainerSpec, Isolation, Port
from swarm.model.specs.confinement import Confinement
from swarm.model.states import NetworkMode, PublishMode
from tests.executors.docker.cluster_networks.test_networks import (
    BACKEND,
    fetch_source_address,
    place,
    run_container,
    workload,
)
from tests.lab.engines import WORLD, Machine, machines

NODE = NodeId("n1")
needs_engine = pytest.mark.needs("own-engine")


@pytest.fixture(scope="module")
def machine(image_builder: Callable[[Any], str]) -> Iterator[Machine]:
    with machines(1, image_builder) as (made,):
        yield made


def confine(task: Workload, stack: str, **container: Any) -> Workload:
    """Return the workload as a deployer of `stack` would create it, with the given container fields replaced."""
    spec = evolve(task.spec, task=evolve(task.spec.task, runtime=evolve(task.spec.task.runtime, **container)))
    return evolve(task, node_id=NODE, spec=evolve(spec, confinement=Confinement(stack, granted=("chosen-image",))))


def list_bridges(machine: Machine) -> list[str]:
    return machine.docker("network", "ls", "--filter", f"label={LABEL_STACK_BRIDGE}", "--format", "{{.Name}}").split()


def find_reachable(machine: Machine, running: dict[str, Running]) -> set[tuple[str, str]]:
    """Ping every container from every other one. Return the pairs of source and target that got a reply."""
    script = "ping -c 1 -W 1 {} >/dev/null && echo {} &"
    pairs = set()
    for source, container in running.items():
        pings = " ".join(script.format(it.published_at, name) for name, it in running.items() if name != source)
        pairs |= {(source, it) for it in machine.docker("exec", container.handle, "sh", "-c", f"{pings} wait").split()}
    return pairs


@pytest.mark.parametrize(
    ("task", "mode"),
    [
        (confine(workload(), "shop"), "swarm-stack-shop-n1"),
        (workload(), "default"),
        (confine(workload(), "shop", network=NetworkMode.HOST), "host"),
        (confine(workload(), "shop", isolation=Isolation(network_of="none")), "none"),
        (confine(workload(), "shop", isolation=Isolation(network_of="service:shop_web")), "service:shop_web"),
    ],
)
def test_stack_bridge_replaces_only_the_default_bridge(task: Workload, mode: str) -> None:
    spec = task.spec.task.runtime
    assert isinstance(spec, ContainerSpec)
    config: Any = build_container_config(task, spec)
    assert config["HostConfig"]["NetworkMode"] == mode
    assert get_stack_network_name(task) == (mode if mode.startswith("swarm-") else "")


def test_task_on_a_cluster_network_has_no_stack_bridge() -> None:
    assert get_stack_network_name(confine(workload(place(BACKEND, 1)), "shop")) == ""


def test_stack_bridge_inherits_the_settings_of_the_default_bridge() -> None:
    inherited = {"com.docker.network.driver.mtu": "1400", "com.docker.network.bridge.host_binding_ipv4": "127.0.0.1"}
    own = {"com.docker.network.bridge.default_bridge": "true", "com.docker.network.bridge.name": "docker0"}
    options = build_bridge_options("swarm-stack-shop-n1", [{"Name": "bridge", "Options": inherited | own}])
    device = options.pop("com.docker.network.bridge.name")
    assert options == inherited
    assert device.startswith("swarm-s") and len(device) == 15


def test_free_subnets_avoid_every_network_of_the_engine() -> None:
    networks = [
        {"Labels": {LABEL_STACK_BRIDGE: "192.168.0.0/20"}, "IPAM": {"Config": [{"Subnet": "192.168.4.0/22"}]}},
        {"Labels": None, "IPAM": {"Config": [{"Subnet": "192.168.9.0/24"}, {"Subnet": "fd00::/64"}]}},
        {"Labels": {}, "IPAM": {"Config": None}},
    ]
    assert [subnet for _, subnet in find_free_subnets(networks)] == ["192.168.0.0/22", "192.168.12.0/22"]


@needs_engine
async def test_confined_container_reaches_only_its_own_stack(machine: Machine) -> None:
    executor, backend = machine.executor(NODE), place(BACKEND, 1)
    await executor.connect(backend, frozenset({machine.address}))
    tasks = {
        "shop1": confine(workload(ports=(Port(80, mode=PublishMode.HOST),)), "shop"),
        "shop2": confine(workload(), "shop"),
        "shop_on_network": confine(workload(backend), "shop"),
        "blog": confine(workload(), "blog"),
        "admin": workload(),
    }
    async with AsyncExitStack() as stack:
        running = {name: await stack.enter_async_context(run_container(executor, task)) for name, task in tasks.items()}
        assert find_reachable(machine, running) == {("shop1", "shop2"), ("shop2", "shop1")}
        assert await fetch_source_address(machine, running["shop1"], WORLD) == machine.address
        published = f"{machine.address}:{running['shop1'].ports[0].published}"
        for client in ("shop2", "blog", "admin"):
            assert await fetch_source_address(machine, running[client], published)
        # Autoscaling probes and the routing mesh use this address.
        assert machine.run("busybox", "wget", "-qO-", f"http://{running['shop2'].published_at}/cgi-bin/who").strip()
        sidecar = confine(
            workload(),
            "shop",
            command=("sleep", "60"),
            isolation=Isolation(network_of=f"container:{running['shop2'].handle}"),
        )
        sidecar = evolve(
            sidecar,
            spec=evolve(sidecar.spec, confinement=Confinement("shop", granted=("chosen-image", "host-namespaces"))),
        )
        async with run_container(executor, sidecar) as beside:
            assert (
                await fetch_source_address(machine, beside, running["shop1"].published_at)
                == running["shop2"].published_at
            )
    await executor.disconnect(backend.number)
    assert list_bridges(machine) == []


@needs_engine
async def test_bridge_that_was_pruned_before_the_start_is_created_again(machine: Machine) -> None:
    controller = machine.executor(NODE).controller(confine(workload(), "shop"))
    await controller.prepare()
    machine.docker("network", "prune", "--force")
    assert list_bridges(machine) == []
    assert (await controller.start()).published_at
    await controller.remove()
    assert list_bridges(machine) == []


@needs_engine
async def test_bridge_is_removed_with_a_task_that_never_got_a_container(machine: Machine) -> None:
    controller = machine.executor(NODE).controller(confine(workload(), "shop", dir="relative"))
    with pytest.raises(ExecutorError):
        await controller.prepare()
    await controller.remove()
    assert list_bridges(machine) == []


@needs_engine
async def test_bridge_is_kept_while_in_use_and_removed_with_last_container(machine: Machine) -> None:
    executor, bridges = machine.executor(NODE), StackBridges(machine.engine, NODE, "")
    tasks = [confine(workload(), "shop") for _ in range(3)]
    async with trio.open_nursery() as nursery:
        for task in tasks:
            nursery.start_soon(executor.controller(task).prepare)
    restarted = machine.executor(NODE)
    for task in tasks:
        await bridges.sweep()
        assert list_bridges(machine) == ["swarm-stack-shop-n1"]
        await restarted.discard(task.task_id)
    assert list_bridges(machine) == []
    async with bridges.hold("swarm-stack-shop-n1"):
        await bridges.sweep()
        assert list_bridges(machine) == ["swarm-stack-shop-n1"]
    await bridges.sweep()
    assert list_bridges(machine) == []


@needs_engine
async def test_nodes_of_one_engine_share_a_block_and_sweep_only_their_own_bridges(machine: Machine) -> None:
    states = {NodeId(node): machine.directory / f"state-{node}" for node in ("n1", "n2")}
    nodes = {node: StackBridges(machine.engine, node, str(state)) for node, state in states.items()}
    for state in states.values():
        state.mkdir()
    await nodes[NODE].ensure("swarm-stack-first-n1")
    async with trio.open_nursery() as nursery:
        for node, bridges in nodes.items():
            for stack in ("shop", "blog"):
                nursery.start_soon(bridges.ensure, f"swarm-stack-{stack}-{node}")
    subnets = machine.docker("network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}", *list_bridges(machine))
    assert len(set(subnets.split())) == 5
    assert len({IPv4Network(subnet).supernet(new_prefix=16) for subnet in subnets.split()}) == 1
    await nodes[NODE].sweep()
    assert list_bridges(machine) == ["swarm-stack-blog-n2", "swarm-stack-shop-n2"]
    states[NodeId("n2")].rmdir()
    await nodes[NODE].sweep()
    assert list_bridges(machine) == []


@needs_engine
async def test_foreign_network_with_the_bridge_name_is_neither_used_nor_removed(machine: Machine) -> None:
    machine.docker("network", "create", "swarm-stack-taken-n1")
    with pytest.raises(ExecutorError, match="that swarm did not create"):
        await machine.executor(NODE).controller(confine(workload(), "taken")).prepare()
    await StackBridges(machine.engine, NODE, "").release("swarm-stack-taken-n1")
    machine.docker("network", "rm", "swarm-stack-taken-n1")


@needs_engine
async def test_task_is_refused_when_the_engine_has_no_addresses(machine: Machine) -> None:
    routes = ("172.16.0.0/12", "192.168.0.0/16")  # The engine avoids subnets that the host has a route to.
    for route in routes:
        machine.run("ip", "route", "add", route, "dev", "net")
    try:
        with pytest.raises(ExecutorError, match="default-address-pools"):
            await machine.executor(NODE).controller(confine(workload(), "shop")).prepare()
    finally:
        for route in routes:
            machine.run("ip", "route", "delete", route)
