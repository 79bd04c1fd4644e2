"""Measures the time to transfer an image between two engines, through two nodes and through a real registry.

`python -m benchmarks.image_transfer SOCKET SOCKET REGISTRY [MB [ROUNDS]]` takes the Unix sockets of two engines and
the `docker-registry` program from Debian's package. The image has five layers of random bytes, of which 1 MB then
changes. The registry runs without TLS. Each round measures both paths, with fresh data for each, and also reports the
CPU time of the engines and of the processes between them.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from swarm.ca.identity import PeerRole
from swarm.ports.network.free_ports import free_port
from swarm.transfer import messages as transfer
from swarm.transfer.client import TransferProcess
from tests.lab.host import run_long
from tests.transfer.outcomes import expect_success, is_failure
from tests.wire.certs import TestCluster

LARGE_LAYERS = 4
CHANGED_BYTES = 1_000_000
NAME = f"swarm-load-{os.getpid()}"


def docker(engine: str, *words: str) -> str:
    return run_long("docker", "-H", f"unix://{engine}", *words)


def remove_test_images(engine: str) -> None:
    """Remove this run's images, and no others."""
    names = docker(engine, "images", "--format", "{{.Repository}}:{{.Tag}}").split()
    for name in names:
        if f"/{NAME}:" in f"/{name}":
            docker(engine, "rmi", "-f", name)


def build(engine: str, folder: Path, tag: str, size: int) -> None:
    """Build an image. For the tag `changed`, only one layer is new."""
    folder.mkdir(exist_ok=True)
    for number in range(LARGE_LAYERS):
        if tag == "whole":
            (folder / str(number)).write_bytes(os.urandom(size // LARGE_LAYERS))
    (folder / "small").write_bytes(os.urandom(CHANGED_BYTES))
    copies = "".join(f"COPY {name} /\n" for name in (*range(LARGE_LAYERS), "small"))
    (folder / "Dockerfile").write_text(f"FROM scratch\n{copies}")
    docker(engine, "build", "-q", "-t", f"{NAME}:{tag}", str(folder))


def find_engine_pid(path: str) -> int:
    """Return the PID of the process that listens on a Unix socket."""
    with socket.socket(socket.AF_UNIX) as link:
        link.connect(path)
        return int(struct.unpack("3i", link.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0])


def find_intermediary_pids(folder: Path) -> list[int]:
    """Return the PIDs of the processes whose command line contains a path inside `folder`."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            if f"{folder}/".encode() in path.read_bytes():
                found.append(int(path.parent.name))
    return found


def cpu_s(pids: Iterable[int]) -> float:
    """Return the total CPU time of the processes so far, in seconds."""
    found = 0
    for pid in pids:
        with suppress(OSError):
            found += sum(map(int, Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]))
    return found / os.sysconf("SC_CLK_TCK")


class Stopwatch:
    """A timer that prints the elapsed time and the CPU time of the engines and of the processes between them."""

    def __init__(self, name: str, engines: Sequence[int], folder: Path) -> None:
        self._name, self._pids = name, (engines, find_intermediary_pids(folder))
        self._last = self._now()

    def _now(self) -> list[float]:
        return [time.monotonic(), *map(cpu_s, self._pids)]

    def tell(self, what: str) -> None:
        """Print the times since the previous call."""
        now = self._now()
        took, engines, others = (after - before for after, before in zip(now, self._last, strict=True))
        print(f"{self._name} {what}: {took:.1f} s; CPU {engines:.1f} s in engines, {others:.1f} s between", flush=True)
        self._last = now


@contextmanager
def run_registry(program: str, folder: Path) -> Iterator[str]:
    """Run a registry on loopback and yield its HOST:PORT."""
    place = f"127.0.0.1:{free_port()}"
    config = folder / "registry.yml"
    storage = f"storage: {{filesystem: {{rootdirectory: {folder}/registry}}}}"
    config.write_text(f"version: 0.1\nlog: {{level: error}}\n{storage}\nhttp: {{addr: '{place}'}}\n")
    with subprocess.Popen(
        [program, "serve", str(config)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    ) as running:
        time.sleep(1)
        yield place
        running.terminate()


def transfer_via_registry(source: str, target: str, place: str, tag: str, watch: Stopwatch) -> None:
    name = f"{place}/{NAME}:{tag}"
    docker(source, "tag", f"{NAME}:{tag}", name)
    docker(source, "push", "-q", name)
    watch.tell(f"{tag} push")
    docker(target, "pull", "-q", name)
    watch.tell(f"{tag} pull")


async def transfer_via_nodes(
    nodes: Sequence[TransferProcess], ports: Sequence[int], tag: str, watch: Stopwatch
) -> None:
    image = expect_success(await nodes[0].ask(transfer.ShareImage(f"{NAME}:{tag}")))
    watch.tell(f"{tag} push")
    holder, own_address = f"127.0.0.1:{ports[0]}", f"127.0.0.1:{ports[1]}"
    result = await nodes[1].ask(transfer.FetchImage(f"{image.name}@{image.digest}", (holder,), own_address))
    assert not is_failure(result), result
    watch.tell(f"{tag} pull")


async def main(source: str, target: str, program: str, megabytes: str = "300", rounds: str = "2") -> None:
    cluster, ports, engines = (
        TestCluster(),
        (free_port(), free_port()),
        [find_engine_pid(source), find_engine_pid(target)],
    )
    size = int(megabytes) * 1_000_000
    with tempfile.TemporaryDirectory() as scratch:
        folder = Path(scratch)
        nodes = [
            TransferProcess(it, folder / str(port), port) for it, port in zip((source, target), ports, strict=True)
        ]
        try:
            with run_registry(program, folder) as place:
                async with trio.open_nursery() as nursery:
                    for number, node in enumerate(nodes):
                        started, proof = trio.Event(), cluster.credentials(f"n{number}", PeerRole.WORKER)
                        nursery.start_soon(node.run, proof, cluster.id, started)
                        await started.wait()
                    for _ in range(int(rounds)):
                        for tag in ("whole", "changed"):
                            build(source, folder / "context", tag, size)
                            await transfer_via_nodes(nodes, ports, tag, Stopwatch("nodes   ", engines, folder))
                        remove_test_images(target)
                        for tag in ("whole", "changed"):
                            build(source, folder / "context", tag, size)
                            transfer_via_registry(source, target, place, tag, Stopwatch("registry", engines, folder))
                        remove_test_images(source)
                        remove_test_images(target)
                    nursery.cancel_scope.cancel()
        finally:
            remove_test_images(source)
            remove_test_images(target)


if __name__ == "__main__":
    if sys.argv[1:]:
        trio.run(main, *sys.argv[1:])
    else:
        print(f"nothing is measured without arguments\n{__doc__}")
