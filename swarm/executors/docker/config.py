"""Turns a container service's spec into the Engine's JSON for one container. Pure.

Mistakes that the Engine would report badly, or ignore, are refused here by name. The keys are those of the Docker
Engine API, `POST /containers/create`.
"""

from __future__ import annotations

import math
from typing import TypeAlias

from swarm.executors.base import ExecutorError, Workload
from swarm.model.canonical_form import host_entries, ulimit
from swarm.model.host_privileges import GPU
from swarm.model.specs import (
    ANYWHERE,
    CREATED,
    EXTERNAL,
    NO_ENTRYPOINT,
    NONRECURSIVE,
    PROPAGATIONS,
    STOP_GRACE_S,
    ContainerSpec,
    FileUse,
    HealthCheck,
    Isolation,
    Mount,
    Port,
)
from swarm.model.states import MountType, NetworkMode, PidMode, PublishMode
from swarm.model.volumes.network_shares import without_login
from swarm.plan.networks.stacks import find_stack

Json: TypeAlias = "str | int | float | bool | list[Json] | dict[str, Json] | None"
JsonObject: TypeAlias = "dict[str, Json]"

LABEL_TASK_ID = "swarm.task.id"
LABEL_TASK_NAME = "swarm.task.name"
LABEL_NODE_ID = "swarm.node.id"
LABEL_CLUSTER_ID = "swarm.cluster.id"
LABEL_NODE_STATE = "swarm.node.state"
"""Its value is a directory that exists as long as the node's state does."""
LABEL_SERVICE_ID = "swarm.service.id"
LABEL_SERVICE_NAME = "swarm.service.name"
LABEL_REVISION = "swarm.service.revision"
LABEL_STACK = "swarm.stack"
"""The stack of a confined container, for name resolution. Unlike Docker's stack label, a deployer cannot choose it."""
LABEL_VOLUMES = "swarm.volumes"
"""The volumes that a container has taken over from its predecessor, separated by commas. They are deleted with it."""

CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
"""The smallest quota that the kernel accepts."""
NANOSECONDS = 1_000_000_000
RESOLVER_FILE = "/etc/resolv.conf"


def container_config(workload: Workload, spec: ContainerSpec, network: str = "", resolver_file: str = "") -> JsonObject:
    """The container of a task whose placeholders are expanded. Raises `ExecutorError`.

    `network` is the engine's name for the first of the cluster's networks, and `resolver_file` the resolv.conf for
    them.
    """
    if not spec.image:
        raise ExecutorError("the service has no image")
    config: JsonObject = {
        "Image": spec.image,
        "Env": [*_resource_variables(workload), *spec.env],
        "Labels": _labels(workload, spec),
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopTimeout": math.ceil(stop_grace_s(spec)),  # for others that stop it: the engine when it ends, `docker stop`
        "HostConfig": _host_config(workload, spec, network, resolver_file),
    }
    if spec.command:
        config["Entrypoint"] = [] if spec.command == NO_ENTRYPOINT else list(spec.command)
    if spec.args:
        config["Cmd"] = list(spec.args)
    for key, text in (
        ("WorkingDir", spec.dir),
        ("User", spec.user),
        ("Hostname", spec.hostname),
        ("StopSignal", spec.stop_signal),
    ):
        if text:
            config[key] = text
    if spec.health is not None:
        config["Healthcheck"] = _health(spec.health)
    ports = _bound_ports(workload, spec)
    if ports:
        config["ExposedPorts"] = {_port_key(port): {} for port in ports}
    return config


def stack_network_name(workload: Workload) -> str:
    """Return the engine's name for the stack bridge that the task's container uses in place of the default bridge.

    The name is empty if the task is not confined, or has another network. See `stack_bridges.py`.
    """
    confinement, task = workload.spec.confinement, workload.spec.task
    spec = task.runtime
    if confinement is None or not isinstance(spec, ContainerSpec):
        return ""
    if task.networks or spec.network is NetworkMode.HOST or spec.isolation.network_of:
        return ""
    return f"swarm-stack-{confinement.stack}-{workload.node_id}"


