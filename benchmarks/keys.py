"""How soon does a typed key come back from a shell in a task? Milliseconds, beside `docker exec` into the same container.

The bar: 1.5 times as long as `docker exec`, if the task is on the same machine. On another node each key passes two daemons more.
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
"""The ways take turns, since the machine's speed changes."""
LINE = 40
"""Keys before the line is cleared."""
START_S = 60.0
IMAGE = "swarm-bench-keys:latest"
DOCKERFILE = 'FROM scratch\nCOPY busybox /bin/busybox\nRUN ["/bin/busybox", "--install", "-s", "/bin"]\n'


class Typist:
    """A terminal in which a command runs that ends in a shell."""

    def __init__(self, command: Sequence[str]) -> None:
        self._pid, self._terminal = pty.fork()
        if not self._pid:
            os.execvp(command[0], command)
        os.write(self._terminal, b'echo rea""dy\n')
        self._until(b"ready\r\n", START_S)  # a prompt may come between the line's echo and this
        time.sleep(0.2)  # the prompt

    def times(self, count: int) -> list[float]:
        """Milliseconds until each of so many keys is seen."""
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
        """End the shell."""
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
    """Whether containers can run here, with an image of the machine's own busybox."""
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


def enter(cluster: LocalCluster, node: str, name: str) -> list[str]:
    """The command that opens a shell in a task, typed on this node."""
    socket = str(cluster.directory / node / "swarm.sock")
    return [sys.executable, "-m", "swarm", "exec", "--socket", socket, "-it", name, "sh"]


def main() -> None:
    """Print the figures for each way."""
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.start("w", "worker")
        on_worker = ("--constraint", "node.role==worker")
        cluster.run("svc", "create", "--name", "plain", *on_worker, "--", "sleep", "3600", node="m")
        ways = {
            "a process, same node": enter(cluster, "w", "plain"),
            "a process, other node": enter(cluster, "m", "plain"),
        }
        if has_engine():
            cluster.start("d", "worker", "--executor", "docker")
            cluster.run("svc", "create", "--name", "box", "--image", IMAGE, "--", "sleep", "3600", node="m")
            (task,) = cluster.json("svc", "ps", "box", node="m")
            ways = {
                "a container, docker exec": ["docker", "exec", "-it", task["task"]["status"]["handle"], "sh"],
                "a container, same node": enter(cluster, "d", "box"),
                "a container, other node": enter(cluster, "m", "box"),
                **ways,
            }
        else:
            print("no Docker Engine and busybox here: processes only")
        measure(ways)
        cluster.run("svc", "rm", "plain", *(["box"] if "a container, same node" in ways else []), node="m")


def measure(ways: dict[str, list[str]]) -> None:
    """Type in all of them, in turns."""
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
