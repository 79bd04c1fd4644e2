"""Services that planners fail on: in these stories the product has a bug for each, and everything else must go on.

One idea: the bug is in the innermost step that looks at such a service, as a real one would be; what the second argument of its
command names is the planner that meets it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from swarm.model.objects import Service
from swarm.model.specs import ProcessSpec, Replicated, ServiceSpec, TaskSpec
from swarm.model.store.store import Store
from swarm.plan import reap
from swarm.plan.scheduler import enforce
from swarm.plan.scheduler.memory import SchedulerMemory
from swarm.plan.services.orchestrator import Orchestrator

COMMAND: Final = "poison"
BUGS: Final = (RecursionError, KeyError, MemoryError, AssertionError, ZeroDivisionError)


def poisonous(planner: str, bug: int, replicas: int) -> ServiceSpec:
    """A service that this planner fails on, with one of `BUGS`."""
    task = TaskSpec(ProcessSpec((COMMAND, planner, str(bug))))
    return ServiceSpec(f"{COMMAND}-{planner}-{bug}", task, Replicated(replicas))


def is_poisonous(service: Service) -> bool:
    """Whether some planner fails on it."""
    return _planner_of(service.spec.task) != ""


def has_poisonous_pending_task(store: Store, service: Service) -> bool:
    """Return whether a task of an earlier revision, which the scheduler fails on, still waits for a node."""
    specs = [store.spec_of(task) for task in store.tasks_of_service(service.id) if task.is_live and not task.node_id]
    return any(spec is not None and _planner_of(spec.task) == "scheduler" for spec in specs)


def _planner_of(task: TaskSpec) -> str:
    command = task.runtime.command if isinstance(task.runtime, ProcessSpec) else ()
    return command[1] if len(command) > 1 and command[0] == COMMAND else ""


def _meet(planner: str, task: TaskSpec) -> None:
    if _planner_of(task) == planner:
        assert isinstance(task.runtime, ProcessSpec)
        raise BUGS[int(task.runtime.command[2]) % len(BUGS)](f"the {planner} cannot bear this service")


def _schedules(original: Callable[..., Any]) -> Callable[..., Any]:
    def need(self: Any, spec: ServiceSpec, *more: Any) -> Any:
        _meet("scheduler", spec.task)
        return original(self, spec, *more)

    return need


def _orchestrates(original: Callable[..., Any]) -> Callable[..., Any]:
    def context(self: Any, draft: Any, service_id: Any) -> Any:
        found = original(self, draft, service_id)
        if found is not None:
            _meet("orchestrator", found.spec.task)
        return found

    return context


def _enforces(original: Callable[..., Any]) -> Callable[..., Any]:
    def unmet(task: Any, spec: ServiceSpec, node: Any, view: Any) -> Any:
        _meet("enforcer", spec.task)
        return original(task, spec, node, view)

    return unmet


def _reaps(original: Callable[..., Any]) -> Callable[..., Any]:
    def revisions(draft: Any, service_id: Any) -> Any:
        service = draft.view.service(service_id)
        if service is not None:
            _meet("reaper", service.spec.task)
        return original(draft, service_id)

    return revisions


PLACES: Final = {
    "scheduler": (SchedulerMemory, "need", _schedules),
    "orchestrator": (Orchestrator, "_context", _orchestrates),
    "enforcer": (enforce, "_unmet_constraints", _enforces),
    "reaper": (reap, "_reap_revisions", _reaps),
}
"""Planner to the step that fails."""


@contextmanager
def bugs() -> Iterator[None]:
    """Within it the planners have them."""
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in PLACES.values()]
    for owner, name, wrapped in PLACES.values():
        setattr(owner, name, wrapped(getattr(owner, name)))
    try:
        yield
    finally:
        for owner, name, original in before:
            setattr(owner, name, original)
