"""Manages the host's WireGuard devices with the `wg`, `ip` and `nft` commands. Linux only; changes need root.

The devices are provided by the kernel if possible, and otherwise by the slower `wireguard-go`. Both kinds outlive this
process. This module makes no decisions: `plan/networks/tunnels.py` determines which devices and peers should exist.
"""

from __future__ import annotations

import re
import socket
import subprocess
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import islice
from typing import Protocol

import trio

from swarm.model.addresses import networks_ipv6
from swarm.model.addresses.published_ports import MESH_SUBNET, TUNNEL_DEVICES
from swarm.model.addresses.tunnels import (
    TUNNEL_OVERHEAD_BYTES,
    TUNNEL_PROBE_PORT,
    TUNNEL_SUBNET_IPV6,
    get_tunnel_addresses_for_generation,
    get_tunnel_device,
    get_tunnel_port,
)
from swarm.model.ids import NodeNumber
from swarm.model.kernel_settings import RP_FILTER_LOOSE, format_device_setting
from swarm.plan.networks.tunnels import TunnelKeyPair, TunnelRoute, WireGuardDevice, WireGuardDevices, WireGuardPeer
from swarm.plan.published_ports.elements import NftFamily
from swarm.plan.published_ports.firewall import FirewallOpening
from swarm.ports.network.links import NetworkDevices
from swarm.ports.network.machine_net import host_uses_subnet
from swarm.ports.network.sockets import OpenSocket, open_datagram_socket
from swarm.ports.network.tools import LinkError, find_tool, run_tool, start_tool, translate_parse_errors
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

TUNNEL_NFT_TABLE = "swarm-tunnel"
"""The name of the `inet` nftables table that restricts the tunnels to overlay traffic."""
USERSPACE_PROGRAM = "wireguard-go"
KEEPALIVE_S = 25
"""Seconds between keepalive packets, which keep firewalls from expiring idle flows. The first keepalive is sent
immediately, and so also triggers a handshake for a new key.
"""
USERSPACE_START_TIMEOUT_S = 5.0
"""Seconds to wait for `wireguard-go` to create its device."""
_TUNNEL_SUBNETS = (IPv4Network((int(MESH_SUBNET[0]), 24)), IPv4Network((int(MESH_SUBNET[255 * 256]), 24)))
"""The subnets that contain all IPv4 tunnel addresses."""
_ROUTE_PROTOCOL = 142
"""The `proto` value that tags our routes, so that all routes of a removed peer can be found."""
_LOWEST_PRIORITY_METRIC = 2**32 - 1
_PEERS_PER_COMMAND = 100
"""The maximum number of peers per `wg` invocation, since they are passed as arguments."""
_TUNNEL_FIREWALL_OPENING = FirewallOpening("INPUT", f"-i {TUNNEL_DEVICES[0][:-1]}+", is_first=True)
"""The firewall opening that admits all traffic arriving through the tunnels. `restrict_traffic` separately limits which
traffic the tunnels carry.
"""
_ECHO_PAYLOAD = b"swarm"
ECHO_TIMEOUT_S = 0.5
"""Seconds to wait for another node's echo reply. A slower node is probed again later."""


