"""Records which protocol version introduced each feature. Clusters are upgraded node by node, so versions can be mixed.

A node ignores fields that it does not know, and a manager halts on a kind of object that it does not know. Such data is
therefore withheld: an older manager is not asked to store it, and an older node does not run it. Purely informational
fields, such as the time at which a task started running, may be lost and have no version here.
"""

from __future__ import annotations

from swarm.model.addresses.subnets import NODE_RANGE_PREFIX, get_default_range_prefix
from swarm.model.alerts import Alert, Webhook
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import AppendAudit, Create, Transaction, Update
from swarm.model.cron.crontab import has_seconds_or_interval
from swarm.model.failures import TaskFailure
from swarm.model.features import VERSION as VERSION
from swarm.model.features import Reader
from swarm.model.gates import compute_version
from swarm.model.gpus import NVIDIA, is_cdi_name
from swarm.model.objects import Cluster, ClusterFile, Network, Node, Revision, Service, Task, Volume
from swarm.model.one_off import OneOffSpec
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    FIRST_PROTOCOL_VERSION,
    ClusterSettings,
    ContainerSpec,
    CsiVolumeSpec,
    IngressSettings,
    Isolation,
    Mount,
    ProcessSpec,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.stacks import Release, Stack, StackDeclaration, StackPart
from swarm.model.states import EndpointMode, MountType, PidMode, PublishMode
from swarm.model.templates.files import has_basic_syntax
from swarm.model.templates.specs import has_only_basic_templates, make_admission_budget
from swarm.model.volumes.archives import VolumeArchiveSpec
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.markers import PromotionSource
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION

