"""Which version of swarm introduced which feature, for clusters with mixed versions: an upgrade goes node by node.

A node ignores fields that it does not know, and a manager stops at a kind of object that it does not know. So data that
an older one would lose or stop at is withheld: an older manager is not asked to store it, and an older node does not
run it. Fields that only inform people, such as when a task began to run, may be lost, and have no version here.
"""

from __future__ import annotations

from swarm.model.addresses.subnets import PART_PREFIX, part_prefix
from swarm.model.changes import AppendAudit, Create, Group, Update
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Volume
from swarm.model.specs import (
    ANYWHERE,
    CREATED,
    FIRST_VERSION,
    NONRECURSIVE,
    ClusterSettings,
    ContainerSpec,
    DriverVolumeSpec,
    Isolation,
    Mount,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import EndpointMode, MountType, PidMode, PublishMode
from swarm.model.volumes.csi import DriverVolume
from swarm.model.volumes.network_shares import LOGIN

FILES_AND_NETWORKS = 2
"""Secrets, configs, networks, and containers' security options."""
NETWORK_OPTIONS = 3
"""Options and small subnets of networks, ports bound to one address, containers' name servers and view of processes."""
PROCESS_HEALTH = 3
"""Health checks of plain processes."""
ENDPOINT_MODE = 4
"""Virtual addresses of services. Managers store them; an older node answers with the tasks' addresses instead."""
PORTS_ON_EVERY_NODE = 4
"""Published ports that lead to tasks on all nodes."""
CONTAINER_DETAILS = 4
"""Containers' order when memory runs out, health checks' interval until the first success, and options of binds."""
ATTACHABLE_NETWORKS = 4
"""Networks that every node is on. Only managers need to know."""
SWAP_LIMIT = 4
"""Limits of swap."""
TUNNELS = 4
"""Encrypted tunnels between nodes: networks that use nothing else, and the age and replacement of keys."""
ROOT_ROTATION = 4
"""The replacement of the cluster's root, and external certificate authorities."""
LOCKED_MANAGERS = 4
"""Managers that encrypt their disks with an unlock key."""
LIMITED_TOKENS = 4
"""Join tokens with a limit of uses or time."""
IPV6_NETWORKS = 4
"""Networks with IPv6 addresses."""
EXAMINATIONS = 4
"""Nodes that measure themselves for `swarm doctor`."""
RETIRED_CERTIFICATES = 5
"""Managers' certificates that no longer count before they expire."""
DEVICES = 5
"""Devices of nodes in containers."""
ADDRESS_POOLS = 6
"""Addresses from which the subnets of networks are taken."""
SMALL_NETWORKS = 6
"""Networks whose nodes have parts of another size than that which follows from the subnet's."""
ISOLATION = 6
"""Privileged containers, those that share namespaces with their node, GPUs and other runtimes."""
START_ORDER = 6
"""Services whose tasks wait for other services. Only managers need to know."""
SCHEDULES = 6
"""Jobs that run by themselves at certain times. Only managers need to know."""
AUTOSCALING = 6
"""Services that scale by themselves. Older nodes do not measure, and count as silent."""
AT_MOST_ONE = 6
"""Tasks that their nodes stop when the managers do not answer."""
VOLUME_HOMES = 6
"""Volumes that their tasks follow, and those that are to stay behind. Managers before that know no such objects."""
FENCES = 6
"""Nodes that are surely off, as an operator says. Only managers need to know."""
DRIVER_VOLUMES = 6
"""Volumes that drivers make. Managers before that know no such objects, and nodes cannot mount them."""
PEOPLE = 6
"""People with certificates of their own. Managers tell them from nodes."""
FILE_TEMPLATES = 6
"""Secrets and configs whose placeholders each task's node expands."""
SECRET_DRIVERS = 6
"""Secrets whose content a driver has. Only managers need to know."""
REFUSALS = 6
"""Nodes that refuse tasks with power over them, and say which devices they have."""
REBALANCING = 6
"""Tasks that move by themselves to nodes that came late. Only managers need to know."""
STUCK_TASKS_STOP = 6
"""Nodes whose drain stops tasks that fit nowhere else."""
VOLUME_GENERATIONS = 7
"""Markers in volume directories, their generations in the store, and an age limit for failovers."""
ACCESS_CONTROL = 8
"""The confinement of deployers' revisions, quotas and the audit log. An older node runs confined tasks unchecked."""
VERSION = ACCESS_CONTROL
"""This version; every node reports its own. Everything that is not released yet shares the newest number."""

_USUAL = Isolation()


def task_version(task: TaskSpec) -> int:
    """The lowest version that supports everything in the spec of these tasks."""
    runtime = task.runtime
    if type(runtime) is ContainerSpec and runtime.isolation != _USUAL:
        return ISOLATION
    if type(runtime) is ContainerSpec and any(map(_is_new_volume, runtime.mounts)):
        return max(VOLUME_HOMES, DRIVER_VOLUMES)
    if type(runtime) is ContainerSpec and runtime.devices:
        return DEVICES
    if task.resources.swap_bytes is not None:
        return SWAP_LIMIT
    if type(runtime) is ContainerSpec and (runtime.oom_score_adj or any(map(_is_new_bind, runtime.mounts))):
        return CONTAINER_DETAILS
    if isinstance(runtime, ContainerSpec | ProcessSpec) and runtime.health and runtime.health.start_interval_s:
        return CONTAINER_DETAILS
    if type(runtime) is ContainerSpec and (
        runtime.dns or runtime.dns_search or runtime.dns_options or runtime.pid is not PidMode.DEFAULT
    ):
        return NETWORK_OPTIONS
    if type(runtime) is ProcessSpec and runtime.health is not None:
        return PROCESS_HEALTH
    is_new = task.files or task.networks or (type(runtime) is ContainerSpec and runtime.security_opt)
    return FILES_AND_NETWORKS if is_new else FIRST_VERSION


def _is_new_volume(mount: Mount) -> bool:
    is_new = mount.type is MountType.CLUSTER or ANYWHERE in mount.options or LOGIN in mount.driver_options
    return is_new or bool(mount.subpath)


def _is_new_bind(mount: Mount) -> bool:
    return NONRECURSIVE in mount.options or CREATED in mount.options


def spec_version(spec: ServiceSpec) -> int:
    """The lowest version that supports the tasks' spec and the service's ports."""
    found = task_version(spec.task)
    if spec.at_most_one:
        return max(found, AT_MOST_ONE)
    if any(port.mode is PublishMode.INGRESS for port in spec.ports):
        return max(found, PORTS_ON_EVERY_NODE)
    return max(found, NETWORK_OPTIONS) if any(port.address for port in spec.ports) else found


def _stored_version(spec: ServiceSpec) -> int:
    """The lowest version of a manager that stores the whole spec."""
    found = spec_version(spec)
    if spec.after or spec.schedule:
        return max(found, START_ORDER, SCHEDULES)
    if spec.autoscale:
        return max(found, AUTOSCALING)
    return max(found, ENDPOINT_MODE) if spec.endpoint_mode is EndpointMode.VIP else found


def network_version(network: Network) -> int:
    """The lowest version that supports the network with its options."""
    if network.part_prefix:
        return SMALL_NETWORKS
    if network.subnet_ipv6:
        return IPV6_NETWORKS
    if network.is_encrypted:
        return TUNNELS
    return NETWORK_OPTIONS if network.is_internal or network.mtu or network.port else FILES_AND_NETWORKS


def message_version(message: object) -> int:
    """The lowest version that understands everything in a request."""
    spec, settings = getattr(message, "spec", None), getattr(message, "settings", None)
    if isinstance(spec, ServiceSpec):
        return _stored_version(spec)
    if isinstance(settings, ClusterSettings):
        return _settings_version(settings)
    if isinstance(spec, DriverVolumeSpec):
        return DRIVER_VOLUMES
    if getattr(message, "quota", None):  # of a user
        return ACCESS_CONTROL
    if getattr(message, "template", None) or getattr(message, "driver", None):  # of a secret or config
        return max(FILE_TEMPLATES, SECRET_DRIVERS)
    if getattr(message, "is_encrypted", False):
        return TUNNELS
    if getattr(message, "has_ipv6", False):  # of a network to be created
        return IPV6_NETWORKS
    is_new = getattr(message, "is_internal", False) or getattr(message, "mtu", 0)  # of a network to be created
    return NETWORK_OPTIONS if is_new else FIRST_VERSION


def _settings_version(settings: ClusterSettings) -> int:
    if settings.rebalances:
        return REBALANCING
    if settings.address_pools:
        return ADDRESS_POOLS
    if settings.autolock:
        return LOCKED_MANAGERS
    if settings.tunnel_key_expiry_s != ClusterSettings().tunnel_key_expiry_s:
        return TUNNELS
    return NETWORK_OPTIONS if settings.data_path_port else FIRST_VERSION


def _volume_version(volume: Volume) -> int:
    has_generations = volume.directories or any(home.generation for home in volume.homes)
    return VOLUME_GENERATIONS if has_generations or volume.copies.rule.max_age_s is not None else VOLUME_HOMES


def group_version(group: Group) -> int:
    """The lowest version of a manager that can apply the group."""
    found = FIRST_VERSION
    for change in group:
        if isinstance(change, AppendAudit):
            found = max(found, ACCESS_CONTROL)
        if isinstance(change, Create | Update):
            if isinstance(change.object, Cluster):
                found = max(found, _settings_version(change.object.settings))
                found = max(found, ROOT_ROTATION if change.object.rotation or change.object.signers else FIRST_VERSION)
                found = max(found, LOCKED_MANAGERS if change.object.lock.generation else FIRST_VERSION)
                found = max(found, LIMITED_TOKENS if change.object.limited_tokens else FIRST_VERSION)
                found = max(found, RETIRED_CERTIFICATES if change.object.certificates_since else FIRST_VERSION)
                found = max(found, PEOPLE if change.object.people else FIRST_VERSION)
                has_quotas = any(person.quota for person in change.object.people)
                found = max(found, ACCESS_CONTROL if has_quotas else FIRST_VERSION)
            if isinstance(change.object, Node) and change.object.spec.refuses:
                found = max(found, REFUSALS)
            if isinstance(change.object, Node) and change.object.spec.stops_stuck:
                found = max(found, STUCK_TASKS_STOP)
            if isinstance(change.object, Node) and change.object.fenced_at:
                found = max(found, FENCES)
            if isinstance(change.object, Node) and change.object.tunnel_generation:
                found = max(found, TUNNELS)
            if isinstance(change.object, ClusterFile):
                found = max(found, FILE_TEMPLATES if change.object.template else FILES_AND_NETWORKS)
                found = max(found, SECRET_DRIVERS if change.object.driver else FIRST_VERSION)
            if isinstance(change.object, Network):
                found = max(found, ATTACHABLE_NETWORKS if change.object.is_attachable else FIRST_VERSION)
                is_even = part_prefix(change.object.subnet) != PART_PREFIX
                found = max(found, NETWORK_OPTIONS if is_even else FIRST_VERSION, network_version(change.object))
            if isinstance(change.object, Volume):
                found = max(found, _volume_version(change.object))
            if isinstance(change.object, DriverVolume):
                found = max(found, DRIVER_VOLUMES)
            if isinstance(change.object, Revision):
                found = max(found, _stored_version(change.object.spec))
                found = max(found, ACCESS_CONTROL if change.object.spec.confinement else FIRST_VERSION)
    return found