class TunnelDevices(Protocol):
    """The interface to the host's tunnel devices. Methods that make changes are idempotent and may raise `LinkError`."""

    async def describe_unavailability(self) -> str:
        """Return the reason why this node cannot encrypt its traffic to other nodes, or "" if it can."""
        ...

    def release(self) -> None:
        """Let another node on this host take over the tunnels. They stay in place until it does."""
        ...

    async def is_slow(self) -> bool:
        """Return True if encryption runs in userspace rather than in the kernel."""
        ...

    async def list_local_addresses(self) -> frozenset[str]:
        """Return this host's IP addresses. Another node that has one of these addresses runs on the same host and
        shares its devices, so it needs no tunnel.
        """
        ...

    async def inspect(self) -> WireGuardDevices:
        """Return the existing devices and their peers."""
        ...

    async def open(self, node_number: NodeNumber, key: TunnelKeyPair, hosts: Collection[str]) -> None:
        """Create the tunnel device for a key, with an MTU that suits the routes to these hosts. An existing device with
        the same name is replaced.
        """
        ...

    async def set_routes(self, routes: Collection[TunnelRoute]) -> None:
        """Install exactly these routes. Packets to a tunnel address without a route are rejected, never sent unencrypted."""
        ...

    async def add_peers(self, device: str, peers: Mapping[str, WireGuardPeer]) -> None:
        """Add or update peers by public key, and start a handshake with them immediately."""
        ...

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        """Remove peers, so that their packets are dropped from now on."""
        ...

    async def restrict_traffic(self, ports: Collection[int]) -> None:
        """Restrict the tunnels to packets for these UDP ports. Packets that this host forwards are never allowed
        through the tunnels.
        """
        ...

    async def open_firewall(self) -> None:
        """Let packets that arrive through the tunnels pass the host's own iptables rules."""
        ...

    async def serve_echo(self) -> None:
        """Reply to other nodes' echo probes inside the tunnels until canceled."""
        ...

    async def probe(self, addresses: Collection[str]) -> frozenset[str]:
        """Return the tunnel addresses that reply to an echo probe within `ECHO_TIMEOUT_S`."""
        ...

    async def close(self, device: str) -> None:
        """Remove a device."""
        ...

    async def tear_down(self) -> None:
        """Remove the rules and routes. The devices must already have been removed."""
        ...


