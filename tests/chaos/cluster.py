"""Provides the cluster under test: real daemons, in network namespaces where permitted, and methods that inject faults
into them.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TypeVar

from swarm.model.objects import Node
from swarm.ports.network.free_ports import free_port
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.testing.daemons import LocalCluster, is_process_alive, local_cluster, wait_until
from swarm.wire.client import LocalClient
from swarm.wire.messages.control import ListNodes
from swarm.wire.messages.node import GetNodeStatus, NodeStatusView
from tests.lab.host import run
from tests.lab.network import Network, new_network
from tests.needs import explain_unmet

R = TypeVar("R")

PORT = 4242
SMALL_DISK_MIB = 48
FILLER = "filler"
SKEWED = Path(__file__).parent / "skewed"
READY_S = 180


class ChaosCluster:
    """A cluster of managers `m1`, `m2`, ... and workers `w1`, `w2`, ...

    `network` is None if namespaces cannot be created. The nodes then run on loopback.
    """

    def __init__(self, local: LocalCluster, network: Network | None) -> None:
        self.local = local
        self.network = network
        self._numbers: dict[str, int] = {}
        self.managers: list[str] = []
        self.workers: list[str] = []
        self.ids: dict[str, str] = {}
        self.small_disks: set[str] = set()
        self.with_engine: set[str] = set()
        """The nodes that also run containers, on this machine's Docker Engine."""
        self.paused: set[str] = set()
        self._started: list[subprocess.Popen[bytes]] = []

    @property
    def nodes(self) -> list[str]:
        """The names of all nodes."""
        return [*self.managers, *self.workers]

    # --- daemon lifecycle ----------------------------------------------------------------------------------------------
    def create(self, name: str, role: str) -> None:
        """Start a new node, and wait until it is ready."""
        if self.network is None:
            self.local.addresses[name] = f"127.0.0.1:{free_port()}"
        else:
            number = self._numbers[name] = len(self._numbers) + 1
            self.network.add_host(number)
            self.local.addresses[name] = f"{self.network.get_address(number)}:{PORT}"
        self._first_start(name, role)
        (self.managers if role == "manager" else self.workers).append(name)
        self.local.names.append(name)

    def join_again(self, name: str, role: str) -> None:
        """Join a node whose state directory was erased, at its old address."""
        self._first_start(name, role)

    def attempt_up(self, name: str) -> subprocess.CompletedProcess[str]:
        """Try to start a killed daemon with `swarm up --detach`, and return the result even if it fails."""
        arguments = ["up", "--state-dir", str(self.local.directory / name), "--detach"]
        command = [*self._inside(name), *self.local.build_command(*arguments)]
        return subprocess.run(command, env=self._environment(name), capture_output=True, text=True, timeout=180)

    def _first_start(self, name: str, role: str) -> None:
        address = self.local.addresses[name]
        options = ["--state-dir", str(self.local.directory / name), "--listen", address, "--advertise", address]
        options += ["--hostname", name, "--executor", "auto" if name in self.with_engine else "process", "--detach"]
        inside = self.other(name)
        if not inside:
            self._swarm(name, "up", *options)
        else:
            token = self.local.run("token", role, "-q", node=inside).strip()
            self._swarm(name, "join", self.local.addresses[inside], *options, token=token)
        self.ids[name] = self.status(name).node_id

    def restart(self, name: str) -> None:
        """Restart a killed daemon. On return, it is either ready or waiting for something that it needs."""
        directory = self.local.directory / name
        with (directory / "swarm.log").open("ab") as log:
            started = subprocess.Popen(
                [*self._inside(name), *self.local.build_command("up", "--state-dir", str(directory))],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True, cwd="/",
                env=self._environment(name),
            )  # fmt: skip
        self._started.append(started)
        wait_until(lambda: self._answers(name), f"{name} answers", READY_S)

    def kill(self, name: str) -> None:
        """Kill the daemon with SIGKILL. Its tasks keep running."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGKILL)
        self.paused.discard(name)
        wait_until(lambda: not is_process_alive(pid), f"{name} is gone")

    def stop(self, name: str) -> None:
        """Stop the daemon with SIGTERM and wait until it exits. Its tasks keep running."""
        pid = self.pid(name)
        os.kill(pid, signal.SIGTERM)
        wait_until(lambda: not is_process_alive(pid), f"{name} has stopped", READY_S)

    def erase(self, name: str) -> None:
        """Simulate a reinstalled machine: kill all of the node's processes and empty its state directory."""
        mark = f"{self.local.directory / name}".encode()
        for pid in self.local.task_pids():
            with suppress(OSError):
                if mark in Path(f"/proc/{pid}/cmdline").read_bytes() + Path(f"/proc/{pid}/environ").read_bytes():
                    os.kill(pid, signal.SIGKILL)
        for entry in (self.local.directory / name).iterdir():
            shutil.rmtree(entry) if entry.is_dir() else entry.unlink()

    def set_clock(self, name: str, skew_s: float) -> None:
        """Make the node's wall clock jump, so that it is off by `skew_s` seconds from now on."""
        self._clock_file(name).write_text(str(skew_s))

    def pause(self, name: str) -> None:
        """Freeze the daemon with SIGSTOP. Its connections stay open, but it does not respond."""
        os.kill(self.pid(name), signal.SIGSTOP)
        self.paused.add(name)

    def resume(self, name: str) -> None:
        """Resume the daemon with SIGCONT."""
        os.kill(self.pid(name), signal.SIGCONT)
        self.paused.discard(name)

    def drop(self, source: str, target: str) -> None:
        """Drop all packets from `source` to `target` until `heal`."""
        self.network.drop(self._numbers[source], self._numbers[target])

    def isolate(self, name: str, others: Iterable[str]) -> None:
        """Drop all packets between a node and these nodes, except itself, until `heal`."""
        self.network.split([self._numbers[name]], [self._numbers[other] for other in others if other != name])

    def heal(self) -> None:
        self.network.heal()

    def fill_disk(self, name: str) -> None:
        """Fill the file system that holds the node's state directory."""
        path = self.local.directory / name / FILLER
        with path.open("wb", buffering=0) as file, suppress(OSError):
            while True:
                file.write(bytes(4096))

    def free_disk(self, name: str) -> None:
        """Free the space that `fill_disk` used."""
        (self.local.directory / name / FILLER).unlink(missing_ok=True)

    def pid(self, name: str) -> int:
        """Return the daemon's process ID from its lock file."""
        return int((self.local.directory / name / "lock").read_text().split()[0])

    def running(self, name: str) -> bool:
        """Return True if the node's daemon is running."""
        try:
            return is_process_alive(self.pid(name))
        except (OSError, IndexError, ValueError):
            return False

    def close(self) -> None:
        """Kill the daemons that were restarted. `local_cluster` stops the others."""
        for started in self._started:
            started.kill()
            started.wait(180)

    # --- manager membership --------------------------------------------------------------------------------------------
    def other(self, name: str) -> str:
        """Return a running manager other than `name`, or an empty string if there is none."""
        return next((other for other in self.managers if other != name and self.running(other)), "")

    def demote(self, name: str) -> None:
        """Demote a manager, and wait until it is a worker."""
        self._insist("node", "demote", name, through=self.other(name))
        wait_until(lambda: self._is(name, "worker"), f"{name} is a worker", READY_S)

    def promote(self, name: str) -> None:
        """Promote a worker, and wait until it is a manager."""
        self._insist("node", "promote", name, through=self.other(name))
        wait_until(lambda: self._is(name, "manager"), f"{name} is a manager", READY_S)

    def leave(self, name: str) -> None:
        """Make a node leave gracefully, which also removes its tasks and its record."""
        pid = self.pid(name)
        self._insist("leave", through=name)
        wait_until(lambda: not is_process_alive(pid), f"{name} has ended", READY_S)

    def remove(self, name: str) -> None:
        """Force-remove the record of a permanently lost node, through another manager."""
        self._insist("node", "rm", "--force", self.ids[name], through=self.other(name))

    def wait_for_all_voters(self) -> None:
        """Wait until every manager votes and has caught up, so that the cluster can lose any one of them."""
        wait_until(lambda: all(map(self._is_current_voter, self.managers)), "all managers have recovered", READY_S)

    def _is_current_voter(self, name: str) -> bool:
        # A manager whose disk was set back learns that only from the leader, so its own status is not enough.
        with suppress(SwarmError):
            if leader := self.leader_of(name):
                committed = self.status(leader).commit_index
                status = self.status(name)
                voters = sorted(member.node_id for member in status.members if not member.learner)
                is_complete = voters == sorted(self.ids[manager] for manager in self.managers)
                return is_complete and not status.has_lost and status.applied_index >= committed
        return False

    def _insist(self, *command: str, through: str) -> None:
        """Retry a command until it succeeds. Others may have changed the same record, or an election may be in progress."""
        end = time.monotonic() + READY_S
        while (done := self.local.attempt(*command, node=through)).returncode:
            if time.monotonic() > end:
                raise TimeoutError(f"swarm {' '.join(command)} on {through} is still refused: {done.stderr}")
            time.sleep(0.2)

    def _is(self, name: str, role: str) -> bool:
        try:
            status = self.ask(name, GetNodeStatus(), 1.0)
        except SwarmError:
            return False
        return (status.role, status.state) == (role, "ready")

    # --- requests ------------------------------------------------------------------------------------------------------
    def client(self, name: str) -> LocalClient:
        """Return a client for the node's local socket."""
        return LocalClient(self.local.socket(name))

    def ask(self, name: str, request: Request[R], timeout_s: float = 5.0) -> R:
        """Send one request over a new connection, and return the reply."""
        with self.client(name) as client:
            return client.ask(request, timeout_s=timeout_s)

    def status(self, name: str) -> NodeStatusView:
        """Return the status that the node reports about itself."""
        return self.ask(name, GetNodeStatus())

    def leader(self) -> str | None:
        """Return the leader according to the first manager that knows one, or None."""
        return next((leader for name in self.managers if (leader := self.leader_of(name)) is not None), None)

    def leader_of(self, name: str) -> str | None:
        """Return the leader according to this manager, or None if it knows none or does not respond."""
        with suppress(SwarmError):
            led_by = self.ask(name, GetNodeStatus(), 1.0).leader
            return next((other for other in self.managers if self.ids[other] == led_by), None)
        return None

    def records(self, name: str) -> dict[str, Node]:
        """Return every node's record by hostname, as this manager reports it."""
        return {view.node.description.hostname: view.node for view in self.ask(name, ListNodes(), 10.0)}

    def logs(self, lines: int = 15) -> str:
        """Return the last lines of every daemon's log, for a failure report."""
        found = []
        for name in self.nodes:
            text = self.local.log(name).splitlines()
            found.append("\n".join([f"--- {name}", *text[-lines:]]))
        return "\n".join(found)

    # --- internals -----------------------------------------------------------------------------------------------------
    def _answers(self, name: str) -> bool:
        try:
            return bool(self.ask(name, GetNodeStatus(), 1.0).node_id)
        except SwarmError:
            if not self.running(name):
                time.sleep(0.1)
            return False

    def _inside(self, name: str) -> list[str]:
        return [] if self.network is None else [*self.network.get_space(self._numbers[name]).inside]

    def _clock_file(self, name: str) -> Path:
        return self.local.directory / f"{name}.clock"

    def _environment(self, name: str) -> dict[str, str]:
        return {**os.environ, "PYTHONPATH": str(SKEWED), "CHAOS_CLOCK": str(self._clock_file(name))}

    def _swarm(self, name: str, *arguments: str, token: str = "") -> None:
        environment = {**self._environment(name), **({"SWARM_TOKEN": token} if token else {})}
        command = [*self._inside(name), *self.local.build_command(*arguments)]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=180)
        if done.returncode:
            raise RuntimeError(f"{' '.join(command)}: exit code {done.returncode}: {done.stderr}")


