"""Assigns an access rule to every field of every spec that a deployer can write.

A test walks the classes and fails if a field is missing here. Options are named by their flag, followed by the Compose
key if that differs.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Mapping

from attrs import evolve

from swarm.model.access import values
from swarm.model.access.field_rules import (
    NESTED_FIELDS_RULE,
    UNRESTRICTED_RULE,
    AccessContext,
    AllowList,
    FieldRule,
    FieldRuleKind,
    allow_fields,
    allow_values,
    make_classifying_rule,
    require_own_names,
    require_ownership,
    require_privilege,
)
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.access.volume_options import classify_volume
from swarm.model.gpus import CDI_DRIVER, NVIDIA
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import (
    Autoscale,
    Confinement,
    ContainerSpec,
    CronSchedule,
    CsiVolumeSpec,
    Dependency,
    FileReference,
    GenericResource,
    GenericSpec,
    Global,
    GlobalJob,
    HealthCheck,
    ImagePlatforms,
    Isolation,
    LogDriver,
    Members,
    MetricKind,
    Mount,
    NetworkAttachment,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    Route,
    ScaleMetric,
    ServiceSpec,
    TaskSpec,
    Topology,
    UpdateConfig,
)
from swarm.model.specs.csi_volumes import parse_volume_group
from swarm.model.states import MountType
from swarm.model.text.quote import quote_input, truncate_input
from swarm.model.volumes.network_shares import CREDENTIALS_OPTION

MOUNT_OPTION = "--mount (volumes)"
SIDECAR_OPTION = "--network (network_mode)"
_SERVICE_NAME_PLACEHOLDER_PATTERN = re.compile(r"\A\{\{ *\.Service\.Name *\}\}")


def _check_labels(owner: object, labels: Mapping[str, str], context: AccessContext) -> Iterator[Requirement]:
    """Require ownership of the stack that the stack label names, because that label decides what `stack deploy --prune`
    and `stack rm` remove.
    """
    if stack := labels.get(STACK_LABEL):
        yield evolve(require_ownership(f"the label {STACK_LABEL}", "stack", stack), is_stack=True)
        if " " in stack:
            # Deployers may never use a space: a shell would split `shop_ pay` in `$(swarm stack ls -q)` into two names.
            yield Requirement(f"the label {STACK_LABEL}", f"a space ({quote_input(stack)})", detail=stack)


def _check_secret_or_config(reference: FileReference, name: str, context: AccessContext) -> Iterator[Requirement]:
    yield require_ownership(f"--{reference.kind.value} ({reference.kind.value}s)", reference.kind.value, name)


def _check_network(attachment: NetworkAttachment, name: str, context: AccessContext) -> Iterator[Requirement]:
    if not context.is_attachable(name):
        yield require_ownership("--network (networks)", "network", name)


def _check_shared_network(isolation: Isolation, mode: str, context: AccessContext) -> Iterator[Requirement]:
    if isolation.sidecar_target:
        yield require_ownership(SIDECAR_OPTION, "the network of service", isolation.sidecar_target)
    elif mode != "none":
        yield Requirement(SIDECAR_OPTION, f"--network {truncate_input(mode)}", Privilege.HOST_NAMESPACES, detail=mode)


def _check_port(port: Port, number: int, context: AccessContext) -> Iterator[Requirement]:
    is_reserved = number in values.RESERVED_PORTS
    if is_reserved or context.is_port_taken(port):
        text = f"port {number}/{port.protocol.value}"
        detail = (port.mode, port.address)
        yield Requirement("--publish (ports)", text, Privilege.PORTS, detail=detail, is_conflict=not is_reserved)


def _check_route_auth(route: Route, name: str, context: AccessContext) -> Iterator[Requirement]:
    """Yield the requirement that the user owns the secret `name`, which the route uses for `auth`.

    The requirement includes the route's host, so an admin who permits another stack's secret does so for that host
    only.
    """
    yield evolve(require_ownership("--route (x-routes)", "secret", name), detail=route.host)


def _check_logging(task: TaskSpec, driver: LogDriver, context: AccessContext) -> Iterator[Requirement]:
    if not values.is_local_logging(driver.name, driver.options):
        text = f"log driver {quote_input(driver.name)} with its options"
        detail = (driver.name, frozenset(driver.options.items()))
        yield Requirement("--log-driver (logging)", text, Privilege.LOG_DRIVERS, detail=detail)


def _check_autoscale_metric(metric: ScaleMetric, source: str, context: AccessContext) -> Iterator[Requirement]:
    """Require a privilege for an autoscaling URL that points outside the task. The node sends the request, and it can
    reach addresses that a container cannot.
    """
    try:
        is_remote = metric.measure is MetricKind.URL and metric.is_service_wide
    except ValueError:
        is_remote = True
    if is_remote:
        yield Requirement(
            "--autoscale-on", f"--autoscale-on url={truncate_input(source)}", Privilege.NODE_NETWORK, detail=source
        )


def _check_generic_resource(resource: GenericResource, kind: str, context: AccessContext) -> Iterator[Requirement]:
    """Require the GPU privilege for a generic resource whose kind contains "gpu". NVIDIA's runtime gives a container
    the GPUs that are listed in its `DOCKER_RESOURCE_*` variables.
    """
    if "gpu" in kind.lower():
        yield Requirement(
            "--generic-resource", f"--generic-resource {truncate_input(kind)}", Privilege.GPUS, detail=resource
        )


def _check_gpus(isolation: Isolation, gpus: str, context: AccessContext) -> Iterator[Requirement]:
    """Require the GPU privilege. An admin's grant covers one request for one vendor.

    NVIDIA and CDI count as no driver. They select the same GPUs, and earlier releases did not store the driver of a Compose
    file, so a deployer could otherwise not redeploy an unchanged file.
    """
    driver = "" if isolation.gpu_driver in (NVIDIA, CDI_DRIVER) else isolation.gpu_driver
    request = f"{gpus},driver={driver}" if driver else gpus
    yield Requirement("--gpus", f"--gpus {truncate_input(request)}", Privilege.GPUS, detail=request)


def _check_csi_options(
    spec: CsiVolumeSpec, options: Mapping[str, str], context: AccessContext
) -> Iterator[Requirement]:
    for key, value in options.items():
        if key.lower() not in values.ALLOWED_CSI_OPTIONS or (
            key.lower().endswith("fstype") and value not in values.CSI_FILE_SYSTEMS
        ):
            yield Requirement("--opt", f"--opt {truncate_input(key)}", Privilege.STORAGE)


def _check_process(process: ProcessSpec | GenericSpec, value: object, context: AccessContext) -> Iterator[Requirement]:
    yield Requirement("a command without --image", "a program that runs on the node itself", Privilege.PROCESSES)


def _check_mount_type(mount: Mount, kind: MountType, context: AccessContext) -> Iterator[Requirement]:
    if kind not in (MountType.VOLUME, MountType.TMPFS, MountType.CLUSTER):
        yield _make_mount_requirement(
            mount, f"the {kind.value} mount of {truncate_input(mount.source)}", Privilege.BINDS, context
        )


def _check_mount_source(mount: Mount, source: str, context: AccessContext) -> Iterator[Requirement]:
    """Require ownership of the volume that a mount refers to. Ownership depends only on the stack prefix of the name,
    so placeholders are harmless unless they could complete the name of another stack.
    """
    if mount.type in (MountType.VOLUME, MountType.CLUSTER):
        name = parse_volume_group(source) or source
        if (service := context.service) is not None and "{{" in name:
            name = _SERVICE_NAME_PLACEHOLDER_PATTERN.sub(lambda match: service.name, name)
        detail = _build_mount_identity(mount, context)
        yield Requirement(MOUNT_OPTION, f"volume {quote_input(source)}", None, name, detail, not mount.read_only)


def _check_volume_options(mount: Mount, value: object, context: AccessContext) -> Iterator[Requirement]:
    if login := mount.driver_options.get(CREDENTIALS_OPTION):  # another stack's login is granted for one server only
        yield evolve(
            require_ownership("--mount (credentials)", "secret", login), detail=_build_mount_identity(mount, context)
        )
    if (privilege := classify_volume(mount.driver, mount.driver_options)) is not None:
        if mount.driver in ("", "local"):
            text = f"a volume on {quote_input(mount.driver_options.get('device', ''))} with these driver options"
        else:
            text = f"volume driver {quote_input(mount.driver)}"
        yield _make_mount_requirement(mount, text, privilege, context)


def _check_mount_options(mount: Mount, options: tuple[str, ...], context: AccessContext) -> Iterator[Requirement]:
    """Require a privilege for each unsafe tmpfs option. Only tmpfs options are checked, because the engine receives
    them as text and all other options as JSON fields.
    """
    for option in options if mount.type is MountType.TMPFS else ():
        if not values.is_safe_tmpfs_option(option):
            privilege = Privilege.BINDS if "," in option else Privilege.KERNEL_SETTINGS
            yield Requirement(MOUNT_OPTION, f"tmpfs option {quote_input(option)}", privilege, detail=option)


def _make_mount_requirement(mount: Mount, text: str, privilege: Privilege, context: AccessContext) -> Requirement:
    detail = _build_mount_identity(mount, context)
    return Requirement(MOUNT_OPTION, text, privilege, detail=detail, is_writable=not mount.read_only)


def _build_mount_identity(mount: Mount, context: AccessContext) -> Hashable:
    """Return a hashable key of all settings that determine which data a mount exposes. This includes the service labels
    that the mount's placeholders refer to.
    """
    reads_labels = any("Labels" in text for text in (mount.source, *mount.driver_options.values()))
    labels = context.labels_digest if reads_labels else b""
    options = frozenset(mount.driver_options.items())
    return mount.type, mount.source, mount.subpath, mount.driver or "local", options, labels


LABELS_RULE = FieldRule(FieldRuleKind.OWN_NAMES, _check_labels)
_NON_CONTAINER_RULE = FieldRule(FieldRuleKind.PRIVILEGE, _check_process)
_VOLUME_OPTIONS_RULE = FieldRule(FieldRuleKind.LISTED_VALUES, _check_volume_options)

SPEC_FIELD_RULES: Mapping[type, Mapping[str, FieldRule]] = {
    ServiceSpec: {
        **allow_fields("replace_after_s time_limit_s endpoint_mode at_most_one may_complete"),
        **dict.fromkeys(
            ("task", "mode", "update", "rollback", "ports", "after", "schedule", "autoscale", "routes", "members"),
            NESTED_FIELDS_RULE,
        ),
        "name": require_own_names("--name", "service"),
        "labels": LABELS_RULE,
        "image_platforms": NESTED_FIELDS_RULE,
        "confinement": UNRESTRICTED_RULE,  # the leader overwrites it
    },
    TaskSpec: {
        **dict.fromkeys(("runtime", "resources", "restart", "placement", "files", "networks"), NESTED_FIELDS_RULE),
        "log_driver": FieldRule(FieldRuleKind.LISTED_VALUES, _check_logging),
        "force_update": UNRESTRICTED_RULE,
    },
    ContainerSpec: {
        **allow_fields("image command args env dir user groups hostname stop_signal stop_grace_s tty open_stdin"),
        **allow_fields("read_only init hosts cap_drop registry_auth dns dns_search dns_options cpuset"),
        **dict.fromkeys(("mounts", "health", "isolation"), NESTED_FIELDS_RULE),
        "labels": LABELS_RULE,
        "network": require_privilege("--network", Privilege.HOST_NAMESPACES),
        "pid": require_privilege("--pid", Privilege.HOST_NAMESPACES),
        "devices": FieldRule(FieldRuleKind.PRIVILEGE, make_classifying_rule("--device", values.classify_device).check),
        "cap_add": make_classifying_rule("--cap-add", values.classify_capability),
        "security_opt": allow_values(
            "--security-opt", values.ALLOWED_SECURITY_OPTIONS.__contains__, Privilege.PRIVILEGED
        ),
        "sysctls": allow_values("--sysctl", values.ALLOWED_SYSCTLS.__contains__, Privilege.KERNEL_SETTINGS),
        "ulimits": allow_values(
            "--ulimit", lambda text: text.partition("=")[0] in values.ALLOWED_ULIMITS, Privilege.KERNEL_SETTINGS
        ),
        "oom_score_adj": allow_values("--oom-score-adj", lambda score: score >= 0, Privilege.KERNEL_SETTINGS),
    },
    Isolation: {
        "privileged": require_privilege("--privileged", Privilege.PRIVILEGED),
        "ipc": allow_values("--ipc", values.ALLOWED_IPC_MODES.__contains__, Privilege.HOST_NAMESPACES),
        "userns": require_privilege("--userns", Privilege.HOST_NAMESPACES),
        "cgroupns": allow_values("--cgroupns", lambda mode: mode == "private", Privilege.HOST_NAMESPACES),
        "uts": require_privilege("--uts", Privilege.HOST_NAMESPACES),
        "runtime": make_classifying_rule("--runtime", values.classify_runtime),
        "gpus": FieldRule(FieldRuleKind.PRIVILEGE, _check_gpus),
        **allow_fields("gpu_driver gpu_capabilities"),  # valid only with `gpus`, whose rule covers the driver
        "network_of": FieldRule(FieldRuleKind.OWN_NAMES, _check_shared_network),
    },
    Mount: {
        **allow_fields("target read_only tmpfs_size_bytes tmpfs_mode subpath writers"),
        "type": FieldRule(FieldRuleKind.LISTED_VALUES, _check_mount_type),
        "source": FieldRule(FieldRuleKind.OWN_NAMES, _check_mount_source),
        "driver": _VOLUME_OPTIONS_RULE,
        "driver_options": _VOLUME_OPTIONS_RULE,
        "labels": LABELS_RULE,
        "options": FieldRule(FieldRuleKind.LISTED_VALUES, _check_mount_options),
    },
    # Each of these classes has a mandatory first field, so the rule for that field covers the whole class.
    ProcessSpec: {"command": _NON_CONTAINER_RULE, **allow_fields("env dir user stop_signal stop_grace_s health")},
    GenericSpec: {"kind": _NON_CONTAINER_RULE, "payload": UNRESTRICTED_RULE},
    FileReference: {
        "name": FieldRule(FieldRuleKind.OWN_NAMES, _check_secret_or_config),
        **allow_fields("kind number target uid gid mode part"),
    },
    # The resolver limits a confined service's aliases to its own stack.
    NetworkAttachment: {"name": FieldRule(FieldRuleKind.OWN_NAMES, _check_network), "aliases": UNRESTRICTED_RULE},
    Port: {
        "published": FieldRule(FieldRuleKind.LISTED_VALUES, _check_port),
        **allow_fields("target protocol mode name address is_mode_open is_assigned"),
    },
    # `host` needs no rule here, because the leader checks host ownership separately (`plan/ingress/ownership.py`).
    # `hidden_port` needs none because the leader overwrites it.
    Route: {
        "auth": FieldRule(FieldRuleKind.OWN_NAMES, _check_route_auth),
        **allow_fields("host port path protocol share auth_number allow redirect has_tls hidden_port"),
        **allow_fields("auth_scope allow_scope strips_prefix timeout_s compresses"),
    },
    LogDriver: allow_fields("name options"),  # checked together, as `TaskSpec.log_driver`
    Autoscale: {"metrics": NESTED_FIELDS_RULE, **allow_fields("replicas_min replicas_max")},
    Members: allow_fields("ready verify"),
    ScaleMetric: {
        "source": FieldRule(FieldRuleKind.LISTED_VALUES, _check_autoscale_metric),
        **allow_fields("measure target"),
    },
    ResourceRequirements: {
        "limits": NESTED_FIELDS_RULE,
        "reservations": NESTED_FIELDS_RULE,
        **allow_fields("pids_limit swap_bytes"),
    },
    Resources: {"generic": NESTED_FIELDS_RULE, **allow_fields("nano_cpus memory_bytes")},
    GenericResource: {
        "kind": FieldRule(FieldRuleKind.LISTED_VALUES, _check_generic_resource),
        **allow_fields("amount items"),
    },
    HealthCheck: allow_fields("test interval_s timeout_s retries start_period_s start_interval_s"),
    RestartPolicy: allow_fields("condition delay_s max_attempts window_s is_delay_chosen"),
    UpdateConfig: allow_fields(
        "parallelism delay_s failure_action monitor_s max_failure_ratio order is_order_automatic"
    ),
    Placement: {"platforms": NESTED_FIELDS_RULE, **allow_fields("constraints preferences max_replicas")},
    ImagePlatforms: {"platforms": NESTED_FIELDS_RULE, **allow_fields("digest")},
    Platform: allow_fields("architecture os"),
    Replicated: allow_fields("replicas"),
    Global: {},
    ReplicatedJob: allow_fields("max_concurrent total_completions"),
    GlobalJob: {},
    # Waiting for a service reveals only its state, which every user may read.
    Dependency: allow_fields("service condition healthy is_required is_followed"),
    CronSchedule: allow_fields("times time_zone overlap deadline_s is_paused"),
    Confinement: allow_fields("stack other_stacks granted capped"),
    CsiVolumeSpec: {
        **allow_fields("driver size_bytes size_bytes_max scope sharing availability file_owner"),
        **dict.fromkeys(("required", "preferred"), NESTED_FIELDS_RULE),
        "name": require_own_names("NAME", "volume"),
        "group": require_own_names("--group", "volume group"),
        "secrets": require_own_names("--secret", "secret"),
        "labels": LABELS_RULE,
        "options": FieldRule(FieldRuleKind.LISTED_VALUES, _check_csi_options),
        "file_system": allow_values("the file system", values.CSI_FILE_SYSTEMS.__contains__, Privilege.STORAGE),
        "mount_options": allow_values("the mount option", values.is_safe_disk_option, Privilege.STORAGE),
        "handle": require_privilege("--handle", Privilege.STORAGE),
    },
    Topology: allow_fields("segments"),
}
SPEC_ALLOW_LIST = AllowList(SPEC_FIELD_RULES)


def find_privileges(spec: ServiceSpec) -> frozenset[Privilege]:
    """Return the privileges that a service's tasks need on their node."""
    requirements = SPEC_ALLOW_LIST.find_requirements(spec.task, AccessContext(spec))
    return frozenset([requirement.privilege for requirement in requirements if requirement.privilege is not None])
