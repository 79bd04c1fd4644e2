"""The version rules of protocol 12, written out case by case as the reference for the declared gates. Do not extend them."""

from __future__ import annotations

from swarm.model.addresses.subnets import NODE_RANGE_PREFIX, get_default_range_prefix
from swarm.model.alerts import Alert, Webhook
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import AppendAudit, Create, Transaction, Update
from swarm.model.failures import TaskFailure
from swarm.model.features import Feature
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
from swarm.model.specs.cron import has_seconds_or_interval
from swarm.model.stacks import Release, Stack, StackDeclaration, StackPart
from swarm.model.states import EndpointMode, MountType, PidMode, PublishMode
from swarm.model.templates.files import has_basic_syntax
from swarm.model.templates.specs import has_only_basic_templates, make_admission_budget
from swarm.model.volumes.archives import VolumeArchiveSpec
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.markers import PromotionSource
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION

_DEFAULT_ISOLATION = Isolation()


def compute_task_version(task: TaskSpec) -> int:
    """Return the lowest protocol version that supports everything in a task spec."""
    # The features are tested from newest to oldest, so the first match is the highest version.
    runtime = task.runtime
    if type(runtime) is ContainerSpec and runtime.cpuset:
        return Feature.CPUSET
    if type(runtime) is ContainerSpec and any(
        mount.type is MountType.CLUSTER and mount.subpath for mount in runtime.mounts
    ):
        return Feature.CSI_DIRECTORIES
    if type(runtime) is ContainerSpec and _uses_newer_device_feature(runtime):
        return Feature.GPU_VENDORS
    if type(runtime) is ContainerSpec and runtime.isolation != _DEFAULT_ISOLATION:
        return Feature.ISOLATION
    if type(runtime) is ContainerSpec and any(map(_uses_newer_volume_feature, runtime.mounts)):
        return max(Feature.VOLUME_AFFINITY, Feature.CSI_VOLUMES)
    if type(runtime) is ContainerSpec and runtime.devices:
        return Feature.DEVICES
    if task.resources.swap_bytes is not None:
        return Feature.SWAP_LIMIT
    if type(runtime) is ContainerSpec and (runtime.oom_score_adj or any(map(_uses_newer_bind_option, runtime.mounts))):
        return Feature.CONTAINER_DETAILS
    if isinstance(runtime, ContainerSpec | ProcessSpec) and runtime.health and runtime.health.start_interval_s:
        return Feature.CONTAINER_DETAILS
    if type(runtime) is ContainerSpec and (
        runtime.dns or runtime.dns_search or runtime.dns_options or runtime.pid is not PidMode.DEFAULT
    ):
        return Feature.NETWORK_OPTIONS
    if type(runtime) is ProcessSpec and runtime.health is not None:
        return Feature.PROCESS_HEALTH
    is_new = task.files or task.networks or (type(runtime) is ContainerSpec and runtime.security_opt)
    return Feature.FILES_AND_NETWORKS if is_new else FIRST_PROTOCOL_VERSION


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
    version = compute_task_version(spec.task)
    if any(route.port for route in spec.routes):
        return max(version, Feature.ROUTES)
    if spec.at_most_one:
        return max(version, Feature.AT_MOST_ONE)
    if any(port.mode is PublishMode.INGRESS for port in spec.ports):
        return max(version, Feature.INGRESS_PORTS)
    return max(version, Feature.NETWORK_OPTIONS) if any(port.address for port in spec.ports) else version


def _compute_manager_version(spec: ServiceSpec) -> int:
    """Return the lowest protocol version that a manager needs in order to store the whole spec."""
    version = compute_spec_version(spec)
    if type(spec.task.runtime) is ContainerSpec and spec.task.runtime.isolation.gpu_driver:
        return max(version, Feature.GPU_VENDORS)
    if spec.schedule and has_seconds_or_interval(spec.schedule.times):
        return max(version, Feature.CRON_INTERVALS)
    if spec.routes:
        return max(version, Feature.ROUTES)
    if spec.time_limit_s is not None:
        return max(version, Feature.JOB_TIME_LIMIT)
    if spec.after or spec.schedule:
        return max(version, Feature.START_ORDER, Feature.SCHEDULES)
    if spec.autoscale:
        return max(version, Feature.AUTOSCALING)
    return max(version, Feature.ENDPOINT_MODE) if spec.endpoint_mode is EndpointMode.VIP else version


