"""Tests that an ingress port belongs to exactly one service, which keeps it across updates."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.service_json import render_service
from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.features import Feature
from swarm.model.ids import RaftId, ServiceId
from swarm.model.objects import ManagerStatus, NodeStatus, Service, UpdateStatus
from swarm.model.specs import ClusterSettings, ContainerSpec, NodeDescription, Port, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, PortProtocol, PublishMode, Role, UpdateState
from swarm.plan.requests import lookup
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.published_ports import assign_published_ports, describe_unserved_ports, resolve_publish_modes
from swarm.plan.requests.settings import update_settings
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import ME, NOW, World, web

OPEN = Port(80, 8080, is_mode_open=True)
EVERYWHERE = Port(80, 8080, mode=PublishMode.INGRESS)
HERE = Port(80, 8080)


def world_with(*, version: int = Feature.INGRESS_PORTS, plugins: tuple[tuple[str, str], ...] = (MESH_PLUGIN,)) -> World:
    world = World()
    description = NodeDescription(hostname="m1", version=version, plugins=plugins)
    world.node("m1", role=Role.MANAGER, manager=ManagerStatus(RaftId(1), "10.0.0.1:4242"), description=description)
    return world


def container(name: str, *ports: Port) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("nginx")), ports=ports)


def resolve_ports(world: World, spec: ServiceSpec, former: Service | None = None) -> ServiceSpec:
    id = None if former is None else former.id
    return assign_published_ports(world.store, resolve_publish_modes(world.store, spec, former), id)


def expect_port_conflict(world: World, spec: ServiceSpec, former: Service | None = None) -> str:
    with pytest.raises(SwarmError) as error:
        resolve_ports(world, spec, former)
    assert error.value.code is ErrorCode.EXISTS
    return error.value.text


def test_port_mode_defaults_to_ingress_if_all_managers_support_it() -> None:
    spec = container("web", OPEN)
    assert resolve_ports(world_with(), spec).ports == (EVERYWHERE,)
    assert resolve_ports(world_with(version=Feature.INGRESS_PORTS - 1), spec).ports == (HERE,)
    assert resolve_ports(world_with(plugins=()), spec).ports == (HERE,)
    at_address = evolve(OPEN, address="127.0.0.1")
    assert resolve_ports(world_with(), container("web", at_address)).ports == (evolve(HERE, address="127.0.0.1"),)


def test_port_mode_defaults_to_host_if_only_drained_nodes_have_the_mesh() -> None:
    world = world_with()
    (manager,) = world.store.nodes()
    world.apply((Update(evolve(manager, spec=evolve(manager.spec, availability=Availability.DRAIN))),))
    assert resolve_ports(world, container("web", OPEN)).ports == (HERE,)


def test_service_keeps_its_port_mode_and_assigned_number() -> None:
    world = world_with()
    old = find_service(world.store, world.service(container("old", HERE)))
    assert resolve_ports(world, container("old", OPEN), old).ports == (HERE,)
    assert resolve_ports(world, container("old", evolve(OPEN, published=81)), old).ports == (
        evolve(EVERYWHERE, published=81),
    )
    assert resolve_ports(world, container("old", EVERYWHERE), old).ports == (EVERYWHERE,)
    any_port = Port(80, is_mode_open=True)
    first = find_service(world.store, world.service(resolve_ports(world, container("first", any_port))))
    second = find_service(
        world.store, world.service(resolve_ports(world, container("second", any_port, Port(81, 30002))))
    )
    assert [port.published for service in (first, second) for port in service.spec.ports] == [30000, 30001, 30002]
    world.apply((Delete(Kind.SERVICE, first.id),))
    assert resolve_ports(world, container("second", any_port), second).ports[0].published == 30001
    assert resolve_ports(world, container("third", any_port)).ports[0].published == 30000


def test_conflicting_port_is_rejected_and_its_owner_is_named() -> None:
    world = world_with()
    web_id = world.service(container("web", EVERYWHERE))
    world.service(container("old", Port(80, 81)))
    taken = "port 8080/tcp is published on every node by service web"
    assert expect_port_conflict(world, container("other", EVERYWHERE)) == taken
    assert expect_port_conflict(world, container("other", HERE)) == taken
    listening = web(name="api", ports=(Port(8080, 90, mode=PublishMode.INGRESS),))
    assert expect_port_conflict(world, listening) == taken, "a process listens at its node's own port"
    assert expect_port_conflict(world, container("other", evolve(EVERYWHERE, published=81))) == (
        "port 81/tcp is in use on the nodes that run service old"
    )
    assert expect_port_conflict(world, container("other", evolve(EVERYWHERE, published=4242))) == (
        "port 4242/tcp is reserved: the managers listen on it"
    )
    for number in (4242, 4243, 4244, 4789):
        tunnel = Port(80, number, PortProtocol.UDP, mode=PublishMode.INGRESS)
        assert (
            expect_port_conflict(world, container("other", tunnel))
            == f"port {number}/udp is reserved for traffic between nodes"
        )
    datagrams = evolve(EVERYWHERE, protocol=PortProtocol.UDP)
    assert resolve_ports(world, container("other", datagrams)).ports == (datagrams,)
    assert resolve_ports(world, container("web", EVERYWHERE), find_service(world.store, web_id)).ports == (EVERYWHERE,)


def test_port_stays_reserved_while_an_update_may_roll_back() -> None:
    world = world_with()
    id = world.service(container("web", EVERYWHERE))
    service = find_service(world.store, id)
    moved = container("web", evolve(EVERYWHERE, published=81))
    world.apply(service_requests.update_service(world.store, id, service.version, moved, ME, NOW))
    updating = evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.UPDATING))
    world.apply((Update(updating),))
    assert "by service web" in expect_port_conflict(world, container("other", EVERYWHERE))
    world.apply((Update(evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.COMPLETED))),))
    assert resolve_ports(world, container("other", EVERYWHERE)).ports == (EVERYWHERE,)


def test_store_rejects_the_second_of_two_concurrent_claims_on_a_port() -> None:
    world = world_with()
    first, second = (Service(ServiceId(name), container(name, EVERYWHERE)) for name in ("a", "b"))
    world.apply((Create(first),))
    refusal = world.judge((Create(second),))
    assert refusal is not None and refusal.text == "port 8080/tcp is published on every node by service a"
    world.apply((Delete(Kind.SERVICE, first.id), Create(second)))
    assert world.store.published.get_ingress_owner(("tcp", 8080)) == "b"


def test_data_path_port_cannot_be_set_to_a_published_port() -> None:
    world = world_with()
    world.service(container("web", evolve(EVERYWHERE, protocol=PortProtocol.UDP)))
    with pytest.raises(SwarmError, match="8080/udp is published on every node by service web"):
        update_settings(
            world.store,
            lookup.require_cluster(world.store).version,
            ClusterSettings(data_path_port=8080),
            SeededEntropy("ports"),
        )


def test_nodes_that_cannot_serve_a_port_are_listed() -> None:
    world = World()
    for name, state in (("w1", NodeState.READY), ("w2", NodeState.READY), ("w3", NodeState.DOWN)):
        refused = (("8080/tcp", "Address already in use"),) if name != "w1" else (("53/udp", "no"),)
        world.node(name, description=NodeDescription(name, refused_ports=refused), status=NodeStatus(state))
    assert describe_unserved_ports(world.store, container("web", EVERYWHERE)) == (
        "w2 is not serving port 8080/tcp: Address already in use",
    )
    assert describe_unserved_ports(world.store, container("web", HERE)) == ()


def test_docker_api_shows_an_assigned_port_in_the_endpoint_not_the_spec() -> None:
    """Clients compare their desired spec with the stored one, and would otherwise keep updating it forever."""
    world = world_with()
    wish = {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    }
    directory = ObjectIndex(world.store)
    world.service(resolve_ports(world, parse_service_spec(wish, BLANK_SERVICE_SPEC, directory)))
    service = find_service(world.store, "web")

    def shown() -> tuple[object, object]:
        json = render_service(directory, service)
        (wanted,), (real,) = json["Spec"]["EndpointSpec"]["Ports"], json["Endpoint"]["Ports"]
        return wanted.get("PublishedPort", 0), real["PublishedPort"]

    assert shown() == (0, 30000)
    sent = render_service(directory, service)["Spec"]
    assert resolve_ports(world, parse_service_spec(sent, service.spec, directory), service) == service.spec, (
        "it keeps the number"
    )
    sent["EndpointSpec"]["Ports"][0]["PublishedPort"] = 8080
    chosen = resolve_ports(world, parse_service_spec(sent, service.spec, directory), service)
    service = evolve(service, spec=chosen)
    assert shown() == (8080, 8080)
