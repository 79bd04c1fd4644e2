"""Finds the reasons why servers cannot form or join a cluster. Each is a sentence that names the remedy. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_network

from swarm.model.ssh import parse_destination
from swarm.model.states import Role
from swarm.model.text.quantities import format_size
from swarm.plan.firewalls.denials import HostFirewalls
from swarm.plan.firewalls.facts import Firewall, InboundPort
from swarm.plan.firewalls.remedies import MANUAL_SECTION, build_node_commands, build_port_commands, describe_persistence
from swarm.plan.servers.addresses import (
    CLUSTER_PORTS,
    INGRESS_PORTS,
    OVERLAY_PORT,
    TRANSFER_PORT,
    PortTests,
    format_ports,
    is_usable,
)
from swarm.plan.servers.facts import ClusterFacts, DaemonState, ServerFacts

FREE_DISK_BYTES_MIN = 1024**3
"""The room that Docker, the other packages and the program need."""
AWAITED_SERVER_FILE = "/var/lib/swarm-setup/first-server"
BROKEN_PYTHON = "its Python no longer runs swarm, as happens when the distribution is upgraded"
REPAIR_REMEDY = "run `swarm setup` with the cluster's servers, which repairs the installation and keeps the node"
_LEAVE = "`swarm leave --force` there erases its node"


def find_manager(servers: Sequence[ServerFacts], cluster_id: str = "") -> ServerFacts | None:
    """Return the first server that runs a ready manager. With `cluster_id`, only that cluster's managers count."""
    for facts in servers:
        node = facts.node
        if (
            node
            and (node.role, node.state) == (Role.MANAGER, DaemonState.READY)
            and cluster_id in ("", node.cluster_id)
        ):
            return facts
    return None


def iter_membership_problems(servers: Sequence[ServerFacts], cluster: ClusterFacts | None) -> Iterator[str]:
    """Yield the problems of the servers that have a node, and whatever could lead to a second cluster."""
    members = [(facts.server, facts.node) for facts in servers if facts.node is not None]
    if not members:
        yield from _iter_missing_first_servers(servers)
        return
    first_server, cluster_id = (cluster.manager, cluster.id) if cluster else (members[0][0], members[0][1].cluster_id)
    servers_by_id: dict[str, str] = {}
    without_command = {facts.server for facts in servers if facts.lacks_command}
    broken = {facts.server for facts in servers if facts.has_broken_python}
    for server, node in members:
        if node.cluster_id != cluster_id:
            yield f"{server} belongs to another cluster than {first_server}: leave one of them out; {_LEAVE}"
        elif (original := servers_by_id.setdefault(node.id, server)) != server:
            yield f"{server} and {original} have copies of one node: stop the copy's daemon and delete its /var/lib/swarm"
        elif cluster is not None and not cluster.has_node(node.id):
            yield f"{server} was removed from the cluster: to add it again, first run `swarm leave --force` there"
        elif server in without_command:
            yield describe_missing_command(server)
        elif server in broken:
            yield f"{server}: {BROKEN_PYTHON}: {REPAIR_REMEDY}"
        elif node.state is DaemonState.STOPPED:
            yield f"{server} has a node that is not running: run `systemctl start swarm` there, or leave the server out"
        elif node.state is DaemonState.LOCKED:
            yield f"{server} is a locked manager: run `swarm unlock` there"
        elif node.state is DaemonState.WAITING:
            yield f"{server} has a node that is not ready ({node.state_text}): run `swarm status` there for the remedy"
    if cluster is None and all(node.role is Role.WORKER for _, node in members):
        known = ", ".join(members[0][1].managers)
        yield f"{first_server} is a worker of an existing cluster: name one of its managers too ({known})"


def describe_missing_command(server: str) -> str:
    """Return the problem of a server whose running node cannot be asked."""
    return f"{server} runs a node, but root's PATH has no `swarm`: link the node's command to /usr/local/bin/swarm"


def iter_member_warnings(servers: Sequence[ServerFacts]) -> Iterator[str]:
    """Yield warnings about the servers that already have a node. The command does not repair them."""
    for facts in servers:
        if facts.node is not None and facts.node.state is DaemonState.READY and not facts.is_unit_active:
            remedy = "run `swarm stop && systemctl start swarm` there; `swarm unit` prints the unit if it is missing"
            yield f"the daemon of {facts.server} runs outside systemd, which does not restart it: {remedy}"


def _iter_missing_first_servers(servers: Sequence[ServerFacts]) -> Iterator[str]:
    named = {_strip_user(facts.server) for facts in servers}
    for facts in servers:
        if facts.awaited_server and _strip_user(facts.awaited_server) not in named:
            yield (
                f"{facts.server} was about to join the cluster of {facts.awaited_server}: name that server too, or "
                f"delete {AWAITED_SERVER_FILE} on {facts.server} to create another cluster"
            )


def _strip_user(server: str) -> str:
    return server.rpartition("@")[2]


def iter_system_problems(facts: ServerFacts) -> Iterator[str]:
    """Yield what keeps a server without a node from getting one."""
    server = facts.server
    if facts.kernel != "Linux":
        yield f"{server} runs {facts.kernel}, but a node needs Linux"
        return
    if not facts.has_perl:
        yield f"{server} lacks Perl with IO::Socket::IP, which tests the ports: install perl"
    if facts.free_disk_bytes is not None and facts.free_disk_bytes < FREE_DISK_BYTES_MIN:
        free = format_size(facts.free_disk_bytes)
        yield f"{server} has only {free} free in /var/lib: make room for {format_size(FREE_DISK_BYTES_MIN)}"
    if facts.is_in_docker_swarm:
        yield (
            f"{server} is in Docker's swarm mode: run `docker swarm leave` there, or "
            "follow docs/docker-swarm.md#migrate to keep its services"
        )
    if facts.is_on_standby:
        yield f"{server} runs a daemon on standby: run `swarm stop` there"
    if facts.has_damaged_state:
        yield f"{server} has a node's data but no readable node.json: restore that file, or move /var/lib/swarm away"


