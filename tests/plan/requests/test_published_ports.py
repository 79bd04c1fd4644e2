"""A port on every node belongs to one service, which keeps it."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.docker_api.fields.service import BLANK, read_service
from swarm.docker_api.object_index import ObjectIndex
from swarm.docker_api.service_json import service_json
from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.changes import Create, Delete, Kind, Update
from swarm.model.ids import RaftId, ServiceId
from swarm.model.objects import ManagerStatus, NodeStatus, Service, UpdateStatus
from swarm.model.specs import ClusterSettings, ContainerSpec, NodeDescription, Port, ServiceSpec, TaskSpec
from swarm.model.states import Availability, NodeState, Protocol, PublishMode, Role, UpdateState
from swarm.model.versions import PORTS_ON_EVERY_NODE
from swarm.plan.requests import lookup
from swarm.plan.requests import services as writes
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.published_ports import unserved, with_modes, with_ports
from swarm.plan.requests.settings import update_settings
from swarm.ports.entropy import SeededEntropy
from swarm.runtime.errors import ErrorCode, SwarmError
from tests.plan.requests.world import ME, NOW, World, web

OPEN = Port(80, 8080, is_mode_open=True)
EVERYWHERE = Port(80, 8080, mode=PublishMode.INGRESS)
HERE = Port(80, 8080)


def world_with(*, version: int = PORTS_ON_EVERY_NODE, plugins: tuple[tuple[str, str], ...] = (MESH_PLUGIN,)) -> World:
    world = World()
    description = NodeDescription(hostname="m1", version=version, plugins=plugins)
    world.node("m1", role=Role.MANAGER, manager=ManagerStatus(RaftId(1), "10.0.0.1:4242"), description=description)
    return world


def container(name: str, *ports: Port) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("nginx")), ports=ports)


def accepted(world: World, spec: ServiceSpec, former: Service | None = None) -> ServiceSpec:
    id = None if former is None else former.id
    return with_ports(world.store, with_modes(world.store, spec, former), id)


def refused(world: World, spec: ServiceSpec, former: Service | None = None) -> str:
    with pytest.raises(SwarmError) as error:
        accepted(world, spec, former)
    assert error.value.code is ErrorCode.EXISTS
    return error.value.text


def test_a_port_without_a_mode_is_on_every_node_if_all_managers_know_that() -> None:
    spec = container("web", OPEN)
    assert accepted(world_with(), spec).ports == (EVERYWHERE,)
    assert accepted(world_with(version=PORTS_ON_EVERY_NODE - 1), spec).ports == (HERE,)
    assert accepted(world_with(plugins=()), spec).ports == (HERE,)
    at_address = evolve(OPEN, address="127.0.0.1")
    assert accepted(world_with(), container("web", at_address)).ports == (evolve(HERE, address="127.0.0.1"),)


def test_a_port_without_a_mode_stays_with_its_tasks_while_only_drained_nodes_could_serve_all() -> None:
    world = world_with()
    (manager,) = world.store.nodes()
    world.apply((Update(evolve(manager, spec=evolve(manager.spec, availability=Availability.DRAIN))),))
    assert accepted(world, container("web", OPEN)).ports == (HERE,)


def test_a_service_keeps_its_mode_and_its_number() -> None:
    world = world_with()
    old = find_service(world.store, world.service(container("old", HERE)))
    assert accepted(world, container("old", OPEN), old).ports == (HERE,)
    assert accepted(world, container("old", evolve(OPEN, published=81)), old).ports == (
        evolve(EVERYWHERE, published=81),
    )
    assert accepted(world, container("old", EVERYWHERE), old).ports == (EVERYWHERE,)
    any_port = Port(80, is_mode_open=True)
    first = find_service(world.store, world.service(accepted(world, container("first", any_port))))
    second = find_service(world.store, world.service(accepted(world, container("second", any_port, Port(81, 30002)))))
    assert [port.published for service in (first, second) for port in service.spec.ports] == [30000, 30001, 30002]
    world.apply((Delete(Kind.SERVICE, first.id),))
    assert accepted(world, container("second", any_port), second).ports[0].published == 30001
    assert accepted(world, container("third", any_port)).ports[0].published == 30000


def test_a_port_that_another_service_has_is_refused_by_name() -> None:
    world = world_with()
    web_id = world.service(container("web", EVERYWHERE))
    world.service(container("old", Port(80, 81)))
    taken = "port 8080/tcp is published on every node by service web"
    assert refused(world, container("other", EVERYWHERE)) == taken
    assert refused(world, container("other", HERE)) == taken
    listening = web(name="api", ports=(Port(8080, 90, mode=PublishMode.INGRESS),))
    assert refused(world, listening) == taken, "a process listens at its node's own port"
    assert refused(world, container("other", evolve(EVERYWHERE, published=81))) == (
        "port 81/tcp is in use on the nodes of service old"
    )
    assert refused(world, container("other", evolve(EVERYWHERE, published=4242))) == (
        "port 4242/tcp is the one at which managers listen"
    )
    for number in (4242, 4243, 4244, 4789):
        tunnel = Port(80, number, Protocol.UDP, mode=PublishMode.INGRESS)
        assert refused(world, container("other", tunnel)) == f"port {number}/udp is for packets between the nodes"
    datagrams = evolve(EVERYWHERE, protocol=Protocol.UDP)
    assert accepted(world, container("other", datagrams)).ports == (datagrams,)
    assert accepted(world, container("web", EVERYWHERE), find_service(world.store, web_id)).ports == (EVERYWHERE,)


def test_a_port_stays_with_a_service_that_may_return_to_it() -> None:
    world = world_with()
    id = world.service(container("web", EVERYWHERE))
    service = find_service(world.store, id)
    moved = container("web", evolve(EVERYWHERE, published=81))
    world.apply(writes.update_service(world.store, id, service.version, moved, ME, NOW))
    updating = evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.UPDATING))
    world.apply((Update(updating),))
    assert "by service web" in refused(world, container("other", EVERYWHERE))
    world.apply((Update(evolve(find_service(world.store, id), update_status=UpdateStatus(UpdateState.COMPLETED))),))
    assert accepted(world, container("other", EVERYWHERE)).ports == (EVERYWHERE,)


def test_the_store_refuses_a_port_that_two_requests_wanted_at_once() -> None:
    world = world_with()
    first, second = (Service(ServiceId(name), container(name, EVERYWHERE)) for name in ("a", "b"))
    world.apply((Create(first),))
    refusal = world.judge((Create(second),))
    assert refusal is not None and refusal.text == "port 8080/tcp is published on every node by service a"
    world.apply((Delete(Kind.SERVICE, first.id), Create(second)))
    assert world.store.published.holder(("tcp", 8080)) == "b"


def test_packets_between_nodes_cannot_take_a_published_port() -> None:
    world = world_with()
    world.service(container("web", evolve(EVERYWHERE, protocol=Protocol.UDP)))
    with pytest.raises(SwarmError, match="8080/udp is published on every node by service web"):
        update_settings(
            world.store,
            lookup.the_cluster(world.store).version,
            ClusterSettings(data_path_port=8080),
            SeededEntropy("ports"),
        )


def test_nodes_that_do_not_answer_at_a_port_are_named() -> None:
    world = World()
    for name, state in (("w1", NodeState.READY), ("w2", NodeState.READY), ("w3", NodeState.DOWN)):
        refused = (("8080/tcp", "Address already in use"),) if name != "w1" else (("53/udp", "no"),)
        world.node(name, description=NodeDescription(name, refused_ports=refused), status=NodeStatus(state))
    assert unserved(world.store, container("web", EVERYWHERE)) == (
        "w2 does not answer at port 8080/tcp: Address already in use",
    )
    assert unserved(world.store, container("web", HERE)) == ()


def test_docker_sees_a_number_that_nobody_chose_beside_the_spec() -> None:
    """Programs compare their wish with the spec, and would change it for ever."""
    world = world_with()
    wish = {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "nginx"}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    }
    directory = ObjectIndex(world.store)
    world.service(accepted(world, read_service(wish, BLANK, directory)))
    service = find_service(world.store, "web")

    def shown() -> tuple[object, object]:
        json = service_json(directory, service)
        (wanted,), (real,) = json["Spec"]["EndpointSpec"]["Ports"], json["Endpoint"]["Ports"]
        return wanted.get("PublishedPort", 0), real["PublishedPort"]

    assert shown() == (0, 30000)
    sent = service_json(directory, service)["Spec"]
    assert accepted(world, read_service(sent, service.spec, directory), service) == service.spec, "it keeps the number"
    sent["EndpointSpec"]["Ports"][0]["PublishedPort"] = 8080
    chosen = accepted(world, read_service(sent, service.spec, directory), service)
    service = evolve(service, spec=chosen)
    assert shown() == (8080, 8080)
