"""The content of a node's packet tables, and the transaction from one state to the next. Pure.

**The rules never change.** They look packets up in a few maps, whose content follows from what the managers send. So a
change is the difference of two dictionaries, applied in one transaction, and its cost depends only on the size of the
difference.

    ports     tcp . 8080                -> goto pick-3           the number of tasks on all nodes
    here      tcp . 8080                -> goto pick-1           the same on this node, for what other nodes send
    tasks     tcp . 8080 . 0x420000     -> 10.64.1.11 . 80       this node's own tasks first, where they listen,
              tcp . 8080 . 0x420001     -> 10.127.2.1 . 8080     then a line for each elsewhere: node 2, as node 1 sees it

A node picks among the tasks of all nodes, but for another node's task it picks only the node, which then chooses one of
its own. So replacing a task on the same node changes no other node's maps, and packets from a node with older maps
still reach the new task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from enum import StrEnum
from typing import TypeAlias

from swarm.model.addresses.published_ports import PICKED, TABLE, has_mesh_address, mesh_address
from swarm.model.ids import NodeNumber
from swarm.plan.published_ports.entries import Backend, PortKey


class Map(StrEnum):
    """The maps and sets that change with the cluster's tasks and nodes.

    Where a task is found, `TASKS`, is in two maps of the kernel. The last three are in each network's own table: see
    `addresses.py`.
    """

    PORTS = "ports"
    HERE = "here"
    TASKS = "tasks"
    ADDRESSES = "addresses"
    TARGETS = "targets"
    GATEWAYS = "gateways"
    CIRCLES = "circles"
    VIPS = "vips"
    MEMBERS = "members"
    SELVES = "selves"


class Family(StrEnum):
    """The tables for IPv4 or IPv6 packets, as nft names them."""

    IPV4 = "ip"
    IPV6 = "ip6"


Element: TypeAlias = tuple[Map, str]
"""A map, and the element's key as nft writes it."""
Content: TypeAlias = Mapping[Element, str]
"""Elements with their values, as nft writes them. Elements of sets have an empty one."""

DROP = "drop"
"""The verdict for a port whose last task has just gone. Clients retry, and then reach the next task."""
USUAL = 32
"""Chains for up to this many tasks exist from the start, since adding a rule costs more than adding elements."""
PICK = "pick"
"""Chains `pick-N` choose one of N tasks behind a published port."""
VIP = "vip"
"""Chains `vip-N` choose one of N tasks behind a service's address."""
LEAD = "lead"
"""The chain that sends a packet to the chosen task."""


def own_ports(
    me: NodeNumber, port: PortKey, backends: Iterable[Backend], here: AbstractSet[NodeNumber] = frozenset()
) -> list[str]:
    """Where the port's tasks on this machine listen."""
    own = mesh_address(me, me) if has_mesh_address(me) else ""
    places = [
        f"{backend.address or own} . {way.target}"
        for backend in backends
        if (backend.node == me or backend.node in here) and (backend.address or own)
        for way in backend.ways
        if way.key == port
    ]
    return list(dict.fromkeys(places))  # processes that share a port are one place


def content_of_port(
    me: NodeNumber, port: PortKey, backends: Collection[Backend], here: AbstractSet[NodeNumber] = frozenset()
) -> dict[Element, str]:
    """What node `me` has in its maps for one published port. `DROP` when no task can be reached.

    `here` are the other nodes of its machine, whose tasks it reaches without the mesh.
    """
    protocol, number = port
    key = f"{protocol.value} . {number}"
    own = own_ports(me, port, backends, here)
    others = [
        f"{mesh_address(backend.node, me)} . {number}"
        for backend in backends
        if backend.node != me and backend.node not in here and has_mesh_address(backend.node) and has_mesh_address(me)
    ]
    places = own + others
    content = {(Map.PORTS, key): chain(PICK, len(places))}
    if own:
        content[(Map.HERE, key)] = chain(PICK, len(own))
    for index, place in enumerate(places):
        content[(Map.TASKS, f"{key} . {PICKED + index:#x}")] = place
    return content


