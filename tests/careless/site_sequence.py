"""Generates good and bad releases of a routed service, and runs them on a simulated or a real cluster.

The operator sets no update option, and never asks for the site to go away: no `rm`, and no scaling to zero. Besides the
rules in `visits.py`, a bad release must not exit with 0, and a good one must exit with 0 and then serve all requests.
"""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from random import Random
from typing import Protocol

from attrs import evolve

from tests.careless.sequence import Output
from tests.careless.site_file import Behavior, SiteFile
from tests.careless.visits import Visits

NODES = ("m1", "w1", "w2")
MISTAKES_RANGE = (3, 7)
PATIENCE = "--timeout=15s"
"""How long the operator waits for a command before trying something else."""
FULL_WAIT = "--timeout=170s"
SAMPLE_SIZE = 8
"""The number of responses that must come from a good release after its deploy."""
SAMPLE_S_MAX = 60
AFTERMATH_S = 150
"""Seconds for which an operator may leave a broken release alone. It outlasts the timeouts of a task's start."""


class SiteCluster(Protocol):
    """A cluster with the machines in `NODES`."""

    def run_command(self, arguments: Sequence[str]) -> Output: ...

    def deploy(self, file: SiteFile, flags: Sequence[str]) -> Output:
        """Build the file's version of the application, and run `swarm stack deploy`."""

    def visit(self, file: SiteFile, visits: Visits) -> AbstractContextManager[None]:
        """Send requests to the file's host through all nodes during the block, and then wait for their outcomes."""

    def restart_daemon(self, node: str) -> None: ...

    def sleep(self, seconds: float) -> None: ...


