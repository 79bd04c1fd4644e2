"""User-defined resources: their text form, what is free on a node, and what a task claims.

A node offers an amount of a kind, or named items of it. A task requests an amount, and gets an amount or items. What is
free is always computed from the node's offer and what its tasks hold, so no item is ever assigned twice, whichever
manager leads.
"""

from __future__ import annotations

import csv
from collections.abc import Iterable, Mapping, MutableMapping
from typing import TypeAlias

from swarm.model.specs import GenericResource
from swarm.model.text.quote import quoted

Free: TypeAlias = "dict[str, int | tuple[str, ...]]"
"""Maps each kind to its free amount, or to its free items in the order in which the node lists them."""

EXAMPLE = "for example: gpu=2, or named items: gpu=card-0,gpu=card-1"


class GenericResourceError(ValueError):
    """A text that cannot be read. The message says what is wrong and gives an example."""


# --- text ----------------------------------------------------------------------------------------------------------
def parse(text: str) -> tuple[GenericResource, ...]:
    """The resources in `kind=value,kind=value`, in order of first mention. Raises `GenericResourceError`.

    A single whole number is an amount; anything else names items.
    """
    values: dict[str, list[str]] = {}
    for kind, value in _pairs(text):
        values.setdefault(kind, []).append(value)
    return tuple(_resource(kind, found) for kind, found in values.items())


def to_text(resources: Iterable[GenericResource]) -> str:
    """The text form, which `parse` reads back."""
    parts: list[str] = []
    for resource in resources:
        values = resource.items or (str(resource.amount),)
        parts.extend(f"{resource.kind}={value}" for value in values)
    return ",".join(parts)


def _pairs(text: str) -> list[tuple[str, str]]:
    if "\n" in text or "\r" in text:
        raise GenericResourceError(f"generic resources are one line, kind=value,kind=value; {EXAMPLE}")
    pairs: list[tuple[str, str]] = []
    for entry in next(csv.reader([text]), []):
        kind, found, value = entry.partition("=")
        kind, value = kind.strip(), value.strip()
        if not found or not kind or not value:
            raise GenericResourceError(f"generic resource {quoted(entry)} is not kind=value; {EXAMPLE}")
        pairs.append((kind, value))
    return pairs


def _resource(kind: str, values: list[str]) -> GenericResource:
    numbers = [value for value in values if _is_whole_number(value)]
    if not numbers:
        if len(set(values)) < len(values):
            raise GenericResourceError(f"generic resource {quoted(kind)} names an item twice; {EXAMPLE}")
        return GenericResource(kind, len(values), tuple(values))
    if len(numbers) < len(values):
        raise GenericResourceError(f"generic resource {quoted(kind)} mixes an amount with named items; {EXAMPLE}")
    if len(values) > 1:
        raise GenericResourceError(f"generic resource {quoted(kind)} is given more than one amount; {EXAMPLE}")
    amount = int(numbers[0])
    if amount < 0:
        raise GenericResourceError(f"generic resource {quoted(kind)}: an amount is 0 or more, not {amount}; {EXAMPLE}")
    return GenericResource(kind, amount)


def _is_whole_number(value: str) -> bool:
    digits = value[1:] if value[:1] in "+-" else value
    return digits.isascii() and digits.isdecimal()


# --- what is free, what is claimed ---------------------------------------------------------------------------------
def free(
    advertised: Iterable[GenericResource],
    held_amounts: Mapping[str, int],
    held_items: Mapping[str, Mapping[str, int]],
) -> Free:
    """A node's free resources, from its offer and what its tasks hold. `held_amounts` includes named items.

    When a kind changes from an amount to items while tasks hold some of it, each unit held without a name reduces the
    items by one. So nothing is assigned twice before those tasks have ended.
    """
    left: Free = {}
    for resource in advertised:
        kind = resource.kind
        held = held_amounts.get(kind, 0)
        if resource.items:
            names = held_items.get(kind, {})
            items = [item for item in resource.items if item not in names]
            left[kind] = tuple(items[held - sum(names.values()) :])
        else:
            left[kind] = max(0, resource.amount - held)
    return left


def amount_left(left: Mapping[str, int | tuple[str, ...]], kind: str) -> int:
    """The free amount of a kind; 0 if the node does not have it."""
    found = left.get(kind, 0)
    return found if isinstance(found, int) else len(found)


def enough(left: Mapping[str, int | tuple[str, ...]], requests: Iterable[GenericResource]) -> bool:
    """Whether all requests fit together. Named items and missing kinds never fit."""
    for request in requests:
        if request.items or request.kind not in left or request.amount > amount_left(left, request.kind):
            return False
    return True


def claim(
    left: MutableMapping[str, int | tuple[str, ...]], requests: Iterable[GenericResource]
) -> tuple[GenericResource, ...]:
    """Remove the requested resources from `left` and return them.

    For items, takes the first ones. Check `enough` before.
    """
    claimed: list[GenericResource] = []
    for request in requests:
        found = left[request.kind]
        if isinstance(found, int):
            assert request.amount <= found, "claim without enough"
            left[request.kind] = found - request.amount
            claimed.append(GenericResource(request.kind, request.amount))
        else:
            assert request.amount <= len(found), "claim without enough"
            left[request.kind] = found[request.amount :]
            claimed.append(GenericResource(request.kind, request.amount, found[: request.amount]))
    return tuple(claimed)


def merged(requests: Iterable[GenericResource]) -> tuple[GenericResource, ...]:
    """The same requests, with each kind only once. A request for named items keeps them."""
    amounts: dict[str, GenericResource] = {}
    for request in requests:
        before = amounts.get(request.kind)
        total = request.amount + (before.amount if before is not None else 0)
        items = request.items + (before.items if before is not None else ())
        amounts[request.kind] = GenericResource(request.kind, total, items)
    return tuple(amounts.values())


def lost(held: Iterable[GenericResource], left: MutableMapping[str, int | tuple[str, ...]]) -> GenericResource | None:
    """The first of a task's claims that the node no longer covers, or None.

    If all are covered, removes them from `left`, which starts as the node's whole offer. Pass the tasks in order of
    seniority.
    """
    for resource in held:
        found = left.get(resource.kind)
        if isinstance(found, int):
            if resource.items or resource.amount > found:
                return resource
        elif found is None or not resource.items or not set(resource.items) <= set(found):
            return resource
    for resource in held:
        found = left[resource.kind]
        if isinstance(found, int):
            left[resource.kind] = found - resource.amount
        else:
            left[resource.kind] = tuple(item for item in found if item not in resource.items)
    return None
