"""Decides what requests about services change. Pure.

Each function turns a view and a request into one atomic group, or raises an error. The group carries the versions that
the client saw. So when two clients change the same object, the second is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeAlias

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.canonical_form import spread_label
from swarm.model.changes import Create, Delete, Group, Kind
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import Ids, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.objects import NEVER, Revision, Service, UpdateStatus
from swarm.model.process_limits import LIMIT_PLUGIN, PROCESS, list_cgroup_controllers
from swarm.model.published_ports import mesh_ports, node_ports
from swarm.model.rules.limits import length_problems
from swarm.model.rules.spec_changes import changed_fields
from swarm.model.rules.validate import problems
from swarm.model.specs import Global, Replicated, ServiceSpec, StartCondition
from swarm.model.states import UpdateOrder, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.text.quote import quoted
from swarm.plan.cron.planner import run_by_hand
from swarm.plan.networks.virtual_ips import with_numbers
from swarm.plan.nodes.offers import why_without
from swarm.plan.requests.endpoints import check_room
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.networks import unpublished_ports, with_networks
from swarm.plan.requests.published_ports import with_ports
from swarm.plan.requests.secrets import with_versions
from swarm.plan.requests.transactions import out_of_date
from swarm.plan.scheduler.filters import fixed_failure
from swarm.plan.scheduler.requirements import need_of
from swarm.plan.services.revise import as_scaled_since, is_job, next_revision, revise
from swarm.plan.services.volume_failover import (
    describe_conflict,
    find_newly_unprotected_volume,
    find_unprotected_volumes,
)
from swarm.plan.start_order.cycles import circle_with
from swarm.plan.volumes.scaling import scale_up_warnings

TemplateCheck: TypeAlias = Callable[[ServiceSpec, ServiceSpec | None], None]
"""Raises `ValueError` for an invalid placeholder in a spec. It is `executors.template.check`, which `plan` cannot import."""

MESSAGE_MAX = 200
"""Characters that an author says about a change."""
CYCLE_NAMES_MAX = 12
"""The maximum number of services that an error about a dependency cycle lists."""


def check_spec(
    view: StoreView, spec: ServiceSpec, former: ServiceSpec | None = None, *, check_templates: TemplateCheck
) -> tuple[str, ...]:
    """Warnings about a spec for the operator. INVALID lists everything that is wrong with it.

    What was wrong with the `former` spec already, which an earlier version let in, does not keep the service from being
    changed.
    """
    if too_long := list(length_problems(spec, former)):
        raise SwarmError(ErrorCode.INVALID, "; ".join(too_long))
    wrong = problems(spec, former)
    try:
        check_templates(spec, former)
    except ValueError as error:
        wrong.append(str(error))
    if wrong:
        raise SwarmError(ErrorCode.INVALID, "; ".join(wrong))
    check_circle(view, spec)
    found = (*_warnings(view, spec), *_unspread(spec), *unpublished_ports(view, spec), *_held_ports(view, spec))
    return (
        *found,
        *order_warnings(view, spec),
        *_warn_of_unprotected_volumes(view, spec),
        *scale_up_warnings(view, spec),
    )


def check_automatic_failover(view: StoreView, id: ServiceId, spec: ServiceSpec) -> None:
    """Refuse a spec that would use a volume with `--on-loss copy` without `--at-most-one`."""
    volume = find_newly_unprotected_volume(view, id, spec)
    if volume is not None:
        hint = _suggest_protection(volume)
        raise SwarmError(ErrorCode.PRECONDITION, describe_conflict(spec, volume), {"hint": hint})


def _warn_of_unprotected_volumes(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Warn of conflicts that already exist, which `check_automatic_failover` tolerates."""
    service = view.service_named(spec.name)
    for volume in find_unprotected_volumes(view, service.id, spec) if service is not None else ():
        yield f"{describe_conflict(spec, volume)}; {_suggest_protection(volume)}"


def _suggest_protection(volume: str) -> str:
    return f"use --at-most-one, or turn automatic failover off first: swarm volume update {volume} --on-loss wait"


