"""Tests what network requests change and return, using a real store and no actors."""

from __future__ import annotations

from ipaddress import IPv6Network

import pytest
from attrs import evolve

from swarm.actors.render_fallback import render_or_fall_back
from swarm.model.addresses.published_ports import TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Advance, Create, Update
from swarm.model.features import Feature
from swarm.model.ids import NodeNumber, RaftId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.objects import ManagerStatus, Network, NodeStatus, Task, TaskAddress, TaskStatus, UpdateStatus
from swarm.model.one_off import OneOff
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    NetworkAttachment,
    NodeDescription,
    Port,
    Route,
    ServiceSpec,
    TaskSpec,
    TunnelKey,
)
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.versions import compute_network_version
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import nodes as node_requests
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.lookup import find_service
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.networks import CreateNetwork, NetworkNode, NetworkService
from tests.plan.requests.world import ME, NOW, World, check_spec, web


class NetworksWorld(World):
    """A store with networks and with services attached to them."""

    def create(self, name: str = "backend", subnet: str = "", **labels: str) -> tuple[Network, tuple[str, ...]]:
        network, warnings = network_requests.build_network(self.store, CreateNetwork(name, subnet, labels), NOW)
        self.apply((Create(network),))
        return network_requests.find_network(self.store, name), warnings

    def using(self, name: str, *uses: NetworkAttachment) -> ServiceId:
        """Create a service as the API does."""
        check_spec(self.store, spec_on_networks(name, *uses))
        return self.service(network_requests.resolve_network_names(self.store, spec_on_networks(name, *uses)))

    def change(self, name: str, *uses: NetworkAttachment) -> None:
        service = find_service(self.store, name)
        spec = network_requests.resolve_network_names(self.store, spec_on_networks(name, *uses))
        self.apply(service_requests.update_service(self.store, service.id, service.version, spec, ME, NOW))

    def running(self, service: ServiceId, slot: int, node: str, address: str, network: str = "backend") -> TaskId:
        task = self.task(service, slot, node_id=node)
        status = TaskStatus(TaskState.RUNNING, at=NOW, addresses=(TaskAddress(network, address),))
        self.apply((Advance(task, status=status),))
        return task

    def remove(self, *names: str) -> tuple[Network, ...]:
        removed, group = network_requests.remove_networks(self.store, names)
        self.apply(group)
        return removed


def spec_on_networks(name: str, *uses: NetworkAttachment) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("app:1"), networks=uses))


@pytest.fixture
def world() -> NetworksWorld:
    return NetworksWorld()


def refusal(error: pytest.ExceptionInfo[SwarmError]) -> tuple[ErrorCode, str, str]:
    return error.value.code, error.value.text, error.value.details.get("hint", "")


def make_description(name: str, *plugins: tuple[str, str], generations: tuple[int, ...] = ()) -> NodeDescription:
    keys = tuple(TunnelKey(generation, f"{name}.{generation}") for generation in generations)
    return NodeDescription(hostname=name, plugins=plugins, tunnel_keys=keys)


def test_network_lists_the_nodes_that_prevent_encryption(world: NetworksWorld) -> None:
    world.create("plain")
    encrypted, _ = network_requests.build_network(world.store, CreateNetwork("vault", is_encrypted=True), NOW)
    world.apply((Create(encrypted),))

    def list_encryption() -> list[str]:
        return [view.encryption for view in network_requests.list_network_views(world.store, render_or_fall_back)]

    assert list_encryption() == ["", "encrypted"]
    world.node("w1", description=make_description("w1", NETWORK_PLUGIN))
    assert list_encryption() == ["no", "encrypted"]
    world.node("w2", description=make_description("w2", NETWORK_PLUGIN, TUNNEL_PLUGIN))
    assert (
        list_encryption()[0]
        == network_requests.build_network_details(world.store, "plain").encryption
        == "partly: w1 has no WireGuard"
    )
    for name in ("w3", "w4", "w5"):
        world.node(name, description=make_description(name, NETWORK_PLUGIN))
    assert list_encryption()[0] == "partly: w1, w3, w4 and 1 more have no WireGuard"


