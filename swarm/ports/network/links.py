"""The machine's network devices and firewall rules. Linux only.

Devices are changed through the commands `ip` and `bridge` of iproute2, rules through `nft`. Changes need root. This module
makes no decisions: executors know which devices should exist.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from itertools import starmap
from typing import Any, TypeVar

import trio
from attrs import frozen

from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.plan.nodes.offers import NOT_ROOT
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.devices import Device, read_devices, read_neighbours
from swarm.ports.network.rule_tables import RuleTable, TableSize, size_of
from swarm.ports.network.sockets import OpenSocket, listening_process, open_datagram_socket
from swarm.ports.network.tools import LinkError, ask_tool, run_tool, understood, why_missing
from swarm.ports.storage.disk import is_file, read_bytes, write_bytes

T = TypeVar("T")

MAIN_TABLE = "main"
"""The table of a route that names none."""
LOCAL_TABLE = "local"
"""The table with the machine's own addresses."""
_SELECTORS = frozenset({"tos", "fwmark", "oif", "uid_start", "ipproto", "sport", "sport_start", "dport", "dport_start"})
"""Fields of a rule that applies to some packets only. Destinations are not among them: they may be the network's
containers."""
_NFT_HELP = "it takes nft 0.9.3 and Linux 5.4 or later, with the kernel's modules for nftables"
ANY_MAC = "00:00:00:00:00:00"
"""In a tunnel's table: the entry for frames with an unknown receiver. Each of its hosts gets a copy."""
_ALL_FILTERED = tuple(
    f"/proc/sys/net/bridge/bridge-nf-call-{tables}" for tables in ("iptables", "ip6tables", "arptables")
)
"""Whether packets between the ports of all bridges pass the firewall rules. These files exist only with the module
br_netfilter."""
_EFFECTIVE = re.compile(rb"^CapEff:\s*([0-9a-f]+)$", re.MULTILINE)
_CAPABILITIES = 1 << 12 | 1 << 10
"""CAP_NET_ADMIN for devices and CAP_NET_BIND_SERVICE for services at their addresses. Outside containers root has
both."""


@frozen
class IpRoute:
    """Where the machine sends packets for some addresses."""

    to: str
    """`10.0.0.0/8`, or a single address."""
    device: str
    is_direct: bool
    """The addresses are reached directly, without a gateway."""


@frozen
class Forwarding:
    """An entry in a tunnel's table: frames to this hardware address go to this host."""

    mac: str
    host: str


