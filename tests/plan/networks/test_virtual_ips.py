"""Tests the allocation of service numbers on networks, and the virtual IPs derived from them."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network

from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.addresses.subnets import compute_node_network, compute_virtual_ips_max, get_virtual_address
from swarm.model.changes import Create, Update
from swarm.model.ids import NodeNumber, RevisionNumber, ServiceId, Version
from swarm.model.objects import Network, Revision, Service
from swarm.model.specs import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarm.model.states import EndpointMode
from swarm.model.store.store import Store
from swarm.plan.networks.virtual_ips import (
    allocate_vip_numbers,
    find_free_vip_number,
    list_networks_without_vip,
    list_virtual_addresses,
)
from swarm.plan.services.revise import revise_service

TINY = Network("tiny", 2, "10.70.0.0/27")
SUBNETS = ("10.0.0.0/8", "10.64.0.0/16", "192.168.0.0/22", "192.168.0.0/24", "192.168.0.0/27")


def service(name: str, *networks: str, mode: EndpointMode = EndpointMode.VIP) -> Service:
    uses = tuple(map(NetworkAttachment, networks))
    return Service(ServiceId(name), ServiceSpec(name, TaskSpec(ContainerSpec("x"), networks=uses), endpoint_mode=mode))


def store_with_services(*services: Service) -> Store:
    """Return a store to which the services were added in order, each with its allocated numbers."""
    store = Store()
    store.apply([[Create(Network("Back", 1, "10.64.0.0/16")), Create(TINY)]], Version(1))
    for one in services:
        add(store, one)
    return store


def add(store: Store, one: Service) -> Service:
    group = Create(allocate_vip_numbers(store, one)), Create(Revision(one.id, RevisionNumber(1), one.spec))
    (refusal,), _ = store.apply([group], Version(store.version + 1))
    found = store.service(one.id)
    assert refusal is None and found is not None
    return found


def test_virtual_ips_are_unique_and_outside_node_ranges() -> None:
    for subnet in SUBNETS:
        first = compute_node_network(Network("x", 1, subnet), NodeNumber(1))
        assert first is not None
        part = IPv4Network(first.virtual_range)
        addresses = [
            IPv4Address(get_virtual_address(subnet, number))
            for number in range(1, compute_virtual_ips_max(Network("x", 1, subnet)) + 1)
        ]
        assert len({*addresses}) == part.num_addresses - 2 and all(it in part for it in addresses)
        assert not {part[0], part[-1]} & {*addresses}, "they look like a network's own"
        assert not IPv4Network(first.range).overlaps(part)


@given(st.text(max_size=8), st.integers(1, 12), st.sets(st.integers(1, 12)))
def test_free_number_is_found_whenever_one_exists(name: str, count: int, taken: set[int]) -> None:
    number = find_free_vip_number(name, count, taken)
    left = {*range(1, count + 1)} - taken
    assert number in left if left else number is None
    assert number == find_free_vip_number(name.swapcase().swapcase(), count, taken)
    usual = find_free_vip_number(name, count, ())
    assert number == usual or usual in taken


def test_recreated_service_gets_the_same_virtual_ip() -> None:
    first, again = (
        list_virtual_addresses(store := store_with_services(service("db", "back")), *store.services()) for _ in range(2)
    )
    assert first == again and first[0].network == "Back" and first[0].address.startswith("10.64.0.")


def test_numbers_are_allocated_only_for_networks_in_the_current_spec() -> None:
    store = store_with_services(service("db", "back", "tiny"), service("old", "back", mode=EndpointMode.DNSRR))
    db, old = store.services()
    assert {*db.numbers} == {"back", "tiny"} and not old.numbers and not list_networks_without_vip(store, old)
    moved = evolve(db, spec=service("db", "back").spec)
    assert allocate_vip_numbers(store, moved).numbers == {"back": db.numbers["back"]}
    listed = evolve(db, spec=service("db", "back", mode=EndpointMode.DNSRR).spec)
    assert allocate_vip_numbers(store, listed).numbers == {}


def test_full_network_allocates_no_number_and_keeps_existing_ones() -> None:
    store = store_with_services(*[service(f"s{number}", "tiny") for number in range(compute_virtual_ips_max(TINY))])
    assert sorted(store.networks.get_virtual_ip_owners("tiny")) == [1, 2, 3, 4, 5, 6]
    late = add(store, service("late", "back", "tiny"))
    assert {*late.numbers} == {"back"} and list_networks_without_vip(store, late) == [
        store.networks.get_by_name("tiny")
    ]
    (first, *_) = store.services()
    assert allocate_vip_numbers(store, first) is first and not list_networks_without_vip(store, first)


def test_numbers_are_written_in_the_same_update_as_the_spec() -> None:
    store = store_with_services(service("db", "back", mode=EndpointMode.DNSRR))
    (db,) = store.services()
    group = revise_service(store, db, evolve(db.spec, endpoint_mode=EndpointMode.VIP), db.updated_at)
    assert isinstance(group[0], Update) and isinstance(group[0].object, Service) and group[0].object.numbers
