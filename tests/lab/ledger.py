"""Records what a site or a database has told its clients, to compare that with what it has stored.

This is a test oracle. It knows nothing of the cluster's state or design, and must never be loosened to fit them.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Collection, Sequence

from attrs import frozen


@frozen
class Order:
    """One attempt to store an item. Its times are those of the wall clock, which the machines share with the host."""

    item: str
    sent_at: float
    answered_at: float
    error: str
    """Why the order was not confirmed, or empty if it was. An order that failed may be stored all the same."""


class Ledger:
    """The orders of any number of clients. Safe to call from any thread."""

    def __init__(self) -> None:
        self.orders: list[Order] = []
        self._numbers = itertools.count()

    def draw_item(self) -> str:
        """Return a name that no other order has."""
        return f"item-{next(self._numbers)}"

    def list_confirmed(self, since: float = 0.0) -> list[Order]:
        return [order for order in self.orders[:] if not order.error and order.sent_at >= since]

    def list_failed(self, since: float = 0.0) -> list[Order]:
        return [order for order in self.orders[:] if order.error and order.sent_at >= since]


def find_lost(
    confirmed: Sequence[Order], stored: Collection[str], windows: Sequence[tuple[float, float]] = ()
) -> list[Order]:
    """Return the confirmed orders that are not stored, except those that overlap a time window in which loss is allowed.

    While clients run, list the confirmed orders before reading the stored items.
    """
    items = set(stored)
    return [
        order
        for order in confirmed
        if order.item not in items
        and not any(start <= order.answered_at and order.sent_at <= end for start, end in windows)
    ]


def find_repeated(stored: Collection[str]) -> list[str]:
    """Return the items that are stored more than once, although no client repeats an order."""
    return [item for item, count in Counter(stored).items() if count > 1]
