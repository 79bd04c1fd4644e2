"""Runs three PySyncObj members as processes, each with a journal file, and submits commands inside the leader's process.

PySyncObj has no client protocol: a command is a method call in a member's process, and its result arrives by callback.
It uses no TLS and does not flush its journal, so its commits give weaker guarantees than those of the other systems
measured. Each member runs this module.
"""

from __future__ import annotations

import contextlib
import importlib.util
import logging
import pickle
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from attrs import define

from swarm.ports.network.free_ports import free_port

MEMBERS = 3
READY_S = 120.0
POLL_S = 0.02
SLACK_S = 120.0
"""Extra seconds to wait for the commands that are still in flight when the run ends."""


def is_installed() -> bool:
    """Return True if PySyncObj is installed."""
    return importlib.util.find_spec("pysyncobj") is not None


# --- a member --------------------------------------------------------------------------------------------------------
def run_member(address: str, others: list[str], journal: str) -> None:
    """Run one member and serve the parent's requests: "leads?" asks whether it is the leader, and (in flight, seconds,
    value) runs commands.
    """
    from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

    class Values(SyncObj):  # type: ignore[misc]
        def __init__(self) -> None:
            super().__init__(address, others, SyncObjConf(journalFile=journal))
            self.values: dict[bytes, bytes] = {}

        @replicated  # type: ignore[misc]
        def put(self, key: bytes, value: bytes) -> None:
            self.values[key] = value

    logging.disable(logging.CRITICAL)  # on a busy host, PySyncObj logs every leader change verbosely
    values = Values()

    def run(in_flight: int, seconds: float, value: bytes) -> list[float]:
        latencies: list[float] = []
        end = time.perf_counter() + seconds
        over, lock = threading.Event(), threading.Lock()
        under_way = in_flight

        def send() -> None:
            began = time.perf_counter()

            def done(_: object, error: int) -> None:
                nonlocal under_way
                if error != FAIL_REASON.SUCCESS:  # on a busy host, there may briefly be no leader
                    return threading.Timer(POLL_S, send).start()
                latencies.append(time.perf_counter() - began)
                if time.perf_counter() < end:
                    return send()
                with lock:
                    under_way -= 1
                    if not under_way:
                        over.set()
                return None

            values.put(b"key %012d" % 0, value, callback=done)

        for _ in range(in_flight):
            send()
        if not over.wait(seconds + SLACK_S):
            raise RuntimeError(f"{under_way} commands got no answer")
        return latencies

    for line in sys.stdin.buffer:
        asked = pickle.loads(bytes.fromhex(line.decode()))
        if asked == "leads?":
            answer: object = values.isReady() and str(values._getLeader()) == address
        else:
            answer = run(*asked)
        pickle.dump(answer, sys.stdout.buffer)
        sys.stdout.buffer.flush()


# --- the parent's side -----------------------------------------------------------------------------------------------
@define
class Cluster:
    """The member processes. Commands run in the first process that reports being the leader."""

    processes: list[subprocess.Popen[bytes]]
    value: bytes

    @property
    def pids(self) -> tuple[int, ...]:
        """The members' process IDs."""
        return tuple(process.pid for process in self.processes)

    def run(self, in_flight: int, seconds: float) -> list[float]:
        """Keep `in_flight` commands in flight for `seconds`, and return their latencies."""
        latencies: list[float] = _ask(self._leader(), (in_flight, seconds, self.value))
        return latencies

    def _leader(self) -> subprocess.Popen[bytes]:
        until = time.monotonic() + READY_S
        while time.monotonic() < until:
            for process in self.processes:
                if _ask(process, "leads?"):
                    return process
            time.sleep(POLL_S)
        raise RuntimeError("PySyncObj has no leader")


def _ask(process: subprocess.Popen[bytes], what: object) -> object:
    stdin, stdout = process.stdin, process.stdout
    assert stdin is not None
    assert stdout is not None
    stdin.write(pickle.dumps(what).hex().encode() + b"\n")
    stdin.flush()
    return pickle.load(stdout)


@contextlib.contextmanager
def cluster(directory: Path, value: bytes) -> Iterator[Cluster]:
    """Start three members and yield the cluster. Every command stores `value`."""
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(MEMBERS)]
    pipe = subprocess.PIPE
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", "benchmarks._pysyncobj", str(directory / f"journal-{number}"), address,
             *(other for other in addresses if other != address)],
            stdin=pipe, stdout=pipe,
        )
        for number, address in enumerate(addresses)
    ]  # fmt: skip
    try:
        yield Cluster(processes, value)
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
            _close(process.stdin)
            _close(process.stdout)


def _close(pipe: IO[bytes] | None) -> None:
    assert pipe is not None
    with contextlib.suppress(BrokenPipeError):
        pipe.close()


if __name__ == "__main__":
    run_member(sys.argv[2], sys.argv[3:], sys.argv[1])
