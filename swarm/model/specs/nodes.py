"""The specs of nodes and of the cluster, and what a node reports about itself."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.specs.csi_volumes import DriverDescription
from swarm.model.specs.runtimes import Labels
from swarm.model.specs.services import NO_RESOURCES, Platform, Resources
from swarm.model.states import Availability, Membership, Role

FIRST_VERSION = 1
"""The version of a node that does not report its own; see `model/versions.py`."""


# --- nodes ---------------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class TunnelKey:
    """The public half of one of a node's keys."""

    generation: int
    """Counts from 1 on."""
    public: str
    """As WireGuard writes it: base64."""


@frozen(weakref_slot=False)
class HeldImage:
    """An image without a registry, which other nodes can get from this one."""

    digest: str
    """Of its manifest: `sha256:` and 64 digits."""
    name: str
    """As its user typed it, with a tag."""
    size_bytes: int
    """Of its compressed layers."""


@frozen(weakref_slot=False)
class NodeSpec:
    """A node's settings, as operators choose them."""

    labels: Labels = field(factory=dict, hash=False)
    desired_role: Role = Role.WORKER
    membership: Membership = Membership.ACCEPTED
    availability: Availability = Availability.ACTIVE
    refuses: tuple[str, ...] = ()
    """Kinds of power over the machine that no new task gets here, beside those that the machine refuses itself: see
    `model/host_privileges.py`. Sorted."""
    stops_stuck: bool = False
    """While the node is drained, a task that fits on no other node stops instead of running on."""


@frozen(weakref_slot=False)
class Guest:
    """A container on a network of the cluster that is no task."""

    id: str
    network: str
    """The network's name."""
    names: tuple[str, ...]
    """By which others find it there; the first is its own."""
    address: str
    address_ipv6: str = ""


@frozen(weakref_slot=False)
class NodeDescription:
    """A machine as its agent describes it."""

    hostname: str = ""
    platform: Platform = Platform()
    resources: Resources = NO_RESOURCES
    executors: tuple[str, ...] = ()
    """Kinds of runtimes that can run here, sorted: `docker`, `process`, third-party ones."""
    engine_version: str = ""
    engine_labels: Labels = field(factory=dict, hash=False)
    plugins: tuple[tuple[str, str], ...] = ()
    """(type, name) pairs, sorted."""
    certificate_issuer: str = ""
    """SHA-256 of the key that issued the node's certificate, in hex. A root rotation waits for it to change."""
    version: int = FIRST_VERSION
    """The node's `versions.VERSION`. The first versions did not report it."""
    silent: tuple[str, ...] = ()
    """Kinds of runtimes that the node should have but that do not answer now, sorted.

    The state of their tasks is unknown.
    """
    tunnel_keys: tuple[TunnelKey, ...] = ()
    """Keys by which the node takes encrypted packets from others, oldest first: two while one replaces the other."""
    refused_ports: tuple[tuple[str, str], ...] = ()
    """Published ports that the node cannot serve, such as `80/tcp`, each with the reason. Usually another program has
    them."""
    lacks: tuple[tuple[str, str], ...] = ()
    """Plugins of the type `Network` that the node should have but has not, by name, each with the reason and what
    helps. Sorted."""
    images: tuple[HeldImage, ...] = ()
    """What other nodes can get here, sorted by digest."""
    images_port: int = 0
    """The TCP port for that."""
    refuses: tuple[str, ...] = ()
    """Kinds of power over the machine that its operator refuses to all tasks, sorted."""
    devices: tuple[str, ...] = ()
    """Those of /dev that differ between machines, sorted; see `powers.is_described`."""
    drivers: tuple[DriverDescription, ...] = ()
    """The drivers of volumes, sorted by name."""
    guests: tuple[Guest, ...] = ()
    """Sorted by network and id."""


# --- the cluster ---------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class RaftSettings:
    """Log compaction. Changes take effect at once."""

    snapshot_interval: int = 10_000
    """Applied entries between snapshots; 0 disables periodic ones."""
    kept_entries: int = 500
    """Entries kept after a snapshot for slow followers."""
    old_snapshots: int = 0
    """This and the next two are only remembered, since tools for Docker Swarm compare what they set with what they
    read."""
    election_tick: int = 10
    heartbeat_tick: int = 1


FOUNDING_HEARTBEAT_S = 2.0
"""The heartbeat period of new clusters: the shortest without false alarms in a day of blips (`benchmarks/blips.py`)."""


@frozen(weakref_slot=False)
class ClusterSettings:
    """Settings of the whole cluster."""

    task_history_limit: int = 5
    heartbeat_period_s: float = 5.0
    """A new cluster is founded with `FOUNDING_HEARTBEAT_S`; this is what clusters have that were founded without."""
    replace_after_s: float | None = None
    """The default for services. None means three heartbeat periods."""
    certificate_expiry_s: float = 2160 * 3600.0
    raft: RaftSettings = RaftSettings()
    revision_history_limit: int = 10
    labels: Labels = field(factory=dict, hash=False)
    data_path_port: int = 0
    """UDP port between nodes for networks created from now on. 0 for `networks.VXLAN_PORT`."""
    tunnel_key_expiry_s: float = 24 * 3600.0
    """Age at which each node replaces the key of its encrypted tunnels."""
    autolock: bool = False
    """Managers seal their disks, and need the unlock key after a restart."""
    address_pools: tuple[str, ...] = ()
    """The subnets of networks are taken from these; empty for `networks.POOLS`."""
    subnet_prefix: int = 0
    """Prefix length of these subnets; 0 for `networks.CHOSEN_PREFIX`."""
    root_changes: int = 0
    """The number with which a client of Docker's last demanded a new root. Another number demands one more."""
    rebalances: bool = False
    """Tasks move by themselves to nodes that came late."""


NEW_CLUSTER = ClusterSettings(heartbeat_period_s=FOUNDING_HEARTBEAT_S)
"""The settings of a new cluster, unless its founder chooses others."""
