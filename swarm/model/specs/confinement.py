"""Defines `Confinement`, the restrictions that apply to a service revision created by a user without host privileges."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.model.visibility import Shown


@frozen(weakref_slot=False)
class Confinement:
    """The restrictions on the tasks of a revision that a deployer created. The node checks each container and volume
    against these restrictions.
    """

    stack: Shown[str]
    """The stack that the service belongs to, in lower case."""
    other_stacks: Shown[tuple[str, ...]] = ()
    """The author's other stacks, in lower case. The service may use their objects as well."""
    granted: Shown[tuple[str, ...]] = ()
    """The privileges that an admin has granted to this service, as values of `model.access.privileges.Privilege`."""
    capped: Shown[tuple[str, ...]] = ()
    """The resources (`cpu`, `memory`) that are subject to a quota. If a task sets no limit for such a resource, its
    reservation is used as the limit.
    """

    @property
    def stacks(self) -> tuple[str, ...]:
        """All stacks whose objects the service may use."""
        return (self.stack, *self.other_stacks)