def with_network_mode(config: JsonObject, mode: str) -> JsonObject:
    """The container with this network in place of its own."""
    host = config["HostConfig"]
    assert isinstance(host, dict), "every container has one"
    return {**config, "HostConfig": {**host, "NetworkMode": mode}}


def stop_grace_s(spec: ContainerSpec) -> float:
    """Seconds between a container's stop signal and its kill."""
    return STOP_GRACE_S if spec.stop_grace_s is None else max(0.0, spec.stop_grace_s)


def volumes_to_make(spec: ContainerSpec) -> list[Mount]:
    """The mounts whose named volume must be created before the container: by its driver, or to see that it is the same."""
    return [
        mount
        for mount in spec.mounts
        if mount.type is MountType.VOLUME and mount.source and (mount.driver or mount.driver_options or mount.labels)
    ]


def host_ports(workload: Workload) -> list[Port]:
    """The ports that are published on the task's own node. Others do not concern executors."""
    return [port for port in workload.spec.ports if port.mode is PublishMode.HOST]


def _bound_ports(workload: Workload, spec: ContainerSpec) -> list[Port]:
    return [] if spec.network is NetworkMode.HOST else host_ports(workload)


def _labels(workload: Workload, spec: ContainerSpec) -> JsonObject:
    own = {
        LABEL_TASK_ID: workload.task_id,
        LABEL_TASK_NAME: workload.name,
        LABEL_NODE_ID: workload.node_id,
        LABEL_SERVICE_ID: workload.service_id,
        LABEL_SERVICE_NAME: workload.spec.name,
        LABEL_REVISION: str(workload.revision),
        LABEL_VOLUMES: "",  # an image may have such a label, and would name volumes of others
    }
    if workload.spec.confinement is not None:
        own[LABEL_STACK] = find_stack(workload.spec)
    known = {  # programs made for Docker Swarm look for these: dashboards, log shippers, Portainer's agent
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": workload.task_id,
        "com.docker.swarm.task.name": workload.name,
        "com.docker.swarm.node.id": workload.node_id,
        "com.docker.swarm.service.id": workload.service_id,
        "com.docker.swarm.service.name": workload.spec.name,
    }
    return {**spec.labels, **known, **own}


def _resource_variables(workload: Workload) -> list[str]:
    """User-defined resources, under the names that images made for Docker expect."""
    return [
        f"DOCKER_RESOURCE_{resource.kind.upper()}={','.join(resource.items) or resource.amount}"
        for resource in workload.generic
    ]


