"""Lists, tests and aborts other programs' TCP connections (see sock_diag(7) and linux/inet_diag.h). Needs root.

The synchronous functions may raise `OSError`, and take time for each connection, so call them in a thread.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Collection, Iterable
from contextlib import suppress

import trio

from swarm.plan.networks.lost_peers import TcpConnection
from swarm.plan.networks.overlay_filter import compute_checksum
from swarm.ports.network import netlink
from swarm.ports.system.netns_probe import PROBE_PORT, open_socket_in_namespace

SILENCE_S = 2.0
"""Seconds that `is_silent` waits for a reply. The kernel sends a second SYN after one second."""
_NETLINK_SOCK_DIAG = 4
_LIST, _DESTROY = 20, 21
_ESTABLISHED, _SYN_SENT, _FIN_WAIT1, _FIN_WAIT2 = 1, 2, 4, 5
_WAITING_STATES = sum(1 << state for state in (_ESTABLISHED, _SYN_SENT, _FIN_WAIT1, _FIN_WAIT2))
"""The TCP states in which the peer has not sent its FIN. After a FIN, an abort could discard unread data."""
_REQUEST = struct.Struct("=BB2xI48s")
"""`inet_diag_req_v2`: the address family, the protocol, the states and the socket's identity."""
_SOCKET = struct.Struct("=xB2x48sI12xI")
"""`inet_diag_msg`: the state, the socket's identity, the milliseconds left on its timer, and its inode."""
_ENDS = struct.Struct("!HH16s16s")
"""The start of a socket's identity: the local and remote port, and the local and remote address."""
_DELETE_NEIGHBOR, _LIST_NEIGHBORS = 29, 30
_NEIGHBOR_BYTES, _NEIGHBOR_ADDRESS = 12, 1
"""The size of `ndmsg`, and the attribute after it that holds the IP address."""
_IPV4_MAPPED_PREFIX = bytes(10) + b"\xff\xff"
_SYN_ACK = 0x5012
"""The data offset and flags of a SYN-ACK's TCP header without options."""
_HOP_LIMIT = 64


def list_connections(pid: int) -> list[TcpConnection]:
    """Return the connections in a process's network namespace that may be waiting for their peer."""
    connections = []
    with _open_netlink_socket(pid, _NETLINK_SOCK_DIAG) as link:
        for family in (socket.AF_INET, socket.AF_INET6):
            request = _REQUEST.pack(family, socket.IPPROTO_TCP, _WAITING_STATES, b"")
            for reply in netlink.send_plain_request(link, _LIST, request, netlink.DUMP):
                state, identity, timer_ms, inode = _SOCKET.unpack_from(reply)
                if not inode and state != _ESTABLISHED:  # its program has closed it
                    continue
                local_port, remote_port, *packed = _ENDS.unpack_from(identity)
                local, remote = (_format_address(family, address) for address in packed)
                ends = (local, local_port), (remote, remote_port)
                id = bytes([family]) + identity
                connections.append(TcpConnection(*ends, remote, state == _SYN_SENT, pid, id, timer_ms / 1000))
    return connections


def abort_connections(connections: Iterable[TcpConnection]) -> None:
    """Make all calls on these sockets fail with ECONNABORTED. This needs a kernel with CONFIG_INET_DIAG_DESTROY."""
    for it in connections:
        request = _REQUEST.pack(it.socket_id[0], socket.IPPROTO_TCP, _WAITING_STATES, it.socket_id[1:])
        try:
            with _open_netlink_socket(it.pid, _NETLINK_SOCK_DIAG) as link:
                list(netlink.send_plain_request(link, _DESTROY, request, netlink.ACK))
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ESRCH, errno.ESTALE):  # the socket or its container is gone
                raise


def prompt_connections(connections: Iterable[TcpConnection]) -> None:
    """Make each connection send one acknowledgment, which a peer that does not know the connection answers with a reset.

    An established connection acknowledges a stray SYN and otherwise ignores it (RFC 5961, section 4.2). With the ACK
    flag, that SYN can open neither a connection nor a conntrack flow.
    """
    for it in connections:
        family = _get_family(it.local[0])
        with (
            suppress(OSError),
            _open_raw_socket(it.pid, family, socket.IPPROTO_RAW) as raw,
        ):  # its container may be gone
            raw.sendto(_build_syn_ack(family, it.remote, it.local), socket.MSG_DONTWAIT, (it.local[0], 0))


def forget_neighbors(pid: int, addresses: Collection[str]) -> None:
    """Make a process's network namespace, or the host's if `pid` is 0, look up the MAC addresses of these IPs again."""
    packed = {socket.inet_pton(_get_family(address), address) for address in addresses}
    with _open_netlink_socket(pid, socket.NETLINK_ROUTE) as link:
        for entry in list(netlink.send_plain_request(link, _LIST_NEIGHBORS, bytes(_NEIGHBOR_BYTES), netlink.DUMP)):
            address = netlink.parse_attributes(entry[_NEIGHBOR_BYTES:]).get(_NEIGHBOR_ADDRESS, b"")
            if address in packed:
                request = entry[:_NEIGHBOR_BYTES] + netlink.pack_attribute(_NEIGHBOR_ADDRESS, address)
                list(netlink.send_plain_request(link, _DELETE_NEIGHBOR, request, netlink.ACK))


async def is_silent(pid: int, address: str) -> bool:
    """Return True if the address neither accepts nor refuses a connection from a process's network namespace."""
    try:
        opened = open_socket_in_namespace(pid, _get_family(address), 0, socket.SOCK_STREAM)
        with trio.socket.from_stdlib_socket(opened) as probe, trio.move_on_after(SILENCE_S) as waiting:
            await probe.connect((address, PROBE_PORT))
    except OSError as error:
        return error.errno == errno.EHOSTUNREACH
    return waiting.cancelled_caught


def _open_netlink_socket(pid: int, protocol: int) -> socket.socket:
    link = _open_raw_socket(pid, socket.AF_NETLINK, protocol)
    link.settimeout(netlink.REPLY_TIMEOUT_S)
    return link


def _open_raw_socket(pid: int, family: int, protocol: int) -> socket.socket:
    """Open a socket in a process's network namespace, or in the host's if `pid` is 0."""
    if pid:
        return open_socket_in_namespace(pid, family, protocol, socket.SOCK_RAW)
    return socket.socket(family, socket.SOCK_RAW, protocol)


def _build_syn_ack(family: int, source: tuple[str, int], target: tuple[str, int]) -> bytes:
    addresses = socket.inet_pton(family, source[0]) + socket.inet_pton(family, target[0])
    segment = bytearray(struct.pack("!HH8xH6x", source[1], target[1], _SYN_ACK))
    segment[16:18] = compute_checksum(addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(segment)) + segment)
    if family == socket.AF_INET6:
        header = struct.pack("!B3xHBB", 0x60, len(segment), socket.IPPROTO_TCP, _HOP_LIMIT)
    else:  # the kernel fills in the length and the checksum
        header = struct.pack("!B7xBB2x", 0x45, _HOP_LIMIT, socket.IPPROTO_TCP)
    return header + addresses + segment


def _format_address(family: int, packed: bytes) -> str:
    if family == socket.AF_INET:
        return socket.inet_ntoa(packed[:4])
    return socket.inet_ntoa(packed[-4:]) if packed.startswith(_IPV4_MAPPED_PREFIX) else socket.inet_ntop(family, packed)


def _get_family(address: str) -> int:
    return socket.AF_INET6 if ":" in address else socket.AF_INET
