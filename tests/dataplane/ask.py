"""Sends repeated HTTP requests and prints as JSON which servers responded, which client addresses they saw, and what
failed.

    python ask.py HOST PORT [--count N | --seconds S] [--least N] [--keep] [--path /slow?3]
                            [--timeout S] [--pause S | --rate N] [--until-one-fails] [--virtual-host NAME]

Each request uses a new connection, unless `--keep` makes them all share one.
With `--rate`, N requests start each second, whether or not earlier ones have completed.
SIGTERM stops the run early, once `--least` requests have been sent, and prints the results so far.
"""

from __future__ import annotations

import argparse
import itertools
import json
import signal
import socket
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

AT_ONCE = 200
"""The maximum number of requests in flight with `--rate`."""
BEGUN = "begun"
"""The line printed to stderr after the first request completes. It is not printed with `--rate`."""


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    parser.add_argument("host")
    parser.add_argument("port", type=int)
    parser.add_argument("--count", type=int, default=0)
    parser.add_argument("--least", type=int, default=0)
    parser.add_argument("--seconds", type=float, default=0)
    parser.add_argument("--pause", type=float, default=0)
    parser.add_argument("--rate", type=float, default=0)
    parser.add_argument("--timeout", type=float, default=60)
    parser.add_argument("--path", default="/")
    parser.add_argument("--virtual-host", default="x")
    parser.add_argument("--keep", action="store_true")
    parser.add_argument("--until-one-fails", action="store_true")
    return parser.parse_args()


def http_get(client: socket.socket, path: str, host: str = "x") -> str:
    """Send a GET request on the socket and return the response body."""
    client.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    got, size = b"", -1
    while size < 0 or len(got) < size:
        more = client.recv(65536)
        head, end, body = got.partition(b"\r\n\r\n")
        if not more and end and size < 0:
            break  # without Content-Length, the server closes the connection after the response
        if not more:
            raise ConnectionError("closed early")
        got += more
        head, end, _ = got.partition(b"\r\n\r\n")
        if end and size < 0 and (length := head.lower().partition(b"content-length:")[2]):
            size = len(head) + 4 + int(length.split()[0])
    head, _, body = got.partition(b"\r\n\r\n")
    if head.split()[1] != b"200":
        raise ConnectionError(head.partition(b"\r\n")[0].decode())
    return body.decode().strip(". \n")


@dataclass
class Outcome:
    """The result of one request: the server's name and the client address that it saw, or the error."""

    name: str = ""
    peer: str = ""
    failed: str = ""


class Client:
    """An HTTP client that uses either a new connection for each request or one shared connection."""

    def __init__(self, chosen: argparse.Namespace) -> None:
        self._chosen = chosen
        self._kept: socket.socket | None = None

    def request(self) -> Outcome:
        """Send a request and return its result."""
        chosen = self._chosen
        try:
            client = self._kept or socket.create_connection((chosen.host, chosen.port), timeout=chosen.timeout)
            name, peer = http_get(client, chosen.path, chosen.virtual_host).split()
        except OSError as error:
            return Outcome(failed=f"{type(error).__name__}: {error}")
        if chosen.keep:
            self._kept = client
        else:
            client.close()
        return Outcome(name, peer)


def main() -> None:
    chosen = options()
    is_over = False

    def end(*_: object) -> None:
        nonlocal is_over
        is_over = True

    signal.signal(signal.SIGTERM, end)
    began, client = time.monotonic(), Client(chosen)
    until = began + chosen.seconds if chosen.seconds else float("inf")
    outcomes: list[Outcome] = []
    with ThreadPoolExecutor(AT_ONCE) as threads:
        for number in itertools.count(1):
            if chosen.rate:
                threads.submit(lambda: outcomes.append(client.request()))
                time.sleep(max(0, began + number / chosen.rate - time.monotonic()))
            else:
                outcomes.append(client.request())
                if number == 1:
                    print(BEGUN, file=sys.stderr, flush=True)
                time.sleep(chosen.pause)
            is_broken = (chosen.keep or chosen.until_one_fails) and outcomes[-1].failed
            if (is_over and number >= chosen.least) or is_broken or number == chosen.count or time.monotonic() >= until:
                break
    answered = [outcome for outcome in outcomes if not outcome.failed]
    result = {
        "by": dict(sorted(Counter(outcome.name for outcome in answered).items())),
        "seen": Counter(outcome.peer for outcome in answered),
        "failed": Counter(outcome.failed for outcome in outcomes if outcome.failed),
    }
    print(json.dumps(result))


main()
