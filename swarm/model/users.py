"""People who use the cluster from their own machines, and what belongs to them. Pure.

Each has a certificate of the cluster with their name. The managers know the rest, so a removal or another role counts at once.
"""

from __future__ import annotations

import re
from enum import IntEnum

from attrs import field, frozen

from swarm.model.ids import Instant, is_id
from swarm.model.text.quote import quoted

NAME = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
"""Part of a certificate's subject and of its host names."""

MARK = "@"
"""Tells people from nodes and planners wherever the author of a change is named: `@anna`."""


class Access(IntEnum):
    """What somebody may do. Each includes the one before."""

    VIEWER = 0
    """Read what runs, and its logs."""
    DEPLOYER = 1
    """Change the services, secrets, configs and networks of their stacks."""
    ADMIN = 2
    """Everything."""


CPU, MEMORY = "cpu", "memory"


@frozen
class Quota:
    """The most that the services of a deployer's stacks may use together. None means no limit."""

    nano_cpus: int | None = None
    memory_bytes: int | None = None
    tasks: int | None = None


@frozen
class QuotaUsage:
    """The resources that count against a quota."""

    nano_cpus: int = 0
    memory_bytes: int = 0
    tasks: int = 0


@frozen
class Person:
    """Somebody who may use the cluster. The name never changes."""

    name: str
    access: Access = Access.VIEWER
    stacks: tuple[str, ...] = ()
    """What a deployer may change: `shop` means everything that is called `shop` or begins with `shop_`."""
    has_power: bool = False
    """A deployer may also start what has power over its node: plain processes, binds, privileged containers and the like."""
    since: Instant = Instant(0.0)
    """Certificates that were issued earlier do not count."""
    token: str = field(default="", repr=False)
    """SHA-256 of the secret that logs in the next machine. Empty once it was used."""
    token_until: Instant = Instant(0.0)
    created_at: Instant = Instant(0.0)
    created_by: str = ""
    quota: Quota | None = None

    @property
    def capped_resources(self) -> tuple[str, ...]:
        """Return the resources of a task that the quota covers: `CPU`, `MEMORY`, both or neither."""
        quota = self.quota or Quota()
        return tuple(
            [name for name, most in ((CPU, quota.nano_cpus), (MEMORY, quota.memory_bytes)) if most is not None]
        )


def name_problem(name: str) -> str:
    """Why somebody cannot have this name; empty if they can."""
    if not NAME.fullmatch(name):
        return f"a name has up to 63 lower-case letters, digits, dots, dashes and underscores, unlike {quoted(name)}"
    return f"{name} looks like the id of a node" if is_id(name) else ""


def owns(person: Person, name: str) -> bool:
    """Whether a service, secret, config or network of this name belongs to one of the person's stacks."""
    return person.access is Access.ADMIN or any(is_in_stack(name, stack) for stack in person.stacks)


def is_in_stack(name: str, stack: str) -> bool:
    """Return whether a name is that of the stack, or begins with it and an underscore. Case is ignored."""
    name, stack = name.casefold(), stack.casefold()
    return name == stack or name.startswith(f"{stack}_")


def find_owning_stack(person: Person, name: str) -> str:
    """Return the longest of the user's stacks that contains the name, in lower case. Empty if there is none."""
    return max((stack.casefold() for stack in person.stacks if is_in_stack(name, stack)), key=len, default="")
