"""Real daemons on loopback for integration tests and benchmarks, started with the real command and erased at the end.

Nothing here is simulated. Leaving the context ends everything that was started, including tasks.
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

from swarm.ports.clock import monotonic_seconds, pause
from swarm.ports.network.free_ports import free_port
from swarm.ports.storage.paths import NODE_FILE
from swarm.ports.storage.task_files import task_file_roots

COMMAND_S_MAX = 180.0
"""A command that takes longer hangs, and is ended."""


def run_command(
    arguments: Sequence[str], environment: Mapping[str, str], stdin: str, timeout_s: float
) -> subprocess.CompletedProcess[str]:
    """The result of `swarm ARGUMENTS` as a process of its own. Raises `subprocess.TimeoutExpired`."""
    command = [sys.executable, "-m", "swarm", *arguments]
    return subprocess.run(
        command, env=environment, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False
    )


class LocalCluster:
    """Nodes by name. The first one founds the cluster."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.names: list[str] = []
        self.addresses: dict[str, str] = {}

    def command(self, *arguments: str) -> list[str]:
        """The command line of `swarm ARGUMENTS`."""
        return [sys.executable, "-m", "swarm", *arguments]

    def attempt(
        self,
        *arguments: str,
        node: str = "",
        env: dict[str, str] | None = None,
        stdin: str = "",
        timeout_s: float = COMMAND_S_MAX,
    ) -> subprocess.CompletedProcess[str]:
        """Run the command, and return its result even if it fails."""
        environment = {**os.environ, **(env or {})}
        if node:
            environment["SWARM_SOCKET"] = self.socket(node)
        return run_command(arguments, environment, stdin, timeout_s)

    def run(
        self, *arguments: str, node: str = "", env: dict[str, str] | None = None, timeout_s: float = COMMAND_S_MAX
    ) -> str:
        """The command's output. Raises `RuntimeError` with its stderr if it fails."""
        done = self.attempt(*arguments, node=node, env=env, timeout_s=timeout_s)
        if done.returncode:
            raise RuntimeError(f"swarm {' '.join(arguments)}: exit code {done.returncode}: {done.stderr}")
        return done.stdout

    def json(self, *arguments: str, node: str) -> Any:
        """The command's JSON output, parsed."""
        return json.loads(self.run(*arguments, "--format", "json", node=node))

    def socket(self, name: str) -> str:
        return str(self.directory / name / "swarm.sock")

    def start(self, name: str, role: str = "worker", *options: str) -> None:
        """Start a node and wait until it is ready. An existing node starts again with its old state."""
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
        wait_until(lambda: not alive(pid), "the daemon is gone")

    def log(self, name: str) -> str:
        return (self.directory / name / "swarm.log").read_text(errors="replace")

    def task_pids(self) -> list[int]:
        """Ids of processes whose command line or environment names this directory."""
        mark = str(self.directory).encode()
        found = []
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit() or int(entry.name) == os.getpid():
                continue
            try:
                about = (entry / "cmdline").read_bytes() + (entry / "environ").read_bytes()
            except OSError:
                continue
            if mark in about and alive(int(entry.name)):
                found.append(int(entry.name))
        return found

    def pid(self, name: str) -> int:
        pid: int = self.json("status", node=name)["pid"]
        return pid


def alive(pid: int) -> bool:
    """Whether a process runs. A zombie does not count."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (OSError, IndexError):
        return False


def wait_until(holds: Callable[[], object], what: str, timeout_s: float = 120.0) -> None:
    """Wait until `holds` returns true. Raises `TimeoutError` if it does not in time."""
    end = monotonic_seconds() + timeout_s
    while True:
        began = monotonic_seconds()
        if holds():
            return
        now = monotonic_seconds()
        if now > end:
            raise TimeoutError(f"not within {timeout_s:g} s: {what}")
        pause(max(0.05, now - began))  # half the time at most goes into checking


def _killed(pids: list[int]) -> list[int]:
    """Kill these processes and return them. Repeat it, since a daemon may have started more before its turn came."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return pids


def _forget_files(directory: Path) -> None:
    """Delete the secrets and configs that tasks of this directory's nodes have in memory; nothing else would."""
    for file in directory.glob(f"*/{NODE_FILE}"):
        try:
            node_id = json.loads(file.read_bytes())["node_id"]
        except (ValueError, KeyError):  # a test has damaged it
            continue
        for root in task_file_roots(file.parent / "agent", os.environ.get("XDG_RUNTIME_DIR", "")):
            if node_id:  # an empty id would delete the files of every node
                shutil.rmtree(root / node_id, ignore_errors=True)


@contextmanager
def local_cluster() -> Iterator[LocalCluster]:
    """An empty directory for a cluster. Leaving the context ends every process started in it, and erases everything."""
    directory = Path(tempfile.mkdtemp(prefix="swarm-local-"))
    cluster = LocalCluster(directory)
    try:
        yield cluster
    finally:
        wait_until(lambda: not _killed(cluster.task_pids()), f"all that was started in {directory} has ended")
        _forget_files(directory)
        shutil.rmtree(directory, ignore_errors=True)