class SiteOperator:
    """Runs the sequence of one seed. Violations go to `visits`, and the transcript goes to `log`."""

    def __init__(
        self,
        seed: str,
        first: SiteFile,
        cluster: SiteCluster,
        visits: Visits,
        log: Callable[[str], None],
        behaviors: Sequence[Behavior] = tuple(Behavior),
    ) -> None:
        self.actions: Counter[str] = Counter()
        self._draw = Random(f"releases {seed} {first.stack}")
        self._first = self._file = first
        self._cluster = cluster
        self._visits = visits
        self._log = log
        self._behaviors = behaviors
        self._deck: list[Behavior] = []
        """The behaviors that are still to come before any of them repeats."""

    def run_releases(self, count: int) -> None:
        """Deploy the first version, and then `count` more in a row. Only the last one is certain to be good."""
        self._ship(self._first, FULL_WAIT)
        with self._cluster.visit(self._first, self._visits):
            for _ in range(count - 1):
                file = self._draw_version(good_share=0.15)  # good releases take the longest
                is_impatient = file.behavior.is_silent and self._draw.random() < 0.95
                self._release(file, PATIENCE if is_impatient else FULL_WAIT)
            self._release(evolve(self._first, version=self._file.version + 1), FULL_WAIT)

    def run_mistakes(self) -> None:
        """Deploy the first version, mix releases with other commands, and end with a good version of the first file."""
        self._first = evolve(self._first, replicas=self._draw.choice((None, None, 2, 3)))
        self._ship(self._first, FULL_WAIT)
        others = (self._rename, self._roll_back, self._scale, self._update, self._drain, self._restart_daemon)
        with self._cluster.visit(self._first, self._visits):
            for _ in range(self._draw.randint(*MISTAKES_RANGE)):
                if self._visits.violations:
                    return
                mistake = self._edit if self._draw.random() < 0.45 else self._draw.choice(others)
                self.actions[mistake.__name__.strip("_")] += 1
                mistake()
                self._cluster.sleep(self._draw.choices((0, 1, 4, 20, AFTERMATH_S), (6, 4, 4, 3, 1))[0])
            self._log("# repair")
            # An earlier release may have to time out first.
            self._release(evolve(self._first, version=self._file.version + 1), "--prune", "--timeout=10m")

    def run_stop_first_releases(self) -> None:
        """Mix releases of a single replica with rollbacks and restarts. Each command begins once the site serves."""
        self._ship(self._first, FULL_WAIT)
        with self._cluster.visit(self._first, self._visits):
            for _ in range(self._draw.randint(*MISTAKES_RANGE)):
                flags = ["--on-failure=rollback"] * (self._draw.random() < 0.3)
                match self._draw.choice(("release", "release", "restart", "svc", "stack")):
                    case "release":
                        self._release(self._draw_version(), *flags, FULL_WAIT)
                    case "restart":
                        self._deploy(self._draw_version(), *flags, "--detach")
                        self._cluster.sleep(self._draw.uniform(0, 6))
                        self._restart_daemon()
                        self._cluster.sleep(AFTERMATH_S)
                    case group:
                        name = self._file.service_name if group == "svc" else self._file.stack
                        self._run(group, "rollback", name, FULL_WAIT)
            self._release(evolve(self._first, version=self._file.version + 1), FULL_WAIT)

    def _draw_version(self, good_share: float = 0.4) -> SiteFile:
        if self._draw.random() < good_share:
            behavior = Behavior.GOOD
        else:
            self._deck = self._deck or self._draw.sample(self._behaviors, len(self._behaviors))
            behavior = self._deck.pop()
        has_health_check = behavior is Behavior.UNHEALTHY or self._draw.random() < 0.2
        return evolve(self._file, version=self._file.version + 1, behavior=behavior, has_health_check=has_health_check)

    def _release(self, file: SiteFile, *flags: str) -> None:
        """Deploy a version, and check that a good one takes over."""
        if self._ship(file, *flags).code or not file.behavior.is_good:
            return
        last_id = self._visits.sent
        for _ in range(2 * SAMPLE_S_MAX):
            if len(versions := self._visits.list_versions(last_id)) >= SAMPLE_SIZE:
                break
            self._cluster.sleep(0.5)
        if set(versions) != {file.version}:
            self._visits.fail(f"not serving: version {file.version} is deployed, but the responses are of {versions}")

    def _ship(self, file: SiteFile, *flags: str) -> Output:
        """Deploy a version, and check that the exit code tells whether it is good."""
        output = self._deploy(file, *flags)
        if file.behavior.is_good and output.code:
            self._visits.fail(f"good release failed: version {file.version}: {output.text[-400:]}")
        return output

    def _edit(self) -> None:
        file = self._draw_version()
        if self._draw.random() < 0.25:
            file = evolve(file, replicas=self._draw.choice((None, 1, 2, 4)))
        self._deploy(file, *self._draw_deploy_flags())

    def _rename(self) -> None:
        service = self._draw.choice((self._first.service, "app", "www"))
        self._deploy(evolve(self._draw_version(), service=service), *self._draw_deploy_flags())

    def _roll_back(self) -> None:
        group, name = self._draw.choice((("svc", self._file.service_name), ("stack", self._file.stack)))
        self._run(group, "rollback", name, self._draw_wait_flag())

    def _scale(self) -> None:
        for replicas in self._draw.choice(((1,), (2,), (4,), (3, 1))):
            self._run("svc", "scale", f"{self._file.service_name}={replicas}", self._draw_wait_flag())

    def _update(self) -> None:
        flag = self._draw.choice(("--force", f"--env-add=A={self._draw.randrange(100)}"))
        self._run("svc", "update", self._file.service_name, flag, self._draw_wait_flag())

    def _drain(self) -> None:
        for node in self._draw.sample(NODES, self._draw.randint(1, len(NODES))):
            self._run("node", "drain", node, self._draw_wait_flag())
            self._run("node", "activate", node)
        if self._draw.random() < 0.5:
            self._run("rebalance", "--service", self._file.service_name, self._draw_wait_flag())

    def _restart_daemon(self) -> None:
        node = self._draw.choice(NODES)
        self._log(f"# restart the daemon of {node}")
        self._cluster.restart_daemon(node)

    def _draw_deploy_flags(self) -> list[str]:
        flags = [flag for flag in ("--prune", "--on-failure=rollback") if self._draw.random() < 0.4]
        return [*flags, self._draw_wait_flag()]

    def _draw_wait_flag(self) -> str:
        return self._draw.choices(("--detach", PATIENCE, FULL_WAIT), (2, 5, 1))[0]

    def _deploy(self, file: SiteFile, *flags: str) -> Output:
        self._file = file
        self.actions[file.behavior] += 1
        self._log(f"$ swarm stack deploy {file.stack} {shlex.join(flags)}  # {file}")
        output = self._check_output(self._cluster.deploy(file, flags))
        if not (file.behavior.is_good or output.code or "--detach" in flags):
            self._visits.fail(f"bad release succeeded: version {file.version} ({file.behavior})")
        return output

    def _run(self, *arguments: str) -> None:
        self._log(f"$ swarm {shlex.join(arguments)}")
        self._check_output(self._cluster.run_command(arguments))

    def _check_output(self, output: Output) -> Output:
        self._log(f"{output.text}[exit code {output.code}]")
        # A command that the parser rejects would test nothing.
        if "Usage:" in output.text or 'swarm/cli.py", line' in output.text:
            self._visits.fail(f"broken command: {output.text[-400:]}")
        return output
