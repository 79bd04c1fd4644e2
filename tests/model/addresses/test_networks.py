"""Tests for network address allocation, and for the store's constraints on networks."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import MESH_SUBNET
from swarm.model.addresses.subnets import (
    DEFAULT_ADDRESS_POOLS,
    NodeNetwork,
    compute_containers_max,
    compute_node_network,
    compute_node_number_max,
    compute_small_subnet_prefix_lengths,
    compute_virtual_ips_max,
    find_free_subnet,
    get_virtual_address,
    subnets_overlap,
)
from swarm.model.changes import Advance, Change, Create, Delete, Kind, RefusalCode, TransactionRefusal, Update
from swarm.model.codec.changes import decode_transactions, encode_transactions
from swarm.model.codec.plain import dumps
from swarm.model.objects import Network, Revision, Service, TaskAddress, TaskStatus, UpdateStatus
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.store import Store


def apply(store: Store, *changes: Change) -> TransactionRefusal | None:
    (result,), _ = store.apply([changes], store.version + 1)
    return result


def make_spec(*networks: str) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ContainerSpec("nginx"), networks=tuple(map(NetworkAttachment, networks))))


@pytest.fixture
def store() -> Store:
    """Return a store with two networks and a service `web` that is attached to the first."""
    store = Store()
    back, front = Network("Back", 1, "10.64.0.0/16"), Network("front", 2, "10.65.0.0/16")
    assert apply(store, Create(back), Create(front)) is None
    assert apply(store, Create(Service("s", make_spec("back"))), Create(Revision("s", 1, make_spec("back")))) is None
    return store


def set_service_networks(store: Store, *networks: str, state: UpdateState | None = None) -> TransactionRefusal | None:
    """Update `web` to use these networks."""
    service = store.service("s")
    number = service.revision + 1
    status = None if state is None else UpdateStatus(state)
    after = evolve(service, spec=make_spec(*networks), revision=number, previous=service.revision, update_status=status)
    return apply(store, Update(after), Create(Revision("s", number, after.spec)))


# --- addresses -----------------------------------------------------------------------------------------------------
def test_each_node_gets_its_own_address_range() -> None:
    network = Network("back", 3, "10.64.0.0/16")
    assert compute_node_network(network, 7) == NodeNetwork("back", 3, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
    assert compute_node_network(network, 255).range == "10.64.255.0/24"
    assert compute_node_network(network, 0) is None, "a node without a number"
    assert compute_node_network(network, 256) is None, "one more than the subnet has parts for"
    assert [compute_node_number_max(Network("x", 1, subnet)) for subnet in ("10.0.0.0/8", "10.0.0.0/22")] == [65535, 3]


def test_small_subnet_is_split_evenly_between_nodes_and_containers() -> None:
    """Half of the subnet's host bits identify the node."""
    subnets = [Network("x", 1, f"10.0.0.0/{prefix}") for prefix in range(22, 29)]
    assert [(compute_node_number_max(network), compute_containers_max(network)) for network in subnets] == [
        (3, 253),
        (15, 29),
        (15, 13),
        (7, 13),
        (7, 5),
        (3, 5),
        (3, 1),
    ]
    place = compute_node_network(Network("back", 3, "192.168.5.0/24"), 2)
    assert place == NodeNetwork("back", 3, "192.168.5.0/24", "192.168.5.32/28", "192.168.5.33")


SIZES = st.integers(8, 28).map(lambda prefix: (prefix, 0)) | st.integers(0, 300).map(
    compute_small_subnet_prefix_lengths
)


