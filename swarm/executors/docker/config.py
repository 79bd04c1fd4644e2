"""Converts a container service's spec into the engine's JSON configuration for one container. Pure.

Mistakes that the engine would ignore or report poorly are rejected here with a specific message. The keys are those of
`POST /containers/create` in the Docker Engine API.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from posixpath import normpath
from typing import Any, TypeAlias
from urllib.parse import urlencode

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.gpus import DeviceRequest, plan_device_access
from swarm.model.canonical_form import parse_host_entries, parse_ulimit
from swarm.model.gpus import is_cdi_name
from swarm.model.plain_fields import index_by_engine_key
from swarm.model.shipped_files import list_mounted_files, may_be_executable
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    BIND_CREATE_SOURCE,
    BIND_NONRECURSIVE,
    BIND_PROPAGATIONS,
    EXTERNAL_VOLUME_OPTION,
    NO_ENTRYPOINT,
    STOP_GRACE_S,
    ContainerSpec,
    FileReference,
    HealthCheck,
    Mount,
    Port,
)
from swarm.model.states import MountType, NetworkMode, PidMode, PublishMode
from swarm.model.volumes.network_shares import strip_credentials_option
from swarm.model.volumes.project_paths import get_project_path
from swarm.plan.networks.stacks import find_stack

Json: TypeAlias = "str | int | float | bool | list[Json] | dict[str, Json] | None"
JsonObject: TypeAlias = "dict[str, Json]"

LABEL_TASK_ID = "swarm.task.id"
LABEL_TASK_NAME = "swarm.task.name"
LABEL_NODE_ID = "swarm.node.id"
LABEL_CLUSTER_ID = "swarm.cluster.id"
LABEL_NODE_STATE = "swarm.node.state"
"""The container label that holds the path of a marker directory. The directory exists for as long as the owning node's
state exists.
"""
LABEL_SERVICE_ID = "swarm.service.id"
LABEL_SERVICE_NAME = "swarm.service.name"
LABEL_REVISION = "swarm.service.revision"
LABEL_STACK = "swarm.stack"
"""The label that holds the stack name of a confined container, for use in name resolution. Unlike Docker's stack label,
this label cannot be set by a deployer.
"""
LABEL_WRITERS = "swarm.writers"
"""The label that holds the `writers` settings of a container's mounts by mount point, encoded like a URL's query."""
LABEL_INHERITED_VOLUMES = "swarm.volumes"
"""The label that lists the volumes that a container inherited from the container it replaced, separated by commas.
These volumes are deleted with the container.
"""

CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
"""The smallest CPU quota that the kernel accepts, in microseconds."""
NANOSECONDS_PER_SECOND = 1_000_000_000
RESOLVER_FILE = "/etc/resolv.conf"
HOSTS_FILE = "/etc/hosts"


def build_container_config(
    workload: Workload, spec: ContainerSpec, network: str = "", resolver_file: str = "", hosts_file: str = ""
) -> JsonObject:
    """Return the container configuration for a task whose placeholders have been expanded.

    `network` is the engine's name for the task's first cluster network, and `resolver_file` is the resolv.conf for its
    networks. `hosts_file`, unless empty, replaces the engine's /etc/hosts. Raises `ExecutorError` if the spec is invalid.
    """
    if not spec.image:
        raise ExecutorError("the service has no image")
    config: JsonObject = {
        "Image": spec.image,
        "Env": [*_build_resource_env(workload), *spec.env],
        "Labels": _build_labels(workload, spec),
        **_build_plain_settings(spec, ""),
        "StopTimeout": math.ceil(get_stop_grace_s(spec)),  # used by `docker stop` and on engine shutdown
        "HostConfig": _build_host_config(workload, spec, network, resolver_file, hosts_file),
    }
    if spec.command:
        config["Entrypoint"] = [] if spec.command == NO_ENTRYPOINT else list(spec.command)
    if workload.one_off is not None:
        config["StdinOnce"] = spec.open_stdin  # the end of the client's input closes the container's stdin
    if spec.args:
        config["Cmd"] = list(spec.args)
    if spec.health is not None:
        config["Healthcheck"] = _build_healthcheck(spec.health)
    ports = _list_bound_ports(workload, spec)
    if ports:
        config["ExposedPorts"] = {_format_port_key(port): {} for port in ports}
    return config


def get_stack_network_name(workload: Workload) -> str:
    """Return the engine's name for the per-stack bridge network that a confined task's container uses instead of the
    default bridge.

    Return an empty string if the task is not confined or uses another network. See `stack_bridges.py`.
    """
    confinement, task = workload.spec.confinement, workload.spec.task
    spec = task.runtime
    if not isinstance(spec, ContainerSpec):
        return ""
    if task.networks or spec.network is NetworkMode.HOST or spec.isolation.network_of:
        return ""
    if confinement is None:
        # The firewall of a rehearsal cannot cover the default bridge, which other containers may use.
        return f"swarm-rehearsal-{workload.node_id}" if workload.is_rehearsal else ""
    return f"swarm-stack-{confinement.stack}-{workload.node_id}"


def replace_network_mode(config: JsonObject, mode: str) -> JsonObject:
    """Return a copy of the container configuration with its network mode set to `mode`."""
    host = config["HostConfig"]
    assert isinstance(host, dict), "the container configuration must have a HostConfig object"
    return {**config, "HostConfig": {**host, "NetworkMode": mode}}


def get_stop_grace_s(spec: ContainerSpec) -> float:
    """Return the seconds to wait between sending a container its stop signal and killing it."""
    return STOP_GRACE_S if spec.stop_grace_s is None else max(0.0, spec.stop_grace_s)


def list_volumes_to_create(spec: ContainerSpec) -> list[Mount]:
    """Return the mounts whose named volumes must be created before the container. Creating a volume first either
    invokes its driver or verifies that an existing volume matches the mount.
    """
    return [
        mount
        for mount in spec.mounts
        if mount.type is MountType.VOLUME and mount.source and (mount.driver or mount.driver_options or mount.labels)
    ]


def list_host_ports(workload: Workload) -> list[Port]:
    """Return the ports that are published in host mode. Executors do not handle any other ports."""
    return [port for port in workload.spec.ports if port.mode is PublishMode.HOST]


def _list_bound_ports(workload: Workload, spec: ContainerSpec) -> list[Port]:
    return [] if spec.network is NetworkMode.HOST else list_host_ports(workload)


def _build_labels(workload: Workload, spec: ContainerSpec) -> JsonObject:
    task_labels = {
        LABEL_TASK_ID: workload.task_id,
        LABEL_TASK_NAME: workload.name,
        LABEL_NODE_ID: workload.node_id,
        LABEL_SERVICE_ID: workload.service_id,
        LABEL_SERVICE_NAME: workload.spec.name,
        LABEL_REVISION: str(workload.revision),
        LABEL_INHERITED_VOLUMES: "",  # overrides any such label of the image, which could name other tasks' volumes
    }
    if workload.spec.confinement is not None:
        task_labels[LABEL_STACK] = find_stack(workload.spec)
    if settings := {normpath(mount.target): mount.writers for mount in spec.mounts if mount.writers}:
        task_labels[LABEL_WRITERS] = urlencode(settings, safe="/")
    docker_labels = {  # Docker Swarm tools look for these: dashboards, log shippers, Portainer's agent
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": workload.task_id,
        "com.docker.swarm.task.name": workload.name,
        "com.docker.swarm.node.id": workload.node_id,
        "com.docker.swarm.service.id": workload.service_id,
        "com.docker.swarm.service.name": workload.spec.name,
    }
    return {**spec.labels, **docker_labels, **task_labels}


def _build_resource_env(workload: Workload) -> list[str]:
    """Return environment variables that describe the task's generic resources. The variable names are the ones that
    images built for Docker expect.
    """
    return [
        f"DOCKER_RESOURCE_{resource.kind.upper()}={','.join(resource.items) or resource.amount}"
        for resource in workload.generic
    ]


def _build_host_config(
    workload: Workload, spec: ContainerSpec, network: str, resolver_file: str, hosts_file: str
) -> JsonObject:
    requirements = workload.spec.task.resources
    limits = requirements.limits
    bridge = get_stack_network_name(workload) or "default"
    mode = "host" if spec.network is NetworkMode.HOST else network or spec.isolation.network_of or bridge
    host: JsonObject = {"RestartPolicy": {"Name": "no"}, "NetworkMode": mode}
    if limits.memory_bytes > 0:
        host["Memory"] = limits.memory_bytes
        if requirements.swap_bytes is not None:
            host["MemorySwap"] = limits.memory_bytes + requirements.swap_bytes  # memory plus swap
    if limits.nano_cpus > 0:
        host["CpuPeriod"] = CPU_PERIOD_US
        host["CpuQuota"] = max(CPU_QUOTA_US_MIN, limits.nano_cpus * CPU_PERIOD_US // NANOSECONDS_PER_SECOND)
    if requirements.pids_limit > 0:
        host["PidsLimit"] = requirements.pids_limit
    if workload.one_off is not None and workload.one_off.rows > 0 and workload.one_off.columns > 0:
        host["ConsoleSize"] = [workload.one_off.rows, workload.one_off.columns]
    if spec.pid is PidMode.HOST:
        host["PidMode"] = "host"
    host |= _build_plain_settings(spec, "HostConfig")
    access = plan_device_access(workload, spec)
    not_tmpfs = [
        mount for mount in spec.mounts if mount.type is not MountType.TMPFS and not _needs_short_mount_syntax(mount)
    ]
    lists: list[tuple[str, list[Json]]] = [
        ("GroupAdd", [*dict.fromkeys((*spec.groups, *map(str, access.groups)))]),
        ("SecurityOpt", list(spec.security_opt)),
        ("Devices", _list_device_mappings(spec, access.files)),
        ("DeviceRequests", [*map(_build_device_request, access.requests)]),
        ("Ulimits", [_build_ulimit(text) for text in spec.ulimits]),
        ("ExtraHosts", [entry for text in spec.hosts for entry in parse_host_entries(text)]),
        (
            "Mounts",
            [
                *map(_build_mount, not_tmpfs),
                *(_build_file_mount(workload, use) for use in list_mounted_files(workload.spec.task.files)),
            ],
        ),
        (
            "Binds",
            [
                *map(_format_short_mount, filter(_needs_short_mount_syntax, spec.mounts)),
                *_build_resolv_conf_binds(spec, network, resolver_file),
                *_build_hosts_binds(spec, hosts_file),
            ],
        ),
    ]
    maps: list[tuple[str, JsonObject]] = [
        ("Sysctls", dict(spec.sysctls)),
        (
            "Tmpfs",
            {mount.target: _format_tmpfs_options(mount) for mount in spec.mounts if mount.type is MountType.TMPFS},
        ),
        ("PortBindings", _build_port_bindings(_list_bound_ports(workload, spec))),
    ]
    host.update({key: values for key, values in lists if values})
    host.update({key: mapping for key, mapping in maps if mapping})
    driver = workload.spec.task.log_driver
    if driver is not None and (driver.name or driver.options):  # an empty name selects the engine's default driver
        host["LogConfig"] = {"Type": driver.name, "Config": dict(driver.options)}
    return host


def _build_plain_settings(spec: ContainerSpec, section: str) -> JsonObject:
    settings: JsonObject = {}
    for key, field in index_by_engine_key(section).items():
        if field.is_set(spec) or field.is_always_sent:
            value = field.get_value(spec)
            settings[key] = list(value) if isinstance(value, tuple) else value
    return settings


def _build_device_request(request: DeviceRequest) -> Json:
    fields: JsonObject = {
        "Driver": request.driver,
        "Count": request.count,
        "DeviceIDs": [*request.device_ids],
        "Capabilities": [[*request.capabilities]] if request.capabilities else [],
    }
    return {key: value for key, value in fields.items() if value}


def _list_device_mappings(spec: ContainerSpec, gpu_files: tuple[str, ...]) -> list[Json]:
    """Return the mappings of the container's device files. A mapping in the spec overrides that of a GPU's file."""
    mappings = [device for device in spec.devices if not is_cdi_name(device)]
    targets = {mapping.split(":")[1] for mapping in mappings}
    mappings += [f"{path}:{path}:rwm" for path in gpu_files if path not in targets]
    return [*map(_build_device_mapping, mappings)]


def list_mount_points(host_config: Mapping[str, Any]) -> set[str]:
    """Return the normalized paths at which a container's `HostConfig` mounts something. The engine refuses a duplicate."""
    paths = [
        *(it["Target"] for it in host_config.get("Mounts") or ()),
        *(host_config.get("Tmpfs") or ()),
        *(it.split(":")[1] for it in host_config.get("Binds") or ()),
    ]
    return set(map(normpath, paths))


