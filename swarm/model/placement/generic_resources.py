"""Parses generic (user-defined) resources, and tracks how much of each is free on a node and how much the node's tasks
have claimed.

For each kind, a node advertises either an amount or a list of named items. A task requests an amount, and receives an
amount or items. Free resources are always computed from what the node advertises and what its tasks hold, so no item is
assigned twice, even after a leader change.
"""

from __future__ import annotations

import csv
from collections.abc import Iterable, Mapping, MutableMapping
from typing import TypeAlias

from swarm.model.specs import GenericResource
from swarm.model.text.quote import quote_input

FreeGenericResources: TypeAlias = "dict[str, int | tuple[str, ...]]"
"""A map from each kind of generic resource to its free amount, or to its free named items in the order in which the
node lists them.
"""

GENERIC_RESOURCE_EXAMPLE = "for example: gpu=2, or named items: gpu=card-0,gpu=card-1"


class GenericResourceError(ValueError):
    """Raised for a malformed list of generic resources. The message explains the problem and gives an example."""


# --- text ----------------------------------------------------------------------------------------------------------
def parse(text: str) -> tuple[GenericResource, ...]:
    """Parse `kind=value,kind=value` into resources, in order of first mention. Raises `GenericResourceError`.

    A single integer is an amount; any other values are named items.
    """
    values: dict[str, list[str]] = {}
    for kind, value in _split_kind_value_pairs(text):
        values.setdefault(kind, []).append(value)
    return tuple(_build_resource(kind, kind_values) for kind, kind_values in values.items())


def to_text(resources: Iterable[GenericResource]) -> str:
    """Format resources in the form that `parse` accepts."""
    parts: list[str] = []
    for resource in resources:
        values = resource.items or (str(resource.amount),)
        parts.extend(f"{resource.kind}={value}" for value in values)
    return ",".join(parts)


def _split_kind_value_pairs(text: str) -> list[tuple[str, str]]:
    if "\n" in text or "\r" in text:
        raise GenericResourceError(
            f"generic resources must be on one line, as kind=value,kind=value; {GENERIC_RESOURCE_EXAMPLE}"
        )
    pairs: list[tuple[str, str]] = []
    for entry in next(csv.reader([text]), []):
        kind, separator, value = entry.partition("=")
        kind, value = kind.strip(), value.strip()
        if not separator or not kind or not value:
            raise GenericResourceError(
                f"generic resource {quote_input(entry)} must have the form kind=value; {GENERIC_RESOURCE_EXAMPLE}"
            )
        pairs.append((kind, value))
    return pairs


def _build_resource(kind: str, values: list[str]) -> GenericResource:
    numbers = [value for value in values if _is_integer(value)]
    if not numbers:
        if len(set(values)) < len(values):
            raise GenericResourceError(
                f"generic resource {quote_input(kind)} lists the same item twice; {GENERIC_RESOURCE_EXAMPLE}"
            )
        return GenericResource(kind, len(values), tuple(values))
    if len(numbers) < len(values):
        raise GenericResourceError(
            f"generic resource {quote_input(kind)} mixes an amount with named items; {GENERIC_RESOURCE_EXAMPLE}"
        )
    if len(values) > 1:
        raise GenericResourceError(
            f"generic resource {quote_input(kind)} has more than one amount; {GENERIC_RESOURCE_EXAMPLE}"
        )
    amount = int(numbers[0])
    if amount < 0:
        raise GenericResourceError(
            f"generic resource {quote_input(kind)}: the amount must be 0 or more, not {amount}; {GENERIC_RESOURCE_EXAMPLE}"
        )
    return GenericResource(kind, amount)


def _is_integer(value: str) -> bool:
    digits = value[1:] if value[:1] in "+-" else value
    return digits.isascii() and digits.isdecimal()


# --- accounting ----------------------------------------------------------------------------------------------------
def compute_free_resources(
    advertised: Iterable[GenericResource],
    held_amounts: Mapping[str, int],
    held_items: Mapping[str, Mapping[str, int]],
) -> FreeGenericResources:
    """Return a node's free resources: those it advertises minus those its tasks hold. `held_amounts` includes named items.

    If a kind changes from an amount to named items while tasks hold some of it, each unnamed unit that is held removes
    one item. Nothing is therefore assigned twice while those tasks are still running.
    """
    free: FreeGenericResources = {}
    for resource in advertised:
        kind = resource.kind
        held_amount = held_amounts.get(kind, 0)
        if resource.items:
            names = held_items.get(kind, {})
            items = [item for item in resource.items if item not in names]
            free[kind] = tuple(items[held_amount - sum(names.values()) :])
        else:
            free[kind] = max(0, resource.amount - held_amount)
    return free


def get_free_amount(free: Mapping[str, int | tuple[str, ...]], kind: str) -> int:
    """Return the free amount of a kind, or 0 if the node does not have that kind."""
    available = free.get(kind, 0)
    return available if isinstance(available, int) else len(available)


def has_enough_resources(free: Mapping[str, int | tuple[str, ...]], requests: Iterable[GenericResource]) -> bool:
    """Return True if `free` can satisfy all of the requests together. Return False if a request names specific items,
    or asks for a kind of resource that the node lacks.
    """
    for request in requests:
        if request.items or request.kind not in free or request.amount > get_free_amount(free, request.kind):
            return False
    return True


def claim_resources(
    free: MutableMapping[str, int | tuple[str, ...]], requests: Iterable[GenericResource]
) -> tuple[GenericResource, ...]:
    """Remove the requested resources from `free` and return them.

    For named items, the first ones are taken. The caller must check `has_enough_resources` first.
    """
    claimed: list[GenericResource] = []
    for request in requests:
        available = free[request.kind]
        if isinstance(available, int):
            assert request.amount <= available, "the requested amount must not exceed the free amount"
            free[request.kind] = available - request.amount
            claimed.append(GenericResource(request.kind, request.amount))
        else:
            assert request.amount <= len(available), "the requested amount must not exceed the number of free items"
            free[request.kind] = available[request.amount :]
            claimed.append(GenericResource(request.kind, request.amount, available[: request.amount]))
    return tuple(claimed)


def merge_resource_requests(requests: Iterable[GenericResource]) -> tuple[GenericResource, ...]:
    """Merge the requests so that each kind appears only once. Named items are preserved."""
    amounts: dict[str, GenericResource] = {}
    for request in requests:
        before = amounts.get(request.kind)
        total = request.amount + (before.amount if before is not None else 0)
        items = request.items + (before.items if before is not None else ())
        amounts[request.kind] = GenericResource(request.kind, total, items)
    return tuple(amounts.values())


def deduct_claims_or_find_missing(
    claims: Iterable[GenericResource], free: MutableMapping[str, int | tuple[str, ...]]
) -> GenericResource | None:
    """Check that the node can still satisfy a task's generic resource claims. Return the first claim that it cannot
    satisfy, or None.

    If all claims are satisfied, they are deducted from `free`. Start with `free` set to everything that the node
    advertises, and call this function for each task, oldest first.
    """
    # Check every claim before deducting any, so that a task that does not fit leaves `free` unchanged.
    for resource in claims:
        available = free.get(resource.kind)
        if isinstance(available, int):
            if resource.items or resource.amount > available:
                return resource
        elif available is None or not resource.items or not set(resource.items) <= set(available):
            return resource
    for resource in claims:
        available = free[resource.kind]
        if isinstance(available, int):
            free[resource.kind] = available - resource.amount
        else:
            free[resource.kind] = tuple(item for item in available if item not in resource.items)
    return None
