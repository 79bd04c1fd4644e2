"""Nodes with real daemons, each on a machine of its own, and a client outside.

A machine is a network namespace, with a Docker Engine of its own where a test asks for that. The first three nodes are
managers, so that any of them may be lost. Nothing of this machine's network is touched, and nothing is left.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event
from typing import Any

from attrs import frozen

from swarm.model.addresses.published_ports import TUNNEL_DEVICES
from swarm.testing.daemons import LocalCluster, local_cluster, wait_until
from tests.executors.docker.machines import WORLD, Machine, wired

NODES = ("a", "b", "c")
"""Managers, and all nodes of a lab unless it names others."""
CLIENT = WORLD
"""The client's address."""
HERE = Path(__file__).parent
SERVE = (sys.executable, str(HERE / "serve.py"))
ON_HOST = ("--mount", "type=bind,source=/,target=/host,readonly")
"""Options for containers that run this machine's Python by `chroot /host`."""
HEALTH = ("--health-cmd", "wget -qO /dev/null http://127.0.0.1", "--health-interval", "1s", "--health-timeout", "30s")
"""Options for containers that serve at port 80: names and addresses lead to them once they answer there."""
QUICK = ("--restart-delay", "0s", "--update-monitor", "300ms", "--timeout", "120s")
READY_S = 180
COMMAND_S = 600
"""Updates under load take their time on a busy machine."""
ENOUGH = 40
"""Requests after which a task that is picked half of the time was met, but for one run in 10^12."""
SOCKETS = "/run/wireguard"


@frozen
class Answers:
    """What came of some requests."""

    by: Mapping[str, int]
    """How often each server answered."""
    seen: Mapping[str, int]
    """How often the servers saw each address."""
    failed: Mapping[str, int]
    """Errors."""
    again: int
    """Requests that were made once more, and may have been answered then."""

    @property
    def count(self) -> int:
        """Requests that were answered."""
        return sum(self.by.values())


