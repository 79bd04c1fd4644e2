"""Decides what a rehearsal (`swarm recover --rehearse`) may run, and words what it holds back. Pure.

A rehearsal has no effect outside its machine. A firewall confines ordinary containers, so a task may start only if it
has no way around that firewall. `docs/design/rehearsals.md` lists the other ways out.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from attrs import evolve

from swarm.model.access.field_rules import AccessContext
from swarm.model.access.privileges import Privilege
from swarm.model.access.table import SPEC_ALLOW_LIST
from swarm.model.access.values import is_safe_tmpfs_option
from swarm.model.canonical_form import normalize_capability
from swarm.model.specs import ContainerSpec, Mount, ServiceSpec
from swarm.model.states import MountType
from swarm.model.text.quote import truncate_input

HARMLESS_PRIVILEGES = frozenset({Privilege.GPUS, Privilege.KERNEL_SETTINGS, Privilege.PORTS})
"""The privileges that give a task no way out of its machine."""
HARMLESS_CAPABILITIES = frozenset({"IPC_LOCK", "NET_ADMIN", "SYS_NICE", "SYS_RESOURCE"})
"""The privileged capabilities that databases commonly add. The firewall is outside the namespace that NET_ADMIN controls."""


def is_local_volume(driver: str, options: Mapping[str, str]) -> bool:
    """Return whether a volume with this driver and these options is a directory of the engine, or is in memory."""
    if driver not in ("", "local"):
        return False
    is_tmpfs = options.get("type") == options.get("device") == "tmpfs"
    flags = filter(None, options.get("o", "").split(","))
    return options.keys() <= {"size"} or (is_tmpfs and all(map(is_safe_tmpfs_option, flags)))


def list_ways_out(spec: ServiceSpec) -> list[str]:
    """Describe the settings with which the service's tasks could reach beyond their machine.

    Read-only bind mounts are left to the node, because only a regular file is safe: a directory may contain a socket.
    Log drivers are omitted too, because the node replaces them.
    """
    task, ways = evolve(spec.task, log_driver=None), []
    if isinstance(container := task.runtime, ContainerSpec):
        ways += [way for mount in container.mounts for way in _describe_mount(mount)]
        capabilities = tuple([it for it in container.cap_add if normalize_capability(it) not in HARMLESS_CAPABILITIES])
        task = evolve(task, runtime=evolve(container, mounts=(), cap_add=capabilities))
    for requirement in SPEC_ALLOW_LIST.find_requirements(task, AccessContext(spec)):
        if requirement.privilege is not None and requirement.privilege not in HARMLESS_PRIVILEGES:
            ways.append(requirement.text)
    return list(dict.fromkeys(ways))


def _describe_mount(mount: Mount) -> Iterator[str]:
    target = truncate_input(mount.target)
    if mount.type is MountType.VOLUME:
        if not is_local_volume(mount.driver, mount.driver_options):
            yield f"the network share or volume driver at {target}"
    elif mount.type is not MountType.TMPFS and not (mount.type is MountType.BIND and mount.read_only):
        yield f"the {mount.type.value} mount at {target}"


def describe_held_task(ways: list[str]) -> str:
    """Return the reason why a task with these ways out does not start."""
    return f"a rehearsal does not start a task that could reach beyond this machine through {', '.join(ways)}"
