"""What requests for networks change and show, decided on a real store without any actor."""

from __future__ import annotations

from ipaddress import IPv6Network

import pytest
from attrs import evolve

from swarm.actors.render_fallback import shown
from swarm.model.addresses.published_ports import TUNNEL_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.changes import Advance, Create, Update
from swarm.model.ids import NodeNumber, RaftId, RevisionNumber, ServiceId, TaskId
from swarm.model.objects import ManagerStatus, Network, NodeStatus, TaskAddress, TaskStatus, UpdateStatus
from swarm.model.rules.spec_changes import changed_fields
from swarm.model.specs import (
    ClusterSettings,
    ContainerSpec,
    NetworkUse,
    NodeDescription,
    Port,
    ServiceSpec,
    TaskSpec,
    TunnelKey,
)
from swarm.model.states import NodeState, TaskState, UpdateState
from swarm.model.versions import SMALL_NETWORKS, network_version
from swarm.plan.requests import networks as network_requests
from swarm.plan.requests import nodes as node_requests
from swarm.plan.requests import services as writes
from swarm.plan.requests.lookup import find_service
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.networks import CreateNetwork, NetworkNode, NetworkService
from tests.plan.requests.world import ME, NOW, World, check_spec, web


class NetworksWorld(World):
    """A store with networks, and services whose containers are on them."""

    def create(self, name: str = "backend", subnet: str = "", **labels: str) -> tuple[Network, tuple[str, ...]]:
        network, warnings = network_requests.new_network(self.store, CreateNetwork(name, subnet, labels), NOW)
        self.apply((Create(network),))
        return network_requests.find_network(self.store, name), warnings

    def using(self, name: str, *uses: NetworkUse) -> ServiceId:
        """Create a service as the API does."""
        check_spec(self.store, on(name, *uses))
        return self.service(network_requests.with_networks(self.store, on(name, *uses)))

    def change(self, name: str, *uses: NetworkUse) -> None:
        service = find_service(self.store, name)
        spec = network_requests.with_networks(self.store, on(name, *uses))
        self.apply(writes.update_service(self.store, service.id, service.version, spec, ME, NOW))

    def running(self, service: ServiceId, slot: int, node: str, address: str, network: str = "backend") -> TaskId:
        task = self.task(service, slot, node_id=node)
        status = TaskStatus(TaskState.RUNNING, at=NOW, addresses=(TaskAddress(network, address),))
        self.apply((Advance(task, status=status),))
        return task

    def remove(self, *names: str) -> tuple[Network, ...]:
        removed, group = network_requests.remove_networks(self.store, names)
        self.apply(group)
        return removed


def on(name: str, *uses: NetworkUse) -> ServiceSpec:
    return ServiceSpec(name, TaskSpec(ContainerSpec("app:1"), networks=uses))


@pytest.fixture
def world() -> NetworksWorld:
    return NetworksWorld()


def refusal(error: pytest.ExceptionInfo[SwarmError]) -> tuple[ErrorCode, str, str]:
    return error.value.code, error.value.text, error.value.details.get("hint", "")


def described(name: str, *plugins: tuple[str, str], generations: tuple[int, ...] = ()) -> NodeDescription:
    keys = tuple(TunnelKey(generation, f"{name}.{generation}") for generation in generations)
    return NodeDescription(hostname=name, plugins=plugins, tunnel_keys=keys)


def test_a_network_says_which_nodes_keep_it_from_being_encrypted(world: NetworksWorld) -> None:
    world.create("plain")
    encrypted, _ = network_requests.new_network(world.store, CreateNetwork("vault", is_encrypted=True), NOW)
    world.apply((Create(encrypted),))

    def list_encryption() -> list[str]:
        return [view.encryption for view in network_requests.network_views(world.store, shown)]

    assert list_encryption() == ["", "encrypted"]
    world.node("w1", description=described("w1", NETWORK_PLUGIN))
    assert list_encryption() == ["no", "encrypted"]
    world.node("w2", description=described("w2", NETWORK_PLUGIN, TUNNEL_PLUGIN))
    assert (
        list_encryption()[0]
        == network_requests.network_details(world.store, "plain").encryption
        == "partly: w1 has no WireGuard"
    )
    for name in ("w3", "w4", "w5"):
        world.node(name, description=described(name, NETWORK_PLUGIN))
    assert list_encryption()[0] == "partly: w1, w3, w4 and 1 more have no WireGuard"


