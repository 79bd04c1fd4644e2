"""Runs Nomad as a single node that is both server and client, with its state on disk."""

from __future__ import annotations

import json
import os
import subprocess
import urllib.request
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from benchmarks._isolation import is_isolated
from swarm.testing.daemons import wait_until
from tests.lab.dead_runs import unmount_below

ADDRESS = "http://127.0.0.1:4646"
TIMEOUT_S = 180.0
# Nomad would otherwise check for updates, ask the metadata services of four clouds, and look for Consul and Vault.
CONFIG = """
data_dir = "%(directory)s/data"
bind_addr = "127.0.0.1"
disable_update_check = true
disable_anonymous_signature = true
advertise {
  http = "127.0.0.1"
  rpc = "127.0.0.1"
  serf = "127.0.0.1"
}
consul {
  auto_advertise = false
  server_auto_join = false
  client_auto_join = false
}
server {
  enabled = true
  bootstrap_expect = 1
}
client {
  enabled = true
  servers = ["127.0.0.1"]
  network_interface = "lo"
  cpu_total_compute = 4000
  gc_max_allocs = 1000
  gc_disk_usage_threshold = 99
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist" = "%(driver)s"
  }
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
plugin "docker" {
  config {
    endpoint = "%(engine)s"
    gc {
      image = false
    }
    volumes {
      enabled = true
    }
  }
}
"""


class Nomad:
    """A running agent. Jobs are submitted with the `nomad` command and observed through the HTTP API."""

    def __init__(self, directory: Path, pid: int, driver: str, container: dict[str, Any]) -> None:
        self.pid = pid
        self._directory = directory
        self._driver = driver
        self._container = container

    def build_create_command(self, name: str, replicas: int, program: Sequence[str]) -> list[str]:
        """Write a job file, and return the command that submits it without waiting."""
        task = {
            "Name": name,
            "Driver": self._driver,
            "Config": {**self._container, "command": program[0], "args": list(program[1:])},
            "KillSignal": "SIGKILL",
            "Resources": {"CPU": 10, "MemoryMB": 32},
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        group = {
            "Name": name,
            "Count": replicas,
            "Tasks": [task],
            "EphemeralDisk": {"SizeMB": 10},
            "Update": {"MaxParallel": 2, "HealthCheck": "task_states", "MinHealthyTime": 0},
        }
        path = self._directory / f"{name}.json"
        path.write_text(json.dumps({"Job": {"ID": name, "Type": "service", "TaskGroups": [group]}}))
        return ["nomad", "job", "run", f"-address={ADDRESS}", "-detach", "-json", str(path)]

    def build_update_command(self, name: str, replicas: int, program: Sequence[str]) -> list[str]:
        """Return the command that replaces the job's program. In Nomad, it is the command that creates the job."""
        return self.build_create_command(name, replicas, program)

    def build_list_command(self) -> list[str]:
        """Return the command that lists the jobs."""
        return ["nomad", "job", "status", f"-address={ADDRESS}"]

    def wait_until_settled(self, name: str) -> None:
        """Wait until the deployment of the job's current version has succeeded."""
        version = _request(f"job/{name}")["Version"]

        def is_deployed() -> bool:
            deployment = _request(f"job/{name}/deployment")
            return bool(deployment) and (deployment["JobVersion"], deployment["Status"]) == (version, "successful")

        wait_until(is_deployed, f"Nomad has deployed {name}", TIMEOUT_S)

    def remove(self, name: str) -> None:
        """Stop the job, wait until its tasks have exited, and delete its records and directories."""
        _request(f"job/{name}", "DELETE")

        def is_stopped() -> bool:
            return all(one["ClientStatus"] not in ("pending", "running") for one in _request(f"job/{name}/allocations"))

        wait_until(is_stopped, f"Nomad has stopped {name}", TIMEOUT_S)
        _request("client/gc", "PUT")
        _request(f"job/{name}?purge=true", "DELETE")


def _request(path: str, method: str = "GET") -> Any:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(f"{ADDRESS}/v1/{path}", method=method), timeout=TIMEOUT_S) as response:
        return json.loads(response.read() or "null")


@contextmanager
def run_nomad(directory: Path, container: dict[str, Any]) -> Iterator[Nomad]:
    """Start an agent and yield it once it can run tasks.

    `container` holds the options of the Docker driver, which uses the engine at `DOCKER_HOST`. If it is empty, tasks
    are plain processes.
    """
    if not is_isolated():
        raise RuntimeError("Nomad may only run in a network namespace without routes")
    driver = "docker" if container else "raw_exec"
    directory.mkdir()
    config, log = directory / "agent.hcl", directory / "log"
    engine = os.environ["DOCKER_HOST"] if container else f"unix://{os.devnull}"
    config.write_text(CONFIG % {"directory": directory, "driver": driver, "engine": engine})
    with log.open("wb") as output:
        agent = subprocess.Popen(["nomad", "agent", f"-config={config}"], stdout=output, stderr=output)

    def is_ready() -> bool:
        if agent.poll() is not None:
            raise RuntimeError(f"Nomad did not start: {log.read_text()[-2000:]}")
        try:
            nodes = _request("nodes")
        except OSError:  # not listening yet, or no leader
            return False
        return any(node["Status"] == "ready" and node["Drivers"].get(driver, {}).get("Healthy") for node in nodes)

    try:
        wait_until(is_ready, "Nomad is ready", TIMEOUT_S)
        yield Nomad(directory, agent.pid, driver, container)
    finally:
        agent.kill()
        agent.wait()
        unmount_below(directory)  # each task's secrets directory is a tmpfs
