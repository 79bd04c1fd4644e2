"""Says what gives a service's tasks power over their node, beyond what any container has. Pure.

Whoever may start such a task can become root there. So a deployer may only with an admin's leave.
"""

from __future__ import annotations

from collections.abc import Iterator

from swarm.model.specs import ContainerSpec, Isolation, Mount, ServiceSpec
from swarm.model.specs.autoscale import Measure
from swarm.model.states import MountType, NetworkMode, PidMode

USUAL_CAPABILITIES = frozenset({
    "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE", "NET_RAW", "SETFCAP",
    "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
})  # fmt: skip
"""Those that the engine gives every container."""
NETWORK_FILE_SYSTEMS = frozenset({"nfs", "nfs4", "cifs", "tmpfs"})
HARMLESS_SECURITY = ("no-new-privileges",)


def powers(spec: ServiceSpec) -> list[str]:
    """What would make the tasks more than guests on their node, in words. Empty for an ordinary container."""
    runtime = spec.task.runtime
    if not isinstance(runtime, ContainerSpec):
        return ["a program that runs on the node itself"]
    metrics = spec.autoscale.metrics if spec.autoscale is not None else ()
    return [
        *_of_container(runtime),
        *(text for mount in runtime.mounts if (text := _of_mount(mount))),
        *(f"--autoscale-on url={it.source}" for it in metrics if it.measure is Measure.URL and it.is_shared),
    ]


def _of_container(container: ContainerSpec) -> Iterator[str]:
    isolation = container.isolation
    if isolation.privileged:
        yield "--privileged"
    for name in ("ipc", "userns", "cgroupns", "uts"):
        if getattr(isolation, name) == "host":
            yield f"--{name} host"
    if isolation.runtime != Isolation().runtime:
        yield f"--runtime {isolation.runtime}"
    if container.pid is not PidMode.DEFAULT:
        yield f"--pid {container.pid.value}"
    if container.network is NetworkMode.HOST:
        yield "--network host"
    if isolation.network_of.startswith("container:"):  # any one of the node
        yield f"--network {isolation.network_of}"
    for device in container.devices:
        yield f"--device {device.partition(':')[0]}"
    for capability in container.cap_add:
        if capability.upper().removeprefix("CAP_") not in USUAL_CAPABILITIES:
            yield f"--cap-add {capability}"
    for option in container.security_opt:
        if not option.startswith(HARMLESS_SECURITY):
            yield f"--security-opt {option.partition('=')[0]}"


def _of_mount(mount: Mount) -> str:
    if mount.type is MountType.BIND:
        return f"the bind of {mount.source}"
    options = mount.driver_options
    device, kind = options.get("device", ""), options.get("type", "")
    flags = options.get("o", "").split(",")
    is_local = mount.driver in ("", "local")
    if is_local and device and (kind not in NETWORK_FILE_SYSTEMS or not {"bind", "rbind", "move"}.isdisjoint(flags)):
        return f"the volume on {device}"
    return ""
