"""Finds the hosts that are in maintenance. Pure.

The records are in the cluster object and not in a service's spec, so no deploy or rollback changes them, even one that
replaces all services of the host.
"""

from __future__ import annotations

from swarm.model.ingress.maintenance import Maintenance
from swarm.model.store.view import StoreView
from swarm.plan.ingress.ownership import get_owning_stack

DEFAULT_PAGE = (
    '<!DOCTYPE html><html lang="en"><meta name="viewport" content="width=device-width"><title>Down for maintenance'
    '</title><body style="font-family: sans-serif; text-align: center; margin: 20vh 1em"><h1>Down for maintenance</h1>'
    "<p>This site is temporarily unavailable. Please try again in a few minutes.</p></body></html>"
)


def find_maintenance(view: StoreView, host: str) -> Maintenance | None:
    """Return the record of a routed host that is in maintenance, or None."""
    record = None if view.cluster is None else view.cluster.maintenance.get(host)
    return record if record is not None and set(record.stacks) & set(list_routing_stacks(view, host)) else None


def list_routing_stacks(view: StoreView, host: str) -> tuple[str, ...]:
    """Return the result of `get_owning_stack` for each service that routes the host, sorted and without duplicates."""
    services = filter(None, (view.service(use.service_id) for use in view.routes.list_uses(host)))
    return tuple(sorted({get_owning_stack(service.spec) for service in services}))