class WireGuard:
    """The WireGuard devices of one network namespace. By default, this is the current process's namespace; the command
    prefix `inside`, if given, enters a different namespace.
    """

    def __init__(self, netns_prefix: Sequence[str] = (), open_socket: OpenSocket = open_datagram_socket) -> None:
        """Select a network namespace. `netns_prefix` is the command prefix that enters the namespace, and `open_socket`
        must create datagram sockets in that same namespace.
        """
        self._netns_prefix = tuple(netns_prefix)
        self._open_socket = open_socket
        self._links = NetworkDevices(netns_prefix, open_socket)
        self._firewalls = OtherFirewalls(netns_prefix)
        self._claim_socket: socket.socket | None = None
        self._kernel_support: bool | None = None

    async def describe_unavailability(self) -> str:
        """Return the reason why this node cannot encrypt its traffic, or "" if it can. The first node on a host that
        calls this method becomes the owner of the host's tunnels.
        """
        if reason := self._links.describe_unavailability("ip", "wg", "nft"):
            return reason
        if not self._netns_prefix and host_uses_subnet(MESH_SUBNET, "swarm-"):
            return f"this host already uses addresses in {MESH_SUBNET}, the WireGuard tunnels' subnet"
        if not self._try_claim_tunnels():
            return "another node on this host already manages the WireGuard tunnels"
        if await self._has_kernel_support() or find_tool(USERSPACE_PROGRAM) is not None:
            return ""
        self.release()
        return (
            f"the kernel does not support WireGuard, and {USERSPACE_PROGRAM} is not installed (Debian: apt-get "
            f"install {USERSPACE_PROGRAM})"
        )

    def _try_claim_tunnels(self) -> bool:
        """Claim the host's tunnels if possible, and return True if this process holds them.

        The claim is an abstract socket, which disappears with its process and is separate for each network namespace.
        """
        if self._claim_socket is None:
            claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                claim.bind("\0" + " ".join([TUNNEL_NFT_TABLE, *self._netns_prefix]))
            except OSError:
                claim.close()
                return False
            self._claim_socket = claim
        return True

    def release(self) -> None:
        """Release this process's claim on the host's tunnels."""
        if self._claim_socket is not None:
            self._claim_socket.close()
            self._claim_socket = None

    async def _has_kernel_support(self) -> bool:
        """Return True if the kernel supports WireGuard. The first call tests this by creating a device."""
        if self._kernel_support is None:
            probe = TUNNEL_DEVICES[0] + "-try"
            try:
                await self._run_tool("ip", "link", "add", probe, "type", "wireguard")
            except LinkError:
                self._kernel_support = False
            else:
                self._kernel_support = True
                await self._run_tool("ip", "link", "delete", probe)
        return self._kernel_support

    async def is_slow(self) -> bool:
        """Return True if `wireguard-go` is used instead of the kernel."""
        return not await self._has_kernel_support()

    async def list_local_addresses(self) -> frozenset[str]:
        """Return the addresses of all of the host's network devices."""
        return frozenset(
            address for device in (await self._links.list_devices()).values() for address in device.addresses
        )

    async def inspect(self) -> WireGuardDevices:
        printed = await self._run_tool("wg", "show", "all", "dump")
        with translate_parse_errors("the output of `wg show all dump`"):
            return parse_wg_dump(printed.decode())

    async def open(self, node_number: NodeNumber, key: TunnelKeyPair, hosts: Collection[str]) -> None:
        """Create the WireGuard device for a key. The device gets the largest MTU that the routes to these hosts allow."""
        device = get_tunnel_device(key.generation)
        devices = await self._links.list_devices()
        if device in devices:
            await self.close(device)
        if await self._has_kernel_support():
            await self._run_tool("ip", "link", "add", device, "type", "wireguard")
        else:
            await self._start_userspace_device(device)
        set_key = ("private-key", "/dev/stdin", "listen-port", str(get_tunnel_port(key.generation)))
        await self._run_tool("wg", "set", device, *set_key, stdin=key.private)
        route_devices = {await self._links.get_route_device(host) for host in hosts}
        mtu = (
            min([devices[name].mtu for name in route_devices if name in devices], default=1500) - TUNNEL_OVERHEAD_BYTES
        )
        if any(":" in host for host in hosts):  # a smaller device could not have an IPv6 address
            mtu = max(mtu, networks_ipv6.MTU_MIN)
        address, address_6 = get_tunnel_addresses_for_generation(node_number, key.generation)
        await self._run_tool(
            "ip", "-batch", "-", stdin=f"{_build_address_command(address, device)}link set {device} mtu {mtu} up\n"
        )
        await self._run_tool("ip", "-batch", "-", stdin=_build_address_command(address_6, device), may_fail=True)
        # A minimal system has no `sysctl` program, and `write_sysctl` cannot reach another network namespace.
        await self._run_tool("tee", f"/proc/sys/{format_device_setting(device, 'rp_filter')}", stdin=RP_FILTER_LOOSE)

    async def _start_userspace_device(self, device: str) -> None:
        """Start `wireguard-go`, which daemonizes. Its output is not piped, because the daemon would keep the pipe open."""
        path = find_tool(USERSPACE_PROGRAM)
        if path is None:
            raise LinkError(
                f"the command `{USERSPACE_PROGRAM}` is not installed (Debian: apt-get install {USERSPACE_PROGRAM})"
            )
        command = [*self._netns_prefix, path, device]
        nothing = subprocess.DEVNULL
        with trio.move_on_after(USERSPACE_START_TIMEOUT_S):
            done = await start_tool(command, stdin=nothing, stdout=nothing, stderr=nothing)
            if done.returncode == 0:
                return
        raise LinkError(
            f"{USERSPACE_PROGRAM} could not create the device {device}; run `LOG_LEVEL=verbose {USERSPACE_PROGRAM} -f` to see why"
        )

    async def set_routes(self, routes: Collection[TunnelRoute]) -> None:
        """Install these routes in one batch. Also reinstall their source addresses and the catch-all unreachable
        routes, in case other programs have removed them.

        IPv6 failures are ignored, because no other node can reach this host over IPv6 if the host does not support it.
        """
        for is_6, parts in ((False, _TUNNEL_SUBNETS), (True, (TUNNEL_SUBNET_IPV6,))):
            some = [route for route in routes if (":" in route.to) is is_6]
            lines = [f"route replace {_format_unreachable_route(part)}\n" for part in parts]
            lines += dict.fromkeys(
                _build_address_command(route.source, route.device) + f"link set {route.device} up\n" for route in some
            )
            lines += [
                f"route replace {route.to} dev {route.device} src {route.source} proto {_ROUTE_PROTOCOL}\n"
                for route in some
            ]
            await self._run_tool("ip", "-force", "-batch", "-", stdin="".join(lines), may_fail=is_6)

    async def add_peers(self, device: str, peers: Mapping[str, WireGuardPeer]) -> None:
        rest = iter(peers.items())
        while some := list(islice(rest, _PEERS_PER_COMMAND)):
            words: list[str] = []
            for public, peer in some:
                allowed = ",".join(sorted(peer.addresses))
                words += ["peer", public, "endpoint", peer.endpoint, "allowed-ips", allowed]
                words += ["persistent-keepalive", str(KEEPALIVE_S)]
            await self._run_tool("wg", "set", device, *words)

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        rest = iter(public_keys)
        while some := list(islice(rest, _PEERS_PER_COMMAND)):
            await self._run_tool("wg", "set", device, *[word for key in some for word in ("peer", key, "remove")])

    async def restrict_traffic(self, ports: Collection[int]) -> None:
        """Replace the rules that restrict the tunnels to these UDP ports."""
        await self._links.set_rules(TUNNEL_NFT_TABLE, build_tunnel_filter_rules(ports))

    async def open_firewall(self) -> None:
        """Let tunnel traffic pass the iptables INPUT chain, where ufw and similar firewalls drop unknown traffic."""
        with suppress(LinkError):  # if traffic is still dropped, the echo probes will fail
            await self._firewalls.admit(
                {family: [_TUNNEL_FIREWALL_OPENING] for family in NftFamily},
                re.escape(_TUNNEL_FIREWALL_OPENING.packets),
            )

    async def serve_echo(self) -> None:
        """Echo every datagram back to its sender, over IPv4, and over IPv6 if the host supports it."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._serve_echo_socket, socket.AF_INET, "0.0.0.0")
            with suppress(LinkError):
                await self._serve_echo_socket(socket.AF_INET6, "::")

    async def _serve_echo_socket(self, family: int, address: str) -> None:
        try:
            echo_socket = trio.socket.from_stdlib_socket(self._open_socket(family, 0))
        except OSError as error:
            raise LinkError(f"cannot open a socket: {error.strerror}") from None
        with echo_socket:
            try:
                if family == socket.AF_INET6:
                    echo_socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                await echo_socket.bind((address, TUNNEL_PROBE_PORT))
            except OSError as error:
                raise LinkError(f"cannot bind UDP port {TUNNEL_PROBE_PORT}: {error.strerror}") from None
            while True:
                with suppress(OSError):  # the sender may be gone
                    data, sender = await echo_socket.recvfrom(len(_ECHO_PAYLOAD))
                    await echo_socket.sendto(data, sender)

    async def probe(self, addresses: Collection[str]) -> frozenset[str]:
        """Send a datagram to each address, and return the addresses that reply."""
        by_4 = frozenset(address for address in addresses if ":" not in address)
        results = [
            await self._probe_family(family, some)
            for family, some in ((socket.AF_INET, by_4), (socket.AF_INET6, frozenset(addresses) - by_4))
            if some
        ]
        return frozenset().union(*results)

    async def _probe_family(self, family: int, addresses: frozenset[str]) -> frozenset[str]:
        responders: set[str] = set()
        with suppress(OSError), trio.socket.from_stdlib_socket(self._open_socket(family, 0)) as out:
            for address in addresses:
                with suppress(OSError):
                    await out.sendto(_ECHO_PAYLOAD, (address, TUNNEL_PROBE_PORT))
            with trio.move_on_after(ECHO_TIMEOUT_S):
                while not addresses <= responders:
                    _, sender = await out.recvfrom(len(_ECHO_PAYLOAD))
                    responders.add(sender[0])
        return addresses & responders

    async def close(self, device: str) -> None:
        """Remove a device. Its `wireguard-go` process, if any, exits with it."""
        await self._run_tool("ip", "link", "delete", device)

    async def tear_down(self) -> None:
        """Remove the rules and all routes."""
        await self._links.remove_rules(TUNNEL_NFT_TABLE)
        with suppress(LinkError):
            await self._firewalls.admit({}, re.escape(_TUNNEL_FIREWALL_OPENING.packets))
        removals = [f"route del {_format_unreachable_route(part)}\n" for part in (*_TUNNEL_SUBNETS, TUNNEL_SUBNET_IPV6)]
        await self._run_tool("ip", "-force", "-batch", "-", stdin="".join(removals), may_fail=True)
        for family in ("-4", "-6"):
            await self._run_tool("ip", family, "route", "flush", "proto", str(_ROUTE_PROTOCOL), may_fail=True)

    async def _run_tool(self, tool: str, *arguments: str, stdin: str = "", may_fail: bool = False) -> bytes:
        return await run_tool(tool, *arguments, stdin=stdin, may_fail=may_fail, netns_prefix=self._netns_prefix)


def _format_unreachable_route(subnet: object) -> str:
    """Return the route that rejects packets to tunnel addresses without a tunnel. It claims to come from the kernel,
    because systemd-networkd deletes all other routes that have no device.
    """
    return f"unreachable {subnet} metric {_LOWEST_PRIORITY_METRIC} proto kernel"


def _build_address_command(address: str, device: str) -> str:
    """Return the `ip` batch command that assigns an address to a device."""
    return f"addr replace {address}{'/128' if ':' in address else '/32'} dev {device}{' nodad' if ':' in address else ''}\n"


def build_tunnel_filter_rules(ports: Collection[int]) -> str:
    """Return the nftables rules that restrict the tunnels to overlay traffic.

    Without them, any other node could bypass the host's firewall and reach programs that listen on all addresses, and
    containers could send to other nodes from this node's address. Connection tracking is disabled, because the kernel
    would otherwise track each overlay flow twice.
    """
    networks = f"udp dport {{ {', '.join(map(str, sorted(ports)))} }}"
    echo = f"udp dport {TUNNEL_PROBE_PORT}"
    devices = f"{{ {', '.join(TUNNEL_DEVICES)} }}"
    return f"""\