def test_nodes_that_have_keys_replace_them_when_an_operator_asks(world: NetworksWorld) -> None:
    with pytest.raises(SwarmError, match="none has WireGuard"):
        node_requests.with_new_keys(world.store, ())
    world.node("w1", description=described("w1", generations=(3, 4)))
    world.node("w2", description=described("w2", generations=(1,)))
    world.node("old")
    wanted = {
        node.description.hostname: node.tunnel_generation for node in node_requests.with_new_keys(world.store, ())
    }
    assert wanted == {"w1": 5, "w2": 2}
    assert [node.tunnel_generation for node in node_requests.with_new_keys(world.store, ("w2",))] == [2]
    with pytest.raises(SwarmError, match="node old has no key to replace"):
        node_requests.with_new_keys(world.store, ("w1", "old"))


# --- making them ---------------------------------------------------------------------------------------------------
def test_a_network_with_ipv6_shows_addresses_of_both_families(world: NetworksWorld) -> None:
    request = CreateNetwork("backend", has_ipv6=True, subnet_ipv6="fd00:0:0::/64")
    network, _ = network_requests.new_network(world.store, request, NOW)
    assert network.subnet_ipv6 == "fd00::/64"
    world.apply((Create(network),))
    node = world.node("w1", number=NodeNumber(3))
    task = world.task(world.using("db", NetworkUse("backend")), 1, node_id=node)
    address = TaskAddress("backend", "10.64.3.2", "fd00::3:2")
    world.apply((Advance(task, status=TaskStatus(TaskState.RUNNING, at=NOW, addresses=(address,))),))
    details = network_requests.network_details(world.store, "backend")
    assert details.services == (NetworkService("db", (), ("10.64.3.2",), "", ("fd00::3:2",)),)
    assert details.nodes == (NetworkNode("w1", "10.64.3.0/24", 1, "fd00::3:0/112"),)


def test_ipv6_subnets_of_a_cluster_share_a_prefix_of_its_own(world: NetworksWorld) -> None:
    made = []
    for name in ("a", "b"):
        network, _ = network_requests.new_network(world.store, CreateNetwork(name, has_ipv6=True), NOW)
        world.apply((Create(network),))
        made.append(IPv6Network(network.subnet_ipv6))
    first, second = made
    assert first != second and first.supernet(new_prefix=48) == second.supernet(new_prefix=48)


@pytest.mark.parametrize(
    ("request_", "text", "hint"),
    [
        (
            CreateNetwork("n", subnet_ipv6="fd00::/64"),
            "'fd00::/64' is for IPv6, and the network has only IPv4",
            "--ipv6",
        ),
        (
            CreateNetwork("n", has_ipv6=True, subnet_ipv6="10.8.0.0/16"),
            "'10.8.0.0/16' is not an IPv6 subnet",
            "--subnet",
        ),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fe80::/64"), "write one within fc00::/7", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd00::/112"), "is not between /48 and /96", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd07::/48"), "has addresses of network taken", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, subnet_ipv6="fd08::/64"), "has the address of node w6, fd08::6", "--subnet"),
        (CreateNetwork("n", has_ipv6=True, mtu=1000), "MTU 1000 is too short for IPv6, which needs 1280", ""),
    ],
)
def test_an_ipv6_subnet_that_does_not_fit_is_refused(
    world: NetworksWorld, request_: CreateNetwork, text: str, hint: str
) -> None:
    world.apply((Create(Network("taken", 1, "10.64.0.0/16", subnet_ipv6="fd07::/64")),))
    world.node("w6", status=NodeStatus(address="fd08::6"))
    with pytest.raises(SwarmError) as error:
        network_requests.new_network(world.store, request_, NOW)
    code, said, advice = refusal(error)
    assert code is ErrorCode.INVALID and text in said and hint in advice


def test_each_gets_the_lowest_free_number_and_a_free_subnet(world: NetworksWorld) -> None:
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


