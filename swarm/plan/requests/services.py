"""Computes the transactions for requests that change services. Pure.

Each function turns a view and a request into one transaction, or raises an error. The transaction carries the object
versions that the client saw, so when two clients change the same object, the second one is rejected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeAlias

from attrs import evolve

from swarm.model.addresses.published_ports import MESH_PLUGIN
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.canonical_form import is_only_forced, normalize_spread_label
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.gpus import NVIDIA, format_gpu_kind
from swarm.model.ids import IdGenerator, Instant, NodeId, RevisionNumber, ServiceId, Version
from swarm.model.image import abbreviate_image
from swarm.model.node_offers import get_missing_plugin_reason
from swarm.model.objects import NEVER, Revision, RollbackDetails, Service, UpdateStatus
from swarm.model.process_limits import LIMIT_PLUGIN_TYPE, PROCESS_RUNTIME_KIND, list_cgroup_controllers
from swarm.model.published_ports import list_host_ports, list_ingress_ports, list_mesh_ports
from swarm.model.rules.limits import find_length_problems
from swarm.model.rules.spec_changes import describe_spec_changes
from swarm.model.rules.validate import find_spec_problems
from swarm.model.specs import ContainerSpec, Global, Replicated, ServiceSpec, StartCondition
from swarm.model.specs.services import is_job
from swarm.model.states import UpdateOrder, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.templates.specs import warn_about_unexpanded_templates
from swarm.model.text.quote import quote_input
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.cron.planner import start_manual_run
from swarm.plan.images.holders import has_cluster_image, is_image_lost
from swarm.plan.images.platforms import check_image_platform
from swarm.plan.ingress.hidden_ports import assign_hidden_ports
from swarm.plan.ingress.revocations import keep_guarded_hosts, keep_revocations
from swarm.plan.networks.virtual_ips import allocate_vip_numbers
from swarm.plan.requests.endpoints import check_virtual_ip_capacity
from swarm.plan.requests.exposed_ports import warn_about_exposed_ports
from swarm.plan.requests.lookup import find_service
from swarm.plan.requests.networks import resolve_network_names, warn_about_unpublished_ports
from swarm.plan.requests.published_ports import assign_published_ports
from swarm.plan.requests.routes import warn_about_routes
from swarm.plan.requests.secrets import pin_file_versions, warn_about_login_secrets
from swarm.plan.requests.transactions import make_out_of_date_error, require_manager_version
from swarm.plan.scheduler.filters import find_static_failure, has_required_gpus
from swarm.plan.scheduler.requirements import build_requirements
from swarm.plan.services.job_triggers import does_rollback_start_run
from swarm.plan.services.operational_state import is_operational_change, restore_settings
from swarm.plan.services.revise import build_next_revision, build_rollback_spec, is_rollback_done, revise_service
from swarm.plan.services.volume_failover import (
    describe_failover_conflict,
    find_newly_unprotected_volume,
    find_unprotected_volumes,
)
from swarm.plan.start_order.cycles import find_cycle_with_spec
from swarm.plan.volumes.copied_paths import keep_copied_paths
from swarm.plan.volumes.scaling import find_scale_up_warnings
from swarm.plan.volumes.writer_checks import check_writers

TemplateCheck: TypeAlias = Callable[[ServiceSpec, ServiceSpec | None], None]
"""A function that raises `ValueError` if a spec has an invalid template placeholder. See `validate_templates`."""

REVISION_MESSAGE_LENGTH_MAX = 200
"""The maximum number of characters in the `--message` that describes a change."""
LISTED_CYCLE_SERVICES_MAX = 12
"""The maximum number of services that an error about a dependency cycle lists."""


def check_spec(
    view: StoreView, spec: ServiceSpec, old_spec: ServiceSpec | None = None, *, check_templates: TemplateCheck
) -> tuple[str, ...]:
    """Validate a spec and return warnings for the operator. Raises INVALID listing every problem.

    Problems that `old_spec` already had, because an earlier version of swarm accepted it, do not block an update.
    """
    if too_long := list(find_length_problems(spec, old_spec)):
        raise SwarmError(ErrorCode.INVALID, "; ".join(too_long))
    errors = find_spec_problems(spec, old_spec)
    try:
        check_templates(spec, old_spec)
    except ValueError as error:
        errors.append(str(error))
    if errors:
        raise SwarmError(ErrorCode.INVALID, "; ".join(errors))
    _check_template_version(view, spec)
    check_dependency_cycle(view, spec)
    check_image_platform(view, spec, old_spec)
    warnings = (
        *_warn_about_missing_capabilities(view, spec),
        *_warn_about_gpus(view, spec),
        *_warn_about_ignored_preferences(spec),
        *warn_about_unpublished_ports(view, spec),
        *_warn_about_held_ports(view, spec),
        *warn_about_exposed_ports(spec, old_spec),
        *warn_about_routes(view, spec),
        *warn_about_login_secrets(view, spec),
        *warn_about_unexpanded_templates(spec),
    )
    return (
        *warnings,
        *warn_about_dependencies(view, spec),
        *_warn_about_unprotected_volumes(view, spec),
        *find_scale_up_warnings(view, spec),
    )


def _check_template_version(view: StoreView, spec: ServiceSpec) -> None:
    """Refuse to introduce templates that an older manager, once it leads, would assign to nodes that cannot expand them.

    An earlier release may have stored such templates. Their service can still be changed and rolled back.
    """
    if view.versions.supports(Feature.GO_TEMPLATES):
        return
    service = view.get_service_by_name(spec.name)
    revisions = () if service is None else view.revisions_of(service.id)
    if all(view.files.get_template_version(revision.spec) < Feature.GO_TEMPLATES for revision in revisions):
        require_manager_version(view, view.files.compute_template_version(spec))


def check_automatic_failover(view: StoreView, id: ServiceId, spec: ServiceSpec) -> None:
    """Refuse a spec that would use a volume with `--on-loss copy` without `--at-most-one`."""
    volume = find_newly_unprotected_volume(view, id, spec)
    if volume is not None:
        hint = _suggest_failover_protection(volume)
        raise SwarmError(ErrorCode.PRECONDITION, describe_failover_conflict(spec, volume), {"hint": hint})


def _warn_about_unprotected_volumes(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each volume with `--on-loss copy` that an existing service mounts without `--at-most-one`.

    `check_automatic_failover` rejects only new conflicts of this kind, and allows existing ones.
    """
    service = view.get_service_by_name(spec.name)
    for volume in find_unprotected_volumes(view, service.id, spec) if service is not None else ():
        yield f"{describe_failover_conflict(spec, volume)}; {_suggest_failover_protection(volume)}"


