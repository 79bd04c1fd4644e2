"""Builds the nftables rules that keep the Docker Engine from deleting the conntrack entry of a live connection. Pure.

When a container exits, the engine lists the entries that have its address, and then deletes them one by one. The kernel
finds each entry by its tuple: the addresses and ports that the client used. It also compares an ID, but that is a hash
of the tuple and the entry's memory address. If a client has reused the source port of a closed connection in the
meantime, the kernel has freed the old entry and allocated the new one, usually at the same address. The engine then
deletes the entry of a connection to another task, and that connection hangs or is reset.

Two measures close this race for published ports, hidden ports and virtual IPs:

1. The entry of a closed connection expires after a second instead of two minutes. A task leaves the maps a second
   before its stop signal, so the engine lists only the connections that were open while the task was draining.
2. When one of those connections closes, its tuple is quarantined: a SYN with that tuple is dropped until the engine has
   finished. The client retransmits the SYN, so the connection is late but not lost.

The rules need CONFIG_NF_CONNTRACK_TIMEOUT and Linux 5.4. On other kernels, the tables are loaded without them.
"""

from __future__ import annotations

from collections.abc import Callable

from swarm.model.addresses.published_ports import MESH_SUBNET
from swarm.plan.published_ports.elements import NftElement, NftFamily, NftMap, NftMapContent

CLOSED_FLOW_TIMEOUT_S = 1
"""Seconds for which conntrack keeps a closed connection. It must not exceed the delay before a task's stop signal."""
QUARANTINE_S = 3
"""Seconds for which a tuple is quarantined. The engine has two seconds from listing an entry to deleting it."""
QUARANTINED_TUPLES_MAX = 65_536
"""The maximum number of quarantined tuples in a table. Further connections that close at that time are not protected."""
DRAINING_S, DRAINING_MAX = 300.0, 1024
"""The time in seconds for which a removed container counts as draining, and the maximum number of such elements."""

SET_FLOW_TIMEOUT_RULE = '    meta l4proto tcp ct timeout set "short-close"\n'
"""The rule that applies the short timeout. It belongs in the chain that translates the first packet of a connection."""


def build_closed_flow_rules(family: NftFamily, match_draining: Callable[[str], str]) -> str:
    """Return the objects and chains to add to a table that translates connections to tasks.

    `match_draining` returns the nft match for a connection to a task that has left the maps. Its argument is the
    expression for the port to which the client connected.
    """
    address_type = "ipv6_addr" if family is NftFamily.IPV6 else "ipv4_addr"
    source, destination = f"{family} saddr . tcp sport", f"{family} daddr . tcp dport"
    closes = "tcp flags & (fin | rst) != 0 ct status dnat"
    # A client's packet has the tuple before DNAT, and a task's packet has the reverse tuple after DNAT is undone.
    from_client = f"""\
    tcp flags & (syn | ack) == syn {source} . {destination} @quarantine drop comment "the engine may delete its entry"
    {closes} ct direction original {match_draining("tcp dport")} update @quarantine {{ {source} . {destination} }}
"""
    from_task = f"""\
    {closes} ct direction reply {match_draining("tcp sport")} update @quarantine {{ {destination} . {source} }}
"""
    hooks = (
        ("prerouting", -140, from_client),
        ("output", -140, from_client),
        ("postrouting", 110, from_task),
        ("input", 110, from_task),
    )
    chains = "".join(
        f"  chain closing-{hook} {{\n    type filter hook {hook} priority {priority};\n{rules}  }}\n"
        for hook, priority, rules in hooks
    )
    return f"""\
  ct timeout short-close {{
    protocol tcp; l3proto {family};
    policy = {{ time_wait: {CLOSED_FLOW_TIMEOUT_S}, close: {CLOSED_FLOW_TIMEOUT_S} }};
  }}
  set quarantine {{
    type {address_type} . inet_service . {address_type} . inet_service;
    flags dynamic,timeout; timeout {QUARANTINE_S}s; size {QUARANTINED_TUPLES_MAX};
  }}
{chains}"""


class DrainingContainers:
    """The elements of the mesh's `draining` set: the ports and addresses of containers that have left this node's maps."""

    def __init__(self) -> None:
        self._removed_at: dict[NftElement, float] = {}
        """The time at which each container left the maps, oldest first."""

    def update(
        self, old_content: NftMapContent, new_content: NftMapContent, now: float
    ) -> tuple[NftMapContent, NftMapContent]:
        """Return the set's elements to delete and to add while the maps change from `old_content` to `new_content`.

        An element is deleted when a new container has its address, or when it is too old.
        """
        before, serving = set(self._removed_at), _list_container_elements(new_content)
        self._removed_at |= dict.fromkeys(sorted(_list_container_elements(old_content) - serving), now)
        kept = [
            (element, at)
            for element, at in self._removed_at.items()
            if element not in serving and now - at < DRAINING_S
        ]
        self._removed_at = dict(kept[-DRAINING_MAX:])
        return dict.fromkeys(before - self._removed_at.keys(), ""), dict.fromkeys(self._removed_at.keys() - before, "")


def _list_container_elements(content: NftMapContent) -> set[NftElement]:
    """Return an element of the `draining` set for each TCP port and local container that the port is routed to."""
    mesh_prefix = str(MESH_SUBNET.network_address).removesuffix("0.0")  # the addresses of processes and other nodes
    return {
        (NftMap.DRAINING, f"{key.split(' . ')[1]} . {destination.partition(' . ')[0]}")
        for (name, key), destination in content.items()
        if name is NftMap.TASKS and key.startswith("tcp ") and not destination.startswith(mesh_prefix)
    }
