"""Deploys projects' own Compose files with stand-in images.

Each subdirectory of `CORPUS` is a checkout after the set-up that its project asks for (see `projects.py`). It is copied to
a laptop, and deployed from there on two nodes that have real engines and no route out: by a deployer, or by an admin if the
deployer's plan is refused. A project runs if the deploy succeeds and `find_faults` finds nothing.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from attrs import define

from tests.compose.projects import CORPUS, Project, read_project
from tests.compose.stand_ins import BUSYBOX, add_default_tag, build_images, get_check_path
from tests.lab.differential.hosts import LAPTOP, NODES, Hosts, User, open_hosts
from tests.lab.engines import Machine

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800), pytest.mark.needs("own-engine", "unshare", "docker-compose")]

NAMES = sorted(path.name for path in CORPUS.iterdir() if path.is_dir())
DEPLOY_TIMEOUT_S = 300
DEPLOY_TIMEOUT_PER_SERVICE_S = 10
SETTLE_S = 6
"""The time after a deploy within which a service that loops is restarted."""
STANDARD_DIRECTORIES = (("/usr/lib", "modules"), ("/var/lib", "docker/containers"))
"""The directories that every server with Docker has. A node gets them in its mount namespace if this machine lacks them."""


@define
class Trial:
    """The deploy of one project."""

    hosts: Hosts
    project: Project

    def run_swarm(self, user: User, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `swarm ARGUMENTS` in the checkout on the laptop, and print its output."""
        variables = {**self.project.environment, "SWARM_CONTEXT": user}
        checkout = self.hosts.home / self.project.name
        command = ("env", "-C", str(checkout), *map("=".join, variables.items()), sys.executable, "-m", "swarm")
        done = self.hosts.run(LAPTOP, *command, *arguments)
        print(f"$ swarm {' '.join(arguments)}  # {user}, exit code {done.returncode}")
        print(done.stderr + ("" if "json" in arguments else done.stdout))
        return done

    def list_file_options(self) -> list[str]:
        """Return the `--file` options, with an override if this machine cannot grant the project's ulimits."""
        files = [*self.project.files]
        if lowered := self.project.lower_ulimits():
            files.append(str(self.hosts.home / f"{self.project.name}.ulimits.yaml"))
            self.hosts.locate(LAPTOP, Path(files[-1])).write_text(json.dumps({"services": lowered}))
        return [f"--file={file}" for file in files]

    def prepare(self) -> None:
        """Copy the checkout, load the images, and create the external volumes and networks."""
        checkout = self.hosts.locate(LAPTOP, self.hosts.home / self.project.name)
        subprocess.run(["cp", "-a", self.project.directory, checkout], check=True)
        archive, _ = build_images([self.project], are_pinned=False)
        for node in NODES:
            load_images(self.hosts.machines[node], archive)
        for name in self.project.list_external("volumes"):
            self.hosts.machines[NODES[0]].docker("volume", "create", name)
        for name in self.project.list_external("networks"):
            self.run_swarm(User.ADMIN, "network", "create", name, "--attachable")

    def find_faults(self) -> Iterator[str]:
        """Yield each way in which the running stack differs from what its file asks for."""
        listed = self.run_swarm(User.ADMIN, "stack", "ps", self.project.name, "--format", "json")
        statuses: dict[str, list[dict[str, Any]]] = {}
        for row in json.loads(listed.stdout):
            statuses.setdefault(row["service_name"], []).append(row["task"]["status"])
        containers: dict[str, tuple[str, str]] = {}
        for key, service in self.project.services.items():
            name = f"{self.project.name}_{key}"
            # A task that is withdrawn before it runs, because its volume is on the other node, is no restart.
            found = [it for it in statuses.get(name, ()) if it["state"] != "shutdown" or it["running_at"]]
            states, count = {it["state"] for it in found}, len(found)
            expected = "complete" if key in self.project.one_shots else "running"
            if states != {expected} or count > service.get("deploy", {}).get("replicas", service.get("scale", 1)):
                yield f"{key}: expected {expected}, found {count} tasks: {', '.join(sorted(states))}"
            elif expected == "running":
                containers[key] = self.find_container(name)
                if (done := self.execute(containers[key], get_check_path(self.project, key))).returncode:
                    yield f"{key}: {(done.stdout or done.stderr).strip()}"
                yield from self.find_closed_ports(key, containers[key][0])
        yield from self.find_unshared_mounts(containers)

    def find_container(self, service: str) -> tuple[str, str]:
        """Return the node and the ID of a running container of the service."""
        query = ("ps", "--quiet", "--filter", f"label=swarm.service.name={service}")
        return next((node, id) for node in NODES for id in self.hosts.machines[node].docker(*query).split())

    def execute(self, container: tuple[str, str], *command: str, user: str = "") -> subprocess.CompletedProcess[str]:
        return self.hosts.run(container[0], "docker", "exec", f"--user={user}", container[1], *command)

    def find_closed_ports(self, key: str, node: str) -> Iterator[str]:
        """Connect to each published TCP port: from the laptop, or from the task's node if the port is on loopback."""
        for port in self.project.services[key].get("ports", ())[:20]:
            if port.get("protocol", "tcp") == "tcp" and "published" in port:
                is_local = port.get("host_ip", "").startswith("127.")
                host, address = (node, port["host_ip"]) if is_local else (LAPTOP, self.hosts.machines[node].address)
                number = port["published"].partition("-")[0]
                if self.hosts.run(host, "busybox", "nc", "-w", "5", address, number, "-e", "true").returncode:
                    yield f"{key}: port {number} is closed"

    def find_unshared_mounts(self, containers: dict[str, tuple[str, str]]) -> Iterator[str]:
        """Write a file to each volume and data directory, and look for it in the other services that mount it."""
        mounts = [
            (Path(mount["source"]), key, mount)
            for key in containers
            for mount in self.project.services[key].get("volumes", ())
            if self.is_data(mount.get("source", "/"), mount["type"]) and not mount.get("volume", {}).get("subpath")
        ]
        writers = {source: (key, mount) for source, key, mount in mounts if not mount.get("read_only")}
        for source, (writer, written) in writers.items():
            if self.execute(containers[writer], BUSYBOX, "touch", f"{written['target']}/.seen", user="0").returncode:
                continue  # Without capabilities, root may not write to another user's directory.
            for outer, key, mount in mounts:
                if mount is not written and source.is_relative_to(outer):
                    path = Path(mount["target"], source.relative_to(outer), ".seen")
                    if self.execute(containers[key], BUSYBOX, "test", "-e", str(path), user="0").returncode:
                        yield f"{key} does not see what {writer} writes to {source.name}"

    def is_data(self, source: str, kind: str) -> bool:
        """Return True for a named volume, or for a directory of the project that starts without files."""
        path = Path(source)
        if kind != "bind":
            return kind == "volume" and not path.is_absolute()
        is_empty = not path.is_file() and not any(it.is_file() and it.name[0] != "." for it in path.rglob("*"))
        return path.is_relative_to(self.project.directory.parent) and is_empty


