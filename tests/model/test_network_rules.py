"""Tests for validating the networks of a service."""

from __future__ import annotations

import pytest

from swarm.model.rules.network_rules import ALIASES_MAX, NETWORKS_PER_TASK_MAX
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import (
    ContainerSpec,
    GenericSpec,
    NetworkAttachment,
    Port,
    ProcessSpec,
    RuntimeSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NetworkMode
from swarm.model.text.quote import quote_input

CONTAINER = ContainerSpec("nginx")


def list_problems(*networks: NetworkAttachment, runtime: RuntimeSpec = CONTAINER) -> list[str]:
    return find_spec_problems(ServiceSpec("web", TaskSpec(runtime, networks=networks)))


def test_container_may_join_several_networks_with_aliases() -> None:
    aliases = ("db", "DB-1", "db_1", "db.example.com", "a" * 63)
    assert list_problems(NetworkAttachment("back", aliases), NetworkAttachment("front")) == []


@pytest.mark.parametrize("alias", ["", ".", "db.", "-db", "d b", "a" * 64, ".".join(["a" * 50] * 6), "db\n"])
def test_alias_must_be_a_valid_hostname(alias: str) -> None:
    assert list_problems(NetworkAttachment("back", (alias,))) == [
        f"network back: alias {quote_input(alias)} is not a host name like db or db.example.com"
    ]


def test_networks_require_a_container_with_its_own_network_namespace() -> None:
    back = NetworkAttachment("back")
    process = list_problems(back, runtime=ProcessSpec(("true",)))
    assert process == ["only containers can join networks; a process task uses its node's network"]
    assert list_problems(back, runtime=GenericSpec("wasm")) == [
        "only containers can join networks; a wasm task uses its node's network"
    ]
    host = ContainerSpec("nginx", network=NetworkMode.HOST)
    assert list_problems(back, runtime=host) == [
        "a container on the host network cannot join other networks: remove either the host network or the other networks"
    ]


def test_duplicate_network_is_rejected_ignoring_case() -> None:
    assert list_problems(NetworkAttachment("back"), NetworkAttachment("Back")) == ["network Back is listed twice"]


def test_number_of_networks_and_aliases_is_limited() -> None:
    networks = [NetworkAttachment(f"n{number}") for number in range(NETWORKS_PER_TASK_MAX + 1)]
    assert list_problems(*networks[1:]) == []
    assert list_problems(*networks) == ["a task is attached to 17 networks; at most 16 are allowed"]
    names = tuple(f"a{number}" for number in range(ALIASES_MAX + 1))
    assert list_problems(NetworkAttachment("back", names[1:])) == []
    assert list_problems(NetworkAttachment("back", names)) == [
        "the service has 17 aliases on network back; at most 16 are allowed"
    ]


def test_port_on_several_addresses_and_custom_dns_are_accepted() -> None:
    container = ContainerSpec(
        "nginx", dns=("192.0.2.53",), dns_search=(".", "a.example."), dns_options=("rotate", "ndots:2")
    )
    ports = (Port(80, 80, address="127.0.0.1"), Port(80, 80, address="192.0.2.1"))
    assert find_spec_problems(ServiceSpec("web", TaskSpec(container), ports=ports)) == []
