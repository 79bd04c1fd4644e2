"""The verdict for every field of every spec that a deployer can write.

A test walks the classes and fails for a field that is missing here. Options are named by their flag, followed by the
Compose key where that differs.
"""

from __future__ import annotations

import re
from collections.abc import Hashable, Iterator, Mapping

from attrs import evolve

from swarm.model.access import values
from swarm.model.access.field_rules import (
    FREE,
    NESTED,
    AllowList,
    Surroundings,
    Verdict,
    VerdictKind,
    allow_fields,
    allow_values,
    classify_values,
    require_own_names,
    require_ownership,
    require_privilege,
)
from swarm.model.access.privileges import Privilege, Requirement
from swarm.model.access.volume_options import classify_volume
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import (
    Autoscale,
    Confinement,
    ContainerSpec,
    Dependency,
    DriverVolumeSpec,
    FileUse,
    GenericResource,
    GenericSpec,
    Global,
    GlobalJob,
    HealthCheck,
    Isolation,
    LogDriver,
    Measure,
    Mount,
    NetworkUse,
    Placement,
    Platform,
    Port,
    ProcessSpec,
    Replicated,
    ReplicatedJob,
    ResourceRequirements,
    Resources,
    RestartPolicy,
    ScaleMetric,
    Schedule,
    ServiceSpec,
    TaskSpec,
    Topology,
    UpdateConfig,
)
from swarm.model.states import MountType
from swarm.model.text.quote import brief, quoted
from swarm.model.volumes.mounts import group_of
from swarm.model.volumes.network_shares import LOGIN

MOUNT_OPTION = "--mount (volumes)"
SIDECAR_OPTION = "--network (network_mode)"
_SERVICE_NAME = re.compile(r"\A\{\{ *\.Service\.Name *\}\}")


def _check_labels(owner: object, labels: Mapping[str, str], surroundings: Surroundings) -> Iterator[Requirement]:
    """Check the stack label, which decides what `stack deploy --prune` and `stack rm` remove."""
    if stack := labels.get(STACK_LABEL):
        yield require_ownership(f"the label {STACK_LABEL}", "stack", stack)


def _check_file(use: FileUse, name: str, surroundings: Surroundings) -> Iterator[Requirement]:
    yield require_ownership(f"--{use.kind.value} ({use.kind.value}s)", use.kind.value, name)


def _check_network(use: NetworkUse, name: str, surroundings: Surroundings) -> Iterator[Requirement]:
    if not surroundings.is_attachable(name):
        yield require_ownership("--network (networks)", "network", name)


def _check_shared_network(isolation: Isolation, mode: str, surroundings: Surroundings) -> Iterator[Requirement]:
    if isolation.companion:
        yield require_ownership(SIDECAR_OPTION, "the network of service", isolation.companion)
    elif mode != "none":
        yield Requirement(SIDECAR_OPTION, f"--network {brief(mode)}", Privilege.HOST_NAMESPACES, detail=mode)


def _check_port(port: Port, number: int, surroundings: Surroundings) -> Iterator[Requirement]:
    if number in values.RESERVED_PORTS or surroundings.is_port_taken(port):
        text = f"port {number}/{port.protocol.value}, which the nodes or another stack need"
        yield Requirement("--publish (ports)", text, Privilege.PORTS, detail=(port.mode, port.address))


def _check_logging(task: TaskSpec, driver: LogDriver, surroundings: Surroundings) -> Iterator[Requirement]:
    if not values.is_local_logging(driver.name, driver.options):
        text = f"log driver {quoted(driver.name)} with its options"
        detail = (driver.name, frozenset(driver.options.items()))
        yield Requirement("--log-driver (logging)", text, Privilege.LOG_DRIVERS, detail=detail)


def _check_metric(metric: ScaleMetric, source: str, surroundings: Surroundings) -> Iterator[Requirement]:
    """Check an autoscaling URL. The node requests it, and can reach addresses that a container cannot."""
    try:
        is_remote = metric.measure is Measure.URL and metric.is_shared
    except ValueError:
        is_remote = True
    if is_remote:
        yield Requirement(
            "--autoscale-on", f"--autoscale-on url={brief(source)}", Privilege.NODE_NETWORK, detail=source
        )


def _check_resource(resource: GenericResource, kind: str, surroundings: Surroundings) -> Iterator[Requirement]:
    """Check a generic resource. NVIDIA's runtime gives a container the GPUs that its DOCKER_RESOURCE_ variables name."""
    if "gpu" in kind.lower():
        yield Requirement("--generic-resource", f"--generic-resource {brief(kind)}", Privilege.GPUS, detail=resource)


def _check_csi_options(
    spec: DriverVolumeSpec, options: Mapping[str, str], facts: Surroundings
) -> Iterator[Requirement]:
    for key, value in options.items():
        if key.lower() not in values.CSI_OPTIONS or (
            key.lower().endswith("fstype") and value not in values.CSI_FILE_SYSTEMS
        ):
            yield Requirement("--opt", f"--opt {brief(key)}", Privilege.STORAGE)


