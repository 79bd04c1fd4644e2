"""Forms a cluster on lab machines, with the two commands of the README."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from attrs import frozen

from tests import warm
from tests.lab.images import Image
from tests.lab.machines import Lab, Node, open_lab
from tests.lab.packages import find_source
from tests.lab.trees import Tree, build_tree

COMMAND_TIMEOUT_S = 600.0
"""The limit for one command. It only ends a hang."""


@frozen
class Cluster:
    lab: Lab
    managers: Sequence[Node]
    workers: Sequence[Node] = ()

    @property
    def nodes(self) -> list[Node]:
        return [*self.managers, *self.workers]

    def form(self) -> None:
        first, *others = self.nodes
        address = f"{first.address}:4242"
        first.run("swarm", "up", "--advertise", address, "--detach")
        for node in others:
            token = self.run("token", "manager" if node in self.managers else "worker", "-q")
            node.run("env", f"SWARM_TOKEN={token}", "swarm", "join", address, "--detach")

    def attempt(
        self, *arguments: str, stdin: str = "", timeout_s: float = COMMAND_TIMEOUT_S
    ) -> subprocess.CompletedProcess[str]:
        """Run this checkout's `swarm` on the host, with the daemon and the engine of the first manager that is on."""
        manager = next(node for node in self.managers if node.is_running)
        return warm.run(arguments, manager.environment, stdin, timeout_s)

    def run(self, *arguments: str, stdin: str = "") -> str:
        """Run a command as `attempt` does, assert that it succeeds, and return its stdout."""
        done = self.attempt(*arguments, stdin=stdin)
        assert done.returncode == 0, f"swarm {' '.join(arguments)}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def read_json(self, *arguments: str) -> Any:
        return json.loads(self.run(*arguments, "--format", "json"))


@contextmanager
def open_cluster(
    name: str,
    managers: int = 1,
    workers: int = 0,
    *,
    images: Sequence[Image] = (),
    release: str = "",
    form: bool = True,
) -> Iterator[Cluster]:
    """Boot the machines m1, m2, ... and w1, w2, ..., which run the code of the commit `release` or of this checkout."""
    names = [f"{role}{number + 1}" for role, count in (("m", managers), ("w", workers)) for number in range(count)]
    tree, source = build_tree(Tree.NODE), find_source(release)
    with open_lab(name) as lab:
        nodes = [lab.add_machine(machine, tree, source=source) for machine in names]
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda node: node.load_images(*images), nodes))
        cluster = Cluster(lab, nodes[:managers], nodes[managers:])
        if form:
            cluster.form()
        yield cluster