chain arrived {{
  type filter hook prerouting priority -310;
  iifname {devices} {networks} notrack accept
  iifname {devices} {echo} accept
  iifname {devices} udp sport {TUNNEL_PROBE_PORT} accept
  iifname {devices} meta l4proto != {{ icmp, icmpv6 }} drop
  iifname != "lo" {echo} drop
}}
chain sent {{
  type filter hook output priority -310;
  oifname {devices} {networks} notrack
}}
chain forwarded {{
  type filter hook forward priority -310;
  iifname {devices} drop
  oifname {devices} drop
}}
"""


def parse_wg_dump(text: str) -> WireGuardDevices:
    """Parse our devices from the output of `wg show all dump`. The private keys in that output are discarded."""
    devices: dict[str, tuple[str, dict[str, WireGuardPeer]]] = {}
    for words in map(str.split, text.splitlines()):
        if not words or words[0] not in TUNNEL_DEVICES:
            continue
        if len(words) == 5:  # a device line: private key, public key, port, fwmark
            devices[words[0]] = (words[2], {})
            continue
        name, public, _preshared, endpoint, allowed, handshake_at, received = words[:7]
        addresses = frozenset(cidr.partition("/")[0] for cidr in allowed.split(","))
        devices[name][1][public] = WireGuardPeer(endpoint, addresses, float(handshake_at), int(received))
    return {name: WireGuardDevice(public, peers) for name, (public, peers) in devices.items()}
