"""Chooses the address at which the other nodes reach a new node, from the results of port tests. Pure.

An address counts only if the server itself answered there. Another machine may have the same private address, and so may
the server that runs the test.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address, ip_network

from attrs import field

from swarm.classes import frozen
from swarm.plan.firewalls.denials import LOCAL_INTERFACE_PATTERN
from swarm.plan.servers.facts import ServerFacts

MANAGER_PORT_NUMBER = 4242
MANAGER_PORT, TRANSFER_PORT, OVERLAY_PORT = f"tcp/{MANAGER_PORT_NUMBER}", "tcp/4243", "udp/4789"
WORKER_PORTS = (TRANSFER_PORT, "udp/4242", "udp/4243")
MANAGER_PORTS = (MANAGER_PORT, *WORKER_PORTS)
CLUSTER_PORTS = (*MANAGER_PORTS, OVERLAY_PORT)
"""The overlay port is tested but not required, because nodes with WireGuard do not use it."""
INGRESS_PORTS = ("tcp/80", "tcp/443")
SPARE_PORT = "tcp/4244"
"""The test port on a running manager, whose usual ports are in use. A new server learns its outward address there."""

_DOCKER_BRIDGE_HOST = "172.17.0.1"
_PRIVATE_RANGES = tuple(map(ip_network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "100.64.0.0/10")))


@frozen
class Probe:
    """An attempt to reach a port."""

    source: str
    """The server that sends the probe, or empty for the client's machine."""
    target: str
    """The server that must answer, or empty if the port belongs to a running manager."""
    host: str
    port: str


@frozen
class Reply:
    """The result of a probe that succeeded."""

    local_host: str
    """The address from which the source sent the probe."""
    seen_host: str = ""
    """The address from which the target saw it come. A running manager does not say."""


@frozen
class PortTests:
    """What the servers found out by listening on the cluster's ports and connecting to each other."""

    busy_ports: Mapping[str, tuple[str, ...]] = field(factory=dict)
    """The ports that each server could not open."""
    ssh_hosts: Mapping[str, str] = field(factory=dict)
    """The IP address that `ssh` connects to for each server, if the client can tell."""
    replies: Mapping[Probe, Reply] = field(factory=dict)
    client_failures: tuple[Probe, ...] = ()
    """The probes of `INGRESS_PORTS` from the client's machine that have failed."""
    firewall_reports: Mapping[str, str] = field(factory=dict)
    """The output of `FIREWALL_SCRIPT` on each server."""


def is_private(host: str) -> bool:
    """Return True for an IP address in a range that is not routed on the internet."""
    return is_usable(host) and any(ip_address(host) in block for block in _PRIVATE_RANGES)


def is_usable(host: str) -> bool:
    """Return True for an IP address at which one machine can reach another."""
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_link_local or address.is_unspecified or address.is_multicast)


def list_candidates(facts: ServerFacts, tests: PortTests) -> list[str]:
    """Return the addresses at which a server may be reachable, the best first.

    Behind NAT, the right one is on no interface. It is then the address that `ssh` uses, or the one that others see.
    """
    own = [
        address
        for address in facts.addresses
        if not LOCAL_INTERFACE_PATTERN.fullmatch(address.interface)
        and (address.interface or address.host != _DOCKER_BRIDGE_HOST)
    ]
    public_interfaces = {entry.interface for entry in own if ":" not in entry.host and not is_private(entry.host)}
    # Some providers put a private address that leads nowhere on the public interface.
    doubtful = {entry.host for entry in own if entry.interface in public_interfaces and is_private(entry.host)}
    own_hosts = [entry.host for entry in own]
    ssh_host = tests.ssh_hosts.get(facts.server, "")
    seen = sorted({reply.seen_host for probe, reply in tests.replies.items() if probe.source == facts.server})
    return sorted(
        filter(is_usable, dict.fromkeys([*own_hosts, ssh_host, *seen])),
        key=lambda host: (":" in host, host not in own_hosts, not is_private(host), host in doubtful, host != ssh_host),
    )


def list_client_probes(facts: ServerFacts, tests: PortTests) -> list[Probe]:
    """Return the probes with which the client's machine tries the ports of routes, as a visitor would.

    They go to the address that `ssh` uses, unless that is private and the server also has a public one.
    """
    ssh_host = tests.ssh_hosts.get(facts.server, "")
    public = [host for host in list_candidates(facts, tests) if not is_private(host) and ":" not in host]
    host = ssh_host if is_usable(ssh_host) else ""
    if not host or is_private(host):
        host = next((it.host for it in facts.addresses if it.host in public), host)
    busy = tests.busy_ports.get(facts.server, ())
    return [Probe("", facts.server, host, port) for port in INGRESS_PORTS if host and port not in busy]


def list_blocked(
    tests: PortTests, target: str, host: str, sources: Iterable[str], ports: Sequence[str]
) -> dict[str, tuple[str, ...]]:
    """Return the ports that each source cannot reach at an address. Ports that the target could not open are left out."""
    tested = [port for port in ports if port not in tests.busy_ports.get(target, ())]
    blocked = {
        source: tuple(port for port in tested if Probe(source, target, host, port) not in tests.replies)
        for source in sources
        if source != target
    }
    return {source: missing for source, missing in blocked.items() if missing}


def choose_address(
    tests: PortTests, target: str, candidates: Sequence[str], sources: Sequence[str], *, prefers_ipv6: bool
) -> str:
    """Return the first of the candidates with the fewest blocked ports, or "" if there are no candidates."""

    def rank(host: str) -> tuple[int, bool]:
        blocked = list_blocked(tests, target, host, sources, MANAGER_PORTS)
        return sum(map(len, blocked.values())), (":" in host) != prefers_ipv6

    return min(candidates, key=rank, default="")


def is_behind_nat(facts: ServerFacts, tests: PortTests) -> bool:
    """Return True if the server reaches another server only through NAT.

    A cloud's public addresses are translated even between neighbors, which also reach each other directly.
    """
    translations: dict[tuple[str, bool], list[bool]] = {}
    for probe, reply in tests.replies.items():
        if probe.source == facts.server and probe.port.startswith("tcp/"):
            peer = probe.target or probe.host, ":" in probe.host
            translations.setdefault(peer, []).append(_is_translated(probe, reply))
    return any(map(all, translations.values()))


def _is_translated(probe: Probe, reply: Reply) -> bool:
    if reply.seen_host:
        return reply.seen_host != reply.local_host
    return is_private(reply.local_host) and is_usable(probe.host) and not is_private(probe.host)


def format_ports(ports: Iterable[str]) -> str:
    """Return ports as in `TCP 4242, UDP 4243`."""
    return ", ".join(port.upper().replace("/", " ") for port in ports)