@given(SIZES, st.lists(st.integers(-1, 70000) | st.integers(0, 70), min_size=2, max_size=2, unique=True))
def test_no_two_nodes_share_an_address(size: tuple[int, int], numbers: list[int]) -> None:
    network = Network("back", 1, f"10.0.0.0/{size[0]}", part_prefix=size[1])
    places = [compute_node_network(network, number) for number in numbers]
    assert [place is not None for place in places] == [
        1 <= number <= compute_node_number_max(network) for number in numbers
    ]
    virtual = {IPv4Network(place.virtual_range) for place in places if place is not None}
    assert len(virtual) < 2 and not any(
        place and part.overlaps(IPv4Network(place.range)) for part in virtual for place in places
    )
    assert all(
        IPv4Address(get_virtual_address(network.subnet, compute_virtual_ips_max(network))) in part for part in virtual
    )
    ranges = [IPv4Network(place.range) for place in places if place is not None]
    assert all(part.subnet_of(IPv4Network(network.subnet)) for part in ranges)
    assert len(ranges) < 2 or not ranges[0].overlaps(ranges[1])
    assert all(IPv4Address(place.gateway) in IPv4Network(place.range) for place in places if place is not None)


def test_automatically_allocated_subnets_never_overlap() -> None:
    assert find_free_subnet([]) == "10.64.0.0/16"
    assert find_free_subnet(["192.168.0.0/16", "10.64.9.0/24", "10.65.0.0/16"]) == "10.66.0.0/16"
    taken: list[str] = []
    while (subnet := find_free_subnet(taken)) is not None:
        assert not any(subnets_overlap(subnet, other) for other in taken)
        taken.append(subnet)
    assert len(taken) == 127 and "10.127.0.0/16" not in taken, "the mesh has that one"
    assert find_free_subnet(["10.0.0.0/8"]) is None


SUBNETS = st.builds(
    lambda address, prefix: str(IPv4Network((address, prefix), strict=False)),
    st.integers(int(IPv4Address("10.20.0.0")), int(IPv4Address("10.21.3.255"))),
    st.integers(20, 32),
)


@given(st.lists(SUBNETS, max_size=6), st.sampled_from([22, 23, 24, 26]))
def test_subnet_from_a_custom_pool_is_the_first_free_one(taken: list[str], prefix: int) -> None:
    pools = ("10.20.0.0/22", "10.21.0.0/22")
    all = [subnet for pool in pools for subnet in IPv4Network(pool).subnets(new_prefix=prefix)]
    free = [str(subnet) for subnet in all if not any(subnets_overlap(str(subnet), other) for other in taken)]
    assert find_free_subnet(taken, prefix, pools) == next(iter(free), None)


@given(
    st.lists(st.tuples(st.integers(0, 2**22), st.integers(12, 30)), max_size=30),
    st.sampled_from([16, 19, 20, 22]),
)
def test_a_free_subnet_is_the_first_one_that_fits(taken: list[tuple[int, int]], prefix: int) -> None:
    others = [IPv4Network((int(IPv4Address("10.64.0.0")) + at, bits), strict=False) for at, bits in taken]
    free = (
        it
        for pool in DEFAULT_ADDRESS_POOLS
        for it in IPv4Network(pool).subnets(new_prefix=prefix)
        if not any(map(it.overlaps, [MESH_SUBNET, *others]))
    )
    assert find_free_subnet(map(str, others), prefix) == str(next(free))