def _build_resolv_conf_binds(spec: ContainerSpec, network: str, resolver_file: str) -> list[Json]:
    """Return the bind mount of resolv.conf for a container on cluster networks. Without this mount, the engine would
    add its own name server.

    The engine's name server knows only the hostnames of containers on this host. If a service's containers used the
    service name as their hostname, the service would appear to have a single task. The mount uses `Binds` because,
    under SELinux, only `Binds` can make the file readable by containers (option `z`).
    """
    is_own = spec.network is NetworkMode.HOST or any(mount.target == RESOLVER_FILE for mount in spec.mounts)
    return [f"{resolver_file}:{RESOLVER_FILE}:ro,z"] if network and not is_own else []


def _build_hosts_binds(spec: ContainerSpec, hosts_file: str) -> list[Json]:
    """Return the bind mount of the node's hosts file. Like the engine's file, it is writable unless the root file system
    is read-only. That is safe for a confined task too: the file is the task's own, and the node never reads it.
    """
    mode = "ro" if spec.read_only else "rw"
    return [f"{hosts_file}:{HOSTS_FILE}:{mode},z"] if hosts_file else []


def _format_port_key(port: Port) -> str:
    return f"{port.target}/{port.protocol}"


def _build_port_bindings(ports: list[Port]) -> JsonObject:
    """Return the bindings for each target port. A port may be published more than once. Port 0 lets the engine pick a
    free port, and an empty address means all addresses.
    """
    bindings: dict[str, list[Json]] = {}
    for port in ports:
        host_ip: JsonObject = {"HostIp": port.address} if port.address else {}
        bindings.setdefault(_format_port_key(port), []).append({**host_ip, "HostPort": str(port.published or "")})
    return {**bindings}


