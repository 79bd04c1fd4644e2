"""Builds the compatibility table: a task of each kind runs on each machine and is queried through every machine.

A row is a function from a machine to its cell, which is empty if the check passed and otherwise describes the failure.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from typing import Any

from attrs import define, field

from swarm.testing.daemons import wait_until
from tests.dataplane.lab import ON_HOST
from tests.lab.cluster import Cluster
from tests.lab.ledger import Ledger
from tests.lab.machines import START_S, Node
from tests.lab.traffic import FAILURES, PATIENCE_S, Browser, run_traffic

IMAGE = "busybox:lab"
SERVE = "python3 /run/checkout/tests/dataplane/serve.py"
CONTAINER = (*ON_HOST, "--network", "labnet", "--image", IMAGE, "--no-resolve-image")
KINDS = {"container": 8100, "process": 8200, "other": 8300}
"""The services on each machine and their base ports: a container, a process that listens on its published port, and a
process that listens on another port.
"""
EVERYWHERE = 8400
"""The port of a service that any machine may run."""
MEMORY_MIB = 200
API = "docker -H unix:///var/lib/swarm/docker.sock"
FACTS = {
    "Debian": "cat /etc/debian_version",
    "nft": "nft --version | cut -d' ' -f2",
    "iptables": "iptables --version | cut -d' ' -f2,3",
    "engine": "docker version --format '{{.Server.Version}}'",
    "wireguard-go": "command -v wireguard-go >/dev/null && echo yes || echo none",
}


@define
class Table:
    """The compatibility table, which runs the checks and stores their results."""

    cluster: Cluster
    cells: dict[str, dict[str, str]] = field(factory=dict)
    """The results by row and machine."""

    def json(self, *arguments: str) -> Any:
        return json.loads(self.cluster.attempt(*arguments, "--format", "json").stdout)

    def fill(self, row: str, cell: Callable[[Node], str], *, at_once: bool = True) -> None:
        """Fill and print one row, checking the machines concurrently or, without `at_once`, one after another."""

        def safely(node: Node) -> str:
            try:
                return cell(node)
            except Exception as error:
                return f"{type(error).__name__}: {error}".splitlines()[0]

        nodes = self.cluster.nodes
        with ThreadPoolExecutor(None if at_once else 1) as threads:
            self.cells[row] = {node.name: cell for node, cell in zip(nodes, threads.map(safely, nodes), strict=True)}
        shown = (cell if row in FACTS else "NO" if cell else "yes" for cell in self.cells[row].values())
        print(f"{row:<22}", *(f"{cell:<18}" for cell in shown), flush=True)

    # --- services ------------------------------------------------------------------------------------------------------
    def create(self) -> None:
        """Create a service of each kind on each machine, and wait for them to start. A failure to start is a result,
        not an error.
        """
        self.cluster.run("network", "create", "labnet")
        for node in self.cluster.nodes:
            for kind in KINDS:
                name, port = f"{kind}-{node.name}", self.port(kind, node)
                inner = {"container": 80, "process": port, "other": port + 1000}[kind]
                common = ("--constraint", f"node.hostname=={node.name}", "--publish", f"{port}:{inner}")
                server = f"{SERVE} {node.name} {inner}"
                if kind == "container":
                    common, server = (*common, *CONTAINER), f"exec chroot /host {server}"
                limits = ("--limit-memory", f"{MEMORY_MIB}m", "--limit-pids", "50") if kind == "other" else ()
                self.cluster.run(
                    "svc", "create", "--detach", "--name", name, *common, *limits, "--", "sh", "-c", server
                )
        with suppress(TimeoutError):
            wait_until(lambda: not any(map(self.why_not_running, self.cluster.nodes)), "all services run", START_S)

    def port(self, kind: str, node: Node) -> int:
        return KINDS[kind] + node.number

    def why_not_running(self, node: Node) -> str:
        """Return why one of the machine's services is not running, or an empty string if all are."""
        for kind in KINDS:
            tasks = [one["task"] for one in self.json("svc", "ps", f"{kind}-{node.name}")]
            if not any(task["status"]["state"] == "running" for task in tasks):
                said = [task["status"]["error"] or task["reason"]["text"] for task in tasks]
                return f"{kind}: {said[0] if said else 'no task'}"
        return ""

    # --- rows ----------------------------------------------------------------------------------------------------------
    def published(self, kind: str) -> Callable[[Node], str]:
        """Return a check that the machine's service is reachable through every machine's published port."""

        def cell(node: Node) -> str:
            port = self.port(kind, node)
            return format_list(
                "not by", (at.name for at in self.cluster.nodes if self.ask(at.address, port, node.name))
            )

        return cell

    def ask(self, address: str, port: int, name: str, count: int = 2) -> str:
        """Send requests from the outside client. Return the first failure, or an empty string."""
        with self.cluster.lab.network.hub.entered():
            try:
                for _ in range(count):
                    visit_server(address, port, name, timeout_s=3)
            except FAILURES as error:
                return str(error)
        return ""

    def named(self, prefix: str) -> Callable[[Node], str]:
        """Return a check that the machine's container can reach all other containers by name."""

        def cell(node: Node) -> str:
            container = node.run(f"docker ps -q --filter label=swarm.service.name=container-{node.name}").split()
            if not container:
                return "no container"
            lost = []
            for other in self.cluster.nodes:
                url = f"http://{prefix}container-{other.name}/"
                done = node.attempt("timeout", "5", "docker", "exec", container[0], "wget", "-qO-", url)
                if not done.stdout.startswith(f"{other.name} "):
                    lost.append(other.name)
            return format_list("not to", lost)

        return cell

    def encrypted(self, node: Node) -> str:
        """Check that the machine has a WireGuard handshake with every other machine that has tunnels. Debian 11 has no
        package for them.
        """
        if not self.has_tunnels(node):
            return ""
        met = node.run("wg show all latest-handshakes | awk '$3 > 0 {print $2}' | sort -u | wc -l")
        others = sum(map(self.has_tunnels, self.cluster.nodes)) - 1
        return "" if int(met) >= others else f"from {met} of {others}"

    def has_tunnels(self, node: Node) -> bool:
        return bool(node.run("wg show interfaces"))

    def limited(self, node: Node) -> str:
        """Check that a process has the requested memory limit."""
        groups = node.run(f"cat /proc/$(pgrep -f '^python3 .*serve.py {node.name} 93' | tail -1)/cgroup")
        paths = re.findall(r"^(?:\d+:memory|0:):(/.*)$", groups, re.MULTILINE)
        files = [
            f"/sys/fs/cgroup{file}"
            for path in paths
            for file in (f"/memory{path}/memory.limit_in_bytes", f"{path}/memory.max")
        ]
        found = node.attempt("cat", *files).stdout.split()
        return "" if str(MEMORY_MIB << 20) in found else f"{found}"

    def docker(self, node: Node) -> str:
        """Check that the `docker` CLI lists the machine's container through the node's own socket. On a manager, also
        create a service.
        """
        seen = node.run(f"{API} ps --format '{{{{.Names}}}}'")
        if f"container-{node.name}." not in seen:
            return "its container is not listed"
        if node in self.cluster.managers:
            name = f"docker-{node.name}"
            node.run(f"{API} service create --detach --name {name} --no-resolve-image {IMAGE} sleep 600")
            node.run(f"{API} service rm {name}")
        return ""

    def create_for_all(self) -> None:
        """Create a service that can run on any machine. The other services are removed, because their tasks cannot move."""
        self.cluster.run("svc", "rm", *(one["service"]["spec"]["name"] for one in self.json("svc", "ls")))
        server = ("--", "sh", "-c", f"exec chroot /host {SERVE} any 80")
        common = ("--publish", f"{EVERYWHERE}:80", "--replicas", str(len(self.cluster.nodes)), "--update-monitor", "1s")
        self.cluster.run("svc", "create", "--name", "any", *common, *CONTAINER, "--timeout", "180s", *server)

    def drained(self, node: Node) -> str:
        """Drain the machine, and check that its published port still routes to the moved tasks."""
        self.cluster.run("node", "drain", node.name, "--timeout", "120s")
        try:
            return self.ask(node.address, EVERYWHERE, "any", 10)
        finally:
            self.cluster.run("node", "activate", node.name)

    def updated(self, node: Node) -> str:
        """Replace all tasks while the machine receives twenty requests per second, and return any failed requests."""
        hub, ledger = self.cluster.lab.network.hub, Ledger()
        with run_traffic(
            hub, ledger, lambda _: visit_server(node.address, EVERYWHERE, "any"), interval_s=0.05, visitors_max=200
        ):
            self.cluster.run("svc", "update", "any", "--env-add", f"ASKED={node.name}", "--timeout", "170s")
        return format_list("failed:", {order.error for order in ledger.list_failed()})

    def list_failures(self, node: Node) -> list[str]:
        return [
            f"{row}: {cells[node.name]}" for row, cells in self.cells.items() if row not in FACTS and cells[node.name]
        ]


