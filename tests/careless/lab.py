"""Gives the careless operator two lab machines with real engines, and a new cluster on them for each sequence."""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random

from tests import warm
from tests.careless.build import IMAGE_ARCHIVE
from tests.careless.databases import DATABASES, TAGS, WEB_IMAGE, Database
from tests.careless.sequence import NODES, RECOVERY_S, Output
from tests.careless.stack_file import BIND_ROOT
from tests.lab.machines import Lab, Node

IMAGE_PATH = "/usr/lib/postgresql/17/bin:/usr/local/bin:/usr/sbin:/usr/bin"
DISTURBANCES = (
    "swarm stop && swarm up --detach",
    "docker ps --quiet --filter name=_db | xargs --no-run-if-empty docker kill || true",
    "docker system prune --force --volumes && docker volume prune --force --all",
)
RESET = f"""
    swarm leave --force
    docker ps --all --quiet | xargs --no-run-if-empty docker rm --force
    docker volume ls --quiet | xargs --no-run-if-empty docker volume rm &&
    docker network prune --force && rm -rf {BIND_ROOT}/* /var/lib/swarm/*
"""


@contextmanager
def open_cluster(folder: Path, tree: Path) -> Iterator[LabCluster]:
    with open_machines(folder, tree, DATABASES) as lab:
        yield LabCluster(lab.nodes)


@contextmanager
def open_machines(folder: Path, tree: Path, databases: Sequence[Database]) -> Iterator[Lab]:
    """Run two machines from `tree` for the duration of the block. Their disks are in `folder`."""
    lab = Lab(folder, outside=f"careless-{folder.name}")
    try:
        lab.create_network()
        nodes = [lab.add_machine(f"{folder.name}-{name}", tree) for name in NODES]
        for node in nodes:
            node.wait_for_engine()
            _create_images(node, databases)
        yield lab
    finally:
        lab.down()
        shutil.rmtree(folder)


def build_environment(node: Node) -> dict[str, str]:
    """Return the environment in which a command on the host reaches a machine's daemon and engine."""
    # The path through /proc is short enough for a Unix socket, wherever the lab is.
    root = f"/proc/{(node.folder / 'pid').read_text().strip()}/root"
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(node.folder),
        "SWARM_SOCKET": f"{root}/var/lib/swarm/swarm.sock",
        "DOCKER_HOST": f"unix://{root}/run/docker.sock",
    }


def _create_images(node: Node, databases: Sequence[Database]) -> None:
    node.run("docker", "import", f"--change=ENV PATH={IMAGE_PATH}", f"/{IMAGE_ARCHIVE}", WEB_IMAGE)
    for database in databases:
        container = node.run("docker", "create", f"--stop-signal={database.stop_signal}", WEB_IMAGE, database.server)
        for tag in TAGS:
            changes = (
                f"ENV SERVER={database.server} DATA={database.directory} TAG={tag}",
                'ENTRYPOINT ["docker-entrypoint.sh"]',
                f'CMD ["{database.server}"]',
                f"VOLUME {database.directory}",
            )
            node.run(
                "docker", "commit", *(f"--change={line}" for line in changes), container, f"{database.image}:{tag}"
            )
        node.run("docker", "rm", container)


class LabCluster:
    """A `sequence.Cluster` on lab machines."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes
        self._environment = build_environment(nodes[0])

    @contextmanager
    def form(self) -> Iterator[None]:
        """Form a cluster, and remove it with all of its data after the block."""
        manager, worker = self.nodes
        address = f"{manager.address}:4242"
        manager.run("swarm", "up", "--advertise", address, "--hostname", NODES[0], "--detach")
        token = self.run_command(("token", "worker", "-q")).text.strip()
        worker.run("env", f"SWARM_TOKEN={token}", "swarm", "join", address, "--hostname", NODES[1], "--detach")
        yield
        for node in (worker, manager):
            node.run(RESET)

    def read_daemon_logs(self) -> str:
        return "".join(f"\n# the log of {node.name}\n{node.run('cat /var/lib/swarm/swarm.log')}" for node in self.nodes)

    def run_command(self, arguments: Sequence[str], stdin: str = "", timeout_s: float = 2 * RECOVERY_S) -> Output:
        done = warm.run(arguments, self._environment, stdin, timeout_s)
        return Output(done.returncode, done.stdout + done.stderr)

    def run_one_off(self, service: str, command: Sequence[str], seconds: float) -> Output:
        try:
            return self.run_command(("run", service, "--", *command), timeout_s=seconds)
        except subprocess.TimeoutExpired as error:
            return Output(130, error.stdout + error.stderr)

    def disturb(self, draw: Random) -> str:
        line = draw.choice(DISTURBANCES)
        for node in self.nodes:
            node.run(line)
        return line

    def is_on_disk(self, row: str) -> bool:
        search = ("grep", "-rqsF", row, "/var/lib/docker/volumes", BIND_ROOT)
        return any(node.attempt(*search).returncode == 0 for node in self.nodes)

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)
