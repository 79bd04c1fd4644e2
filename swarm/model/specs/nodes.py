"""Defines the specs of nodes and of the cluster, and the description that a node reports about itself."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.disk_usage import DiskUsage
from swarm.model.features import Feature, Reader, since, ungated
from swarm.model.specs.csi_volumes import CsiPluginDescription
from swarm.model.specs.routes import IngressSettings
from swarm.model.specs.runtimes import Labels
from swarm.model.specs.services import NO_RESOURCES, Platform, Resources
from swarm.model.states import Availability, Membership, Role
from swarm.model.visibility import Redacted, Shown

FIRST_PROTOCOL_VERSION = 1
"""The protocol version assumed for a node that does not report one; see `model/versions.py`."""


# --- nodes ---------------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class TunnelKey:
    """The public key of one of a node's WireGuard key pairs."""

    generation: Shown[int]
    """The key's generation, starting at 1."""
    public: Shown[str]
    """The public key in base64, as WireGuard formats it."""


@frozen(weakref_slot=False)
class SharedName:
    """A name under which an image was made available to the cluster."""

    name: Shown[str]
    shared_at: Shown[float] = 0.0
    """The time at which the image was last shared under this name, in seconds since the epoch; 0 if unknown."""
    is_uploaded: Shown[bool] = False
    """Whether the image was uploaded over a login. Engines never tag an image with such a name."""
    deployer: Shown[str] = ""
    """The name of the deployer who last uploaded the image under this name. Empty if an admin shared it."""


@frozen(weakref_slot=False)
class HostedImage:
    """An image that is not in a registry, and that other nodes can fetch from this node."""

    digest: Shown[str]
    """The digest of the image's manifest: `sha256:` and 64 hex digits."""
    name: Shown[str]
    """The image's name as the user typed it, with a tag."""
    size_bytes: Shown[int]
    """The total size of the image's compressed layers."""
    platform: Shown[Platform] = Platform()
    """The platform that the image was built for. Empty if it is unknown, or if the image has several platforms."""
    names: Shown[tuple[SharedName, ...]] = ()
    """The names under which the image was shared. Older nodes report only `name`."""

    @property
    def all_names(self) -> tuple[SharedName, ...]:
        """The image's names, always including `name`."""
        is_listed = any(shared.name == self.name for shared in self.names)
        return self.names if is_listed else (SharedName(self.name), *self.names)


@frozen(weakref_slot=False)
class PulledImage:
    """An image that a node has pulled from a registry for a task, and will delete once nothing needs it."""

    digest: Shown[str]
    name: Shown[str]
    """The image's name as the service gave it, with a tag."""
    size_bytes: Shown[int]
    """The image's size as the engine reports it."""
    aliases: Shown[tuple[str, ...]] = ()
    """The tags and other digests that refer to the image on this node."""


@frozen(weakref_slot=False)
class NodeSpec:
    """The settings that operators choose for a node."""

    labels: Shown[Labels] = field(factory=dict, hash=False)
    desired_role: Shown[Role] = Role.WORKER
    membership: Shown[Membership] = Membership.ACCEPTED
    availability: Shown[Availability] = Availability.ACTIVE
    refuses: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.REFUSED_PRIVILEGES, needs=Reader.STORE))
    """The sorted host privileges that new tasks may not use on this node. They apply in addition to the privileges that
    the node's own configuration refuses.

    See `model/host_privileges.py`.
    """
    stops_stuck: Shown[bool] = field(default=False, metadata=since(Feature.STUCK_TASKS_STOP, needs=Reader.STORE))
    """Whether draining the node stops a task that fits on no other node, instead of leaving it running."""
    stops_members: Shown[bool] = field(default=False, metadata=since(Feature.MEMBERS, needs=Reader.STORE))
    """Whether draining the node stops its members even while other members are not ready."""


@frozen(weakref_slot=False)
class StandaloneContainer:
    """A container that is attached to a cluster network but is not a task."""

    id: Shown[str]
    network: Shown[str]
    """The network's name."""
    names: Shown[tuple[str, ...]]
    """The container's DNS names on that network. The first is its own name."""
    address: Shown[str]
    address_ipv6: Shown[str] = ""


@frozen(weakref_slot=False)
class DiskSpace:
    """The capacity and free space of one of a node's file systems."""

    path: Shown[str]
    """A directory on the file system: the node's state directory or the engine's data directory."""
    size_bytes: Shown[int]
    free_bytes: Shown[int]
    inodes: Shown[int] = 0
    """The total number of inodes, or 0 if the file system allocates them dynamically."""
    free_inodes: Shown[int] = 0


@frozen(weakref_slot=False)
class MemorySpace:
    """The size of a node's memory, and the part of it that is free or holds caches that the kernel can drop."""

    size_bytes: Shown[int]
    available_bytes: Shown[int]


@frozen(weakref_slot=False)
class Gpu:
    """A GPU that a node has detected."""

    name: Shown[str]
    """An NVIDIA UUID, a CDI name or the path of a render node. It is also the GPU's item in the resource `gpu`."""
    vendor: Shown[str] = ""
    """One of `gpus.VENDORS`."""
    files: Shown[tuple[str, ...]] = ()
    """The device files that a container needs, or empty if the engine attaches the GPU by name."""
    groups: Shown[tuple[int, ...]] = ()
    """The IDs of the groups that own those files."""


