"""Predicts a release's downtime: which requests the proxies will hold, and which will fail. Pure.

A service has a *gap* if its update stops all of its ready tasks before a new one is ready. The prediction applies the
orchestrator's own rules to the copy of the store in which the release's steps were validated.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from swarm.model.ids import Instant
from swarm.model.objects import Service, Task
from swarm.model.specs import Replicated
from swarm.model.specs.services import is_job
from swarm.model.stacks import ReleaseStep, StepVerb
from swarm.model.store.view import StoreView
from swarm.model.update_order import may_start_first
from swarm.plan.ingress.proxy_relay import CONNECT_ATTEMPTS
from swarm.plan.services.context import ServiceContext, make_read_only_context
from swarm.plan.services.order import explain_stop_first, may_update_start_first
from swarm.plan.slices import Slices


def describe_downtime(
    rehearsed: StoreView, stack: str, steps: Sequence[ReleaseStep], now: Instant
) -> Slices[list[str]]:
    """Return a note for each service whose update leaves its clients without a task for a while."""
    notes, members = list[str](), rehearsed.stacks.list_services(stack)
    updates = (step for step in steps if step.kind == "service" and step.verb in (StepVerb.UPDATE, StepVerb.PROPAGATE))
    for service in filter(None, (rehearsed.get_service_by_name(step.name) for step in updates)):
        ctx = make_read_only_context(rehearsed, service, now)
        if not is_job(service.spec) and service.spec.mode != Replicated(0) and (task := _find_task_before_gap(ctx)):
            notes += _describe_gap(ctx, task, members)
        yield
    return notes


def _find_task_before_gap(ctx: ServiceContext) -> Task | None:
    """Return a ready task of the service if its update has a gap, and None otherwise."""
    ready: list[Task] = []
    for task in (it for it in ctx.view.tasks_of_service(ctx.service.id) if it.is_ready):
        ready.append(task)
        if ctx.is_clean(task) or may_update_start_first(ctx, task) or 0 < ctx.update_config.parallelism < len(ready):
            return None
    return ready[0] if ready else None


def _describe_gap(ctx: ServiceContext, task: Task, members: Iterable[Service]) -> Iterator[str]:
    spec, old_spec = ctx.spec, ctx.spec_of(task)
    reason = explain_stop_first(ctx, task) if may_start_first(spec, ctx.update_config) else ""
    gap = f"{spec.name} stops before its replacement starts{reason and f', because {reason}'}"
    if host := next((route.host for route in spec.routes if route.port), ""):
        yield f"{gap}; requests to {host} are held meanwhile, for at most {CONNECT_ATTEMPTS} s"
    elif port := next((it.published for it in old_spec.ports if it.published), 0):
        yield f"{gap}; connections to port {port} fail meanwhile"
    elif host := _find_dependent_host(spec.name, members):
        yield f"{gap}; requests to {host} that need it fail meanwhile"


def _find_dependent_host(name: str, members: Iterable[Service]) -> str:
    """Return a host of a service that depends on the service `name`, directly or through others, or an empty string."""
    specs = [service.spec for service in members if not is_job(service.spec)]
    needed = [name]
    for current in needed:
        for spec in (it for it in specs if it.name not in needed and any(on.service == current for on in it.after)):
            if host := next((route.host for route in spec.routes if route.port), ""):
                return host
            needed.append(spec.name)
    return ""