@contextmanager
def _mount_small_disk(directory: Path) -> Iterator[None]:
    directory.mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "-o", f"size={SMALL_DISK_MIB}m,mode=700", "swarm-chaos", str(directory))
    try:
        yield
    finally:
        run("umount", "--lazy", str(directory))


@contextmanager
def chaos_cluster(managers: int, workers: int, small_disks: int = 0, *, engine: bool = False) -> Iterator[ChaosCluster]:
    """Run a cluster of the given size, and remove all of it afterward. The last `small_disks` managers each get a small
    disk.

    With `engine`, the last worker also runs containers. The caller must remove any containers that are left over.
    """
    with ExitStack() as stack:
        network = None if explain_unmet("netns") else stack.enter_context(new_network())
        disks = stack.enter_context(ExitStack())
        local = stack.enter_context(local_cluster())
        cluster = ChaosCluster(local, network)
        stack.callback(cluster.close)
        for number in range(1, managers + 1):
            name = f"m{number}"
            if network is not None and number > managers - small_disks:
                disks.enter_context(_mount_small_disk(local.directory / name))
                cluster.small_disks.add(name)
            cluster.create(name, "manager")
        if engine:
            cluster.with_engine.add(f"w{workers}")
        for number in range(1, workers + 1):
            cluster.create(f"w{number}", "worker")
        yield cluster
    # a small disk's directory could not be removed while it was mounted
    shutil.rmtree(local.directory, ignore_errors=True)
    wait_until(lambda: not list_leftovers(local, network), f"nothing is left: {list_leftovers(local, network)}")


def list_leftovers(local: LocalCluster, network: Network | None) -> list[str]:
    """Return the processes, mounts and namespaces that remain from a cluster that should be gone."""
    mounts = [line for line in Path("/proc/mounts").read_text().splitlines() if str(local.directory) in line]
    spaces = [] if network is None else [space.name for space in network.list_spaces()]
    return [*map(str, local.task_pids()), *mounts, *spaces]


def get_state_path(cluster: ChaosCluster, name: str, *parts: str) -> Path:
    """Return a path under a node's state directory."""
    return cluster.local.directory.joinpath(name, *parts)