def _build_device_mapping(device_spec: str) -> Json:
    source, target, permissions = device_spec.split(":")
    return {"PathOnHost": source, "PathInContainer": target, "CgroupPermissions": permissions}


def _needs_short_mount_syntax(mount: Mount) -> bool:
    """Return True if a mount must use the short syntax of `docker run --volume`. The short syntax creates a missing
    source on every engine version, whereas the mount API can do so only since version 23.
    """
    if (
        mount.type is not MountType.BIND
        or BIND_CREATE_SOURCE not in mount.options
        or BIND_NONRECURSIVE in mount.options
    ):
        return False
    return mount.source.startswith("/") and ":" not in mount.source + mount.target


def _format_short_mount(mount: Mount) -> Json:
    words = ["ro" if mount.read_only else "rw", *[option for option in mount.options if option != BIND_CREATE_SOURCE]]
    return f"{mount.source}:{mount.target}:{','.join(words)}"


def _build_mount(mount: Mount) -> Json:
    _check_mount_target(mount)
    config: JsonObject = {
        "Type": str(mount.type),
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
    }
    if mount.type is MountType.BIND:
        if not mount.source.startswith("/"):
            raise ExecutorError(
                f"mount {mount.target}: the source of a bind mount must be an absolute path, not {mount.source!r}"
            )
        unknown = [
            option
            for option in mount.options
            if option not in (*BIND_PROPAGATIONS, BIND_NONRECURSIVE, BIND_CREATE_SOURCE)
        ]
        bind: JsonObject = {
            "Propagation": next((option for option in mount.options if option in BIND_PROPAGATIONS), ""),
            "NonRecursive": BIND_NONRECURSIVE in mount.options,
            "CreateMountpoint": BIND_CREATE_SOURCE in mount.options,
        }
        if mount.options:
            config["BindOptions"] = {key: value for key, value in bind.items() if value}
    else:
        unknown = [
            option
            for option in mount.options
            if option not in ("nocopy", EXTERNAL_VOLUME_OPTION, ANYWHERE_VOLUME_OPTION)
        ]
        is_uncopied = "nocopy" in mount.options or bool(get_project_path(mount))
        volume: JsonObject = {"Labels": dict(mount.labels), "NoCopy": is_uncopied}
        if mount.driver or mount.driver_options:
            volume["DriverConfig"] = {
                "Name": mount.driver or "local",
                "Options": {**strip_credentials_option(mount.driver_options)},
            }
        if mount.subpath:
            volume["Subpath"] = mount.subpath
        config["VolumeOptions"] = volume
    if unknown:
        raise ExecutorError(f"mount {mount.target}: unknown option {unknown[0]!r} for a {mount.type} mount")
    return config


