"""Decides what a DNS name means to one container when several services claim it. Pure.

The first rule that applies wins, across all of the container's networks:

1. A name that the container's own stack has chosen for itself, unless it looks like another stack's service (`blog_web`).
   Otherwise a new service called `db` on a shared network would take over every stack's database connections.
2. A service's name, or one derived from it (`tasks.NAME`, `NAME.SLOT`, a task's name), even while no task runs. Aliases
   from the service's own stack share the name, as a canary does; so do those of services without a stack, if it has none.
3. An alias or host name that the container may see; those of its own stack first, else those of the first network.
4. A fallback: a confined service's single-label alias or host name, on a network of that service's author. The resolver
   uses it only if no outside host has the name, and nobody gets it if several authors claim it.

The aliases and host names of a confined service are restricted to its own stack. On a network of its author they also
apply to the author's other stacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import TypeAlias

from attrs import frozen

from swarm.plan.networks.stacks import belongs_to_stacks

Found: TypeAlias = Mapping[str, tuple[str, ...]]
"""The addresses behind a name on one network, IPv4 and IPv6, by the stack of their services; "" for services without one. A
stack whose services have no running task has no addresses. Empty when there is no such name."""


@frozen(weakref_slot=False)
class Claim:
    """One stack's claim to a name on one network."""

    stack: str = ""
    """Case-folded; empty for services without a stack, and for standalone containers."""
    order: int = 0
    """Among a stack's claims on a network, only those with the lowest order count."""
    is_service: bool = False
    """Whether the name is a service's own, or derives from it."""
    is_stack_local: bool = False
    """Whether the claim beats the services of other stacks for containers of `stack`."""
    is_restricted: bool = False
    """Whether only containers of `stack` and of `owners` see the name."""
    owners: tuple[str, ...] = ()
    """The stacks of a restricted name's author, sorted, if the network belongs to one of them."""
    is_fallback: bool = False
    """Whether all other containers may get a restricted name as a last resort."""
    is_standalone: bool = False
    """Whether the name is that of a container that is not a task. It counts only if no task on the network has it."""
    name_stacks: tuple[str, ...] = ()
    """The stacks that the service belongs to, judging by its name; "" stands for no stack. An alias may answer together
    with a service of the same name only if their claims have a stack in common."""

    def is_visible_to(self, stack: str) -> bool:
        """Return whether the claim applies to containers of this case-folded stack."""
        return not self.is_restricted or stack == self.stack or belongs_to_stacks(stack, self.owners)


Claims: TypeAlias = Mapping[Claim, tuple[str, ...]]
"""The claims to a name on one network, each with its addresses."""


@frozen
class Resolution:
    """The meaning of a name for one container."""

    addresses: tuple[str, ...]
    is_fallback: bool = False
    """Whether an outside host of the same name takes precedence."""


def resolve(stack: str, networks: Sequence[Claims]) -> Resolution | None:
    """Apply the module's rules for a container of `stack` ("" for none), given the claims on each of its networks.

    Return None if the name does not exist for this container.
    """
    stack = stack.casefold()
    visible = {claim for claims in networks for claim in claims if claim.is_visible_to(stack)}
    if not visible:
        return _resolve_fallback(networks)
    own = [claim for claim in visible if stack and claim.stack == stack]
    is_local = any(claim.is_stack_local for claim in own) and not any(claim.is_service for claim in own)
    services = {claim for claim in visible if claim.is_service and not is_local}
    name_stacks = {name_stack for claim in services for name_stack in claim.name_stacks}
    services |= {claim for claim in visible if not name_stacks.isdisjoint(claim.name_stacks)}
    addresses = addresses_for(stack, [_group_by_stack(claims, services or visible) for claims in networks])
    return None if addresses is None else Resolution(addresses)


def _resolve_fallback(networks: Sequence[Claims]) -> Resolution | None:
    offered = {claim for claims in networks for claim in claims if claim.is_fallback}
    if not offered:
        return None
    # Choosing among several authors would let one of them receive the other's traffic.
    is_ambiguous = len({claim.owners for claim in offered}) > 1
    addresses = None if is_ambiguous else addresses_for("", [_group_by_stack(claims, offered) for claims in networks])
    return Resolution(addresses or (), is_fallback=True)


def _group_by_stack(claims: Claims, candidates: AbstractSet[Claim]) -> Found:
    """Return the addresses of each stack's best claims among the candidates."""
    present = [claim for claim in claims if claim in candidates]
    present = [claim for claim in present if not claim.is_standalone] or present
    best: dict[str, int] = {}
    found: dict[str, tuple[str, ...]] = {}
    for claim in sorted(present, key=lambda claim: claim.order):
        if best.setdefault(claim.stack, claim.order) == claim.order:
            found[claim.stack] = tuple(dict.fromkeys((*found.get(claim.stack, ()), *claims[claim])))
    return found


def addresses_for(stack: str, found: Sequence[Found]) -> tuple[str, ...] | None:
    """Choose among claims of equal precedence for a container of `stack`, "" for none. `found` has one item per network.

    The services of its own stack win, on whichever of its networks, even while none of their tasks runs. Otherwise the
    first network that has the name counts, with all its services. Return None if no network has it.
    """
    own = [by_stack[stack] for by_stack in found if stack and stack in by_stack]
    if own:
        return own[0]
    first = next(filter(None, found), None)
    return None if first is None else tuple(dict.fromkeys(it for addresses in first.values() for it in addresses))


def depends_on_client(networks: Iterable[Claims]) -> bool:
    """Return whether the answer may depend on the stack or on the other networks of the container that asks."""
    kinds = {(claim.stack, claim.is_service, claim.is_restricted) for claims in networks for claim in claims}
    return len(kinds) > 1 or any(is_restricted for _, _, is_restricted in kinds)
