"""Checks a confined task's container and volumes, as the engine will get them, against the revision's confinement.

The leader has checked the spec, but cannot know the result of placeholders, the content of a share's login, or what an
existing volume on this node points to. This check sees all of them. Like the leader's, it is an allow-list: an unknown
key in the container's configuration is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from attrs import evolve

from swarm.executors.base import ExecutorError, Workload
from swarm.executors.docker.config import RESOLVER_FILE, stack_network_name
from swarm.executors.docker.connection.engine import Engine
from swarm.executors.docker.sidecars import OF_CONTAINER
from swarm.model.access import values
from swarm.model.access.privileges import ROOT_EQUIVALENT, Privilege
from swarm.model.access.volume_options import classify_volume
from swarm.model.addresses.subnets import bridge_name
from swarm.model.specs import Confinement, ContainerSpec
from swarm.model.text.quote import brief
from swarm.model.users import CPU, MEMORY, is_in_stack

_FREE_KEYS = frozenset({
    "Image", "Env", "Labels", "Tty", "OpenStdin", "StopTimeout", "HostConfig", "Entrypoint", "Cmd", "WorkingDir", "User",
    "Hostname", "StopSignal", "Healthcheck", "ExposedPorts",
})  # fmt: skip
_FREE_HOST_KEYS = frozenset({
    "RestartPolicy", "Memory", "MemorySwap", "CpuPeriod", "CpuQuota", "PidsLimit", "ReadonlyRootfs", "Init", "GroupAdd",
    "CapDrop", "Dns", "DnsSearch", "DnsOptions", "ExtraHosts",
})  # fmt: skip


def _require_unless(is_allowed: bool, privilege: Privilege) -> list[Privilege | None]:
    return [] if is_allowed else [privilege]


def _classify_ports(bindings: Mapping[str, list[Mapping[str, str]]]) -> list[Privilege | None]:
    numbers = {int(one["HostPort"] or 0) for port in bindings.values() for one in port}
    return _require_unless(numbers.isdisjoint(values.RESERVED_PORTS), Privilege.PORTS)


def _classify_tmpfs(mounts: Mapping[str, str]) -> list[Privilege | None]:
    options = [option for text in mounts.values() for option in text.split(",") if option]
    return _require_unless(all(map(values.is_safe_tmpfs_option, options)), Privilege.KERNEL_SETTINGS)


_HOST_CHECKS: Mapping[str, Callable[[Any], list[Privilege | None]]] = {
    "CapAdd": lambda names: [*map(values.classify_capability, names)],
    "SecurityOpt": lambda options: _require_unless(set(options) <= values.SECURITY_OPTIONS, Privilege.PRIVILEGED),
    "Runtime": lambda name: [values.classify_runtime(name)],
    "IpcMode": lambda mode: _require_unless(mode in values.IPC_MODES, Privilege.HOST_NAMESPACES),
    "CgroupnsMode": lambda mode: _require_unless(mode == "private", Privilege.HOST_NAMESPACES),
    "OomScoreAdj": lambda score: _require_unless(score >= 0, Privilege.KERNEL_SETTINGS),
    "Sysctls": lambda names: _require_unless(names.keys() <= values.SYSCTLS, Privilege.KERNEL_SETTINGS),
    "Ulimits": lambda limits: _require_unless(
        {one["Name"] for one in limits} <= values.ULIMITS, Privilege.KERNEL_SETTINGS
    ),
    "LogConfig": lambda log: _require_unless(
        values.is_local_logging(log["Type"], log["Config"]), Privilege.LOG_DRIVERS
    ),
    "PortBindings": _classify_ports,
    "Tmpfs": _classify_tmpfs,
    "DeviceRequests": lambda requests: [Privilege.GPUS],
    **dict.fromkeys(("PidMode", "UsernsMode", "UTSMode"), lambda mode: [Privilege.HOST_NAMESPACES]),
}


def apply_quota_caps(workload: Workload) -> Workload:
    """Return the workload with its reservation as the limit of each resource that is under quota and has no limit."""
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


def find_excess(workload: Workload, config: Mapping[str, Any], resolver_file: str) -> Iterator[tuple[str, Privilege]]:
    """Return each part of a container's configuration that needs a privilege, except volumes and a sidecar's target."""
    yield from ((key, Privilege.PRIVILEGED) for key in config if key not in _FREE_KEYS)
    for key, value in config["HostConfig"].items():
        if key == "NetworkMode":
            found = _require_unless(_is_own_network(workload, value), Privilege.HOST_NAMESPACES)
        elif key == "Binds":
            found = _require_unless(value == [f"{resolver_file}:{RESOLVER_FILE}:ro,z"], Privilege.BINDS)
        elif key == "Mounts":
            found = _require_unless(all(_is_own_mount(workload, mount) for mount in value), Privilege.BINDS)
        elif key == "Devices":
            gpus = {item for resource in workload.generic for item in resource.items}
            found = [Privilege.GPUS if device["PathOnHost"] in gpus else Privilege.DEVICES for device in value]
        elif key in _HOST_CHECKS:
            found = _HOST_CHECKS[key](value)
        else:
            found = _require_unless(key in _FREE_HOST_KEYS, Privilege.PRIVILEGED)
        yield from ((f"HostConfig.{key}", privilege) for privilege in found if privilege is not None)


def _is_own_network(workload: Workload, mode: str) -> bool:
    if mode.startswith(OF_CONTAINER):
        return _get_sidecar_target(workload) != ""
    return mode in ("none", stack_network_name(workload), *(bridge_name(place.number) for place in workload.networks))


def _get_sidecar_target(workload: Workload) -> str:
    runtime = workload.spec.task.runtime
    return runtime.isolation.companion if isinstance(runtime, ContainerSpec) else ""


def _is_own_mount(workload: Workload, mount: Mapping[str, Any]) -> bool:
    """Return whether a mount is a volume, or the agent's own bind mount of a secret, config or CSI volume."""
    own = (*map(workload.path_of, workload.spec.task.files), *workload.volume_dirs)
    return mount["Type"] == "volume" or (mount["Type"] == "bind" and mount["Source"] in own)


