"""A simulated machine, which outlives its daemons as a real one does.

Everything that lasts (files, log, task records, running tasks) belongs to the `SimMachine`. A daemon reaches it only
through the ports of its own run (`ports.py`).
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from enum import Enum
from functools import lru_cache
from typing import Any

import trio
from attrs import define, field, frozen

from swarm.executors.base import Executor
from swarm.model.ids import Instant, NodeNumber, TaskId
from swarm.plan.doctor.facts import MachineFacts
from swarm.ports.entropy import Entropy
from swarm.ports.storage.paths import NODE_FILE
from swarm.ports.storage.task_store import StoredTask
from swarm.ports.volumes.csi_plugins import VolumeDrivers
from swarm.ports.volumes.storage import VolumeAccess
from swarm.testing.doubles.data_plane import MemoryDataPlane
from swarm.testing.doubles.memory_log import MemoryLogStore
from swarm.testing.doubles.task_store import MemoryTaskStore
from swarm.testing.doubles.tunnels import MemoryTunnels
from swarm.testing.executor import SimulatedExecutor, SimulatedMachine
from swarm.testing.sim.docker_socket import SimDockerSocket
from swarm.transfer.messages import ImageSummary

EPOCH_S = 1_800_000_000.0
"""Wall time at the start of every world."""
DAY_S = 86_400.0
PORT = 4242


class Level(Enum):
    """How much of the wire code is real."""

    FRAMES = "frames"
    """The simulated network carries whole messages and checks certificates."""
    BYTES = "bytes"
    """The real TLS and websocket code runs on simulated byte streams."""


def epoch_of(level: Level, now_s: float) -> float:
    """Wall time at the start of a world.

    At level BYTES, OpenSSL compares certificates with the machine's real clock, which `now_s` is from. So a world
    begins at the midnight before last, and hours of virtual time still end before now.
    """
    return EPOCH_S if level is Level.FRAMES else now_s // DAY_S * DAY_S - DAY_S


@define
class SimClock:
    """A machine's clocks. `skew_s` is the error of its wall clock, and may jump."""

    skew_s: float = 0.0
    epoch_s: float = EPOCH_S

    def now(self) -> Instant:
        return Instant(self.epoch_s + trio.current_time() + self.skew_s)

    def monotonic(self) -> float:
        return trio.current_time()


@lru_cache
def _id_in(node_file: bytes) -> str:
    return str(json.loads(node_file).get("node_id", ""))


@frozen
class DiskImage:
    """What a machine's disk had at some moment."""

    files: dict[str, bytes]
    log: MemoryLogStore
    tasks: dict[TaskId, StoredTask]


@define(eq=False)
class SimMachine:
    """One machine with its disk and its running tasks."""

    name: str
    entropy: Entropy
    tasks: SimulatedMachine
    clock: SimClock
    files: dict[str, bytes] = field(factory=dict)
    log: MemoryLogStore = field(factory=MemoryLogStore)
    task_record: MemoryTaskStore = field(factory=MemoryTaskStore)
    plane: MemoryDataPlane = field(factory=MemoryDataPlane)
    runs: int = 0
    tunnels: MemoryTunnels | None = None
    """None where packets to other machines are not encrypted."""
    docker: SimDockerSocket = field(factory=SimDockerSocket)
    http: SimDockerSocket = field(factory=SimDockerSocket)
    """The port of `swarm up --http`."""
    images: dict[str, ImageSummary] = field(factory=dict, kw_only=True)
    """The images in its engine, by digest (`testing/sim/images.py`)."""
    facts: MachineFacts = MachineFacts()
    """What it measures for `swarm doctor`."""
    passing: dict[str, int] = field(factory=dict)
    """By address of another node: the largest packet that it gets an answer to. Without an entry, all sizes pass."""
    unheard: frozenset[NodeNumber] = frozenset()
    """The nodes whose frames on networks do not arrive here."""
    generic: tuple[str, ...] = ()
    """User-defined resources of its node, in the form of `swarm up --generic-resource`."""

    drivers: Callable[[Any], VolumeDrivers] | None = None
    """The drivers of volumes, for one life of the daemon."""
    volumes: Callable[[Any], VolumeAccess] | None = None
    """The engine's local volumes, for one life of the daemon. Without them, the node starts tasks unchecked."""
    on_power_off: Callable[[], None] = field(default=lambda: None, kw_only=True)
    """Called after its tasks have ended by a power loss."""

    @property
    def address(self) -> str:
        """host:port of the manager on this machine."""
        return f"{self.name}:{PORT}"

    @property
    def socket(self) -> str:
        """The path of its daemon's local socket."""
        return f"/simulated/{self.name}/swarm.sock"

    @property
    def node_id(self) -> str:
        """The id of the node on its disk; empty if there is none."""
        return _id_in(self.files.get(NODE_FILE, b"{}"))

    @property
    def is_full(self) -> bool:
        return bool(self.log.refuses)

    def fill_disk(self, *, full: bool) -> None:
        self.log.refuses = self.task_record.refusing = "No space left on device" if full else ""

    def crash(self, *, keep_write: bool) -> None:
        """Lose the writes in progress; with `keep_write`, complete them."""
        self.log.crash(keep=keep_write)

    def image(self) -> DiskImage:
        """A copy of its disk."""
        return DiskImage(dict(self.files), self.log.image(), dict(self.task_record.tasks))

    def set_back(self, image: DiskImage) -> None:
        """Return to an earlier state of the disk, as a virtual machine does. Its daemon must be down."""
        self.files, self.log = dict(image.files), image.log.image()
        self.task_record.tasks = dict(image.tasks)

    def power_off(self) -> None:
        """End all tasks, and lose what only the kernel knows."""
        self.tasks.power_off()
        self.on_power_off()
        if self.tunnels is not None:
            self.tunnels.power_off()

    def removed(self, name: str) -> None:
        """A directory of the node was erased."""
        full = self.is_full
        if name == "raft":
            self.log = MemoryLogStore()
            self.log.is_erased = True
        elif name == "agent":
            self.task_record = MemoryTaskStore()
        self.fill_disk(full=full)


def simulated_executors(machine: SimMachine) -> Iterable[Executor]:
    """The default executor, which runs scripts."""
    return (SimulatedExecutor(machine.tasks),)