def _held_ports(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Warn if an update could never begin, because the old tasks hold their ports on every node that could run a new
    one."""
    need, update = need_of(spec, view.networks), spec.update
    if update is None or update.order is not UpdateOrder.START_FIRST or not node_ports(spec):
        return
    free = sum(fixed_failure(need, node) is None for node in view.nodes())
    if isinstance(spec.mode, Global) or (isinstance(spec.mode, Replicated) and spec.mode.replicas >= free > 0):
        yield (
            "an update cannot start new tasks first: the old ones hold the published ports on every node; "
            "use --update-order stop-first"
        )


def _unspread(spec: ServiceSpec) -> Iterator[str]:
    """Warn of placement preferences that are no labels. Docker takes them too, and tasks are spread over nodes anyway."""
    for text in spec.task.placement.preferences:
        if not spread_label(text) and text.lower() not in ("node.id", "node.hostname"):
            yield f"tasks are not spread over {quoted(text)}, which is not a label: write spread=node.labels.NAME"


def _warnings(view: StoreView, spec: ServiceSpec) -> list[str]:
    kind = spec.task.runtime_kind
    if not any(kind in node.description.executors for node in view.nodes()):
        return [f"no node runs {kind} tasks now; the tasks wait until one does"]
    if spec.task.networks and not any(NETWORK_PLUGIN in node.description.plugins for node in view.nodes()):
        why = _why_nowhere(view, NETWORK_PLUGIN) or "this needs a Docker Engine on a node that runs as root"
        return [f"no node can put containers on a network now; the tasks wait until one can: {why}"]
    if mesh_ports(spec) and not any(MESH_PLUGIN in node.description.plugins for node in view.nodes()):
        why = _why_nowhere(view, MESH_PLUGIN) or "this needs nftables and iproute2 on a Linux node that runs as root"
        return [f"no node can serve ports of every node now; the tasks wait until one can: {why}; or add mode=host"]
    resources = spec.task.resources
    limits = list_cgroup_controllers(resources.limits.nano_cpus, resources.limits.memory_bytes, resources.pids_limit)
    missing = [name for name in limits if kind == PROCESS and not _is_enforced(view, name)]
    if missing:
        return [
            f"no node can enforce these limits on a whole task now: {', '.join(missing)}; this needs a node that runs as "
            "root, or in a control group that it may write to"
        ]
    return []


def _why_nowhere(view: StoreView, plugin: tuple[str, str]) -> str:
    """What one of the nodes says about it."""
    whys = ((node, why_without(node.description, plugin)) for node in view.nodes())
    return next((f"on {node.description.hostname}, {why}" for node, why in whys if why), "")


def _is_enforced(view: StoreView, limit: str) -> bool:
    """Whether some node enforces this limit for process tasks. The others run them without it."""
    return any((LIMIT_PLUGIN, f"{PROCESS}/{limit}") in node.description.plugins for node in view.nodes())


def with_message(note: str, message: str) -> str:
    """What changed, and why, as the history shows it."""
    if len(message) > MESSAGE_MAX or not message.isprintable():
        raise SwarmError(ErrorCode.INVALID, f"--message is one line of up to {MESSAGE_MAX} characters")
    return f"{note} ({message})" if message else note


def create_service(
    view: StoreView, spec: ServiceSpec, author: NodeId, now: Instant, ids: Ids, message: str = ""
) -> tuple[ServiceId, Group]:
    """The new service's ID, and the group that creates it with its first revision."""
    taken = view.service_named(spec.name)
    if taken is not None:
        raise SwarmError(
            ErrorCode.EXISTS,
            f"the name {quoted(spec.name)} is taken by service {taken.id}",
            {"hint": f"swarm svc update {spec.name} changes it, swarm svc rm {spec.name} removes it"},
        )
    id = ServiceId(ids.new())
    check_automatic_failover(view, id, spec)
    service = Service(
        id=id,
        spec=spec,
        created_at=now,
        updated_at=now,
        last_execution=NEVER if spec.schedule or not is_job(spec) else now,
    )
    service = with_numbers(view, service)
    check_room(view, service)
    revision = Revision(
        id, RevisionNumber(1), spec, created_at=now, author=author, note=with_message("created", message)
    )
    return id, (Create(service), Create(revision))


def update_service(
    view: StoreView,
    id: ServiceId,
    version: Version,
    spec: ServiceSpec,
    author: NodeId,
    now: Instant,
    message: str = "",
) -> Group:
    """The group that makes `spec` the service's next revision. See `plan/services/revise.py` for an update that is
    under way."""
    service = find_service(view, id)
    if service.version != version:
        raise out_of_date(service.spec.name)
    if service.spec.name != spec.name:
        raise SwarmError(ErrorCode.INVALID, f"service {service.spec.name} cannot be renamed to {quoted(spec.name)}")
    if type(service.spec.mode) is not type(spec.mode):
        raise SwarmError(ErrorCode.INVALID, f"the mode of service {spec.name} cannot change; create another service")
    if type(service.spec.task.runtime) is not type(spec.task.runtime):
        raise SwarmError(ErrorCode.INVALID, f"the runtime of service {spec.name} cannot change; create another service")
    check_automatic_failover(view, service.id, spec)
    check_room(view, with_numbers(view, evolve(service, spec=spec)))
    note = with_message(", ".join(changed_fields(service.spec, spec)) or "no change", message)
    return revise(view, service, spec, now, author=author, note=note)


def rollback_service(
    view: StoreView, who: str, to: RevisionNumber | None, author: NodeId, now: Instant, message: str = ""
) -> tuple[ServiceId, Group]:
    """The group that returns a service to its previous revision, or to a given one that is kept.

    A job has no rolling update to roll back. As with any change of a job, its next run begins.
    """
    service = find_service(view, who)
    number = service.previous if to is None else to
    if number is None:
        name = service.spec.name
        hint = f"swarm svc history {name} lists the revisions that swarm svc rollback {name} --to can name"
        # An automatic rollback leaves none to return to: the revision before it has failed.
        is_back = any(revision.number != service.revision for revision in view.revisions_of(service.id))
        why = "was already rolled back automatically" if is_back else "has no earlier revision to return to"
        raise SwarmError(ErrorCode.PRECONDITION, f"service {name} {why}", {"hint": hint} if is_back else {})
    revision = view.revision(service.id, number)
    if revision is None:
        kept = ", ".join(str(revision.number) for revision in view.revisions_of(service.id))
        raise SwarmError(ErrorCode.NOT_FOUND, f"service {service.spec.name} has no revision {number}; it has {kept}")
    status = None
    if not is_job(revision.spec):
        status = UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=now, message="manually requested rollback")
    note = with_message(f"rolled back to revision {number}", message)
    spec = as_scaled_since(view, service, revision) if to is None else revision.spec
    who = f"revision {number} of service {service.spec.name}"
    spec = with_ports(view, with_networks(view, with_versions(view, spec, who), who), service.id)
    check_circle(view, spec)
    check_automatic_failover(view, service.id, spec)
    group = next_revision(view, service, spec, now, author=author, note=note, status=status, previous=service.revision)
    return service.id, group