def _build_file_mount(workload: Workload, file_reference: FileReference) -> Json:
    """Return the mount for a secret or config. The mount API is used because it rejects a missing source file, whereas
    `Binds` would create a directory in its place.
    """
    mount: JsonObject = {
        "Type": "bind",
        "Source": workload.path_of(file_reference),
        "Target": file_reference.container_path,
        "ReadOnly": True,
    }
    if may_be_executable(file_reference):
        # A recursively read-only mount, the default since Docker 25, would inherit `noexec` from the host's file system.
        mount["BindOptions"] = {"ReadOnlyNonRecursive": True}
    return mount


def _format_tmpfs_options(mount: Mount) -> str:
    """Format a tmpfs mount's options for `HostConfig.Tmpfs`. That field is used because every engine supports it,
    whereas the mount API supports the `exec` option only in recent versions.
    """
    _check_mount_target(mount)
    if mount.source:
        raise ExecutorError(f"mount {mount.target}: a tmpfs mount cannot have a source, but {mount.source!r} was given")
    options = [*mount.options]
    if mount.read_only:
        options.append("ro")
    if mount.tmpfs_size_bytes:
        options.append(f"size={mount.tmpfs_size_bytes}")
    if mount.tmpfs_mode:
        options.append(f"mode={mount.tmpfs_mode:o}")
    return ",".join(options)


def _check_mount_target(mount: Mount) -> None:
    if not mount.target.startswith("/"):
        raise ExecutorError(f"mount target {mount.target!r} must be an absolute path")


def _build_ulimit(ulimit_spec: str) -> Json:
    try:
        name, soft, hard = parse_ulimit(ulimit_spec)
    except ValueError as error:
        raise ExecutorError(f"ulimit {error}") from None
    return {"Name": name, "Soft": soft, "Hard": hard}


def _build_healthcheck(health: HealthCheck) -> Json:
    def to_nanoseconds(seconds: float) -> int:
        return int(seconds * NANOSECONDS_PER_SECOND)

    return {
        "Test": list(health.test),
        "Interval": to_nanoseconds(health.interval_s),
        "Timeout": to_nanoseconds(health.timeout_s),
        "Retries": health.retries,
        "StartPeriod": to_nanoseconds(health.start_period_s),
        "StartInterval": to_nanoseconds(health.start_interval_s),
    }