class Devices:
    """The devices of this process's network namespace, or of the one that the command `inside` enters."""

    def __init__(self, inside: Sequence[str] = (), open_socket: OpenSocket = open_datagram_socket) -> None:
        """`open_socket` makes a datagram socket of an address family in the same namespace."""
        self._inside = tuple(inside)
        self._open_socket = open_socket

    @property
    def inside(self) -> tuple[str, ...]:
        """The command that enters the devices' network namespace. Empty for this process's own."""
        return self._inside

    @property
    def is_here(self) -> bool:
        """Whether these are the devices of this process's own namespace."""
        return not self._inside

    def may_change(self) -> bool:
        """Whether this process may change devices and listen at any port."""
        effective = _EFFECTIVE.search(read_bytes("/proc/self/status"))
        return effective is not None and int(effective[1], 16) & _CAPABILITIES == _CAPABILITIES

    def why_not(self, *tools: str) -> str:
        """Why this process can change nothing with these commands; empty when it can."""
        return why_missing(tools) if self.may_change() else NOT_ROOT

    async def is_elsewhere(self, address: str) -> bool:
        """Whether the program that listens at `unix:///PATH` is known to be in another network namespace than these
        devices.

        That is unknown for a program that this process cannot see, or that got its socket from another one.
        """
        process = listening_process(address)
        try:
            theirs = os.readlink(f"/proc/{process}/ns/net") if process > 1 else ""
        except OSError:
            return False
        ours = (await self._run("readlink", "/proc/self/ns/net")).strip()
        return theirs.encode() not in (b"", ours)

    async def devices(self) -> dict[str, Device]:
        return await self._kernel(read_devices)

    async def _kernel(self, read: Callable[[socket.socket], T], protocol: int = 0) -> T:
        """What `read` finds out through a netlink socket of this protocol. In a thread, since the kernel waits while
        another program changes devices or rules."""

        def ask() -> T:
            with self._open_socket(socket.AF_NETLINK, protocol) as link, understood("what the kernel says"):
                link.settimeout(netlink.ANSWER_S_MAX)
                return read(link)

        try:
            return await threads.run_sync(ask)
        except OSError as error:
            raise LinkError(f"the kernel does not list devices or rules: {error.strerror or error}") from None

    async def routes(self, *, is_ipv6: bool = False) -> list[IpRoute]:
        """The machine's routes, except default routes, from all tables that it uses for its own packets.

        They are those for IPv4 or for IPv6.
        """
        family = "-6" if is_ipv6 else "-4"
        tables = await self._ask(consulted_tables, "ip", family, "rule", "show")
        return await self._ask(partial(parse_routes, tables), "ip", family, "route", "show", "table", "all")

    async def device_towards(self, host: str) -> str:
        """The name of the device that packets to this IP address leave by. Empty when there is no route."""
        return await self._towards(host, "dev")

    async def source_towards(self, host: str) -> str:
        """The address from which the machine sends to this IP address. Empty when there is no route."""
        return await self._towards(host, "prefsrc")

    async def _towards(self, host: str, field: str) -> str:
        with suppress(LinkError):
            return await self._ask(lambda found: str(found[0].get(field, "")), "ip", "route", "get", host)
        return ""

    async def add_address(self, device: str, address: str) -> None:
        """Add an IPv4 address as a single one, without a route to a network."""
        await self._run("ip", "addr", "replace", f"{address}/32", "dev", device)

    async def remove_address(self, device: str, address: str) -> None:
        """Remove an address that `add_address` added. An address with a network stays."""
        await self._run("ip", "addr", "del", f"{address}/32", "dev", device, may_fail=True)

    async def trust_address(self, bridge: str, address: str, subnet: str) -> None:
        """Use the bridge's IPv6 address as soon as its first port is up. The kernel would first ask for two seconds whether
        another machine has it, and meanwhile containers would have no way out."""
        own = f"{address}/{subnet.partition('/')[2]} dev {bridge}"
        lines = f"addr del {own}\naddr add {own} nodad\n"  # a question that has begun goes on after `replace`
        await self._run("ip", "-6", "-force", "-batch", "-", stdin=lines, may_fail=True)

    async def add_tunnel(self, name: str, number: int, port: int, mtu: int, host: str, source: str = "") -> None:
        """Add a VXLAN device with this ID and UDP port, for hosts of the same address family as `host` (empty: IPv4).

        Its packets have the machine's address `source`. If that is empty, they have the address of the route to each
        host.
        """
        towards = ("remote", host) if host else ()
        own = ("local", source) if source else ()
        more = ("id", str(number), "dstport", str(port), *towards, *own)
        await self._run("ip", "link", "add", name, "mtu", str(mtu), "type", "vxlan", *more)

    async def set_source(self, tunnel: Device, number: int, source: str, *, is_six: bool) -> bool:
        """Change the address that a tunnel's packets come from, without losing any; empty for the route's.

        Returns whether that worked: some versions of `ip` ignore it, and the tunnel has to be replaced.
        """
        own = source or ("::" if is_six else "0.0.0.0")
        change = ("link", "set", tunnel.name, "type", "vxlan", "id", str(number), "local", own)
        await self._run("ip", *change, may_fail=True)
        present = (await self.devices()).get(tunnel.name)
        return present is not None and present.source == source

    async def plug(self, device: str, bridge: str) -> None:
        """Make a device a port of a bridge, and bring it up."""
        await self._run("ip", "link", "set", device, "master", bridge, "up")

    async def remove(self, device: str) -> None:
        await self._run("ip", "link", "delete", device)

    async def neighbours_max(self) -> int:
        """The size of the machine's neighbour table, which all of its containers share."""

        def read(found: Sequence[Mapping[str, Any]]) -> int:
            return next((int(each["thresh3"]) for each in found if "thresh3" in each), 0)

        return await self._ask(read, "ip", "ntable", "show", "name", "arp_cache")

    async def set_neighbours_max(self, few: int, many: int, most: int) -> None:
        """Keep at most `most` neighbours. Above `many`, old ones are soon removed; below `few`, none are."""
        limits = ("thresh1", str(few), "thresh2", str(many), "thresh3", str(most))
        await self._run("ip", "ntable", "change", "name", "arp_cache", *limits)

    async def forwardings(self, tunnel: str) -> frozenset[Forwarding]:
        """All entries of a tunnel's table, both learned and added ones."""
        return frozenset(starmap(Forwarding, await self.neighbours(tunnel, socket.AF_BRIDGE)))

    async def neighbours(self, device: str, family: int) -> frozenset[tuple[str, str]]:
        """See `read_neighbours`."""
        return await self._kernel(lambda route: read_neighbours(route, family, device))

    async def sizes(self, tables: Iterable[RuleTable]) -> list[TableSize]:
        """How much each of these packet tables holds."""
        return await self._kernel(lambda link: [size_of(link, table) for table in tables], netlink.NETFILTER)

    async def local_ranges(self) -> frozenset[tuple[str, str]]:
        """Ranges of IPv4 addresses that belong to this machine, each with the device that answers for it."""

        def read(found: Sequence[Mapping[str, Any]]) -> frozenset[tuple[str, str]]:
            return frozenset((str(each["dst"]), str(each["dev"])) for each in found)

        return await self._ask(read, "ip", "-4", "route", "show", "table", LOCAL_TABLE, "type", "local")

    async def set_hosts(self, tunnel: str, hosts: Collection[str]) -> None:
        """Connect a tunnel to these hosts and no others.

        Entries learned from others are removed too, since the next node with their number has the same hardware
        addresses. New hosts come first, so no frame is lost when a node has another address.
        """
        known = await self.forwardings(tunnel)
        if new := set(hosts) - {each.host for each in known if each.mac == ANY_MAC}:
            await self.flood(tunnel, new)
        if gone := [each for each in known if each.host not in hosts]:
            await self.forget(tunnel, sorted(gone, key=lambda each: each.mac != ANY_MAC))

    async def flood(self, tunnel: str, hosts: Iterable[str]) -> None:
        """Add hosts that get frames with an unknown receiver."""
        lines = [f"fdb append {ANY_MAC} dev {tunnel} dst {host}\n" for host in hosts]
        await self._run("bridge", "-batch", "-", stdin="".join(lines))

    async def forget(self, tunnel: str, forwardings: Iterable[Forwarding]) -> None:
        """Remove these entries from a tunnel's table. A learned one may have expired in the meantime."""
        lines = [f"fdb del {each.mac} dev {tunnel} dst {each.host}\n" for each in forwardings]
        await self._run("bridge", "-force", "-batch", "-", stdin="".join(lines), may_fail=True)

    async def try_out(self, rules: str, seconds_max: float) -> None:
        """Find out whether this machine has tunnels and takes these rules. Raises `LinkError`, also when that takes
        longer: the caller may be the start of a node."""
        with trio.move_on_after(seconds_max):
            await self._try_tunnel()
            if rules:
                await self._try_rules(rules)
            return
        raise LinkError(
            f"this machine takes more than {seconds_max:g} s to examine tunnels and rules; it is asked again"
        )

    async def _try_rules(self, rules: str) -> None:
        """Have `nft` and the kernel examine these commands without carrying them out. Raises `LinkError` with the first
        word that they refuse."""
        try:
            await self._run("nft", "-c", "-f", "-", stdin=rules)
        except LinkError as error:
            raise LinkError(refusal(str(error))) from None

    async def _try_tunnel(self) -> None:
        """Make a VXLAN device and remove it, with a name and an ID that no other node of this machine has."""
        name, number = f"swarm-t{os.getpid()}", 2**23 + os.getpid()
        if name in await self.devices():  # an earlier trial was cut short
            await self.remove(name)
        commands = f"link add {name} type vxlan id {number} dstport {VXLAN_PORT}\nlink delete {name}\n"
        try:
            await self._run("ip", "-batch", "-", stdin=commands)
        except LinkError as error:
            help = "`modprobe vxlan`; some distributions have it in another package, such as linux-modules-extra"
            raise LinkError(f"the kernel makes no tunnels between nodes ({help}): {error}") from None

    async def has_table(self, family: str, name: str) -> bool:
        """Whether there is a packet table of this name that has rules."""
        (size,) = await self.sizes([RuleTable(family, name)])
        return size.rules > 0

    async def set_rules(self, table: str, rules: str) -> None:
        """Give the `inet` table of this name exactly these rules."""
        await self._run("nft", "-f", "-", stdin=inet_rules(table, rules))

    async def remove_rules(self, table: str) -> None:
        """Remove the table, if it exists."""
        await self._run("nft", "-f", "-", stdin=_without(table))

    async def change_rules(self, commands: str) -> None:
        """Run commands of nftables in one transaction."""
        await self._run("nft", "-f", "-", stdin=commands)

    async def filter_bridge(self, bridge: str, addresses: str, *, has_ipv6: bool = False) -> None:
        """Apply the machine's IPv4 rules to packets between the bridge's ports, and answer ARP requests for these
        addresses there. With `has_ipv6`, apply those for IPv6 too.

        The machine's setting for all other bridges stays.
        """
        if not is_file(_ALL_FILTERED[0]):
            await self._run("modprobe", "br_netfilter", may_fail=True)
            if not is_file(_ALL_FILTERED[0]):
                raise LinkError("the kernel has no module br_netfilter")
            for setting in _ALL_FILTERED:  # the module's default is 1, which would cut off virtual machines
                write_bytes(setting, b"0")
        await self._run("ip", "route", "replace", "local", addresses, "dev", bridge)
        await self._run("ip", "link", "set", bridge, "type", "bridge", *_filtering("1", has_ipv6=has_ipv6))

    async def release_bridge(self, bridge: str, addresses: str, addresses_ipv6: str = "") -> None:
        """Undo `filter_bridge`, and `answer_for` if the range of IPv6 addresses is given. The bridge may be gone."""
        await self._run("ip", "route", "del", "local", addresses, "dev", bridge, may_fail=True)
        filtering = _filtering("0", has_ipv6=bool(addresses_ipv6))
        await self._run("ip", "link", "set", bridge, "type", "bridge", *filtering, may_fail=True)
        if addresses_ipv6:
            await self._run("ip", "-6", "addr", "flush", "dev", bridge, "to", addresses_ipv6, may_fail=True)

    async def answer_for(self, bridge: str, addresses: Collection[str]) -> None:
        """Answer neighbours' questions for these IPv6 addresses at the bridge. The kernel does so only for addresses
        that a device has. The machine does not send from them."""
        how = "nodad preferred_lft 0"  # other machines have the same addresses
        lines = [f"addr replace {address}/128 dev {bridge} {how}\n" for address in sorted(addresses)]
        if lines:
            await self._run("ip", "-6", "-batch", "-", stdin="".join(lines))

    async def allow_hairpin(self, ports: Iterable[str]) -> None:
        """Let packets leave by the port that they came from. A port may be gone by now."""
        lines = [f"link set dev {port} hairpin on\n" for port in ports]
        await self._run("bridge", "-force", "-batch", "-", stdin="".join(lines), may_fail=True)

    async def _ask(self, read: Callable[[list[dict[str, Any]]], T], tool: str, *arguments: str) -> T:
        return await ask_tool(read, tool, *arguments, inside=self._inside)

    async def _run(self, tool: str, *arguments: str, stdin: str = "", may_fail: bool = False) -> bytes:
        return await run_tool(tool, *arguments, stdin=stdin, may_fail=may_fail, inside=self._inside)