def test_small_network_leaves_capacity_for_more_nodes() -> None:
    sizes = [compute_small_subnet_prefix_lengths(nodes) for nodes in (1, 7, 8, 15, 16, 31, 32, 63, 64, 127)]
    assert sizes == [(22, 26), (22, 26), (22, 27), (22, 27), (22, 28), (22, 28), (22, 28), (21, 28), (21, 28), (20, 28)]
    for nodes in range(1, 600):
        prefix, part = compute_small_subnet_prefix_lengths(nodes)
        network = Network("x", 1, f"10.0.0.0/{prefix}", part_prefix=part)
        assert (
            compute_node_number_max(network) >= (2 * nodes if nodes < 32 else nodes * 5 // 4)
            and compute_containers_max(network) >= 13
        )


@pytest.mark.parametrize("subnet", ["", "back", "10.64.0.1/16", "10.64.0.0/33", "fd00::/64"])
def test_invalid_subnet_cannot_be_proposed(subnet: str) -> None:
    """The store compares subnets while it applies a log entry, and it must not fail at that point."""
    with pytest.raises(ValueError, match=r"."):
        Network("back", 1, subnet)


# --- in the store --------------------------------------------------------------------------------------------------
def test_network_names_numbers_and_subnets_are_unique(store: Store) -> None:
    refusal = apply(store, Create(Network("BACK", 3, "10.70.0.0/16")))
    assert (refusal.code, refusal.text) == (RefusalCode.EXISTS, "network back already exists")
    assert apply(store, Create(Network("new", 2, "10.70.0.0/16"))).text == "network front already uses network number 2"
    refusal = apply(store, Create(Network("new", 3, "10.0.0.0/8")))
    assert refusal.text == "subnet 10.0.0.0/8 overlaps subnet 10.64.0.0/16 of network Back"
    one, other = Create(Network("new", 3, "10.70.0.0/16")), Create(Network("newer", 4, "10.70.1.0/24"))
    assert apply(store, one, other).text == "subnet 10.70.1.0/24 overlaps subnet 10.70.0.0/16 of network new"
    assert apply(store, Delete(Kind.NETWORK, "front"), Create(Network("new", 2, "10.65.0.0/16"))) is None


def test_network_is_immutable(store: Store) -> None:
    refusal = apply(store, Update(evolve(store.networks.get_by_name("back"), subnet="10.80.0.0/16")))
    assert (refusal.code, refusal.text) == (
        RefusalCode.IMMUTABLE,
        "network back is immutable; create a new network",
    )


def test_service_can_only_refer_to_existing_networks(store: Store) -> None:
    refusal = set_service_networks(store, "back", "gone")
    assert (refusal.code, refusal.text) == (
        RefusalCode.NOT_FOUND,
        "network gone does not exist, but service web needs it",
    )
    assert set_service_networks(store, "BACK", "front") is None


def test_network_in_use_cannot_be_deleted(store: Store) -> None:
    refusal = apply(store, Delete(Kind.NETWORK, "back"))
    assert (refusal.code, refusal.text) == (RefusalCode.IN_USE, "network back is used by service web")
    assert apply(store, Delete(Kind.NETWORK, "front")) is None
    assert apply(store, Delete(Kind.SERVICE, "s"), Delete(Kind.NETWORK, "back")) is None


def test_network_cannot_be_deleted_while_a_rollback_may_need_it(store: Store) -> None:
    assert set_service_networks(store, "front", state=UpdateState.PAUSED) is None
    assert apply(store, Delete(Kind.NETWORK, "back")).text == (
        "network back is used by service web until the service's update finishes"
    )


def test_name_in_a_different_case_is_not_a_store_key(store: Store) -> None:
    """Otherwise two deletions in one transaction would find the same network twice."""
    assert apply(store, Delete(Kind.NETWORK, "front"), Delete(Kind.NETWORK, "FRONT")) is None
    assert store.networks.get_by_name("front") is None
    assert apply(store, Delete(Kind.NETWORK, "BACK")) is None
    assert store.networks.get_by_name("back") is not None


# --- per-task overhead ---
def test_task_without_networks_has_no_wire_or_memory_overhead() -> None:
    status = TaskStatus(TaskState.RUNNING, 1.5, "started", pid=7)
    assert dumps(status, TaskStatus) == dumps(evolve(status, addresses=()), TaskStatus)
    on_network = evolve(status, addresses=(TaskAddress("back", "10.64.1.2"),))
    assert len(dumps(on_network, TaskStatus)) > len(dumps(status, TaskStatus))
    batch = [(Advance(f"t{number}", status=evolve(status, pid=number)),) for number in range(100)]
    read = decode_transactions(encode_transactions(batch))
    assert read == batch
    assert len({id(change.status.addresses) for (change,) in read}) == 1
