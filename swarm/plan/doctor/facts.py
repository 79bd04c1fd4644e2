"""Defines the measurements that nodes report to `swarm doctor`, and the findings derived from them. Data only."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.addresses.advertised import MissingAddress
from swarm.model.features import ungated
from swarm.model.ids import Instant, NodeId, NodeNumber
from swarm.model.objects import NEVER
from swarm.model.reports.conditions import Check as Check
from swarm.model.reports.conditions import Effect, Step
from swarm.model.specs import DiskSpace
from swarm.model.visibility import Redacted, Shown
from swarm.plan.firewalls.facts import Denial

READY_STATE = "ready"
"""The state that a node reports when it is not waiting for anything."""


@frozen
class Finding:
    """A problem found by `swarm doctor`, and its remedy."""

    check: Shown[str]
    """A `Check` value, or the name of a check that was added in a later version."""
    text: Redacted[str]
    remedy: Redacted[str]
    """One or more shell commands, one per line."""
    node: Shown[str] = ""
    """The name of the node that has the problem. Empty for a cluster-wide problem."""
    on: Shown[str] = ""
    """The name of the node on which to run the remedy. Empty if any manager will do."""
    peers: Shown[tuple[str, ...]] = ()
    """The names of the other nodes involved."""
    is_suggestion: Shown[bool] = False
    """True if everything works but could be faster or safer. Suggestions do not affect the exit code."""
    level: Shown[str] = field(default="", metadata=ungated("the findings then keep their order"))
    """The level of the finding's condition, or empty for the result of a probe. `Condition` documents the next fields."""
    key: Shown[str] = field(default="", metadata=ungated("each finding is then displayed by itself"))
    cause: Shown[str] = field(default="", metadata=ungated("each finding is then displayed by itself"))
    effect: Shown[Effect | None] = field(default=None, metadata=ungated("`text` says the same"))
    steps: Shown[tuple[Step, ...]] = field(default=(), metadata=ungated("`remedy` is then the only advice"))
    service: Shown[str] = field(default="", metadata=ungated("`text` names it"))
    """The name of the service whose tasks failed a probe, or empty."""


@frozen
class ManagerReachability:
    """The result of a node's attempt to connect to a manager."""

    address: str
    """The manager's `host:port`, as known to the node."""
    problem: str = ""
    """The connection error, or empty on success."""


@frozen
class ProbePeer:
    """A remote node to which connectivity is probed."""

    node_id: NodeId
    number: NodeNumber
    """The peer's node number, or 0 if the two nodes share neither published ports nor a network. If the number is 0,
    only the encrypted tunnel is checked.
    """
    network: int = 0
    """The number of the network to probe, or 0 for the routing mesh."""


@frozen
class PathSizeLimit:
    """A network path that passes only small packets."""

    node_id: NodeId
    size_bytes: int
    """The size of the largest packet that got through."""


@frozen
class ConnectivityFacts:
    """The faulty network paths from a node to the peers that it probed."""

    unencrypted: tuple[NodeId, ...] = ()
    """The peers with which no WireGuard handshake succeeds."""
    stuck: tuple[NodeId, ...] = ()
    """The peers with which the handshake succeeds, but no packets get through the tunnel."""
    silent: tuple[NodeId, ...] = ()
    """The peers that do not reply to probes over the routing mesh or an overlay network."""
    short: tuple[PathSizeLimit, ...] = ()


class KernelTableName(StrEnum):
    """The kernel tables that can fill up on a busy node."""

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
    """The usage and limit of a kernel table."""

    name: str
    """A `KernelTableName` value, or the name of a table that a later version measures."""
    used: int
    limit: int


@frozen
class KernelSetting:
    """A kernel setting whose current value blocks traffic on overlay networks or published ports."""

    name: str
    value: str
    wanted: str


