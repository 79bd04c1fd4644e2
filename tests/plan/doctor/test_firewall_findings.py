"""Tests which ports `swarm doctor` looks up in a node's firewall, and how it judges the denials."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.model.certificates import HostCertificate
from swarm.model.changes import Create
from swarm.model.features import VERSION
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node, NodeDescription, NodeStatus
from swarm.model.specs import IngressSettings, Port, Route
from swarm.model.states import NodeState, PortProtocol, PublishMode
from swarm.plan.doctor.facts import Check, Finding, MachineFacts, NodeFacts, TimedNodeFacts
from swarm.plan.doctor.firewall_findings import InboundPorts, check_firewall, list_node_addresses, list_optional_ports
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.firewalls.denials import HostFirewalls
from swarm.plan.firewalls.facts import Denial, Firewall, FirewallKind, InboundPort
from tests.plan.world import make_running_world

HTTPS, HTTPS_6 = InboundPort("tcp", 443), InboundPort("tcp", 443, True)
UFW = Firewall(FirewallKind.UFW)
DEFAULTS = IngressSettings()


def examine(name: str, address: str) -> ExaminedNode:
    description = NodeDescription(hostname=name, version=VERSION)
    node = Node(NodeId(name), description=description, status=NodeStatus(NodeState.READY, address=address))
    facts = NodeFacts(Instant(0), Instant(0), "", "ready", machine=MachineFacts(has_mesh=True))
    return ExaminedNode(node, name, TimedNodeFacts(facts, Instant(0), Instant(0)))


A, B = examine("a", "10.0.0.1"), examine("b", "10.0.0.2")
NODES = [A.node, B.node]


def check(*denials: Denial, settings: IngressSettings = DEFAULTS, node: ExaminedNode = A) -> list[Finding]:
    ports = InboundPorts(settings, NODES, has_routes=True).list_ports(node)
    return list(check_firewall(node, ports, denials, settings, list_node_addresses(NODES)))


@pytest.mark.parametrize(
    ("admitted", "clients", "proxies", "suggestions"),
    [
        ((), (), (), [False]),
        (("10.0.0.0/24",), ("10.0.0.2",), ("192.0.2.0/24",), [False]),
        (("10.0.0.0/24",), ("10.0.0.2", "10.0.0.9"), (), []),
        (("10.0.0.0/24",), (), ("10.0.0.9/32",), []),
        (("10.0.0.2/32",), (), ("10.0.0.0/24",), [False]),
        (("10.0.0.2/32", "192.0.2.7/32"), (), (), [True]),
        ((), (), ("127.0.0.1/32",), []),
    ],
    ids=["nobody", "nodes", "a balancer connects", "a trusted proxy", "a trusted node", "another host", "a tunnel"],
)
def test_closed_routes_are_a_problem_unless_a_load_balancer_may_pass(
    admitted: tuple[str, ...], clients: tuple[str, ...], proxies: tuple[str, ...], suggestions: list[bool]
) -> None:
    findings = check(Denial(HTTPS, UFW, admitted, clients), settings=IngressSettings(trusted_proxies=proxies))
    assert [it.is_suggestion for it in findings] == suggestions
    assert all((it.check, it.on, it.remedy) == (Check.INGRESS, "a", "ufw allow 443/tcp") for it in findings)


@pytest.mark.parametrize("address", ["10.0.0.1", "100.64.0.1"])
@pytest.mark.parametrize("interface", ["tailscale0", "wg0", "eth1"])
def test_a_site_that_only_a_vpn_reaches_is_no_problem(interface: str, address: str) -> None:
    rules = ["*filter", ":INPUT DROP", f"-A INPUT -i {interface} -j ACCEPT", "COMMIT"]
    lines = ["address 2: eth0 inet 10.0.0.1/24", f"address 3: {interface} inet 100.64.0.1/32", "route default dev eth0"]
    denials = list(HostFirewalls("\n".join([*lines, *(f"iptables {it}" for it in rules)])).find_denials([HTTPS]))
    node = examine("a", address)
    (finding,) = check_firewall(node, {HTTPS: ""}, denials, DEFAULTS, list_node_addresses([node.node]))
    if interface == "eth1":
        assert finding.is_suggestion == (address == "10.0.0.1")
    else:
        assert finding.is_suggestion and f"to all clients but those on {interface}" in finding.text


def test_ipv6_is_a_problem_only_on_a_node_that_is_known_by_it() -> None:
    assert [it.is_suggestion for it in check(Denial(HTTPS_6, UFW))] == [True]
    assert [it.is_suggestion for it in check(Denial(HTTPS, UFW), Denial(HTTPS_6, UFW))] == [False]
    assert [it.is_suggestion for it in check(Denial(HTTPS_6, UFW), node=examine("a", "fd00::1"))] == [False]


@pytest.mark.parametrize(
    ("has_tls", "is_custom", "optional"), [(True, False, []), (True, True, [80]), (False, False, [443])]
)
def test_a_port_that_no_route_needs_is_a_suggestion(has_tls: bool, is_custom: bool, optional: list[int]) -> None:
    world = make_running_world(1, "a")
    route = Route("shop.test", 8000, has_tls=has_tls, hidden_port=61000)
    world.write(evolve(world.service(), spec=evolve(world.service().spec, routes=(route,))))
    world.commit(Create(HostCertificate("*.test" if is_custom else "shop.test", is_custom, "chain", "key")))
    assert list_optional_ports(world.store) == optional
    ports = InboundPorts(DEFAULTS, NODES, has_routes=True).list_ports(A)
    for closed in ([80], [443], [80, 443]):
        denials = [Denial(InboundPort("tcp", number), UFW) for number in closed]
        (finding,) = check_firewall(A, ports, denials, DEFAULTS, [], optional)
        assert finding.is_suggestion == (closed == optional)


def test_only_ingress_nodes_of_a_cluster_with_routes_need_the_configured_ports() -> None:
    settings = IngressSettings(constraints=("node.hostname==a",), http_port=8080, https_port=8443)
    inbound = InboundPorts(settings, NODES, has_routes=True)
    assert {port.number for port in inbound.list_ports(A)} == {8080, 8443}
    assert inbound.list_ports(B) == InboundPorts(settings, NODES, has_routes=False).list_ports(A) == {}


def test_the_ports_of_a_plain_process_are_checked_on_its_node() -> None:
    world = make_running_world(1, "a")
    service = world.service()
    ports = (Port(53, 5353, PortProtocol.UDP, PublishMode.INGRESS), Port(9100, 9100), Port(1, 1, address="127.0.0.1"))
    spec = evolve(service.spec, ports=ports, routes=(Route("shop.test", 8000, hidden_port=61000),))
    inbound = InboundPorts(DEFAULTS, NODES, has_routes=True)
    inbound.add_service(evolve(service, spec=spec), world.tasks())
    relayed, routed = InboundPort("udp", 5353, True, True), InboundPort("tcp", 8000, False, True, True)
    own = {routed, InboundPort("udp", 53, is_marked=True), InboundPort("tcp", 9100), InboundPort("tcp", 9100, True)}
    asked = inbound.list_ports(A)
    assert {port for port, name in asked.items() if name} == {relayed, *own}
    assert {port for port, name in inbound.list_ports(B).items() if name} == {relayed}
    findings = check_firewall(A, asked, [Denial(port, UFW) for port in own], DEFAULTS, [])
    assert {(it.check, it.is_suggestion) for it in findings} == {(Check.INGRESS, False), (Check.PUBLISHED_PORT, True)}


@pytest.mark.parametrize("mode", PublishMode)
@pytest.mark.parametrize("protocol", PortProtocol)
def test_a_node_can_look_up_every_port_that_it_is_asked(protocol: PortProtocol, mode: PublishMode) -> None:
    world, inbound = make_running_world(1, "a"), InboundPorts(DEFAULTS, NODES, has_routes=False)
    spec = evolve(world.service().spec, ports=(Port(3868, 3868, protocol, mode),))
    inbound.add_service(evolve(world.service(), spec=spec), world.tasks())
    rules = ["*filter", ":INPUT DROP", "-A INPUT -p tcp --dport 22 -j ACCEPT", "COMMIT"]
    lines = ["address 2: eth0 inet 10.0.0.1/24", "address 2: eth0 inet6 2001:db8::1/64"]
    lines += [f"{tool} {rule}" for tool in ("iptables", "ip6tables") for rule in rules]
    denials = list(HostFirewalls("\n".join(lines)).find_denials(inbound.list_ports(A)))
    assert bool(denials) == (protocol is not PortProtocol.SCTP)


@pytest.mark.parametrize(
    ("firewall", "command"),
    [
        (UFW, "ufw allow in on swarm-mesh to any port 8000 proto tcp"),
        (Firewall(FirewallKind.FIREWALLD, "public"), "firewall-cmd --zone=trusted --add-interface=swarm-mesh"),
    ],
)
def test_a_routed_port_is_opened_only_to_the_routing_mesh(firewall: Firewall, command: str) -> None:
    routed = InboundPort("tcp", 8000, is_marked=True, is_hidden=True)
    (finding,) = check_firewall(A, {routed: "web"}, [Denial(routed, firewall)], DEFAULTS, [])
    assert finding.remedy.splitlines()[0] == command


@pytest.mark.parametrize(
    "denial",
    [
        Denial(HTTPS, Firewall(FirewallKind.IPTABLES, "reboot; iptables")),
        Denial(HTTPS, Firewall(FirewallKind.IPTABLES, "iptables", file="/etc/passwd", line=1)),
        Denial(HTTPS, Firewall(FirewallKind.NFTABLES, "inet filter input'; reboot '")),
        Denial(HTTPS, Firewall(FirewallKind.FIREWALLD, "public\n")),
        Denial(InboundPort("tcp; reboot", 443), UFW),
    ],
)
def test_a_node_cannot_put_its_own_text_into_a_remedy(denial: Denial) -> None:
    assert check(denial) == []


WORDS = "-A -I INPUT -s -d ! -p tcp --dport 443 : 1.2.3.4 --mark --tcp-flags -j -g DROP RETURN ACCEPT x"


@given(st.lists(st.lists(st.sampled_from(WORDS.split()), max_size=6).map(" ".join), max_size=4), st.text())
def test_any_report_can_be_evaluated(rules: list[str], text: str) -> None:
    table = ["*filter", ":INPUT DROP", ":x -", *(f"-A INPUT {rule}" for rule in rules), *rules, "COMMIT"]
    lines = ["address 2: eth0 inet 10.0.0.1/24", *(f"iptables {line}" for line in table)]
    lines += [f"{key} {text}" for key in ("address", "nftables inet filter", "client", "route")]
    assert len(list(HostFirewalls("\n".join(lines)).find_denials([HTTPS]))) <= 1