def _suggest_failover_protection(volume: str) -> str:
    return f"use --at-most-one, or first turn off automatic failover with `swarm volume update {volume} --on-loss wait`"


def _warn_about_held_ports(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning if a start-first update could never start, because old tasks hold the ports on every eligible node."""
    need, update = build_requirements(spec, view.networks, view.images, view.files, view.gpus), spec.update
    if update is None or update.order is not UpdateOrder.START_FIRST or not list_host_ports(spec):
        return
    free = sum(find_static_failure(need, node) is None for node in view.nodes())
    if isinstance(spec.mode, Global) or (isinstance(spec.mode, Replicated) and spec.mode.replicas >= free > 0):
        ports = "published ports" if spec.ports else "ports of their routes"
        yield (
            f"an update cannot start new tasks first: the old tasks hold the {ports} on every node; "
            "use --update-order stop-first"
        )


def _warn_about_gpus(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning if no node has the GPUs that the service needs, or if it gets GPUs that cannot run CUDA by default."""
    requirements = build_requirements(spec, view.networks, view.images, view.files, view.gpus)
    gpu = requirements.gpu
    if gpu is None:
        return
    if not any(has_required_gpus(requirements, node.description) for node in view.nodes()):
        yield f"no node has the requested {format_gpu_kind(gpu.vendor)}; the tasks will stay pending until one does"
    elif gpu.is_default_vendor and gpu.vendor not in ("", NVIDIA):
        yield (
            f"the GPU request names no driver and no node has an NVIDIA GPU, so the tasks get {format_gpu_kind(gpu.vendor)}s; "
            f"set the driver to {gpu.vendor} to keep it that way, or to nvidia if the image needs CUDA"
        )


def _warn_about_ignored_preferences(spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each placement preference that is not a label.

    Docker accepts these too. Node ID and hostname need no warning, since tasks are spread across nodes anyway.
    """
    for text in spec.task.placement.preferences:
        if not normalize_spread_label(text) and text.lower() not in ("node.id", "node.hostname"):
            yield f"placement preference {quote_input(text)} is ignored because it is not a label: use spread=node.labels.NAME"


def _warn_about_missing_capabilities(view: StoreView, spec: ServiceSpec) -> list[str]:
    kind = spec.task.runtime_kind
    if not any(kind in node.description.executors for node in view.nodes()):
        return [f"no node can currently run {kind} tasks; the tasks will stay pending until one can"]
    if spec.task.networks and not any(NETWORK_PLUGIN in node.description.plugins for node in view.nodes()):
        reason = (
            _explain_missing_plugin(view, NETWORK_PLUGIN) or "this requires a Docker Engine on a node that runs as root"
        )
        return [
            f"no node can currently attach containers to a network; the tasks will stay pending until one can: {reason}"
        ]
    if list_mesh_ports(spec) and not any(MESH_PLUGIN in node.description.plugins for node in view.nodes()):
        reason = (
            _explain_missing_plugin(view, MESH_PLUGIN)
            or "this requires nftables and iproute2 on a Linux node that runs as root"
        )
        if not list_ingress_ports(spec):
            return [f"no node can currently run tasks with routes; the tasks will stay pending until one can: {reason}"]
        return [
            f"no node can currently serve ingress ports; the tasks will stay pending until one can: {reason}; "
            "alternatively, publish the ports with `mode=host`"
        ]
    resources = spec.task.resources
    limits = list_cgroup_controllers(resources.limits.nano_cpus, resources.limits.memory_bytes, resources.pids_limit)
    missing = [name for name in limits if kind == PROCESS_RUNTIME_KIND and not _is_limit_enforced(view, name)]
    if missing:
        return [
            f"no node can currently enforce these limits across all processes of a task: {', '.join(missing)}; this requires "
            "a daemon that runs as root or in a writable cgroup"
        ]
    return []


def _explain_missing_plugin(view: StoreView, plugin: tuple[str, str]) -> str:
    """Return the reason that a node reports for lacking this plugin, or "" if no node reports a reason."""
    reasons = ((node, get_missing_plugin_reason(node.description, plugin)) for node in view.nodes())
    return next((f"on {node.description.hostname}, {reason}" for node, reason in reasons if reason), "")


def _is_limit_enforced(view: StoreView, limit: str) -> bool:
    """Return True if any node enforces this resource limit for process tasks. Nodes that cannot enforce it run such
    tasks without the limit.
    """
    return any(
        (LIMIT_PLUGIN_TYPE, f"{PROCESS_RUNTIME_KIND}/{limit}") in node.description.plugins for node in view.nodes()
    )


def format_revision_note(note: str, message: str) -> str:
    """Validate the author's `message`, and return the note for the revision history: a description of the change,
    followed by the message.
    """
    if len(message) > REVISION_MESSAGE_LENGTH_MAX or not message.isprintable():
        raise SwarmError(
            ErrorCode.INVALID, f"--message must be a single line of at most {REVISION_MESSAGE_LENGTH_MAX} characters"
        )
    return f"{note} ({message})" if message else note


def create_service(
    view: StoreView,
    spec: ServiceSpec,
    author: NodeId,
    now: Instant,
    ids: IdGenerator,
    message: str = "",
    *,
    starts_run: bool = True,
    data_choice: DataChoice = DataChoice.KEEP,
) -> tuple[ServiceId, Transaction]:
    """Return the new service's ID, and the transaction that creates the service with its first revision.

    A job without a schedule runs at once, unless `starts_run` is false.
    """
    existing = view.get_service_by_name(spec.name)
    if existing is not None:
        raise SwarmError(
            ErrorCode.EXISTS,
            f"the name {quote_input(spec.name)} is taken by service {existing.id}",
            {
                "hint": f"change the existing service with `swarm svc update {spec.name}`, or remove it with `swarm svc rm "
                f"{spec.name}`"
            },
        )
    id = ServiceId(ids.new())
    check_automatic_failover(view, id, spec)
    spec = assign_hidden_ports(view, id, spec)
    is_unscheduled_job = is_job(spec) and spec.schedule is None
    service = Service(
        id=id,
        spec=spec,
        created_at=now,
        updated_at=now,
        last_execution=now if is_unscheduled_job and starts_run else NEVER,
        is_dormant=is_unscheduled_job and not starts_run,
    )
    service = allocate_vip_numbers(view, service)
    check_virtual_ip_capacity(view, service)
    revision = Revision(
        id,
        RevisionNumber(1),
        spec,
        created_at=now,
        author=author,
        note=format_revision_note("created", message),
        has_cluster_image=has_cluster_image(view, spec),
        data_choice=data_choice,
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
    *,
    starts_run: bool | None = None,
    data_choice: DataChoice = DataChoice.KEEP,
) -> Transaction:
    """Return the transaction that makes `spec` the service's next revision.

    See `plan/services/revise.py` for what happens to an update that is in progress. `starts_run` overrides the
    rules in `plan/services/job_triggers.py` for whether the update of a job starts a run.
    """
    service = find_service(view, id)
    if service.version != version:
        raise make_out_of_date_error(service.spec.name)
    if service.spec.name != spec.name:
        raise SwarmError(
            ErrorCode.INVALID, f"service {service.spec.name} cannot be renamed to {quote_input(spec.name)}"
        )
    if type(service.spec.mode) is not type(spec.mode):
        raise SwarmError(ErrorCode.INVALID, f"the mode of service {spec.name} cannot change; create another service")
    if type(service.spec.task.runtime) is not type(spec.task.runtime):
        raise SwarmError(ErrorCode.INVALID, f"the runtime of service {spec.name} cannot change; create another service")
    check_automatic_failover(view, service.id, spec)
    check_virtual_ip_capacity(view, allocate_vip_numbers(view, evolve(service, spec=spec)))
    note = format_revision_note(", ".join(describe_spec_changes(service.spec, spec)) or "no change", message)
    return revise_service(
        view, service, spec, now, author=author, note=note, starts_run=starts_run, data_choice=data_choice
    )


def rollback_service(
    view: StoreView,
    name_or_id: str,
    target_revision: RevisionNumber | None,
    author: NodeId,
    now: Instant,
    message: str = "",
    *,
    data_choice: DataChoice = DataChoice.RETURN,
) -> tuple[ServiceId, Transaction]:
    """Return the service's ID and the transaction that rolls it back to its previous revision, or to `target_revision`.

    A job has no rolling update to undo. See `plan/services/job_triggers.py` for when its rollback starts a run.
    """
    service = find_service(view, name_or_id)
    number = service.previous if target_revision is None else target_revision
    if number is None and is_rollback_done(view, service):
        return service.id, (Update(evolve(service, updated_at=now)),)
    if number is None:
        name = service.spec.name
        hint = (
            f"run `swarm svc history {name}` to list the revisions, then run `swarm svc rollback {name} --to REVISION`"
        )
        # An automatic rollback clears `previous`, because the revision that it replaced has failed.
        was_rolled_back = any(
            revision.spec != service.spec
            and not is_operational_change(revision.spec, service.spec)
            and not is_only_forced(revision.spec, service.spec)
            for revision in view.revisions_of(service.id)
        )
        reason = (
            "was already rolled back automatically" if was_rolled_back else "has no earlier revision to roll back to"
        )
        raise SwarmError(ErrorCode.PRECONDITION, f"service {name} {reason}", {"hint": hint} if was_rolled_back else {})
    revision = view.revision(service.id, number)
    if revision is None:
        stored_revisions = ", ".join(str(revision.number) for revision in view.revisions_of(service.id))
        raise SwarmError(
            ErrorCode.NOT_FOUND,
            f"service {service.spec.name} has no revision {number}; the stored revisions are {stored_revisions}",
        )
    runtime = revision.spec.task.runtime
    if isinstance(runtime, ContainerSpec) and is_image_lost(view, runtime.image):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"cannot roll back {service.spec.name} to revision {number}: no node has image "
            f"{abbreviate_image(runtime.image)} anymore",
            {"hint": f"rebuild that version, then run `swarm svc update {service.spec.name} --image IMAGE`"},
        )
    status = None
    if not is_job(revision.spec):
        status = UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=now, message="manually requested rollback")
    note = format_revision_note(f"rolled back to revision {number}", message)
    spec, _ = build_restored_spec(view, service, target_revision)
    name_or_id = f"revision {number} of service {service.spec.name}"
    # The old spec is checked again: its secrets, networks or ports may have been removed or taken since.
    spec = assign_published_ports(
        view, resolve_network_names(view, pin_file_versions(view, spec, name_or_id), name_or_id), service.id
    )
    check_dependency_cycle(view, spec)
    check_automatic_failover(view, service.id, spec)
    check_writers(view, spec, service.spec)
    starts_run = does_rollback_start_run(service.spec, spec)
    group = build_next_revision(
        view,
        service,
        spec,
        now,
        author=author,
        note=note,
        status=status,
        previous=service.revision,
        starts_run=starts_run,
        rollback=RollbackDetails(),
        data_choice=data_choice,
    )
    return service.id, group


def build_restored_spec(
    view: StoreView, service: Service, target_revision: RevisionNumber | None
) -> tuple[ServiceSpec, list[str]]:
    """Return the spec that `rollback_service` restores, and warnings about what it does not restore."""
    revision = view.revision(service.id, target_revision or service.previous or service.revision)
    assert revision is not None, "`rollback_service` refuses a missing revision"
    if target_revision is None:
        spec = build_rollback_spec(view, service, revision)
    else:
        spec = keep_copied_paths(view, restore_settings(revision.spec, service.spec))
    spec, kept_rules = keep_revocations(view, spec)
    spec, kept_hosts = keep_guarded_hosts(view, service, spec)
    warnings = [*kept_rules, *kept_hosts]
    if target_revision is None and is_rollback_done(view, service):
        name = service.spec.name
        warnings.append(
            f"the rollback changes nothing, because {name} has already returned from its failed update; to go further "
            f"back, pass --to with a revision from `swarm svc history {name}`"
        )
    return spec, warnings


def remove_service(view: StoreView, name_or_id: str) -> tuple[Service, Transaction]:
    """Return the service and the transaction that removes it. The service's planner then stops its tasks."""
    service = find_service(view, name_or_id)
    return service, (Delete(Kind.SERVICE, service.id),)


def start_run(view: StoreView, name_or_id: str, author: NodeId, now: Instant) -> tuple[Service, int]:
    """Start a job run manually, or queue it behind the current run. Return the updated job and the run's number."""
    service = find_service(view, name_or_id)
    name = service.spec.name
    if not is_job(service.spec):
        raise SwarmError(ErrorCode.INVALID, f"service {name} is not a job: it runs continuously")
    changed = start_manual_run(view, service, now, author)
    if changed is service:
        active_run = next((str(run.number) for run in service.runs if run.is_open), "")
        hint = (
            f"check the run with `swarm svc runs {name}`, "
            f"or stop it and start a new run with `swarm svc update {name} --force`"
        )
        text = (
            f"run {active_run} of {name} is still in progress, and the job's schedule does not allow overlapping runs"
        )
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
    return changed, changed.runs[-1].number or changed.job_iteration + 2


def check_dependency_cycle(view: StoreView, spec: ServiceSpec) -> None:
    """Raise INVALID if the service's start dependencies would form a cycle."""
    if names := find_cycle_with_spec(view, spec):
        if len(names) > LISTED_CYCLE_SERVICES_MAX:
            names = [
                *names[: LISTED_CYCLE_SERVICES_MAX - 2],
                f"{len(names) - LISTED_CYCLE_SERVICES_MAX + 1} more",
                names[-1],
            ]
        text = " after ".join(names)
        raise SwarmError(ErrorCode.INVALID, f"these services would form a dependency cycle: {text}")


def warn_about_dependencies(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each start dependency that cannot currently be satisfied."""
    for needed in spec.after:
        other = view.get_service_by_name(needed.service)
        if other is None and needed.is_required:
            yield f"there is no service {needed.service} yet; the tasks will wait until it exists"
        elif other is not None and needed.condition is StartCondition.COMPLETED and not is_job(other.spec):
            yield (
                f"{other.spec.name} is not a job and never completes, so the tasks will keep waiting: run it with "
                "--mode replicated-job"
            )
