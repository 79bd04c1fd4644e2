"""Networks: whose addresses are whose, and what the store lets become of them."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.published_ports import NODES
from swarm.model.addresses.subnets import (
    POOLS,
    NetworkPlace,
    containers_max,
    free_subnet,
    number_max,
    overlap,
    place_of,
    small_size,
    virtual_address,
    virtual_max,
)
from swarm.model.changes import Advance, Change, Create, Delete, GroupRefusal, Kind, RefusalCode, Update
from swarm.model.codec.changes import decode_groups, encode_groups
from swarm.model.codec.plain import dumps
from swarm.model.objects import Network, Revision, Service, TaskAddress, TaskStatus, UpdateStatus
from swarm.model.specs import ContainerSpec, NetworkUse, ServiceSpec, TaskSpec
from swarm.model.states import TaskState, UpdateState
from swarm.model.store.store import Store


def apply(store: Store, *changes: Change) -> GroupRefusal | None:
    (result,), _ = store.apply([changes], store.version + 1)
    return result


def spec(*networks: str) -> ServiceSpec:
    return ServiceSpec("web", TaskSpec(ContainerSpec("nginx"), networks=tuple(map(NetworkUse, networks))))


@pytest.fixture
def store() -> Store:
    """Two networks; service `web` is on the first."""
    store = Store()
    back, front = Network("Back", 1, "10.64.0.0/16"), Network("front", 2, "10.65.0.0/16")
    assert apply(store, Create(back), Create(front)) is None
    assert apply(store, Create(Service("s", spec("back"))), Create(Revision("s", 1, spec("back")))) is None
    return store


def move(store: Store, *networks: str, state: UpdateState | None = None) -> GroupRefusal | None:
    """Have `web` use these networks from now on."""
    service = store.service("s")
    number = service.revision + 1
    status = None if state is None else UpdateStatus(state)
    after = evolve(service, spec=spec(*networks), revision=number, previous=service.revision, update_status=status)
    return apply(store, Update(after), Create(Revision("s", number, after.spec)))


# --- addresses -----------------------------------------------------------------------------------------------------
def test_every_node_has_its_part() -> None:
    network = Network("back", 3, "10.64.0.0/16")
    assert place_of(network, 7) == NetworkPlace("back", 3, "10.64.0.0/16", "10.64.7.0/24", "10.64.7.1")
    assert place_of(network, 255).range == "10.64.255.0/24"
    assert place_of(network, 0) is None, "a node without a number"
    assert place_of(network, 256) is None, "one more than the subnet has parts for"
    assert [number_max(Network("x", 1, subnet)) for subnet in ("10.0.0.0/8", "10.0.0.0/22")] == [65535, 3]


def test_a_small_subnet_is_shared_evenly() -> None:
    """Half of its free bits number the nodes."""
    subnets = [Network("x", 1, f"10.0.0.0/{prefix}") for prefix in range(22, 29)]
    assert [(number_max(network), containers_max(network)) for network in subnets] == [
        (3, 253),
        (15, 29),
        (15, 13),
        (7, 13),
        (7, 5),
        (3, 5),
        (3, 1),
    ]
    place = place_of(Network("back", 3, "192.168.5.0/24"), 2)
    assert place == NetworkPlace("back", 3, "192.168.5.0/24", "192.168.5.32/28", "192.168.5.33")


SIZES = st.integers(8, 28).map(lambda prefix: (prefix, 0)) | st.integers(0, 300).map(small_size)


@given(SIZES, st.lists(st.integers(-1, 70000) | st.integers(0, 70), min_size=2, max_size=2, unique=True))
def test_no_two_nodes_share_an_address(size: tuple[int, int], numbers: list[int]) -> None:
    network = Network("back", 1, f"10.0.0.0/{size[0]}", part_prefix=size[1])
    places = [place_of(network, number) for number in numbers]
    assert [place is not None for place in places] == [1 <= number <= number_max(network) for number in numbers]
    virtual = {IPv4Network(place.virtual_range) for place in places if place is not None}
    assert len(virtual) < 2 and not any(
        place and part.overlaps(IPv4Network(place.range)) for part in virtual for place in places
    )
    assert all(IPv4Address(virtual_address(network.subnet, virtual_max(network))) in part for part in virtual)
    ranges = [IPv4Network(place.range) for place in places if place is not None]
    assert all(part.subnet_of(IPv4Network(network.subnet)) for part in ranges)
    assert len(ranges) < 2 or not ranges[0].overlaps(ranges[1])
    assert all(IPv4Address(place.gateway) in IPv4Network(place.range) for place in places if place is not None)


def test_a_subnet_that_nobody_chose_overlaps_none() -> None:
    assert free_subnet([]) == "10.64.0.0/16"
    assert free_subnet(["192.168.0.0/16", "10.64.9.0/24", "10.65.0.0/16"]) == "10.66.0.0/16"
    taken: list[str] = []
    while (subnet := free_subnet(taken)) is not None:
        assert not any(overlap(subnet, other) for other in taken)
        taken.append(subnet)
    assert len(taken) == 127 and "10.127.0.0/16" not in taken, "the mesh has that one"
    assert free_subnet(["10.0.0.0/8"]) is None


SUBNETS = st.builds(
    lambda address, prefix: str(IPv4Network((address, prefix), strict=False)),
    st.integers(int(IPv4Address("10.20.0.0")), int(IPv4Address("10.21.3.255"))),
    st.integers(20, 32),
)


@given(st.lists(SUBNETS, max_size=6), st.sampled_from([22, 23, 24, 26]))
def test_a_subnet_of_a_chosen_pool_is_the_first_that_is_free(taken: list[str], prefix: int) -> None:
    pools = ("10.20.0.0/22", "10.21.0.0/22")
    all = [subnet for pool in pools for subnet in IPv4Network(pool).subnets(new_prefix=prefix)]
    free = [str(subnet) for subnet in all if not any(overlap(str(subnet), other) for other in taken)]
    assert free_subnet(taken, prefix, pools) == next(iter(free), None)


@given(
    st.lists(st.tuples(st.integers(0, 2**22), st.integers(12, 30)), max_size=30),
    st.sampled_from([16, 19, 20, 22]),
)
def test_a_free_subnet_is_the_first_one_that_fits(taken: list[tuple[int, int]], prefix: int) -> None:
    others = [IPv4Network((int(IPv4Address("10.64.0.0")) + at, bits), strict=False) for at, bits in taken]
    free = (
        it
        for pool in POOLS
        for it in IPv4Network(pool).subnets(new_prefix=prefix)
        if not any(map(it.overlaps, [NODES, *others]))
    )
    assert free_subnet(map(str, others), prefix) == str(next(free))


def test_a_small_network_has_room_for_more_nodes() -> None:
    sizes = [small_size(nodes) for nodes in (1, 7, 8, 15, 16, 31, 32, 63, 64, 127)]
    assert sizes == [(22, 26), (22, 26), (22, 27), (22, 27), (22, 28), (22, 28), (22, 28), (21, 28), (21, 28), (20, 28)]
    for nodes in range(1, 600):
        prefix, part = small_size(nodes)
        network = Network("x", 1, f"10.0.0.0/{prefix}", part_prefix=part)
        assert number_max(network) >= (2 * nodes if nodes < 32 else nodes * 5 // 4) and containers_max(network) >= 13


@pytest.mark.parametrize("subnet", ["", "back", "10.64.0.1/16", "10.64.0.0/33", "fd00::/64"])
def test_what_is_no_subnet_cannot_be_proposed(subnet: str) -> None:
    """The store compares subnets when it applies an entry, and cannot refuse to go on then."""
    with pytest.raises(ValueError, match=r"."):
        Network("back", 1, subnet)


# --- in the store --------------------------------------------------------------------------------------------------
def test_names_numbers_and_addresses_are_of_one_network_each(store: Store) -> None:
    refusal = apply(store, Create(Network("BACK", 3, "10.70.0.0/16")))
    assert (refusal.code, refusal.text) == (RefusalCode.EXISTS, "network back exists already")
    assert apply(store, Create(Network("new", 2, "10.70.0.0/16"))).text == "network front has number 2 already"
    refusal = apply(store, Create(Network("new", 3, "10.0.0.0/8")))
    assert refusal.text == "subnet 10.0.0.0/8 overlaps 10.64.0.0/16, which is network Back's"
    one, other = Create(Network("new", 3, "10.70.0.0/16")), Create(Network("newer", 4, "10.70.1.0/24"))
    assert apply(store, one, other).text == "subnet 10.70.1.0/24 overlaps 10.70.0.0/16, which is network new's"
    assert apply(store, Delete(Kind.NETWORK, "front"), Create(Network("new", 2, "10.65.0.0/16"))) is None


def test_a_network_never_changes(store: Store) -> None:
    refusal = apply(store, Update(evolve(store.networks.named("back"), subnet="10.80.0.0/16")))
    assert (refusal.code, refusal.text) == (
        RefusalCode.IMMUTABLE,
        "network back never changes; create another one",
    )


def test_a_service_asks_only_for_networks_that_there_are(store: Store) -> None:
    refusal = move(store, "back", "gone")
    assert (refusal.code, refusal.text) == (RefusalCode.NOT_FOUND, "there is no network gone; service web asks for it")
    assert move(store, "BACK", "front") is None


def test_a_network_that_a_service_uses_stays(store: Store) -> None:
    refusal = apply(store, Delete(Kind.NETWORK, "back"))
    assert (refusal.code, refusal.text) == (RefusalCode.IN_USE, "network back is used by service web")
    assert apply(store, Delete(Kind.NETWORK, "front")) is None
    assert apply(store, Delete(Kind.SERVICE, "s"), Delete(Kind.NETWORK, "back")) is None


def test_a_network_stays_while_an_update_may_return_to_it(store: Store) -> None:
    assert move(store, "front", state=UpdateState.PAUSED) is None
    assert apply(store, Delete(Kind.NETWORK, "back")).text == (
        "network back is used by service web until its update is over"
    )


def test_a_name_in_another_case_is_no_store_key(store: Store) -> None:
    """Two deletions in one group would otherwise find the same network twice."""
    assert apply(store, Delete(Kind.NETWORK, "front"), Delete(Kind.NETWORK, "FRONT")) is None
    assert store.networks.named("front") is None
    assert apply(store, Delete(Kind.NETWORK, "BACK")) is None
    assert store.networks.named("back") is not None


# --- what tasks cost -----------------------------------------------------------------------------------------------
def test_a_task_without_networks_is_sent_and_kept_without_a_byte_for_them() -> None:
    status = TaskStatus(TaskState.RUNNING, 1.5, "started", pid=7)
    assert dumps(status, TaskStatus) == dumps(evolve(status, addresses=()), TaskStatus)
    on_network = evolve(status, addresses=(TaskAddress("back", "10.64.1.2"),))
    assert len(dumps(on_network, TaskStatus)) > len(dumps(status, TaskStatus))
    batch = [(Advance(f"t{number}", status=evolve(status, pid=number)),) for number in range(100)]
    read = decode_groups(encode_groups(batch))
    assert read == batch
    assert len({id(change.status.addresses) for (change,) in read}) == 1
