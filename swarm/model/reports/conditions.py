"""Defines the conditions that the leader reports to clients.

The enums travel as strings, so that a client can display a value that a later release adds.
"""

from __future__ import annotations

from enum import StrEnum

from attrs import field, frozen

from swarm.model.features import ungated
from swarm.model.visibility import Redacted, Shown

RECOVERING_LABEL = "recovering"
"""The label and the effect of a condition whose problem has ended, but whose alert is still firing."""


class SubjectType(StrEnum):
    """The kinds of objects that have conditions. The values are also attribute names in the events of alerts."""

    CLUSTER = "cluster"
    NODE = "node"
    SERVICE = "service"
    STACK = "stack"
    VOLUME = "volume"
    HOST = "host"
    BACKUP = "backup"


class Level(StrEnum):
    """The severity of a condition, in descending order."""

    ERROR = "error"
    """Something does not work, or data is at risk."""
    WARNING = "warning"
    """Something works only in part, or is about to fail."""
    NOTICE = "notice"
    """Something is unusual, but may be intended or may pass."""
    SUGGESTION = "suggestion"
    """Everything works, but could be safer or use less space."""
    PENDING = "pending"
    """A step that normally finishes by itself, such as the start of a task."""


class Check(StrEnum):
    """The names of the doctor's checks. They are stable, because scripts read them."""

    CLOCK = "clock"
    """A node's clock is more than a second off."""
    CERTIFICATE = "certificate"
    """A node's certificate was not renewed in time."""
    VERSION = "version"
    """A node runs an older version."""
    HOLD = "hold"
    """An upgrade is neither finalized nor undone."""
    STATE = "state"
    """A node is not ready, does not respond or is locked, or an upgrade was interrupted."""
    NOTE = "note"
    """`swarm status` shows a warning."""
    DISK_ROOM = "disk-room"
    """A disk is nearly full or not writable."""
    DISK_FILES = "disk-files"
    """A disk is short of inodes."""
    DISK_SPEED = "disk-speed"
    """A manager's disk takes over 100 ms for a write."""
    MEMORY = "memory"
    """A node is short of memory."""
    KERNEL_TABLE = "kernel-table"
    """A kernel table, such as connection tracking, is 80% full."""
    KERNEL_SETTING = "kernel-setting"
    """A setting such as `rp_filter` blocks traffic."""
    WATCHDOG = "watchdog"
    """A node with at-most-one tasks has no hardware watchdog."""
    RUNTIME = "runtime"
    """Docker Engine has stopped, stalled or lost its firewall rules."""
    PROGRAM = "program"
    """`ip`, `nft`, `wg` or `restic` is missing, or a program runs a replaced library."""
    OFFER = "offer"
    """A node cannot provide published ports or networks."""
    PUBLISHED_PORT = "published-port"
    """A published port is taken or does not respond."""
    ADDRESS = "address"
    """A node's address is duplicated or has changed."""
    MANAGERS = "managers"
    """The managers are too few, or even in number."""
    MANAGER_BEHIND = "manager-behind"
    """A manager is over 1,000 log entries behind."""
    ROOT = "root"
    """The root certificate expires within 90 days, or its rotation is waiting."""
    MANAGER_PORT = "manager-port"
    """A node cannot connect to a manager."""
    TRANSFER_PORT = "transfer-port"
    """A node cannot fetch images or volumes from another."""
    TUNNEL = "tunnel"
    """Closed UDP ports leave traffic unencrypted."""
    PACKETS = "packets"
    """Traffic between two nodes' containers is blocked."""
    OVERLAY_FILTER = "overlay-filter"
    """The filter on UDP port 4789 is missing or blocks a node."""
    PACKET_SIZE = "packet-size"
    """MTUs differ, or large packets are dropped."""
    NAME = "name"
    """Containers cannot reach services by name."""
    IMAGE = "image"
    """A node cannot pull an image (with `--images`)."""
    LOG = "log"
    """Changes are committed slowly or not at all."""
    VOLUME = "volume"
    SERVICE = "service"
    ACCESS = "access"
    INGRESS = "ingress"
    ROUTE = "route"
    BACKUP = "backup"
    STACK = "stack"
    ALERT = "alert"
    """An alert of an unknown kind is firing."""


@frozen
class Step:
    """One thing that an operator can do about a condition."""

    text: Redacted[str]
    """A sentence that says what the step does and what data it loses. Empty if the command needs no explanation."""
    command: Redacted[str] = ""
    """One shell command, or empty."""
    on: Shown[str] = ""
    """The name of the node on which to run the command as root, or empty if any machine that is logged in to the
    cluster can run it. `incidents.format_step_command` wraps the command in `ssh` where necessary.

    `incidents.format_step_command` makes it a command for a workstation.
    """


@frozen
class Effect:
    """The short form of a condition, which is displayed beneath its cause, as in `service db: down`."""

    noun: Shown[str]
    name: Shown[str]
    state: Shown[str]


@frozen
class Condition:
    """One thing that is wrong with an object."""

    kind: Shown[str]
    """The name under which the condition is declared, which is also the kind of its alert."""
    level: Shown[str]
    """A `Level` value."""
    label: Shown[str]
    """A few words for a table's state column, such as `copy overdue`. No part of it comes from users or tasks."""
    text: Redacted[str] = ""
    """A description that names the object. Parts of it come from users and tasks."""
    remedy: Redacted[str] = ""
    """Shell commands that diagnose or fix the problem, one per line."""
    check: Shown[str] = ""
    """The `Check` value under which `swarm doctor` lists the condition."""
    nodes: Shown[tuple[str, ...]] = ()
    """The names of the other nodes involved."""
    key: Shown[str] = field(default="", metadata=ungated("each condition is then displayed by itself"))
    """The kind and the object's ID, as in `node-down/ID`."""
    cause: Shown[str] = field(default="", metadata=ungated("each condition is then displayed by itself"))
    """The key of this condition's root cause, or empty if no other condition explains it."""
    effect: Shown[Effect | None] = field(default=None, metadata=ungated("`text` says the same"))
    steps: Shown[tuple[Step, ...]] = field(default=(), metadata=ungated("`remedy` is then the only advice"))
    """What to do, safest first."""

    @property
    def needs_attention(self) -> bool:
        """True if the condition makes `swarm doctor` fail."""
        return self.level in (Level.ERROR, Level.WARNING)


@frozen
class ObjectHealth:
    """All conditions of one object, most severe first. A healthy or removed object has none."""

    subject: Shown[str]
    """A `SubjectType` value."""
    id: Shown[str]
    name: Shown[str]
    conditions: Shown[tuple[Condition, ...]] = ()
