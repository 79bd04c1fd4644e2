"""Defines the host privileges that a spec can require, and `Requirement`, which records the privilege or ownership that
one field needs.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from enum import StrEnum

from attrs import evolve

from swarm.classes import frozen


class Privilege(StrEnum):
    """A kind of access to a node, or to a resource that all stacks share. Only an admin can grant it."""

    PRIVILEGED = "privileged"
    """Privileged mode, added capabilities, and security options or runtimes that weaken the sandbox."""
    HOST_NAMESPACES = "host-namespaces"
    DEVICES = "devices"
    BINDS = "binds"
    """Access to the node's files, through bind mounts or through volumes whose driver or options can act as a bind mount."""
    PROCESSES = "processes"
    """Permission to run tasks that are not containers."""
    GPUS = "gpus"
    STORAGE = "storage"
    """Access to external storage that trusts the node, such as NFS, a volume plugin or a secret driver."""
    LOG_DRIVERS = "log-drivers"
    """Log drivers that make the engine connect to a socket or a server."""
    PORTS = "ports"
    """Permission to publish ports that the nodes themselves need or that another stack uses."""
    NODE_NETWORK = "node-network"
    """Permission to change the nodes' routes, or to make a node send requests to an address that the user chooses."""
    KERNEL_SETTINGS = "kernel-settings"
    """Sysctls outside the safe set, raw sockets, and priority over other tasks."""
    FOREIGN_VOLUMES = "foreign-volumes"
    """Access to other stacks' volumes. No spec field requires this privilege or `CHOSEN_IMAGE`. Both are only recorded
    in a revision's `Confinement`, which the node checks.
    """
    CHOSEN_IMAGE = "chosen-image"
    """Permission to run an image that an admin chose, even if it is a local image of another stack."""


ROOT_EQUIVALENT_PRIVILEGES = frozenset(
    {Privilege.PRIVILEGED, Privilege.HOST_NAMESPACES, Privilege.DEVICES, Privilege.BINDS, Privilege.PROCESSES}
)
"""The privileges that let whoever controls a task's code become root on its node.

Each of the other privileges gives access to one resource only. A deployer may keep updating a service to which an admin
has attached such a resource.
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
    """Additional values that must also match for an admin's grant to cover this requirement. `text` cannot serve this
    purpose, because it may be truncated.
    """
    is_writable: bool = False
    is_stack: bool = False
    """Whether `name` is the name of a stack. A service can have the same name and belong to another stack."""
    is_conflict: bool = False
    """Whether the value needs the privilege only because something else uses it, so that another value needs none."""

    @property
    def is_root_equivalent(self) -> bool:
        """Whether the value gives root access to the node."""
        return self.privilege in ROOT_EQUIVALENT_PRIVILEGES


def subtract_granted(required: Iterable[Requirement], granted: Iterable[Requirement]) -> list[Requirement]:
    """Return the requirements that `granted` does not cover, without duplicates. Write access covers read access."""
    covered = set(granted)
    covered |= {evolve(grant, is_writable=False) for grant in covered if grant.is_writable}
    return [requirement for requirement in dict.fromkeys(required) if requirement not in covered]
