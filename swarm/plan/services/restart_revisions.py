"""Keeps `svc restart` from becoming the change that a rollback undoes. Pure.

A restart is a forced update. While it is under way or paused, the service's rollback target is the revision before it,
as in any update, so a restart that fails never brings an older version back. Once it has completed, the service gets
its earlier rollback target again.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.canonical_form import is_only_forced
from swarm.model.changes import Change, Create, Transaction
from swarm.model.ids import RevisionNumber
from swarm.model.objects import RestartDetails, Revision, Service
from swarm.model.store.view import StoreView


def mark_restart(view: StoreView, service: Service, update: Transaction, note: str) -> Transaction:
    """Return the service's update with its revision marked as a restart, unless the update changes a setting."""

    def mark(change: Change) -> Change:
        match change:
            case Create(object=Revision() as revision) if is_only_forced(service.spec, revision.spec):
                details = RestartDetails(find_lasting_target(view, service))
                return Create(evolve(revision, note=note, restart=details))
        return change

    return tuple(map(mark, update))


def find_lasting_target(view: StoreView, service: Service) -> RevisionNumber | None:
    """Return the rollback target that the service will have when its current update has completed."""
    begun = None if service.previous is None else view.revision(service.id, RevisionNumber(service.previous + 1))
    return service.previous if begun is None or begun.restart is None else begun.restart.previous
