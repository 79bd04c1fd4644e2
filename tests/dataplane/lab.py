"""Provides a test lab: real daemons on separate simulated hosts, and an external client.

Each host is a network namespace, with its own Docker Engine if the test asks for one. The first three nodes are
managers, so that any one of them may be lost. The lab does not touch the real host's network and leaves nothing behind.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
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
from tests.lab.engines import WORLD, Machine, create_lan

NODES = ("a", "b", "c")
"""The names of the managers, which are also a lab's default nodes."""
CLIENT = WORLD
"""The client's address."""
HERE = Path(__file__).parent
SERVE = (sys.executable, str(HERE / "serve.py"))
ON_HOST = ("--mount", "type=bind,source=/,target=/host,readonly")
"""The options for containers that run the host's Python through `chroot /host`."""
HEALTH = ("--health-cmd", "wget -qO /dev/null http://127.0.0.1", "--health-interval", "1s", "--health-timeout", "30s")
"""The health check options for containers that serve port 80. DNS names and addresses route to them once they respond."""
QUICK = ("--restart-delay", "0s", "--update-monitor", "300ms", "--timeout", "120s")
READY_S = 180
COMMAND_S = 600
"""The timeout for a command. Updates under load are slow on a busy host."""
ENOUGH = 40
"""The number of requests needed to hit a task that is picked half of the time, in all but one of 10^12 runs."""
SOCKETS = "/run/wireguard"


@frozen
class RequestResults:
    """The aggregated results of a series of requests."""

    by: Mapping[str, int]
    """The number of responses from each server."""
    seen: Mapping[str, int]
    """The number of times that the servers saw each client address."""
    failed: Mapping[str, int]
    """The number of occurrences of each error."""

    @property
    def count(self) -> int:
        """The number of requests that got a response."""
        return sum(self.by.values())