def _get_confinement(workload: Workload) -> Confinement | None:
    """Return the confinement to enforce. There is none for a revision that was granted root access to the node."""
    confinement = workload.spec.confinement
    return confinement if confinement is not None and ROOT_EQUIVALENT.isdisjoint(confinement.granted) else None


def _require_grant(confinement: Confinement, what: str, privilege: Privilege | None) -> None:
    if privilege is not None and privilege not in confinement.granted:
        raise _build_refusal(what, privilege, "an admin grants them by declaring the setting in the service")


def _build_refusal(what: str, privilege: Privilege, remedy: str) -> ExecutorError:
    return ExecutorError(
        f"{what} needs host privileges ({privilege.value}), which this revision was not granted; {remedy}"
    )


def check_new_volume(workload: Workload, name: str, driver: str, options: Mapping[str, str]) -> None:
    """Raise `ExecutorError` if the task may not create a volume with these final options."""
    if (confinement := _get_confinement(workload)) is not None:
        _require_grant(confinement, f"volume {brief(name)}", classify_volume(driver, options))


async def check_container(
    engine: Engine, workload: Workload, config: Mapping[str, Any], resolver_file: str, generated: Collection[str]
) -> None:
    """Raise `ExecutorError` if the container exceeds the task's confinement.

    `generated` holds the volume names that the node chose: those of shares, and a predecessor's anonymous volumes.
    """
    confinement = _get_confinement(workload)
    if confinement is None:
        return
    for what, privilege in find_excess(workload, config, resolver_file):
        _require_grant(confinement, f"the container's {what}", privilege)
    for mount in config["HostConfig"].get("Mounts", ()):
        if mount["Type"] == "volume":
            await _check_volume(engine, confinement, mount, is_generated=mount["Source"] in generated)
    await _check_sidecar_target(engine, config["HostConfig"]["NetworkMode"])


async def _check_volume(
    engine: Engine, confinement: Confinement, mount: Mapping[str, Any], *, is_generated: bool
) -> None:
    """Check a mounted volume. If it exists, its own options apply, because the engine ignores the mount's."""
    name, declared = mount["Source"], mount.get("VolumeOptions", {}).get("DriverConfig")
    what = f"volume {brief(name)}" if name else f"the volume at {brief(mount['Target'])}"
    is_foreign = bool(name) and not is_generated and not any(is_in_stack(name, stack) for stack in confinement.stacks)
    if is_foreign:
        _require_grant(confinement, what, Privilege.FOREIGN_VOLUMES)
    found = await engine.find("volume", name) if name else None
    if found is None:
        _require_grant(confinement, what, classify_volume(declared["Name"], declared["Options"]) if declared else None)
        return
    privilege = classify_volume(found.get("Driver") or "", found.get("Options") or {})
    if privilege is None or (is_foreign and privilege is Privilege.STORAGE):  # an admin chose the foreign volume
        return
    # A grant covers only what the mount declares. `make_volumes` has compared its options with the volume's.
    is_declared = declared is not None and (declared["Name"] != "local" or declared["Options"])
    if not (is_declared and privilege in confinement.granted):
        raise ExecutorError(
            f"{what} already exists on this node, with a driver or options that need host privileges ({privilege.value}); "
            "use another name, or ask an admin to remove the volume or to declare its options in the mount"
        )


async def _check_sidecar_target(engine: Engine, mode: str) -> None:
    """Refuse a sidecar whose target has gained privileges since the leader checked the sidecar."""
    seen: set[str] = set()
    while mode.startswith(OF_CONTAINER) and mode not in seen:
        seen.add(mode)
        found = await engine.find("container", mode.removeprefix(OF_CONTAINER))
        if found is None:
            return  # the engine refuses to start the sidecar
        host, what = found["HostConfig"], f"the network of container {found['Name'].lstrip('/')}"
        mode = host.get("NetworkMode") or ""
        remedy = "an admin can remove the sidecar and create it again"
        if mode == "host":
            raise _build_refusal(what, Privilege.HOST_NAMESPACES, remedy)
        if host.get("Privileged") or Privilege.PRIVILEGED in map(values.classify_capability, host.get("CapAdd") or ()):
            raise _build_refusal(what, Privilege.PRIVILEGED, remedy)
