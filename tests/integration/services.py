"""Helpers for service tests: a wrapper for a manager's CLI, and tools to observe task processes."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import CompletedProcess, Popen
from typing import Any

from swarm.ports.clock import sleep_blocking
from swarm.testing.daemons import LocalCluster, is_process_alive

Done = CompletedProcess[str]
QUICK = ("--restart-delay", "0s")
PATIENCE = "120s"
"""The timeout for a command that should converge. It is generous for busy hosts and only guards against hangs."""
WATCHED = ("--update-monitor", "300ms", "--rollback-monitor", "300ms")
BOUND_TO_FAIL = ("--update-monitor", PATIENCE, "--rollback-monitor", "300ms")
"""The flags for an update whose tasks exit immediately.

A busy host may not notice the failure within 300 ms. The long monitor period costs no time, because the failure ends
it.
"""


class Services:
    """A wrapper for running CLI commands against one manager."""

    def __init__(self, cluster: LocalCluster, node: str = "m") -> None:
        self.cluster = cluster
        self.node = node

    def attempt(self, *arguments: str) -> Done:
        """Run `swarm ARGUMENTS` and return the result without checking the exit code."""
        return self.cluster.attempt(*arguments, node=self.node)

    def run(self, *arguments: str) -> str:
        """Run `swarm ARGUMENTS` and return its output."""
        return self.cluster.run(*arguments, node=self.node)

    def json(self, *arguments: str) -> Any:
        """Run `swarm ARGUMENTS` and return its parsed JSON output."""
        return self.cluster.json(*arguments, node=self.node)

    def create(
        self, name: str, *flags: str, command: tuple[str, ...] = ("sleep", "600"), timeout: str = PATIENCE
    ) -> Done:
        """Create a service and wait for it to converge."""
        watched = () if "replicated-job" in flags or "global-job" in flags else ("--update-monitor", "300ms")
        return self.attempt(
            "svc", "create", "--name", name, *QUICK, *watched, *flags, "--timeout", timeout, "--", *command
        )

    def update(self, name: str, *flags: str, command: tuple[str, ...] = (), timeout: str = PATIENCE) -> Done:
        """Update a service and wait for it to converge."""
        return self.attempt("svc", "update", name, *flags, "--timeout", timeout, *(("--", *command) if command else ()))

    def tasks(self, name: str, all: bool = False) -> list[Any]:
        """Return the service's running tasks, or all of its recorded tasks if `all` is set."""
        views = self.json("svc", "ps", name, *(() if all else ("--running",)))
        return [view for view in views if all or view["task"]["status"]["state"] == "running"]

    def places(self, name: str) -> Counter[str]:
        """Count the service's running tasks on each node."""
        return Counter(view["node_name"] for view in self.tasks(name))

    def service(self, name: str) -> Any:
        """Return the service object as parsed JSON."""
        return self.json("svc", "inspect", name)[0]["service"]

    def ids(self, name: str) -> set[str]:
        """Return the IDs of the service's running tasks."""
        return {view["task"]["id"] for view in self.tasks(name)}

    def node_states(self) -> dict[str, str]:
        """Return each node's state by hostname."""
        return {
            view["node"]["description"]["hostname"]: view["node"]["status"]["state"]
            for view in self.json("node", "ls")
        }  # fmt: skip

    @contextmanager
    def removed_after(self, *names: str) -> Iterator[None]:
        """Remove the named services on exit, whether or not the test passed."""
        try:
            yield
        finally:
            for name in names:
                self.attempt("svc", "rm", name, "--detach")


def assert_converged(done: Done) -> None:
    """Assert that the command succeeded, which means that the cluster converged."""
    assert done.returncode == 0, done.stderr


class Watcher:
    """A background thread that counts a service's running tasks by scanning for their processes.

    A scan is not atomic, and tasks start and stop while it runs, so consecutive scans are combined. Processes seen by
    both scans ran simultaneously at some point between them, and a process that ran throughout appears in at least one.
    """

    def __init__(self, swarm: Services, name: str) -> None:
        self._swarm, self._name = swarm, name
        self.at_once: list[int] = []
        """For each pair of scans, a lower bound on the number of tasks that ran simultaneously."""
        self.at_all: list[int] = []
        """For each pair of scans, an upper bound on the number of tasks that ran at any moment."""
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._watch)

    def _watch(self) -> None:
        before = set(find_marked_pids(self._name))
        while not self._over.is_set():
            now = set(find_marked_pids(self._name))
            self.at_once.append(len(before & now))
            self.at_all.append(len(before | now))
            before = now
            sleep_blocking(0.01)

    def __enter__(self) -> Watcher:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()


@contextmanager
def run_in_background(command: list[str], **options: Any) -> Iterator[Popen[str]]:
    """Run a command in the background, and kill it on exit if it is still running.

    Killing it ensures that a failed assertion inside the block is reported immediately.
    """
    with Popen(command, text=True, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def find_marked_pids(name: str) -> list[int]:
    """Return the PIDs of the `sleep` processes that have MARK=name in their environment."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            if not entry.name.isdigit() or (entry / "comm").read_text() != "sleep\n":
                continue
            if f"\0MARK={name}\0".encode() in b"\0" + (entry / "environ").read_bytes() and is_process_alive(
                int(entry.name)
            ):
                found.append(int(entry.name))
        except OSError:
            continue
    return found