# --- images --------------------------------------------------------------------------------------------------------
def load_images(machine: Machine, archive: bytes) -> None:
    subprocess.run(["docker", "-H", machine.engine.address, "load"], input=archive, check=True, capture_output=True)


def load_pinned_images(projects: Sequence[Project], machine: Machine) -> None:
    """Give the engine the stand-ins whose references have a digest. Only a pull records a digest, so the references
    are added to the index of the stopped engine.
    """
    archive, ids = build_images(projects, are_pinned=True)
    if not ids:
        return
    load_images(machine, archive)
    machine.stop()
    [path] = machine.directory.glob("data/image/*/repositories.json")
    index = json.loads(path.read_text())
    for reference, id in ids.items():
        name, _, digest = reference.partition("@")
        repository = add_default_tag(name).rpartition(":")[0]
        index["Repositories"].setdefault(repository, {})[f"{repository}@{digest}"] = id
    path.write_text(json.dumps(index))
    machine.start()


# --- the whole set -------------------------------------------------------------------------------------------------
@contextmanager
def remove_created_directories(projects: Sequence[Project]) -> Iterator[None]:
    """Remove the empty directories that engines create for absolute sources, since the nodes share this machine's."""
    mounts = [mount for it in projects for service in it.services.values() for mount in service.get("volumes", ())]
    sources = [Path(mount["source"]) for mount in mounts if mount["type"] == "bind"]
    missing = {path for source in sources for path in (source, *source.parents) if not os.path.lexists(path)}
    try:
        yield
    finally:
        for path in sorted(missing, reverse=True):
            with suppress(OSError):
                path.rmdir()


def add_standard_directories(hosts: Hosts) -> None:
    for parent, name in STANDARD_DIRECTORIES:
        script = f"mkdir -p /run{parent}/{name} && mount -t overlay -o lowerdir=/run{parent}:{parent} overlay {parent}"
        for node in () if Path(parent, name).exists() else NODES:
            done = hosts.run(node, "sh", "-c", script)
            assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def trials() -> Iterator[dict[str, Trial]]:
    """Start the cluster, and yield the trial of each project by its name."""
    projects = [read_project(CORPUS / name, CORPUS) for name in NAMES]
    with remove_created_directories(projects), open_hosts(lambda it: load_pinned_images(projects, it)) as hosts:
        add_standard_directories(hosts)
        hosts.log_in(User.ADMIN)
        hosts.log_in(User.DEPLOYER, *[f"--stack={name}" for name in NAMES])
        yield {project.name: Trial(hosts, project) for project in projects}


@pytest.mark.parametrize("name", NAMES)
def test_project_runs_unchanged(name: str, trials: dict[str, Trial]) -> None:
    trial = trials[name]
    trial.prepare()
    deploy = ("stack", "deploy", name, *trial.list_file_options(), "--resolve-image=never")
    user = next(
        (it for it in (User.DEPLOYER, User.ADMIN) if trial.run_swarm(it, *deploy, "--plan").returncode == 0), None
    )
    assert user is not None, "the plan is refused"
    timeout_s = DEPLOY_TIMEOUT_S + DEPLOY_TIMEOUT_PER_SERVICE_S * len(trial.project.services)
    try:
        assert trial.run_swarm(user, *deploy, "--timeout", f"{timeout_s}s").returncode == 0
        time.sleep(SETTLE_S)
        assert list(trial.find_faults()) == []
        assert "nothing to change" in trial.run_swarm(user, *deploy, "--plan").stdout
    finally:
        trial.run_swarm(User.ADMIN, "stack", "ps", name, "--no-trunc")
        trial.run_swarm(User.ADMIN, "stack", "rm", name, "--yes", "--timeout", "120s")
