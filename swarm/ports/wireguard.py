"""The machine's WireGuard devices, through the commands `wg`, `ip` and `nft`. Linux only; changes need root.

The kernel provides the devices if it can, otherwise the program `wireguard-go`, which is slower. Both outlive this
process. This module makes no decisions: `plan/networks/tunnels.py` knows which devices and peers should exist.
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

from swarm.model.addresses.published_ports import NODES, TUNNEL_DEVICES
from swarm.model.addresses.tunnels import ECHO_PORT, HEADERS_BYTES, NODES_6, addresses_of, device_of, port_of
from swarm.model.ids import NodeNumber
from swarm.plan.networks.tunnels import OwnKey, Seen, SeenDevice, SeenPeer, TunnelRoute
from swarm.plan.published_ports.elements import Family
from swarm.plan.published_ports.firewall import Admission
from swarm.ports.network.links import Devices
from swarm.ports.network.machine_net import uses_range
from swarm.ports.network.sockets import OpenSocket, open_datagram_socket
from swarm.ports.network.tools import LinkError, path_of, run_tool, start_tool, understood
from swarm.ports.published_ports.other_firewalls import OtherFirewalls

TABLE = "swarm-tunnel"
"""The `inet` table of nftables that lets only networks' packets through the tunnels."""
USER_SPACE = "wireguard-go"
KEEPALIVE_S = 25
"""Seconds between keepalive packets, for firewalls that forget idle flows. The first one is sent at once, so this also
tries a new key."""
START_S_MAX = 5.0
"""Longest time for `wireguard-go` to create its device."""
_TUNNEL_PARTS = (IPv4Network((int(NODES[0]), 24)), IPv4Network((int(NODES[255 * 256]), 24)))
"""All addresses in the tunnels."""
_ROUTES = 142
"""Marks our routes (`proto`), so that all of a removed peer's can be found."""
_LAST_METRIC = 2**32 - 1
_PEERS_AT_ONCE = 100
"""Peers in one call of `wg`, which takes them as arguments."""
_ADMITTED = Admission("INPUT", f"-i {TUNNEL_DEVICES[0][:-1]}+", is_first=True)
"""What comes out of the tunnels. `guard` decides what may."""
_ECHO = b"swarm"
ANSWER_S = 0.5
"""Longest time for an answer from another node. A node that takes longer is asked again."""
_LOOSE = 2
"""For `rp_filter`: while a key is replaced, packets may arrive through another device than they leave through."""


class TunnelDevices(Protocol):
    """The machine's part of the tunnels. Methods that change something may be repeated, and raise `LinkError`."""

    async def why_not(self) -> str:
        """Why this node cannot encrypt what it sends to other nodes; empty when it can."""
        ...

    def release(self) -> None:
        """Let another node of this machine take over the tunnels. They stay until it does."""
        ...

    async def is_slow(self) -> bool:
        """Whether a program encrypts instead of the kernel."""
        ...

    async def own_addresses(self) -> frozenset[str]:
        """The addresses of this machine. Other nodes at one of them share its devices and need no tunnel."""
        ...

    async def inspect(self) -> Seen:
        """The present devices with their peers."""
        ...

    async def open(self, me: NodeNumber, key: OwnKey, hosts: Collection[str]) -> None:
        """Create the key's device, for packets to these hosts. An existing one with its name is replaced."""
        ...

    async def lead(self, ways: Collection[TunnelRoute]) -> None:
        """Set these routes and no others. Packets to an address without one are refused, and never sent unencrypted."""
        ...

    async def add_peers(self, device: str, peers: Mapping[str, SeenPeer]) -> None:
        """Add peers by public key, or change them, and try to reach them at once."""
        ...

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        """Remove peers. Their packets are dropped from now on."""
        ...

    async def guard(self, ports: Collection[int]) -> None:
        """Let through the tunnels only packets to these UDP ports, and none that this machine routes."""
        ...

    async def admit(self) -> None:
        """Let packets out of the tunnels pass the machine's own iptables rules."""
        ...

    async def answer(self) -> None:
        """Answer other nodes inside the tunnels, until cancelled."""
        ...

    async def ask(self, addresses: Collection[str]) -> frozenset[str]:
        """The addresses in the tunnels that answer within `ANSWER_S`."""
        ...

    async def close(self, device: str) -> None:
        """Remove a device."""
        ...

    async def end(self) -> None:
        """Remove the rules and routes. Devices must have been removed."""
        ...