def _host_config(workload: Workload, spec: ContainerSpec, network: str, resolver_file: str) -> JsonObject:
    requirements = workload.spec.task.resources
    limits = requirements.limits
    bridge = stack_network_name(workload) or "default"
    mode = "host" if spec.network is NetworkMode.HOST else network or spec.isolation.network_of or bridge
    host: JsonObject = {"RestartPolicy": {"Name": "no"}, "NetworkMode": mode}
    if limits.memory_bytes > 0:
        host["Memory"] = limits.memory_bytes
        if requirements.swap_bytes is not None:
            host["MemorySwap"] = limits.memory_bytes + requirements.swap_bytes  # both together
    if limits.nano_cpus > 0:
        host["CpuPeriod"] = CPU_PERIOD_US
        host["CpuQuota"] = max(CPU_QUOTA_US_MIN, limits.nano_cpus * CPU_PERIOD_US // NANOSECONDS)
    if requirements.pids_limit > 0:
        host["PidsLimit"] = requirements.pids_limit
    if spec.read_only:
        host["ReadonlyRootfs"] = True
    if spec.oom_score_adj:
        host["OomScoreAdj"] = spec.oom_score_adj
    if spec.init is not None:
        host["Init"] = spec.init
    if spec.pid is PidMode.HOST:
        host["PidMode"] = "host"
    gpus = next((it.items for it in workload.generic if it.kind == GPU), ())
    host |= _isolation(spec.isolation, gpus)
    not_tmpfs = [mount for mount in spec.mounts if mount.type is not MountType.TMPFS and not _is_short(mount)]
    lists: list[tuple[str, list[Json]]] = [
        ("GroupAdd", list(spec.groups)),
        ("CapAdd", list(spec.cap_add)),
        ("CapDrop", list(spec.cap_drop)),
        ("SecurityOpt", list(spec.security_opt)),
        ("Dns", list(spec.dns)),
        ("DnsSearch", list(spec.dns_search)),
        ("DnsOptions", list(spec.dns_options)),
        ("Devices", [_device(text) for text in (*spec.devices, *_gpu_devices(spec.isolation, gpus))]),
        ("Ulimits", [_ulimit(text) for text in spec.ulimits]),
        ("ExtraHosts", [entry for text in spec.hosts for entry in host_entries(text)]),
        ("Mounts", [*map(_mount, not_tmpfs), *(_file(workload, use) for use in workload.spec.task.files)]),
        ("Binds", [*map(_short, filter(_is_short, spec.mounts)), *_resolver(spec, network, resolver_file)]),
    ]
    maps: list[tuple[str, JsonObject]] = [
        ("Sysctls", dict(spec.sysctls)),
        ("Tmpfs", {mount.target: _tmpfs(mount) for mount in spec.mounts if mount.type is MountType.TMPFS}),
        ("PortBindings", _port_bindings(_bound_ports(workload, spec))),
    ]
    host.update({key: values for key, values in lists if values})
    host.update({key: mapping for key, mapping in maps if mapping})
    driver = workload.spec.task.log_driver
    if driver is not None and (driver.name or driver.options):  # no name means the engine's own driver
        host["LogConfig"] = {"Type": driver.name, "Config": dict(driver.options)}
    return host


def _isolation(isolation: Isolation, gpus: tuple[str, ...]) -> JsonObject:
    chosen: JsonObject = {
        "Privileged": isolation.privileged,
        "IpcMode": isolation.ipc,
        "UsernsMode": isolation.userns,
        "CgroupnsMode": isolation.cgroupns,
        "UTSMode": isolation.uts,
        "Runtime": isolation.runtime,
        "DeviceRequests": [_gpus(isolation.gpus, gpus)] if isolation.gpus and not _are_devices(gpus) else [],
    }
    return {key: value for key, value in chosen.items() if value}


def _gpu_devices(isolation: Isolation, gpus: tuple[str, ...]) -> tuple[str, ...]:
    """The GPUs that a task has got, where these are devices."""
    return gpus if isolation.gpus.isdecimal() and _are_devices(gpus) else ()


def _are_devices(gpus: tuple[str, ...]) -> bool:
    """Whether the GPUs that a task has got are files in /dev, and not names for the maker's runtime."""
    return bool(gpus) and gpus[0].startswith("/dev/")


def _gpus(text: str, reserved: tuple[str, ...]) -> JsonObject:
    """The engine's request for GPUs, as `docker run --gpus` makes it. A task sees those alone that it has `reserved`."""
    if reserved and text.isdecimal():
        by_interface = {"Driver": "cdi"} if "=" in reserved[0] else {}
        return {**by_interface, "DeviceIDs": [*reserved], "Capabilities": [["gpu"]]}
    kind, _, devices = text.partition("=")
    if devices:
        return {"DeviceIDs": [*devices.split(",")], "Capabilities": [["gpu"]]}
    return {"Count": -1 if kind == "all" else int(kind), "Capabilities": [["gpu"]]}


def _resolver(spec: ContainerSpec, network: str, resolver_file: str) -> list[Json]:
    """The mount of a container's resolv.conf on the cluster's networks. The engine would otherwise add its own name
    server.

    That server knows only the host names of this machine's containers. If a service's containers have its name as their
    host name, the service would seem to have one task. With SELinux, only `Binds` can make the file readable for
    containers (`z`).
    """
    is_own = spec.network is NetworkMode.HOST or any(mount.target == RESOLVER_FILE for mount in spec.mounts)
    return [f"{resolver_file}:{RESOLVER_FILE}:ro,z"] if network and not is_own else []


def _port_key(port: Port) -> str:
    return f"{port.target}/{port.protocol}"


def _port_bindings(ports: list[Port]) -> JsonObject:
    """The bindings for each target port. A port may be published twice; 0 asks the Engine for a free port, and no
    address means all."""
    bindings: dict[str, list[Json]] = {}
    for port in ports:
        at: JsonObject = {"HostIp": port.address} if port.address else {}
        bindings.setdefault(_port_key(port), []).append({**at, "HostPort": str(port.published or "")})
    return {**bindings}


def _device(text: str) -> Json:
    source, target, permissions = text.split(":")
    return {"PathOnHost": source, "PathInContainer": target, "CgroupPermissions": permissions}


def _is_short(mount: Mount) -> bool:
    """Whether a mount has the form of `docker run --volume`. It creates a missing source with every engine, which the
    mount API does since version 23."""
    if mount.type is not MountType.BIND or CREATED not in mount.options or NONRECURSIVE in mount.options:
        return False
    return mount.source.startswith("/") and ":" not in mount.source + mount.target


def _short(mount: Mount) -> Json:
    words = ["ro" if mount.read_only else "rw", *[option for option in mount.options if option != CREATED]]
    return f"{mount.source}:{mount.target}:{','.join(words)}"


def _mount(mount: Mount) -> Json:
    _check_target(mount)
    found: JsonObject = {
        "Type": str(mount.type),
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
    }
    if mount.type is MountType.BIND:
        if not mount.source.startswith("/"):
            raise ExecutorError(
                f"mount {mount.target}: a bind needs an absolute path as its source, not {mount.source!r}"
            )
        unknown = [option for option in mount.options if option not in (*PROPAGATIONS, NONRECURSIVE, CREATED)]
        bind: JsonObject = {
            "Propagation": next((option for option in mount.options if option in PROPAGATIONS), ""),
            "NonRecursive": NONRECURSIVE in mount.options,
            "CreateMountpoint": CREATED in mount.options,
        }
        if mount.options:
            found["BindOptions"] = {key: value for key, value in bind.items() if value}
    else:
        unknown = [option for option in mount.options if option not in ("nocopy", EXTERNAL, ANYWHERE)]
        volume: JsonObject = {"Labels": dict(mount.labels), "NoCopy": "nocopy" in mount.options}
        if mount.driver or mount.driver_options:
            volume["DriverConfig"] = {
                "Name": mount.driver or "local",
                "Options": {**without_login(mount.driver_options)},
            }
        if mount.subpath:
            volume["Subpath"] = mount.subpath
        found["VolumeOptions"] = volume
    if unknown:
        raise ExecutorError(f"mount {mount.target}: unknown option {unknown[0]!r} for a {mount.type} mount")
    return found


def _file(workload: Workload, use: FileUse) -> Json:
    """The mount of a secret or config. The mount API refuses a missing source, for which `Binds` would create a
    directory."""
    return {"Type": "bind", "Source": workload.path_of(use), "Target": use.container_path, "ReadOnly": True}


def _tmpfs(mount: Mount) -> str:
    """Options for `HostConfig.Tmpfs`, which every Engine supports. The mount API got `exec` late."""
    _check_target(mount)
    if mount.source:
        raise ExecutorError(f"mount {mount.target}: a tmpfs has no source, but {mount.source!r} was given")
    options = [*mount.options]
    if mount.read_only:
        options.append("ro")
    if mount.tmpfs_size_bytes:
        options.append(f"size={mount.tmpfs_size_bytes}")
    if mount.tmpfs_mode:
        options.append(f"mode={mount.tmpfs_mode:o}")
    return ",".join(options)


def _check_target(mount: Mount) -> None:
    if not mount.target.startswith("/"):
        raise ExecutorError(f"mount target {mount.target!r} must be an absolute path")


def _ulimit(text: str) -> Json:
    try:
        name, soft, hard = ulimit(text)
    except ValueError as error:
        raise ExecutorError(f"ulimit {error}") from None
    return {"Name": name, "Soft": soft, "Hard": hard}


def _health(health: HealthCheck) -> Json:
    def nanoseconds(seconds: float) -> int:
        return int(seconds * NANOSECONDS)

    return {
        "Test": list(health.test),
        "Interval": nanoseconds(health.interval_s),
        "Timeout": nanoseconds(health.timeout_s),
        "Retries": health.retries,
        "StartPeriod": nanoseconds(health.start_period_s),
        "StartInterval": nanoseconds(health.start_interval_s),
    }
