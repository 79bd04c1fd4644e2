"""Takes a project through the steps, under Docker Compose or on the cluster, and gathers the facts that are compared."""

from __future__ import annotations

import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path

from tests.lab.differential.hosts import LAPTOP, NODES, SERVER, Hosts
from tests.lab.differential.observer import Program
from tests.lab.differential.projects import Origin, Project, write_files
from tests.lab.differential.verdict import Facts, Step

WAITING = "no answer yet"


class Side(ABC):
    """One project in one of the two places where it runs."""

    servers: tuple[str, ...]
    """The hosts that run the containers."""
    checkout_host: str
    """The host on which the user has the project's files."""

    def __init__(self, hosts: Hosts, project: Project, programs: list[Program], timeout_s: float) -> None:
        self.hosts, self.project, self.timeout_s = hosts, project, timeout_s
        self.directory = hosts.home / project.name
        self.transcript = ""
        """The commands so far, with their output."""
        self._all_programs = programs
        self._programs_before = 0
        self._outcome = ""

    @abstractmethod
    def deploy(self) -> subprocess.CompletedProcess[str]:
        """Bring the running project in line with its files."""

    def take_over(self) -> subprocess.CompletedProcess[str]:
        """Deploy the project for the first time. It may have run under Docker Compose before."""
        return self.deploy()

    def start_earlier_life(self) -> None:
        """Run the project under Docker Compose on the last server, before the steps."""
        self._check_out(self.servers[-1])
        self.run_compose(self.servers[-1], "up", "--detach").check_returncode()

    def begin(self, step: Step) -> None:
        """Do the part of the step that concerns only this project."""
        self._programs_before, self._outcome = len(self.list_programs()), ""
        checkout = self.hosts.locate(self.checkout_host, self.directory)
        done = None
        if step is Step.DEPLOY:
            if self.project.origin is not Origin.NEW:
                self._end_earlier_life()
            self._check_out(self.checkout_host)
            done = self.take_over()
        elif step is Step.EDIT:
            write_files(checkout, self.project.edits)
            done = self.deploy()
        elif step is Step.UPDATE:
            write_files(checkout, {".env": "VERSION=2\n"})
            done = self.deploy()
        elif step is Step.CRASH:
            for program in self.list_running():
                program.crash()
        if done is not None:
            self._outcome = f"exits with {done.returncode}"

    def _end_earlier_life(self) -> None:
        if self.project.origin is Origin.STOPPED:
            self.run_compose(self.servers[-1], "down").check_returncode()

    def _check_out(self, host: str) -> None:
        files = {"compose.yaml": self.project.build_compose_file(), ".env": "VERSION=1\n", **self.project.files}
        write_files(self.hosts.locate(host, self.directory), files)

    @property
    def compose_file(self) -> Path:
        return self.directory / "compose.yaml"

    def run_compose(self, host: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.record(self.hosts.run(host, "docker-compose", "--file", str(self.compose_file), *arguments))

    def record(self, done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str]:
        command = next(at for at, word in enumerate(done.args) if word in ("swarm", "docker-compose"))
        self.transcript += f"$ {' '.join(done.args[command:])}\n{done.stdout}{done.stderr}[{done.returncode}]\n"
        return done

    # --- observing -----------------------------------------------------------------------------------------------------
    def list_programs(self) -> list[Program]:
        """Return every run of the project's programs on this side, oldest first."""
        addresses = {self.hosts.machines[name].address for name in self.servers}
        return [it for it in self._all_programs if it.project == self.project.name and it.host_address in addresses]

    def list_running(self) -> list[Program]:
        return [program for program in self.list_programs() if program.is_running]

    def gather_facts(self, step: Step) -> Facts:
        """Return what has happened since the step began, and the programs' latest answers."""
        facts = {"the command": self._outcome} if self._outcome else {}
        for service in self.project.services:
            facts |= {f"{service}: {name}": value for name, value in self._list_service_facts(step, service)}
        if port := self.project.port:
            facts["the port, from its server"] = _merge([self._fetch(it, "127.0.0.1", port) for it in self.servers])
            addresses = [self.hosts.machines[it].address for it in self.servers]
            facts["the port, from the laptop"] = _merge([self._fetch(LAPTOP, it, port) for it in addresses])
        return facts

    def _list_service_facts(self, step: Step, service: str) -> Iterator[tuple[str, str]]:
        recent = self.list_programs()[self._programs_before :]
        started = [program for program in recent if program.service == service]
        running = [program for program in self.list_running() if program.service == service]
        yield "running", str(len(running))
        if step is Step.DRAIN and running:  # a task moves once or twice, depending on its first node
            yield "replaced", "yes" if set(running) <= set(started) else "no"
        else:
            yield "starts", str(len(started))

        is_ordered = step in (Step.DEPLOY, Step.UPDATE)  # Docker restarts crashed containers in any order
        for index, question in enumerate(["at its start", *self.project.list_questions(service)]):
            if running and (index or is_ordered):
                yield question, _merge([answers[index] if (answers := it.answers) else WAITING for it in running])
        for other in self.project.services[service].get("depends_on", ()) if is_ordered and started else ():
            before = [it for it in recent if it.service == other and it.started_at_ticks < started[0].started_at_ticks]
            yield f"starts after {other}", "yes" if before else "no"

    def _fetch(self, host: str, address: str, port: int) -> str:
        done = self.hosts.run(host, "curl", "--silent", "--fail", "--max-time", "5", f"http://{address}:{port}/")
        return "closed" if done.returncode else done.stdout.strip()


def _merge(answers: list[str]) -> str:
    """Return the distinct answers of several replicas or servers."""
    return " or ".join(sorted(set(answers)))


class ComposeSide(Side):
    servers = (SERVER,)
    checkout_host = SERVER

    def deploy(self) -> subprocess.CompletedProcess[str]:
        return self.run_compose(SERVER, "up", "--detach")

    def take_over(self) -> subprocess.CompletedProcess[str]:
        # A project that is still running must get new containers, as it does when the cluster imports it.
        return self.run_compose(SERVER, "up", "--detach", "--force-recreate")

    def begin(self, step: Step) -> None:
        super().begin(step)
        if step is Step.DRAIN and (services := {program.service for program in self.list_running()}):
            self.run_compose(SERVER, "up", "--detach", "--force-recreate", "--no-deps", *services).check_returncode()


class ClusterSide(Side):
    servers = NODES
    checkout_host = LAPTOP
    plans = ""
    """The output of every `--plan` so far."""

    def deploy(self) -> subprocess.CompletedProcess[str]:
        file = str(self.compose_file)
        return self._plan_and_run("stack", "deploy", self.project.name, "--file", file, "--resolve-image", "never")

    def take_over(self) -> subprocess.CompletedProcess[str]:
        if self.project.origin is Origin.RUNNING:
            return self._plan_and_run("import", "compose", self.project.name, "--yes")
        return self.deploy()

    def _plan_and_run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        plan = self.record(self.hosts.run_swarm(self.project.user, *arguments, "--plan"))
        self.plans += plan.stdout + plan.stderr
        return self.record(self.hosts.run_swarm(self.project.user, *arguments, "--timeout", f"{self.timeout_s:g}s"))
