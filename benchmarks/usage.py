"""Measures what the usage history costs a manager with 15 services in containers. Run it as root.

Two lab machines run this checkout with the sites of `_idle_services.py`. On one, the `node-usage` actor is removed. The
other starts with a full day of history. Both are measured during the same interval: CPU time, and resident memory at its
end. Memory is measured again after three runs of `swarm stats --since 24h`. The daemon's CPU time includes its helper
processes and HAProxy. Its memory does not, because helpers come and go, and only the daemon holds the history.
"""

from __future__ import annotations

import os
import random
import shutil
import time
from contextlib import ExitStack

from benchmarks import _idle_services
from benchmarks._scale import scaled
from swarm.model.usage import HISTORY_DURATION_S, HISTORY_STEP_S, MachineUsage, ServiceUsage
from swarm.plan.usage_log import UsageLog
from swarm.ports.storage.state_dir import USAGE_DIRECTORY
from tests.lab.cluster import Cluster, open_cluster
from tests.lab.images import build_busybox
from tests.lab.machines import Node
from tests.lab.usage import list_own_processes

SETTLE_S = scaled(30.0, 1.0)
SECONDS = scaled(180.0, 1.0)
QUERIES = 3
TOOLS = ("debootstrap", "mkfs.ext4", "nsenter")
COLUMNS = ("daemon, % of core", "engine, % of core", "resident MB", "MB after queries")
WITHOUT, WITH = "without history", "with history"


def copy_program(node: Node, *, has_history: bool) -> None:
    """Give the machine its own compiled copy of the program. A daemon that compiles its modules keeps more memory."""
    node.run("cp -r /run/checkout/swarm /var/tmp/program && mount --bind /var/tmp/program /run/checkout/swarm")
    if not has_history:
        node.run(
            "sed -i '/NodeActorEntry(NODE_USAGE\\|import UsageRecorder/d' /var/tmp/program/actors/node/actor_table.py"
        )
    node.run("python3 -m compileall -q /run/checkout/swarm")


def write_full_day(node: Node, services: list[str]) -> None:
    """Replace the stopped node's history with a day of random values, which do not compress."""
    log, draw, now = UsageLog(), random.Random(1), time.time()
    slots = {
        log.record(
            now - age_s,
            MachineUsage(draw.random(), memory_bytes=draw.randrange(1 << 32)),
            [ServiceUsage(name, 1, draw.random(), draw.randrange(1 << 30)) for name in services],
        )
        for age_s in range(HISTORY_DURATION_S, 0, -HISTORY_STEP_S)
    }
    directory = node.root / "var/lib/swarm" / USAGE_DIRECTORY
    directory.mkdir(exist_ok=True)
    for slot in slots:
        (directory / str(slot)).write_bytes(log.encode_slot(slot))


def prepare_machine(cluster: Cluster, *, has_history: bool) -> Node:
    """Deploy the sites, and restart the daemon."""
    (node,) = cluster.managers
    copy_program(node, has_history=has_history)
    cluster.form()
    _idle_services.deploy_sites(cluster)
    services = cluster.run("svc", "ls", "--format", "{{.Name}}").split()
    node.run("swarm stop")
    if has_history:
        write_full_day(node, services)
    node.run("swarm up --detach")
    return node


def check_history(cluster: Cluster) -> None:
    """Read the day, and raise `RuntimeError` unless every service has all of it and is still being measured."""
    for _ in range(QUERIES):
        series = [it["cpus"] for it in cluster.read_json("stats", "--since", "24h")["services"]]
    complete = sum(values.count(None) <= 2 for values in series)
    measured = sum(it["memory_bytes"] > 0 for it in cluster.read_json("stats")["services"])
    if not complete == measured == _idle_services.SERVICES:
        raise RuntimeError(f"{complete} services have a full day of history, and {measured} are being measured")


def read_cpu_s(node: Node) -> tuple[float, float]:
    """Return the CPU time of the daemon with its helpers, and that of the engine."""
    pid = int((node.root / "run/docker.pid").read_text())
    fields = (node.root / f"proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(it.cpu_s for it in list_own_processes(node)), sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")


def read_resident_mb(node: Node) -> float:
    return list_own_processes(node)[0].resident_mb


def run() -> dict[str, list[float]]:
    """Return each machine's figures, in the order of `COLUMNS`."""
    with ExitStack() as stack:
        clusters, nodes = {}, {}
        for number, title in enumerate((WITHOUT, WITH)):
            clusters[title] = stack.enter_context(open_cluster(f"usage{number}", images=[build_busybox()], form=False))
            nodes[title] = prepare_machine(clusters[title], has_history=title == WITH)
        time.sleep(SETTLE_S)
        before = {title: read_cpu_s(node) for title, node in nodes.items()}
        time.sleep(SECONDS)
        results = {}
        for title, node in nodes.items():
            shares = [(b - a) / SECONDS * 100 for a, b in zip(before[title], read_cpu_s(node), strict=True)]
            results[title] = [*shares, read_resident_mb(node)]
        check_history(clusters[WITH])
        return {title: [*results[title], read_resident_mb(node)] for title, node in nodes.items()}


def main() -> None:
    """Run the benchmark, and print the figures of both machines and their difference."""
    if os.geteuid() != 0 or not all(map(shutil.which, TOOLS)):
        print(f"skipped: the lab's machines need root, {', '.join(TOOLS)}")
        return
    results = run()
    results["difference"] = [b - a for a, b in zip(results[WITHOUT], results[WITH], strict=True)]
    print(f"{f'over {SECONDS:g} s':<16}", *(f"{name:>18}" for name in COLUMNS))
    for title, figures in results.items():
        print(f"{title:<16}", *(f"{figure:18.2f}" for figure in figures))


if __name__ == "__main__":
    main()
