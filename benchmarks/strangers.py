"""Measures how unauthenticated traffic on a manager's port affects latency: milliseconds with and without it, and their
ratio.

`python -m benchmarks.strangers [SECONDS]` runs a manager and a worker as real daemons on this host. In turn, an
operator writes, and a client with the worker's certificate sends a heartbeat and opens a new connection. In every other
round, a separate process holds 500 idle connections open, and sends random bytes over a series of further connections.
The heartbeats have no valid session, so each is rejected, but the rejection takes the same path as a normal reply.

The target is that the median latencies of writes and heartbeats at most double.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from statistics import median, quantiles

from benchmarks._client import Client
from benchmarks._scale import scaled
from swarm.ca.credentials import Credentials
from swarm.ca.key_files import decode_identity
from swarm.model.states import Role
from swarm.testing.daemons import LocalCluster, local_cluster
from swarm.wire.client import LocalClient
from swarm.wire.codec import encode_message, get_declaration
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.dispatcher import NodeHeartbeat

SILENT = scaled(500, 50)
SECONDS = scaled(20.0, 0.5)
ROUNDS = scaled(5, 1)
PAUSE_S = 0.01
GARBAGE_BYTES = 4096


# --- the strangers, in a process of their own --------------------------------------------------------------------------
def attack(address: str) -> None:
    """Keep `SILENT` connections open, and send garbage over others, until standard input ends."""
    host, port = address.split(":")
    place = (host, int(port))
    threading.Thread(target=_send_garbage, args=(place,), daemon=True).start()
    threading.Thread(target=_keep_silent, args=(place,), daemon=True).start()
    sys.stdin.read()


def _keep_silent(place: tuple[str, int]) -> None:
    connections = [socket.create_connection(place) for _ in range(SILENT)]
    print("ready", flush=True)
    while True:
        for at, connection in enumerate(connections):
            if _is_closed(connection):
                connection.close()
                connections[at] = socket.create_connection(place)
        time.sleep(PAUSE_S)


def _is_closed(connection: socket.socket) -> bool:
    try:
        return not connection.recv(1, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except OSError:
        return True


def _send_garbage(place: tuple[str, int]) -> None:
    while True:
        with suppress(OSError), socket.create_connection(place) as connection:
            connection.sendall(os.urandom(GARBAGE_BYTES))
            connection.settimeout(1.0)
            while connection.recv(GARBAGE_BYTES):
                pass


@contextmanager
def run_unauthenticated_clients(address: str) -> Iterator[None]:
    """Run the unauthenticated clients in a subprocess until the context exits."""
    command = [sys.executable, "-m", "benchmarks.strangers", "--attack", address]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None and process.stdout is not None
        try:
            assert process.stdout.readline() == "ready\n", "the strangers could not connect"
            yield
        finally:
            process.stdin.close()


# --- the cluster -------------------------------------------------------------------------------------------------------
def load_credentials(cluster: LocalCluster, name: str) -> Credentials:
    """Load a node's credentials from its state directory."""
    pki = cluster.directory / name / "pki"
    return decode_identity((pki / "node.pem").read_bytes(), (pki / "roots.pem").read_bytes())


def measure(cluster: LocalCluster, seconds: float) -> dict[str, list[float]]:
    """Return the latencies of each kind of operation, in milliseconds."""
    address, worker = cluster.addresses["m"], load_credentials(cluster, "w")
    tag, body = (
        get_declaration(NodeHeartbeat("none")).tag,
        encode_message(get_declaration(NodeHeartbeat("none")), NodeHeartbeat("none")),
    )
    found: dict[str, list[float]] = {"write": [], "heartbeat": [], "new connection": []}
    link = Client(address, worker)

    def beat() -> None:
        with suppress(RuntimeError):  # rejected, because the session does not exist
            link.run(tag, [body], 1, lambda answers: True)

    with LocalClient(cluster.socket("m")) as operator:
        end = time.monotonic() + seconds
        while time.monotonic() < end or not found["write"]:
            found["write"].append(_time_call_ms(lambda: operator.ask(GetToken(Role.WORKER, rotate=True), timeout_s=30)))
            found["heartbeat"].append(_time_call_ms(beat))
            found["new connection"].append(_time_call_ms(lambda: Client(address, worker).close()))
            time.sleep(PAUSE_S)
    link.close()
    return found


def _time_call_ms(do: Callable[[], object]) -> float:
    began = time.perf_counter()
    do()
    return (time.perf_counter() - began) * 1000


def main() -> int:
    """Print one line per kind of operation. At full scale, return exit code 1 if a target is missed."""
    if sys.argv[1:2] == ["--attack"]:
        attack(sys.argv[2])
        return 0
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else SECONDS
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.start("w")
        measure(cluster, seconds / 10)
        quiet, attacked = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)
        for _ in range(ROUNDS):  # interleaved, because the host's speed varies
            _add(quiet, measure(cluster, seconds / ROUNDS))
            with run_unauthenticated_clients(cluster.addresses["m"]):
                _add(attacked, measure(cluster, seconds / ROUNDS))
        ready = [view["node"]["status"]["state"] for view in cluster.json("node", "ls", node="m")]
    print(f"{SILENT} silent connections and a sender of garbage; ms, median and 99 %")
    missed = ready != ["ready", "ready"]
    for kind, before in quiet.items():
        ratio = median(attacked[kind]) / median(before)
        missed |= kind != "new connection" and ratio > 2
        print(
            f"{kind:15} quiet {_format_latencies(before)}   attacked {_format_latencies(attacked[kind])}   ratio {ratio:.2f}"
        )
    print(f"the nodes are {', '.join(ready)}")
    return int(missed and scaled(True, False))


def _add(to: dict[str, list[float]], found: dict[str, list[float]]) -> None:
    for kind, latencies in found.items():
        to[kind] += latencies


def _format_latencies(found: list[float]) -> str:
    high = quantiles(found, n=100)[-1] if len(found) > 1 else found[0]
    return f"{median(found):6.1f} {high:6.1f}"


if __name__ == "__main__":
    sys.exit(main())