def chain(kind: str, count: int) -> str:
    """The verdict that picks one of `count` places."""
    return f"goto {kind}-{count}" if count else DROP


def difference(before: Content, after: Content) -> tuple[dict[Element, str], dict[Element, str]]:
    """The elements of the kernel's maps to delete, and those to add then. One whose value changes is in both."""
    gone = {element: value for element, value in before.items() if after.get(element) != value}
    come = {element: value for element, value in after.items() if before.get(element) != value}
    return _in_kernel(gone), _in_kernel(come)


def _in_kernel(content: Content) -> dict[Element, str]:
    """The same with a map for tasks' addresses and one for their ports. `nft` before 1.0 knows none that leads to both."""
    found: dict[Element, str] = {}
    for (name, key), value in content.items():
        if name is Map.TASKS:
            found[Map.ADDRESSES, key], found[Map.TARGETS, key] = value.split(" . ")
        else:
            found[name, key] = value
    return found


def transaction(before: Content, after: Content, table: str = TABLE, family: Family = Family.IPV4) -> str:
    """What `nft -f` has to read; empty when nothing changes. Packets see all of it or nothing."""
    lines = [line for name in new_chains(before, after) for line in chain_rules(name, table, family)]
    gone, come = difference(before, after)
    deleted: dict[Map, list[str]] = {}
    added: dict[Map, list[str]] = {}
    for name, key in gone:
        deleted.setdefault(name, []).append(key)
    for (name, key), value in come.items():
        added.setdefault(name, []).append(f"{key} : {value}" if value else key)
    lines += [f"delete element {family} {table} {name} {{ {', '.join(keys)} }}" for name, keys in deleted.items()]
    lines += [f"add element {family} {table} {name} {{ {', '.join(elements)} }}" for name, elements in added.items()]
    return "".join(f"{line}\n" for line in lines)


def new_chains(before: Content, after: Content) -> list[str]:
    """The chains that have to be created for `after`. Those of `before` exist."""
    return sorted(unusual_chains(after) - unusual_chains(before))


def unusual_chains(content: Content) -> set[str]:
    """The chains for more than `USUAL` tasks that these elements lead to."""
    names = {value.removeprefix("goto ") for value in content.values() if value.startswith("goto ")}
    return {name for name in names if int(name.rpartition("-")[2]) > USUAL}


def chain_rules(name: str, table: str = TABLE, family: Family = Family.IPV4) -> list[str]:
    """The commands that create the chain `pick-N` or `vip-N`. It is the same for all services, and never removed.

    The picked number is stored in the packet's mark, since nft before 1.1 accepts no plain number in a key. The chain
    `lead` then looks the task up.
    """
    pick = f"meta mark set numgen random mod {name.rpartition('-')[2]} offset {PICKED:#x}"
    return [
        f"add chain {family} {table} {name}",
        f"flush chain {family} {table} {name}",
        f"add rule {family} {table} {name} {pick} goto {LEAD}",
    ]


def table_rules(family: Family, table: str, maps: Sequence[str], chains: str) -> str:
    """The commands that create a table with these empty maps, such as `map vips { type ipv4_addr : verdict; }`, and
    chains.

    The maps are added twice: `nft` 0.9.3 forgets those of a table that the same commands have replaced.
    """
    again = [f"add {kind} {family} {table} {rest}\n" for kind, _, rest in (each.partition(" ") for each in maps)]
    inner = "".join(f"  {each}\n" for each in maps)
    return f"table {family} {table} {{\n{inner}{chains}}}\n{''.join(again)}"


def is_empty(content: Content) -> bool:
    """Whether no task can be reached by this content of a port."""
    return set(content.values()) <= {DROP}


def merged(content: Mapping[str, Content], owners: Iterable[str]) -> dict[Element, str]:
    """The elements of these owners in one dictionary."""
    found: dict[Element, str] = {}
    for owner in owners:
        found.update(content.get(owner, {}))
    return found
