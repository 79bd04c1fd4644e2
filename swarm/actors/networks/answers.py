"""Decides what a container gets when it asks for a name at the gateway of one of its networks. Pure.

| the name is | the reply |
|---|---|
| of one of its networks | the addresses of its running tasks, starting with any one; no data for other types |
| only a fallback (`plan/networks/precedence.py`) | the same, unless the machine's resolvers know the name |
| the reverse look-up of an address in one of them | the name of the task there, or there is no such name |
| none, but has a form that only tasks' names have | there is no such name |
| anything else | the reply of the machine's resolvers |

No reply may contain an address from a network that the container is not on. So while the node cannot tell who asks, each
gateway answers for its own network only, and refuses what another network of this node knows: a container has the
gateways of all its networks as DNS servers. When one of them refuses, the client asks the next one or waits for the
others' replies. "No such name" would end its search. `resolver.py` does the waiting.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network

from swarm.actors.networks.dns import (
    TCP_BYTES_MAX,
    Code,
    Question,
    RecordType,
    addresses_reply,
    alias_reply,
    code_of,
    failure_reply,
    is_cut,
    pointer_reply,
    read_addresses,
    replies_to,
)
from swarm.model.addresses.networks_ipv6 import is_ipv6
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.ids import is_id
from swarm.plan.networks.names import TASKS_PREFIX, NameTable
from swarm.plan.networks.precedence import Resolution, depends_on_client, resolve
from swarm.ports.network.dns_net import Asked

REVERSE_SUFFIX = ".in-addr.arpa"
REVERSE_SUFFIX_IPV6 = ".ip6.arpa"
OUTSIDE_S = 3.5
"""Seconds for all of the machine's resolvers together. C libraries wait 5 s, and should be told that there is no
answer."""
BRIEFLY_S = 0.5
"""Long enough for a resolver that works, and has nothing to ask on other continents."""
_SHORT_ID = re.compile(r"[0-9a-f]{12}\Z")
_WORD_DIGITS = 4
"""Hexadecimal digits between two colons of an IPv6 address."""


def make_reverse_reply(
    asked: Asked, question: Question, places: Sequence[NetworkPlace], names: NameTable
) -> bytes | None:
    """Return the reply to a reverse lookup of an address in one of these networks; None for any other question."""
    address = _address_in(question.name)
    for place in places if address else ():
        if any(subnet and ip_address(address) in ip_network(subnet) for subnet in (place.subnet, place.subnet_ipv6)):
            # servers such as MySQL ask this at each new connection, and must not wait for resolvers that cannot know it
            return pointer_reply(asked.query, question, names.name_of(place.name, address))
    return None


def resolve_on(names: NameTable, places: Sequence[NetworkPlace], name: str, stack: str = "") -> Resolution | None:
    """Return what a name means to a container of `stack` on these networks; None if it does not exist there."""
    return resolve(stack, [names.find(place.name, name) for place in places])


def make_address_reply(asked: Asked, question: Question, addresses: tuple[str, ...], first: int) -> bytes:
    """Return the reply for a name with these addresses.

    `first` is any number. It chooses which address comes first, since most programs take that one.
    """
    if question.options_version:
        return failure_reply(asked.query, question, Code.BAD_VERSION)
    is_for_ipv6 = question.type == RecordType.AAAA
    addresses = tuple([address for address in addresses if is_ipv6(address) is is_for_ipv6])
    if question.type not in (RecordType.A, RecordType.AAAA, RecordType.ANY) or not addresses:
        return failure_reply(asked.query, question, Code.OK)
    start = first % len(addresses)
    turned = addresses[start:] + addresses[:start]
    return addresses_reply(asked.query, question, turned, TCP_BYTES_MAX if asked.by_tcp else question.udp_bytes_max)


def _address_in(name: str) -> str:
    """The address whose reverse look-up the name is; empty for any other name."""
    if name.endswith(REVERSE_SUFFIX):
        text = ".".join(reversed(name.removesuffix(REVERSE_SUFFIX).split(".")))
    elif name.endswith(REVERSE_SUFFIX_IPV6):
        digits = "".join(reversed(name.removesuffix(REVERSE_SUFFIX_IPV6).split(".")))
        text = ":".join([digits[at : at + _WORD_DIGITS] for at in range(0, len(digits), _WORD_DIGITS)])
    else:
        return ""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""


def is_contested(names: NameTable, networks: Iterable[str], name: str) -> bool:
    """Return whether the meaning of a name on these networks depends on who asks."""
    return depends_on_client(names.find(network, name) for network in networks)


def is_outside_host(question: Question, reply: bytes) -> bool:
    """Return whether a reply of the machine's resolvers shows that an outside host has the name.

    An empty reply for IPv4 addresses does not: `app` and `shop` are top-level domains. For other types it does, or a host
    without IPv6 would get the fallback's IPv6 address.
    """
    return code_of(reply) == Code.OK and (question.type != RecordType.A or bool(read_addresses(reply, question.type)))


def is_known(names: NameTable, networks: Iterable[str], name: str) -> bool:
    """Whether one of these networks has the name."""
    return any(names.find(network, name) for network in networks)


def way_out(
    question: Question | None, places: Sequence[NetworkPlace], *, is_asker_known: bool, is_elsewhere: bool
) -> tuple[float, Code]:
    """Seconds to wait for the machine's resolvers when none of the container's networks, `places`, has the name, and the
    reply if they do not know it either.

    `is_elsewhere` means that the container may be on another network that has it. Then a service's plain name must not
    wait. A name with dots may be an alias that hides a public name, which containers outside that network still get.
    """
    if all(place.is_internal for place in places):
        return 0.0, Code.NO_SUCH_NAME if is_asker_known else Code.REFUSED  # the next gateway may know the name
    limit_s = OUTSIDE_S if question is None else _patience_s(question.name, [place.name for place in places])
    if is_elsewhere:
        return limit_s if question is not None and "." in question.name else 0.0, Code.REFUSED
    return limit_s, Code.FAILED if limit_s == OUTSIDE_S else Code.NO_SUCH_NAME


def _patience_s(name: str, networks: Iterable[str]) -> float:
    """0 for a name that nobody outside can have: there are no top-level domains with underscores, of digits alone
    (RFC 3696, section 2), or like a task's id.

    A name that ends like one of the networks, or looks like a container's short id, is most likely that of a task that
    has ended. But a network may be called `dev`, as is a public domain.
    """
    first, _, last = name.rpartition(".")
    is_on_network = last in map(str.casefold, networks)
    own_last = first.rpartition(".")[2] if is_on_network else last
    if first and (last.isdecimal() or "_" in last or is_id(own_last)):
        return 0.0
    is_likely_ours = is_on_network or f"{first}." == TASKS_PREFIX or _SHORT_ID.match(name)
    return BRIEFLY_S if is_likely_ours else OUTSIDE_S


def is_final(query: bytes, reply: bytes | None) -> bool:
    """Whether a resolver's reply settles the question. If not, the next resolver is asked."""
    return reply is not None and replies_to(reply, query) and code_of(reply) not in (Code.FAILED, Code.REFUSED)


def is_short(question: Question) -> bool:
    """Whether the search domains apply: to a name without a dot, when its addresses are wanted."""
    return "." not in question.name and question.type in (RecordType.A, RecordType.AAAA)


def names_in(question: Question, domains: Iterable[str]) -> list[str]:
    """The name in each search domain; the domain `.` adds none."""
    return [f"{question.name}.{domain.strip('.').lower()}" for domain in domains if domain.strip(".")]


def reply_of_domain(asked: Asked, question: Question, name: str, found: bytes) -> bytes:
    """The reply for a short name whose full name is `name`, made from the reply for the full name. It may hold no
    addresses either."""
    addresses = read_addresses(found, question.type)
    bytes_max = TCP_BYTES_MAX if asked.by_tcp else question.udp_bytes_max
    return alias_reply(asked.query, question, name, addresses, bytes_max, is_cut=is_cut(found))


def reply_from_outside(query: bytes, question: Question | None, found: bytes | None, otherwise: Code) -> bytes:
    """The reply to send after the resolvers were asked; `found` is None when they gave no final reply. See `way_out`."""
    if found is None or (otherwise is Code.REFUSED and code_of(found) != Code.OK):
        return failure_reply(query, question, otherwise)
    return found
