"""Tests that a route's port is treated like a published port, but never becomes one."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.model.changes import Create, Update
from swarm.model.errors import SwarmError
from swarm.model.features import Feature
from swarm.model.ids import NodeNumber, RevisionNumber, ServiceId
from swarm.model.objects import Revision, Service
from swarm.model.published_ports import list_host_ports
from swarm.model.specs import ContainerSpec, NodeDescription, ProcessSpec, Route, ServiceSpec, TaskSpec
from swarm.model.states import NetworkMode, PortProtocol
from swarm.plan.published_ports.elements import NftMap, build_port_elements
from swarm.plan.published_ports.entries import Backend, MeshChange, MeshTable, PortMapping, PortPublisher
from swarm.plan.published_ports.relay_targets import compute_relay_targets
from swarm.plan.published_ports.rules import build_hidden_port_elements
from swarm.plan.requests.published_ports import assign_published_ports
from swarm.plan.scheduler.requirements import build_requirements, compute_requirements_key
from tests.plan.published_ports.test_directory import NODES, Cluster

KEY, MAPPINGS = (PortProtocol.TCP, 61000), (PortMapping(61000, 8000),)
ROUTES = (Route("shop.example.com", 8000, hidden_port=61000), Route("www.example.com", redirect="shop.example.com"))
CONTAINER = ServiceSpec("shop", TaskSpec(ContainerSpec("image")), routes=ROUTES)
PROCESS = evolve(CONTAINER, task=TaskSpec(ProcessSpec(("serve",))))


def make_routed_cluster() -> Cluster:
    cluster, id = Cluster(), ServiceId("shop")
    cluster.apply(Create(Service(id, CONTAINER)), Create(Revision(id, RevisionNumber(1), CONTAINER)))
    cluster.task("a", "shop", NODES[1])
    return cluster


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_hidden_ports_are_sent_in_a_field_that_older_nodes_ignore(has_new_leader: bool) -> None:
    cluster = make_routed_cluster()
    if has_new_leader:
        cluster.directory.reset(cluster.store)
    change = cluster.read()
    assert change is not None
    assert [(line.ways, line.hidden) for line in (*change.publishers, *change.backends)] == [((), MAPPINGS)] * 2
    assert cluster.table.is_hidden(KEY) and cluster.found() == {61000: ["a"]}
    assert not cluster.table.get_ports_to_reserve()


def test_only_current_nodes_without_the_mesh_count_as_relays() -> None:
    cluster = make_routed_cluster()
    for id, version in ((NODES[0], Feature.ROUTES - 1), (NODES[2], Feature.ROUTES)):
        node = cluster.store.node(id)
        assert node is not None
        cluster.apply(Update(evolve(node, description=NodeDescription(version=version))))
    cluster.read()
    assert cluster.table.list_relay_nodes() == [3]


def test_task_is_not_exposed_when_its_hidden_port_number_becomes_a_published_port() -> None:
    table, service = MeshTable(), ServiceId("s")
    old, new = (
        Backend("old", service, NodeNumber(1), hidden=MAPPINGS),
        Backend("new", service, NodeNumber(1), "", MAPPINGS),
    )
    table.apply_change(MeshChange(True, (), (PortPublisher(service, "shop", MAPPINGS),), (old, new)))
    assert not table.is_hidden(KEY) and table.list_backends(KEY) == [new] and table.get_ports_to_reserve() == {KEY}
    table.apply_change(MeshChange(gone=(service, "new")))
    assert table.is_hidden(KEY) and table.list_backends(KEY) == [old] and not table.get_ports_to_reserve()


def test_hidden_port_has_its_own_map_and_its_own_kind_of_relay_port() -> None:
    task = Backend("a", ServiceId("s"), NodeNumber(2), hidden=MAPPINGS)
    content = build_port_elements(NodeNumber(1), KEY, [task], is_hidden=True)
    assert {name for name, _ in content} == {NftMap.HIDDEN, NftMap.ROUTED, NftMap.TASKS}
    targets = compute_relay_targets(NodeNumber(1), {NodeNumber(2): "10.0.0.2"}, content)
    assert targets == {("hidden", 61000): ["10.0.0.2:61000"]}


def test_proxy_gets_every_mesh_address_of_its_node_as_a_source() -> None:
    content = build_hidden_port_elements(NodeNumber(7), [])
    assert list(content.values()) == [f"10.127.7.{last}" for last in range(256)]
    assert build_hidden_port_elements(NodeNumber(300), ["10.0.0.2", "fd00::2"]) == {(NftMap.RELAYS, "10.0.0.2"): ""}


def test_routed_task_occupies_its_port_only_if_it_listens_on_the_node() -> None:
    on_host = evolve(CONTAINER, task=TaskSpec(ContainerSpec("image", network=NetworkMode.HOST)))
    assert list_host_ports(PROCESS) == list_host_ports(on_host) == (("tcp", 8000),)
    assert list_host_ports(CONTAINER) == ()


def test_routed_process_cannot_listen_on_a_port_that_is_published_on_every_node() -> None:
    cluster = Cluster()
    cluster.service("web", 8000)
    with pytest.raises(SwarmError, match="port 8000/tcp is published on every node by service web"):
        assign_published_ports(cluster.store, PROCESS)


@pytest.mark.parametrize("spec", [CONTAINER, PROCESS])
def test_routed_task_needs_a_node_on_the_mesh(spec: ServiceSpec) -> None:
    networks, redirect = Cluster().store.networks, evolve(spec, routes=ROUTES[1:])
    assert build_requirements(spec, networks).is_published and not build_requirements(redirect, networks).is_published
    assert compute_requirements_key(spec, networks) != compute_requirements_key(redirect, networks)
