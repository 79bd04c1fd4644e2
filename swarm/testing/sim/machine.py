"""Simulates a host, which outlives its daemons as a real host does.

All lasting state (files, log, task records, running tasks) belongs to the `SimMachine`. A daemon can reach it only
through the ports of its own incarnation (`ports.py`).
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterable
from enum import Enum
from functools import lru_cache
from typing import Any

import trio
from attrs import define, field

from swarm.classes import frozen
from swarm.executors.base import Executor
from swarm.model.ids import Instant, NodeId, NodeNumber, TaskId
from swarm.model.specs import DiskSpace, MemorySpace
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.doctor.facts import MachineFacts
from swarm.plan.volumes.ledger import DataLedger
from swarm.ports.entropy import Entropy
from swarm.ports.network.internet import Internet
from swarm.ports.storage.paths import NODE_FILE
from swarm.ports.storage.task_store import StoredTask
from swarm.ports.system.cpu_time import CpuTime
from swarm.ports.volumes.csi_plugins import CsiPlugins
from swarm.ports.volumes.storage import VolumeAccess
from swarm.testing.doubles.data_plane import MemoryDataPlane
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.doubles.proxy import MemoryProxy
from swarm.testing.doubles.restic import ResticHost
from swarm.testing.doubles.ssh_account import MemorySshAccount
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.doubles.tunnels import MemoryTunnels
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine
from swarm.testing.sim.docker_socket import SimDockerSocket
from swarm.transfer.messages import ImageSummary

WORLD_START_TIME_S = 1_800_000_000.0
"""The wall-clock time at the start of every world."""
SECONDS_PER_DAY = 86_400.0
MANAGER_PORT = 4242


class WireLevel(Enum):
    """The level at which the network is simulated, which determines how much of the real wire code runs."""

    FRAMES = "frames"
    """The simulated network carries whole messages and checks certificates."""
    BYTES = "bytes"
    """The real TLS and websocket code runs on simulated byte streams."""


def compute_world_start_time(level: WireLevel, now_s: float) -> float:
    """Return the wall-clock time at which a simulated world starts.

    At level BYTES, OpenSSL validates certificates against the real clock, whose current time is `now_s`. The world then
    starts at 00:00 UTC yesterday, so that its clock stays behind the real clock even after hours of virtual time.
    """
    return (
        WORLD_START_TIME_S
        if level is WireLevel.FRAMES
        else now_s // SECONDS_PER_DAY * SECONDS_PER_DAY - SECONDS_PER_DAY
    )


@define
class SimClock:
    """The clocks of a simulated host. `skew_s` is the error of its wall clock, and may jump."""

    skew_s: float = 0.0
    epoch_s: float = WORLD_START_TIME_S

    def now(self) -> Instant:
        return Instant(self.epoch_s + trio.current_time() + self.skew_s)

    def monotonic(self) -> float:
        return trio.current_time()


@lru_cache
def _parse_node_id(node_file: bytes) -> str:
    return str(json.loads(node_file).get("node_id", ""))


@frozen
class DiskImage:
    """A point-in-time copy of a simulated host's disk."""

    files: dict[str, bytes]
    log: MemoryLogStore
    tasks: dict[TaskId, StoredTask]


