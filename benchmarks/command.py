"""Measures the CPU time and latency of CLI commands, in milliseconds, including process startup.

CPU time covers the command's process and the daemon that serves it. On a busy host it is more reliable than wall-clock
time. The targets are 250 ms for `svc ls`, and a process replica RUNNING 150 ms after `svc create` was sent. If `docker`
is installed, it lists the same services through the daemon's Docker socket for comparison.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks._scale import scaled
from swarm.ports.storage.paths import DOCKER_SOCKET_NAME
from swarm.testing.daemons import LocalCluster, local_cluster

ROUNDS = scaled(15, 1)
COMMANDS = (
    "--version",
    "--help",
    "svc ls",
    "node ls",
    "svc ls --format json",
    "svc ps web-0",
    "svc inspect web-0",
    "svc scale web-0=1 --detach",
    "svc create --name none-{round} --replicas 0 --detach -- true",
    "stack deploy --file STACK --resolve-image never --detach shop",
)


def show(what: str, values_ms: list[float], used_ms: Sequence[float] = ()) -> None:
    """Print one result line."""
    ordered = sorted(values_ms)
    worst = ordered[min(len(ordered) - 1, int(len(ordered) * 0.99))]
    used = f"   processor {statistics.median(used_ms):6.1f} ms" if used_ms else ""
    print(f"{what:<50} median {statistics.median(ordered):7.1f} ms   p99 {worst:7.1f} ms   n={len(ordered)}{used}")


def measure(
    what: str, command: Sequence[str], socket: str = "", daemon: int = 0, rounds: int = ROUNDS, warm_up: int = 1
) -> None:
    """Run a command repeatedly and print its wall-clock and CPU times. `{round}` in an argument is replaced by the
    round number.
    """
    waited, used = [], []
    for round_number in range(rounds + warm_up):
        words = [word.replace("{round}", str(round_number)) for word in command]
        before, began = used_ms(daemon), time.perf_counter()
        subprocess.run(words, env={**os.environ, "SWARM_SOCKET": socket}, check=True, capture_output=True)
        if round_number >= warm_up:
            waited.append((time.perf_counter() - began) * 1000)
            used.append(used_ms(daemon) - before)
    show(what, waited, used)


def used_ms(daemon: int) -> float:
    """Return the CPU time in milliseconds of this process's exited children, plus that of the daemon and its children."""
    own = resource.getrusage(resource.RUSAGE_CHILDREN)
    if not daemon:
        return (own.ru_utime + own.ru_stime) * 1000
    ticks = Path(f"/proc/{daemon}/stat").read_text().rpartition(")")[2].split()[11:15]
    return (own.ru_utime + own.ru_stime + sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")) * 1000


def time_create_to_running(cluster: LocalCluster, node: str) -> list[float]:
    """Return, for each round, the milliseconds from sending `CreateService` on the local socket until `ListTasks` shows
    a RUNNING task.
    """
    from swarm.commands.services.spec import build_new_spec
    from swarm.model.states import TaskState
    from swarm.wire.client import LocalClient
    from swarm.wire.messages.control import CreateService, ListTasks, RemoveService, WatchService

    found = []
    with LocalClient(cluster.socket(node)) as client:
        for round_number in range(ROUNDS + 1):
            name = f"bench-{round_number}"
            spec = build_new_spec({"name": name, "replicas": 1}, ["sleep", "600"])
            began = time.perf_counter()
            written = client.ask(CreateService(spec), timeout_s=20)
            while True:
                tasks = client.ask(ListTasks(service=name), timeout_s=20)
                if any(view.task.status.state is TaskState.RUNNING for view in tasks):
                    break
                time.sleep(0.001)
            if round_number:
                found.append((time.perf_counter() - began) * 1000)
            client.ask(RemoveService(name), timeout_s=20)
            for progress in client.stream(WatchService(written.service.id), timeout_s=30):
                if progress.removed:
                    break
    return found


def main() -> None:
    """Run the benchmark and print the results."""
    with local_cluster() as cluster:
        cluster.start("manager")
        socket, daemon = cluster.socket("manager"), cluster.pid("manager")
        stack = cluster.directory / "stack.yaml"
        service = {"image": "example", "deploy": {"replicas": 0}}
        stack.write_text(json.dumps({"services": {f"service-{number}": service for number in range(10)}}))
        first = cluster.build_command("svc", "create", "--name", "web-{round}", "--detach", "--", "sleep", "600")
        measure("the first after a start, swarm svc create", first, socket, daemon, rounds=1, warm_up=0)
        for typed in COMMANDS:
            measure(
                f"swarm {typed}", cluster.build_command(*typed.replace("STACK", str(stack)).split()), socket, daemon
            )
        if docker := shutil.which("docker"):
            host = f"unix://{Path(socket).with_name(DOCKER_SOCKET_NAME)}"
            measure("docker service ls, at the same daemon", [docker, "--host", host, "service", "ls"], socket, daemon)
        measure("python -c pass (the floor of any command)", [sys.executable, "-c", "pass"])
        cluster.start("worker")
        show("svc create of one process replica to RUNNING", time_create_to_running(cluster, "manager"))


if __name__ == "__main__":
    main()