def test_later_networks_are_small_unless_a_node_could_not_divide_them(world: NetworksWorld) -> None:
    world.node("old", description=NodeDescription(hostname="old", version=SMALL_NETWORKS - 1), number=NodeNumber(9))
    made = [world.create(f"n{number}")[0] for number in range(18)]
    assert (made[-1].subnet, made[-1].part_prefix) == ("10.81.0.0/16", 0)
    node = next(iter(world.store.nodes()))
    world.apply((Update(evolve(node, description=NodeDescription(hostname="old", version=SMALL_NETWORKS))),))
    (later, warnings), (last, _) = world.create("later"), world.create("last")
    assert [(it.subnet, it.part_prefix) for it in (later, last)] == [("10.82.0.0/22", 27), ("10.82.4.0/22", 27)]
    assert not warnings and network_version(later) == SMALL_NETWORKS, "a node that has an older version stays off it"


def test_options_of_a_network_and_the_clusters_port(world: NetworksWorld) -> None:
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=ClusterSettings(data_path_port=7789))),))
    found, _ = network_requests.new_network(world.store, CreateNetwork("vault", is_internal=True, mtu=1400), NOW)
    assert (found.is_internal, found.mtu, found.port) == (True, 1400, 7789)
    with pytest.raises(SwarmError, match="MTU 100 is not between 576 and"):
        network_requests.new_network(world.store, CreateNetwork("x", mtu=100), NOW)
    _, (warning,) = network_requests.new_network(world.store, CreateNetwork("small", "192.168.5.0/24"), NOW)
    assert warning == "subnet 192.168.5.0/24 has addresses for 13 containers on each of 15 nodes"


def test_ports_that_nobody_reaches_are_told(world: NetworksWorld) -> None:
    world.node("n1", description=NodeDescription(executors=("docker",), plugins=(NETWORK_PLUGIN,)))
    world.create("front")
    vault, _ = network_requests.new_network(world.store, CreateNetwork("vault", is_internal=True), NOW)
    world.apply((Create(vault),))
    inside, both = on("db", NetworkUse("vault")), on("db", NetworkUse("vault"), NetworkUse("front"))
    (warning,) = check_spec(world.store, evolve(inside, ports=(Port(80, 80),)))
    assert "its ports are not published: it is on internal networks only (vault)" in warning
    assert check_spec(world.store, inside) == check_spec(world.store, evolve(both, ports=(Port(80, 80),))) == ()


def test_a_subnet_that_nobody_chose_has_no_address_of_a_node(world: NetworksWorld) -> None:
    world.node("w", status=NodeStatus(address="10.64.0.7"))
    world.node("m", manager=ManagerStatus(RaftId(1), "10.65.0.1:4242"), status=NodeStatus(address="fe80::1"))
    world.node("n", manager=ManagerStatus(RaftId(2), "n.example:4242"))
    assert world.create()[0].subnet == "10.66.0.0/16"


def test_when_the_pool_is_empty_the_way_out_is_named(world: NetworksWorld) -> None:
    world.create("big", "10.64.0.0/10")
    assert world.create("other")[0].subnet == "10.192.0.0/16"
    world.remove("other")
    world.create("all", "10.192.0.0/10")
    with pytest.raises(SwarmError) as error:
        world.create()
    code, text, hint = refusal(error)
    assert (code, text) == (ErrorCode.PRECONDITION, "all subnets of 10.64.0.0/10, 10.192.0.0/10 are taken")
    assert "--subnet" in hint
    assert world.create("small", "10.8.0.0/22")[0].number == 3


@pytest.mark.parametrize(
    ("subnet", "words"),
    [
        ("ten", "'ten' is none"),
        ("10.8.1.0/16", "has host bits set"),
        ("fd00::/64", "'fd00::/64' is none"),
        ("127.0.0.0/16", "127.0.0.0/16 has addresses that no container can have"),
        ("10.0.0.0/7", "no container can have"),
        ("0.0.0.0/0", "no container can have"),
        ("10.8.0.0", "10.8.0.0/32 is too small"),
        ("10.8.0.0/29", "/28 is the smallest"),
        ("10.64.128.0/20", "has addresses of network backend, which has 10.64.0.0/16"),
        ("192.168.0.0/16", "has the address of node w, 192.168.1.7"),
    ],
)
def test_a_subnet_that_would_lead_astray_is_refused(world: NetworksWorld, subnet: str, words: str) -> None:
    world.node("w", status=NodeStatus(address="192.168.1.7"))
    world.create()
    with pytest.raises(SwarmError) as error:
        world.create("other", subnet)
    assert error.value.code is ErrorCode.INVALID and words in error.value.text


