"""Interns specs, so that equal specs share one object. Even a cluster with 100,000 services has few distinct specs, and
the same specs recur in revisions.

Decoding a message, the Raft log or a snapshot always creates new objects. Without interning, every member except the
one where an object originated would hold each spec twice, and would hold a thousand copies of a spec that a thousand
services use.
"""

from __future__ import annotations

from weakref import WeakValueDictionary

from attrs import evolve

from swarm.model.specs import ServiceSpec, TaskSpec

INTERNED_SPECS_MAX = 4096
"""The maximum number of interned task specs.

When there are more distinct specs than this, few of them are repeated. The pool is then cleared, which only ends the
sharing of memory.
"""


class SharedSpecs:
    """The pool of interned task specs, keyed by their hashes. A spec leaves the pool when nothing else refers to it."""

    __slots__ = ("_tasks",)

    def __init__(self) -> None:
        self._tasks: WeakValueDictionary[int, TaskSpec] = WeakValueDictionary()

    def share(self, spec: ServiceSpec, counterpart: ServiceSpec | None) -> ServiceSpec:
        """Return a spec that equals `spec` and shares memory with existing specs where possible.

        `counterpart` is the spec of the matching service or revision. If it equals `spec`, it is returned. Otherwise,
        the result is `spec` with its task spec interned.
        """
        if counterpart is not None and (counterpart is spec or counterpart == spec):
            return counterpart
        tasks = self._tasks
        if len(tasks) >= INTERNED_SPECS_MAX:
            tasks.clear()
        task = tasks.setdefault(hash(spec.task), spec.task)
        return spec if task is spec.task or task != spec.task else evolve(spec, task=task)