def test_nodes_with_tunnel_keys_rotate_them_on_request(world: NetworksWorld) -> None:
    with pytest.raises(SwarmError, match="no node has WireGuard"):
        node_requests.request_new_tunnel_keys(world.store, ())
    world.node("w1", description=make_description("w1", generations=(3, 4)))
    world.node("w2", description=make_description("w2", generations=(1,)))
    world.node("old")
    wanted = {
        node.description.hostname: node.tunnel_generation
        for node in node_requests.request_new_tunnel_keys(world.store, ())
    }
    assert wanted == {"w1": 5, "w2": 2}
    assert [node.tunnel_generation for node in node_requests.request_new_tunnel_keys(world.store, ("w2",))] == [2]
    with pytest.raises(SwarmError, match="node old has no key to rotate"):
        node_requests.request_new_tunnel_keys(world.store, ("w1", "old"))


# --- creation ------------------------------------------------------------------------------------------------------
def test_a_network_with_ipv6_shows_addresses_of_both_families(world: NetworksWorld) -> None:
    request = CreateNetwork("backend", has_ipv6=True, subnet_ipv6="fd00:0:0::/64")
    network, _ = network_requests.build_network(world.store, request, NOW)
    assert network.subnet_ipv6 == "fd00::/64"
    world.apply((Create(network),))
    node = world.node("w1", number=NodeNumber(3))
    task = world.task(world.using("db", NetworkAttachment("backend")), 1, node_id=node)
    address = TaskAddress("backend", "10.64.3.2", "fd00::3:2")
    world.apply((Advance(task, status=TaskStatus(TaskState.RUNNING, at=NOW, addresses=(address,))),))
    details = network_requests.build_network_details(world.store, "backend")
    assert details.services == (NetworkService("db", (), ("10.64.3.2",), "", ("fd00::3:2",)),)
    assert details.nodes == (NetworkNode("w1", "10.64.3.0/24", 1, "fd00::3:0/112"),)


def test_ipv6_subnets_share_a_cluster_specific_prefix(world: NetworksWorld) -> None:
    made = []
    for name in ("a", "b"):
        network, _ = network_requests.build_network(world.store, CreateNetwork(name, has_ipv6=True), NOW)
        world.apply((Create(network),))
        made.append(IPv6Network(network.subnet_ipv6))
    first, second = made
    assert first != second and first.supernet(new_prefix=48) == second.supernet(new_prefix=48)


@pytest.mark.parametrize(
    ("request_", "text", "hint"),
    [
        (
            CreateNetwork("n", subnet_ipv6="fd00::/64"),
            "'fd00::/64' is an IPv6 subnet, but the network is IPv4-only",
            "--ipv6",
        ),
        (
            CreateNetwork("n", has_ipv6=True, subnet_ipv6="10.8.0.0/16"),
            "'10.8.0.0/16' is not an IPv6 subnet",
            "--subnet",
        ),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fe80::/64"), "choose one within fc00::/7", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd00::/112"), "must be between /48 and /96", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd07::/48"), "overlaps network taken", "--subnet"),
        (
            CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd08::/64"),
            "contains the address of node w6, fd08::6",
            "--subnet",
        ),
        (CreateNetwork("n", has_ipv6=True, mtu=1000), "MTU 1000 is too small for IPv6, which needs 1280", ""),
    ],
)
def test_invalid_ipv6_subnet_is_rejected(world: NetworksWorld, request_: CreateNetwork, text: str, hint: str) -> None:
    world.apply((Create(Network("taken", 1, "10.64.0.0/16", subnet_ipv6="fd07::/64")),))
    world.node("w6", status=NodeStatus(address="fd08::6"))
    with pytest.raises(SwarmError) as error:
        network_requests.build_network(world.store, request_, NOW)
    code, said, advice = refusal(error)
    assert code is ErrorCode.INVALID and text in said and hint in advice


