"""Checks the final container and volume configuration of a confined task against its revision's confinement.

The leader has already checked the spec, but it cannot know the expanded placeholders, the contents of a share's
credentials, or what an existing volume on this node points to. This check sees all of them. Like the leader's check, it
is an allowlist: an unknown key in the container configuration is rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.config import HOSTS_FILE, RESOLVER_FILE, get_stack_network_name
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.gpus import plan_device_access
from swarm.executors.docker.sidecars import CONTAINER_MODE_PREFIX
from swarm.model.access import values
from swarm.model.access.privileges import ROOT_EQUIVALENT_PRIVILEGES, Privilege
from swarm.model.access.volume_options import classify_volume
from swarm.model.addresses.subnets import format_bridge_name
from swarm.model.gpus import CDI_DRIVER
from swarm.model.specs import Confinement, ContainerSpec
from swarm.model.text.quote import truncate_input
from swarm.model.users import CPU, MEMORY, is_in_stack
from swarm.model.volumes.prune_guard import strip_prune_guard

_UNPRIVILEGED_KEYS = frozenset({
    "Image", "Env", "Labels", "Tty", "OpenStdin", "StopTimeout", "HostConfig", "Entrypoint", "Cmd", "WorkingDir", "User",
    "Hostname", "StopSignal", "Healthcheck", "ExposedPorts", "StdinOnce",
})  # fmt: skip
_UNPRIVILEGED_HOST_KEYS = frozenset({
    "RestartPolicy", "Memory", "MemorySwap", "CpuPeriod", "CpuQuota", "PidsLimit", "ReadonlyRootfs", "Init", "GroupAdd",
    "CapDrop", "Dns", "DnsSearch", "DnsOptions", "ExtraHosts", "ConsoleSize", "CpusetCpus",
})  # fmt: skip


def _require_privilege_unless_allowed(is_allowed: bool, privilege: Privilege) -> list[Privilege | None]:
    return [] if is_allowed else [privilege]


def _list_port_privileges(bindings: Mapping[str, list[Mapping[str, str]]]) -> list[Privilege | None]:
    numbers = {int(binding["HostPort"] or 0) for port in bindings.values() for binding in port}
    return _require_privilege_unless_allowed(numbers.isdisjoint(values.RESERVED_PORTS), Privilege.PORTS)


def _list_device_request_privileges(requests: list[Mapping[str, Any]]) -> list[Privilege | None]:
    cdi_names = [name for request in requests if request.get("Driver") == CDI_DRIVER for name in request["DeviceIDs"]]
    uses_toolkit = any(request.get("Driver") != CDI_DRIVER for request in requests)
    return [*map(values.classify_device, cdi_names), Privilege.GPUS if uses_toolkit else None]


def _list_tmpfs_privileges(mounts: Mapping[str, str]) -> list[Privilege | None]:
    options = [option for text in mounts.values() for option in text.split(",") if option]
    return _require_privilege_unless_allowed(all(map(values.is_safe_tmpfs_option, options)), Privilege.KERNEL_SETTINGS)


_HOST_CONFIG_CHECKS: Mapping[str, Callable[[Any], list[Privilege | None]]] = {
    "CapAdd": lambda names: [*map(values.classify_capability, names)],
    "SecurityOpt": lambda options: _require_privilege_unless_allowed(
        set(options) <= values.ALLOWED_SECURITY_OPTIONS, Privilege.PRIVILEGED
    ),
    "Runtime": lambda name: [values.classify_runtime(name)],
    "IpcMode": lambda mode: _require_privilege_unless_allowed(
        mode in values.ALLOWED_IPC_MODES, Privilege.HOST_NAMESPACES
    ),
    "CgroupnsMode": lambda mode: _require_privilege_unless_allowed(mode == "private", Privilege.HOST_NAMESPACES),
    "OomScoreAdj": lambda score: _require_privilege_unless_allowed(score >= 0, Privilege.KERNEL_SETTINGS),
    "Sysctls": lambda names: _require_privilege_unless_allowed(
        names.keys() <= values.ALLOWED_SYSCTLS, Privilege.KERNEL_SETTINGS
    ),
    "Ulimits": lambda limits: _require_privilege_unless_allowed(
        {limit["Name"] for limit in limits} <= values.ALLOWED_ULIMITS, Privilege.KERNEL_SETTINGS
    ),
    "LogConfig": lambda log: _require_privilege_unless_allowed(
        values.is_local_logging(log["Type"], log["Config"]), Privilege.LOG_DRIVERS
    ),
    "PortBindings": _list_port_privileges,
    "Tmpfs": _list_tmpfs_privileges,
    "DeviceRequests": _list_device_request_privileges,
    **dict.fromkeys(("PidMode", "UsernsMode", "UTSMode"), lambda mode: [Privilege.HOST_NAMESPACES]),
}


def apply_quota_caps(workload: Workload) -> Workload:
    """Return the workload with a limit set for every resource that is subject to a quota. If the spec sets no limit for
    such a resource, its reservation is used as the limit.
    """
    spec = workload.spec
    if spec.confinement is None or not spec.confinement.capped:
        return workload
    resources = spec.task.resources
    limits, reserved = resources.limits, resources.reservations
    if CPU in spec.confinement.capped:
        limits = evolve(limits, nano_cpus=limits.nano_cpus or reserved.nano_cpus)
    if MEMORY in spec.confinement.capped:
        limits = evolve(limits, memory_bytes=limits.memory_bytes or reserved.memory_bytes)
    return evolve(workload, spec=evolve(spec, task=evolve(spec.task, resources=evolve(resources, limits=limits))))


def find_privileged_settings(
    workload: Workload, config: Mapping[str, Any], resolver_file: str, hosts_file: str = ""
) -> Iterator[tuple[str, Privilege]]:
    """Yield each container setting that requires a host privilege, together with that privilege. Volumes, and the
    container whose network a sidecar shares, are checked separately.
    """
    yield from ((key, Privilege.PRIVILEGED) for key in config if key not in _UNPRIVILEGED_KEYS)
    for key, value in config["HostConfig"].items():
        if key == "NetworkMode":
            privileges = _require_privilege_unless_allowed(_is_task_network(workload, value), Privilege.HOST_NAMESPACES)
        elif key == "Binds":
            hosts_binds = (f"{hosts_file}:{HOSTS_FILE}:{mode},z" for mode in ("ro", "rw") if hosts_file)
            agent_binds = {f"{resolver_file}:{RESOLVER_FILE}:ro,z", *hosts_binds}
            privileges = _require_privilege_unless_allowed(agent_binds.issuperset(value), Privilege.BINDS)
        elif key == "Mounts":
            privileges = _require_privilege_unless_allowed(
                all(_is_volume_or_agent_mount(workload, mount) for mount in value), Privilege.BINDS
            )
        elif key == "Devices":
            runtime = workload.spec.task.runtime
            gpus = plan_device_access(workload, runtime).files if isinstance(runtime, ContainerSpec) else ()
            privileges = [Privilege.GPUS if device["PathOnHost"] in gpus else Privilege.DEVICES for device in value]
        elif key in _HOST_CONFIG_CHECKS:
            privileges = _HOST_CONFIG_CHECKS[key](value)
        else:
            privileges = _require_privilege_unless_allowed(key in _UNPRIVILEGED_HOST_KEYS, Privilege.PRIVILEGED)
        yield from ((f"HostConfig.{key}", privilege) for privilege in privileges if privilege is not None)


def _is_task_network(workload: Workload, mode: str) -> bool:
    if mode.startswith(CONTAINER_MODE_PREFIX):
        return _get_sidecar_target(workload) != ""
    return mode in (
        "none",
        get_stack_network_name(workload),
        *(format_bridge_name(network.number) for network in workload.networks),
    )


def _get_sidecar_target(workload: Workload) -> str:
    runtime = workload.spec.task.runtime
    return runtime.isolation.sidecar_target if isinstance(runtime, ContainerSpec) else ""


def _is_volume_or_agent_mount(workload: Workload, mount: Mapping[str, Any]) -> bool:
    """Return whether a mount is a volume, or the agent's own bind mount of a secret, config or CSI volume."""
    agent_paths = (*map(workload.path_of, workload.spec.task.files), *workload.volume_dirs)
    return mount["Type"] == "volume" or (mount["Type"] == "bind" and mount["Source"] in agent_paths)