FILES_AND_NETWORKS_VERSION = 2
"""The version that added secrets, configs, networks and container security options."""
NETWORK_OPTIONS_VERSION = 3
"""The version that added network options, small subnets, ports bound to one address, and containers' DNS and PID settings."""
PROCESS_HEALTH_VERSION = 3
"""The version that added health checks for plain processes."""
ENDPOINT_MODE_VERSION = 4
"""The version that added virtual IPs for services. Managers store the virtual IPs. An older node resolves a service's
name to its tasks' addresses instead.
"""
INGRESS_PORTS_VERSION = 4
"""The version that added the routing mesh, which publishes ports on every node."""
CONTAINER_DETAILS_VERSION = 4
"""The version that added the OOM score adjustment, the health check start interval, and bind mount options."""
ATTACHABLE_NETWORKS_VERSION = 4
"""The version that added attachable networks, which every node joins. Only managers need to support it."""
SWAP_LIMIT_VERSION = 4
"""The version that added swap limits."""
TUNNELS_VERSION = 4
"""The version that added encrypted tunnels between nodes, networks that require them, and tunnel key rotation."""
ROOT_ROTATION_VERSION = 4
"""The version that added root rotation and external CAs."""
LOCKED_MANAGERS_VERSION = 4
"""The version that added autolock, with which managers encrypt their data with an unlock key."""
LIMITED_TOKENS_VERSION = 4
"""The version that added join tokens that expire or have a limited number of uses."""
IPV6_NETWORKS_VERSION = 4
"""The version that added IPv6 networks."""
NODE_DIAGNOSTICS_VERSION = 4
"""The version in which nodes began to run self-checks for `swarm doctor`."""
RETIRED_CERTIFICATES_VERSION = 5
"""The version that added the revocation of managers' certificates before they expire."""
DEVICES_VERSION = 5
"""The version that added access to a node's devices from containers."""
ADDRESS_POOLS_VERSION = 6
"""The version that added custom address pools for network subnets."""
SMALL_NETWORKS_VERSION = 6
"""The version that added networks whose node range size is stored rather than derived from the subnet."""
ISOLATION_VERSION = 6
"""The version that added privileged containers, host namespaces, GPUs and alternative OCI runtimes."""
START_ORDER_VERSION = 6
"""The version that added start dependencies between services. Only managers need to support it."""
SCHEDULES_VERSION = 6
"""The version that added cron schedules for jobs. Only managers need to support it."""
AUTOSCALING_VERSION = 6
"""The version that added autoscaling. Older nodes send no metric samples, and are treated as not responding."""
AT_MOST_ONE_VERSION = 6
"""The version that added at-most-one tasks, which a node stops when the managers do not respond."""
VOLUME_AFFINITY_VERSION = 6
"""The version that added volume affinity, and the option to disable it. Older managers do not know volume objects."""
NODE_FENCING_VERSION = 6
"""The version that added fencing, by which an operator confirms that a node is off. Only managers need to support it."""
CSI_VOLUMES_VERSION = 6
"""The version that added CSI volumes. Older managers do not know these objects, and older nodes cannot mount them."""
USER_ACCOUNTS_VERSION = 6
"""The version that added users with their own certificates, which managers distinguish from nodes."""
FILE_TEMPLATES_VERSION = 6
"""The version that added templated secrets and configs, which each task's node expands."""
SECRET_DRIVERS_VERSION = 6
"""The version that added secrets whose content comes from a driver. Only managers need to support it."""
REFUSED_PRIVILEGES_VERSION = 6
"""The version in which nodes began to report their devices and could refuse tasks that need host privileges."""
REBALANCING_VERSION = 6
"""The version that added automatic rebalancing onto newly available nodes. Only managers need to support it."""
STUCK_TASKS_STOP_VERSION = 6
"""The version that added the option for a drain to stop tasks that fit on no other node."""
VOLUME_GENERATIONS_VERSION = 7
"""The version that added marker files that identify a volume's data, volume generations in the store, and a limit on
the age of a replica for failover.
"""
ACCESS_CONTROL_VERSION = 8
"""The version that added confinement of deployers' revisions, quotas and the audit log.

An older node runs confined tasks without checking them.
"""
TASK_FAILURES_VERSION = 9
"""The version that added the records of failed tasks. Older managers do not know these objects."""
DORMANT_JOBS_VERSION = 9
"""The version that added dormant jobs. An older manager would drop the flag, and run the job once it leads."""
JOB_TIME_LIMIT_VERSION = 9
"""The version that added time limits for job runs. Only managers need to support it."""
PREFETCH_VERSION = 9
"""The version in which nodes began to pull an update's image before the old task stops. An update does not wait for the
image on an older node, or while a manager is older.
"""
ALERTS_VERSION = 9
"""The version that added alerts and webhooks. Older managers do not know these objects, and older nodes do not report
nearly full disks.
"""
ONE_OFF_TASKS_VERSION = 9
"""The version that added one-off tasks. An older manager or node would treat such a task as a replica."""
RELEASES_VERSION = 9
"""The version that added stacks and their releases to the store. Older managers do not know these objects."""
ACCESS_TOKENS_VERSION = 9
"""The version that added users' access tokens, login records, and credentials in audit records. Only managers need to
support it.
"""
IMAGE_UPLOADS_VERSION = 9
"""The version that added image uploads over a login, and the platforms and additional names of a node's images."""
PORT_FORWARD_VERSION = 9
"""The version that added port forwarding. The task's node and each manager on the route need to support it."""
ROUTES_VERSION = 10
"""The version that added routes, hidden ports, and the certificates of routed hosts. Older managers do not know these
objects, and older nodes run no proxy.
"""
BACKUPS_VERSION = 11
"""The version that added backup targets, and backups, restores, exports and imports of volumes. Older managers do not know
these objects, and older nodes run no backup jobs.
"""
CRON_INTERVALS_VERSION = 12
"""The version that added `@every` schedules and the seconds field. An older leader could not parse them."""
CSI_DIRECTORIES_VERSION = 12
"""The version that added owners and subpaths for CSI volumes. An older manager would drop the owner, and an older node
would ignore it and mount the whole volume.
"""
GO_TEMPLATES_VERSION = 12
"""The version that added Go's full template language. Older nodes reject or misread anything but basic templates, and an
older leader would assign them such tasks. See `FileTable.compute_template_version`.
"""
IMAGE_PLATFORMS_VERSION = 12
"""The version that added the platforms of a registry's image to a service's spec. Only managers need to support it."""
GPU_VENDORS_VERSION = 12
"""The version that added the vendors and capabilities of GPUs, and CDI devices. An older node can still run a task that
only asks for NVIDIA, because the leader chooses its GPUs.
"""
CPUSET_VERSION = 12
"""The version that added CPU sets. An older manager would drop the set, and an older node would use all of its CPUs."""

_DEFAULT_ISOLATION = Isolation()


