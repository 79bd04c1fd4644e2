"""Computes the elements of a node's nftables maps, and the transaction from one state to the next. Pure.

**The rules never change.** They look packets up in a few maps, whose elements are derived from what the managers send.
An update is therefore the diff of two dictionaries, applied in one transaction, and its cost depends only on the size
of the diff.

    ports     tcp . 8080                -> goto pick-3           the number of tasks on all nodes
    hidden    tcp . 61000               -> goto pick-3           takes the place of `ports` for a route's hidden port
    here      tcp . 8080                -> goto pick-1           the number of local tasks, for traffic from peers
    tasks     tcp . 8080 . 0x420000     -> 10.64.1.11 . 80       local tasks first, by listening address,
              tcp . 8080 . 0x420001     -> 10.127.2.1 . 8080     then each remote task: node 2, as seen from node 1
    choices   tcp . 61000 . 0x42ff01    -> 10.64.1.11 . 80       a task of one version (`versions.py`)

A node balances over the tasks of all nodes, but for a remote task it selects only the node, which then selects one of
its own tasks. Replacing a task on the same node therefore changes no other node's maps, and packets from a node with
stale maps still reach the new task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import StrEnum
from typing import TypeAlias

from swarm.model.addresses.published_ports import BACKEND_MARK_BASE, MESH_TABLE_NAME, get_mesh_address, has_mesh_address
from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.entries import Backend, PortKey


class NftMap(StrEnum):
    """The nftables maps and sets whose contents change with the cluster's tasks and nodes.

    `TASKS` and `CHOICES` hold a task's address and port, which the kernel keeps in `ADDRESSES` and `TARGETS`. `VIPS`,
    `MEMBERS` and `SELVES` are in each network's own table; see `addresses.py`. `ROUTED` has the keys of `HIDDEN`, because
    older kernels cannot use a verdict map as a set.
    """

    PORTS = "ports"
    HIDDEN = "hidden"
    ROUTED = "routed"
    HERE = "here"
    TASKS = "tasks"
    CHOICES = "choices"
    ADDRESSES = "addresses"
    TARGETS = "targets"
    GATEWAYS = "gateways"
    CIRCLES = "circles"
    RELAYS = "relays"
    SOURCES = "sources"
    VIPS = "vips"
    MEMBERS = "members"
    SELVES = "selves"


class NftFamily(StrEnum):
    """The nftables address family of a table: IPv4 or IPv6."""

    IPV4 = "ip"
    IPV6 = "ip6"


NftElement: TypeAlias = tuple[NftMap, str]
"""The identity of an nftables element: its map, and its key in nft syntax."""
NftMapContent: TypeAlias = Mapping[NftElement, str]
"""A mapping from nftables elements to their values in nft syntax. Set elements have an empty value."""

DROP_VERDICT = "drop"
"""The nft verdict for a port that has just lost its last task. Clients retry and then reach the replacement."""
PREBUILT_CHAIN_TASKS_MAX = 32
"""The largest task count for which a load-balancing chain is created in advance. Chains are prebuilt because adding a
rule is more expensive than adding map elements.
"""
PICK_CHAIN_PREFIX = "pick"
"""The name prefix of the `pick-N` chains, which select one of the N tasks behind a published port."""
VIP_CHAIN_PREFIX = "vip"
"""The name prefix of the `vip-N` chains, which select one of the N tasks behind a virtual IP."""
DNAT_CHAIN = "lead"
"""The name of the chain that forwards a packet to the selected task."""


def list_local_destinations(
    local_number: NodeNumber,
    port: PortKey,
    backends: Iterable[Backend],
    same_host_nodes: AbstractSet[NodeNumber] = frozenset(),
) -> list[str]:
    """Return the `address . port` pairs on which this host's tasks serve the published port."""
    local_address = get_mesh_address(local_number, local_number) if has_mesh_address(local_number) else ""
    destinations = [
        f"{backend.address or local_address} . {mapping.target}"
        for backend in backends
        if (backend.node == local_number or backend.node in same_host_nodes) and (backend.address or local_address)
        for mapping in backend.mappings
        if mapping.key == port
    ]
    return list(dict.fromkeys(destinations))  # processes that share a port are a single destination


def build_port_elements(
    local_number: NodeNumber,
    port: PortKey,
    backends: Collection[Backend],
    same_host_nodes: AbstractSet[NodeNumber] = frozenset(),
    *,
    is_hidden: bool = False,
) -> dict[NftElement, str]:
    """Return the local node's map elements for one port of the mesh. The verdict is `DROP_VERDICT` if no task is reachable.

    `same_host_nodes` holds the other nodes on the same host, whose tasks are reachable without the mesh.
    """
    protocol, number = port
    key = f"{protocol.value} . {number}"
    local = list_local_destinations(local_number, port, backends, same_host_nodes)
    others = [
        f"{get_mesh_address(backend.node, local_number)} . {number}"
        for backend in backends
        if backend.node != local_number
        and backend.node not in same_host_nodes
        and has_mesh_address(backend.node)
        and has_mesh_address(local_number)
    ]
    # Local tasks come first, so that the `HERE` map can select among them using the same `TASKS` elements.
    destinations = local + others
    content = {
        (NftMap.HIDDEN if is_hidden else NftMap.PORTS, key): build_pick_verdict(PICK_CHAIN_PREFIX, len(destinations))
    }
    if is_hidden:
        content[(NftMap.ROUTED, key)] = ""
    if local:
        content[(NftMap.HERE, key)] = build_pick_verdict(PICK_CHAIN_PREFIX, len(local))
    for index, destination in enumerate(destinations):
        content[(NftMap.TASKS, f"{key} . {BACKEND_MARK_BASE + index:#x}")] = destination
    return content


