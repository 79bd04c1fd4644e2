"""Builds the compatibility table: a task of each kind runs on each machine and is queried through every machine.

A row is a function from a machine to its cell, which is empty if the check passed and otherwise describes the failure.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from attrs import define, field

from swarm.testing.daemons import wait_until
from tests.dataplane.lab import ON_HOST
from tests.lab.machines import IMAGE, MANAGERS, OUTSIDE, ROOT, START_S, Lab, Node

ASK = (sys.executable, str(ROOT / "tests/dataplane/ask.py"))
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

    lab: Lab
    cells: dict[str, dict[str, str]] = field(factory=dict)
    """The results by row and machine."""

    @property
    def first(self) -> Node:
        return self.lab.nodes[0]

    def swarm(self, *arguments: str) -> str:
        """Run a `swarm` command on the first manager and return its output."""
        return self.first.run("swarm", *arguments)

    def json(self, *arguments: str) -> Any:
        return json.loads(self.first.attempt("swarm", *arguments, "--format", "json").stdout)

    def fill(self, row: str, cell: Callable[[Node], str], *, at_once: bool = True) -> None:
        """Fill and print one row, checking the machines concurrently or, without `at_once`, one after another."""

        def safely(node: Node) -> str:
            try:
                return cell(node)
            except Exception as error:
                return f"{type(error).__name__}: {error}".splitlines()[0]

        nodes = self.lab.nodes
        with ThreadPoolExecutor(None if at_once else 1) as threads:
            self.cells[row] = {node.name: cell for node, cell in zip(nodes, threads.map(safely, nodes), strict=True)}
        shown = (cell if row in FACTS else "NO" if cell else "yes" for cell in self.cells[row].values())
        print(f"{row:<22}", *(f"{cell:<18}" for cell in shown), flush=True)

    # --- services ------------------------------------------------------------------------------------------------------
    def create(self) -> None:
        """Create a service of each kind on each machine, and wait for them to start. A failure to start is a result,
        not an error.
        """
        self.clear()
        if "labnet" not in self.swarm("network", "ls"):
            self.swarm("network", "create", "labnet")
        for node in self.lab.nodes:
            for kind in KINDS:
                name, port = f"{kind}-{node.name}", self.port(kind, node)
                inner = {"container": 80, "process": port, "other": port + 1000}[kind]
                common = ("--constraint", f"node.hostname=={node.name}", "--publish", f"{port}:{inner}")
                server = f"{SERVE} {node.name} {inner}"
                if kind == "container":
                    common, server = (*common, *CONTAINER), f"exec chroot /host {server}"
                limits = ("--limit-memory", f"{MEMORY_MIB}m", "--limit-pids", "50") if kind == "other" else ()
                self.swarm("svc", "create", "--detach", "--name", name, *common, *limits, "--", "sh", "-c", server)
        with suppress(TimeoutError):
            wait_until(lambda: not any(map(self.why_not_running, self.lab.nodes)), "all services run", START_S)

    def clear(self) -> None:
        """Remove all services."""
        if found := [one["service"]["spec"]["name"] for one in self.json("svc", "ls")]:
            self.swarm("svc", "rm", *found)

    def port(self, kind: str, node: Node) -> int:
        return KINDS[kind] + int(node.address.rpartition(".")[2])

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
            return format_list("not by", (at.name for at in self.lab.nodes if self.ask(at.address, port, node.name)))

        return cell

    def ask(self, address: str, port: int, name: str, count: int = 2) -> str:
        """Send requests from the outside client. Return the failures, or an empty string if there were none."""
        command = ("ip", "netns", "exec", OUTSIDE, *ASK, address, str(port), "--count", str(count), "--timeout", "3")
        found = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
        return "" if found["by"] == {name: count} else str(found["failed"] or found["by"])

    def named(self, prefix: str) -> Callable[[Node], str]:
        """Return a check that the machine's container can reach all other containers by name."""

        def cell(node: Node) -> str:
            container = node.run(f"docker ps -q --filter label=swarm.service.name=container-{node.name}").split()
            if not container:
                return "no container"
            lost = []
            for other in self.lab.nodes:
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
        others = sum(map(self.has_tunnels, self.lab.nodes)) - 1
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
        if node in self.lab.nodes[:MANAGERS]:
            name = f"docker-{node.name}"
            node.run(f"{API} service create --detach --name {name} --no-resolve-image {IMAGE} sleep 600")
            node.run(f"{API} service rm {name}")
        return ""

    def create_for_all(self) -> None:
        """Create a service that can run on any machine. The other services are removed, because their tasks cannot move."""
        self.clear()
        server = ("--", "sh", "-c", f"exec chroot /host {SERVE} any 80")
        common = ("--publish", f"{EVERYWHERE}:80", "--replicas", str(len(self.lab.nodes)), "--update-monitor", "1s")
        self.swarm("svc", "create", "--name", "any", *common, *CONTAINER, "--timeout", "180s", *server)

    def drained(self, node: Node) -> str:
        """Drain the machine, and check that its published port still routes to the moved tasks."""
        self.swarm("node", "drain", node.name, "--timeout", "120s")
        try:
            return self.ask(node.address, EVERYWHERE, "any", 10)
        finally:
            self.swarm("node", "activate", node.name)

    def updated(self, node: Node) -> str:
        """Replace all tasks while the machine receives twenty requests per second, and return any failed requests."""
        command = (
            "ip",
            "netns",
            "exec",
            OUTSIDE,
            *ASK,
            node.address,
            str(EVERYWHERE),
            "--rate",
            "20",
            "--timeout",
            "30",
        )
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as asking:
            try:
                self.swarm("svc", "update", "any", "--env-add", f"ASKED={node.name}", "--timeout", "170s")
            finally:
                asking.terminate()
            failed = json.loads(asking.communicate()[0])["failed"]
        return format_list("failed:", (f"{count} {why}" for why, count in failed.items()))

    # --- reporting -----------------------------------------------------------------------------------------------------
    def explain(self) -> bool:
        """Print each machine's failures and the doctor's findings for it. Return False if the doctor misses a failing
        machine.
        """
        findings = [one for one in self.json("doctor")["findings"] if not one["is_suggestion"]]
        is_told = True
        for node in self.lab.nodes:
            rows = [(row, cells[node.name]) for row, cells in self.cells.items() if row not in FACTS]
            wrong = [f"{row}: {cell}" for row, cell in rows if cell]
            met = {node.name, *" ".join(wrong).split()}  # include the machines that this one cannot reach
            said = [f"doctor: {one['text']}; {one['remedy']}" for one in findings if met & {one["on"], *one["peers"]}]
            if wrong:
                print(f"\n{node.name}", *wrong, *(said or ["SILENT: the doctor finds nothing here"]), sep="\n  ")
                is_told = is_told and bool(said)
        return is_told


def format_list(head: str, names: Iterable[str]) -> str:
    """Return `head` followed by the names, or an empty string if there are no names."""
    found = " ".join(names)
    return f"{head} {found}" if found else ""


def print_table(lab: Lab) -> bool:
    """Print the table. Return True if the doctor has findings for every machine with a failure."""
    table = Table(lab)
    print(f"{'':<22}", *(f"{node.name:<18}" for node in lab.nodes))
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
    return table.explain()
