"""Interns equal specs as one object. A cluster of 100,000 services has few distinct specs, and revisions repeat them.

Decoding a message, the Raft log or a snapshot always creates new objects. Without interning, every member except the
one where an object originated would hold each spec twice, and would hold a thousand copies of a spec that a thousand
services use.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.specs import ServiceSpec, TaskSpec

INTERNED_SPECS_MAX = 4096
"""The maximum number of interned task specs.

When there are more distinct specs than this, few of them are repeated. The pool is then cleared, which only ends the
sharing of memory.
"""


class SharedSpecs:
    """The pool of interned task specs."""

    __slots__ = ("_tasks",)

    def __init__(self) -> None:
        self._tasks: dict[TaskSpec, TaskSpec] = {}

    def share(self, spec: ServiceSpec, counterpart: ServiceSpec | None) -> ServiceSpec:
        """Return a spec equal to `spec` that shares memory with existing specs where possible.

        The result is `counterpart` (the spec of the matching service or revision) if that is equal, and otherwise a
        spec with an interned task spec.
        """
        if counterpart is not None and (counterpart is spec or counterpart == spec):
            return counterpart
        tasks = self._tasks
        if len(tasks) >= INTERNED_SPECS_MAX:
            tasks.clear()
        task = tasks.setdefault(spec.task, spec.task)
        return spec if task is spec.task else evolve(spec, task=task)
