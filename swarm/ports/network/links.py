"""Reads and changes the host's network devices and firewall rules. Linux only.

Devices are changed with iproute2's `ip` and `bridge` commands, and rules with `nft`. Changes need root. This module
makes no decisions: the executors know which devices should exist.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Awaitable, Callable, Collection, Hashable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from itertools import starmap
from typing import Any, TypeVar

import trio

from swarm.classes import frozen
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.node_offers import NOT_ROOT_REASON
from swarm.ports import threads
from swarm.ports.network import netlink
from swarm.ports.network.devices import NetworkDevice, read_devices, read_neighbors, write_mtu, write_tunnel_tos
from swarm.ports.network.kernel_cache import Topic, read_cached
from swarm.ports.network.rule_tables import RuleTable, TableSize, read_set_addresses, read_table_size
from swarm.ports.network.sockets import OpenSocket, get_listener_pid, open_datagram_socket
from swarm.ports.network.tools import LinkError, describe_missing_tools, query_tool, run_tool, translate_parse_errors
from swarm.ports.storage.disk import is_file, read_bytes, write_bytes

T = TypeVar("T")

MAIN_TABLE = "main"
"""The routing table of a route that does not specify one."""
LOCAL_TABLE = "local"
"""The routing table that holds the host's own addresses."""
_RULE_SELECTOR_FIELDS = frozenset(
    {"tos", "fwmark", "oif", "uid_start", "ipproto", "sport", "sport_start", "dport", "dport_start"}
)
"""The fields that restrict a routing rule to some packets. Destination selectors are not included, because they may
match the network's containers.
"""
_NFT_REQUIREMENTS_HINT = "nft 0.9.3 and Linux 5.4 or later are required, including the nftables kernel modules"
_OWN_DEVICE_PREFIX = "swarm"
ANY_MAC = "00:00:00:00:00:00"
"""The MAC address that a VXLAN device's forwarding database uses for unknown destinations. A frame with an unknown
destination is flooded to every host that has an entry with this address.
"""
_UNCACHED_TOS = 0x02
"""An IP TOS value that turns off a VXLAN device's route cache.

With the default of 0, the kernel caches a route for each learned MAC address, and keeps it when that address moves to
another host. Frames for a node that has switched to or from WireGuard then leave through the wrong device, and are lost.
This value has only ECN bits, which the kernel replaces with those of the inner packet, so the packets do not change.
"""
_BRIDGE_NF_SYSCTLS = tuple(
    f"/proc/sys/net/bridge/bridge-nf-call-{tables}" for tables in ("iptables", "ip6tables", "arptables")
)
"""The sysctls that make traffic on all bridges pass through the firewall rules. They exist only while the br_netfilter
module is loaded.
"""
_EFFECTIVE_CAPABILITIES_PATTERN = re.compile(rb"^CapEff:\s*([0-9a-f]+)$", re.MULTILINE)
_REQUIRED_CAPABILITIES = 1 << 12 | 1 << 10
"""The capabilities that this process needs: CAP_NET_ADMIN to manage devices, and CAP_NET_BIND_SERVICE to listen on
their addresses. Outside a container, root has both.
"""


@frozen
class IpRoute:
    """An entry in one of the host's routing tables."""

    to: str
    """The destination: a subnet such as `10.0.0.0/8`, or a single address."""
    device: str
    is_direct: bool
    """True if the destination is reached directly, without a gateway."""


@frozen
class FdbEntry:
    """An entry in a VXLAN device's forwarding database, which sends frames for a MAC address to a host."""

    mac: str
    host: str


