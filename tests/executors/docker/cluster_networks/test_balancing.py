"""Tests load balancing over service virtual IPs between containers on two hosts, each with its own Docker Engine."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Running
from swarm.executors.docker.cluster_networks import networks
from swarm.model.addresses.subnets import NodeNetwork
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.rule_tables import RuleTable
from tests.executors.docker.cluster_networks.test_networks import BACKEND, place, run_container, workload
from tests.lab.engines import Machine, machines

pytestmark = pytest.mark.needs("own-engine")

WEB, NONE = "10.64.0.9", "10.64.0.10"
ASKED = 24
REMOVALS = (
    "nft delete table ip swarm-1",
    "nft flush chain ip swarm-1 arrived",
    "nft flush chain ip swarm-1 lead",
    "nft flush map ip swarm-1 vips",
    "nft flush map ip swarm-1 members",
    "ip link set swarm-1 type bridge nf_call_iptables 0",
    "ip route del local 10.64.0.0/24 dev swarm-1",
    "ip link set swarm4-1 nomaster",
    "ip link set swarm4-1 down",
    "ip link delete swarm4-1",
    "bridge fdb del 00:00:00:00:00:00 dev swarm4-1 dst {peer}",
)
UNSEEN = (
    "nft flush chain ip swarm-1 refused",
    "nft flush set ip swarm-1 selves",
    "nft delete table bridge swarm-1",
    "nft flush chain bridge swarm-1 passing",
    "nft delete table inet swarm-1",
    "nft flush chain inet swarm-1 judge",
)


@pytest.fixture(scope="module")
def two(image_builder: Callable[[Any], str]) -> Iterator[list[Machine]]:
    with machines(2, image_builder) as made:
        yield made


@pytest.fixture(autouse=True)
def quick_looks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(networks, "REPAIR_INTERVAL_S", 0.2)


async def count_responses(machine: Machine, client: Running, address: str, count: int = ASKED) -> Counter[str]:
    """Send HTTP requests from the client container to the address, and count the responses by host name or error."""
    script = f"for i in $(seq {count}); do timeout 2 wget -O- http://{address}/name 2>/dev/null || echo code $?; done"
    said = await trio.to_thread.run_sync(machine.docker, "exec", client.handle, "sh", "-c", script)
    return Counter(said.split("\n")[:-1])


class Cluster:
    """Two nodes on one network, whose containers each serve their host name over HTTP."""

    def __init__(self, machines: list[Machine], stack: AsyncExitStack) -> None:
        self.machines = machines
        self.executors = [machine.executor(f"n{number}") for number, machine in enumerate(machines, 1)]
        self.places: list[NodeNetwork] = [place(BACKEND, 1), place(BACKEND, 2)]
        self._stack = stack

    async def task(self, at: int, name: str) -> Running:
        """Start a new container on the host with index `at`."""
        task = workload(self.places[at], hostname=name)
        running = await self._stack.enter_async_context(run_container(self.executors[at], task))
        write = "until [ -d /www ]; do :; done; hostname >/www/name"
        await trio.to_thread.run_sync(self.machines[at].docker, "exec", running.handle, "sh", "-c", write)
        return running

    async def serve(self, **services: list[Running]) -> None:
        """Configure both nodes with the backend tasks of `web` and of the service whose virtual IP is `NONE`."""
        addresses = {"web": WEB, "none": NONE}
        wanted = {
            addresses[name]: tuple(sorted(it.addresses[0].address for it in its)) for name, its in services.items()
        }
        for executor, mine in zip(self.executors, self.places, strict=True):
            await executor.balance(mine, wanted)


@asynccontextmanager
async def cluster(machines: list[Machine], *, is_internal: bool = False) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        made = Cluster(machines, stack)
        made.places = [evolve(place, is_internal=is_internal) for place in made.places]
        peers = frozenset(machine.address for machine in machines)
        for executor, mine in zip(made.executors, made.places, strict=True):
            await executor.connect(mine, peers)
            stack.push_async_callback(executor.disconnect, BACKEND.number)
        yield made


@pytest.mark.parametrize("is_internal", [False, True])
async def test_virtual_ip_balances_across_tasks_on_all_hosts(two: list[Machine], is_internal: bool) -> None:
    async with cluster(two, is_internal=is_internal) as it:
        here, there, other = await it.task(0, "here"), await it.task(1, "there"), await it.task(0, "client")
        await it.serve(web=[here, there], none=[])
        seen = await count_responses(two[0], other, WEB)
        assert {*seen} == {"here", "there"} and seen.total() == ASKED
        seen = await count_responses(two[1], there, WEB)
        assert {*seen} == {"here", "there"}, "a task that uses its own service reaches itself too"
        page = await trio.to_thread.run_sync(
            two[0].docker, "exec", other.handle, "wget", "-qO-", f"http://{WEB}/cgi-bin/who"
        )
        assert page.strip() == other.addresses[0].address, "tasks see who asks"

        await it.serve(web=[there], none=[])
        assert {*await count_responses(two[0], other, WEB)} == {"there"}
        (refused,) = await count_responses(two[0], other, "10.64.0.77", 1)
        assert refused == "code 1"
        (late,) = await count_responses(two[0], other, NONE, 1)
        assert late == "code 143", "the next task may come any moment"


async def test_externally_removed_rules_and_devices_are_restored(two: list[Machine]) -> None:
    async with cluster(two) as it, trio.open_nursery() as nursery:
        web, client = await it.task(1, "web"), await it.task(0, "client")
        await it.serve(web=[web])
        assert {*await count_responses(two[0], client, WEB, 1)} == {"web"}
        nursery.start_soon(it.executors[0].run)
        for command in REMOVALS:
            two[0].run(*command.format(peer=two[1].address).split())
            with trio.fail_after(60):
                while {*await count_responses(two[0], client, WEB, 1)} != {"web"}:
                    await trio.sleep(0.1)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("command", UNSEEN)
async def test_externally_removed_isolation_rules_are_restored(two: list[Machine], command: str) -> None:
    """Clients do not notice when these rules are missing, so the test compares rule counts."""
    async with cluster(two) as it, trio.open_nursery() as nursery:
        await it.serve(web=[await it.task(0, "web")])
        tables = [("ip", "swarm-1"), ("bridge", "swarm-1"), ("inet", "swarm-1")]
        links = NetworkDevices(two[0].inside, two[0].open_socket)
        before = await links.get_table_sizes([RuleTable(*table) for table in tables])
        nursery.start_soon(it.executors[0].run)
        two[0].run(*command.split())
        with trio.fail_after(60):
            while await links.get_table_sizes([RuleTable(*table) for table in tables]) != before:
                await trio.sleep(0.1)
        nursery.cancel_scope.cancel()


async def test_two_nodes_on_one_host_can_apply_same_balancing_rules(two: list[Machine]) -> None:
    """Each node finds that the other node has already made the change."""
    async with cluster(two) as it:
        one, other, client = await it.task(1, "one"), await it.task(1, "other"), await it.task(0, "client")
        twin = two[0].executor("twin")
        tasks = {"one": one, "other": other}
        for names in ({"one"}, {"one", "other"}, {"other"}):
            wanted = [tasks[name] for name in names]
            await it.serve(web=wanted)
            await twin.balance(it.places[0], {WEB: [task.addresses[0].address for task in wanted]})
            assert {*await count_responses(two[0], client, WEB)} == names
        await it.serve()
        (refused,) = await count_responses(two[0], client, WEB, 1)
        assert refused != "other"
