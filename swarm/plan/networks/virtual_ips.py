"""Allocates each service a number on each of its networks, which determines its virtual IP. Pure.

A service gets the first free number, starting from a hash of its name. A service that is recreated under the same name
therefore usually gets its previous address, and another service rarely does, so a client that resolved the name only
once reaches either the same service or nothing. The number is stored with the service, so it never has to be released.
"""

from __future__ import annotations

from collections.abc import Container
from zlib import crc32

from attrs import evolve

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import compute_virtual_ips_max, get_virtual_address
from swarm.model.objects import Network, Service, TaskAddress
from swarm.model.states import EndpointMode
from swarm.model.store.view import StoreView


def find_free_vip_number(name: str, count: int, used_numbers: Container[int]) -> int | None:
    """Return a free number from 1 to `count` for the named service, or None if all are taken."""
    start = crc32(name.casefold().encode())
    numbers = (1 + (start + step) % count for step in range(count))
    return next((number for number in numbers if number not in used_numbers), None)


def allocate_vip_numbers(view: StoreView, service: Service) -> Service:
    """Return the service with a virtual IP number allocated on each of its networks that has a free number. Numbers
    that the service already has are kept.
    """
    numbers: dict[str, int] = {}
    for network in _list_vip_networks(view, service):
        number = service.numbers.get(network.id)
        if number is None:
            holders = view.networks.get_virtual_ip_owners(network.id)
            number = find_free_vip_number(service.spec.name, compute_virtual_ips_max(network), holders)
        if number is not None:
            numbers[network.id] = number
    return service if numbers == service.numbers else evolve(service, numbers=numbers)


def list_virtual_addresses(view: StoreView, service: Service) -> tuple[TaskAddress, ...]:
    """Return the service's virtual IP on each network where it has one."""
    allocations = [(view.networks.find(key), number) for key, number in service.numbers.items()]
    return tuple([compute_virtual_address(network, number) for network, number in allocations if network is not None])


def compute_virtual_address(network: Network, number: int) -> TaskAddress:
    """Return the IPv4 and IPv6 virtual addresses of the service with this number on a network."""
    ipv6 = networks_ipv6.get_virtual_address(network.subnet_ipv6, number) if network.subnet_ipv6 else ""
    return TaskAddress(network.name, get_virtual_address(network.subnet, number), ipv6)


def list_networks_without_vip(view: StoreView, service: Service) -> list[Network]:
    """Return the networks that had no free virtual IP for the service. On these networks, the service's name resolves
    to the addresses of all its tasks.
    """
    return [network for network in _list_vip_networks(view, service) if network.id not in service.numbers]


def _list_vip_networks(view: StoreView, service: Service) -> list[Network]:
    """Return the networks on which the service should have a virtual IP."""
    if service.spec.endpoint_mode is not EndpointMode.VIP:
        return []
    networks = [view.networks.get_by_name(use.name) for use in service.spec.task.networks]
    return [network for network in networks if network is not None]
