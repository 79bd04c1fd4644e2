"""Runs a minimal HTTP server that responds with its name and the client's address, over both TCP and UDP.

    python serve.py NAME PORT [LAST_S]

`/slow?N` spreads its response over N seconds, and `/big?N` responds with N MiB. After SIGTERM, the server exits once no
client is waiting and the requests in flight have finished.
"""

from __future__ import annotations

import contextlib
import select
import signal
import socket
import sys
import threading
import time

LAST_S = float(sys.argv[3]) if sys.argv[3:] else 0.5
"""Seconds without a new connection after which the server stops accepting, once it has received SIGTERM."""
BUSY_S_MAX = 5.0
"""The maximum number of seconds to wait for open connections before exiting."""
MEBIBYTE = bytes(1 << 20)
NAME, PORT = sys.argv[1], int(sys.argv[2])
EVERYWHERE = "::" if socket.has_dualstack_ipv6() else "0.0.0.0"
FAMILY = socket.AF_INET6 if socket.has_dualstack_ipv6() else socket.AF_INET


def serve_connection(client: socket.socket, peer: str) -> None:
    """Serve requests on one connection until the client closes it or disappears."""
    text = f"{NAME} {peer.removeprefix('::ffff:')}\n".encode()
    with client, contextlib.suppress(OSError):
        while True:
            asked = b""
            while b"\r\n\r\n" not in asked:
                more = client.recv(65536)
                if not more:
                    return
                asked += more
            path, _, amount = asked.split()[1].partition(b"?")
            if path == b"/big":
                for _ in range(int(amount)):
                    client.sendall(MEBIBYTE)
                continue
            seconds = int(amount or 0)
            client.sendall(f"HTTP/1.1 200 OK\r\nContent-Length: {len(text) + seconds}\r\n\r\n".encode())
            for _ in range(seconds):
                time.sleep(1)
                client.sendall(b".")
            client.sendall(text)


def echo(server: socket.socket) -> None:
    """Reply to each datagram with the server's name, the client's address and the payload."""
    while True:
        asked, peer = server.recvfrom(2048)
        server.sendto(f"{NAME} {peer[0].removeprefix('::ffff:')} ".encode() + asked, peer)


def main() -> None:
    threads: list[threading.Thread] = []
    with (
        socket.create_server(
            (EVERYWHERE, PORT), family=FAMILY, backlog=512, dualstack_ipv6=":" in EVERYWHERE
        ) as server,
        socket.socket(FAMILY, socket.SOCK_DGRAM) as datagrams,
    ):
        datagrams.bind((EVERYWHERE, PORT))
        threading.Thread(target=echo, args=(datagrams,), daemon=True).start()
        is_ending = False

        def end(*_: object) -> None:
            nonlocal is_ending
            is_ending = True

        signal.signal(signal.SIGTERM, end)
        while True:
            if select.select([server], [], [], LAST_S)[0]:
                client, peer = server.accept()
                threads.append(threading.Thread(target=serve_connection, args=(client, peer[0]), daemon=True))
                threads[-1].start()
            elif is_ending:
                break
        until_s = time.monotonic() + BUSY_S_MAX  # proxies keep idle connections open
        for thread in threads:
            thread.join(max(0.0, until_s - time.monotonic()))


main()