def compute_network_version(network: Network) -> int:
    """Return the lowest protocol version that supports the network and its options."""
    if network.part_prefix:
        return Feature.SMALL_NETWORKS
    if network.subnet_ipv6:
        return Feature.IPV6_NETWORKS
    if network.is_encrypted:
        return Feature.TUNNELS
    return Feature.NETWORK_OPTIONS if network.is_internal or network.mtu or network.port else Feature.FILES_AND_NETWORKS


def compute_message_version(message: object) -> int:
    """Return the lowest protocol version that understands everything in a request."""
    version = _compute_field_version(message)
    return max(version, Feature.GO_TEMPLATES) if _has_new_templates(message) else version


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
        return Feature.PORT_FORWARD
    if isinstance(getattr(message, "wanted", None), OneOffSpec):
        return Feature.ONE_OFF_TASKS
    if isinstance(getattr(message, "wanted", None), VolumeArchiveSpec):
        return Feature.BACKUPS
    if getattr(message, "quota", None):  # a request that changes a user
        return Feature.ACCESS_CONTROL
    if getattr(message, "template", None) or getattr(message, "driver", None):  # a request for a secret or config
        return max(Feature.FILE_TEMPLATES, Feature.SECRET_DRIVERS)
    if getattr(message, "is_encrypted", False):
        return Feature.TUNNELS
    if getattr(message, "has_ipv6", False):  # a request that creates a network
        return Feature.IPV6_NETWORKS
    is_new = getattr(message, "is_internal", False) or getattr(message, "mtu", 0)  # a request that creates a network
    return Feature.NETWORK_OPTIONS if is_new else FIRST_PROTOCOL_VERSION


def _compute_stack_version(declaration: StackDeclaration) -> int:
    """Return the lowest protocol version that a manager needs for a stack, beyond its support for stack releases."""
    versions = [
        *map(_compute_manager_version, declaration.services),
        *map(_compute_csi_volume_version, declaration.volumes),
        Feature.BACKUPS if declaration.backups else FIRST_PROTOCOL_VERSION,
    ]
    return max((version for version in versions if version > Feature.RELEASES), default=FIRST_PROTOCOL_VERSION)


def _compute_settings_version(settings: ClusterSettings) -> int:
    if settings.ingress != IngressSettings():
        return Feature.ROUTES
    if settings.rebalances:
        return Feature.REBALANCING
    if settings.address_pools:
        return Feature.ADDRESS_POOLS
    if settings.autolock:
        return Feature.LOCKED_MANAGERS
    if settings.tunnel_key_expiry_s != ClusterSettings().tunnel_key_expiry_s:
        return Feature.TUNNELS
    return Feature.NETWORK_OPTIONS if settings.data_path_port else FIRST_PROTOCOL_VERSION


def _compute_csi_volume_version(spec: CsiVolumeSpec) -> int:
    return Feature.CSI_DIRECTORIES if spec.file_owner else Feature.CSI_VOLUMES


def _compute_volume_version(volume: Volume) -> int:
    if any(primary.promotion and primary.promotion.source is PromotionSource.STAGED for primary in volume.homes):
        return Feature.BACKUPS
    if volume.backup is not None or volume.recovery is not None:
        return Feature.BACKUPS
    has_generations = volume.directories or any(primary.generation for primary in volume.homes)
    return (
        Feature.VOLUME_GENERATIONS
        if has_generations or volume.copies.rule.max_age_s is not None
        else Feature.VOLUME_AFFINITY
    )


