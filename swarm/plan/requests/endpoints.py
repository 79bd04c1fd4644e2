"""Decides whether a new or updated service gets a virtual IP on its networks. Pure."""

from __future__ import annotations

from attrs import evolve

from swarm.model.addresses.subnets import compute_virtual_ips_max
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.ids import ServiceId
from swarm.model.objects import Network, Service
from swarm.model.specs import ServiceSpec
from swarm.model.states import EndpointMode
from swarm.model.store.view import StoreView
from swarm.plan.networks.virtual_ips import allocate_vip_numbers, list_networks_without_vip


def resolve_endpoint_mode(view: StoreView, spec: ServiceSpec) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return the spec with endpoint mode `AUTO` resolved to VIP or DNSRR, and a warning if a network has no free
    virtual IP.
    """
    if spec.endpoint_mode is not EndpointMode.AUTO:
        return spec, ()
    virtual, listed = (evolve(spec, endpoint_mode=mode) for mode in (EndpointMode.VIP, EndpointMode.DNSRR))
    if not view.versions.supports(Feature.ENDPOINT_MODE):
        return listed, ()
    stored = view.get_service_by_name(spec.name) or Service(ServiceId(""), spec)
    full = list_networks_without_vip(view, allocate_vip_numbers(view, evolve(stored, spec=virtual)))
    if full:
        return listed, (
            f"{_describe_exhausted_network(full[0], spec.name)}, so the service name resolves to the addresses of all its tasks",
        )
    return virtual, ()


def check_virtual_ip_capacity(view: StoreView, service: Service) -> None:
    """Raise PRECONDITION if one of the service's networks has no free virtual IP for it."""
    for network in list_networks_without_vip(view, service):
        text = (
            f"{_describe_exhausted_network(network, service.spec.name)}: all {compute_virtual_ips_max(network)} "
            "virtual IPs are in use"
        )
        hint = "use --endpoint-mode dnsrr to resolve the service name to the addresses of all its tasks instead"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})


def _describe_exhausted_network(network: Network, service: str) -> str:
    return f"network {network.name} has no address left for service {service}"
