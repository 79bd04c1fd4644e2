"""Measures one node's heartbeat latency from a separate process, so that the thousands of simulated agents do not skew it.

`python -m benchmarks._fleet_probe ADDRESS` reads the node's credentials as one line of JSON. It then sends heartbeats,
and prints their latencies in seconds for each further input line. The heartbeats have no valid session, so each is
rejected, but the rejection takes the same path as a normal reply.
"""

from __future__ import annotations

import json
import select
import sys
import time
from contextlib import suppress

from benchmarks._client import Client
from swarm.ca.credentials import Credentials
from swarm.wire.codec import encode_message, get_declaration
from swarm.wire.messages.dispatcher import NodeHeartbeat

PAUSE_S = 0.05


def main() -> None:
    """Send heartbeats until standard input is closed."""
    with open(0, "rb", buffering=0, closefd=False) as lines:  # a buffer would hide lines from `select`
        certificate, key, root = (text.encode() for text in json.loads(lines.readline()))
        link = Client(sys.argv[1], Credentials(certificate, key, root))
        beat = NodeHeartbeat("none")
        tag, body = get_declaration(beat).tag, encode_message(get_declaration(beat), beat)
        took: list[float] = []
        while True:
            if select.select([lines], [], [], PAUSE_S)[0]:
                if not lines.readline():
                    return link.close()
                print(json.dumps(took), flush=True)
                took = []
            began = time.perf_counter()
            with suppress(RuntimeError):
                link.run(tag, [body], 1, lambda answers: True)
            took.append(time.perf_counter() - began)


if __name__ == "__main__":
    main()
