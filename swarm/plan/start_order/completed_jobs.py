"""Caches which jobs have completed with all their own dependencies still met.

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
    """Invariant: every dependency of a job in this set has an edge to it in `dependents`."""
    dependents: dict[str, set[str]] = field(factory=dict)
    """For each service, the completed jobs that depend on it. The service need not exist."""
    names: dict[ServiceId, str] = field(factory=dict)
    """The names of the services that were checked, by ID. A task's event carries only the ID of its service."""

    def invalidate(self, name: str) -> set[str]:
        """Evict all results that depend on this service. Return its name and the names of the jobs that were reached."""
        reached, pending = {name}, [name]
        while pending:
            current = pending.pop()
            self.satisfied.discard(current)
            jobs = self.dependents.pop(current, set()) - reached
            reached |= jobs
            pending += jobs
        return reached
