"""Measures the keystroke echo latency of a shell in a task, in milliseconds, compared with `docker exec` into the same
container.

The target is 1.5 times the latency of `docker exec` for a task on the same node. For a task on another node, each
keystroke passes through two more daemons.
"""

from __future__ import annotations

import io
import os
import pty
import select
import shutil
import statistics
import sys
import tarfile
import time
from collections.abc import Sequence
from contextlib import suppress

from benchmarks._scale import scaled
from swarm.testing.daemons import LocalCluster, local_cluster

KEYS = scaled(300, 20)
ROUNDS = scaled(5, 1)
"""The number of rounds. The variants are interleaved, because the host's speed varies over time."""
LINE = 40
"""The number of keystrokes after which the line is cleared."""
START_S = 60.0
IMAGE = "swarm-bench-keys:latest"
DOCKERFILE = 'FROM scratch\nCOPY busybox /bin/busybox\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\n'


class Typist:
    """A pseudo-terminal that runs a command that opens a shell, and types into that shell."""

    def __init__(self, command: Sequence[str]) -> None:
        self._pid, self._terminal = pty.fork()
        if not self._pid:
            os.execvp(command[0], command)
        os.write(self._terminal, b'echo rea""dy\n')
        self._until(b"ready\r\n", START_S)  # a prompt may appear between the echo of the command and its output
        time.sleep(0.2)  # wait for the prompt

    def times(self, count: int) -> list[float]:
        """Type `count` keys and return the echo latency of each, in milliseconds."""
        found = []
        for number in range(1, count + 1):
            self._drain()
            began = time.perf_counter()
            os.write(self._terminal, b"x")
            self._until(b"x", START_S)
            found.append((time.perf_counter() - began) * 1000)
            if number % LINE == 0:
                os.write(self._terminal, b"\x15")  # Ctrl-U
                time.sleep(0.05)
        return found

    def close(self) -> None:
        """Exit the shell."""
        os.write(self._terminal, b"\x15exit\n")
        with suppress(OSError):
            while os.read(self._terminal, 65536):
                pass
        os.close(self._terminal)
        os.waitpid(self._pid, 0)

    def _drain(self) -> None:
        while select.select([self._terminal], [], [], 0)[0]:
            os.read(self._terminal, 65536)

    def _until(self, wanted: bytes, seconds: float) -> None:
        seen = b""
        end = time.monotonic() + seconds
        while wanted not in seen:
            if not select.select([self._terminal], [], [], max(0.0, end - time.monotonic()))[0]:
                raise RuntimeError(f"nothing came back: {seen!r}")
            seen += os.read(self._terminal, 65536)


def has_engine() -> bool:
    """Build an image from the host's busybox, and return True if that worked, so that containers can run here."""
    busybox = shutil.which("busybox")
    if busybox is None or shutil.which("docker") is None:
        return False
    import docker

    context = io.BytesIO()
    with tarfile.open(fileobj=context, mode="w") as archive:
        archive.add(busybox, "busybox")
        entry = tarfile.TarInfo("Dockerfile")
        entry.size = len(DOCKERFILE)
        archive.addfile(entry, io.BytesIO(DOCKERFILE.encode()))
    context.seek(0)
    try:
        api = docker.APIClient(version="auto")
        return not [
            one for one in api.build(fileobj=context, custom_context=True, tag=IMAGE, decode=True) if "error" in one
        ]
    except docker.errors.DockerException:
        return False


def build_exec_command(cluster: LocalCluster, node: str, name: str) -> list[str]:
    """Return the command that opens a shell in a task through this node's socket."""
    socket = str(cluster.directory / node / "swarm.sock")
    return [sys.executable, "-m", "swarm", "exec", "--socket", socket, "-it", name, "sh"]


def main() -> None:
    """Print the results for each variant."""
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.start("w", "worker")
        on_worker = ("--constraint", "node.role==worker")
        cluster.run("svc", "create", "--name", "plain", *on_worker, "--", "sleep", "3600", node="m")
        ways = {
            "a process, same node": build_exec_command(cluster, "w", "plain"),
            "a process, other node": build_exec_command(cluster, "m", "plain"),
        }
        if has_engine():
            cluster.start("d", "worker", "--executor", "docker")
            cluster.run("svc", "create", "--name", "box", "--image", IMAGE, "--", "sleep", "3600", node="m")
            (task,) = cluster.json("svc", "ps", "box", node="m")
            ways = {
                "a container, docker exec": ["docker", "exec", "-it", task["task"]["status"]["handle"], "sh"],
                "a container, same node": build_exec_command(cluster, "d", "box"),
                "a container, other node": build_exec_command(cluster, "m", "box"),
                **ways,
            }
        else:
            print("no Docker Engine and busybox here: processes only")
        measure(ways)
        cluster.run("svc", "rm", "plain", *(["box"] if "a container, same node" in ways else []), node="m")


def measure(ways: dict[str, list[str]]) -> None:
    """Type into all shells in interleaved rounds, and print their latencies."""
    typists = {name: Typist(command) for name, command in ways.items()}
    times: dict[str, list[float]] = {name: [] for name in ways}
    for _ in range(ROUNDS):
        for name, typist in typists.items():
            times[name] += typist.times(KEYS)
    for typist in typists.values():
        typist.close()
    first = statistics.median(next(iter(times.values())))
    for name, found in times.items():
        found.sort()
        median = statistics.median(found)
        worst = found[int(len(found) * 0.99)]
        print(f"{name:26} p50 {median:6.3f} ms   p99 {worst:6.1f} ms   {median / first:5.2f} times the first")


if __name__ == "__main__":
    main()
