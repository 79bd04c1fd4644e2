"""Runs real daemons on loopback for integration tests and benchmarks, using the real `swarm` command.

Nothing here is simulated. Leaving the context stops every process that was started, including tasks, and deletes their
files.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from swarm.ports.clock import monotonic_seconds, sleep_blocking
from swarm.ports.ingress.location import find_proxy_directory
from swarm.ports.ingress.proxy_process import find_processes as find_proxy_processes
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.paths import NODE_FILE
from swarm.ports.storage.task_files import list_task_file_roots
from swarm.ports.system import processes

COMMAND_TIMEOUT_S = 180.0
"""Seconds after which a command is considered hung and is killed."""
_KEPT_LOG_CHARS = 20_000
"""How much of a daemon's log a failure shows: enough for its start and several elections."""


def run_command(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: str, timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """Run `swarm ARGUMENTS` in a subprocess and return the result. Raise `subprocess.TimeoutExpired` on timeout."""
    command = [sys.executable, "-m", "swarm", *arguments]
    return subprocess.run(
        command, env=environment, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False
    )


class LocalCluster:
    """A cluster of real daemons on this host, addressed by node name. The first node started bootstraps the cluster."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.names: list[str] = []
        self.addresses: dict[str, str] = {}

    def build_command(self, *arguments: str) -> list[str]:
        """Return the command line for `swarm ARGUMENTS`."""
        return [sys.executable, "-m", "swarm", *arguments]

    def attempt(
        self,
        *arguments: str,
        node: str = "",
        env: dict[str, str] | None = None,
        stdin: str = "",
        timeout_s: float = COMMAND_TIMEOUT_S,
    ) -> subprocess.CompletedProcess[str]:
        """Run a `swarm` command and return its result, even if it fails."""
        environment = {**os.environ, **(env or {})}
        if node:
            environment["SWARM_SOCKET"] = self.socket(node)
        return run_command(arguments, environment, stdin, timeout_s)

    def run(
        self, *arguments: str, node: str = "", env: dict[str, str] | None = None, timeout_s: float = COMMAND_TIMEOUT_S
    ) -> str:
        """Run a `swarm` command and return its stdout. Raise `RuntimeError` with its stderr if it fails."""
        done = self.attempt(*arguments, node=node, env=env, timeout_s=timeout_s)
        if done.returncode:
            raise RuntimeError(f"swarm {' '.join(arguments)}: exit code {done.returncode}: {done.stderr}")
        return done.stdout

    def json(self, *arguments: str, node: str) -> Any:
        """Run a `swarm` command with `--format json` and return the parsed output."""
        return json.loads(self.run(*arguments, "--format", "json", node=node))

    def socket(self, name: str) -> str:
        return str(self.directory / name / "swarm.sock")

    def start(self, name: str, role: str = "worker", *options: str) -> None:
        """Start a node and wait until it is ready. An existing node is restarted with its previous state."""
        if name in self.names:
            self.run("up", "--state-dir", str(self.directory / name), "--detach")
            return
        address = self.addresses[name] = f"127.0.0.1:{free_port()}"
        common = ["--state-dir", str(self.directory / name), "--listen", address, "--hostname", name]
        common += ["--executor", "process", "--detach", *options]
        if not self.names:
            self.run("up", *common)
        else:
            token = self.run("token", role, "-q", node=self.names[0]).strip()
            self.run("join", self.addresses[self.names[0]], *common, env={"SWARM_TOKEN": token})
        self.names.append(name)

    def kill(self, name: str) -> None:
        """Kill a daemon with SIGKILL. Its tasks keep running."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: not is_process_alive(pid), "the daemon has exited")

    def log(self, name: str) -> str:
        return (self.directory / name / "swarm.log").read_text(errors="replace")

    def task_pids(self) -> list[int]:
        """Return the IDs of the processes whose command line or environment mentions the cluster's directory."""
        mark = str(self.directory).encode()
        pids = []
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit() or int(entry.name) == os.getpid():
                continue
            try:
                about = (entry / "cmdline").read_bytes() + (entry / "environ").read_bytes()
            except OSError:
                continue
            if mark in about and is_process_alive(int(entry.name)):
                pids.append(int(entry.name))
        return pids

    def pid(self, name: str) -> int:
        pid: int = self.json("status", node=name)["pid"]
        return pid


def is_process_alive(pid: int) -> bool:
    """Return True if the process is running. A zombie does not count."""
    status = processes.stat(pid)
    return status is not None and status.is_alive


def wait_until(holds: Callable[[], object], what: str, timeout_s: float = 120.0) -> None:
    """Poll until `holds` returns true. Raise `TimeoutError` after `timeout_s` seconds."""
    end = monotonic_seconds() + timeout_s
    while True:
        started_at = monotonic_seconds()
        if holds():
            return
        now = monotonic_seconds()
        if now > end:
            raise TimeoutError(f"timed out after {timeout_s:g} s waiting until: {what}")
        sleep_blocking(max(0.05, now - started_at))  # Spend at most half of the time checking.


def _kill_processes(pids: list[int]) -> list[int]:
    """Kill these processes and return their IDs. Callers must repeat this, because a daemon may start more processes
    before it is killed.
    """
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return pids


def _remove_task_files(directory: Path) -> None:
    """Delete the in-memory secrets and configs that the nodes under `directory` created for their tasks. Nothing else
    would clean up these files.
    """
    for file in directory.glob(f"*/{NODE_FILE}"):
        try:
            node_id = json.loads(file.read_bytes())["node_id"]
        except (ValueError, KeyError):  # A test has corrupted the file.
            continue
        for root in list_task_file_roots(file.parent / "agent", os.environ.get("XDG_RUNTIME_DIR", "")):
            if node_id:  # an empty id would delete the files of every node
                shutil.rmtree(root / node_id, ignore_errors=True)


def _remove_proxies(directory: Path) -> None:
    """Kill the proxies of the nodes under `directory`, and delete their in-memory files. The general cleanup misses
    both, because neither their command lines nor their paths contain `directory`.
    """
    for file in directory.glob(f"*/{NODE_FILE}"):
        proxy_directory = find_proxy_directory(file.parent, os.environ.get("XDG_RUNTIME_DIR", ""))
        if proxy_directory is not None:
            _kill_processes([process.id.pid for process in find_proxy_processes(proxy_directory)])
            shutil.rmtree(proxy_directory, ignore_errors=True)


@contextmanager
def local_cluster() -> Iterator[LocalCluster]:
    """Yield an empty cluster in a temporary directory. On exit, kill every process started in it and delete its files.

    An exception that leaves the block gets the end of each daemon's log as a note.
    """
    directory = Path(tempfile.mkdtemp(prefix="swarm-local-"))
    cluster = LocalCluster(directory)
    try:
        yield cluster
    except Exception as error:
        for path in sorted(directory.glob("*/swarm.log")):
            with suppress(OSError):
                error.add_note(f"--- log of {path.parent.name}\n{cluster.log(path.parent.name)[-_KEPT_LOG_CHARS:]}")
        raise
    finally:
        wait_until(
            lambda: not _kill_processes(cluster.task_pids()), f"all processes started in {directory} have exited"
        )
        _remove_task_files(directory)
        _remove_proxies(directory)
        shutil.rmtree(directory, ignore_errors=True)