def compute_task_version(task: TaskSpec) -> int:
    """Return the lowest protocol version that supports everything in a task spec."""
    # The features are tested from newest to oldest, so the first match is the highest version.
    runtime = task.runtime
    if type(runtime) is ContainerSpec and runtime.cpuset:
        return CPUSET_VERSION
    if type(runtime) is ContainerSpec and any(
        mount.type is MountType.CLUSTER and mount.subpath for mount in runtime.mounts
    ):
        return CSI_DIRECTORIES_VERSION
    if type(runtime) is ContainerSpec and _uses_newer_device_feature(runtime):
        return GPU_VENDORS_VERSION
    if type(runtime) is ContainerSpec and runtime.isolation != _DEFAULT_ISOLATION:
        return ISOLATION_VERSION
    if type(runtime) is ContainerSpec and any(map(_uses_newer_volume_feature, runtime.mounts)):
        return max(VOLUME_AFFINITY_VERSION, CSI_VOLUMES_VERSION)
    if type(runtime) is ContainerSpec and runtime.devices:
        return DEVICES_VERSION
    if task.resources.swap_bytes is not None:
        return SWAP_LIMIT_VERSION
    if type(runtime) is ContainerSpec and (runtime.oom_score_adj or any(map(_uses_newer_bind_option, runtime.mounts))):
        return CONTAINER_DETAILS_VERSION
    if isinstance(runtime, ContainerSpec | ProcessSpec) and runtime.health and runtime.health.start_interval_s:
        return CONTAINER_DETAILS_VERSION
    if type(runtime) is ContainerSpec and (
        runtime.dns or runtime.dns_search or runtime.dns_options or runtime.pid is not PidMode.DEFAULT
    ):
        return NETWORK_OPTIONS_VERSION
    if type(runtime) is ProcessSpec and runtime.health is not None:
        return PROCESS_HEALTH_VERSION
    is_new = task.files or task.networks or (type(runtime) is ContainerSpec and runtime.security_opt)
    return FILES_AND_NETWORKS_VERSION if is_new else FIRST_PROTOCOL_VERSION


def _uses_newer_volume_feature(mount: Mount) -> bool:
    is_new = (
        mount.type is MountType.CLUSTER
        or ANYWHERE_VOLUME_OPTION in mount.options
        or CREDENTIALS_OPTION in mount.driver_options
    )
    return is_new or bool(mount.subpath)


def _uses_newer_device_feature(container: ContainerSpec) -> bool:
    isolation = container.isolation
    return (
        isolation.gpu_driver not in ("", NVIDIA)
        or bool(isolation.gpu_capabilities)
        or any(map(is_cdi_name, container.devices))
    )


def _uses_newer_bind_option(mount: Mount) -> bool:
    return BIND_NONRECURSIVE in mount.options or BIND_CREATE_SOURCE in mount.options


def compute_spec_version(spec: ServiceSpec) -> int:
    """Return the lowest protocol version that a node needs in order to support the service's task spec, its published
    ports and the routing mesh ports of its routes.
    """
    version = max(compute_task_version(spec.task), compute_version(spec, Reader.NODE))
    if any(route.port for route in spec.routes):
        return max(version, ROUTES_VERSION)
    if spec.at_most_one:
        return max(version, AT_MOST_ONE_VERSION)
    if any(port.mode is PublishMode.INGRESS for port in spec.ports):
        return max(version, INGRESS_PORTS_VERSION)
    return max(version, NETWORK_OPTIONS_VERSION) if any(port.address for port in spec.ports) else version


def _compute_manager_version(spec: ServiceSpec) -> int:
    """Return the lowest protocol version that a manager needs in order to store the whole spec."""
    version = max(compute_spec_version(spec), compute_version(spec, Reader.MANAGER))
    if type(spec.task.runtime) is ContainerSpec and spec.task.runtime.isolation.gpu_driver:
        return max(version, GPU_VENDORS_VERSION)
    if spec.schedule and has_seconds_or_interval(spec.schedule.times):
        return max(version, CRON_INTERVALS_VERSION)
    if spec.routes:
        return max(version, ROUTES_VERSION)
    if spec.time_limit_s is not None:
        return max(version, JOB_TIME_LIMIT_VERSION)
    if spec.after or spec.schedule:
        return max(version, START_ORDER_VERSION, SCHEDULES_VERSION)
    if spec.autoscale:
        return max(version, AUTOSCALING_VERSION)
    return max(version, ENDPOINT_MODE_VERSION) if spec.endpoint_mode is EndpointMode.VIP else version


def compute_network_version(network: Network) -> int:
    """Return the lowest protocol version that supports the network and its options."""
    if network.part_prefix:
        return SMALL_NETWORKS_VERSION
    if network.subnet_ipv6:
        return IPV6_NETWORKS_VERSION
    if network.is_encrypted:
        return TUNNELS_VERSION
    return NETWORK_OPTIONS_VERSION if network.is_internal or network.mtu or network.port else FILES_AND_NETWORKS_VERSION


