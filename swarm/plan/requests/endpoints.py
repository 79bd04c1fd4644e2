"""Decides whether a new or changed service gets an address of its own on its networks. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.addresses.subnets import virtual_max
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import ServiceId
from swarm.model.objects import Network, Service
from swarm.model.specs import ServiceSpec
from swarm.model.states import EndpointMode
from swarm.model.store.view import StoreView
from swarm.model.versions import ENDPOINT_MODE
from swarm.plan.networks.virtual_ips import with_numbers, without_number
from swarm.plan.requests.transactions import older_managers


def with_endpoint_mode(view: StoreView, spec: ServiceSpec) -> tuple[ServiceSpec, tuple[str, ...]]:
    """The spec with `AUTO` replaced, and a warning when a network has no address left for the service."""
    if spec.endpoint_mode is not EndpointMode.AUTO:
        return spec, ()
    virtual, listed = (evolve(spec, endpoint_mode=mode) for mode in (EndpointMode.VIP, EndpointMode.DNSRR))
    if older_managers(view, ENDPOINT_MODE):
        return listed, ()
    stored = view.service_named(spec.name) or Service(ServiceId(""), spec)
    full = without_number(view, with_numbers(view, evolve(stored, spec=virtual)))
    if full:
        return listed, (f"{_no_address(full[0], spec.name)}: its name leads to the addresses of all its tasks",)
    return virtual, ()


def check_room(view: StoreView, service: Service) -> None:
    """Raise PRECONDITION when one of the service's networks has no address left for it."""
    for network in without_number(view, service):
        text = f"{_no_address(network, service.spec.name)}: {virtual_max(network)} services have one each"
        hint = "--endpoint-mode dnsrr makes its name lead to the addresses of all its tasks instead"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _no_address(network: Network, service: str) -> str:
    return f"network {network.name} has no address left for service {service}"