def _get_confinement(workload: Workload) -> Confinement | None:
    """Return the confinement to enforce, or None if the task is unconfined or its revision was granted root-equivalent
    privileges.
    """
    confinement = workload.spec.confinement
    return (
        confinement if confinement is not None and ROOT_EQUIVALENT_PRIVILEGES.isdisjoint(confinement.granted) else None
    )


def _check_privilege_granted(confinement: Confinement, subject: str, privilege: Privilege | None) -> None:
    if privilege is not None and privilege not in confinement.granted:
        raise _build_missing_privilege_error(
            subject, privilege, "an admin can grant the privileges by declaring this setting in the service spec"
        )


def _build_missing_privilege_error(subject: str, privilege: Privilege, remedy: str) -> ExecutorError:
    return ExecutorError(
        f"{subject} needs host privileges ({privilege.value}), which this revision of the service was not granted; {remedy}"
    )


def check_new_volume(workload: Workload, name: str, driver: str, options: Mapping[str, str]) -> None:
    """Raise `ExecutorError` if the task may not create a volume with these final options."""
    if (confinement := _get_confinement(workload)) is not None:
        _check_privilege_granted(confinement, f"volume {truncate_input(name)}", classify_volume(driver, options))


async def check_container(
    engine: Engine,
    workload: Workload,
    config: Mapping[str, Any],
    resolver_file: str,
    generated: Collection[str],
    hosts_file: str = "",
) -> None:
    """Raise `ExecutorError` if the container's configuration violates the task's confinement.

    `generated` holds the volume names that the node generated. These are the volumes for network shares and the
    anonymous volumes inherited from the previous container.
    """
    confinement = _get_confinement(workload)
    if confinement is None:
        return
    for setting, privilege in find_privileged_settings(workload, config, resolver_file, hosts_file):
        _check_privilege_granted(confinement, f"the container's {setting}", privilege)
    for mount in config["HostConfig"].get("Mounts", ()):
        if mount["Type"] == "volume":
            await _check_volume_allowed(engine, confinement, mount, is_generated=mount["Source"] in generated)
    await _check_sidecar_target(engine, config["HostConfig"]["NetworkMode"])


