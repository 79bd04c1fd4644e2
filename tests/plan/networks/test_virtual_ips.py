"""The numbers of services on networks, and the addresses that follow."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.subnets import place_of, virtual_address, virtual_max
from swarm.model.changes import Create, Update
from swarm.model.ids import NodeNumber, RevisionNumber, ServiceId, Version
from swarm.model.objects import Network, Revision, Service
from swarm.model.specs import ContainerSpec, NetworkUse, ServiceSpec, TaskSpec
from swarm.model.states import EndpointMode
from swarm.model.store.store import Store
from swarm.plan.networks.virtual_ips import free_number, virtual_addresses, with_numbers, without_number
from swarm.plan.services.revise import revise

TINY = Network("tiny", 2, "10.70.0.0/27")
SUBNETS = ("10.0.0.0/8", "10.64.0.0/16", "192.168.0.0/22", "192.168.0.0/24", "192.168.0.0/27")


def service(name: str, *networks: str, mode: EndpointMode = EndpointMode.VIP) -> Service:
    uses = tuple(map(NetworkUse, networks))
    return Service(ServiceId(name), ServiceSpec(name, TaskSpec(ContainerSpec("x"), networks=uses), endpoint_mode=mode))


def stored(*services: Service) -> Store:
    """A store to which the services were added one after the other, each with the numbers that it gets."""
    store = Store()
    store.apply([[Create(Network("Back", 1, "10.64.0.0/16")), Create(TINY)]], Version(1))
    for one in services:
        add(store, one)
    return store


def add(store: Store, one: Service) -> Service:
    group = Create(with_numbers(store, one)), Create(Revision(one.id, RevisionNumber(1), one.spec))
    (refusal,), _ = store.apply([group], Version(store.version + 1))
    found = store.service(one.id)
    assert refusal is None and found is not None
    return found


def test_virtual_addresses_are_no_nodes_and_all_differ() -> None:
    for subnet in SUBNETS:
        first = place_of(Network("x", 1, subnet), NodeNumber(1))
        assert first is not None
        part = IPv4Network(first.virtual_range)
        addresses = [
            IPv4Address(virtual_address(subnet, number))
            for number in range(1, virtual_max(Network("x", 1, subnet)) + 1)
        ]
        assert len({*addresses}) == part.num_addresses - 2 and all(it in part for it in addresses)
        assert not {part[0], part[-1]} & {*addresses}, "they look like a network's own"
        assert not IPv4Network(first.range).overlaps(part)


@given(st.text(max_size=8), st.integers(1, 12), st.sets(st.integers(1, 12)))
def test_a_number_is_free_and_there_is_one_while_any_is(name: str, count: int, taken: set[int]) -> None:
    number = free_number(name, count, taken)
    left = {*range(1, count + 1)} - taken
    assert number in left if left else number is None
    assert number == free_number(name.swapcase().swapcase(), count, taken)
    usual = free_number(name, count, ())
    assert number == usual or usual in taken


def test_a_service_that_is_made_again_has_its_address_back() -> None:
    first, again = (virtual_addresses(store := stored(service("db", "back")), *store.services()) for _ in range(2))
    assert first == again and first[0].network == "Back" and first[0].address.startswith("10.64.0.")


def test_only_networks_of_the_present_spec_have_a_number() -> None:
    store = stored(service("db", "back", "tiny"), service("old", "back", mode=EndpointMode.DNSRR))
    db, old = store.services()
    assert {*db.numbers} == {"back", "tiny"} and not old.numbers and not without_number(store, old)
    moved = evolve(db, spec=service("db", "back").spec)
    assert with_numbers(store, moved).numbers == {"back": db.numbers["back"]}
    listed = evolve(db, spec=service("db", "back", mode=EndpointMode.DNSRR).spec)
    assert with_numbers(store, listed).numbers == {}


def test_a_full_network_has_none_left_and_a_service_keeps_its_own() -> None:
    store = stored(*[service(f"s{number}", "tiny") for number in range(virtual_max(TINY))])
    assert sorted(store.networks.holders("tiny")) == [1, 2, 3, 4, 5, 6]
    late = add(store, service("late", "back", "tiny"))
    assert {*late.numbers} == {"back"} and without_number(store, late) == [store.networks.named("tiny")]
    (first, *_) = store.services()
    assert with_numbers(store, first) is first and not without_number(store, first)


def test_the_numbers_are_written_with_the_spec() -> None:
    store = stored(service("db", "back", mode=EndpointMode.DNSRR))
    (db,) = store.services()
    group = revise(store, db, evolve(db.spec, endpoint_mode=EndpointMode.VIP), db.updated_at)
    assert isinstance(group[0], Update) and isinstance(group[0].object, Service) and group[0].object.numbers
