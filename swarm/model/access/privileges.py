"""The privileges that a spec can require, and the requirement that one of its fields makes."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from enum import StrEnum

from attrs import evolve, frozen


class Privilege(StrEnum):
    """Access to a node, or to a resource that all stacks share. Only an admin can grant it."""

    PRIVILEGED = "privileged"
    """Privileged mode, added capabilities, and security options or runtimes that weaken the sandbox."""
    HOST_NAMESPACES = "host-namespaces"
    DEVICES = "devices"
    BINDS = "binds"
    """Files of the node: bind mounts, and volumes whose driver or options can make them one."""
    PROCESSES = "processes"
    """Tasks that are not containers."""
    GPUS = "gpus"
    STORAGE = "storage"
    """Storage outside the cluster that trusts the node, such as NFS, a volume plugin or a secret driver."""
    LOG_DRIVERS = "log-drivers"
    """Log drivers that make the engine connect to a socket or a server."""
    PORTS = "ports"
    """Published ports that nodes need themselves, or that another stack has."""
    NODE_NETWORK = "node-network"
    """Changes to the nodes' routes, and requests that the node sends to an address of the user's choice."""
    KERNEL_SETTINGS = "kernel-settings"
    """Sysctls outside the safe set, raw sockets, and priority over other tasks."""
    FOREIGN_VOLUMES = "foreign-volumes"
    """Volumes of other stacks. Like the next one, no field requires it: a confinement records it for the node."""
    CHOSEN_IMAGE = "chosen-image"
    """The image was chosen by an admin, so it may be a local image of another stack."""


ROOT_EQUIVALENT = frozenset(
    {Privilege.PRIVILEGED, Privilege.HOST_NAMESPACES, Privilege.DEVICES, Privilege.BINDS, Privilege.PROCESSES}
)
"""Whoever controls the code of a task with one of these can become root on its node.

The other privileges give access to one resource only. A deployer may go on changing a service to which an admin has
attached such a resource.
"""


@frozen
class Requirement:
    """A value in a spec that needs either a privilege or the ownership of a name."""

    option: str
    """The flag or Compose key that sets the field."""
    text: str
    """A description of the requested access for error messages, such as `the bind mount of /etc`."""
    privilege: Privilege | None = None
    name: str = ""
    """The name that must belong to the user's stacks, if `privilege` is None."""
    detail: Hashable = ()
    """Everything else that an admin's grant is limited to. `text` may be truncated, so it cannot serve for that."""
    is_writable: bool = False

    @property
    def is_root_equivalent(self) -> bool:
        """Return whether the value gives root access to the node."""
        return self.privilege in ROOT_EQUIVALENT


def subtract_granted(required: Iterable[Requirement], granted: Iterable[Requirement]) -> list[Requirement]:
    """Return the requirements that `granted` does not cover, without duplicates. Write access covers read access."""
    covered = set(granted)
    covered |= {evolve(one, is_writable=False) for one in covered if one.is_writable}
    return [one for one in dict.fromkeys(required) if one not in covered]