class NetworkDevices:
    """The network devices of one network namespace. By default, this is the current process's namespace; the command
    prefix `inside`, if given, enters a different namespace.
    """

    def __init__(self, netns_prefix: Sequence[str] = (), open_socket: OpenSocket = open_datagram_socket) -> None:
        """Select a network namespace. `netns_prefix` is the command prefix that enters the namespace, and `open_socket`
        must create datagram sockets in that same namespace.
        """
        self._netns_prefix = tuple(netns_prefix)
        self._open_socket = open_socket

    @property
    def netns_prefix(self) -> tuple[str, ...]:
        """The command prefix that enters the devices' network namespace. Empty for this process's own namespace."""
        return self._netns_prefix

    @property
    def is_own_namespace(self) -> bool:
        """True if the devices are in this process's own network namespace."""
        return not self._netns_prefix

    def has_capabilities(self) -> bool:
        """Return True if this process has the capabilities to change devices and to listen on any port."""
        effective = _EFFECTIVE_CAPABILITIES_PATTERN.search(read_bytes("/proc/self/status"))
        return effective is not None and int(effective[1], 16) & _REQUIRED_CAPABILITIES == _REQUIRED_CAPABILITIES

    def describe_unavailability(self, *tools: str) -> str:
        """Return the reason why this process cannot change the network configuration with the given command-line tools,
        or "" if it can.
        """
        return describe_missing_tools(tools) if self.has_capabilities() else NOT_ROOT_REASON

    async def is_in_other_namespace(self, address: str) -> bool:
        """Return True if the process listening on `unix:///PATH` is known to be in a different network namespace than
        these devices.

        The namespace is unknown if this process cannot see the listener, or if the listener inherited its socket.
        """
        process = get_listener_pid(address)
        try:
            listener_netns = os.readlink(f"/proc/{process}/ns/net") if process > 1 else ""
        except OSError:
            return False
        if self.is_own_namespace:
            return listener_netns not in ("", os.readlink("/proc/self/ns/net"))
        own_netns = (await self._run_network_tool("readlink", "/proc/self/ns/net")).strip()
        return listener_netns.encode() not in (b"", own_netns)

    async def list_devices(self) -> dict[str, NetworkDevice]:
        def are_own_devices_up(devices: dict[str, NetworkDevice]) -> bool:
            # The kernel does not announce new options or a new alias of a device that is down.
            return all(device.is_up for name, device in devices.items() if name.startswith(_OWN_DEVICE_PREFIX))

        read = partial(self._query_kernel, read_devices)
        return (await self._read_cached(Topic.ROUTING, "devices", read, are_own_devices_up)).copy()

    async def set_mtu(self, device: NetworkDevice, mtu: int) -> None:
        await self._query_kernel(lambda link: write_mtu(link, device.index, mtu), action=f"change {device.name}")

    async def _read_cached(
        self,
        topic: Topic,
        key: Hashable,
        read: Callable[[], Awaitable[T]],
        may_keep: Callable[[T], bool] = lambda _: True,
    ) -> T:
        if self.is_own_namespace and self._open_socket is open_datagram_socket:
            return await read_cached(topic, key, read, may_keep)
        return await read()

    async def _query_kernel(
        self,
        read_reply: Callable[[socket.socket], T],
        protocol: int = 0,
        action: str = "list the kernel's devices or rules",
    ) -> T:
        """Call `read_reply` with a netlink socket of this protocol and return its result. Runs in a thread, because the
        kernel blocks while another program changes devices or rules.
        """

        def run_query() -> T:
            with self._open_socket(socket.AF_NETLINK, protocol) as link, translate_parse_errors("the kernel's reply"):
                link.settimeout(netlink.REPLY_TIMEOUT_S)
                return read_reply(link)

        try:
            return await threads.run_sync(run_query)
        except OSError as error:
            raise LinkError(f"cannot {action}: {error.strerror or error}") from None

    async def list_routes(self, *, is_ipv6: bool = False) -> list[IpRoute]:
        """Return the host's IPv4 or IPv6 routes, except default routes, from all tables that apply to its own packets."""
        family = "-6" if is_ipv6 else "-4"
        return list(await self._read_cached(Topic.ROUTING, ("routes", family), partial(self._read_routes, family)))

    async def _read_routes(self, family: str) -> list[IpRoute]:
        tables = await self._query_tool(parse_consulted_tables, "ip", family, "rule", "show")
        return await self._query_tool(partial(parse_routes, tables), "ip", family, "route", "show", "table", "all")

    async def get_route_device(self, host: str) -> str:
        """Return the name of the device through which packets to this IP address leave, or "" if there is no route."""
        return await self._get_route_field(host, "dev")

    async def get_route_source(self, host: str) -> str:
        """Return the source address of packets that this host sends to the IP address `host`, or "" if there is no route."""
        return await self._get_route_field(host, "prefsrc")

    async def _get_route_field(self, host: str, field: str) -> str:
        async def read() -> str:
            return await self._query_tool(lambda routes: str(routes[0].get(field, "")), "ip", "route", "get", host)

        with suppress(LinkError):
            return await self._read_cached(Topic.ROUTING, ("route", host, field), read)
        return ""

    async def add_address(self, device: str, address: str) -> None:
        """Add an IPv4 address as a /32, so that no subnet route is created."""
        await self._run_network_tool("ip", "addr", "replace", f"{address}/32", "dev", device)

    async def remove_address(self, device: str, address: str) -> None:
        """Remove an address that `add_address` added. An address with a wider prefix is left alone."""
        await self._run_network_tool("ip", "addr", "del", f"{address}/32", "dev", device, may_fail=True)

    async def disable_dad(self, bridge: str, address: str, subnet: str) -> None:
        """Disable duplicate address detection for the bridge's IPv6 address, so that it is usable as soon as the first
        port is up.

        Detection would take two seconds, during which containers could not reach anything outside.
        """
        address_args = f"{address}/{subnet.partition('/')[2]} dev {bridge}"
        # `replace` would not stop a detection in progress.
        lines = f"addr del {address_args}\naddr add {address_args} nodad\n"
        await self._run_network_tool("ip", "-6", "-force", "-batch", "-", stdin=lines, may_fail=True)

    async def add_tunnel(self, name: str, vni: int, port: int, mtu: int, host: str, source: str = "") -> None:
        """Add a VXLAN device with the given VNI and UDP port.

        The device reaches remote hosts in the address family of `host`, or over IPv4 if `host` is empty. Its packets
        are sent from the address `source`. If `source` is empty, they use the source address of the route to each
        remote host.
        """
        towards = ("remote", host) if host else ()
        local_args = ("local", source) if source else ()
        more = ("id", str(vni), "dstport", str(port), "tos", hex(_UNCACHED_TOS), *towards, *local_args)
        await self._run_network_tool("ip", "link", "add", name, "mtu", str(mtu), "type", "vxlan", *more)

    async def disable_route_cache(self, tunnel: NetworkDevice) -> None:
        """Turn off the route cache of a VXLAN device that an earlier release created. See `_UNCACHED_TOS`."""
        if not tunnel.tos:
            change = partial(write_tunnel_tos, index=tunnel.index, tos=_UNCACHED_TOS)
            await self._query_kernel(change, action=f"change {tunnel.name}")

    async def set_source(self, tunnel: NetworkDevice, vni: int, source: str, *, is_ipv6: bool) -> bool:
        """Change a tunnel's source address without losing packets. An empty `source` selects the route's source address.

        Return False if the change had no effect: some versions of `ip` ignore it, and the tunnel must then be
        recreated.
        """
        local_address = source or ("::" if is_ipv6 else "0.0.0.0")
        change = ("link", "set", tunnel.name, "type", "vxlan", "id", str(vni), "local", local_address)
        await self._run_network_tool("ip", *change, may_fail=True)
        device = (await self.list_devices()).get(tunnel.name)
        return device is not None and device.source == source

    async def attach_to_bridge(self, device: str, bridge: str) -> None:
        """Attach a device to a bridge and bring it up."""
        await self._run_network_tool("ip", "link", "set", device, "master", bridge, "up")

    async def remove(self, device: str) -> None:
        await self._run_network_tool("ip", "link", "delete", device)

    async def get_neighbor_limit(self) -> int:
        """Return the size limit of the host's neighbor table, which all of its containers share."""

        def parse_limit(entries: Sequence[Mapping[str, Any]]) -> int:
            return next((int(entry["thresh3"]) for entry in entries if "thresh3" in entry), 0)

        return await self._query_tool(parse_limit, "ip", "ntable", "show", "name", "arp_cache")

    async def set_neighbor_limits(self, gc_threshold: int, soft_limit: int, hard_limit: int) -> None:
        """Set the neighbor table's thresholds: no entries are collected below `gc_threshold`, old entries are collected
        promptly above `soft_limit`, and the table never grows beyond `hard_limit`.
        """
        limits = ("thresh1", str(gc_threshold), "thresh2", str(soft_limit), "thresh3", str(hard_limit))
        await self._run_network_tool("ip", "ntable", "change", "name", "arp_cache", *limits)

    async def list_fdb_entries(self, tunnel: str) -> frozenset[FdbEntry]:
        """Return all entries in a tunnel's forwarding database, both learned and static."""
        read = partial(self.list_neighbors, tunnel, socket.AF_BRIDGE)
        return frozenset(starmap(FdbEntry, await self._read_cached(Topic.NEIGHBORS, tunnel, read)))

    async def list_neighbors(self, device: str, family: int) -> frozenset[tuple[str, str]]:
        """Return the `(MAC address, IP address)` pairs in a device's neighbor table; see `read_neighbors`."""
        return await self._query_kernel(lambda route: read_neighbors(route, family, device))

    async def get_table_sizes(self, tables: Iterable[RuleTable]) -> list[TableSize]:
        """Return the rule and element counts of each of these nftables tables."""
        wanted = tuple(tables)

        async def read() -> list[TableSize]:
            return await self._query_kernel(
                lambda link: [read_table_size(link, table) for table in wanted], netlink.NETLINK_NETFILTER
            )

        return list(await self._read_cached(Topic.RULESET, wanted, read))

    async def list_set_addresses(self, family: str, table: str, name: str) -> frozenset[str] | None:
        """Return the elements of an nftables set of IP addresses, or None if there is no such set."""
        return await self._query_kernel(
            lambda link: read_set_addresses(link, family, table, name), netlink.NETLINK_NETFILTER
        )

    async def send_datagrams(self, datagrams: Iterable[tuple[bytes, str]], port: int, *, is_ipv6: bool) -> None:
        """Send each payload to a UDP port at its IP address. A datagram that cannot be sent counts as lost."""
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        with suppress(OSError), self._open_socket(family, 0) as sender:
            sender.setblocking(False)
            for payload, host in datagrams:
                with suppress(OSError):
                    sender.sendto(payload, (host, port))
                await trio.lowlevel.checkpoint()

    async def list_local_ranges(self) -> frozenset[tuple[str, str]]:
        """Return the IPv4 ranges that this host treats as local, each with its device."""

        def parse_ranges(routes: Sequence[Mapping[str, Any]]) -> frozenset[tuple[str, str]]:
            return frozenset((str(route["dst"]), str(route["dev"])) for route in routes)

        command = ("ip", "-4", "route", "show", "table", LOCAL_TABLE, "type", "local")
        return await self._read_cached(Topic.ROUTING, command, partial(self._query_tool, parse_ranges, *command))

    async def set_hosts(self, tunnel: str, hosts: Collection[str]) -> None:
        """Make these hosts the only remote endpoints of a tunnel.

        Entries learned from other hosts are removed too, because the next node with the same number uses the same MAC
        addresses. New hosts are added first, so that no frame is lost when a node's address changes.
        """
        entries = await self.list_fdb_entries(tunnel)
        if new := set(hosts) - {entry.host for entry in entries if entry.mac == ANY_MAC}:
            await self.add_flood_hosts(tunnel, new)
        if stale := [entry for entry in entries if entry.host not in hosts]:
            await self.remove_fdb_entries(tunnel, sorted(stale, key=lambda entry: entry.mac != ANY_MAC))

    async def add_flood_hosts(self, tunnel: str, hosts: Iterable[str]) -> None:
        """Add hosts to which the tunnel floods frames for unknown destinations."""
        lines = [f"fdb append {ANY_MAC} dev {tunnel} dst {host}\n" for host in hosts]
        await self._run_network_tool("bridge", "-batch", "-", stdin="".join(lines))

    async def remove_fdb_entries(self, tunnel: str, entries: Iterable[FdbEntry]) -> None:
        """Remove entries from a tunnel's forwarding database, ignoring learned ones that have already expired."""
        lines = [f"fdb del {entry.mac} dev {tunnel} dst {entry.host}\n" for entry in entries]
        await self._run_network_tool("bridge", "-force", "-batch", "-", stdin="".join(lines), may_fail=True)

    async def check_support(self, rules: str, seconds_max: float) -> bool:
        """Check that this host supports VXLAN and accepts these nft rules.

        Raise `LinkError` if not. Return False if there is no answer within `seconds_max`, since a starting node may be
        waiting. That shows only that the host is slow, so the caller should assume support.
        """
        with trio.move_on_after(seconds_max):
            await self._check_vxlan()
            if rules:
                await self._check_rules(rules)
            return True
        return False

    async def _check_rules(self, rules: str) -> None:
        """Have `nft` and the kernel validate these commands without applying them. Raise `LinkError` with the first error."""
        try:
            await self._run_network_tool("nft", "-c", "-f", "-", stdin=rules)
        except LinkError as error:
            raise LinkError(describe_nft_error(str(error))) from None

    async def _check_vxlan(self) -> None:
        """Create and delete a VXLAN device, using a name and VNI that no other node on this host uses."""
        name, number = f"swarm-t{os.getpid()}", 2**23 + os.getpid()
        if name in await self.list_devices():  # left over from an interrupted check
            await self.remove(name)
        commands = f"link add {name} type vxlan id {number} dstport {VXLAN_PORT}\nlink delete {name}\n"
        try:
            await self._run_network_tool("ip", "-batch", "-", stdin=commands)
        except LinkError as error:
            hint = (
                "run `modprobe vxlan`; some distributions ship the vxlan module in a separate package, such as "
                "linux-modules-extra"
            )
            raise LinkError(f"the kernel cannot create VXLAN tunnels between nodes ({hint}): {error}") from None

    async def has_table(self, family: str, name: str) -> bool:
        """Return True if an nftables table with this name exists and has rules."""
        (size,) = await self.get_table_sizes([RuleTable(family, name)])
        return size.rules > 0

    async def set_rules(self, table: str, rules: str) -> None:
        """Replace the contents of the named `inet` table with these rules."""
        await self._run_network_tool("nft", "-f", "-", stdin=build_inet_table(table, rules))

    async def remove_rules(self, table: str) -> None:
        """Delete the named `inet` table if it exists."""
        await self._run_network_tool("nft", "-f", "-", stdin=_build_table_teardown(table))

    async def change_rules(self, commands: str) -> None:
        """Apply nft commands in a single transaction."""
        await self._run_network_tool("nft", "-f", "-", stdin=commands)

    async def enable_bridge_filtering(self, bridge: str, addresses: str, *, has_ipv6: bool = False) -> None:
        """Make the bridge's traffic pass through the host's IPv4 rules, and answer ARP requests for `addresses` on it.

        With `has_ipv6`, the IPv6 rules apply too. The host's setting for all other bridges is unchanged.
        """
        if not is_file(_BRIDGE_NF_SYSCTLS[0]):
            await self._run_network_tool("modprobe", "br_netfilter", may_fail=True)
            if not is_file(_BRIDGE_NF_SYSCTLS[0]):
                raise LinkError("the br_netfilter kernel module is not available")
            for setting in _BRIDGE_NF_SYSCTLS:  # the module defaults to 1, which would cut off virtual machines
                write_bytes(setting, b"0")
        await self._run_network_tool("ip", "route", "replace", "local", addresses, "dev", bridge)
        await self._run_network_tool(
            "ip", "link", "set", bridge, "type", "bridge", *_build_filter_options("1", has_ipv6=has_ipv6)
        )

    async def disable_bridge_filtering(self, bridge: str, addresses: str, addresses_ipv6: str = "") -> None:
        """Undo `enable_bridge_filtering`. If `addresses_ipv6` is given, also undo `add_ipv6_vips`. The bridge does not
        have to exist.
        """
        await self._run_network_tool("ip", "route", "del", "local", addresses, "dev", bridge, may_fail=True)
        filtering = _build_filter_options("0", has_ipv6=bool(addresses_ipv6))
        await self._run_network_tool("ip", "link", "set", bridge, "type", "bridge", *filtering, may_fail=True)
        if addresses_ipv6:
            await self._run_network_tool(
                "ip", "-6", "addr", "flush", "dev", bridge, "to", addresses_ipv6, may_fail=True
            )

    async def add_ipv6_vips(self, bridge: str, addresses: Collection[str]) -> None:
        """Add these IPv6 addresses to the bridge, so that the kernel answers neighbor solicitations for them. The host
        never uses them as source addresses.
        """
        how = "nodad preferred_lft 0"  # other hosts have the same addresses
        lines = [f"addr replace {address}/128 dev {bridge} {how}\n" for address in sorted(addresses)]
        if lines:
            await self._run_network_tool("ip", "-6", "-batch", "-", stdin="".join(lines))

    async def allow_hairpin(self, ports: Iterable[str]) -> None:
        """Enable hairpin mode on these bridge ports, ignoring ports that no longer exist."""
        lines = [f"link set dev {port} hairpin on\n" for port in ports]
        await self._run_network_tool("bridge", "-force", "-batch", "-", stdin="".join(lines), may_fail=True)

    async def _query_tool(self, parse: Callable[[list[dict[str, Any]]], T], tool: str, *arguments: str) -> T:
        return await query_tool(parse, tool, *arguments, netns_prefix=self._netns_prefix)

    async def _run_network_tool(self, tool: str, *arguments: str, stdin: str = "", may_fail: bool = False) -> bytes:
        return await run_tool(tool, *arguments, stdin=stdin, may_fail=may_fail, netns_prefix=self._netns_prefix)


