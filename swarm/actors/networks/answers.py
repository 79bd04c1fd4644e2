"""Decides how to reply to a DNS query that a container sends to the gateway of one of its networks. Pure.

| query | reply |
|---|---|
| a name on one of the container's networks | the running tasks' addresses, rotated; no data for other record types |
| a name that leads a task to itself (`plan/networks/own_names.py`) | the task's own addresses |
| a fallback name (`plan/networks/precedence.py`) | likewise, unless the upstream resolvers know the name |
| a reverse lookup of an address on one of those networks | the task's name, or NXDOMAIN |
| an unknown name in a form that only task names have | NXDOMAIN |
| anything else | the reply of the host's upstream resolvers |

A reply must never contain an address on a network that the container is not attached to. While the node cannot identify
the client, each gateway therefore answers only for its own network, and returns REFUSED for names that exist on another
of this node's networks. A container uses the gateways of all its networks as DNS servers, so after REFUSED it tries the
next one or waits for the other replies, whereas NXDOMAIN would end its search. All I/O is in `resolver.py`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network

from swarm.actors.networks.dns import (
    TCP_BYTES_MAX,
    DnsQuestion,
    RecordType,
    ResponseCode,
    build_addresses_reply,
    build_cname_reply,
    build_empty_reply,
    build_ptr_reply,
    get_response_code,
    is_reply_to,
    is_truncated,
    parse_addresses,
)
from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.ids import is_id
from swarm.plan.networks.names import TASKS_DNS_PREFIX, NameTable
from swarm.plan.networks.own_names import ClientTask
from swarm.plan.networks.precedence import NameResolution, does_answer_depend_on_client, resolve_dns_name
from swarm.ports.network.dns_net import DnsRequest

REVERSE_SUFFIX = ".in-addr.arpa"
REVERSE_SUFFIX_IPV6 = ".ip6.arpa"
UPSTREAM_TIMEOUT_S = 3.5
"""The total timeout for all upstream resolvers, in seconds. The DNS clients in C libraries time out after 5 seconds and
should get a failure reply before then.
"""
SHORT_UPSTREAM_TIMEOUT_S = 0.5
"""A short timeout for upstream DNS queries, in seconds. It is enough for a healthy resolver to answer without querying
distant servers.
"""
_SHORT_ID_PATTERN = re.compile(r"[0-9a-f]{12}\Z")
_IPV6_GROUP_DIGITS = 4
"""The number of hexadecimal digits in one group of an IPv6 address."""


def make_reverse_reply(
    request: DnsRequest, question: DnsQuestion, networks: Sequence[NodeNetwork], names: NameTable
) -> bytes | None:
    """Return the reply to a reverse DNS lookup of an address on one of the given networks. Return None for any other query."""
    address = _parse_reverse_name(question.name)
    for network in networks if address else ():
        if any(
            subnet and ip_address(address) in ip_network(subnet) for subnet in (network.subnet, network.subnet_ipv6)
        ):
            # Servers such as MySQL do this lookup for every connection, and must not wait for upstream resolvers that
            # cannot know the address.
            return build_ptr_reply(request.query, question, names.reverse_lookup(network.name, address))
    return None


def resolve_on_networks(
    names: NameTable, networks: Sequence[NodeNetwork], name: str, stack: str = "", task: ClientTask | None = None
) -> NameResolution | None:
    """Resolve a name for a container of `stack` on these networks. Return None if the name does not exist there."""
    for network in networks:
        if task is not None and (own := names.find_own_addresses(network.name, name, task)):
            return NameResolution(own)
    return resolve_dns_name(stack, [names.find(network.name, name, task) for network in networks])


def make_address_reply(
    request: DnsRequest, question: DnsQuestion, addresses: tuple[str, ...], rotation_offset: int
) -> bytes:
    """Build the reply for a name that has these addresses.

    `rotation_offset` is an arbitrary number that selects which address is listed first, since most clients use the
    first address.
    """
    if question.options_version:
        return build_empty_reply(request.query, question, ResponseCode.BAD_VERSION)
    is_for_ipv6 = question.type == RecordType.AAAA
    addresses = tuple([address for address in addresses if is_ipv6(address) is is_for_ipv6])
    if question.type not in (RecordType.A, RecordType.AAAA, RecordType.ANY) or not addresses:
        return build_empty_reply(request.query, question, ResponseCode.OK)
    start = rotation_offset % len(addresses)
    rotated = addresses[start:] + addresses[:start]
    return build_addresses_reply(
        request.query, question, rotated, TCP_BYTES_MAX if request.by_tcp else question.udp_bytes_max
    )


def _parse_reverse_name(name: str) -> str:
    """Return the IP address that a reverse lookup name encodes, or "" for any other name."""
    if name.endswith(REVERSE_SUFFIX):
        text = ".".join(reversed(name.removesuffix(REVERSE_SUFFIX).split(".")))
    elif name.endswith(REVERSE_SUFFIX_IPV6):
        digits = "".join(reversed(name.removesuffix(REVERSE_SUFFIX_IPV6).split(".")))
        text = ":".join([digits[i : i + _IPV6_GROUP_DIGITS] for i in range(0, len(digits), _IPV6_GROUP_DIGITS)])
    else:
        return ""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


def is_client_dependent(names: NameTable, networks: Iterable[str], name: str) -> bool:
    """Return True if the answer for a name on these networks depends on which container sends the query."""
    return does_answer_depend_on_client(names.find(network, name) for network in networks)


def is_external_host(question: DnsQuestion, reply: bytes) -> bool:
    """Return True if an upstream DNS reply shows that the queried name belongs to an external host.

    An empty reply to an A query is not such evidence, because service names such as `app` and `shop` are also top-level
    domains. An empty reply to any other query type is treated as evidence. Otherwise, a query for an external host
    without IPv6 would return the IPv6 address of the service with the same name.
    """
    return get_response_code(reply) == ResponseCode.OK and (
        question.type != RecordType.A or bool(parse_addresses(reply, question.type))
    )


def is_known_name(names: NameTable, networks: Iterable[str], name: str) -> bool:
    """Return True if any of these networks has the name."""
    return any(names.find(network, name) for network in networks)


def plan_upstream_query(
    question: DnsQuestion | None, networks: Sequence[NodeNetwork], *, is_client_known: bool, is_on_other_network: bool
) -> tuple[float, ResponseCode]:
    """Decide how to handle a query for a name that exists on none of the container's `networks`. Return the upstream
    timeout in seconds and the fallback response code.

    `is_on_other_network` means that the container may be on another network that has the name. In that case a plain
    service name must not wait for upstream. A dotted name may be an alias that shadows a public name, which containers
    outside that network must still be able to resolve.
    """
    if all(network.is_internal for network in networks):
        return (
            0.0,
            ResponseCode.NO_SUCH_NAME if is_client_known else ResponseCode.REFUSED,
        )  # the next gateway may know the name
    limit_s = (
        UPSTREAM_TIMEOUT_S
        if question is None
        else _choose_upstream_timeout_s(question.name, [network.name for network in networks])
    )
    if is_on_other_network:
        return limit_s if question is not None and "." in question.name else 0.0, ResponseCode.REFUSED
    return limit_s, ResponseCode.FAILED if limit_s == UPSTREAM_TIMEOUT_S else ResponseCode.NO_SUCH_NAME


def _choose_upstream_timeout_s(name: str, networks: Iterable[str]) -> float:
    """Return the upstream timeout for a name, or 0 if it cannot be a public name.

    No top-level domain contains an underscore, is all digits (RFC 3696, section 2), or looks like a task ID. A name
    that ends with a network's name or looks like a short container ID most likely belongs to a task that has stopped.
    It still gets a short timeout, because a network may be called `dev`, which is also a public domain.
    """
    first, _, last = name.rpartition(".")
    is_on_network = last in map(str.casefold, networks)
    own_last = first.rpartition(".")[2] if is_on_network else last
    if first and (last.isdecimal() or "_" in last or is_id(own_last)):
        return 0.0
    is_likely_ours = is_on_network or f"{first}." == TASKS_DNS_PREFIX or _SHORT_ID_PATTERN.match(name)
    return SHORT_UPSTREAM_TIMEOUT_S if is_likely_ours else UPSTREAM_TIMEOUT_S


def is_conclusive_reply(query: bytes, reply: bytes | None) -> bool:
    """Return True if an upstream reply is conclusive, so that the next resolver does not have to be tried."""
    return (
        reply is not None
        and is_reply_to(reply, query)
        and get_response_code(reply) not in (ResponseCode.FAILED, ResponseCode.REFUSED)
    )


def uses_search_domains(question: DnsQuestion) -> bool:
    """Return True if search domains apply to the query, which is the case for address queries for a name without a dot."""
    return "." not in question.name and question.type in (RecordType.A, RecordType.AAAA)


def expand_search_domains(question: DnsQuestion, domains: Iterable[str]) -> list[str]:
    """Return the queried name qualified with each search domain, skipping the root domain `.`."""
    return [f"{question.name}.{domain.strip('.').lower()}" for domain in domains if domain.strip(".")]


def make_search_domain_reply(request: DnsRequest, question: DnsQuestion, name: str, upstream_reply: bytes) -> bytes:
    """Build the DNS reply for an unqualified name. `name` is that name with a search domain appended, and
    `upstream_reply` is the upstream answer for `name`. The resulting reply may contain no addresses.
    """
    addresses = parse_addresses(upstream_reply, question.type)
    bytes_max = TCP_BYTES_MAX if request.by_tcp else question.udp_bytes_max
    return build_cname_reply(
        request.query, question, name, addresses, bytes_max, is_upstream_truncated=is_truncated(upstream_reply)
    )


def make_upstream_reply(
    query: bytes, question: DnsQuestion | None, upstream_reply: bytes | None, fallback_code: ResponseCode
) -> bytes:
    """Return the reply to send after querying upstream.

    `upstream_reply` is None if no resolver gave a conclusive reply. `fallback_code` comes from `plan_upstream_query`.
    """
    if upstream_reply is None or (
        fallback_code is ResponseCode.REFUSED and get_response_code(upstream_reply) != ResponseCode.OK
    ):
        return build_empty_reply(query, question, fallback_code)
    return upstream_reply