def test_new_network_gets_the_lowest_free_number_and_a_free_subnet(world: NetworksWorld) -> None:
    made = [world.create(name)[0] for name in ("a", "b", "c")]
    assert [(it.number, it.subnet) for it in made] == [(1, "10.64.0.0/16"), (2, "10.65.0.0/16"), (3, "10.66.0.0/16")]
    assert world.remove("B") == (made[1],)
    again, warnings = world.create("d", zone="x")
    assert (again.number, again.subnet, again.labels, again.created_at, warnings) == (
        2,
        "10.65.0.0/16",
        {"zone": "x"},
        NOW,
        (),
    )


def test_later_networks_are_small_unless_an_older_node_lacks_support(world: NetworksWorld) -> None:
    world.node(
        "old", description=NodeDescription(hostname="old", version=Feature.SMALL_NETWORKS - 1), number=NodeNumber(9)
    )
    made = [world.create(f"n{number}")[0] for number in range(18)]
    assert (made[-1].subnet, made[-1].part_prefix) == ("10.81.0.0/16", 0)
    node = next(iter(world.store.nodes()))
    world.apply((Update(evolve(node, description=NodeDescription(hostname="old", version=Feature.SMALL_NETWORKS))),))
    (later, warnings), (last, _) = world.create("later"), world.create("last")
    assert [(it.subnet, it.part_prefix) for it in (later, last)] == [("10.82.0.0/22", 27), ("10.82.4.0/22", 27)]
    assert not warnings and compute_network_version(later) == Feature.SMALL_NETWORKS, (
        "a node that has an older version stays off it"
    )


def test_network_gets_its_options_and_the_clusters_data_path_port(world: NetworksWorld) -> None:
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=ClusterSettings(data_path_port=7789))),))
    found, _ = network_requests.build_network(world.store, CreateNetwork("vault", is_internal=True, mtu=1400), NOW)
    assert (found.is_internal, found.mtu, found.port) == (True, 1400, 7789)
    with pytest.raises(SwarmError, match="MTU 100 is not between 576 and"):
        network_requests.build_network(world.store, CreateNetwork("x", mtu=100), NOW)
    _, (warning,) = network_requests.build_network(world.store, CreateNetwork("small", "192.168.5.0/24"), NOW)
    assert warning == "subnet 192.168.5.0/24 has addresses for only 13 containers per node, on up to 15 nodes"


def test_publishing_ports_on_internal_only_networks_warns(world: NetworksWorld) -> None:
    world.node("n1", description=NodeDescription(executors=("docker",), plugins=(NETWORK_PLUGIN,)))
    world.create("front")
    vault, _ = network_requests.build_network(world.store, CreateNetwork("vault", is_internal=True), NOW)
    world.apply((Create(vault),))
    inside, both = (
        spec_on_networks("db", NetworkAttachment("vault")),
        spec_on_networks("db", NetworkAttachment("vault"), NetworkAttachment("front")),
    )
    (warning,) = check_spec(world.store, evolve(inside, ports=(Port(80, 80),)))
    assert "ports are not published: the service is on internal networks only (vault)" in warning
    routed = evolve(inside, routes=(Route("db.example.com", 80),))
    (warning,) = network_requests.warn_about_unpublished_ports(world.store, routed)
    assert "routes may not reach its tasks: the service is on internal networks only (vault)" in warning
    assert check_spec(world.store, inside) == check_spec(world.store, evolve(both, ports=(Port(80, 80),))) == ()


def test_automatic_subnet_avoids_node_addresses(world: NetworksWorld) -> None:
    world.node("w", status=NodeStatus(address="10.64.0.7"))
    world.node("m", manager=ManagerStatus(RaftId(1), "10.65.0.1:4242"), status=NodeStatus(address="fe80::1"))
    world.node("n", manager=ManagerStatus(RaftId(2), "n.example:4242"))
    assert world.create()[0].subnet == "10.66.0.0/16"