@frozen(weakref_slot=False)
class NodeDescription:
    """The description of a node, as reported by its agent."""

    hostname: Shown[str] = ""
    platform: Shown[Platform] = Platform()
    resources: Shown[Resources] = NO_RESOURCES
    executors: Shown[tuple[str, ...]] = ()
    """The runtime kinds that can run on the node, sorted: `docker`, `process` and third-party kinds."""
    engine_version: Shown[str] = ""
    engine_labels: Shown[Labels] = field(factory=dict, hash=False)
    plugins: Shown[tuple[tuple[str, str], ...]] = ()
    """The node's plugins as sorted (type, name) pairs."""
    certificate_issuer: Shown[str] = ""
    """The SHA-256 digest, in hex, of the key that issued the node's certificate. A root rotation waits for it to change."""
    version: Shown[int] = FIRST_PROTOCOL_VERSION
    """The node's protocol version (`versions.VERSION`). The earliest releases did not report it."""
    silent: Shown[tuple[str, ...]] = ()
    """The sorted runtime kinds whose executors are expected on the node, but whose runtime has stopped.

    None of their tasks is known to be running. Before version 13, this field also lists the `stalled` runtimes.
    """
    tunnel_keys: Shown[tuple[TunnelKey, ...]] = ()
    """The keys with which the node accepts encrypted packets, oldest first. There are two during a key rotation."""
    refused_ports: Shown[tuple[tuple[str, str], ...]] = ()
    """The published ports that the node cannot serve, as (port, reason) pairs with ports such as `80/tcp`. The usual
    reason is that the port is already in use.
    """
    lacks: Shown[tuple[tuple[str, str], ...]] = ()
    """The `Network` plugins that are expected on the node but missing, as sorted (name, message) pairs. The message
    gives the cause and how to fix it.
    """
    images: Shown[tuple[HostedImage, ...]] = ()
    """The images that other nodes can fetch from this node, sorted by digest."""
    images_port: Shown[int] = 0
    """The TCP port on which the node serves its images."""
    refuses: Shown[tuple[str, ...]] = ()
    """The host privileges that the node's own configuration refuses to all tasks, sorted."""
    devices: Shown[tuple[str, ...]] = ()
    """The sorted paths of the node's devices in /dev. Only the types of device that vary between hosts are listed (see
    `is_reported_device`).
    """
    drivers: Shown[tuple[CsiPluginDescription, ...]] = ()
    """The node's CSI plugins, sorted by name."""
    guests: Shown[tuple[StandaloneContainer, ...]] = ()
    """The standalone containers on cluster networks, sorted by network and ID."""
    swarm_version: Shown[str] = ""
    """The version of swarm that the node runs, such as `0.1.0`. It is empty if the node, or the leader that it
    registered with, has a protocol version below 9. It is only displayed, so older managers may safely drop it.
    """
    low_disks: Shown[tuple[DiskSpace, ...]] = ()
    """The disks that are nearly full, each as measured when it crossed the threshold (see `plan/conditions/disks.py`)."""
    proxy_error: Shown[str] = ""
    """The reason why the node serves no routes although it is an ingress node, such as `port 80 is in use`."""
    closed_ports: Shown[tuple[tuple[str, int], ...]] = ()
    """A (task ID, port) pair for each running task that has not accepted a connection on the target port of a route.
    Only nodes before version 13 report this; newer ones set `TaskStatus.readiness`.
    """
    refused_certificates: Shown[tuple[tuple[str, str], ...]] = ()
    """A (host, reason) pair for the first few hosts whose certificate or route the node's ingress proxy has rejected."""
    has_outdated_proxy: Shown[bool] = False
    """Whether the HAProxy binary was replaced on disk, for example by a package upgrade, after the node's proxy started."""
    gpus: Shown[tuple[Gpu, ...]] = ()
    """The detected GPUs, each listed once. Those of one vendor are in the order of their indexes."""
    gpu_vendors: Shown[tuple[str, ...]] = ()
    """The vendors of `gpus`, and NVIDIA if the node has its toolkit or a card that cannot be listed, as with a broken driver."""
    cdi_devices: Shown[tuple[str, ...]] = ()
    """The names of the CDI devices that the node's engine can attach."""
    limitations: Shown[tuple[str, ...]] = field(default=(), metadata=ungated("older versions know these reasons"))
    """The reasons in `lacks`, `refused_ports` and `refused_certificates` that are a `Limitation`, sorted."""
    pulled_images: Shown[tuple[PulledImage, ...]] = field(default=(), metadata=ungated("nodes keep their own records"))
    """The images that the node has pulled for tasks, sorted by digest. A very long list is cut short."""
    restore_room: Shown[DiskUsage | None] = field(default=None, metadata=ungated("without it, no shortage is reported"))
    """A little less than the largest restore that would fit beside the node's volumes (`plan/backups/restore_room.py`).
    None if the node has no volumes, or if their file system compresses data.
    """
    network_mtu: Shown[int] = field(default=0, metadata=ungated("without it, networks keep their MTU"))
    """The largest container packet that fits through the devices that lead to the other nodes, or 0 if it is unknown."""
    routes: Redacted[tuple[str, ...]] = field(default=(), metadata=ungated("each node also checks its own routes"))
    """The IPv4 subnets to which the host has routes of its own, sorted. New networks avoid them."""
    stalled: Shown[tuple[str, ...]] = field(default=(), metadata=ungated("without it, the tasks just stay on the node"))
    """The sorted `executors` whose runtime is not responding, but whose tasks may still be running. They get no new tasks."""
    held_version: Shown[int] = field(default=0, metadata=ungated("`version` enforces the hold"))
    """The protocol version at which an upgrade holds the node (`holds.py`), or 0 if the node is not held."""
    program_protocol_version: Shown[int] = field(default=0, metadata=ungated("it is only displayed"))
    """The `version` that a held node will report once the upgrade is finalized, or 0 if the node is not held."""
    is_shutting_down: Shown[bool] = field(default=False, metadata=ungated("without it, `node-down` fires sooner"))
    """Whether the node's machine has begun an orderly shutdown. The node's next registration clears it."""
    low_memory: Shown[MemorySpace | None] = field(default=None, metadata=ungated("without it, no shortage is reported"))
    """The memory as measured when it became scarce (see `plan/conditions/low_memory.py`), or None if there is enough."""

    @property
    def program_version(self) -> int:
        """The protocol version of the node's program. It says how to read the node's reports, while `version` says what
        the node may be given.
        """
        return max(self.version, self.program_protocol_version)

    @property
    def is_held(self) -> bool:
        """Whether a hold keeps the node from reporting the version of its program."""
        return self.version < self.program_protocol_version


