"""Derives the spec of a verification's task from its service's spec. Pure.

The task has production's secrets and a copy of its data, so it must reach nothing else: no network, no other volume,
no host path and no device. The spec is therefore built from lists of the fields to keep. A field that is added later
has its default here until somebody lists it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, TypeVar

from attrs import evolve

from swarm.model import baseline
from swarm.model.backups.verification import VerificationTask
from swarm.model.dns_names import get_container_name
from swarm.model.specs import (
    ANYWHERE_VOLUME_OPTION,
    EXTERNAL_VOLUME_OPTION,
    ContainerSpec,
    HealthCheck,
    Isolation,
    LogDriver,
    Mount,
    Placement,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import MountType

T = TypeVar("T")

KEPT_FIELDS: Mapping[type, tuple[str, ...]] = {
    ServiceSpec: ("name", "labels", "confinement", "image_platforms"),
    TaskSpec: ("files",),
    Placement: ("constraints", "platforms"),
    ResourceRequirements: ("pids_limit", "swap_bytes"),
    Resources: ("nano_cpus", "memory_bytes"),
    ContainerSpec: (
        "image", "command", "args", "env", "dir", "user", "groups", "stop_signal", "read_only", "init", "cap_drop",
        "ulimits", "health", "registry_auth", "cpuset",
    ),
    Isolation: (),
    Mount: ("target", "type", "read_only", "tmpfs_size_bytes", "tmpfs_mode", "subpath"),
}  # fmt: skip
"""The fields of each class that the task gets unchanged."""
OOM_SCORE_ADJ = 1000
"""The highest score, so that a node that runs out of memory kills the copy and not production."""
STOP_GRACE_S = 1.0
"""The data is about to be deleted, so the task need not shut down cleanly."""
_LOCAL_LOGS = LogDriver("json-file", {"max-size": "1m"})
"""The engine's default driver may send the output to a collector."""
_HOSTNAME = "verify"


def build_sandbox_spec(spec: ServiceSpec, verification: VerificationTask) -> ServiceSpec:
    """Return the spec of a task that runs a container service in isolation, on copies of its volumes."""
    task, resources = spec.task, spec.task.resources
    assert isinstance(task.runtime, ContainerSpec), "only containers mount volumes"
    container = _build_container(spec, task.runtime, dict(verification.copies))
    if spec.members is not None and spec.members.verify:
        # The health check is that of the member's own command, and may need the other members.
        container = evolve(container, command=spec.members.verify, args=(), health=HealthCheck(("NONE",)))
    sandbox = _keep(
        task,
        runtime=container,
        resources=_keep(resources, limits=_keep(resources.limits), reservations=_keep(resources.reservations)),
        placement=_keep(task.placement),
        log_driver=_LOCAL_LOGS,
    )
    return _keep(spec, task=sandbox)


def _keep(original: T, **replaced: Any) -> T:
    return type(original)(**{name: getattr(original, name) for name in KEPT_FIELDS[type(original)]}, **replaced)


def _build_container(spec: ServiceSpec, container: ContainerSpec, copies: Mapping[str, str]) -> ContainerSpec:
    runtime = container.isolation.runtime
    hostname = container.hostname or _HOSTNAME
    # A health check may call the task by one of its names.
    names = [hostname, spec.name, *(alias for network in spec.task.networks for alias in network.aliases)]
    names += filter(None, [get_container_name(spec)])
    return _keep(
        container,
        hostname=hostname,
        hosts=tuple([f"{name}:127.0.0.1" for name in dict.fromkeys(names) if "{{" not in name]),
        mounts=tuple(_build_mounts(container, copies)),
        isolation=_keep(
            container.isolation, network_of="none", runtime=runtime if runtime in baseline.SANDBOX_RUNTIMES else ""
        ),
        cap_add=tuple(
            [name for name in container.cap_add if name.upper().removeprefix("CAP_") in baseline.ALLOWED_CAPABILITIES]
        ),
        security_opt=tuple([it for it in container.security_opt if it in baseline.ALLOWED_SECURITY_OPTIONS]),
        sysctls={name: value for name, value in container.sysctls.items() if name in baseline.ALLOWED_SYSCTLS},
        oom_score_adj=OOM_SCORE_ADJ,
        stop_grace_s=STOP_GRACE_S,
    )


def _build_mounts(container: ContainerSpec, copies: Mapping[str, str]) -> Iterator[Mount]:
    for mount in container.mounts:
        options = tuple([option for option in mount.options if option == "nocopy"])
        if mount.type is MountType.TMPFS:
            yield _keep(mount, options=mount.options)
        elif mount.type is MountType.VOLUME and mount.source in copies:
            # The cluster does not track such a mount, and the node refuses to create its volume if the copy is gone.
            untracked = (*options, EXTERNAL_VOLUME_OPTION, ANYWHERE_VOLUME_OPTION)
            yield _keep(mount, source=copies[mount.source], options=untracked)
        elif mount.type is not MountType.BIND and not mount.subpath:  # those may be files
            yield Mount(mount.target, options=options)


def list_withheld_resources(spec: ServiceSpec, verification: VerificationTask) -> list[str]:
    """Describe what the service has and the task lacks, apart from networks. Any of it may keep the task from starting."""
    container, copies = spec.task.runtime, dict(verification.copies)
    assert isinstance(container, ContainerSpec), "only containers mount volumes"
    sandbox = _build_container(spec, container, copies)
    has_privileges = (
        container.devices
        or container.pid != sandbox.pid
        or spec.task.resources.reservations.generic
        or container.isolation
        != Isolation(runtime=sandbox.isolation.runtime, network_of=container.isolation.network_of)
        or (container.cap_add, container.security_opt) != (sandbox.cap_add, sandbox.security_opt)
    )
    return [
        *(f"the mount at {it.target}" for it in container.mounts if it.source and it.source not in copies),
        *(f"service {dependency.service}" for dependency in spec.after),
        *(["its devices and privileges"] if has_privileges else []),
    ]