def remove_service(view: StoreView, who: str) -> tuple[Service, Group]:
    """The service to remove, and the group that does so. Its planner then stops its tasks."""
    service = find_service(view, who)
    return service, (Delete(Kind.SERVICE, service.id),)


def start_run(view: StoreView, who: str, author: NodeId, now: Instant) -> tuple[Service, int]:
    """The job with a run that starts, or waits for the one that goes on, and the number of that run."""
    service = find_service(view, who)
    name = service.spec.name
    if not is_job(service.spec):
        raise SwarmError(ErrorCode.INVALID, f"service {name} is no job: it runs all the time")
    changed = run_by_hand(view, service, now, author)
    if changed is service:
        going_on = next((str(run.number) for run in service.runs if run.is_open), "")
        hint = f"swarm svc runs {name} shows it; swarm svc update {name} --force stops it and starts another"
        text = f"run {going_on} of {name} still goes on, and its schedule lets no other begin"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return changed, changed.runs[-1].number or changed.job_iteration + 2


def check_circle(view: StoreView, spec: ServiceSpec) -> None:
    """Refuse a service that would wait for itself through others."""
    if names := circle_with(view, spec):
        if len(names) > CYCLE_NAMES_MAX:
            names = [*names[: CYCLE_NAMES_MAX - 2], f"{len(names) - CYCLE_NAMES_MAX + 1} more", names[-1]]
        text = " after ".join(names)
        raise SwarmError(ErrorCode.INVALID, f"these services would wait for each other for good: {text}")


def order_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Warn of conditions that nothing meets at present."""
    for needed in spec.after:
        other = view.service_named(needed.service)
        if other is None and needed.is_required:
            yield f"there is no service {needed.service} yet; the tasks wait until it is there"
        elif other is not None and needed.condition is StartCondition.COMPLETED and not is_job(other.spec):
            yield f"{other.spec.name} is no job and never completes; the tasks wait: run it with --mode replicated-job"
