"""Lists the ports that must pass each node's own firewall, and evaluates the node's denials. Pure.

A firewall may be closed on purpose, so each denial is one of three cases:

- It admits a load balancer: a trusted proxy, or a host outside the cluster that has just connected. Nothing is reported.
- It keeps the clients of routes out, and admits at most the nodes. That is a problem.
- It admits other hosts or a VPN, or it closes only IPv6, a published port, or a port that no route needs. That is a
  suggestion.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_network

from attrs import evolve

from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.objects import Node, Service, Task
from swarm.model.published_ports import list_hidden_ports, list_ingress_ports, listens_on_node
from swarm.model.specs import IngressSettings
from swarm.model.states import PortProtocol, PublishMode, TaskState
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import truncate_node_text
from swarm.plan.doctor.facts import Check, Finding
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.firewalls.facts import Denial, Firewall, InboundPort
from swarm.plan.firewalls.remedies import build_port_commands, describe_persistence, is_known_firewall
from swarm.plan.firewalls.rules import Network
from swarm.plan.formatting import format_list
from swarm.plan.ingress.nodes import is_ingress_node
from swarm.plan.networks.directory import get_node_address

INBOUND_PORTS_MAX = 200
"""The maximum number of ports that one node checks. Those of routes come first."""
FINDINGS_PER_NODE_MAX = 10


class InboundPorts:
    """The ports on which the nodes' own processes receive connections. Those of containers do not pass the INPUT chain."""

    def __init__(self, settings: IngressSettings, nodes: Iterable[Node], *, has_routes: bool) -> None:
        self._settings = settings
        self._proxies = {node.id for node in nodes if has_routes and is_ingress_node(settings, node)}
        self._relayed: dict[InboundPort, str] = {}
        self._of_tasks: defaultdict[NodeId, dict[InboundPort, str]] = defaultdict(dict)

    def add_service(self, service: Service, tasks: Iterable[Task]) -> None:
        spec = service.spec
        for port in list_ingress_ports(spec):
            if port.published and not port.address:
                self._relayed[InboundPort(port.protocol.value, port.published, True, is_marked=True)] = spec.name
        if not listens_on_node(spec):
            return
        for node_id in [task.node_id for task in tasks if task.is_live and task.status.state is TaskState.RUNNING]:
            ports = self._of_tasks[node_id]
            for port in list_hidden_ports(spec) if self._proxies - {node_id} else ():
                ports[InboundPort("tcp", port.target, is_marked=True, is_hidden=True)] = spec.name
            for port in [port for port in spec.ports if not port.address]:
                if port.mode is PublishMode.INGRESS:
                    ports[InboundPort(port.protocol.value, port.target, is_marked=True)] = spec.name
                else:
                    for is_ipv6 in (False, True):
                        ports[InboundPort(port.protocol.value, port.published or port.target, is_ipv6)] = spec.name

    def list_ports(self, examined: ExaminedNode) -> dict[InboundPort, str]:
        """Return the node's ports, each with the name of its service, which is empty for the proxy."""
        numbers = (self._settings.http_port, self._settings.https_port) if examined.node.id in self._proxies else ()
        ports = {InboundPort("tcp", number, is_ipv6): "" for number in numbers for is_ipv6 in (False, True)}
        for port, service in (*self._of_tasks.get(examined.node.id, {}).items(), *self._relayed.items()):
            if len(ports) == INBOUND_PORTS_MAX:
                break
            if port.protocol == PortProtocol.SCTP:  # The parsers of rules know only TCP and UDP, and so does ufw.
                continue
            if examined.has_mesh or not port.is_marked:
                ports.setdefault(port, service)
        return ports


@frozen
class _Closure:
    """The key by which denials are grouped. Denials that share these properties are reported in one finding."""

    firewall: Firewall
    check: Check
    is_hidden: bool
    is_only_ipv6: bool
    others: tuple[str, ...]
    """The admitted ranges that contain no node."""
    vpns: tuple[str, ...]