def compute_message_version(message: object) -> int:
    """Return the lowest protocol version that understands everything in a request."""
    version = _compute_field_version(message)
    return max(version, GO_TEMPLATES_VERSION) if _has_new_templates(message) else version


def _has_new_templates(message: object) -> bool:
    """Return True if a request has a spec, secret or config with a template that is not basic."""
    declaration = getattr(message, "declaration", None)
    if isinstance(declaration, StackDeclaration):
        specs, files = declaration.services, [file.data for file in declaration.files if file.template]
    else:
        spec, data = getattr(message, "spec", None), getattr(message, "data", None)
        specs = (spec,) if isinstance(spec, ServiceSpec) else ()
        files = [data] if isinstance(data, bytes) and getattr(message, "template", None) else []
    if not specs and not files:
        return False
    # A manager computes this when it forwards a request that nobody has validated yet, so all parts share one budget.
    budget = make_admission_budget()
    return any(not has_only_basic_templates(it, budget) for it in specs) or any(
        not has_basic_syntax(it, budget) for it in files
    )


def _compute_field_version(message: object) -> int:
    spec, settings = getattr(message, "spec", None), getattr(message, "settings", None)
    if isinstance(spec, ServiceSpec):
        return _compute_manager_version(spec)
    if isinstance(settings, ClusterSettings):
        return _compute_settings_version(settings)
    if isinstance(declaration := getattr(message, "declaration", None), StackDeclaration):
        return _compute_stack_version(declaration)
    if isinstance(spec, CsiVolumeSpec):
        return _compute_csi_volume_version(spec)
    if hasattr(getattr(message, "wanted", None), "port"):  # an exec request that forwards a port
        return PORT_FORWARD_VERSION
    if isinstance(getattr(message, "wanted", None), OneOffSpec):
        return ONE_OFF_TASKS_VERSION
    if isinstance(getattr(message, "wanted", None), VolumeArchiveSpec):
        return BACKUPS_VERSION
    if getattr(message, "quota", None):  # a request that changes a user
        return ACCESS_CONTROL_VERSION
    if getattr(message, "template", None) or getattr(message, "driver", None):  # a request for a secret or config
        return max(FILE_TEMPLATES_VERSION, SECRET_DRIVERS_VERSION)
    if getattr(message, "is_encrypted", False):
        return TUNNELS_VERSION
    if getattr(message, "has_ipv6", False):  # a request that creates a network
        return IPV6_NETWORKS_VERSION
    is_new = getattr(message, "is_internal", False) or getattr(message, "mtu", 0)  # a request that creates a network
    return NETWORK_OPTIONS_VERSION if is_new else FIRST_PROTOCOL_VERSION


def _compute_stack_version(declaration: StackDeclaration) -> int:
    """Return the lowest protocol version that a manager needs for a stack, beyond its support for stack releases."""
    versions = [
        *map(_compute_manager_version, declaration.services),
        *map(_compute_csi_volume_version, declaration.volumes),
        BACKUPS_VERSION if declaration.backups else FIRST_PROTOCOL_VERSION,
    ]
    return max((version for version in versions if version > RELEASES_VERSION), default=FIRST_PROTOCOL_VERSION)


def _compute_settings_version(settings: ClusterSettings) -> int:
    if settings.ingress != IngressSettings():
        return ROUTES_VERSION
    if settings.rebalances:
        return REBALANCING_VERSION
    if settings.address_pools:
        return ADDRESS_POOLS_VERSION
    if settings.autolock:
        return LOCKED_MANAGERS_VERSION
    if settings.tunnel_key_expiry_s != ClusterSettings().tunnel_key_expiry_s:
        return TUNNELS_VERSION
    return NETWORK_OPTIONS_VERSION if settings.data_path_port else FIRST_PROTOCOL_VERSION


def _compute_csi_volume_version(spec: CsiVolumeSpec) -> int:
    return CSI_DIRECTORIES_VERSION if spec.file_owner else CSI_VOLUMES_VERSION


def _compute_volume_version(volume: Volume) -> int:
    if any(primary.promotion and primary.promotion.source is PromotionSource.STAGED for primary in volume.homes):
        return BACKUPS_VERSION
    if volume.backup is not None or volume.recovery is not None:
        return BACKUPS_VERSION
    has_generations = volume.directories or any(primary.generation for primary in volume.homes)
    return (
        VOLUME_GENERATIONS_VERSION
        if has_generations or volume.copies.rule.max_age_s is not None
        else VOLUME_AFFINITY_VERSION
    )


