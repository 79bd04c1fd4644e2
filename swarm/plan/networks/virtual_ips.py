"""Assigns numbers on networks to services, which determine their virtual addresses. Pure.

A service gets the first free number, starting from a hash of its name. So a service that is created again under its
name usually gets its former address, and another service hardly ever does: a client that looked the name up only once
reaches the same service, or none. The number is stored with the service, so there is nothing to release.
"""

from __future__ import annotations

from collections.abc import Container
from zlib import crc32

from attrs import evolve

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.subnets import virtual_address, virtual_max
from swarm.model.objects import Network, Service, TaskAddress
from swarm.model.states import EndpointMode
from swarm.model.store.view import StoreView


def free_number(name: str, count: int, taken: Container[int]) -> int | None:
    """A number from 1 to `count` for the service with this name. None when all are taken."""
    start = crc32(name.casefold().encode())
    numbers = (1 + (start + step) % count for step in range(count))
    return next((number for number in numbers if number not in taken), None)


def with_numbers(view: StoreView, service: Service) -> Service:
    """The service with a number on each network of its spec, unless the network has none left. Existing numbers
    stay."""
    numbers: dict[str, int] = {}
    for network in _networks(view, service):
        number = service.numbers.get(network.id)
        if number is None:
            holders = view.networks.holders(network.id)
            number = free_number(service.spec.name, virtual_max(network), holders)
        if number is not None:
            numbers[network.id] = number
    return service if numbers == service.numbers else evolve(service, numbers=numbers)


def virtual_addresses(view: StoreView, service: Service) -> tuple[TaskAddress, ...]:
    """The service's own address on each network where it has one."""
    found = [(view.networks.find(key), number) for key, number in service.numbers.items()]
    return tuple([virtual_address_on(it, number) for it, number in found if it is not None])


def virtual_address_on(network: Network, number: int) -> TaskAddress:
    """The address of the service with this number on a network, of each family."""
    ipv6 = networks_ipv6.virtual_address(network.subnet_ipv6, number) if network.subnet_ipv6 else ""
    return TaskAddress(network.name, virtual_address(network.subnet, number), ipv6)


def without_number(view: StoreView, service: Service) -> list[Network]:
    """The networks that had no number left for the service. On them its name leads to all its tasks' addresses."""
    return [network for network in _networks(view, service) if network.id not in service.numbers]


def _networks(view: StoreView, service: Service) -> list[Network]:
    """The networks on which the service should have an address of its own."""
    if service.spec.endpoint_mode is not EndpointMode.VIP:
        return []
    found = [view.networks.named(use.name) for use in service.spec.task.networks]
    return [network for network in found if network is not None]
