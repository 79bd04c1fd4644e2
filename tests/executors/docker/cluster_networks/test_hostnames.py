"""Tests on a real Docker Engine that a program that listens on its hostname is at the address that the mesh uses."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest
import trio
from attrs import evolve

from swarm.executors.base import Workload
from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.cluster_networks import static_addresses
from swarm.executors.docker.cluster_networks.hosts_file import choose_free_address
from swarm.model.access.privileges import Privilege
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.objects import Network
from swarm.model.specs import Confinement, ContainerSpec, Port, Route
from swarm.model.states import PublishMode
from tests.executors.docker.cluster_networks.test_networks import place, run_container, workload
from tests.lab.engines import Machine, machines

pytestmark = pytest.mark.needs("own-engine")

VAULT = place(Network("vault", 1, "10.64.0.0/16", is_internal=True), 1)
FRONT = place(Network("front", 2, "10.65.0.0/16"), 1)
BACK = place(Network("back", 3, "10.66.0.0/16"), 1)
PUBLISHED: dict[str, Any] = {"ports": (Port(80, 8080, mode=PublishMode.INGRESS),)}
ROUTED: dict[str, Any] = {"routes": (Route("shop.test", port=80, hidden_port=61000),)}


@pytest.fixture(scope="module")
def machine(image_builder: Callable[[Any], str]) -> Iterator[Machine]:
    with machines(1, image_builder) as (made,):
        yield made


@pytest.fixture
async def executor(machine: Machine) -> AsyncIterator[DockerExecutor]:
    executor = machine.executor("n1")
    for network in (VAULT, FRONT, BACK):
        await executor.connect(network, frozenset())
    yield executor
    assert not list(machine.directory.glob("n1/**/hosts-*"))


def build_server(*places: NodeNetwork, hostname: str = "", **settings: Any) -> Workload:
    """Build a task that serves its /etc directory at the first address of its hostname."""
    command = ("sh", "-c", 'set -- $(hostname -i); exec httpd -f -p "$1:80" -h /etc')
    spec = ContainerSpec("swarm-test-busybox:latest", command=command, hostname=hostname, hosts=("db:192.0.2.7",))
    plain = workload(*places)
    return evolve(plain, spec=evolve(plain.spec, task=evolve(plain.spec.task, runtime=spec), **settings))


async def fetch_hosts_file(machine: Machine, address: str) -> str:
    for _ in range(100):
        try:
            return machine.run("busybox", "wget", "-qO-", f"http://{address}/hosts")
        except RuntimeError:  # The server may still be starting.
            await trio.sleep(0.1)
    raise AssertionError(f"nothing listens at {address}")


@pytest.mark.parametrize(
    "task",
    [
        build_server(FRONT, BACK, **ROUTED),
        build_server(BACK, FRONT, **PUBLISHED),
        build_server(VAULT, FRONT, hostname="web.shop.test", **ROUTED),
        build_server(
            VAULT, BACK, FRONT, confinement=Confinement("shop", granted=(Privilege.CHOSEN_IMAGE,)), **PUBLISHED
        ),
    ],
    ids=["front-back", "back-front", "internal-first", "confined"],
)
async def test_program_on_its_hostname_is_reachable(machine: Machine, executor: DockerExecutor, task: Workload) -> None:
    async with run_container(executor, task) as running:
        hosts = await fetch_hosts_file(machine, running.published_at)
        assert running.published_at.startswith("10.65.1.")
        assert "192.0.2.7\tdb\n" in hosts
        assert all(f"{each.address}\t" in hosts for each in running.addresses)
        assert len(running.addresses) == len(task.networks)
        machine.docker("exec", running.handle, "sh", "-c", "echo 192.0.2.8 cache >>/etc/hosts")  # as entrypoints do


async def test_start_is_repeated_if_the_address_was_taken_meanwhile(
    machine: Machine, executor: DockerExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def choose_from_outdated_listing(found: Any, excluded: Any, container_id: str) -> str:
        return choose_free_address({**found, "Containers": {}}, excluded, "0")

    monkeypatch.setattr(static_addresses, "choose_free_address", choose_from_outdated_listing)
    async with (
        run_container(executor, build_server(BACK, FRONT, **PUBLISHED)) as first,
        run_container(executor, build_server(BACK, FRONT, **PUBLISHED)) as second,
    ):
        assert first.published_at != second.published_at
        assert second.handle[:12] in await fetch_hosts_file(machine, second.published_at)