def compute_transaction_version(transaction: Transaction) -> int:
    """Return the lowest protocol version that a manager needs in order to apply the transaction."""
    version = compute_version(transaction, Reader.STORE)
    for change in transaction:
        if isinstance(change, AppendAudit):
            version = max(version, ACCESS_CONTROL_VERSION)
        if isinstance(change, Create | Update):
            if isinstance(change.object, Cluster):
                version = max(version, _compute_settings_version(change.object.settings))
                version = max(
                    version,
                    ROOT_ROTATION_VERSION
                    if change.object.rotation or change.object.signers
                    else FIRST_PROTOCOL_VERSION,
                )
                version = max(
                    version, LOCKED_MANAGERS_VERSION if change.object.lock.generation else FIRST_PROTOCOL_VERSION
                )
                version = max(
                    version, LIMITED_TOKENS_VERSION if change.object.limited_tokens else FIRST_PROTOCOL_VERSION
                )
                version = max(
                    version,
                    RETIRED_CERTIFICATES_VERSION if change.object.certificates_since else FIRST_PROTOCOL_VERSION,
                )
                version = max(version, USER_ACCOUNTS_VERSION if change.object.people else FIRST_PROTOCOL_VERSION)
                has_quotas = any(user.quota for user in change.object.people)
                version = max(version, ACCESS_CONTROL_VERSION if has_quotas else FIRST_PROTOCOL_VERSION)
                has_tokens = any(user.access_tokens or user.backdated_logins for user in change.object.people)
                version = max(version, ACCESS_TOKENS_VERSION if has_tokens else FIRST_PROTOCOL_VERSION)
            if isinstance(change.object, Node) and change.object.spec.refuses:
                version = max(version, REFUSED_PRIVILEGES_VERSION)
            if isinstance(change.object, Node) and change.object.spec.stops_stuck:
                version = max(version, STUCK_TASKS_STOP_VERSION)
            if isinstance(change.object, Node) and change.object.fenced_at:
                version = max(version, NODE_FENCING_VERSION)
            if isinstance(change.object, Node) and change.object.tunnel_generation:
                version = max(version, TUNNELS_VERSION)
            if isinstance(change.object, ClusterFile):
                version = max(version, FILE_TEMPLATES_VERSION if change.object.template else FILES_AND_NETWORKS_VERSION)
                version = max(version, SECRET_DRIVERS_VERSION if change.object.driver else FIRST_PROTOCOL_VERSION)
            if isinstance(change.object, Network):
                version = max(
                    version, ATTACHABLE_NETWORKS_VERSION if change.object.is_attachable else FIRST_PROTOCOL_VERSION
                )
                is_even = get_default_range_prefix(change.object.subnet) != NODE_RANGE_PREFIX
                version = max(
                    version,
                    NETWORK_OPTIONS_VERSION if is_even else FIRST_PROTOCOL_VERSION,
                    compute_network_version(change.object),
                )
            if isinstance(change.object, Task) and change.object.one_off is not None:
                version = max(version, ONE_OFF_TASKS_VERSION)
            if isinstance(change.object, Volume):
                version = max(version, _compute_volume_version(change.object))
            if isinstance(change.object, Service) and change.object.is_dormant:
                version = max(version, DORMANT_JOBS_VERSION)
            if isinstance(change.object, TaskFailure):
                version = max(version, TASK_FAILURES_VERSION)
            if isinstance(change.object, Alert | Webhook):
                version = max(version, ALERTS_VERSION)
            if isinstance(change.object, HostCertificate | AcmeAccount | AcmeRateBucket):
                version = max(version, ROUTES_VERSION)
            if isinstance(change.object, BackupTarget | BackupRepository | Backup | BackupOperation):
                version = max(version, BACKUPS_VERSION)
            if isinstance(change.object, CsiVolume):
                version = max(version, _compute_csi_volume_version(change.object.spec))
            if isinstance(change.object, Stack | Release | StackPart):
                version = max(version, RELEASES_VERSION)
            if isinstance(change.object, StackPart):
                version = max(version, _compute_stack_version(change.object.content))
            if isinstance(change.object, StackPart) and any(
                it.image_platforms for it in change.object.content.services
            ):
                version = max(version, IMAGE_PLATFORMS_VERSION)
            if isinstance(change.object, Revision) and change.object.spec.image_platforms:
                version = max(version, IMAGE_PLATFORMS_VERSION)
            if isinstance(change.object, Revision):
                version = max(version, _compute_manager_version(change.object.spec))
                version = max(
                    version, ACCESS_CONTROL_VERSION if change.object.spec.confinement else FIRST_PROTOCOL_VERSION
                )
    return version