def _filtering(value: str, *, has_ipv6: bool) -> tuple[str, ...]:
    """The settings of a bridge by which packets between its ports pass the machine's rules."""
    return ("nf_call_iptables", value, *(("nf_call_ip6tables", value) if has_ipv6 else ()))


def refusal(said: str) -> str:
    """The first error in what `nft` says about rules, with the line that it is about."""
    lines = said.splitlines()
    at = next((at for at, line in enumerate(lines) if "Error: " in line), 0)
    _, _, problem = lines[at].rpartition("Error: ")
    line = f" in `{lines[at + 1].strip()}`" if len(lines) > at + 1 else ""
    return f"nftables refuses the rules ({_NFT_HELP}): {problem}{line}"


def consulted_tables(rules: Iterable[Mapping[str, Any]]) -> frozenset[str]:
    """The table `main`, and those whose routes take precedence over it, from the output of `ip -json rule show`.

    Rules for certain packets only, such as those from one address, do not count. Rules for all packets but some do:
    VPNs exempt their own packets.
    """
    found: set[str] = set()
    for rule in sorted(rules, key=lambda rule: int(rule["priority"])):
        is_general = rule.get("src") == "all" and rule.get("iif", "lo") == "lo" and not rule.keys() & _SELECTORS
        if is_general or "not" in rule:
            table = str(rule.get("table", ""))
            found.add(table)
            if table == MAIN_TABLE and "dst" not in rule:
                break
    return frozenset(found - {LOCAL_TABLE})


def parse_routes(tables: Collection[str], found: Iterable[Mapping[str, Any]]) -> list[IpRoute]:
    """The routes of these tables in the output of `ip -json route show`, except default routes. One that blocks packets
    has no device."""
    return [
        IpRoute(
            str(ip_network(route["dst"])),
            str(route.get("dev", "")),
            "dev" in route and not ({"gateway", "via", "nexthops"} & route.keys()),
        )
        for route in found
        if route["dst"] != "default" and route.get("table", MAIN_TABLE) in tables
    ]


def inet_rules(table: str, rules: str) -> str:
    """The commands that give the `inet` table of this name exactly these rules."""
    return f"{_without(table)}table inet {table} {{\n{rules}}}\n"


def _without(table: str) -> str:
    """Commands that remove the table. Removing one that does not exist would fail, so it is added first."""
    return f"add table inet {table}\ndelete table inet {table}\n"