def _check_process(
    process: ProcessSpec | GenericSpec, value: object, surroundings: Surroundings
) -> Iterator[Requirement]:
    yield Requirement("a command without --image", "a program that runs on the node itself", Privilege.PROCESSES)


def _check_mount_type(mount: Mount, kind: MountType, surroundings: Surroundings) -> Iterator[Requirement]:
    if kind not in (MountType.VOLUME, MountType.TMPFS, MountType.CLUSTER):
        yield _require_for_mount(
            mount, f"the {kind.value} mount of {brief(mount.source)}", Privilege.BINDS, surroundings
        )


def _check_mount_source(mount: Mount, source: str, surroundings: Surroundings) -> Iterator[Requirement]:
    """Check a mount's source. Placeholders are harmless after the stack's prefix, which decides ownership."""
    if mount.type in (MountType.VOLUME, MountType.CLUSTER):
        name = group_of(source) or source
        if (service := surroundings.service) is not None and "{{" in name:
            name = _SERVICE_NAME.sub(lambda match: service.name, name)
        detail = _identify_mount(mount, surroundings)
        yield Requirement(MOUNT_OPTION, f"volume {quoted(source)}", None, name, detail, not mount.read_only)


def _check_volume_options(mount: Mount, value: object, surroundings: Surroundings) -> Iterator[Requirement]:
    if login := mount.driver_options.get(LOGIN):  # another stack's login is granted for one server only
        yield evolve(
            require_ownership("--mount (credentials)", "secret", login), detail=_identify_mount(mount, surroundings)
        )
    if (privilege := classify_volume(mount.driver, mount.driver_options)) is not None:
        if mount.driver in ("", "local"):
            text = f"a volume on {quoted(mount.driver_options.get('device', ''))} with these driver options"
        else:
            text = f"volume driver {quoted(mount.driver)}"
        yield _require_for_mount(mount, text, privilege, surroundings)


def _check_mount_options(mount: Mount, options: tuple[str, ...], surroundings: Surroundings) -> Iterator[Requirement]:
    """Check a mount's options. The engine gets those of a tmpfs as text, and all others as JSON fields."""
    for option in options if mount.type is MountType.TMPFS else ():
        if not values.is_safe_tmpfs_option(option):
            privilege = Privilege.BINDS if "," in option else Privilege.KERNEL_SETTINGS
            yield Requirement(MOUNT_OPTION, f"tmpfs option {quoted(option)}", privilege, detail=option)


def _require_for_mount(mount: Mount, text: str, privilege: Privilege, surroundings: Surroundings) -> Requirement:
    detail = _identify_mount(mount, surroundings)
    return Requirement(MOUNT_OPTION, text, privilege, detail=detail, is_writable=not mount.read_only)


def _identify_mount(mount: Mount, surroundings: Surroundings) -> Hashable:
    """Return everything that decides which data a mount exposes, including labels that its placeholders read."""
    reads_labels = any("Labels" in text for text in (mount.source, *mount.driver_options.values()))
    labels = surroundings.labels_digest if reads_labels else b""
    options = frozenset(mount.driver_options.items())
    return mount.type, mount.source, mount.subpath, mount.driver or "local", options, labels


LABELS = Verdict(VerdictKind.OWN_NAMES, _check_labels)
_NOT_A_CONTAINER = Verdict(VerdictKind.PRIVILEGE, _check_process)
_VOLUME_OPTIONS = Verdict(VerdictKind.LISTED_VALUES, _check_volume_options)