def compute_transaction_version(transaction: Transaction) -> int:
    """Return the lowest protocol version that a manager needs in order to apply the transaction."""
    version = FIRST_PROTOCOL_VERSION
    for change in transaction:
        if isinstance(change, AppendAudit):
            version = max(version, Feature.ACCESS_CONTROL)
        if isinstance(change, Create | Update):
            if isinstance(change.object, Cluster):
                version = max(version, _compute_settings_version(change.object.settings))
                version = max(
                    version,
                    Feature.ROOT_ROTATION
                    if change.object.rotation or change.object.signers
                    else FIRST_PROTOCOL_VERSION,
                )
                version = max(
                    version, Feature.LOCKED_MANAGERS if change.object.lock.generation else FIRST_PROTOCOL_VERSION
                )
                version = max(
                    version, Feature.LIMITED_TOKENS if change.object.limited_tokens else FIRST_PROTOCOL_VERSION
                )
                version = max(
                    version,
                    Feature.RETIRED_CERTIFICATES if change.object.certificates_since else FIRST_PROTOCOL_VERSION,
                )
                version = max(version, Feature.USER_ACCOUNTS if change.object.people else FIRST_PROTOCOL_VERSION)
                has_quotas = any(user.quota for user in change.object.people)
                version = max(version, Feature.ACCESS_CONTROL if has_quotas else FIRST_PROTOCOL_VERSION)
                has_tokens = any(user.access_tokens or user.backdated_logins for user in change.object.people)
                version = max(version, Feature.ACCESS_TOKENS if has_tokens else FIRST_PROTOCOL_VERSION)
            if isinstance(change.object, Node) and change.object.spec.refuses:
                version = max(version, Feature.REFUSED_PRIVILEGES)
            if isinstance(change.object, Node) and change.object.spec.stops_stuck:
                version = max(version, Feature.STUCK_TASKS_STOP)
            if isinstance(change.object, Node) and change.object.fenced_at:
                version = max(version, Feature.NODE_FENCING)
            if isinstance(change.object, Node) and change.object.tunnel_generation:
                version = max(version, Feature.TUNNELS)
            if isinstance(change.object, ClusterFile):
                version = max(version, Feature.FILE_TEMPLATES if change.object.template else Feature.FILES_AND_NETWORKS)
                version = max(version, Feature.SECRET_DRIVERS if change.object.driver else FIRST_PROTOCOL_VERSION)
            if isinstance(change.object, Network):
                version = max(
                    version, Feature.ATTACHABLE_NETWORKS if change.object.is_attachable else FIRST_PROTOCOL_VERSION
                )
                is_even = get_default_range_prefix(change.object.subnet) != NODE_RANGE_PREFIX
                version = max(
                    version,
                    Feature.NETWORK_OPTIONS if is_even else FIRST_PROTOCOL_VERSION,
                    compute_network_version(change.object),
                )
            if isinstance(change.object, Task) and change.object.one_off is not None:
                version = max(version, Feature.ONE_OFF_TASKS)
            if isinstance(change.object, Volume):
                version = max(version, _compute_volume_version(change.object))
            if isinstance(change.object, Service) and change.object.is_dormant:
                version = max(version, Feature.DORMANT_JOBS)
            if isinstance(change.object, TaskFailure):
                version = max(version, Feature.TASK_FAILURES)
            if isinstance(change.object, Alert | Webhook):
                version = max(version, Feature.ALERTS)
            if isinstance(change.object, HostCertificate | AcmeAccount | AcmeRateBucket):
                version = max(version, Feature.ROUTES)
            if isinstance(change.object, BackupTarget | BackupRepository | Backup | BackupOperation):
                version = max(version, Feature.BACKUPS)
            if isinstance(change.object, CsiVolume):
                version = max(version, _compute_csi_volume_version(change.object.spec))
            if isinstance(change.object, Stack | Release | StackPart):
                version = max(version, Feature.RELEASES)
            if isinstance(change.object, StackPart):
                version = max(version, _compute_stack_version(change.object.content))
            if isinstance(change.object, StackPart) and any(
                it.image_platforms for it in change.object.content.services
            ):
                version = max(version, Feature.IMAGE_PLATFORMS)
            if isinstance(change.object, Revision) and change.object.spec.image_platforms:
                version = max(version, Feature.IMAGE_PLATFORMS)
            if isinstance(change.object, Revision):
                version = max(version, _compute_manager_version(change.object.spec))
                version = max(
                    version, Feature.ACCESS_CONTROL if change.object.spec.confinement else FIRST_PROTOCOL_VERSION
                )
    return version
