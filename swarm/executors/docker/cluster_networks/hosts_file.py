"""Decides which containers get their /etc/hosts from the node, and computes the file and its addresses. Pure.

The routing mesh sends a task's traffic to one address. A program that listens on its hostname, as Next.js does, binds the
first address that /etc/hosts yields. The two must be the same, but the engine lists a container's networks in the order
in which it happens to connect them, and glibc prefers an IPv6 address whatever the order. The engine also writes the
file during the start, so nothing can correct it before the program reads it.

The node therefore chooses the addresses before the start, and mounts its own file. `rank_networks` orders both that file
and the candidates for the mesh's address.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Network
from pathlib import PurePosixPath
from typing import Any

from swarm.executors.base import Workload
from swarm.executors.docker.config import HOSTS_FILE
from swarm.model.canonical_form import parse_host_entries
from swarm.model.published_ports import list_mesh_ports
from swarm.model.rules.containers import HOST_GATEWAY
from swarm.model.specs import ContainerSpec

SHORT_ID_LENGTH = 12
"""The length of the container ID's prefix that the engine uses as the default hostname."""
_IPV6_ENTRIES = (
    ("::1", "localhost ip6-localhost ip6-loopback"),
    ("fe00::", "ip6-localnet"),
    ("ff00::", "ip6-mcastprefix"),
    ("ff02::1", "ip6-allnodes"),
    ("ff02::2", "ip6-allrouters"),
)
_DISABLE_IPV6_SYSCTLS = ("net.ipv6.conf.all.disable_ipv6", "net.ipv6.conf.lo.disable_ipv6")


def needs_hosts_file(workload: Workload, spec: ContainerSpec) -> bool:
    """Return True if the routing mesh sends traffic to the task, and its container has more than one address.

    Return False if the spec provides the file, or has a `host-gateway` entry, whose address only the engine knows.
    """
    address_count = sum(2 if network.subnet_ipv6 else 1 for network in workload.networks)
    if address_count < 2 or not list_mesh_ports(workload.spec):
        return False
    targets = [*(mount.target for mount in spec.mounts), *(use.container_path for use in workload.spec.task.files)]
    is_provided = PurePosixPath(HOSTS_FILE) in map(PurePosixPath, targets)
    return not is_provided and all(address != HOST_GATEWAY for address, _ in _list_extra_hosts(spec))


def build_hosts_file(spec: ContainerSpec, container_id: str = "", addresses: Sequence[str] = ()) -> str:
    """Return a container's /etc/hosts, with the entries that the engine would write. The hostname resolves to the IPv4
    `addresses`, in that order.
    """
    hostname = spec.hostname or container_id[:SHORT_ID_LENGTH]
    names = " ".join(dict.fromkeys((hostname, hostname.partition(".")[0])))
    has_ipv6 = all(spec.sysctls.get(name, "0") == "0" for name in _DISABLE_IPV6_SYSCTLS)
    entries = [
        ("127.0.0.1", "localhost"),
        *(_IPV6_ENTRIES if has_ipv6 else ()),
        *_list_extra_hosts(spec),
        *((address, names) for address in addresses),
    ]
    return "".join(f"{address}\t{name}\n" for address, name in entries)


def _list_extra_hosts(spec: ContainerSpec) -> list[tuple[str, str]]:
    """Return the (address, name) pairs that the spec adds to /etc/hosts."""
    entries = [entry.partition(":") for line in spec.hosts for entry in parse_host_entries(line)]
    return [(address, name) for name, _, address in entries]


def choose_free_address(found: Mapping[str, Any], excluded: Collection[str], container_id: str) -> str:
    """Return a free IPv4 address of an inspected engine network that is not in `excluded`, or an empty string if there
    is none.

    The search begins at a position that the container's ID determines. Nodes that share an engine do not see each
    other's choices, so with a common order they would keep choosing the same address.
    """
    pool = next(pool for pool in found["IPAM"]["Config"] if ":" not in pool["Subnet"])
    used = {endpoint["IPv4Address"].partition("/")[0] for endpoint in (found["Containers"] or {}).values()}
    used |= {pool["Gateway"], *excluded}
    part = IPv4Network(pool["IPRange"])
    count, first = part.num_addresses - 2, int(container_id, 16)  # both ends are reserved
    candidates = (str(part[1 + (first + step) % count]) for step in range(count))
    return next((address for address in candidates if address not in used), "")