def test_exhausted_address_pool_error_suggests_the_subnet_flag(world: NetworksWorld) -> None:
    world.create("big", "10.64.0.0/10")
    assert world.create("other")[0].subnet == "10.192.0.0/16"
    world.remove("other")
    world.create("all", "10.192.0.0/10")
    with pytest.raises(SwarmError) as error:
        world.create()
    code, text, hint = refusal(error)
    assert (code, text) == (ErrorCode.PRECONDITION, "all subnets in 10.64.0.0/10, 10.192.0.0/10 are in use")
    assert "--subnet" in hint
    assert world.create("small", "10.8.0.0/22")[0].number == 3


@pytest.mark.parametrize(
    ("subnet", "words"),
    [
        ("ten", "invalid subnet 'ten'"),
        ("10.8.1.0/16", "has host bits set"),
        ("fd00::/64", "invalid subnet 'fd00::/64'"),
        ("127.0.0.0/16", "127.0.0.0/16 contains addresses that containers cannot use"),
        ("10.0.0.0/7", "containers cannot use"),
        ("0.0.0.0/0", "containers cannot use"),
        ("10.8.0.0", "10.8.0.0/32 is too small"),
        ("10.8.0.0/29", "the smallest allowed subnet is /28"),
        ("10.64.128.0/20", "overlaps network backend, which uses 10.64.0.0/16"),
        ("192.168.0.0/16", "contains the address of node w, 192.168.1.7"),
    ],
)
def test_invalid_or_conflicting_subnet_is_rejected(world: NetworksWorld, subnet: str, words: str) -> None:
    world.node("w", status=NodeStatus(address="192.168.1.7"))
    world.create()
    with pytest.raises(SwarmError) as error:
        world.create("other", subnet)
    assert error.value.code is ErrorCode.INVALID and words in error.value.text


def test_too_small_or_docker_overlapping_subnet_is_accepted_with_a_warning(world: NetworksWorld) -> None:
    for name in "abcd":
        world.node(name)
    _, warnings = world.create("small", "10.8.0.0/22")
    assert warnings == (
        "subnet 10.8.0.0/22 has addresses for 3 nodes, but the cluster has 4; only 3 can run tasks on this network",
    )
    _, warnings = world.create("docker", "172.16.0.0/12")
    assert len(warnings) == 1 and "172.17.0.0/16, which Docker Engines use" in warnings[0]


@pytest.mark.parametrize(
    ("name", "code", "words"),
    [
        ("Backend", ErrorCode.EXISTS, "network backend already exists"),
        ("", ErrorCode.INVALID, "a network needs a name"),
        ("a b", ErrorCode.INVALID, "'a b' is not allowed"),
        ("Host", ErrorCode.INVALID, "'Host' is reserved"),
        ("none", ErrorCode.INVALID, "'none' is reserved"),
    ],
)
def test_duplicate_or_invalid_name_is_rejected(world: NetworksWorld, name: str, code: ErrorCode, words: str) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.create(name)
    assert error.value.code is code and words in error.value.text


# --- services that use them ----------------------------------------------------------------------------------------
def test_service_spec_stores_the_canonical_network_name(world: NetworksWorld) -> None:
    world.create("Backend")
    world.using("db", NetworkAttachment("backend", ("sql",)))
    assert find_service(world.store, "db").spec.task.networks == (NetworkAttachment("Backend", ("sql",)),)
    spec = web()
    assert network_requests.resolve_network_names(world.store, spec) is spec


def test_error_lists_all_missing_networks_with_create_commands(world: NetworksWorld) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.using("db", NetworkAttachment("a"), NetworkAttachment("backend"), NetworkAttachment("b"))
    assert refusal(error) == (
        ErrorCode.NOT_FOUND,
        "service db needs networks that do not exist: a, b",
        "swarm network create a; swarm network create b",
    )