def check_firewall(
    examined: ExaminedNode,
    ports: Mapping[InboundPort, str],
    denials: Sequence[Denial],
    settings: IngressSettings,
    node_addresses: Sequence[Network],
    optional_ports: Collection[int] = (),
) -> Iterator[Finding]:
    """Yield the findings for a node's denials. `ports` is what the node was asked, as `list_ports` returned it."""
    denials = [it for it in denials if it.port in ports and is_known_firewall(it.firewall)]
    denials = [it for it in denials if not _admits_load_balancer(it, ports[it.port], settings, node_addresses)]
    closed = {(it.port, it.firewall) for it in denials}
    has_ipv6_address = ":" in get_node_address(examined.node)
    groups: defaultdict[_Closure, list[InboundPort]] = defaultdict(list)
    for denial in denials:
        port = denial.port
        check = Check.PUBLISHED_PORT if ports[port] and not port.is_hidden else Check.INGRESS
        others = [it for it in _parse_networks(denial.admitted) if not any(map(it.overlaps, node_addresses))]
        # A firewall that closes a port in both families gets one finding, unless each family needs its own commands.
        if port.is_ipv6 and (evolve(port, is_ipv6=False), denial.firewall) in closed:
            continue
        is_only_ipv6 = port.is_ipv6 and not has_ipv6_address
        closure = _Closure(denial.firewall, check, port.is_hidden, is_only_ipv6, tuple(map(str, others)), denial.vpns)
        groups[closure].append(port)
    for closure, group in list(groups.items())[:FINDINGS_PER_NODE_MAX]:
        services = sorted({ports[port] for port in group} - {""})
        is_optional = not services and all(port.number in optional_ports for port in group)
        text = _describe_closure(closure, group, services, is_optional=is_optional)
        may_be_intended = is_optional or closure.is_only_ipv6 or bool(closure.others or closure.vpns)
        is_suggestion = may_be_intended or closure.check is Check.PUBLISHED_PORT
        remedy = "\n".join(build_port_commands(closure.firewall, group))
        yield examined.make_finding(closure.check, text, remedy, is_suggestion=is_suggestion)


def list_optional_ports(view: StoreView) -> list[int]:
    """Return the proxy's ports that no route needs. Automatic certificates need the HTTP port."""
    settings, hosts = get_ingress_settings(view), view.routes.list_hosts()
    with_tls = {host for host in hosts if any(use.route.has_tls for use in view.routes.list_uses(host))}
    if not with_tls:
        return [settings.https_port]
    has_own_certificates = not any(map(view.certificates.is_automatic, with_tls))
    return [settings.http_port] if has_own_certificates and len(with_tls) == len(hosts) else []


def list_node_addresses(nodes: Iterable[Node]) -> list[Network]:
    return _parse_networks(map(get_node_address, nodes))


def _admits_load_balancer(
    denial: Denial, service: str, settings: IngressSettings, node_addresses: Sequence[Network]
) -> bool:
    trusted = [] if service else _parse_networks(settings.trusted_proxies)
    admitted = [it for it in _parse_networks(denial.admitted) if it not in node_addresses]
    has_client = any(client not in node_addresses for client in _parse_networks(denial.clients))
    is_local = any(proxy.is_loopback for proxy in trusted)  # The trusted proxy runs on the node itself.
    return has_client or is_local or any(proxy.overlaps(it) for it in admitted for proxy in trusted)


def _describe_closure(
    closure: _Closure, ports: Sequence[InboundPort], services: Sequence[str], *, is_optional: bool
) -> str:
    listed = format_list([f"{port.protocol.upper()} {port.number}" for port in ports])
    text = f"this node's firewall ({closure.firewall.kind}) closes {listed}"
    text += " for IPv6" if ports[0].is_ipv6 else ""
    if admitted := [*(f"those on {name}" for name in closure.vpns), *closure.others]:
        text += f" to all clients but {truncate_node_text(format_list(admitted))}"
    if closure.is_hidden:
        text += f", so the other nodes' proxies cannot reach {format_list(services)} here"
    elif services:
        text += f", so clients cannot reach {format_list(services)} here"
    elif is_optional:
        text += ", which only redirects to HTTPS and future routes need"
    elif closure.is_only_ipv6:
        text += ", so the hosts of routes must have no AAAA record for this node"
    elif closure.vpns:
        text += ", so routes are not public through this node"
    elif closure.others:
        text += "; if that is a load balancer, name the ports in its rule"
    else:
        text += (
            ", so clients and the certificate authority cannot reach routes through this node. If that is intended, open "
            "the ports to the load balancer alone, or exclude the node with `swarm cluster update --ingress-constraint`"
        )
    persistence = describe_persistence(closure.firewall)
    return f"{text}. If you open them, {persistence}" if persistence else text


def _parse_networks(texts: Iterable[str]) -> list[Network]:
    networks = []
    for text in texts:
        with suppress(ValueError):  # A manager may advertise a host name.
            networks.append(ip_network(text, strict=False))
    return networks
