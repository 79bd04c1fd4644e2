"""Deploys projects' own Compose files with stand-in images: `python -m tests.compose.deploy DIRECTORY [PROJECT...]`.

Each subdirectory of DIRECTORY is a checkout after the set-up that its project asks for (see `projects.py`). It is copied to
a laptop, and deployed from there on two nodes that have real engines and no route out: by a deployer, or by an admin if the
deployer's plan is refused. A project runs if the deploy succeeds and `find_faults` finds nothing. Needs root.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Condition
from typing import Any

from attrs import define, field

from tests.compose.projects import Project, read_project
from tests.compose.stand_ins import BUSYBOX, add_default_tag, build_images, get_check_path
from tests.lab.differential.hosts import LAPTOP, NODES, Hosts, User, open_hosts
from tests.lab.engines import Machine

DEPLOY_TIMEOUT_S = 300
DEPLOY_TIMEOUT_PER_SERVICE_S = 10
SETTLE_S = 6
"""The time after a deploy within which a service that loops is restarted."""
STANDARD_DIRECTORIES = (("/usr/lib", "modules"), ("/var/lib", "docker/containers"))
"""The directories that every server with Docker has. A node gets them in its mount namespace if this machine lacks them."""


@define
class Outcome:
    name: str
    user: User = User.DEPLOYER
    plan_code: int | None = None
    deploy_code: int | None = None
    faults: list[str] = field(factory=list)
    has_lower_ulimits: bool = False

    @property
    def runs(self) -> bool:
        return self.deploy_code == 0 and not self.faults

    def __str__(self) -> str:
        codes = f"plan {self.plan_code}  deploy {'-' if self.deploy_code is None else self.deploy_code}"
        result = "runs" if self.runs else "; ".join(self.faults)[:400]
        return f"{self.name:22} {self.user:9} {codes}  {result}{' (ulimits lowered)' if self.has_lower_ulimits else ''}"


@define
class Trial:
    """The deploy of one project."""

    hosts: Hosts
    project: Project
    log: Path

    def run_swarm(self, user: User, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `swarm ARGUMENTS` in the checkout on the laptop, and log its output."""
        variables = {**self.project.environment, "SWARM_CONTEXT": user}
        checkout = self.hosts.home / self.project.name
        command = ("env", "-C", str(checkout), *map("=".join, variables.items()), sys.executable, "-m", "swarm")
        done = self.hosts.run(LAPTOP, *command, *arguments)
        with self.log.open("a") as log:
            print(f"$ swarm {' '.join(arguments)}  # {user}, exit code {done.returncode}", file=log)
            print(done.stderr + ("" if "json" in arguments else done.stdout), file=log)
        return done

    def run(self) -> Outcome:
        outcome = Outcome(self.project.name)
        self.prepare()
        files = [*self.project.files]
        if lowered := self.project.lower_ulimits():
            outcome.has_lower_ulimits = True
            files.append(str(self.hosts.home / f"{self.project.name}.ulimits.yaml"))
            self.hosts.locate(LAPTOP, Path(files[-1])).write_text(json.dumps({"services": lowered}))
        deploy = ("stack", "deploy", self.project.name, *[f"--file={file}" for file in files], "--resolve-image=never")
        timeout_s = DEPLOY_TIMEOUT_S + DEPLOY_TIMEOUT_PER_SERVICE_S * len(self.project.services)
        for outcome.user in (User.DEPLOYER, User.ADMIN):
            done = self.run_swarm(outcome.user, *deploy, "--plan")
            outcome.plan_code = done.returncode
            if done.returncode == 0:
                done = self.run_swarm(outcome.user, *deploy, "--timeout", f"{timeout_s}s")
                outcome.deploy_code = done.returncode
                break
        if done.returncode:
            errors = [line for line in done.stderr.splitlines() if line.startswith("error")]
            outcome.faults = errors or done.stderr.splitlines()[-1:]
        else:
            time.sleep(SETTLE_S)
            outcome.faults = [*self.find_faults()]
            if "nothing to change" not in self.run_swarm(outcome.user, *deploy, "--plan").stdout:
                outcome.faults.append("a second deploy would change something")
        print(outcome, flush=True)
        if outcome.deploy_code is not None and outcome.faults:
            self.run_swarm(User.ADMIN, "stack", "ps", self.project.name, "--no-trunc")
        if outcome.deploy_code is not None:
            self.run_swarm(User.ADMIN, "stack", "rm", self.project.name, "--yes", "--timeout", "120s")
        return outcome

    def prepare(self) -> None:
        """Copy the checkout, load the images, and create the external volumes and networks."""
        self.log.write_text("")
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
@define
class Claims:
    """Keeps projects from running at the same time if they use the same port, image, volume or network."""

    free_slots: int
    """The number of further projects that may run now."""
    _held: set[str] = field(factory=set)
    _changed: Condition = field(factory=Condition)

    @contextmanager
    def hold(self, project: Project) -> Iterator[None]:
        names = {add_default_tag(project.get_image(key)) for key in project.services}
        names |= {it.get("published", "") for service in project.services.values() for it in service.get("ports", ())}
        names |= {it["name"] for kind in ("volumes", "networks") for it in project.model.get(kind, {}).values()}
        with self._changed:
            self._changed.wait_for(lambda: self.free_slots and self._held.isdisjoint(names))
            self.free_slots -= 1
            self._held |= names
        try:
            yield
        finally:
            with self._changed:
                self.free_slots += 1
                self._held -= names
                self._changed.notify_all()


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


def run_projects(projects: Sequence[Project], logs: Path, jobs: int) -> list[Outcome]:
    claims = Claims(jobs)
    with ExitStack() as stack:
        stack.enter_context(remove_created_directories(projects))
        hosts = stack.enter_context(open_hosts(lambda machine: load_pinned_images(projects, machine)))
        add_standard_directories(hosts)
        hosts.log_in(User.ADMIN)
        hosts.log_in(User.DEPLOYER, *[word for project in projects for word in ("--stack", project.name)])

        def run_project(project: Project) -> Outcome:
            with claims.hold(project):
                return Trial(hosts, project, logs / f"{project.name}.log").run()

        return list(stack.enter_context(ThreadPoolExecutor(len(projects))).map(run_project, projects))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("directory", type=Path)
    parser.add_argument("projects", nargs="*", help="the subdirectories to deploy (default: all)")
    parser.add_argument(
        "--logs", type=Path, required=True, help="the directory for the output of each project's commands"
    )
    parser.add_argument("--jobs", type=int, default=3, help="the number of projects that run at the same time")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    options.logs.mkdir(parents=True, exist_ok=True)
    root = options.directory.resolve()
    names = options.projects or sorted(path.name for path in root.iterdir() if path.is_dir())
    outcomes = run_projects([read_project(root / name, root) for name in names], options.logs, options.jobs)
    running = [outcome for outcome in outcomes if outcome.runs]
    as_deployer = sum(outcome.user is User.DEPLOYER for outcome in running)
    print(
        f"{len(running)} of {len(outcomes)} run: {as_deployer} as a deployer, {len(running) - as_deployer} as an admin"
    )
    print(f"{sum(it.plan_code == 0 and not it.runs for it in outcomes)} do not run although their plan was approved")


if __name__ == "__main__":
    main()