def _build_filter_options(value: str, *, has_ipv6: bool) -> tuple[str, ...]:
    """Return the bridge options that control whether bridged traffic passes through the host's firewall rules."""
    return ("nf_call_iptables", value, *(("nf_call_ip6tables", value) if has_ipv6 else ()))


def describe_nft_error(output: str) -> str:
    """Describe the first error in `nft`'s output, together with the offending line."""
    lines = output.splitlines()
    error_index = next((index for index, line in enumerate(lines) if "Error: " in line), 0)
    _, _, problem = lines[error_index].rpartition("Error: ")
    line = f" in `{lines[error_index + 1].strip()}`" if len(lines) > error_index + 1 else ""
    return f"nftables rejected the rules ({_NFT_REQUIREMENTS_HINT}): {problem}{line}"


def parse_consulted_tables(rules: Iterable[Mapping[str, Any]]) -> frozenset[str]:
    """Return the `main` routing table and the tables that take precedence over it, given the output of `ip -json rule
    show`.

    Rules that match only certain packets, such as those from one address, are ignored. Negated rules are included,
    because VPNs use them to exempt their own packets.
    """
    tables: set[str] = set()
    for rule in sorted(rules, key=lambda rule: int(rule["priority"])):
        is_general = (
            rule.get("src") == "all" and rule.get("iif", "lo") == "lo" and not rule.keys() & _RULE_SELECTOR_FIELDS
        )
        if is_general or "not" in rule:
            table = str(rule.get("table", ""))
            tables.add(table)
            if table == MAIN_TABLE and "dst" not in rule:
                break
    return frozenset(tables - {LOCAL_TABLE})


def parse_routes(tables: Collection[str], routes: Iterable[Mapping[str, Any]]) -> list[IpRoute]:
    """Parse the routes of these tables from the output of `ip -json route show`, omitting default routes. A route that
    blocks packets has no device.
    """
    return [
        IpRoute(
            str(ip_network(route["dst"])),
            str(route.get("dev", "")),
            "dev" in route and not ({"gateway", "via", "nexthops"} & route.keys()),
        )
        for route in routes
        if route["dst"] != "default" and route.get("table", MAIN_TABLE) in tables
    ]


def build_inet_table(table: str, rules: str) -> str:
    """Return the nft commands that replace the named `inet` table with these rules."""
    return f"{_build_table_teardown(table)}table inet {table} {{\n{rules}}}\n"


def _build_table_teardown(table: str) -> str:
    """Return the nft commands that delete the table. It is added first, because deleting a missing table fails."""
    return f"add table inet {table}\ndelete table inet {table}\n"
