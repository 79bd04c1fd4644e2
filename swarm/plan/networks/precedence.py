"""Decides what a DNS name resolves to for a given container when several services claim the name. Pure.

The first matching rule wins, across all of the container's networks:

1. A name defined by the container's own stack, unless it looks like another stack's service (`blog_web`). Without
   this rule, a new service called `db` on a shared network would take over every stack's database connections.
2. A service's name, or a name derived from it (`tasks.NAME`, `NAME.SLOT`, a task's name), even while no task is
   running. Other services in the same stack can share the name by using it as an alias, as a canary does. If the
   service has no stack, other services without a stack can share the name in the same way.
3. An alias or host name that is visible to the container. Names from the container's own stack take precedence,
   followed by names on the first network.
4. As a fallback, a confined service's single-label alias or host name, on a network of that service's author. The
   resolver uses it only if no external host has the name. If several authors claim the name, none of them gets it.

A container name always follows rule 1. Other stacks get it only by rule 4, and only if no other stack has it too.

The aliases and host names of a confined service are visible only to its own stack. On a network that belongs to the
service's author, they are also visible to the author's other stacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import TypeAlias

from swarm.classes import frozen
from swarm.plan.networks.stacks import belongs_to_stacks

AddressesByStack: TypeAlias = Mapping[str, tuple[str, ...]]
"""The IPv4 and IPv6 addresses behind a name on one network, keyed by stack ("" for services without a stack).

A stack whose services have no running task has no addresses. The mapping is empty if there is no such name.
"""


@frozen(weakref_slot=False)
class NameClaim:
    """One stack's claim to a DNS name on one network."""

    stack: str = ""
    """The case-folded stack name. Empty for services without a stack and for standalone containers."""
    order: int = 0
    """The claim's rank. Among a stack's claims on a network, only those with the lowest rank apply."""
    is_service: bool = False
    """True if the name is a service's own name or is derived from it."""
    is_stack_local: bool = False
    """True if, for containers of `stack`, the claim takes precedence over the services of other stacks."""
    is_restricted: bool = False
    """True if the name is visible only to containers of `stack` and of `owners`."""
    owners: tuple[str, ...] = ()
    """The sorted names of the stacks that the author of a restricted name may deploy. Set only if the network belongs
    to one of those stacks.
    """
    is_fallback: bool = False
    """True if containers outside `stack` and `owners` may resolve this restricted name as a last resort."""
    is_standalone: bool = False
    """True if the name belongs to a standalone container. Such a claim applies only if no task on the network has the name.
    """
    name_stacks: tuple[str, ...] = ()
    """The stacks that the service belongs to, as inferred from the service's name. An empty string stands for "no stack".

    If an alias and a service have the same name, a DNS answer combines their addresses only if their claims have one of
    these stacks in common.
    """

    def is_visible_to(self, stack: str) -> bool:
        """Return whether the claim applies to containers of this case-folded stack."""
        return not self.is_restricted or stack == self.stack or belongs_to_stacks(stack, self.owners)


NameClaims: TypeAlias = Mapping[NameClaim, tuple[str, ...]]
"""The claims to a name on one network, each with its addresses."""


@frozen
class NameResolution:
    """The result of resolving a name for one container."""

    addresses: tuple[str, ...]
    is_fallback: bool = False
    """True if an external host with the same name takes precedence."""


def resolve_dns_name(stack: str, networks: Sequence[NameClaims]) -> NameResolution | None:
    """Resolve a name for a container of `stack` ("" for none), given the claims on each of the container's networks.

    Return None if the name does not exist for this container.
    """
    stack = stack.casefold()
    visible = {claim for claims in networks for claim in claims if claim.is_visible_to(stack)}
    if not visible:
        return _resolve_fallback(networks)
    # Rule 1: a stack-local alias hides the services of other stacks.
    own_claims = [claim for claim in visible if stack and claim.stack == stack]
    is_local = any(claim.is_stack_local for claim in own_claims) and not any(claim.is_service for claim in own_claims)
    services = {claim for claim in visible if claim.is_service and not is_local}
    # Rule 2: a service shares its name with aliases from the same stack. If there is no such service, rule 3 applies.
    name_stacks = {name_stack for claim in services for name_stack in claim.name_stacks}
    services |= {claim for claim in visible if not name_stacks.isdisjoint(claim.name_stacks)}
    addresses = select_addresses(stack, [_group_by_stack(claims, services or visible) for claims in networks])
    return None if addresses is None else NameResolution(addresses)


def _resolve_fallback(networks: Sequence[NameClaims]) -> NameResolution | None:
    offered = {claim for claims in networks for claim in claims if claim.is_fallback}
    if not offered:
        return None
    offered = {claim for claim in offered if claim.owners} or offered  # aliases come before container names
    # Choosing among several authors, or between staging and production, would let one receive the other's traffic.
    is_ambiguous = len({claim.owners or claim.stack for claim in offered}) > 1
    addresses = (
        None if is_ambiguous else select_addresses("", [_group_by_stack(claims, offered) for claims in networks])
    )
    return NameResolution(addresses or (), is_fallback=True)


def _group_by_stack(claims: NameClaims, candidates: AbstractSet[NameClaim]) -> AddressesByStack:
    """Return the addresses of the highest-precedence claims in `candidates`, grouped by stack."""
    matching = [claim for claim in claims if claim in candidates]
    matching = [claim for claim in matching if not claim.is_standalone] or matching
    best: dict[str, int] = {}
    by_stack: dict[str, tuple[str, ...]] = {}
    for claim in sorted(matching, key=lambda claim: claim.order):
        if best.setdefault(claim.stack, claim.order) == claim.order:
            by_stack[claim.stack] = tuple(dict.fromkeys((*by_stack.get(claim.stack, ()), *claims[claim])))
    return by_stack


def select_addresses(stack: str, by_network: Sequence[AddressesByStack]) -> tuple[str, ...] | None:
    """Return the addresses that a container of `stack` receives when several claims to a name have equal precedence.

    `stack` is "" for a container without a stack. `by_network` holds the claimed addresses on each of the container's
    networks.

    Services in the container's own stack win on any of its networks, even while none of their tasks is running.
    Otherwise all services on the first network that has the name are used. Return None if no network has the name.
    """
    own_addresses = [by_stack[stack] for by_stack in by_network if stack and stack in by_stack]
    if own_addresses:
        return own_addresses[0]
    first = next(filter(None, by_network), None)
    return (
        None
        if first is None
        else tuple(dict.fromkeys(address for addresses in first.values() for address in addresses))
    )


def does_answer_depend_on_client(networks: Iterable[NameClaims]) -> bool:
    """Return True if the answer may depend on the DNS client's stack or on its other networks."""
    kinds = {(claim.stack, claim.is_service, claim.is_restricted) for claims in networks for claim in claims}
    return len(kinds) > 1 or any(is_restricted for _, _, is_restricted in kinds)