async def _check_volume_allowed(
    engine: Engine, confinement: Confinement, mount: Mapping[str, Any], *, is_generated: bool
) -> None:
    """Raise `ExecutorError` if the confinement does not allow the task to mount this volume.

    An existing volume is checked against its own driver options, because the engine ignores the options in the mount.
    """
    name, declared = mount["Source"], mount.get("VolumeOptions", {}).get("DriverConfig")
    volume_description = (
        f"volume {truncate_input(name)}" if name else f"the volume at {truncate_input(mount['Target'])}"
    )
    is_foreign = bool(name) and not is_generated and not any(is_in_stack(name, stack) for stack in confinement.stacks)
    if is_foreign:
        _check_privilege_granted(confinement, volume_description, Privilege.FOREIGN_VOLUMES)
    volume = await engine.find("volume", name) if name else None
    if volume is None:
        _check_privilege_granted(
            confinement,
            volume_description,
            classify_volume(declared["Name"], declared["Options"]) if declared else None,
        )
        return
    privilege = classify_volume(volume.get("Driver") or "", strip_prune_guard(volume.get("Options")))
    if privilege is None or (is_foreign and privilege is Privilege.STORAGE):  # an admin chose the foreign volume
        return
    # A grant covers only what the mount declares. `create_task_volumes` has compared its options with the volume's.
    is_declared = declared is not None and (declared["Name"] != "local" or declared["Options"])
    if not (is_declared and privilege in confinement.granted):
        raise ExecutorError(
            f"{volume_description} already exists on this node, with a driver or options that need "
            f"host privileges ({privilege.value}); "
            "use another name, or ask an admin to remove the volume or to declare its options in the mount"
        )


async def _check_sidecar_target(engine: Engine, mode: str) -> None:
    """Raise `ExecutorError` if a sidecar's target container has gained host privileges since the leader checked the
    sidecar. The target is the container whose network the sidecar shares.
    """
    seen: set[str] = set()
    while mode.startswith(CONTAINER_MODE_PREFIX) and mode not in seen:
        seen.add(mode)
        container_info = await engine.find("container", mode.removeprefix(CONTAINER_MODE_PREFIX))
        if container_info is None:
            return  # the engine refuses to start the sidecar
        host, subject = container_info["HostConfig"], f"the network of container {container_info['Name'].lstrip('/')}"
        mode = host.get("NetworkMode") or ""
        remedy = "an admin can remove and recreate the sidecar"
        if mode == "host":
            raise _build_missing_privilege_error(subject, Privilege.HOST_NAMESPACES, remedy)
        if host.get("Privileged") or Privilege.PRIVILEGED in map(values.classify_capability, host.get("CapAdd") or ()):
            raise _build_missing_privilege_error(subject, Privilege.PRIVILEGED, remedy)