class Asking:
    """Requests that are being made meanwhile."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def wait_until_begun(self) -> None:
        """Wait for the first answer, or the first failure."""
        assert self._process.stderr is not None
        assert self._process.stderr.readline() == "begun\n"

    def end(self) -> Answers:
        """Make no more, and return what came of them."""
        self._process.terminate()
        return self.result()

    def result(self) -> Answers:
        """Wait until all were made."""
        text, error = self._process.communicate(timeout=READY_S)
        assert self._process.returncode == 0, error
        return Answers(**json.loads(text))


class Lab:
    """The machines by the names of their nodes, and the cluster's command line."""

    def __init__(
        self,
        cluster: LocalCluster,
        client: Machine,
        on: Mapping[str, Machine],
        stack: ExitStack,
        rooms: Mapping[str, tuple[str, ...]],
    ) -> None:
        self.cluster = cluster
        self.client = client
        self.on = on
        self._stack = stack
        self._rooms = rooms
        """By node: the command that enters its machine's own directory of sockets."""

    # --- nodes ---------------------------------------------------------------------------------------------------------
    def start(self, name: str, executor: str = "auto") -> None:
        """Start a node's daemon and wait until it is ready. One that ran before has its former state."""
        machine, directory = self.on[name], self.cluster.directory / name
        options, environment = ["--state-dir", str(directory), "--detach"], {"DOCKER_HOST": machine.engine.address}
        arguments = ["up"]
        if name not in self.cluster.names:
            options += ["--listen", f"{machine.address}:4242", "--hostname", name, "--executor", executor]
            if name != NODES[0]:
                arguments = ["join", f"{self.on[NODES[0]].address}:4242"]
                role = "manager" if name in NODES else "worker"
                environment["SWARM_TOKEN"] = self.run("token", role, "-q").strip()
            self.cluster.names.append(name)
        command = [*self._rooms[name], *machine.inside, *self.cluster.command(*arguments, *options)]
        done = subprocess.run(
            command, env={**os.environ, **environment}, capture_output=True, text=True, timeout=READY_S
        )
        assert done.returncode == 0, done.stderr

    def start_beside(self, other: str, name: str) -> None:
        """Start a worker on the machine of another node."""
        machine, directory = self.on[other], self.cluster.directory / name
        listen = ("--listen", f"{machine.address}:4300", "--hostname", name, "--executor", "process")
        join = ("join", f"{self.on[NODES[0]].address}:4242", "--state-dir", str(directory), "--detach", *listen)
        token = self.run("token", "worker", "-q").strip()
        command = [*self._rooms[other], *machine.inside, *self.cluster.command(*join)]
        done = subprocess.run(
            command, env={**os.environ, "SWARM_TOKEN": token}, capture_output=True, text=True, timeout=READY_S
        )
        assert done.returncode == 0, done.stderr
        self.cluster.names.append(name)

    def run(self, *arguments: str, node: str = NODES[0]) -> str:
        """What `swarm ARGUMENTS` printed on a node."""
        environment = {"DOCKER_HOST": self.on[node].engine.address} if node in self.on else {}
        return self.cluster.run(*arguments, node=node, env=environment, timeout_s=COMMAND_S)

    def json(self, *arguments: str, node: str = NODES[0]) -> Any:
        """The same as JSON."""
        return json.loads(self.run(*arguments, "--format", "json", node=node))

    def serve(self, name: str, port: int, *options: str) -> None:
        """A service with one plain process a node, which tells its node's name at this port of every node."""
        target = str(port + 1000)
        way = f"published={port},target={target},mode=ingress"
        publish = ("--publish", way, "--publish", f"{way},protocol=udp")
        command = (*SERVE, "{{.Node.Hostname}}", target)
        self.run("svc", "create", "--name", name, "--mode", "global", *publish, *options, *QUICK, "--", *command)
        for node in self.on:
            self.wait_for(node, port)

    def wait_for(self, name: str, port: int) -> None:
        """Until the port answers on that node."""
        address = self.on[name].address
        wait_until(lambda: self.ask(address, port, 1, "--timeout", 1).by, f"port {port} answers on {name}", READY_S)

    def key_generations(self) -> list[list[int]]:
        """Those of each node's published keys. A node has two while it replaces its key."""
        names = [node["node"]["id"] for node in self.json("node", "ls")]
        found = self.json("node", "inspect", *names)
        return [[key["generation"] for key in one["node"]["description"]["tunnel_keys"]] for one in found]

    # --- wires ---------------------------------------------------------------------------------------------------------
    def cut(self, name: str) -> None:
        """The machine is off the network."""
        self.client.run("ip", "link", "set", f"to{list(self.on).index(name) + 1}", "down")

    def mend(self, name: str) -> None:
        """It is back."""
        self.client.run("ip", "link", "set", f"to{list(self.on).index(name) + 1}", "up")

    # --- requests ------------------------------------------------------------------------------------------------------
    def container(self, name: str, service: str) -> tuple[str, ...]:
        """The command that enters the network of the service's container on a node."""
        found = self.on[name].docker("ps", "--quiet", "--filter", f"label=swarm.service.name={service}").split()
        pid = self.on[name].docker("inspect", "--format", "{{.State.Pid}}", found[0]).strip()
        return ("nsenter", f"--net=/proc/{pid}/ns/net")

    def asking(self, host: str, port: int, *options: object, at: str | tuple[str, ...] = "") -> Asking:
        """Begin requests from the client outside, from the machine `at`, or from the `container` that it enters."""
        inside = at if isinstance(at, tuple) else self.on[at].inside if at else self.client.inside
        command = [*inside, sys.executable, str(HERE / "ask.py"), host, str(port), *map(str, options)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return Asking(process)

    def ask(self, host: str, port: int, count: int = 30, *options: object, at: str | tuple[str, ...] = "") -> Answers:
        """What comes of so many requests."""
        return self.asking(host, port, "--count", count, *options, at=at).result()


@contextmanager
def private_sockets(machine: Machine) -> Iterator[tuple[str, ...]]:
    """The command that enters a place where `wireguard-go` has its sockets to itself. They lie in one directory, for all
    network namespaces, and its programs would keep the machine's namespace alive."""
    script = f"mkdir -p {SOCKETS} && mount -t tmpfs none {SOCKETS} && echo ready && exec sleep infinity"
    command = [*machine.inside, "unshare", "--mount", "sh", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as holder:
        try:
            assert holder.stdout is not None and holder.stdout.readline() == b"ready\n"
            yield ("nsenter", f"--mount=/proc/{holder.pid}/ns/mnt")
        finally:
            for device in TUNNEL_DEVICES:
                subprocess.run([*machine.inside, "ip", "link", "delete", device], capture_output=True)
            holder.kill()


@contextmanager
def lab(
    build: Callable[[Any], str] | None = None, executor: str = "auto", names: Sequence[str] = NODES
) -> Iterator[Lab]:
    """The cluster. With `build`, which makes the images that are needed, each node has an engine."""
    with (
        wired(len(names)) as (client, machines),
        ExitStack() as tunnels,  # they end after the daemons, which would make them anew
        local_cluster() as cluster,
        ExitStack() as stack,
    ):
        on = dict(zip(names, machines, strict=True))
        rooms = {name: tunnels.enter_context(private_sockets(machine)) for name, machine in on.items()}
        made = Lab(cluster, client, on, stack, rooms)

        def prepare(name: str) -> None:
            if build is not None:
                made.on[name].start()
                build(made.on[name].engine.api)
            if name != NODES[0]:
                founded.wait(READY_S)
            made.start(name, executor if build is not None else "process")
            founded.set()

        founded = Event()
        with ThreadPoolExecutor() as threads:
            list(threads.map(prepare, names))
        yield made
