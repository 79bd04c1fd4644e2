"""Provides hosts for network tests: network namespaces on one link, each with its own Docker Engine.

The real host's network and engine are not touched. The default gateway is `world`, a host that has no route to any
container.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine
from swarm.model.ids import NodeId
from swarm.ports.network.links import NetworkDevices
from tests.lab import chosen_engine
from tests.lab.dead_runs import record, remove_dead_runs, unmount_below
from tests.lab.host import run
from tests.lab.network import HUB, PREFIX, Network, new_network

PREFIX_IPV6 = "2001:db8:79::"
WORLD = f"{PREFIX}{HUB}"
START_S_MAX = 180
WHO = "#!/bin/sh\necho\necho $REMOTE_ADDR\n"
"""A CGI script that prints the client's address."""


class Machine:
    """A simulated host in its own network namespace. `start` runs a Docker Engine in it."""

    def __init__(self, network: Network, number: int, directory: Path) -> None:
        self.network, self.number = network, number
        self.space = network.get_space(number)
        self.inside = self.space.inside
        self.open_socket = self.space.open_socket
        self.address = network.get_address(number)
        self.directory = directory
        self.engine = Engine({"DOCKER_HOST": f"unix://{directory}/docker.sock"})
        self._daemon: subprocess.Popen[bytes] | None = None

    def start(self, *, live_restore: bool = True, has_containerd_store: bool | None = None) -> None:
        """Start the engine, with its previous state if it has run before. With `live_restore`, its containers keep
        running when it stops. The image store is by default that of the engine's version.
        """
        self.directory.mkdir(exist_ok=True)
        files = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
        options = [f"--{option}={self.directory}/{name}" for option, name in files.items()]
        options += [f"--host={self.engine.address}", f"--live-restore={live_restore}"]
        if has_containerd_store is not None:
            settings = {"features": {"containerd-snapshotter": has_containerd_store}}
            (self.directory / "daemon.json").write_text(json.dumps(settings))
            options.append(f"--config-file={self.directory}/daemon.json")
        chosen_engine.prepare_network(self.space)
        with (self.directory / "log").open("ab") as log:
            command = [*self.inside, *chosen_engine.build_command(), *options]
            self._daemon = subprocess.Popen(command, stdout=log, stderr=log)
        deadline = time.monotonic() + START_S_MAX
        while subprocess.run(["docker", "-H", self.engine.address, "info"], capture_output=True).returncode:
            log_text = (self.directory / "log").read_text()[-2000:]
            assert self._daemon.poll() is None and time.monotonic() < deadline, f"dockerd did not start: {log_text}"
            time.sleep(0.1)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Stop the engine with this signal."""
        assert self._daemon is not None
        self._daemon.send_signal(number)
        self._daemon.wait(START_S_MAX)

    def executor(self, node: str) -> DockerExecutor:
        """Create an executor for the given node on this host."""
        return DockerExecutor(
            self.engine, NodeId(node), f"{self.directory}/{node}", NetworkDevices(self.inside, self.open_socket)
        )

    def docker(self, *arguments: str) -> str:
        """Run the `docker` command against this host's engine and return its output."""
        return run("docker", "-H", self.engine.address, *arguments)

    def run(self, *command: str) -> str:
        """Run a command in this host's network namespace and return its output."""
        return run(*self.inside, *command)

    def close(self) -> None:
        """Remove all containers, stop the engine, and unmount its mounts. Do nothing if no engine was started."""
        if self._daemon is None:
            return
        self.engine.api.close()
        if self._daemon.poll() is None:
            if containers := self.docker("ps", "--all", "--quiet").split():
                self.docker("rm", "--force", "--volumes", *containers)
            self.stop()
        unmount_below(self.directory)


@contextmanager
def machines(count: int, build: Callable[[Any], str]) -> Iterator[list[Machine]]:
    """Yield `count` hosts, each with an engine and the test image, and serve a page at http://WORLD/cgi-bin/who."""
    with create_lan(count) as (_, made):
        for machine in made:
            machine.start()
            build(machine.engine.api)
        yield made


@contextmanager
def create_lan(count: int) -> Iterator[tuple[Machine, list[Machine]]]:
    """Yield `world`, which serves the `WHO` page, and `count` hosts on the same link, without engines."""
    remove_dead_runs()
    numbers = range(1, count + 1)
    with ExitStack() as stack:
        # Keep the path short, because Unix sockets are created under it.
        directory = Path(tempfile.mkdtemp(prefix="swarm-", dir="/tmp"))
        stack.callback(shutil.rmtree, directory)
        network = stack.enter_context(new_network())
        record(directory, [network.get_space(number).name for number in (HUB, *numbers)])
        network.hub.configure(f"addr add {PREFIX_IPV6}fe/64 dev wire nodad")

        page = directory / "www/cgi-bin/who"
        page.parent.mkdir(parents=True)
        page.write_text(WHO)
        page.chmod(0o755)
        serve = ("busybox", "httpd", "-f", "-p", f"{WORLD}:80", "-h", str(directory / "www"))
        server = stack.enter_context(subprocess.Popen([*network.hub.inside, *serve]))
        stack.callback(server.kill)

        made = []
        for number in numbers:
            network.add_host(number).configure(f"addr add {PREFIX_IPV6}{number}/64 dev {network.device} nodad")
            made.append(Machine(network, number, directory / str(number)))
            # A cluster's own cleanup cannot find the proxy of a host that has a private /run, or has lost its state.
            stack.callback(made[-1].space.kill_processes)
            stack.callback(made[-1].close)
        yield Machine(network, HUB, directory / "hub"), made
