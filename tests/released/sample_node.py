"""Runs the node on which a release is recorded or replayed, and collects what its commands and its Docker API show."""

from __future__ import annotations

import http.client
import json
import os
import shlex
import socket
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from attrs import field, frozen

from swarm.ports.network.free_ports import free_port
from swarm.testing.daemons import COMMAND_TIMEOUT_S, local_cluster
from tests import warm
from tests.dataplane.lab import private_sockets
from tests.lab.engines import Machine, create_lan
from tests.lab.network import Space

SERVICES = ("web", "agent", "import", "db")
"""The services that every release's recording has."""
DOCKER_PATHS = ("services", "nodes", "networks", "secrets", "configs", "tasks", "swarm", "info")
BUCKET_PASSWORD = "sample-password"


@frozen
class SampleNode:
    """A single manager. It has no Docker Engine unless `environment` names one."""

    directory: Path
    """The directory of a `local_cluster`, which cleans up after the node."""
    inside: tuple[str, ...]
    """The command prefix that enters the node's network namespace."""
    environment: Mapping[str, str] = field(factory=dict)
    address: str = field(factory=lambda: f"127.0.0.1:{free_port()}")

    @property
    def state(self) -> Path:
        return self.directory / "manager"

    def attempt(self, line: str, *arguments: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run `swarm LINE ARGUMENTS`. Only `line` is split into words."""
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
            "DOCKER_HOST": f"unix://{self.directory}/no-engine.sock",
            "SWARM_SOCKET": str(self.state / "swarm.sock"),
            **self.environment,
        }
        return warm.run([*shlex.split(line), *map(str, arguments)], environment, stdin, COMMAND_TIMEOUT_S, self.inside)

    def run(self, line: str, *arguments: object, stdin: str = "") -> str:
        """Run a command that must succeed, and return its stdout."""
        done = self.attempt(line, *arguments, stdin=stdin)
        assert done.returncode == 0, f"swarm {line}: exit code {done.returncode}: {done.stderr}"
        return done.stdout

    def start(self, *options: str) -> None:
        self.run("up --detach", "--state-dir", self.state, "--listen", self.address, *options)

    def query(self, line: str) -> Any:
        """Return the parsed JSON output of a command."""
        return json.loads(self.run(f"{line} --format json"))

    def query_each(self, lines: Iterable[str]) -> dict[str, Any]:
        """Return the content of `more.json`."""
        return {line: self.query(line) for line in lines}

    def describe_cluster(self) -> dict[str, Any]:
        """Return the content of `expected.json`."""
        return {
            "services": self.query("svc ls"),
            "inspect": {name: self.query(f"svc inspect {name}") for name in SERVICES},
            "history": {name: self.query(f"svc history {name}") for name in SERVICES},
            "secrets": self.query("secret ls"),
            "configs": self.query("config ls"),
            "config": self.run("config cat app.conf"),
            "networks": self.query("network ls"),
            "nodes": self.query("node ls"),
            "cluster": self.query("cluster inspect"),
            "tokens": [self.run(f"token {role} -q").strip() for role in ("worker", "manager")],
        }

    def query_docker_api(self) -> dict[str, Any]:
        """Return the content of `docker.json`. Lists are sorted by name."""
        answers = {}
        for path in DOCKER_PATHS:
            with closing(http.client.HTTPConnection("swarm")) as connection:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(COMMAND_TIMEOUT_S)
                connection.sock.connect(str(self.state / "docker.sock"))
                connection.request("GET", f"/v1.41/{path}")
                response = connection.getresponse()
                answers[path] = body = json.load(response)
            assert response.status == 200, f"GET /{path}: {body}"
            if isinstance(body, list):
                body.sort(key=lambda item: item.get("Spec", item).get("Name", ""))
        return answers


@contextmanager
def isolate_tunnels(host: Machine | Space) -> Iterator[tuple[str, ...]]:
    """Yield the `inside` of a node on this host. Even a single node creates tunnel devices, which outlive its daemon."""
    with private_sockets(host) as prefix:
        yield (*prefix, *host.inside, "env", f"--chdir={warm.ROOT}")


@contextmanager
def open_node_with_engine() -> Iterator[tuple[SampleNode, Machine]]:
    """Yield a node that has not started, and its host, which has an empty Docker Engine and no route out."""
    with create_lan(1) as (_, [machine]):
        machine.start()
        with isolate_tunnels(machine) as inside, local_cluster() as cluster:
            yield SampleNode(cluster.directory, inside, {"DOCKER_HOST": machine.engine.address}), machine
