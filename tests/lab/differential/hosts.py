"""Provides four hosts on one link, without a route out: the nodes a and w, a server with only Docker, and a laptop.

Each host has its own `/run` and its own home directory, which has the same path everywhere. A checkout on the laptop is
therefore on no node, and a directory that a bind mount creates on one node is missing on the other.
"""

from __future__ import annotations

import os
import shlex
import subprocess
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from enum import StrEnum
from pathlib import Path

from attrs import frozen

from swarm.testing.daemons import local_cluster
from tests import warm
from tests.dataplane.lab import COMMAND_S, Lab, private_sockets
from tests.lab.engines import Machine, create_lan

NODES = ("a", "w")
"""The manager and the worker."""
SERVER = "server"
LAPTOP = "laptop"


class User(StrEnum):
    """A user who is logged in on the laptop."""

    ADMIN = "admin"
    DEPLOYER = "deployer"


@frozen
class Hosts:
    lab: Lab
    machines: Mapping[str, Machine]
    home: Path
    """The path of the home directory on each host."""
    roots: Mapping[str, Path]
    """For each host, the directory through which this process sees the host's files."""

    def locate(self, host: str, path: Path) -> Path:
        """Return the path at which this process finds a file of the host."""
        return self.roots[host] / path.relative_to("/")

    def run_swarm(self, user: User, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `swarm ARGUMENTS` on the laptop, with the user's login."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "SWARM_CONTEXT": user}
        return warm.run(arguments, environment, "", COMMAND_S, self.machines[LAPTOP].inside)

    def run(self, host: str, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command on a host, with the host's engine."""
        machine = self.machines[host]
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.home), "DOCKER_HOST": machine.engine.address}
        return subprocess.run(
            [*machine.inside, *command], env=environment, capture_output=True, text=True, timeout=COMMAND_S
        )

    def log_in(self, user: User, *options: str) -> None:
        """Add the user with these options of `swarm user add`, and log in on the laptop."""
        token = self.lab.run("user", "add", user, "--role", user, "--quiet", *options).strip()
        manager = f"{self.machines[NODES[0]].address}:4242"
        done = self.run_swarm(user, "login", manager, token, "--name", user)
        assert done.returncode == 0, done.stderr


@contextmanager
def open_hosts(build_images: Callable[[Machine], None]) -> Iterator[Hosts]:
    """Start the engines and the cluster. `build_images` creates the images in each engine."""
    with create_lan(len(NODES) + 1) as (laptop, servers), ExitStack() as namespaces, local_cluster() as cluster:
        machines = {**dict(zip((*NODES, SERVER), servers, strict=True)), LAPTOP: laptop}
        home = laptop.directory.parent / "home"
        home.mkdir()
        roots = {name: namespaces.enter_context(_isolate_files(machine, home)) for name, machine in machines.items()}
        nodes = {name: machines[name] for name in NODES}
        rooms = {name: namespaces.enter_context(private_sockets(machine)) for name, machine in nodes.items()}
        lab = Lab(cluster, laptop, nodes, namespaces, rooms)

        def start_engine(machine: Machine) -> None:
            machine.start()
            build_images(machine)

        with ThreadPoolExecutor() as threads:
            list(threads.map(start_engine, servers))
        for name in NODES:
            lab.start(name, "docker")
        yield Hosts(lab, machines, home, roots)


@contextmanager
def _isolate_files(machine: Machine, home: Path) -> Iterator[Path]:
    """Make the machine's commands run in a mount namespace of their own, and yield the root of that namespace."""
    script = f"""
        mount -t tmpfs none /run && mount -t tmpfs none {shlex.quote(str(home))} &&
        ln -s {shlex.quote(str(machine.directory / "docker.sock"))} /run/docker.sock && echo ready && exec sleep infinity
    """
    outside = machine.inside
    with subprocess.Popen([*outside, "unshare", "--mount", "sh", "-c", script], stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout is not None and holder.stdout.readline() == b"ready\n"
            machine.inside = ("nsenter", f"--target={holder.pid}", "--net", "--mount", "env", f"--chdir={warm.ROOT}")
            yield Path(f"/proc/{holder.pid}/root")
        finally:
            machine.inside = outside
            holder.kill()
