"""Defines the specs that users write: the desired state of services, nodes and the cluster. All are frozen, slotted
classes.

Specs are hashable, so that the store can share equal ones; mappings count for equality but not for the hash. Every
field has a default that matches Docker Swarm's behavior, so that fields can be added while old data stays readable.
Durations are in seconds, sizes in bytes, and CPU in nano-CPUs (10**9 is one core).
"""

from swarm.model.specs.autoscale import Autoscale, MetricKind, ScaleMetric
from swarm.model.specs.confinement import Confinement
from swarm.model.specs.cron import CronSchedule, OverlapPolicy
from swarm.model.specs.csi_volumes import CsiPluginDescription, CsiVolumeSpec, Topology
from swarm.model.specs.nodes import (
    FIRST_PROTOCOL_VERSION,
    NEW_CLUSTER_HEARTBEAT_S,
    NEW_CLUSTER_SETTINGS,
    ClusterSettings,
    HostedImage,
    NodeDescription,
    NodeSpec,
    RaftSettings,
    StandaloneContainer,
    TunnelKey,
)
from swarm.model.specs.runtimes import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    BIND_PROPAGATIONS,
    EXTERNAL_VOLUME_OPTION,
    NO_ENTRYPOINT,
    ContainerSpec,
    GenericSpec,
    HealthCheck,
    Isolation,
    Labels,
    Mount,
    ProcessSpec,
    RuntimeSpec,
)
from swarm.model.specs.services import (
    CONTAINER_SECRETS_DIR,
    LATEST_FILE_NUMBER,
    NANO_CPUS_PER_CORE,
    NO_RESOURCES,
    RESTART_DELAY_S,
    STOP_GRACE_S,
    FileReference,
    GenericResource,
    Global,
    GlobalJob,
    LogDriver,
    NetworkAttachment,
    Placement,
    Platform,
    Port,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarm.model.specs.start_order import Dependency, StartCondition
from swarm.moved import add_released_names

__all__ = [
    "ANYWHERE_VOLUME_OPTION",
    "BIND_CREATE_SOURCE",
    "BIND_NONRECURSIVE",
    "BIND_PROPAGATIONS",
    "CONTAINER_SECRETS_DIR",
    "EXTERNAL_VOLUME_OPTION",
    "FIRST_PROTOCOL_VERSION",
    "LATEST_FILE_NUMBER",
    "NANO_CPUS_PER_CORE",
    "NEW_CLUSTER_HEARTBEAT_S",
    "NEW_CLUSTER_SETTINGS",
    "NO_ENTRYPOINT",
    "NO_RESOURCES",
    "RESTART_DELAY_S",
    "STOP_GRACE_S",
    "Autoscale",
    "ClusterSettings",
    "Confinement",
    "ContainerSpec",
    "CronSchedule",
    "CsiPluginDescription",
    "CsiVolumeSpec",
    "Dependency",
    "FileReference",
    "GenericResource",
    "GenericSpec",
    "Global",
    "GlobalJob",
    "HealthCheck",
    "HostedImage",
    "Isolation",
    "Labels",
    "LogDriver",
    "MetricKind",
    "Mount",
    "NetworkAttachment",
    "NodeDescription",
    "NodeSpec",
    "OverlapPolicy",
    "Placement",
    "Platform",
    "Port",
    "ProcessSpec",
    "RaftSettings",
    "Replicated",
    "ReplicatedJob",
    "ResourceRequirements",
    "Resources",
    "RestartPolicy",
    "RuntimeSpec",
    "ScaleMetric",
    "ServiceMode",
    "ServiceSpec",
    "StandaloneContainer",
    "StartCondition",
    "TaskSpec",
    "Topology",
    "TunnelKey",
    "UpdateConfig",
]


add_released_names(__name__)
