"""The facts that nodes measure for `swarm doctor`, and the findings that follow from them. Data only."""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen

from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.objects import NEVER

READY = "ready"
"""The state of a node that waits for nothing."""


class Check(StrEnum):
    """The names of the checks. They are stable, since scripts read them."""

    CLOCK = "clock"
    CERTIFICATE = "certificate"
    VERSION = "version"
    STATE = "state"
    NOTE = "note"
    DISK_ROOM = "disk-room"
    DISK_FILES = "disk-files"
    DISK_SPEED = "disk-speed"
    KERNEL_TABLE = "kernel-table"
    KERNEL_SETTING = "kernel-setting"
    WATCHDOG = "watchdog"
    RUNTIME = "runtime"
    PROGRAM = "program"
    OFFER = "offer"
    PUBLISHED_PORT = "published-port"
    ADDRESS = "address"
    MANAGERS = "managers"
    MANAGER_BEHIND = "manager-behind"
    ROOT = "root"
    MANAGER_PORT = "manager-port"
    TRANSFER_PORT = "transfer-port"
    TUNNEL = "tunnel"
    PACKETS = "packets"
    PACKET_SIZE = "packet-size"
    NAME = "name"
    IMAGE = "image"
    LOG = "log"
    VOLUME = "volume"
    ACCESS = "access"


@frozen
class Finding:
    """One problem and its remedy."""

    check: str
    """A `Check`, or the name of one that a later version has."""
    text: str
    remedy: str
    """A command, or several, one on each line."""
    node: str = ""
    """The name of the node that has the problem. Empty for the cluster."""
    on: str = ""
    """The name of the node on which to type the remedy. Empty for any manager."""
    peers: tuple[str, ...] = ()
    """The names of other nodes that it concerns."""
    is_suggestion: bool = False
    """Everything works, but could be faster or safer. It does not count for the exit code."""


@frozen
class Reach:
    """Whether a node can connect to a manager."""

    address: str
    """host:port of the manager, as the node knows it."""
    problem: str = ""
    """Why it cannot; empty when it can."""


@frozen
class Partner:
    """Another node to which the way is tried."""

    node_id: NodeId
    number: NodeNumber
    """0 for a node with which this one shares neither published ports nor a network. Only the tunnel is judged then."""
    network: int = 0
    """The number of the network on which to try the way; 0: that of published ports."""


@frozen
class Short:
    """A way that only small packets pass."""

    node_id: NodeId
    size_bytes: int
    """The largest packet that passed."""


@frozen
class WayFacts:
    """The ways from a node to its partners on which something is wrong."""

    unencrypted: tuple[NodeId, ...] = ()
    """The partner's key gets no answer."""
    stuck: tuple[NodeId, ...] = ()
    """The partner's key answers, but no packet comes out of the tunnel."""
    silent: tuple[NodeId, ...] = ()
    """No packet of published ports or networks comes back."""
    short: tuple[Short, ...] = ()


class TableName(StrEnum):
    """Tables of the kernel that a busy node fills."""

    CONNECTIONS = "connections"
    NEIGHBOURS = "neighbours"
    FILES = "files"
    DAEMON_FILES = "daemon-files"
    PROCESSES = "processes"
    THREADS = "threads"
    WATCHERS = "watchers"
    CLIENT_PORTS = "client-ports"


@frozen
class KernelTable:
    """How full one of them is."""

    name: str
    """A `TableName`, or one that a later version measures."""
    used: int
    limit: int


@frozen
class KernelSetting:
    """A setting that keeps the packets of networks or published ports from passing."""

    name: str
    value: str
    wanted: str


@frozen
class MachineFacts:
    """What a node measures on its machine. 0 stands for what the system does not tell."""

    boot_id: str = ""
    """The same for all nodes of one machine, until its next boot."""
    pid: int = 0
    """The daemon's process."""
    directory: str = ""
    """The state directory."""
    size_bytes: int = 0
    """Of the file system that it is on."""
    free_bytes: int = 0
    files: int = 0
    """How many files the file system can hold; 0 if there is no limit."""
    free_files: int = 0
    flush_s: float = 0.0
    """The median time in which a small write reaches the disk."""
    disk_problem: str = ""
    """Why nothing can be written there."""
    tables: tuple[KernelTable, ...] = ()
    settings: tuple[KernelSetting, ...] = ()
    has_mesh: bool = False
    """Whether published ports lead to other nodes through the kernel."""
    networks: tuple[int, ...] = ()
    """The numbers of the networks that the node is on."""
    missing: tuple[str, ...] = ()
    """Programs for networks that are not installed."""
    has_engine: bool = True
    """Whether a container engine is installed, or was. Without one, the machine runs plain processes and lacks nothing."""
    has_firewalld: bool = False
    """Whether firewalld refuses packets with rules of its own, on which those of iptables have no effect."""
    has_watchdog: bool = True
    """Whether a watchdog restarts the machine when it hangs."""
    load: float = 0.0
    """Programs that wanted a processor in the last minute, for each processor."""


@frozen
class NodeFacts:
    """What a node answers. Times are those of its own clock."""

    received_at: Instant
    answered_at: Instant
    release: str
    """The version of the program."""
    state: str
    """`READY`, or what the node waits for, as in `swarm status`."""
    notes: tuple[str, ...] = ()
    certificate_from: Instant = NEVER
    certificate_until: Instant = NEVER
    machine: MachineFacts = MachineFacts()
    managers: tuple[Reach, ...] = ()
    """All other managers that it knows."""
    locked: tuple[NodeId, ...] = ()
    """Known to managers only: the others that wait for their unlock key. They say so themselves, without proof."""


@frozen
class Door:
    """A TCP port of one node: a published one, or that for images and volumes."""

    entry: NodeId
    host: str
    port: int


@frozen
class NameOnNetwork:
    """A service, as containers on a network know it."""

    network: int
    """The network's number."""
    name: str


@frozen
class ServiceFacts:
    """What a node met when it used services as their clients do: the problem with each question, in their order. Empty when
    there was none."""

    doors: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    images: tuple[str, ...] = ()


@frozen
class Answer:
    """A node's facts, and when the leader asked and had the answer, by its own clock."""

    facts: NodeFacts
    asked_at: Instant
    had_at: Instant

    @property
    def ahead_s(self) -> float:
        """How far the node's clock is ahead of the leader's. The time that the node took to measure does not count."""
        facts = self.facts
        return ((facts.received_at - self.asked_at) + (facts.answered_at - self.had_at)) / 2

    @property
    def error_s(self) -> float:
        """By how much `ahead_s` may be wrong: half of the time that the messages took."""
        return max(0.0, (self.had_at - self.asked_at) - (self.facts.answered_at - self.facts.received_at)) / 2


@frozen
class NoAnswer:
    """Why a node could not be examined."""

    text: str
    remedy: str = ""
    is_old: bool = False
    """Its version does not know the request."""
    may_return: bool = False
    """It has lost its connection a moment ago."""