SPEC_VERDICTS: Mapping[type, Mapping[str, Verdict]] = {
    ServiceSpec: {
        **allow_fields("replace_after_s endpoint_mode at_most_one"),
        **dict.fromkeys(("task", "mode", "update", "rollback", "ports", "after", "schedule", "autoscale"), NESTED),
        "name": require_own_names("--name", "service"),
        "labels": LABELS,
        "confinement": FREE,  # the leader overwrites it
    },
    TaskSpec: {
        **dict.fromkeys(("runtime", "resources", "restart", "placement", "files", "networks"), NESTED),
        "log_driver": Verdict(VerdictKind.LISTED_VALUES, _check_logging),
        "force_update": FREE,
    },
    ContainerSpec: {
        **allow_fields("image command args env dir user groups hostname stop_signal stop_grace_s tty open_stdin"),
        **allow_fields("read_only init hosts cap_drop registry_auth dns dns_search dns_options"),
        **dict.fromkeys(("mounts", "health", "isolation"), NESTED),
        "labels": LABELS,
        "network": require_privilege("--network", Privilege.HOST_NAMESPACES),
        "pid": require_privilege("--pid", Privilege.HOST_NAMESPACES),
        "devices": require_privilege("--device", Privilege.DEVICES),
        "cap_add": classify_values("--cap-add", values.classify_capability),
        "security_opt": allow_values("--security-opt", values.SECURITY_OPTIONS.__contains__, Privilege.PRIVILEGED),
        "sysctls": allow_values("--sysctl", values.SYSCTLS.__contains__, Privilege.KERNEL_SETTINGS),
        "ulimits": allow_values(
            "--ulimit", lambda text: text.partition("=")[0] in values.ULIMITS, Privilege.KERNEL_SETTINGS
        ),
        "oom_score_adj": allow_values("--oom-score-adj", lambda score: score >= 0, Privilege.KERNEL_SETTINGS),
    },
    Isolation: {
        "privileged": require_privilege("--privileged", Privilege.PRIVILEGED),
        "ipc": allow_values("--ipc", values.IPC_MODES.__contains__, Privilege.HOST_NAMESPACES),
        "userns": require_privilege("--userns", Privilege.HOST_NAMESPACES),
        "cgroupns": allow_values("--cgroupns", lambda mode: mode == "private", Privilege.HOST_NAMESPACES),
        "uts": require_privilege("--uts", Privilege.HOST_NAMESPACES),
        "runtime": classify_values("--runtime", values.classify_runtime),
        "gpus": require_privilege("--gpus", Privilege.GPUS),
        "network_of": Verdict(VerdictKind.OWN_NAMES, _check_shared_network),
    },
    Mount: {
        **allow_fields("target read_only tmpfs_size_bytes tmpfs_mode subpath"),
        "type": Verdict(VerdictKind.LISTED_VALUES, _check_mount_type),
        "source": Verdict(VerdictKind.OWN_NAMES, _check_mount_source),
        "driver": _VOLUME_OPTIONS,
        "driver_options": _VOLUME_OPTIONS,
        "labels": LABELS,
        "options": Verdict(VerdictKind.LISTED_VALUES, _check_mount_options),
    },
    # The first field of each is mandatory, so its verdict covers the whole class.
    ProcessSpec: {"command": _NOT_A_CONTAINER, **allow_fields("env dir user stop_signal stop_grace_s health")},
    GenericSpec: {"kind": _NOT_A_CONTAINER, "payload": FREE},
    FileUse: {"name": Verdict(VerdictKind.OWN_NAMES, _check_file), **allow_fields("kind number target uid gid mode")},
    # The resolver limits a confined service's aliases to its own stack.
    NetworkUse: {"name": Verdict(VerdictKind.OWN_NAMES, _check_network), "aliases": FREE},
    Port: {
        "published": Verdict(VerdictKind.LISTED_VALUES, _check_port),
        **allow_fields("target protocol mode name address is_mode_open is_assigned"),
    },
    LogDriver: allow_fields("name options"),  # judged together, as `TaskSpec.log_driver`
    Autoscale: {"metrics": NESTED, **allow_fields("replicas_min replicas_max")},
    ScaleMetric: {"source": Verdict(VerdictKind.LISTED_VALUES, _check_metric), **allow_fields("measure target")},
    ResourceRequirements: {"limits": NESTED, "reservations": NESTED, **allow_fields("pids_limit swap_bytes")},
    Resources: {"generic": NESTED, **allow_fields("nano_cpus memory_bytes")},
    GenericResource: {
        "kind": Verdict(VerdictKind.LISTED_VALUES, _check_resource),
        **allow_fields("amount items"),
    },
    HealthCheck: allow_fields("test interval_s timeout_s retries start_period_s start_interval_s"),
    RestartPolicy: allow_fields("condition delay_s max_attempts window_s is_delay_chosen"),
    UpdateConfig: allow_fields("parallelism delay_s failure_action monitor_s max_failure_ratio order"),
    Placement: {"platforms": NESTED, **allow_fields("constraints preferences max_replicas")},
    Platform: allow_fields("architecture os"),
    Replicated: allow_fields("replicas"),
    Global: {},
    ReplicatedJob: allow_fields("max_concurrent total_completions"),
    GlobalJob: {},
    # Waiting for a service reveals only its state, which every user may read.
    Dependency: allow_fields("service condition healthy is_required is_followed"),
    Schedule: allow_fields("times time_zone overlap deadline_s is_paused"),
    Confinement: allow_fields("stack other_stacks granted capped"),
    DriverVolumeSpec: {
        **allow_fields("driver size_bytes size_bytes_max scope sharing availability"),
        **dict.fromkeys(("required", "preferred"), NESTED),
        "name": require_own_names("NAME", "volume"),
        "group": require_own_names("--group", "volume group"),
        "secrets": require_own_names("--secret", "secret"),
        "labels": LABELS,
        "options": Verdict(VerdictKind.LISTED_VALUES, _check_csi_options),
        "file_system": allow_values("the file system", values.CSI_FILE_SYSTEMS.__contains__, Privilege.STORAGE),
        "mount_options": allow_values("the mount option", values.is_safe_disk_option, Privilege.STORAGE),
        "handle": require_privilege("--handle", Privilege.STORAGE),
    },
    Topology: allow_fields("segments"),
}
SPECS = AllowList(SPEC_VERDICTS)


def find_privileges(spec: ServiceSpec) -> frozenset[Privilege]:
    """Return the privileges that a service's tasks need on their node."""
    found = SPECS.find_requirements(spec.task, Surroundings(spec))
    return frozenset([one.privilege for one in found if one.privilege is not None])
