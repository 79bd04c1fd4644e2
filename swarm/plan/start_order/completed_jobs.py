"""Caches which jobs have completed and still have all of their own dependencies met.

A dependency on a completed job includes that job's dependencies, recursively. Without a cache, each link in a chain of
jobs would check all the links before it.

The cache stores reverse edges, from a service to the completed jobs that depend on it. A change to the service follows
these edges, evicts each job that it reaches, and deletes the edges. They are added back when the job is checked again,
so invalidation never costs more than the checks that preceded it. All names are lowercase.
"""

from __future__ import annotations

from attrs import define, field

from swarm.model.ids import ServiceId


@define
class CompletedJobs:
    """A cache of the results of `DependencyChecker` that persists across planner calls."""

    satisfied: set[str] = field(factory=set)
    """The names of the jobs that have completed and whose own dependencies are still met.

    Invariant: for every job in this set, `dependents` lists the job under each of its dependencies.
    """
    dependents: dict[str, set[str]] = field(factory=dict)
    """For each service, the completed jobs that depend on it. The service need not exist."""
    names: dict[ServiceId, str] = field(factory=dict)
    """The names of the services that were checked, by ID. A task's event carries only the ID of its service."""

    def invalidate(self, name: str) -> set[str]:
        """Evict all cached results that depend on the named service. Return the service's name and the names of the
        jobs that depend on it, directly or indirectly.
        """
        reached, pending = {name}, [name]
        while pending:
            current = pending.pop()
            self.satisfied.discard(current)
            jobs = self.dependents.pop(current, set()) - reached
            reached |= jobs
            pending += jobs
        return reached
