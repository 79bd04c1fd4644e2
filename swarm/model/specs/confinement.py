"""Defines the restrictions that the managers record in a revision whose author had no host privileges."""

from __future__ import annotations

from attrs import frozen


@frozen(weakref_slot=False)
class Confinement:
    """The limits on the tasks of a deployer's revision. The node checks each container and volume against them."""

    stack: str
    """The stack that the service belongs to, in lower case."""
    other_stacks: tuple[str, ...] = ()
    """The author's other stacks, in lower case. The service may use their objects as well."""
    granted: tuple[str, ...] = ()
    """The privileges that an admin has granted to this service, as values of `model.access.privileges.Privilege`."""
    capped: tuple[str, ...] = ()
    """The resources (`cpu`, `memory`) that a quota covers. A task without a limit for one is limited to its reservation."""

    @property
    def stacks(self) -> tuple[str, ...]:
        """All stacks whose objects the service may use."""
        return (self.stack, *self.other_stacks)