class BackgroundRequests:
    """A handle for a client process that sends requests in the background."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def wait_until_begun(self) -> None:
        """Wait for the first response or the first failure."""
        assert self._process.stderr is not None
        assert self._process.stderr.readline() == "begun\n"

    def end(self) -> RequestResults:
        """Stop sending requests and return the results."""
        self._process.terminate()
        return self.result()

    def result(self) -> RequestResults:
        """Wait until all requests are done and return the results."""
        text, error = self._process.communicate(timeout=READY_S)
        assert self._process.returncode == 0, error
        return RequestResults(**json.loads(text))


class Lab:
    """A test cluster: its simulated hosts by node name, and helpers to run commands and send requests."""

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
        """For each node, the command prefix that enters its host's private socket directory."""

    # --- nodes ---------------------------------------------------------------------------------------------------------
    def start(self, name: str, executor: str = "auto") -> None:
        """Start a node's daemon and wait until it is ready. A node that ran before keeps its state."""
        machine, directory = self.on[name], self.cluster.directory / name
        options, environment = ["--state-dir", str(directory), "--detach"], {}
        arguments = ["up"]
        if name not in self.cluster.names:
            options += ["--listen", f"{machine.address}:4242", "--hostname", name, "--executor", executor]
            if name != NODES[0]:
                arguments = ["join", f"{self.on[NODES[0]].address}:4242"]
                role = "manager" if name in NODES else "worker"
                environment["SWARM_TOKEN"] = self.run("token", role, "-q").strip()
            self.cluster.names.append(name)
        self.run_on_host(name, *arguments, *options, environment=environment)

    def run_on_host(self, name: str, *arguments: str, environment: Mapping[str, str]) -> str:
        """Run `swarm ARGUMENTS` in the namespaces of a host, which a daemon that it starts inherits. Return its output."""
        machine = self.on[name]
        command = [*self._rooms[name], *machine.inside, *self.cluster.build_command(*arguments)]
        variables = {**os.environ, "DOCKER_HOST": machine.engine.address, **environment}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=READY_S)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    def destroy(self, *names: str) -> None:
        """Disconnect hosts, kill their daemons, and delete their containers, images, volumes and state directories."""
        for name in names:
            self.cut(name)
            self.cluster.kill(name)
        with ThreadPoolExecutor() as threads:
            list(threads.map(Machine.close, [self.on[name] for name in names]))
        for name in names:
            shutil.rmtree(self.on[name].directory)
            shutil.rmtree(self.cluster.directory / name)

    def restart_all(self) -> None:
        """Start all daemons after they have been stopped. They start together, because none is ready without a quorum."""
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.start, self.on))

    def start_beside(self, other: str, name: str) -> None:
        """Start a worker on the same host as node `other`."""
        machine, directory = self.on[other], self.cluster.directory / name
        listen = ("--listen", f"{machine.address}:4300", "--hostname", name, "--executor", "process")
        join = ("join", f"{self.on[NODES[0]].address}:4242", "--state-dir", str(directory), "--detach", *listen)
        token = self.run("token", "worker", "-q").strip()
        command = [*self._rooms[other], *machine.inside, *self.cluster.build_command(*join)]
        done = subprocess.run(
            command, env={**os.environ, "SWARM_TOKEN": token}, capture_output=True, text=True, timeout=READY_S
        )
        assert done.returncode == 0, done.stderr
        self.cluster.names.append(name)

    def run(self, *arguments: str, node: str = NODES[0]) -> str:
        """Run `swarm ARGUMENTS` on a node and return its output."""
        environment = {"DOCKER_HOST": self.on[node].engine.address} if node in self.on else {}
        return self.cluster.run(*arguments, node=node, env=environment, timeout_s=COMMAND_S)

    def json(self, *arguments: str, node: str = NODES[0]) -> Any:
        """Run `swarm ARGUMENTS` on a node and return its parsed JSON output."""
        return json.loads(self.run(*arguments, "--format", "json", node=node))

    def serve(self, name: str, port: int, *options: str) -> None:
        """Create a global process service whose tasks respond with their node's name, and publish `port` on every node."""
        target = str(port + 1000)
        way = f"published={port},target={target},mode=ingress"
        publish = ("--publish", way, "--publish", f"{way},protocol=udp")
        command = (*SERVE, "{{.Node.Hostname}}", target)
        self.run("svc", "create", "--name", name, "--mode", "global", *publish, *options, *QUICK, "--", *command)
        for node in self.on:
            self.wait_for(node, port)

    def wait_for(self, name: str, port: int) -> None:
        """Wait until the port responds on node `name`."""
        address = self.on[name].address
        wait_until(lambda: self.ask(address, port, 1, "--timeout", 1).by, f"port {port} answers on {name}", READY_S)

    def wait_for_tasks(self, port: int, count: int) -> None:
        """Wait until every node routes the port to `count` tasks."""
        for name, machine in self.on.items():
            wait_until(
                lambda at=machine.address: len(self.ask(at, port, ENOUGH, "--timeout", 1).by) == count,
                f"{name} routes to {count} tasks",
            )

    def key_generations(self) -> list[list[int]]:
        """Return the generations of each node's published tunnel keys. A node has two keys during a rotation."""
        names = [node["node"]["id"] for node in self.json("node", "ls")]
        found = self.json("node", "inspect", *names)
        return [[key["generation"] for key in one["node"]["description"]["tunnel_keys"]] for one in found]

    # --- network links -------------------------------------------------------------------------------------------------
    def cut(self, name: str) -> None:
        """Disconnect the node's host from the network."""
        self.client.network.cut(self.on[name].number)

    def use_name_server(self, address: str) -> tuple[str, ...]:
        """Make the daemons resolve names through the DNS server at `address`. Return a command prefix that runs a
        program on the external client with that server.
        """
        config = self.cluster.directory / "resolv.conf"
        config.write_text(f"nameserver {address}\n")
        mount = ("mount", "--bind", str(config), "/etc/resolv.conf")
        for prefix in self._rooms.values():
            subprocess.run([*prefix, *mount], check=True)
        return (*self.client.inside, "unshare", "--mount", "sh", "-c", f'{shlex.join(mount)} && exec "$@"', "sh")

    # --- requests ------------------------------------------------------------------------------------------------------
    def container(self, name: str, service: str) -> tuple[str, ...]:
        """Return the command prefix that enters the network namespace of the service's container on a node."""
        found = self.on[name].docker("ps", "--quiet", "--filter", f"label=swarm.service.name={service}").split()
        pid = self.on[name].docker("inspect", "--format", "{{.State.Pid}}", found[0]).strip()
        return ("nsenter", f"--net=/proc/{pid}/ns/net")

    def asking(self, host: str, port: int, *options: object, at: str | tuple[str, ...] = "") -> BackgroundRequests:
        """Start sending requests in the background.

        They come from the external client by default. `at` can instead be a node name or a prefix returned by
        `container`.
        """
        inside = at if isinstance(at, tuple) else self.on[at].inside if at else self.client.inside
        command = [*inside, sys.executable, str(HERE / "ask.py"), host, str(port), *map(str, options)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return BackgroundRequests(process)

    def ask(
        self, host: str, port: int, count: int = 30, *options: object, at: str | tuple[str, ...] = ""
    ) -> RequestResults:
        """Send `count` requests and return the results."""
        return self.asking(host, port, "--count", count, *options, at=at).result()


@contextmanager
def private_sockets(machine: Machine) -> Iterator[tuple[str, ...]]:
    """Yield a command prefix that enters a mount namespace with a private socket directory for `wireguard-go`.

    By default, all network namespaces share one socket directory. The tunnel devices are deleted on exit, because the
    `wireguard-go` processes would keep the host's namespace alive.
    """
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
    build: Callable[[Any], str] | None = None,
    executor: str = "auto",
    names: Sequence[str] = NODES,
    spares: Sequence[str] = (),
) -> Iterator[Lab]:
    """Start a lab cluster. If `build` is given, each node gets an engine, and `build` creates the required images in it.

    `spares` names further hosts on the same link, on which nothing is started.
    """
    with (
        create_lan(len(names) + len(spares)) as (client, machines),
        ExitStack() as tunnels,  # torn down after the daemons, which would otherwise recreate the tunnels
        local_cluster() as cluster,
        ExitStack() as stack,
    ):
        on = dict(zip([*names, *spares], machines, strict=True))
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