def iter_protocol_problems(protocol: int | None, cluster: ClusterFacts | None) -> Iterator[str]:
    """Yield a problem if new nodes would get a program with another protocol version than the cluster's."""
    if cluster is not None and protocol is not None and protocol != cluster.protocol:
        remedy = "run `swarm cluster upgrade` first" if protocol > cluster.protocol else "upgrade swarm on this machine"
        yield (
            f"{cluster.manager} runs a program with protocol {cluster.protocol}, but new nodes would get protocol "
            f"{protocol}: {remedy}, or pass the cluster's program with --package"
        )


def iter_port_problems(facts: ServerFacts, busy_ports: Sequence[str]) -> Iterator[str]:
    """Yield the cluster's ports that another program uses on a new server."""
    for port in busy_ports:
        holder = _find_holder(facts, port)
        # A node picks another transfer port by itself, and can share the overlay port with the kernel's VXLAN devices.
        if port in CLUSTER_PORTS and port != TRANSFER_PORT and (holder or port != OVERLAY_PORT):
            yield f"{_describe_busy_port(facts, port)}: stop it, or move it to another port"


def iter_port_warnings(facts: ServerFacts, busy_ports: Sequence[str]) -> Iterator[str]:
    """Warn if port 80 or 443 is in use. That is allowed, because the server's present site may move to the cluster later."""
    for port in busy_ports:
        if port in INGRESS_PORTS:
            yield f"{_describe_busy_port(facts, port)}: the server cannot serve routes until you stop it"


def iter_ingress_warnings(server: str, tests: PortTests) -> Iterator[str]:
    """Warn if visitors cannot reach port 80 or 443. That is allowed, because they may come through a load balancer."""
    failures = [probe for probe in tests.client_failures if probe.target == server]
    ports = [_make_inbound_port(port, is_ipv6) for is_ipv6 in (False, True) for port in INGRESS_PORTS]
    denials = list(HostFirewalls(tests.firewall_reports.get(server, "")).find_denials(ports))
    purpose = (
        "routes and their certificates need these ports, unless a load balancer or other servers take the visitors"
    )
    if denials:
        firewalls = dict.fromkeys(it.firewall for it in denials)
        commands = [
            command
            for firewall in firewalls
            for command in build_port_commands(firewall, [it.port for it in denials if it.firewall == firewall])
        ]
        closed = format_ports(dict.fromkeys(f"tcp/{it.port.number}" for it in denials))
        family = " for IPv6" if all(it.port.is_ipv6 for it in denials) else ""
        yield (
            f"the firewall of {server} ({denials[0].firewall.kind}) closes {closed}{family}; {purpose}: "
            f"{_describe_commands(commands, firewalls)}; also check its provider's firewall"
        )
    explained = {it.port for it in denials}
    if failures := [it for it in failures if _make_inbound_port(it.port, ":" in it.host) not in explained]:
        yield (
            f"this machine cannot reach {server} at {failures[0].host} on {format_ports(it.port for it in failures)}; "
            f"{purpose}: allow them in its provider's firewall and its own, or forward them in a NAT router ({MANUAL_SECTION})"
        )


def advise_on_node_ports(server: str, host: str, ports: Iterable[str], peers: Iterable[str], tests: PortTests) -> str:
    """Say how to let the other nodes, whose addresses are `peers`, reach the ports of a server at `host`."""
    is_ipv6 = ":" in host
    hosts = [peer for peer in dict.fromkeys(peers) if is_usable(peer) and (":" in peer) == is_ipv6 and peer != host]
    denials = HostFirewalls(tests.firewall_reports.get(server, "")).find_denials(
        _make_inbound_port(port, is_ipv6) for port in ports
    )
    firewalls = dict.fromkeys(
        it.firewall
        for it in denials
        if not all(any(ip_address(peer) in ip_network(block) for block in it.admitted) for peer in hosts)
    )
    if commands := [command for firewall in firewalls for command in build_node_commands(firewall, hosts)]:
        return f"its own firewall is closed, so {_describe_commands(commands, firewalls)} ({MANUAL_SECTION})"
    return (
        f"allow this in the firewalls of the server and its provider, or forward it in a NAT router ({MANUAL_SECTION})"
    )


def _make_inbound_port(port: str, is_ipv6: bool) -> InboundPort:
    protocol, number = port.split("/")
    return InboundPort(protocol, int(number), is_ipv6)


def _describe_commands(commands: Sequence[str], firewalls: Iterable[Firewall]) -> str:
    steps = [f"run `{' && '.join(dict.fromkeys(commands))}` there as root"] if commands else ["open them there"]
    return ", and ".join([*steps, *dict.fromkeys(filter(None, map(describe_persistence, firewalls)))])


def _describe_busy_port(facts: ServerFacts, port: str) -> str:
    holder = _find_holder(facts, port) or "another program (`ss -lntup` names it)"
    return f"{format_ports([port])} on {facts.server} is in use by {holder}"


def _find_holder(facts: ServerFacts, port: str) -> str:
    return next((holder.program for holder in facts.port_holders if holder.port == port), "")


def find_named_server(name: str, servers: Sequence[str]) -> str | None:
    """Return the server that `name` refers to, with or without its user and port, or None unless exactly one matches."""
    matches = [server for server in servers if name in (_strip_user(server), parse_destination(server).host)]
    return name if name in servers else matches[0] if len(matches) == 1 else None
