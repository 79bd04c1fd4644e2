"""Defines poison services, which trigger an injected bug in one planner. Everything else must keep working.

The bug is in the innermost step that examines such a service, as a real bug would be. The second word of the service's
command names the planner that fails.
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


def make_poison_spec(planner: str, bug: int, replicas: int) -> ServiceSpec:
    """Return the spec of a service on which the given planner raises one of `BUGS`."""
    task = TaskSpec(ProcessSpec((COMMAND, planner, str(bug))))
    return ServiceSpec(f"{COMMAND}-{planner}-{bug}", task, Replicated(replicas))


def is_poisonous(service: Service) -> bool:
    """Return True if some planner fails on the service."""
    return _get_poisoned_planner(service.spec.task) != ""


def has_poisonous_pending_task(store: Store, service: Service) -> bool:
    """Return whether a task of an earlier revision, which the scheduler fails on, still waits for a node."""
    specs = [store.spec_of(task) for task in store.tasks_of_service(service.id) if task.is_live and not task.node_id]
    return any(spec is not None and _get_poisoned_planner(spec.task) == "scheduler" for spec in specs)


def _get_poisoned_planner(task: TaskSpec) -> str:
    command = task.runtime.command if isinstance(task.runtime, ProcessSpec) else ()
    return command[1] if len(command) > 1 and command[0] == COMMAND else ""


def _raise_if_poisoned(planner: str, task: TaskSpec) -> None:
    if _get_poisoned_planner(task) == planner:
        assert isinstance(task.runtime, ProcessSpec)
        raise BUGS[int(task.runtime.command[2]) % len(BUGS)](f"the {planner} cannot bear this service")


def _wrap_scheduler(original: Callable[..., Any]) -> Callable[..., Any]:
    def need(self: Any, spec: ServiceSpec, *more: Any) -> Any:
        _raise_if_poisoned("scheduler", spec.task)
        return original(self, spec, *more)

    return need


def _wrap_orchestrator(original: Callable[..., Any]) -> Callable[..., Any]:
    def context(self: Any, draft: Any, service_id: Any) -> Any:
        found = original(self, draft, service_id)
        if found is not None:
            _raise_if_poisoned("orchestrator", found.spec.task)
        return found

    return context


def _wrap_enforcer(original: Callable[..., Any]) -> Callable[..., Any]:
    def unmet(task: Any, spec: ServiceSpec, node: Any, view: Any) -> Any:
        _raise_if_poisoned("enforcer", spec.task)
        return original(task, spec, node, view)

    return unmet


def _wrap_reaper(original: Callable[..., Any]) -> Callable[..., Any]:
    def revisions(draft: Any, service_id: Any) -> Any:
        service = draft.view.service(service_id)
        if service is not None:
            _raise_if_poisoned("reaper", service.spec.task)
        return original(draft, service_id)

    return revisions


PLACES: Final = {
    "scheduler": (SchedulerMemory, "get_requirements", _wrap_scheduler),
    "orchestrator": (Orchestrator, "_make_context", _wrap_orchestrator),
    "enforcer": (enforce, "_describe_unmet_constraints", _wrap_enforcer),
    "reaper": (reap, "_reap_revisions", _wrap_reaper),
}
"""The step that fails in each planner, by planner name."""


@contextmanager
def inject_planner_bugs() -> Iterator[None]:
    """Inject the bugs into the planners for the duration of the context."""
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in PLACES.values()]
    for owner, name, wrapped in PLACES.values():
        setattr(owner, name, wrapped(getattr(owner, name)))
    try:
        yield
    finally:
        for owner, name, original in before:
            setattr(owner, name, original)
