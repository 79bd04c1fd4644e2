"""Checks routes against the rest of the store, for the validator and for the leader's requests.

Each function looks only at what a change adds, so a conflict that already exists never blocks an unrelated change.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.ids import ServiceId
from swarm.model.objects import Revision
from swarm.model.published_ports import list_hidden_ports, list_host_ports, list_ingress_ports
from swarm.model.specs import IngressSettings, ServiceSpec
from swarm.model.states import PortProtocol
from swarm.model.store.view import StoreView

_TCP = PortProtocol.TCP.value
_OTHER_PORTS_REMEDY = "choose other ports with `swarm cluster update --ingress-ports 8080,8443`"


def get_ingress_settings(view: StoreView) -> IngressSettings:
    """Return the cluster's ingress settings, or the defaults if there is no cluster object yet."""
    return IngressSettings() if view.cluster is None else view.cluster.settings.ingress


def get_proxy_ports(settings: IngressSettings) -> tuple[int, int]:
    """Return the TCP ports on which the proxies listen."""
    return settings.http_port, settings.https_port


def list_occupied_tcp_ports(spec: ServiceSpec) -> set[int]:
    """Return the TCP ports that the service publishes in either mode, or on which its tasks listen on their nodes."""
    published = {port.published for port in list_ingress_ports(spec) if port.protocol is PortProtocol.TCP}
    return published | {number for protocol, number in list_host_ports(spec) if protocol == _TCP}


def find_port_occupant(view: StoreView, number: int, ignored: ServiceId | None = None) -> str:
    """Return the name of a service, other than `ignored`, that occupies this TCP port, or an empty string."""
    key = (_TCP, number)
    ids = (view.published.get_ingress_owner(key), *view.published.get_host_port_consumers(key))
    services = [view.service(id) for id in ids if id is not None and id != ignored]
    return min((service.spec.name for service in services if service is not None), default="")


def find_route_port_conflicts(view: StoreView, id: ServiceId, spec: ServiceSpec) -> Iterator[str]:
    """Yield a message for each port conflict with routes that storing `spec` for the service `id` would introduce.

    Routes need the proxies' HTTP and HTTPS ports, and their own hidden ports on the routing mesh. No service may
    publish these ports or listen on them on a node, and two services cannot share a hidden port.
    """
    if not (spec.routes or spec.ports):
        return
    service, proxy_ports = view.service(id), get_proxy_ports(get_ingress_settings(view))
    occupied = list_occupied_tcp_ports(spec)
    added = occupied - (set() if service is None else list_occupied_tcp_ports(service.spec))
    is_first_route = bool(spec.routes) and (service is None or not service.spec.routes)
    needs_proxies = bool(spec.routes) or any(other != id for other in view.routes.list_services())
    for number in proxy_ports if needs_proxies else ():
        if number in (occupied if is_first_route else added):
            yield (
                f"routes need port {number}, so service {spec.name} can neither publish it nor listen on it on a node: "
                f"use another port, or {_OTHER_PORTS_REMEDY}"
            )
        elif is_first_route and (name := find_port_occupant(view, number, id)):
            yield _describe_occupied_proxy_port(number, name)
    for number in sorted(added.intersection(view.routes.list_hidden_port_numbers())):
        yield f"port {number}/tcp is the hidden port of a route: use another port"
    for port in list_hidden_ports(spec):
        owner = view.routes.get_hidden_port_owner(port.published)
        if owner != id and (owner is not None or find_port_occupant(view, port.published, id)):
            yield f"hidden port {port.published} was taken by another service in the meantime"


def find_proxy_port_conflicts(view: StoreView, settings: IngressSettings) -> Iterator[str]:
    """Yield a message for each new HTTP or HTTPS port in `settings` that a service already occupies."""
    ports, old_ports = get_proxy_ports(settings), get_proxy_ports(get_ingress_settings(view))
    if ports == get_proxy_ports(IngressSettings()) and not view.routes.has_routes:
        return  # a cluster without routes may always return to the defaults, under which it may publish 80 and 443
    for number in sorted(set(ports).difference(old_ports)):
        if name := find_port_occupant(view, number):
            yield _describe_occupied_proxy_port(number, name)


def _describe_occupied_proxy_port(number: int, service_name: str) -> str:
    remedy = "choose other --ingress-ports" if number in (8080, 8443) else _OTHER_PORTS_REMEDY
    return f"routes need port {number}, which service {service_name} publishes: remove it, or {remedy}"


def find_unseen_revision(view: StoreView, revision: Revision) -> Revision | None:
    """Return another service's revision that was stored after the routes of `revision` were validated and that routes
    an overlapping host, or None. The hosts to which `revision` redirects count too.

    This is an optimistic concurrency check. The `version` of a new revision is the store version against which its
    routes were validated, or 0 if they are unchanged. If this function finds a revision, the store refuses the
    transaction and the leader validates the request again. The rules about hosts therefore need not be part of the
    replicated state machine.
    """
    routes = revision.spec.routes if revision.version else ()
    hosts = {route.host for route in routes}
    hosts.update(view.routes.follow_redirects(route.redirect for route in routes if route.redirect))
    for host in sorted(hosts):
        for other in view.routes.find_overlapping_revisions(host):
            if other.version > revision.version and other.service_id != revision.service_id:
                return other
    return None