@define(eq=False)
class SimMachine:
    """A simulated host with its disk and its running tasks."""

    name: str
    entropy: Entropy
    tasks: SimulatedMachine
    clock: SimClock
    files: dict[str, bytes] = field(factory=dict)
    log: MemoryLogStore = field(factory=MemoryLogStore)
    task_record: MemoryTaskStore = field(factory=MemoryTaskStore)
    kept_logs: dict[str, bytes] = field(factory=dict, kw_only=True)
    """The files with the output of removed tasks."""
    plane: MemoryDataPlane = field(factory=MemoryDataPlane)
    runs: int = 0
    tunnels: MemoryTunnels | None = None
    """The host's WireGuard devices, or None if traffic to other hosts is not encrypted."""
    docker: SimDockerSocket = field(factory=SimDockerSocket)
    http: SimDockerSocket = field(factory=SimDockerSocket)
    """The simulated listening socket for `swarm up --http`."""
    data_ledgers: dict[NodeId, DataLedger] = field(factory=dict, kw_only=True)
    """The records of data directories, for each node that the host has been."""
    images: dict[str, ImageSummary] = field(factory=dict, kw_only=True)
    """The images in the host's engine, by digest (see `testing/sim/images.py`)."""
    facts: MachineFacts = MachineFacts()
    """The measurements that the host reports to `swarm doctor`."""
    passing: dict[str, int] = field(factory=dict)
    """Maps another node's address to the largest packet size that gets a reply from it. Addresses without an entry
    reply to packets of any size.
    """
    unheard: frozenset[NodeNumber] = frozenset()
    """The nodes whose overlay network frames do not reach this host."""
    generic: tuple[str, ...] = ()
    """The node's generic resources, in the format of `swarm up --generic-resource`."""

    drivers: Callable[[Any], CsiPlugins] | None = None
    """A factory that creates the CSI plugins for one daemon incarnation."""
    volumes: Callable[[Any], VolumeAccess] | None = None
    """A factory that gives one daemon incarnation access to the engine's local volumes. If None, the node starts tasks
    without checking volumes.
    """
    disks: tuple[DiskSpace, ...] = field(default=(), kw_only=True)
    """The free space that the host measures on its disks."""
    memory_space: MemorySpace | None = field(default=None, kw_only=True)
    """The memory that the host measures."""
    read_cpu_time: Callable[[], CpuTime] = field(default=CpuTime, kw_only=True)
    """A function that returns the CPU time of the whole host."""
    post_webhook: Callable[[str, WebhookRequest], Awaitable[WebhookResponse]] | None = field(default=None, kw_only=True)
    """The receiver of the host's requests to webhooks."""
    proxy: MemoryProxy = field(factory=MemoryProxy, kw_only=True)
    ssh_account: MemorySshAccount = field(factory=MemorySshAccount, kw_only=True)
    restic: ResticHost = field(factory=ResticHost, kw_only=True)
    internet: Internet | None = field(default=None, kw_only=True)
    """The DNS records and servers outside the cluster, as this host sees them."""
    on_power_off: Callable[[], None] = field(default=lambda: None, kw_only=True)
    """A callback that runs after a power loss has killed the host's tasks."""

    def __attrs_post_init__(self) -> None:
        self.plane.has_listener = self._has_listener
        self.plane.is_hung = self._is_hung

    def _is_hung(self, address: str, port: int) -> bool:
        task = self.tasks.find_listener(address, port)
        return task is not None and not task.script.responds

    def _has_listener(self, address: str, port: int) -> bool:
        # The host knows nothing about the tasks of a third-party executor, so those are assumed to listen.
        return not self.tasks.tasks or self.tasks.find_listener(address, port) is not None

    @property
    def address(self) -> str:
        """The `host:port` address of the manager on this host."""
        return f"{self.name}:{MANAGER_PORT}"

    @property
    def socket(self) -> str:
        """The path of the daemon's local socket."""
        return f"/simulated/{self.name}/swarm.sock"

    @property
    def node_id(self) -> str:
        """The node ID stored on the host's disk, or "" if there is none."""
        return _parse_node_id(self.files.get(NODE_FILE, b"{}"))

    @property
    def is_full(self) -> bool:
        return bool(self.log.refuses)

    def fill_disk(self, *, full: bool) -> None:
        self.log.refuses = self.task_record.refusing = "No space left on device" if full else ""

    def crash(self, *, keep_write: bool) -> None:
        """Discard the writes in progress, or complete them if `keep_write` is set."""
        self.log.crash(keep=keep_write)

    def snapshot_disk(self) -> DiskImage:
        """Return a copy of the host's disk."""
        return DiskImage(dict(self.files), self.log.clone(), dict(self.task_record.tasks))

    def restore_disk(self, image: DiskImage) -> None:
        """Roll the disk back to an earlier copy, like reverting a virtual machine. The daemon must be down."""
        self.files, self.log = dict(image.files), image.log.clone()
        self.task_record.tasks = dict(image.tasks)

    def power_off(self) -> None:
        """Simulate a power loss: kill all tasks and drop the state that exists only in the kernel."""
        self.tasks.power_off()
        self.proxy.power_off()
        self.on_power_off()
        if self.tunnels is not None:
            self.tunnels.power_off()

    def handle_directory_removed(self, name: str) -> None:
        """Reset the Raft log or the task records after the daemon has deleted the directory that holds them."""
        full = self.is_full
        if name == "raft":
            self.log = MemoryLogStore()
            self.log.is_erased = True
        elif name == "agent":
            self.task_record = MemoryTaskStore()
            self.kept_logs.clear()
        self.fill_disk(full=full)


def simulated_executors(machine: SimMachine) -> Iterable[Executor]:
    """Return the default executors of a host: one executor that runs scripted tasks."""
    return (SimulatedExecutor(machine.tasks),)