def test_rollback_to_a_removed_network_is_rejected(world: NetworksWorld) -> None:
    world.create()
    world.using("db", NetworkAttachment("backend"))
    world.change("db")
    service = find_service(world.store, "db")
    world.apply((Update(evolve(service, update_status=UpdateStatus(UpdateState.COMPLETED))),))
    world.remove("backend")
    with pytest.raises(SwarmError) as error:
        service_requests.rollback_service(world.store, "db", RevisionNumber(1), ME, NOW)
    assert error.value.text == "revision 1 of service db needs networks that do not exist: backend"


def test_service_gets_a_warning_if_no_node_supports_networks(world: NetworksWorld) -> None:
    description = NodeDescription(executors=("docker",))
    world.node("a", description=description)
    spec = spec_on_networks("db", NetworkAttachment("backend"))
    (warning,) = check_spec(world.store, spec)
    assert "no node can currently attach containers to a network" in warning
    assert check_spec(world.store, spec_on_networks("db")) == ()
    world.node("b", description=evolve(description, plugins=(NETWORK_PLUGIN,)))
    assert check_spec(world.store, spec) == ()


def test_history_lists_the_networks_that_changed() -> None:
    before = spec_on_networks("db", NetworkAttachment("a"), NetworkAttachment("b"), NetworkAttachment("c"))
    after = spec_on_networks("db", NetworkAttachment("b", ("sql",)), NetworkAttachment("c"), NetworkAttachment("d"))
    assert describe_spec_changes(before, after) == ["network a removed", "network b", "network d added"]


# --- removal -------------------------------------------------------------------------------------------------------
def test_removing_networks_in_use_fails_and_lists_all_consumers(world: NetworksWorld) -> None:
    world.create()
    world.create("front")
    world.create("free")
    world.using("web", NetworkAttachment("front"), NetworkAttachment("backend"))
    world.using("db", NetworkAttachment("backend"))
    with pytest.raises(SwarmError) as error:
        world.remove("free", "backend", "front")
    assert refusal(error) == (
        ErrorCode.PRECONDITION,
        "network backend is used by services db, web; network front is used by service web",
        "swarm svc update db --network-rm backend; swarm svc update web --network-rm backend; "
        "swarm svc update web --network-rm front",
    )
    assert len(network_requests.list_network_views(world.store, render_or_fall_back)) == 3
    assert [network.name for network in world.remove("FREE", "free")] == ["free"]


def test_network_that_an_unfinished_update_may_roll_back_to_is_kept(world: NetworksWorld) -> None:
    world.create()
    world.using("db", NetworkAttachment("backend"))
    world.change("db")
    service = find_service(world.store, "db")
    world.apply((Update(evolve(service, update_status=UpdateStatus(UpdateState.UPDATING))),))
    with pytest.raises(SwarmError) as error:
        world.remove("backend")
    assert error.value.text == "an unfinished update of service db may roll back to network backend"


def test_network_is_kept_while_a_one_off_task_uses_it(world: NetworksWorld) -> None:
    world.create()
    node = world.node("w", number=NodeNumber(1))
    db = world.using("db", NetworkAttachment("backend"))
    status = TaskStatus(TaskState.RUNNING, at=NOW, addresses=(TaskAddress("backend", "10.64.1.2"),))
    task = Task(TaskId("once"), db, RevisionNumber(1), Slot(1), node, status=status, one_off=OneOff(node))
    world.apply((Create(task),))
    details = network_requests.build_network_details(world.store, "backend")
    assert not details.services[0].addresses and details.nodes
    world.apply(service_requests.remove_service(world.store, "db")[1])
    with pytest.raises(SwarmError, match="network backend is used by one-off task once") as error:
        world.remove("backend")
    assert "swarm task rm once" in refusal(error)[2]
    world.apply((Advance(task.id, TaskState.REMOVE),))
    with pytest.raises(SwarmError, match="still being stopped on w"):
        world.remove("backend")
    world.status(task.id, TaskState.SHUTDOWN)
    assert world.remove("backend")