def test_a_subnet_that_may_not_suffice_is_taken_with_a_warning(world: NetworksWorld) -> None:
    for name in "abcd":
        world.node(name)
    _, warnings = world.create("small", "10.8.0.0/22")
    assert warnings == (
        "subnet 10.8.0.0/22 has addresses for 3 nodes, and the cluster has 4; only 3 can run tasks on it",
    )
    _, warnings = world.create("docker", "172.16.0.0/12")
    assert len(warnings) == 1 and "172.17.0.0/16, which Docker Engines use" in warnings[0]


@pytest.mark.parametrize(
    ("name", "code", "words"),
    [
        ("Backend", ErrorCode.EXISTS, "there is a network backend already"),
        ("", ErrorCode.INVALID, "a network needs a name"),
        ("a b", ErrorCode.INVALID, "'a b' is not allowed"),
        ("Host", ErrorCode.INVALID, "'Host' is taken"),
        ("none", ErrorCode.INVALID, "'none' is taken"),
    ],
)
def test_a_name_that_is_taken_or_wrong_is_refused(world: NetworksWorld, name: str, code: ErrorCode, words: str) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.create(name)
    assert error.value.code is code and words in error.value.text


# --- services that use them ----------------------------------------------------------------------------------------
def test_a_service_names_its_networks_as_they_were_made(world: NetworksWorld) -> None:
    world.create("Backend")
    world.using("db", NetworkUse("backend", ("sql",)))
    assert find_service(world.store, "db").spec.task.networks == (NetworkUse("Backend", ("sql",)),)
    spec = web()
    assert network_requests.with_networks(world.store, spec) is spec


def test_all_networks_that_are_missing_are_named_with_how_to_make_them(world: NetworksWorld) -> None:
    world.create()
    with pytest.raises(SwarmError) as error:
        world.using("db", NetworkUse("a"), NetworkUse("backend"), NetworkUse("b"))
    assert refusal(error) == (
        ErrorCode.NOT_FOUND,
        "service db needs networks that do not exist: a, b",
        "swarm network create a; swarm network create b",
    )


def test_a_rollback_to_a_network_that_is_gone_is_refused(world: NetworksWorld) -> None:
    world.create()
    world.using("db", NetworkUse("backend"))
    world.change("db")
    service = find_service(world.store, "db")
    world.apply((Update(evolve(service, update_status=UpdateStatus(UpdateState.COMPLETED))),))
    world.remove("backend")
    with pytest.raises(SwarmError) as error:
        writes.rollback_service(world.store, "db", RevisionNumber(1), ME, NOW)
    assert error.value.text == "revision 1 of service db needs networks that do not exist: backend"


def test_whoever_asks_for_a_network_that_no_node_can_have_is_warned(world: NetworksWorld) -> None:
    description = NodeDescription(executors=("docker",))
    world.node("a", description=description)
    spec = on("db", NetworkUse("backend"))
    (warning,) = check_spec(world.store, spec)
    assert "no node can put containers on a network now" in warning
    assert check_spec(world.store, on("db")) == ()
    world.node("b", description=evolve(description, plugins=(NETWORK_PLUGIN,)))
    assert check_spec(world.store, spec) == ()


def test_history_tells_which_networks_changed() -> None:
    before = on("db", NetworkUse("a"), NetworkUse("b"), NetworkUse("c"))
    after = on("db", NetworkUse("b", ("sql",)), NetworkUse("c"), NetworkUse("d"))
    assert changed_fields(before, after) == ["network a removed", "network b", "network d added"]


