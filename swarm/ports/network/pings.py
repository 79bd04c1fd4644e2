"""Tries which addresses answer: to TCP connections, and to ICMP echo requests of several sizes.

Echo requests need root, as does everything that they try: the devices between nodes. Linux only.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import suppress

import trio

CONNECT_S = 3.5
"""Lets the kernel repeat a lost first packet twice."""
NO_ANSWER = "no answer"
ANSWER_S = 1.5
"""For all answers. Between the machines of a cluster, they take milliseconds."""
ROUNDS = 3
"""A single lost packet says nothing about the way."""
PACKET_BYTES_MAX = 2048
BURST = 50
"""Requests between two pauses, so that no queue on the way overflows."""
BURST_S = 0.01
_HEADERS_BYTES = 28
"""IPv4 and ICMP."""
_REQUEST, _ANSWER = 8, 0
_MTU_DISCOVER, _WHOLE = 10, 3
"""Linux: IP_MTU_DISCOVER and IP_PMTUDISC_PROBE. The packet may not be split, whatever is known of the way."""
_HEADER = struct.Struct("!BBHHH")


async def why_no_connection(host: str, port: int) -> str:
    """Why nothing accepts TCP connections there; empty when something does. The connection is closed at once."""
    with trio.move_on_after(CONNECT_S):
        try:
            async with await trio.open_tcp_stream(host, port):
                return ""
        except OSError as error:
            causes = [each for each in getattr(error.__cause__, "exceptions", ()) if isinstance(each, OSError)]
            first = causes[0] if causes else error
            return os.strerror(first.errno).lower() if first.errno and first.errno > 0 else str(first)
    return NO_ANSWER


async def largest_answered(addresses: Collection[str], sizes: Collection[int], mark: int) -> Mapping[str, int]:
    """The size of the largest packet that each address answered, in bytes with all headers. 0: none came back.

    All sizes are sent at once, and again to addresses that have not answered the largest. `mark`, of 16 bits, tells the
    answers from those to other programs, whose packets arrive here too. Empty when this process may not send such packets.
    """
    with suppress(PermissionError), trio.socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as out:
        out.setsockopt(socket.IPPROTO_IP, _MTU_DISCOVER, _WHOLE)
        found = dict.fromkeys(addresses, 0)
        numbered = dict(enumerate(sorted(sizes)))
        for _ in range(ROUNDS):
            missing = [address for address, size in found.items() if size < max(sizes)]
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_listen, out, mark, numbered, found, nursery.cancel_scope)
                await _send(out, mark, numbered, missing)
                await trio.sleep(ANSWER_S / ROUNDS)
                nursery.cancel_scope.cancel()
        return found
    return {}


async def _send(out: trio.socket.SocketType, mark: int, sizes: Mapping[int, int], addresses: Collection[str]) -> None:
    for count, address in enumerate(addresses, 1):
        for number, size in sizes.items():
            with suppress(OSError):  # no route, or a device that takes no packet of this size
                await out.sendto(_request(mark, number, size), (address, 0))
        if count % BURST == 0:
            await trio.sleep(BURST_S)


async def _listen(
    out: trio.socket.SocketType, mark: int, sizes: Mapping[int, int], found: dict[str, int], scope: trio.CancelScope
) -> None:
    """Note the answers, and cancel `scope` once all have come."""
    largest = max(sizes.values())
    while min(found.values(), default=largest) < largest:
        packet, (sender, *_) = await out.recvfrom(PACKET_BYTES_MAX)
        headers = (packet[0] & 15) * 4
        kind, _, _, marked, number = _HEADER.unpack_from(packet, headers)
        if kind == _ANSWER and marked == mark and sender in found:
            found[sender] = max(found[sender], sizes.get(number, 0))
    scope.cancel()


def _request(mark: int, number: int, size: int) -> bytes:
    content = bytes(size - _HEADERS_BYTES)
    return _HEADER.pack(_REQUEST, 0, _checksum(_REQUEST << 8, mark, number), mark, number) + content


def _checksum(*words: int) -> int:
    """Of RFC 1071. The content is zero, so it adds nothing."""
    total = sum(words)
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
