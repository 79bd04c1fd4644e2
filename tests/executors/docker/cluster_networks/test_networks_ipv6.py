"""Tests IPv6 networks between containers on two hosts, each with its own Docker Engine."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import ExecutorError, Running
from swarm.executors.docker.cluster_networks import networks
from swarm.model.objects import Network, TaskAddress
from swarm.model.specs import ContainerSpec
from tests.executors.docker.cluster_networks.test_networks import place, run_container, workload
from tests.lab.engines import PREFIX_IPV6, Machine, machines

pytestmark = pytest.mark.needs("own-engine")

SUBNET = "fd12:3456:789a:1::/64"
BACKEND = Network("backend", 1, "10.64.0.0/16", subnet_ipv6=SUBNET)
WEB, NONE = "fd12:3456:789a:1::9", "fd12:3456:789a:1::a"
SERVER = "mkdir /www; hostname >/www/name; exec httpd -f -p '[::]:80' -h /www"
ASKED = 24


@pytest.fixture(scope="module")
def two(image_builder: Callable[[Any], str]) -> Iterator[list[Machine]]:
    with machines(2, image_builder) as made:
        yield made


class Nodes:
    """One node per host, with both nodes connected to the network."""

    def __init__(self, machines: list[Machine], network: Network, stack: AsyncExitStack) -> None:
        self.machines = machines
        self.executors = [machine.executor(f"n{number}") for number, machine in enumerate(machines, 1)]
        self.places = [place(network, 1), place(network, 2)]
        self._stack = stack

    async def task(self, at: int, name: str) -> Running:
        """Start a new container that serves its host name."""
        task = workload(self.places[at], hostname=name)
        runtime = task.spec.task.runtime
        assert isinstance(runtime, ContainerSpec)
        runtime = evolve(runtime, command=("sh", "-c", SERVER))
        task = evolve(task, spec=evolve(task.spec, task=evolve(task.spec.task, runtime=runtime)))
        return await self._stack.enter_async_context(run_container(self.executors[at], task))

    async def serve(self, services: Mapping[str, tuple[str, ...]]) -> None:
        """Route each virtual IP to the given task addresses on both nodes."""
        for executor, mine in zip(self.executors, self.places, strict=True):
            await executor.balance(mine, services)


@asynccontextmanager
async def nodes(machines: list[Machine], network: Network) -> AsyncIterator[Nodes]:
    async with AsyncExitStack() as stack:
        made = Nodes(machines, network, stack)
        peers = frozenset(machine.address for machine in machines)
        for executor, mine in zip(made.executors, made.places, strict=True):
            await executor.connect(mine, peers)
            stack.push_async_callback(executor.disconnect, network.number)
        yield made


async def count_responses(machine: Machine, client: Running, address: str, count: int = 1) -> Counter[str]:
    """Send HTTP requests from the client container to the address, and count the responses by host name or error."""
    ask = f"timeout 3 wget -O- 'http://[{address}]/name' 2>/dev/null || echo code $?"
    script = f"for i in $(seq {count}); do {ask}; done"
    said = await trio.to_thread.run_sync(machine.docker, "exec", client.handle, "sh", "-c", script)
    return Counter(said.split("\n")[:-1])


async def wait_for_response(machine: Machine, client: Running, address: str, name: str) -> None:
    """Wait until the host `name` responds at the address. Its server may still be starting after the container has started."""
    with trio.fail_after(60):
        while {*await count_responses(machine, client, address)} != {name}:
            await trio.sleep(0.1)


async def test_ipv6_virtual_ip_balances_across_tasks_on_all_hosts(two: list[Machine]) -> None:
    async with nodes(two, BACKEND) as it:
        here, there, client = await it.task(0, "here"), await it.task(1, "there"), await it.task(0, "client")
        assert there.addresses == (TaskAddress("backend", "10.64.2.2", "fd12:3456:789a:1::2:2"),)
        await wait_for_response(two[0], client, here.addresses[0].address_ipv6, "here")
        await wait_for_response(two[0], client, there.addresses[0].address_ipv6, "there")
        tasks = (here.addresses[0].address_ipv6, there.addresses[0].address_ipv6)
        await it.serve({WEB: tasks, NONE: (), "10.64.0.9": (here.addresses[0].address,)})
        seen = await count_responses(two[0], client, WEB, ASKED)
        assert {*seen} == {"here", "there"} and seen.total() == ASKED
        seen = await count_responses(two[1], there, WEB, ASKED)
        assert {*seen} == {"here", "there"}, "a task that uses its own service reaches itself too"
        await it.serve({WEB: tasks[1:], NONE: ()})
        assert {*await count_responses(two[0], client, WEB, ASKED)} == {"there"}
        await it.serve({WEB: tasks[1:]})
        assert {*await count_responses(two[0], client, NONE)} == {"code 1"}, "it is refused"
        await it.serve({})
        assert f"{WEB}/128" not in two[0].run("ip", "addr", "show", "swarm-1")
    for machine in two:
        assert "swarm" not in machine.run("ip", "-brief", "link") + machine.run("nft", "list", "tables")


async def test_externally_removed_ipv6_rules_and_addresses_are_restored(
    two: list[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(networks, "REPAIR_INTERVAL_S", 0.2)
    async with nodes(two, BACKEND) as it, trio.open_nursery() as nursery:
        web, client = await it.task(1, "web"), await it.task(0, "client")
        await it.serve({WEB: (web.addresses[0].address_ipv6,)})
        await wait_for_response(two[0], client, WEB, "web")
        nursery.start_soon(it.executors[0].run)
        for command in ("nft delete table ip6 swarm-1", f"ip -6 addr del {WEB}/128 dev swarm-1"):
            two[0].run(*command.split())
            await wait_for_response(two[0], client, WEB, "web")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("is_internal", [False, True])
async def test_ipv6_egress_is_blocked_only_on_internal_network(two: list[Machine], is_internal: bool) -> None:
    """The outside world has no route to the containers' own addresses."""
    async with nodes(two, evolve(BACKEND, is_internal=is_internal)) as it:
        client = await it.task(0, "client")
        ping = ("exec", client.handle, "sh", "-c", f"ping -c 1 -W 2 {PREFIX_IPV6}fe || true")
        said = await trio.to_thread.run_sync(two[0].docker, *ping)
        assert ("1 packets received" in said) is not is_internal


async def test_ipv6_addresses_are_not_tentative_when_first_container_starts(two: list[Machine]) -> None:
    """The kernel must skip duplicate address detection for the bridge's address."""
    addresses = "ip -6 addr show scope global"
    async with nodes(two, BACKEND) as it:
        said = two[0].run(*addresses.split(), "dev", "swarm-1")
        assert BACKEND.subnet_ipv6.removesuffix(":/64") in said and "tentative" not in said
        client = await it.task(0, "client")
        said = two[0].docker("exec", client.handle, *addresses.split())
        assert "scope global" in said and "tentative" not in said


async def test_ipv6_subnet_that_overlaps_host_route_is_rejected(two: list[Machine]) -> None:
    executor = two[0].executor("n1")
    two[0].run("ip", "addr", "add", "fd12:3456:789a:1::5:5/64", "dev", "net", "nodad")
    with pytest.raises(
        ExecutorError, match=r"on this host: fd12:3456:789a:1::/64 on net; create the network with a different"
    ):
        await executor.connect(place(BACKEND, 1), frozenset())
    two[0].run("ip", "addr", "del", "fd12:3456:789a:1::5:5/64", "dev", "net")