# --- removing them -------------------------------------------------------------------------------------------------
def test_what_services_use_stays_and_all_of_them_are_named(world: NetworksWorld) -> None:
    world.create()
    world.create("front")
    world.create("free")
    world.using("web", NetworkUse("front"), NetworkUse("backend"))
    world.using("db", NetworkUse("backend"))
    with pytest.raises(SwarmError) as error:
        world.remove("free", "backend", "front")
    assert refusal(error) == (
        ErrorCode.PRECONDITION,
        "network backend is used by services db, web; network front is used by service web",
        "swarm svc update db --network-rm backend; swarm svc update web --network-rm backend; "
        "swarm svc update web --network-rm front",
    )
    assert len(network_requests.network_views(world.store, shown)) == 3
    assert [network.name for network in world.remove("FREE", "free")] == ["free"]


def test_what_an_unfinished_update_may_return_to_stays(world: NetworksWorld) -> None:
    world.create()
    world.using("db", NetworkUse("backend"))
    world.change("db")
    service = find_service(world.store, "db")
    world.apply((Update(evolve(service, update_status=UpdateStatus(UpdateState.UPDATING))),))
    with pytest.raises(SwarmError) as error:
        world.remove("backend")
    assert error.value.text == "an unfinished update of service db may return to network backend"


def test_it_stays_until_the_last_task_on_it_has_stopped(world: NetworksWorld) -> None:
    world.create()
    node = world.node("w", number=NodeNumber(1))
    db = world.using("db", NetworkUse("backend"))
    task = world.running(db, 1, node, "10.64.1.2")
    world.apply(writes.remove_service(world.store, "db")[1])
    with pytest.raises(SwarmError) as error:
        world.remove("backend")
    code, text, hint = refusal(error)
    assert (code, text) == (ErrorCode.PRECONDITION, "tasks on network backend are still being stopped, on w")
    assert "swarm node rm --force" in hint
    world.status(task, TaskState.SHUTDOWN)
    assert [network.name for network in world.remove("backend")] == ["backend"]


def test_what_is_not_there_cannot_be_removed_or_shown(world: NetworksWorld) -> None:
    for ask in (lambda: world.remove("no"), lambda: network_requests.network_details(world.store, "no")):
        with pytest.raises(SwarmError, match="there is no network 'no'") as error:
            ask()
        assert error.value.code is ErrorCode.NOT_FOUND


# --- showing them --------------------------------------------------------------------------------------------------
def test_a_network_is_shown_with_where_its_services_are(world: NetworksWorld) -> None:
    network, _ = world.create()
    one, two = (world.node(name, number=NodeNumber(number)) for name, number in (("one", 1), ("two", 2)))
    db = world.using("db", NetworkUse("backend", ("sql",)))
    world.using("web", NetworkUse("backend"))
    world.running(db, 2, one, "10.64.1.2")
    world.running(db, 1, two, "10.64.2.2")
    world.task(db, 3)  # on no node yet
    stopping = world.running(db, 4, two, "10.64.2.3")
    world.apply((Advance(stopping, desired=TaskState.SHUTDOWN),))
    down = world.node("down", number=NodeNumber(3), status=NodeStatus(NodeState.DOWN))
    world.running(db, 5, down, "10.64.3.2")
    details = network_requests.network_details(world.store, "BACKEND")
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
    (view,) = network_requests.network_views(world.store, shown)
    assert (view.network, view.services) == (network, ("db", "web"))


def test_subnets_come_from_the_pools_that_the_founder_chose(world: NetworksWorld) -> None:
    settings = ClusterSettings(address_pools=("10.20.0.0/25", "2.0.0.0/26"), subnet_prefix=26)
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=settings)),))
    world.node("w", status=NodeStatus(address="10.20.0.1"))
    found = [world.create(name)[0].subnet for name in ("a", "b")]
    assert found == ["10.20.0.64/26", "2.0.0.0/26"]
    with pytest.raises(SwarmError, match=r"all subnets of 10.20.0.0/25, 2.0.0.0/26 are taken"):
        world.create("c")


def test_a_subnet_of_a_pool_without_room_for_all_nodes_is_taken_with_a_warning(world: NetworksWorld) -> None:
    cluster = world.store.cluster
    assert cluster is not None
    world.apply((Update(evolve(cluster, settings=ClusterSettings(address_pools=("10.20.0.0/16",)))),))
    for number in range(16):
        world.node(f"w{number}")
    _, warnings = world.create("a")
    assert warnings == (
        "subnet 10.20.0.0/24 has addresses for 15 nodes, and the cluster has 16; only 15 can run tasks on it",
    )
