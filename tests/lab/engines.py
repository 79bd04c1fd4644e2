"""Provides hosts for network tests: network namespaces on one link, each with its own Docker Engine.

The real host's network and engine are not touched. The default gateway is `world`, a host that has no route to any
container. 198.18.0.0/15 is reserved for network testing (RFC 2544).
"""

from __future__ import annotations

import secrets
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from swarm.executors.docker import DockerExecutor
from swarm.executors.docker.connection.engine import Engine
from swarm.model.ids import NodeId
from swarm.ports.network.links import NetworkDevices
from tests.chaos import net
from tests.lab.dead_runs import record, remove_dead_runs
from tests.lab.network import Space

PROGRAMS = ("dockerd", "docker", "iptables", "bridge", "sysctl", "busybox")
PREFIX = "198.18.79."
PREFIX_IPV6 = "2001:db8:79::"
WORLD = f"{PREFIX}254"
START_S_MAX = 180
WHO = "#!/bin/sh\necho\necho $REMOTE_ADDR\n"
"""A CGI script that prints the client's address."""


class Machine:
    """A simulated host in its own network namespace. `start` runs a Docker Engine in it."""

    def __init__(self, space: str, address: str, directory: Path) -> None:
        self.inside = ("nsenter", f"--net=/run/netns/{space}")
        self.space = Space(space)
        self.open_socket = self.space.open_socket
        self.address = address
        self.directory = directory
        self.engine = Engine({"DOCKER_HOST": f"unix://{directory}/docker.sock"})
        self._daemon: subprocess.Popen[bytes] | None = None

    def start(self, *, live_restore: bool = True) -> None:
        """Start the engine, with its previous state if it has run before. With `live_restore`, its containers keep
        running when it stops.
        """
        self.directory.mkdir(exist_ok=True)
        files = {"data-root": "data", "exec-root": "exec", "pidfile": "pid"}
        options = [f"--{option}={self.directory}/{name}" for option, name in files.items()]
        options += [f"--host={self.engine.address}", f"--live-restore={live_restore}"]
        with (self.directory / "log").open("ab") as log:
            self._daemon = subprocess.Popen([*self.inside, "dockerd", *options], stdout=log, stderr=log)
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
        mounts = [line.split()[1] for line in Path("/proc/mounts").read_text().splitlines()]
        for mount in reversed([mount for mount in mounts if mount.startswith(f"{self.directory}/")]):
            subprocess.run(["umount", "--lazy", mount], capture_output=True)


def why_not() -> str:
    """Return the reason why simulated hosts cannot be created here, or an empty string if they can."""
    return net.why_not(*PROGRAMS)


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
    mark = f"swarm-test-{secrets.token_hex(4)}"
    spaces = [f"{mark}-hub", *(f"{mark}-{number}" for number in range(1, count + 1))]
    # Keep the path short, because Unix sockets are created under it.
    directory = Path(tempfile.mkdtemp(prefix="swarm-", dir="/tmp"))
    record(directory, spaces)
    hub = Machine(f"{mark}-hub", WORLD, directory / "hub")
    made: list[Machine] = []
    pages = directory / "www/cgi-bin"
    pages.mkdir(parents=True)
    (pages / "who").write_text(WHO)
    (pages / "who").chmod(0o755)
    world: subprocess.Popen[bytes] | None = None
    try:
        run("ip", "netns", "add", f"{mark}-hub")
        hub.run("ip", "link", "add", "wire", "type", "bridge")
        hub.run("ip", "addr", "add", f"{WORLD}/24", "dev", "wire")
        hub.run("ip", "addr", "add", f"{PREFIX_IPV6}fe/64", "dev", "wire", "nodad")
        hub.run("ip", "link", "set", "wire", "up")
        hub.run("ip", "link", "set", "lo", "up")
        world = subprocess.Popen(
            [*hub.inside, "busybox", "httpd", "-f", "-p", f"{WORLD}:80", "-h", str(directory / "www")]
        )
        for number in range(1, count + 1):
            space = f"{mark}-{number}"
            run("ip", "netns", "add", space)
            machine = Machine(space, f"{PREFIX}{number}", directory / str(number))
            made.append(machine)
            hub.run("ip", "link", "add", f"to{number}", "type", "veth", "peer", "name", "net", "netns", space)
            hub.run("ip", "link", "set", f"to{number}", "master", "wire", "up")
            machine.run("ip", "addr", "add", f"{machine.address}/24", "dev", "net")
            machine.run("ip", "addr", "add", f"{PREFIX_IPV6}{number}/64", "dev", "net", "nodad")
            machine.run("ip", "link", "set", "net", "up")
            machine.run("ip", "link", "set", "lo", "up")
            machine.run("ip", "route", "add", "default", "via", WORLD)
        yield hub, made
    finally:
        for machine in made:
            machine.close()
        if world is not None:
            world.kill()
            world.wait()
        for name in spaces:
            subprocess.run(["ip", "netns", "delete", name], capture_output=True)
        shutil.rmtree(directory)


def run(*command: str) -> str:
    """Run a command and return its stdout. Raise `RuntimeError` with its stderr if it fails."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=START_S_MAX)
    if done.returncode:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip() or done.stdout.strip()}")
    return done.stdout
