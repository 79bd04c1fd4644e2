"""Holds the store's alerts and webhooks. Readers access them as `StoreView.alerts`; only the store changes them."""

from __future__ import annotations

from collections.abc import Collection

from swarm.model.alerts import Alert, Webhook


class AlertTable:
    """The table of firing and recently resolved alerts, and the table of webhooks."""

    __slots__ = ("_alerts", "_firing", "_webhooks", "last_number")

    def __init__(self) -> None:
        self._alerts: dict[str, Alert] = {}
        self._firing: dict[tuple[str, str], Alert] = {}
        """The firing alerts by kind and object ID."""
        self._webhooks: dict[str, Webhook] = {}
        self.last_number = 0
        """The sequence number of the latest transition. A snapshot need not store it, because the alert that made the
        transition is never the one that is pruned.
        """

    def get(self, id: str) -> Alert | None:
        return self._alerts.get(id)

    def get_firing(self, kind: str, object_id: str) -> Alert | None:
        """Return the firing alert of this kind for an object, or None."""
        return self._firing.get((kind, object_id))

    def all(self) -> Collection[Alert]:
        """Return a live view of all alerts, in the order in which they fired."""
        return self._alerts.values()

    def list_firing(self) -> Collection[Alert]:
        """Return a live view of the firing alerts, in the order in which they fired."""
        return self._firing.values()

    def get_webhook(self, name: str) -> Webhook | None:
        return self._webhooks.get(name)

    def list_webhooks(self) -> Collection[Webhook]:
        """Return a live view of all webhooks, in order of creation."""
        return self._webhooks.values()

    # --- mutation (called only by the store) -----------------------------------------------------------------------
    def put(self, before: Alert | None, after: Alert | None) -> None:
        """Insert, replace or remove an alert."""
        if before is not None and before.is_firing and (after is None or not after.is_firing):
            self._firing.pop((before.kind, before.object_id), None)
        if after is not None:
            self._alerts[after.id] = after
            self.last_number = max(self.last_number, after.fired_number, after.resolved_number)
            if after.is_firing:
                self._firing[after.kind, after.object_id] = after
        elif before is not None:
            del self._alerts[before.id]

    def put_webhook(self, before: Webhook | None, after: Webhook | None) -> None:
        """Insert, replace or remove a webhook."""
        if after is not None:
            self._webhooks[after.name] = after
        elif before is not None:
            del self._webhooks[before.name]
