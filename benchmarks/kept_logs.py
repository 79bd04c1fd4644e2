"""Measures reading the kept output of removed tasks from a real daemon.

`python -m benchmarks.kept_logs` gives one node 1 GB of access log lines, which 500 tasks wrote over a day, four at a time.
For each `swarm svc logs` command it prints:

- *lines* and *seconds*: the output, and the duration of the command.
- *growth*: how far the daemon's resident memory rose above its level before the command.
- *delay*: the longest round trip of a status request to the daemon, sent every 10 ms. Heartbeats use the same event loop.
"""

from __future__ import annotations

import random
import subprocess
import tempfile
import time
from pathlib import Path

from benchmarks._scale import scaled
from swarm.actors.agent.kept_logs import blocks
from swarm.executors.base import LogLine, Stream
from swarm.model.ids import Instant, ServiceId, TaskId
from swarm.plan.kept_logs import LogOwner, describe_file
from swarm.testing.daemons import LocalCluster, local_cluster
from swarm.wire.client import LocalClient
from swarm.wire.messages.node import GetNodeStatus

TASKS = scaled(500, 8)
REPLICAS = 4
LINES_PER_TASK = scaled(10_000, 100)
LINE_BYTES = 200
BLOCK_LINES = blocks.BLOCK_BYTES // (LINE_BYTES + blocks.LINE_PREFIX_BYTES)
DAY_S = 86400.0
QUERIES = (
    ("--tail", "20"),
    ("--since", "13h", "--until", "12h"),
    ("--until", "12h", "--tail", "20"),
    ("--grep", "no such text"),
    ("--since", "2h"),
)


def write_files(directory: Path, service_id: ServiceId) -> None:
    """Write the kept output of all tasks."""
    directory.mkdir(0o700)
    rng, start, life_s = random.Random(1), time.time() - DAY_S, DAY_S * REPLICAS / TASKS
    for task in range(TASKS):
        lines = []
        for number in range(LINES_PER_TASK):
            text = f"10.0.0.{rng.randrange(256)} GET /orders/{rng.randrange(10**6)} 200 id={rng.getrandbits(64):x} "
            at = Instant(round(start + life_s * (task // REPLICAS + number / LINES_PER_TASK), 3))
            lines.append(LogLine(Stream.STDOUT, text.ljust(LINE_BYTES - 1, "-").encode(), at))
        data = b"".join(blocks.encode_block(lines[at : at + BLOCK_LINES]) for at in range(0, len(lines), BLOCK_LINES))
        owner = LogOwner(TaskId(f"{task:08}task"), service_id, "web", str(task % REPLICAS + 1))
        (directory / describe_file(owner, lines[0].at, lines[-1].at, len(data)).name).write_bytes(data)


def read_resident_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]) / 1000


def measure(cluster: LocalCluster, options: tuple[str, ...]) -> None:
    """Run one command, and print its row."""
    pid = cluster.pid("m")
    before_mb = peak_mb = read_resident_mb(pid)
    command = cluster.build_command("svc", "logs", "web", *options, "--socket", cluster.socket("m"))
    with tempfile.TemporaryFile() as output, LocalClient(cluster.socket("m")) as client:
        began, delay_s = time.perf_counter(), 0.0
        with subprocess.Popen(command, stdout=output) as process:
            while process.poll() is None:
                asked = time.perf_counter()
                client.ask(GetNodeStatus(), timeout_s=60)
                delay_s, peak_mb = max(delay_s, time.perf_counter() - asked), max(peak_mb, read_resident_mb(pid))
                time.sleep(0.01)
        seconds = time.perf_counter() - began
        if process.returncode:
            raise RuntimeError(f"{command} failed")
        output.seek(0)
        lines = sum(1 for _ in output)
    print(f"{' '.join(options):<26} {lines:9} {seconds:8.1f} {peak_mb - before_mb:7.1f} MB {delay_s * 1000:5.0f} ms")


def main() -> None:
    """Run the benchmark."""
    with local_cluster() as cluster:
        cluster.start("m")
        cluster.run("svc", "create", "--name", "web", "--", "sleep", "3600", node="m")
        service_id = ServiceId(cluster.run("svc", "ls", "-q", node="m").strip())
        cluster.kill("m")
        directory = cluster.directory / "m/agent/logs"
        write_files(directory, service_id)
        cluster.start("m")
        size_mb = sum(path.stat().st_size for path in directory.iterdir()) / 1e6
        print(
            f"{TASKS * LINES_PER_TASK * LINE_BYTES / 1e6:.0f} MB of output in {TASKS} files of {size_mb:.0f} MB in all"
        )
        print(f"{'options':<26} {'lines':>9} {'seconds':>8} {'growth':>10} {'delay':>8}")
        for options in QUERIES:
            measure(cluster, options)


if __name__ == "__main__":
    main()