@frozen
class MachineFacts:
    """The measurements that a node takes of its host. A field is 0 if the operating system does not report that value."""

    boot_id: str = ""
    """The kernel's boot ID, which is the same for all nodes on a host until it reboots."""
    pid: int = 0
    """The process ID of the daemon."""
    directory: str = ""
    """The state directory."""
    size_bytes: int = 0
    """The size of the file system that holds the state directory."""
    free_bytes: int = 0
    files: int = 0
    """The total number of inodes on the file system, or 0 if there is no limit."""
    free_files: int = 0
    flush_s: float = 0.0
    """The median time to flush a small write to disk."""
    disk_problem: str = ""
    """The error that prevents writing to the state directory, if any."""
    tables: tuple[KernelTable, ...] = ()
    settings: tuple[KernelSetting, ...] = ()
    has_mesh: bool = False
    """True if the kernel routes published ports to other nodes."""
    networks: tuple[int, ...] = ()
    """The numbers of the networks that the node is attached to."""
    missing: tuple[str, ...] = ()
    """The programs for networks and backups that are not installed."""
    has_engine: bool = True
    """True if a container engine is or was installed. A host without an engine runs only plain processes, which the
    doctor does not treat as a problem.
    """
    has_firewalld: bool = False
    """True if firewalld rejects packets with its own rules, which iptables rules cannot override."""
    has_watchdog: bool = True
    """True if a watchdog reboots the host when it hangs."""
    load: float = 0.0
    """The one-minute load average per CPU."""
    installed_version: str = ""
    """The version of swarm that the daemon would run after a restart, or empty if it is unknown."""
    restic_version: tuple[int, ...] = ()
    """The major and minor version of restic, or empty if it is missing or they are unknown."""
    port_mtus: tuple[tuple[int, int], ...] = field(default=(), metadata=ungated("an older leader does not check them"))
    """The distinct (network number, MTU) pairs of the ports of the networks' bridges."""
    has_lost_engine_rules: bool = False
    """True if the node stands in for the Docker Engine's firewall rules, which another program has deleted."""
    open_overlay_ports: tuple[int, ...] = ()
    """The UDP ports of the VXLAN devices that accept packets from any machine, because their filter is missing."""
    dropped_sources: tuple[str, ...] = ()
    """Some of the addresses whose VXLAN packets the node has dropped recently, and would still drop."""
    outdated_programs: tuple[str, ...] = field(default=(), metadata=ungated("an older leader does not report them"))
    """The names of the node's programs that still run code that a package upgrade has replaced, apart from the proxy."""
    has_plain_backup: bool = field(default=False, metadata=ungated("an older leader does not report it"))
    """True if the host has the backup from before an upgrade, and it is not encrypted."""
    has_leftover_backup: bool = field(default=False, metadata=ungated("an older leader does not report it"))
    """True if the backup from before an upgrade remains, although the node is no longer held at the old version."""

    @property
    def disk(self) -> DiskSpace:
        """The space on the file system that holds the state directory."""
        return DiskSpace(self.directory, self.size_bytes, self.free_bytes, self.files, self.free_files)


@frozen
class NodeFacts:
    """A node's reply to `swarm doctor`. Timestamps are from the node's own clock."""

    received_at: Instant
    answered_at: Instant
    release: str
    """The version of swarm that the node runs."""
    state: str
    """`READY_STATE`, or a description of what the node is waiting for, as shown by `swarm status`."""
    notes: tuple[str, ...] = ()
    certificate_from: Instant = NEVER
    certificate_until: Instant = NEVER
    machine: MachineFacts = MachineFacts()
    managers: tuple[ManagerReachability, ...] = ()
    """The reachability of every other manager that the node knows."""
    locked: tuple[NodeId, ...] = ()
    """The other managers that claim to be waiting for their unlock key. The claims are not authenticated. Only managers
    fill in this field.
    """
    prunable_volumes: tuple[str, ...] = field(default=(), metadata=ungated("an older leader does not check them"))
    """The volumes that Docker's prune commands could delete now."""
    runtime_notes: tuple[tuple[str, str], ...] = field(default=(), metadata=ungated("`notes` says the same"))
    """The `notes` that report an unresponsive runtime, as (runtime kind, note) pairs."""
    missing_address: MissingAddress | None = field(default=None, metadata=ungated("`notes` reports a lost address"))
    """Set if this is a manager whose host does not have the address that it advertises."""
    firewalls: tuple[Denial, ...] = field(default=(), metadata=ungated("an older leader suggests iptables commands"))
    """The denials of port 0 (`UNNAMED_PORTS`). They identify the host's firewalls that deny traffic by default."""


@frozen
class ProbeEndpoint:
    """A TCP endpoint on a node: either a published port, or the port for image and volume transfers."""

    entry: NodeId
    host: str
    port: int


@frozen
class ServiceDnsName:
    """A service name to resolve on a network, as a container on that network would."""

    network: int
    """The network's number."""
    name: str


@frozen
class ServiceFacts:
    """The results of probing services from a node, the way a client would reach them.

    There is one result per probe, in request order: an error message, or "" on success.
    """

    doors: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    images: tuple[str, ...] = ()
    denials: tuple[Denial, ...] = field(default=(), metadata=ungated("an older leader does not ask for them"))
    """Those of the request's inbound ports that the node's own firewall closes."""


@frozen
class TimedNodeFacts:
    """A node's facts, with the times at which the leader sent the request and received the reply, by the leader's clock."""

    facts: NodeFacts
    asked_at: Instant
    had_at: Instant

    @property
    def ahead_s(self) -> float:
        """Seconds by which the node's clock is ahead of the leader's, corrected for the time that the node spent measuring."""
        facts = self.facts
        return ((facts.received_at - self.asked_at) + (facts.answered_at - self.had_at)) / 2

    @property
    def error_s(self) -> float:
        """The error bound of `ahead_s`, which is half of the network round-trip time."""
        return max(0.0, (self.had_at - self.asked_at) - (self.facts.answered_at - self.facts.received_at)) / 2


@frozen
class ExaminationFailure:
    """The reason why a node could not be examined."""

    text: str
    remedy: str = ""
    is_old: bool = False
    """True if the node's version does not support the request."""
    may_return: bool = False
    """True if the node lost its connection only moments ago and may reconnect."""