class WireGuard:
    """The devices of this process's network namespace, or of the one that the command `inside` enters."""

    def __init__(self, inside: Sequence[str] = (), open_socket: OpenSocket = open_datagram_socket) -> None:
        """`open_socket` makes a datagram socket of an address family in the same namespace."""
        self._inside = tuple(inside)
        self._open_socket = open_socket
        self._links = Devices(inside, open_socket)
        self._firewalls = OtherFirewalls(inside)
        self._claim: socket.socket | None = None
        self._by_kernel: bool | None = None

    async def why_not(self) -> str:
        """Why this node cannot encrypt; empty when it can. The first node of a machine to ask gets its tunnels."""
        if why := self._links.why_not("ip", "wg", "nft"):
            return why
        if not self._inside and uses_range(NODES, "swarm-"):
            return f"this machine uses addresses of {NODES}, which the tunnels need"
        if not self._is_claimed():
            return "another node of this machine has its tunnels"
        if await self._has_kernel() or path_of(USER_SPACE) is not None:
            return ""
        self.release()
        return f"the kernel has no WireGuard, and {USER_SPACE} is not installed (Debian: apt-get install {USER_SPACE})"

    def _is_claimed(self) -> bool:
        """Whether this process holds the machine's tunnels. A socket that belongs to no file goes with its process, and
        each network namespace has its own."""
        if self._claim is None:
            claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            try:
                claim.bind("\0" + " ".join([TABLE, *self._inside]))
            except OSError:
                claim.close()
                return False
            self._claim = claim
        return True

    def release(self) -> None:
        """Give up the claim of `why_not`."""
        if self._claim is not None:
            self._claim.close()
            self._claim = None

    async def _has_kernel(self) -> bool:
        """Whether the kernel makes the devices. Asked once, by making one."""
        if self._by_kernel is None:
            probe = TUNNEL_DEVICES[0] + "-try"
            try:
                await self._run("ip", "link", "add", probe, "type", "wireguard")
            except LinkError:
                self._by_kernel = False
            else:
                self._by_kernel = True
                await self._run("ip", "link", "delete", probe)
        return self._by_kernel

    async def is_slow(self) -> bool:
        """Whether `wireguard-go` encrypts."""
        return not await self._has_kernel()

    async def own_addresses(self) -> frozenset[str]:
        """The addresses of all devices."""
        return frozenset(address for device in (await self._links.devices()).values() for address in device.addresses)

    async def inspect(self) -> Seen:
        printed = await self._run("wg", "show", "all", "dump")
        with understood("the output of `wg show all dump`"):
            return parse_dump(printed.decode())

    async def open(self, me: NodeNumber, key: OwnKey, hosts: Collection[str]) -> None:
        """Create the key's device. Its packets are as long as the devices towards these hosts allow."""
        device = device_of(key.generation)
        devices = await self._links.devices()
        if device in devices:
            await self.close(device)
        if await self._has_kernel():
            await self._run("ip", "link", "add", device, "type", "wireguard")
        else:
            await self._start_program(device)
        set_key = ("private-key", "/dev/stdin", "listen-port", str(port_of(key.generation)))
        await self._run("wg", "set", device, *set_key, stdin=key.private)
        ways = {await self._links.device_towards(host) for host in hosts}
        mtu = min([devices[way].mtu for way in ways if way in devices], default=1500) - HEADERS_BYTES
        address, address_6 = addresses_of(me, key.generation)
        await self._run("ip", "-batch", "-", stdin=f"{_own(address, device)}link set {device} mtu {mtu} up\n")
        await self._run("ip", "-batch", "-", stdin=_own(address_6, device), may_fail=True)
        await self._run("sysctl", "-qw", f"net.ipv4.conf.{device}.rp_filter={_LOOSE}")

    async def _start_program(self, device: str) -> None:
        """Start `wireguard-go`, which continues in the background. Its output is not a pipe, since it would keep that
        open."""
        path = path_of(USER_SPACE)
        if path is None:
            raise LinkError(f"the command `{USER_SPACE}` is not installed (Debian: apt-get install {USER_SPACE})")
        command = [*self._inside, path, device]
        nothing = subprocess.DEVNULL
        with trio.move_on_after(START_S_MAX):
            done = await start_tool(command, stdin=nothing, stdout=nothing, stderr=nothing)
            if done.returncode == 0:
                return
        raise LinkError(
            f"{USER_SPACE} {device} could not make the device; `LOG_LEVEL=verbose {USER_SPACE} -f` says why"
        )

    async def lead(self, ways: Collection[TunnelRoute]) -> None:
        """Set these routes in one command, and what others may have removed with the former ones: the addresses that
        they come from, and the routes that refuse everything else.

        A machine may have no IPv6. Then no other node reaches it that way either.
        """
        for is_6, parts in ((False, _TUNNEL_PARTS), (True, (NODES_6,))):
            some = [way for way in ways if (":" in way.to) is is_6]
            lines = [f"route replace unreachable {part} metric {_LAST_METRIC} proto {_ROUTES}\n" for part in parts]
            lines += dict.fromkeys(_own(way.source, way.device) + f"link set {way.device} up\n" for way in some)
            lines += [f"route replace {way.to} dev {way.device} src {way.source} proto {_ROUTES}\n" for way in some]
            await self._run("ip", "-force", "-batch", "-", stdin="".join(lines), may_fail=is_6)

    async def add_peers(self, device: str, peers: Mapping[str, SeenPeer]) -> None:
        rest = iter(peers.items())
        while some := list(islice(rest, _PEERS_AT_ONCE)):
            words: list[str] = []
            for public, peer in some:
                allowed = ",".join(sorted(peer.addresses))
                words += ["peer", public, "endpoint", peer.endpoint, "allowed-ips", allowed]
                words += ["persistent-keepalive", str(KEEPALIVE_S)]
            await self._run("wg", "set", device, *words)

    async def remove_peers(self, device: str, public_keys: Sequence[str]) -> None:
        rest = iter(public_keys)
        while some := list(islice(rest, _PEERS_AT_ONCE)):
            await self._run("wg", "set", device, *[word for key in some for word in ("peer", key, "remove")])

    async def guard(self, ports: Collection[int]) -> None:
        """Replace the rules."""
        await self._links.set_rules(TABLE, guard_rules(ports))

    async def admit(self) -> None:
        """Let the packets pass the chain INPUT of iptables, where ufw and others drop what they do not know."""
        with suppress(LinkError):  # if anything is dropped all the same, no node answers inside the tunnels
            await self._firewalls.admit({family: [_ADMITTED] for family in Family}, re.escape(_ADMITTED.packets))

    async def answer(self) -> None:
        """Return every datagram to its sender, over IPv4, and over IPv6 if the machine has it."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._echo, socket.AF_INET, "0.0.0.0")
            with suppress(LinkError):
                await self._echo(socket.AF_INET6, "::")

    async def _echo(self, family: int, address: str) -> None:
        try:
            taken = trio.socket.from_stdlib_socket(self._open_socket(family, 0))
        except OSError as error:
            raise LinkError(f"no socket: {error.strerror}") from None
        with taken:
            try:
                if family == socket.AF_INET6:
                    taken.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                await taken.bind((address, ECHO_PORT))
            except OSError as error:
                raise LinkError(f"UDP port {ECHO_PORT} cannot be used: {error.strerror}") from None
            while True:
                with suppress(OSError):  # the sender may be gone
                    data, sender = await taken.recvfrom(len(_ECHO))
                    await taken.sendto(data, sender)

    async def ask(self, addresses: Collection[str]) -> frozenset[str]:
        """Send each of them a datagram, and collect the answers."""
        by_4 = frozenset(address for address in addresses if ":" not in address)
        found = [
            await self._ask(family, some)
            for family, some in ((socket.AF_INET, by_4), (socket.AF_INET6, frozenset(addresses) - by_4))
            if some
        ]
        return frozenset().union(*found)

    async def _ask(self, family: int, addresses: frozenset[str]) -> frozenset[str]:
        found: set[str] = set()
        with suppress(OSError), trio.socket.from_stdlib_socket(self._open_socket(family, 0)) as out:
            for address in addresses:
                with suppress(OSError):
                    await out.sendto(_ECHO, (address, ECHO_PORT))
            with trio.move_on_after(ANSWER_S):
                while not addresses <= found:
                    _, sender = await out.recvfrom(len(_ECHO))
                    found.add(sender[0])
        return addresses & found

    async def close(self, device: str) -> None:
        """Remove a device. Its program ends with it."""
        await self._run("ip", "link", "delete", device)

    async def end(self) -> None:
        """Remove the rules and all routes."""
        await self._links.remove_rules(TABLE)
        with suppress(LinkError):
            await self._firewalls.admit({}, re.escape(_ADMITTED.packets))
        for family in ("-4", "-6"):
            await self._run("ip", family, "route", "flush", "proto", str(_ROUTES), may_fail=True)

    async def _run(self, tool: str, *arguments: str, stdin: str = "", may_fail: bool = False) -> bytes:
        return await run_tool(tool, *arguments, stdin=stdin, may_fail=may_fail, inside=self._inside)


def _own(address: str, device: str) -> str:
    """The command that gives a device its own address."""
    return f"addr replace {address}{'/128' if ':' in address else '/32'} dev {device}{' nodad' if ':' in address else ''}\n"


def guard_rules(ports: Collection[int]) -> str:
    """Rules that keep the tunnels for the networks' own packets.

    Otherwise every other node could reach programs that listen on all addresses, past the machine's firewall, and
    containers could send to other nodes with this node's address. Connections are not tracked, since the kernel would
    store each flow of a network twice.
    """
    networks = f"udp dport {{ {', '.join(map(str, sorted(ports)))} }}"
    echo = f"udp dport {ECHO_PORT}"
    devices = f"{{ {', '.join(TUNNEL_DEVICES)} }}"
    return f"""\
chain arrived {{
  type filter hook prerouting priority -310;
  iifname {devices} {networks} notrack accept
  iifname {devices} {echo} accept
  iifname {devices} udp sport {ECHO_PORT} accept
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


def parse_dump(text: str) -> Seen:
    """Our devices in the output of `wg show all dump`. Private keys are in it, too, and not kept."""
    found: dict[str, tuple[str, dict[str, SeenPeer]]] = {}
    for words in map(str.split, text.splitlines()):
        if not words or words[0] not in TUNNEL_DEVICES:
            continue
        if len(words) == 5:  # the device: private key, public key, port, mark
            found[words[0]] = (words[2], {})
            continue
        name, public, _preshared, endpoint, allowed, handshake_at, received = words[:7]
        addresses = frozenset(each.partition("/")[0] for each in allowed.split(","))
        found[name][1][public] = SeenPeer(endpoint, addresses, float(handshake_at), int(received))
    return {name: SeenDevice(public, peers) for name, (public, peers) in found.items()}