def visit_server(address: str, port: int, name: str, timeout_s: float = PATIENCE_S) -> None:
    """Send a request on a new connection. Raise `HTTPException` unless the server of this name responds."""
    with closing(Browser(name, address, None, port)) as browser:
        browser.timeout = timeout_s
        if not (body := browser.fetch("/")).startswith(f"{name} "):
            raise HTTPException(f"{address}:{port} responds with {body!r}")


def format_list(head: str, names: Iterable[str]) -> str:
    """Return `head` followed by the names, or an empty string if there are no names."""
    found = " ".join(names)
    return f"{head} {found}" if found else ""


def fill_table(cluster: Cluster) -> Table:
    """Run all checks on a new cluster, and print each row."""
    table = Table(cluster)
    print(f"{'':<22}", *(f"{node.name:<18}" for node in cluster.nodes))
    for row, command in FACTS.items():
        table.fill(row, lambda node, command=command: node.run(command))
    table.create()
    table.fill("services run", table.why_not_running)
    table.fill("port of a container", table.published("container"))
    table.fill("port of a process", table.published("process"))
    table.fill("process, other port", table.published("other"))
    table.fill("services by name", table.named(""))
    table.fill("tasks by name", table.named("tasks."))
    table.fill("encrypted", table.encrypted)
    table.fill("limits of a process", table.limited)
    table.fill("docker commands", table.docker)
    table.create_for_all()
    table.fill("port after a drain", table.drained, at_once=False)
    table.fill("update under load", table.updated, at_once=False)
    return table