def build_pick_verdict(chain_prefix: str, count: int) -> str:
    """Return the nft verdict that selects one of `count` destinations, or `DROP_VERDICT` if there are none."""
    return f"goto {chain_prefix}-{count}" if count else DROP_VERDICT


def diff_elements(
    old_content: NftMapContent, new_content: NftMapContent
) -> tuple[dict[NftElement, str], dict[NftElement, str]]:
    """Return the nftables map elements to delete, and the elements to add afterward. An element whose value changes is
    both deleted and added.
    """
    removed = {element: value for element, value in old_content.items() if new_content.get(element) != value}
    added = {element: value for element, value in new_content.items() if old_content.get(element) != value}
    return _split_task_elements(removed), _split_task_elements(added)


def _split_task_elements(content: NftMapContent) -> dict[NftElement, str]:
    """Split each `TASKS` and `CHOICES` element into an address element and a port element, because `nft` before 1.0
    cannot map one key to both an address and a port.
    """
    elements: dict[NftElement, str] = {}
    for (name, key), value in content.items():
        if name in (NftMap.TASKS, NftMap.CHOICES):
            elements[NftMap.ADDRESSES, key], elements[NftMap.TARGETS, key] = value.split(" . ")
        else:
            elements[name, key] = value
    return elements


def build_nft_transaction(
    old_content: NftMapContent,
    new_content: NftMapContent,
    table: str = MESH_TABLE_NAME,
    family: NftFamily = NftFamily.IPV4,
) -> str:
    """Return the `nft -f` script that atomically changes the maps from `old_content` to `new_content`, or "" if they
    are equal.
    """
    lines = [
        line for name in list_new_chains(old_content, new_content) for line in build_chain_commands(name, table, family)
    ]
    to_delete, to_add = diff_elements(old_content, new_content)
    deleted: dict[NftMap, list[str]] = {}
    added: dict[NftMap, list[str]] = {}
    for name, key in to_delete:
        deleted.setdefault(name, []).append(key)
    for (name, key), value in to_add.items():
        added.setdefault(name, []).append(f"{key} : {value}" if value else key)
    lines += [f"delete element {family} {table} {name} {{ {', '.join(keys)} }}" for name, keys in deleted.items()]
    lines += [f"add element {family} {table} {name} {{ {', '.join(elements)} }}" for name, elements in added.items()]
    return "".join(f"{line}\n" for line in lines)


def list_new_chains(old_content: NftMapContent, new_content: NftMapContent) -> list[str]:
    """Return the chains that must be created for `new_content`, assuming that the chains for `old_content` exist."""
    return sorted(find_on_demand_chains(new_content) - find_on_demand_chains(old_content))


def find_on_demand_chains(content: NftMapContent) -> set[str]:
    """Return the names of the chains that these map elements refer to and that are not prebuilt. Chains are prebuilt
    only for up to `PREBUILT_CHAIN_TASKS_MAX` tasks.
    """
    names = {value.removeprefix("goto ") for value in content.values() if value.startswith("goto ")}
    return {name for name in names if int(name.rpartition("-")[2]) > PREBUILT_CHAIN_TASKS_MAX}


def build_chain_commands(name: str, table: str = MESH_TABLE_NAME, family: NftFamily = NftFamily.IPV4) -> list[str]:
    """Return the nft commands that create a `pick-N` or `vip-N` chain. All services share the chain, and it is never
    removed.

    The selected index is stored in the packet mark, because nft before 1.1 does not accept a plain number in a key. The
    `lead` chain then looks up the task.
    """
    pick = f"meta mark set numgen random mod {name.rpartition('-')[2]} offset {BACKEND_MARK_BASE:#x}"
    return [
        f"add chain {family} {table} {name}",
        f"flush chain {family} {table} {name}",
        f"add rule {family} {table} {name} {pick} goto {DNAT_CHAIN}",
    ]


def build_table_commands(family: NftFamily, table: str, maps: Sequence[str], chains: str) -> str:
    """Return the nft commands that create a table with the given chains and empty maps.

    Each of `maps` is a declaration such as `map vips { type ipv4_addr : verdict; }`. The maps are added twice, because
    `nft` 0.9.3 loses the maps of a table that is replaced in the same script.
    """
    again = [
        f"add {kind} {family} {table} {rest}\n"
        for kind, _, rest in (declaration.partition(" ") for declaration in maps)
    ]
    inner = "".join(f"  {declaration}\n" for declaration in maps)
    return f"table {family} {table} {{\n{inner}{chains}}}\n{''.join(again)}"


def has_no_backends(content: NftMapContent) -> bool:
    """Return True if a port's map elements route to no task."""
    return all(value == DROP_VERDICT for (name, _), value in content.items() if name is not NftMap.ROUTED)


def merge_elements(content: Mapping[str, NftMapContent], owners: Iterable[str]) -> dict[NftElement, str]:
    """Merge the nftables elements that `content` holds for each of the keys in `owners` into one dictionary."""
    merged: dict[NftElement, str] = {}
    for owner in owners:
        merged.update(content.get(owner, {}))
    return merged
