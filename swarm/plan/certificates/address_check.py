"""Evaluates the address check, which tests whether a host points at this cluster before its certificate is ordered.
Pure.

In the check, the leader requests a made-up HTTP-01 challenge from each IP address of the host, as the CA would.

A user who may deploy services chooses the host name, and therefore the addresses that the leader contacts. To avoid
leaking another server's response to that user, the result includes only the status code.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from swarm.classes import frozen
from swarm.model.certificates import CertificateProblem, HostCertificate
from swarm.model.released_phrases import ReleasedPhrase
from swarm.plan.certificates import problems
from swarm.plan.certificates.problems import Problem

CHECK_INTERVAL_S = 30.0
BALANCER_WAIT_S, BALANCER_POLL_INTERVAL_S = 15.0, 1.0
"""How long a host's first check waits for a load balancer to start forwarding, and how often it probes meanwhile."""
ADDRESSES_MAX = 32
"""The maximum number of addresses of one host that are checked."""
REDIRECT_STATUSES = (301, 302, 303, 307, 308)
GATEWAY_ERROR_STATUSES = (502, 503, 504)

_METADATA_ADDRESSES = frozenset(
    map(ip_address, ("100.100.100.200", "168.63.129.16", "192.0.0.192", "fd00:ec2::254", "fd20:ce::254"))
)
"""The addresses of cloud providers' metadata services that are not link-local."""
_PRIVATE_RANGES = tuple(
    map(
        ip_network, ("127.0.0.0/8", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "::1", "fc00::/7")
    )
)
_NAT64_RANGE = ip_network("64:ff9b::/96")


class ProbeOutcome(Enum):
    ANSWERED = auto()
    """The response was the correct answer to the challenge."""
    WRONG_ANSWER = auto()
    REDIRECT_LOOP = auto()
    NO_RESPONSE = auto()
    NO_ROUTE = auto()
    """The leader cannot test the address, usually because it has no IPv6."""
    FORBIDDEN = auto()
    """The address was not contacted; see `is_forbidden_address`."""


_SILENT_OUTCOMES = (ProbeOutcome.NO_RESPONSE, ProbeOutcome.NO_ROUTE)


@frozen
class ProbeResult:
    """The result of fetching the challenge from one address."""

    address: str
    outcome: ProbeOutcome
    status: int = 0


def is_forbidden_address(text: str) -> bool:
    """Return True for the addresses that the check never contacts: link-local, metadata, multicast and unspecified."""
    address = _parse_destination(text)
    return address.is_link_local or address.is_multicast or address.is_unspecified or address in _METADATA_ADDRESSES


def _parse_destination(text: str) -> IPv4Address | IPv6Address:
    """Parse an address. For an IPv4-mapped or NAT64 address, return the embedded IPv4 address."""
    address = ip_address(text)
    if isinstance(address, IPv6Address) and (address.ipv4_mapped or address in _NAT64_RANGE):
        return IPv4Address(address.packed[-4:])
    return address


def drop_private_addresses(addresses: Iterable[str], node_addresses: Collection[str]) -> list[str]:
    """Return the addresses that are public or belong to a node. Other loopback and private addresses are dropped."""
    return [
        address
        for address in addresses
        if address in node_addresses or not any(_parse_destination(address) in each for each in _PRIVATE_RANGES)
    ]


def select_addresses(addresses: Iterable[str]) -> list[str]:
    """Return the addresses to check. They are sorted, so that round-robin DNS does not change the message."""
    return sorted(set(addresses), key=lambda address: (":" in address, address))[:ADDRESSES_MAX]


def should_wait_for_balancer(
    record: HostCertificate, results: Iterable[ProbeResult], node_addresses: Collection[str], elapsed_s: float
) -> bool:
    """Return True if a check that began `elapsed_s` ago should probe again, because the host may lead to a load balancer
    that forwards nothing yet.

    The proxies start with the cluster's first route, and a balancer uses them only after several health checks. Until
    then it is silent, or answers with a gateway error. Only a host's first check waits.
    """
    if record.chain or record.failing_since or elapsed_s >= BALANCER_WAIT_S:
        return False
    tested = [result for result in results if result.outcome is not ProbeOutcome.NO_ROUTE]
    return bool(tested) and all(
        result.address not in node_addresses
        and (result.outcome is ProbeOutcome.NO_RESPONSE or result.status in GATEWAY_ERROR_STATUSES)
        for result in tested
    )


def evaluate_probes(
    host: str, results: Sequence[ProbeResult], node_addresses: Collection[str], http_port: int
) -> Problem | None:
    """Return the problem that would keep the CA from validating the host, or None if every tested address returned the
    correct answer to the challenge.
    """
    checking = f"{ReleasedPhrase.ADDRESS_POLLED} {CHECK_INTERVAL_S:g} s"
    if not results:
        return Problem(CertificateProblem.NO_DNS, f"{host} has no address yet: point it at this cluster; {checking}")
    tested = [result for result in results if result.outcome is not ProbeOutcome.NO_ROUTE] or results
    failed = [result for result in tested if result.outcome is not ProbeOutcome.ANSWERED]
    if not failed:
        return None
    for result in failed:
        if result.status in problems.FRONT_PROXY_STATUSES:
            return problems.describe_front_proxy(result.status)
        if result.outcome is ProbeOutcome.REDIRECT_LOOP:
            return problems.describe_redirect_loop(host)
    first = failed[0]
    if len(failed) < len(tested):
        # Only a wrong answer proves that an address is another server's. Behind NAT, the leader's own public address
        # may be silent for the leader alone.
        if foreign := [result for result in failed if result.outcome not in _SILENT_OUTCOMES]:
            return problems.describe_stale_record(host, foreign[0].address)
        if first.address not in node_addresses:
            return problems.describe_silent_address(first.address)
    if first.outcome in _SILENT_OUTCOMES:
        return problems.describe_closed_port(first.address, http_port)
    # None of the addresses points at this cluster. That is normal for a service that is deployed before its DNS records
    # are changed.
    answer = f" (it answers with status {first.status})" if first.status else ""
    text = f"{host} leads to {first.address}, which is not this cluster{answer}: point it at this cluster; {checking}"
    return Problem(CertificateProblem.NO_DNS, text)
