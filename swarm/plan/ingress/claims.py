"""Completes a transaction that changes a service's routes with the data that route precedence, host ownership and the
detection of concurrent changes need. Pure.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import evolve

from swarm.model.changes import Change, Create, Transaction, Update
from swarm.model.objects import Revision, Service
from swarm.model.store.view import StoreView
from swarm.plan.ingress.conflicts import rank_routes
from swarm.plan.ingress.ownership import HostOwnership, get_owning_stack


def record_route_claims(
    view: StoreView, transaction: Transaction, owns_name: Callable[[str], bool] | None = None
) -> Transaction:
    """Return the transaction with `Service.route_ranks` and `Service.guest_hosts` updated for each service whose routes
    change, or that moves to another stack with its routes.

    The service's new revision is stamped with the store version of `view`, so that the store refuses it if another
    service has stored routes on one of its hosts in the meantime. See `HostOwnership` for `owns_name`.
    """

    def has_new_routes(changed: Service | Revision) -> bool:
        stored = view.service(changed.id if isinstance(changed, Service) else changed.service_id)
        if stored is None or stored.spec.routes != changed.spec.routes:
            return stored is not None or bool(changed.spec.routes)
        return bool(stored.spec.routes) and get_owning_stack(stored.spec) != get_owning_stack(changed.spec)

    def record(change: Change) -> Change:
        match change:
            case Create(object=Service() as service) | Update(object=Service() as service) if has_new_routes(service):
                guest_hosts = HostOwnership(view, service, owns_name).list_guest_hosts()
                claimed = evolve(service, route_ranks=rank_routes(view, service), guest_hosts=guest_hosts)
                return evolve(change, object=claimed)
            case Create(object=Revision() as revision) if has_new_routes(revision):
                return Create(evolve(revision, version=view.version))
        return change

    return tuple(map(record, transaction))