# --- the cluster ---------------------------------------------------------------------------------------------------
@frozen(weakref_slot=False)
class RaftSettings:
    """The settings for Raft log compaction. Changes take effect immediately."""

    snapshot_interval: Shown[int] = 10_000
    """The number of applied entries between snapshots, or 0 to disable periodic snapshots."""
    kept_entries: Shown[int] = 500
    """The number of entries that are kept after a snapshot, for slow followers."""
    old_snapshots: Shown[int] = 0
    """The number of old snapshots to keep. This field and the two Raft tick fields are stored but have no effect.

    They are stored because tools for Docker Swarm compare the values that they set with the values that they read back.
    """
    election_tick: Shown[int] = 10
    heartbeat_tick: Shown[int] = 1


NEW_CLUSTER_HEARTBEAT_S = 2.0
"""The heartbeat period of new clusters, in seconds.

It is the shortest period that caused no false alarms in a day of brief outages (`benchmarks/blips.py`).
"""


@frozen(weakref_slot=False)
class ClusterSettings:
    """The cluster-wide settings."""

    task_history_limit: Shown[int] = 5
    heartbeat_period_s: Shown[float] = 5.0
    """The heartbeat period in seconds. New clusters set it to `NEW_CLUSTER_HEARTBEAT_S`. The default value here applies
    only to clusters that were created without that setting.
    """
    replace_after_s: Shown[float | None] = None
    """The default for `ServiceSpec.replace_after_s`. None means three heartbeat periods."""
    certificate_expiry_s: Shown[float] = 2160 * 3600.0
    raft: Shown[RaftSettings] = RaftSettings()
    revision_history_limit: Shown[int] = 10
    labels: Shown[Labels] = field(factory=dict, hash=False)
    data_path_port: Shown[int] = field(default=0, metadata=since(Feature.NETWORK_OPTIONS))
    """The UDP port for traffic between nodes on networks created from now on, or 0 for `VXLAN_PORT`."""
    tunnel_key_expiry_s: Shown[float] = field(default=24 * 3600.0, metadata=since(Feature.TUNNELS))
    """The age at which each node rotates the key of its encrypted tunnels."""
    autolock: Shown[bool] = field(default=False, metadata=since(Feature.LOCKED_MANAGERS))
    """Whether managers encrypt their data on disk and need the unlock key after a restart."""
    address_pools: Shown[tuple[str, ...]] = field(default=(), metadata=since(Feature.ADDRESS_POOLS))
    """The address pools from which network subnets are allocated, or empty for `DEFAULT_ADDRESS_POOLS`."""
    subnet_prefix: Shown[int] = 0
    """The prefix length of subnets from `address_pools`, or 0 for `CUSTOM_POOL_PREFIX`."""
    root_changes: Shown[int] = 0
    """The counter that a Docker client changes to force a root CA rotation. Setting it to a different value starts
    another rotation.
    """
    rebalances: Shown[bool] = field(default=False, metadata=since(Feature.REBALANCING))
    """Whether tasks are automatically rebalanced onto nodes that became available later."""
    ingress: Shown[IngressSettings] = field(default=IngressSettings(), metadata=since(Feature.ROUTES))


NEW_CLUSTER_SETTINGS = ClusterSettings(heartbeat_period_s=NEW_CLUSTER_HEARTBEAT_S)
"""The default settings of a new cluster."""
