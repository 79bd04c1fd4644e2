"""The limits that the managers record in a revision whose author had no host privileges."""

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
    """`cpu` and `memory`, if a quota covers them. A task without a limit is then limited to its reservation."""

    @property
    def stacks(self) -> tuple[str, ...]:
        """Return all stacks whose objects the service may use."""
        return (self.stack, *self.other_stacks)
