"""Probes addresses with TCP connections and with ICMP echo requests of several sizes. Linux only.

Sending echo requests requires root. They are used to test the network devices that connect nodes, and those devices
require root as well.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import suppress

import trio

CONNECT_TIMEOUT_S = 3.5
"""The TCP connect timeout, which is long enough for the kernel to retransmit a lost SYN twice."""
NO_ANSWER_MESSAGE = "no answer"
REPLY_TIMEOUT_S = 1.5
"""The total time to wait for all echo replies. Within a cluster they take milliseconds."""
PING_ATTEMPTS = 3
"""The number of attempts per address, since a single lost packet says nothing about the path."""
PACKET_BYTES_MAX = 2048
ADDRESSES_PER_BURST = 50
"""The number of addresses probed between pauses, so that no queue along the path overflows."""
BURST_DELAY_S = 0.01
_HEADERS_BYTES = 28
"""The combined size of the IPv4 and ICMP headers."""
_REQUEST, _ANSWER = 8, 0
_MTU_DISCOVER, _WHOLE = 10, 3
"""Linux's IP_MTU_DISCOVER and IP_PMTUDISC_PROBE, which forbid fragmentation and ignore the cached path MTU."""
_ICMP_HEADER = struct.Struct("!BBHHH")


async def probe_tcp_port(host: str, port: int) -> str:
    """Open and immediately close a TCP connection. Return the reason if that fails, or "" if it succeeds."""
    with trio.move_on_after(CONNECT_TIMEOUT_S):
        try:
            async with await trio.open_tcp_stream(host, port):
                return ""
        except OSError as error:
            causes = [cause for cause in getattr(error.__cause__, "exceptions", ()) if isinstance(cause, OSError)]
            first = causes[0] if causes else error
            return os.strerror(first.errno).lower() if first.errno and first.errno > 0 else str(first)
    return NO_ANSWER_MESSAGE


async def probe_packet_sizes(addresses: Collection[str], sizes: Collection[int], echo_id: int) -> Mapping[str, int]:
    """Ping each address with packets of several sizes. For each address, return the largest size (including headers)
    that got a reply, or 0 if no packet did.

    All sizes are sent at once, and resent to addresses that have not replied to the largest. The raw socket also
    receives the replies meant for other programs, so ours carry the 16-bit ICMP identifier `echo_id`. The result is
    empty if this process may not open a raw socket.
    """
    with suppress(PermissionError), trio.socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as out:
        out.setsockopt(socket.IPPROTO_IP, _MTU_DISCOVER, _WHOLE)
        reply_sizes = dict.fromkeys(addresses, 0)
        numbered = dict(enumerate(sorted(sizes)))
        for _ in range(PING_ATTEMPTS):
            missing = [address for address, size in reply_sizes.items() if size < max(sizes)]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_receive_replies, out, echo_id, numbered, reply_sizes, nursery.cancel_scope)
                await _send_echo_requests(out, echo_id, numbered, missing)
                await trio.sleep(REPLY_TIMEOUT_S / PING_ATTEMPTS)
                nursery.cancel_scope.cancel()
        return reply_sizes
    return {}


async def _send_echo_requests(
    icmp_socket: trio.socket.SocketType, echo_id: int, sizes: Mapping[int, int], addresses: Collection[str]
) -> None:
    for count, address in enumerate(addresses, 1):
        for number, size in sizes.items():
            with suppress(OSError):  # no route, or the packet exceeds the device's MTU
                await icmp_socket.sendto(_build_echo_request(echo_id, number, size), (address, 0))
        if count % ADDRESSES_PER_BURST == 0:
            await trio.sleep(BURST_DELAY_S)


async def _receive_replies(
    icmp_socket: trio.socket.SocketType,
    echo_id: int,
    sizes: Mapping[int, int],
    reply_sizes: dict[str, int],
    scope: trio.CancelScope,
) -> None:
    """Record the echo replies in `reply_sizes`, and cancel `scope` once every address has replied to the largest size."""
    largest = max(sizes.values())
    while min(reply_sizes.values(), default=largest) < largest:
        packet, (sender, *_) = await icmp_socket.recvfrom(PACKET_BYTES_MAX)
        headers = (packet[0] & 15) * 4
        kind, _, _, marked, number = _ICMP_HEADER.unpack_from(packet, headers)
        if kind == _ANSWER and marked == echo_id and sender in reply_sizes:
            reply_sizes[sender] = max(reply_sizes[sender], sizes.get(number, 0))
    scope.cancel()


def _build_echo_request(echo_id: int, sequence: int, size: int) -> bytes:
    content = bytes(size - _HEADERS_BYTES)
    return (
        _ICMP_HEADER.pack(_REQUEST, 0, _compute_checksum(_REQUEST << 8, echo_id, sequence), echo_id, sequence) + content
    )


def _compute_checksum(*words: int) -> int:
    """Compute the RFC 1071 checksum of the header words. The payload is all zeros and does not affect it."""
    total = sum(words)
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