def test_network_is_kept_until_its_last_task_has_stopped(world: NetworksWorld) -> None:
    world.create()
    node = world.node("w", number=NodeNumber(1))
    db = world.using("db", NetworkAttachment("backend"))
    task = world.running(db, 1, node, "10.64.1.2")
    world.apply(service_requests.remove_service(world.store, "db")[1])
    with pytest.raises(SwarmError) as error:
        world.remove("backend")
    code, text, hint = refusal(error)
    assert (code, text) == (ErrorCode.PRECONDITION, "tasks on network backend are still being stopped on w")
    assert "swarm node rm --force" in hint
    world.status(task, TaskState.SHUTDOWN)
    assert [network.name for network in world.remove("backend")] == ["backend"]


def test_missing_network_cannot_be_removed_or_inspected(world: NetworksWorld) -> None:
    for ask in (lambda: world.remove("no"), lambda: network_requests.build_network_details(world.store, "no")):
        with pytest.raises(SwarmError, match="there is no network 'no'") as error:
            ask()
        assert error.value.code is ErrorCode.NOT_FOUND


# --- inspection ----------------------------------------------------------------------------------------------------
def test_network_details_list_service_addresses_and_nodes(world: NetworksWorld) -> None:
    network, _ = world.create()
    one, two = (world.node(name, number=NodeNumber(number)) for name, number in (("one", 1), ("two", 2)))
    db = world.using("db", NetworkAttachment("backend", ("sql",)))
    world.using("web", NetworkAttachment("backend"))
    world.running(db, 2, one, "10.64.1.2")
    world.running(db, 1, two, "10.64.2.2")
    world.task(db, 3)  # on no node yet
    stopping = world.running(db, 4, two, "10.64.2.3")
    world.apply((Advance(stopping, desired=TaskState.SHUTDOWN),))
    down = world.node("down", number=NodeNumber(3), status=NodeStatus(NodeState.DOWN))
    world.running(db, 5, down, "10.64.3.2")
    details = network_requests.build_network_details(world.store, "BACKEND")
    assert details.network == network
    assert details.services == (
        NetworkService("db", ("sql",), ("10.64.2.2", "10.64.1.2")),
        NetworkService("web"),
    )
    assert details.nodes == (
        NetworkNode("down", "10.64.3.0/24", 1),
        NetworkNode("one", "10.64.1.0/24", 1),
        NetworkNode("two", "10.64.2.0/24", 2),
    )
    (view,) = network_requests.list_network_views(world.store, render_or_fall_back)
    assert (view.network, view.services) == (network, ("db", "web"))


def test_subnets_come_from_the_configured_address_pools(world: NetworksWorld) -> None:
    settings = ClusterSettings(address_pools=("10.20.0.0/25", "2.0.0.0/26"), subnet_prefix=26)
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=settings)),))
    world.node("w", status=NodeStatus(address="10.20.0.1"))
    found = [world.create(name)[0].subnet for name in ("a", "b")]
    assert found == ["10.20.0.64/26", "2.0.0.0/26"]
    with pytest.raises(SwarmError, match=r"all subnets in 10.20.0.0/25, 2.0.0.0/26 are in use"):
        world.create("c")


def test_pool_subnet_too_small_for_all_nodes_is_accepted_with_a_warning(world: NetworksWorld) -> None:
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=ClusterSettings(address_pools=("10.20.0.0/16",)))),))
    for number in range(16):
        world.node(f"w{number}")
    _, warnings = world.create("a")
    assert warnings == (
        "subnet 10.20.0.0/24 has addresses for 15 nodes, but the cluster has 16; only 15 can run tasks on this network",
    )
