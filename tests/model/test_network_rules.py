"""What is allowed of services that use networks."""

from __future__ import annotations

import pytest

from swarm.model.rules.network_rules import ALIASES_MAX, NETWORKS_OF_TASK_MAX
from swarm.model.rules.validate import problems
from swarm.model.specs import (
    ContainerSpec,
    GenericSpec,
    NetworkUse,
    Port,
    ProcessSpec,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NetworkMode
from swarm.model.text.quote import quoted

CONTAINER = ContainerSpec("nginx")


def wrong(*networks: NetworkUse, runtime: RuntimeSpec = CONTAINER) -> list[str]:
    return problems(ServiceSpec("web", TaskSpec(runtime, networks=networks)))


def test_a_container_may_be_on_several_networks_with_further_names() -> None:
    aliases = ("db", "DB-1", "db_1", "db.example.com", "a" * 63)
    assert wrong(NetworkUse("back", aliases), NetworkUse("front")) == []


@pytest.mark.parametrize("alias", ["", ".", "db.", "-db", "d b", "a" * 64, ".".join(["a" * 50] * 6), "db\n"])
def test_an_alias_is_a_host_name(alias: str) -> None:
    assert wrong(NetworkUse("back", (alias,))) == [
        f"network back: alias {quoted(alias)} is not a host name like db or db.example.com"
    ]


def test_networks_are_for_containers_with_a_network_of_their_own() -> None:
    back = NetworkUse("back")
    process = wrong(back, runtime=ProcessSpec(("true",)))
    assert process == ["networks are for containers; a process task has those of its node"]
    assert wrong(back, runtime=GenericSpec("wasm")) == [
        "networks are for containers; a wasm task has those of its node"
    ]
    host = ContainerSpec("nginx", network=NetworkMode.HOST)
    assert wrong(back, runtime=host) == ["a container with its host's network cannot be on others: leave out either"]


def test_a_network_is_named_once_in_any_case() -> None:
    assert wrong(NetworkUse("back"), NetworkUse("Back")) == ["network Back is named twice"]


def test_a_task_has_a_bounded_number_of_networks_and_names() -> None:
    networks = [NetworkUse(f"n{number}") for number in range(NETWORKS_OF_TASK_MAX + 1)]
    assert wrong(*networks[1:]) == []
    assert wrong(*networks) == ["a task is on 17 networks; 16 are allowed"]
    names = tuple(f"a{number}" for number in range(ALIASES_MAX + 1))
    assert wrong(NetworkUse("back", names[1:])) == []
    assert wrong(NetworkUse("back", names)) == ["network back: 17 aliases; 16 are allowed"]


def test_a_port_may_be_open_at_several_addresses_and_names_be_looked_up_elsewhere() -> None:
    container = ContainerSpec(
        "nginx", dns=("192.0.2.53",), dns_search=(".", "a.example."), dns_options=("rotate", "ndots:2")
    )
    ports = (Port(80, 80, address="127.0.0.1"), Port(80, 80, address="192.0.2.1"))
    assert problems(ServiceSpec("web", TaskSpec(container), ports=ports)) == []
