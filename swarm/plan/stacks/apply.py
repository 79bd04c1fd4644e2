"""Builds the transaction for one step of a release. Pure.

Validation and the planner both call `build_step_transaction`, which uses the functions that serve single requests and
authorizes the result as the release's author. A plan and a deploy therefore agree on the same state.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from attrs import evolve, field

from swarm.classes import frozen
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.cluster_files import make_reference_key, replace_file_versions
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import IdGenerator, Instant, NodeId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import Revision, Service, UpdateStatus
from swarm.model.specs import LATEST_FILE_NUMBER, FileReference, Labels, ServiceSpec, UpdateConfig
from swarm.model.specs.services import is_job
from swarm.model.stacks import (
    BACKUP_STEP_KIND,
    COPY_STEP_KIND,
    Release,
    ReleasePhase,
    ReleaseStep,
    StackDeclaration,
    StackFile,
    StepVerb,
)
from swarm.model.states import FileKind, UpdateState
from swarm.model.store.view import StoreView
from swarm.model.users import UserRole
from swarm.plan.ingress.protection import is_same_rule, map_rules, replace_rules
from swarm.plan.ingress.rollback import keep_current_routes
from swarm.plan.requests import services as service_requests
from swarm.plan.requests.authorization import authorize_changes, find_author
from swarm.plan.requests.backup_policies import set_backup_policy
from swarm.plan.requests.csi_volumes import create_csi_volume
from swarm.plan.requests.networks import build_network
from swarm.plan.requests.refusals import require_name_ownership, require_stack_ownership
from swarm.plan.requests.route_inheritance import pass_on_access_rules
from swarm.plan.requests.routes import describe_rule_difference
from swarm.plan.requests.secrets import build_version_guards, create_file, update_file
from swarm.plan.requests.service_specs import normalize_service_spec
from swarm.plan.requests.services import TemplateCheck
from swarm.plan.requests.transactions import check_manager_versions, set_change_authors
from swarm.plan.requests.volumes import set_replication_rule
from swarm.plan.services.job_triggers import does_rollback_start_run
from swarm.plan.services.revise import revise_service
from swarm.plan.stacks.access_order import check_interim_rules
from swarm.plan.stacks.access_rules import RuleLocks, iter_rule_followers
from swarm.plan.stacks.inventory import has_same_content
from swarm.plan.stacks.jobs import is_unscheduled_job, needs_retry, waive_run
from swarm.plan.stacks.path_copies import start_copy
from swarm.plan.stacks.routes import list_departing_routes, list_leaving_services, list_skippable_hosts
from swarm.plan.stacks.specs import keep_operational_state
from swarm.plan.volumes.scaling import check_volume_stays_whole
from swarm.plan.volumes.spreading import is_protected


@frozen
class StepContext:
    """The inputs that the steps of one release share."""

    release: Release
    declaration: StackDeclaration
    """The objects that the steps need."""
    now: Instant
    ids: IdGenerator
    check_templates: TemplateCheck = lambda spec, old_spec: None
    """The check for placeholders. It does not depend on the cluster's state, so only validation needs it."""

    @property
    def author(self) -> NodeId:
        return NodeId(self.release.author)

    def read_locks(self, view: StoreView) -> RuleLocks:
        return RuleLocks(view, self.release, self.now)


@frozen
class _FileUpdate:
    """The parameters of `update_file`. See `UpdateFileParameters`."""

    kind: FileKind
    name: str
    data: bytes = field(repr=False)
    labels: Labels
    labels_removed: tuple[str, ...]
    leave: tuple[str, ...]
    template: str
    driver: str


def build_step_transaction(view: StoreView, ctx: StepContext, step: ReleaseStep) -> tuple[Transaction, tuple[str, ...]]:
    """Return a step's transaction, which may be empty, and warnings for the operator. Raises `SwarmError` if the step
    cannot be applied to this state, or if the release's author may not apply it.
    """
    user = find_author(view, ctx.author)
    if user is not None:
        if user.access < UserRole.DEPLOYER:
            raise SwarmError(ErrorCode.DENIED, f"{user.name} is no longer allowed to deploy")
        # The release may have been started with a stolen login. A cutoff in the future is due to clock skew, and was
        # set before the author's current login was accepted.
        if ctx.release.created_at < user.since <= ctx.now:
            raise SwarmError(ErrorCode.DENIED, f"the logins of {user.name} were revoked after the release began")
        require_stack_ownership(user, ctx.release.stack)
        require_name_ownership(user, step.name)
    build = _build_service_changes if step.kind == "service" else _build_resource_changes
    changes, warnings = build(view, ctx, step)
    has_routes = any(spec.routes for spec in ctx.declaration.services if spec.name == step.name)
    departing = list_departing_routes(view, ctx.release.steps, ctx.declaration) if has_routes else ()
    changes = authorize_changes(view, changes, ctx.author, departing, release=ctx.release)
    declared, is_locked = _iter_applied_specs(ctx), ctx.read_locks(view).is_locked
    changes, ended_rules = pass_on_access_rules(view, changes, ctx.author, ctx.now, declared, is_locked)
    changes, outdated = _revise_rule_followers(view, ctx, step, changes)
    warnings = tuple([warning for warning in warnings if warning not in outdated])
    if step.kind == "service":
        check_interim_rules(ctx.read_locks(view), ctx.declaration, step.name, changes)
    check_manager_versions(view, changes)
    return set_change_authors(view, changes, ctx.author, ctx.now), (*warnings, *ended_rules)


def _revise_rule_followers(
    view: StoreView, ctx: StepContext, step: ReleaseStep, changes: Transaction
) -> tuple[Transaction, tuple[str, ...]]:
    """Extend a step's transaction so that a changed `auth` or `allow` rule changes for the stack's other services too.

    Return the transaction, and the warnings about differing rules that the caller must drop because the
    rules now agree.
    """
    objects = [change.object for change in changes if isinstance(change, Create | Update)]
    written = {it.spec.name: it for it in objects if isinstance(it, Service)}
    if step.kind != "service" or step.name not in written:
        return changes, ()
    changed, outdated = written[step.name], []
    for service, rules in iter_rule_followers(ctx.read_locks(view), ctx.declaration, changed):
        name = service.spec.name
        # The service may also inherit a rule in this transaction, and can have only one new revision.
        spec = replace_rules(written.get(name, service).spec, rules)
        note = f"access rules changed together with {step.name}"
        revised = revise_service(view, service, spec, ctx.now, author=ctx.author, note=note)
        try:
            revised = authorize_changes(view, revised, ctx.author)
        except SwarmError:
            continue  # the service's own step decides whether the author may make its change
        others = [change for change in changes if not _is_change_of_service(change, service)]
        changes = (*others, *(_mark_change(view, ctx, change, service) for change in revised))
        own = map_rules(changed.spec)
        agreed = [(host, key) for (host, key), route in rules.items() if is_same_rule(key, route, own[host, key])]
        outdated += [describe_rule_difference(step.name, name, key, host) for host, key in agreed]
    return changes, tuple(outdated)


def _is_change_of_service(change: Change, service: Service) -> bool:
    match change:
        case Update(object=Service(id=id)) | Create(object=Revision(service_id=id)):
            return id == service.id
    return False


def build_step_skipping_routes(
    view: StoreView, ctx: StepContext, step: ReleaseStep
) -> tuple[Transaction, tuple[str, ...]]:
    """Build a step's transaction like `build_step_transaction`. If the step is refused, retry with the current routes of
    some hosts, and add a warning that names them.

    An automatic rollback must never be refused because of routes, or the service would stay on its failed version.
    Raises the original `SwarmError` if the routes are not the reason.
    """
    try:
        return build_step_transaction(view, ctx, step)
    except SwarmError as error:
        if step.kind != "service" or step.verb not in (StepVerb.CREATE, StepVerb.UPDATE):
            raise
        spec, service = _find_declared_spec(ctx, step.name), view.get_service_by_name(step.name)
        current = evolve(spec, routes=()) if service is None else service.spec
        departing = list_departing_routes(view, ctx.release.steps, ctx.declaration)
        for hosts in list_skippable_hosts(view, spec, find_author(view, ctx.author), departing):
            reduced = keep_current_routes(spec, current, set(hosts))
            specs = tuple([reduced if other is spec else other for other in ctx.declaration.services])
            with suppress(SwarmError):
                changes, warnings = build_step_transaction(
                    view, evolve(ctx, declaration=evolve(ctx.declaration, services=specs)), step
                )
                more = f" and {len(hosts) - 1} more" if len(hosts) > 1 else ""
                skipped = f"the routes of {step.name} on {hosts[0]}{more} were not restored: {error.text}"
                return changes, (skipped, *warnings)
        raise


def _iter_applied_specs(ctx: StepContext) -> Iterator[ServiceSpec]:
    changed = {step.name for step in ctx.release.steps if step.kind == "service" and step.verb is not StepVerb.WAIT}
    yield from (spec for spec in ctx.declaration.services if spec.name in changed)


def _require_membership(ctx: StepContext, step: ReleaseStep, labels: Labels) -> None:
    """Refuse to change an object that has left the stack, or has taken the name, since the release was validated."""
    if labels.get(STACK_LABEL) != ctx.release.stack:
        raise SwarmError(ErrorCode.EXISTS, f"there is a {step.kind} {step.name} that does not belong to this stack")


# --- networks, files and volumes -----------------------------------------------------------------------------------
def _build_resource_changes(
    view: StoreView, ctx: StepContext, step: ReleaseStep
) -> tuple[Transaction, tuple[str, ...]]:
    declaration, name = ctx.declaration, step.name
    if step.kind == "network":
        network, warnings = build_network(view, next(it for it in declaration.networks if it.name == name), ctx.now)
        return (Create(network),), () if ctx.release.phase is ReleasePhase.ROLLBACK else warnings
    if step.kind == COPY_STEP_KIND:
        return start_copy(view, ctx.release, declaration, name, find_author(view, ctx.author), ctx.now)
    if step.kind == "volume" and step.verb is StepVerb.CREATE:
        return create_csi_volume(view, next(it for it in declaration.volumes if it.name == name), ctx.now, ctx.ids), ()
    if step.kind in ("volume", BACKUP_STEP_KIND) and not is_protected(view.volumes.get_by_name(name)):
        check_volume_stays_whole(view, name, declaration.services)  # the step turns copies or backups on
    if step.kind == "volume":
        return set_replication_rule(view, next(it for it in declaration.copies if it.name == name), ctx.now), ()
    if step.kind == BACKUP_STEP_KIND:
        return set_backup_policy(view, next(it for it in declaration.backups if it.name == name), ctx.now), ()
    file = next(it for it in declaration.files if (it.kind.value, it.name) == (step.kind, name))
    return _build_file_changes(view, ctx, step, file), ()


def _build_file_changes(view: StoreView, ctx: StepContext, step: ReleaseStep, file: StackFile) -> Transaction:
    """Store the content as the latest version. Every service keeps its version until its own step."""
    latest = view.files.get_latest(file.kind, file.name)
    if latest is None or step.verb is StepVerb.CREATE:
        return create_file(view, file, ctx.now, file.unpacked_bytes)
    _require_membership(ctx, step, latest.labels)
    if ctx.read_locks(view).must_keep_content(file):
        return ()
    removed = tuple([label for label in latest.labels if label not in file.labels])
    consumers = tuple([revision.spec.name for revision in view.files.find_name_consumers(file.kind, file.name)])
    update = _FileUpdate(file.kind, file.name, file.data, file.labels, removed, consumers, file.template, file.driver)
    return update_file(view, update, ctx.author, ctx.now, file.unpacked_bytes)


# --- services ------------------------------------------------------------------------------------------------------
def _build_service_changes(view: StoreView, ctx: StepContext, step: ReleaseStep) -> tuple[Transaction, tuple[str, ...]]:
    service, is_restoring = view.get_service_by_name(step.name), ctx.release.is_restoring
    if service is None and step.verb in (StepVerb.REMOVE, StepVerb.PROPAGATE):
        return (), ()
    if service is not None and step.verb is not StepVerb.PROPAGATE:
        _require_membership(ctx, step, service.spec.labels)
    if service is not None and step.verb is StepVerb.REMOVE:
        if service.spec.routes:  # the version check fails the step if the access rules have changed meanwhile
            return (Delete(Kind.SERVICE, service.id, service.version),), ()
        return service_requests.remove_service(view, service.id)[1], ()

    if step.verb is StepVerb.CREATE:
        service, requested = None, _find_declared_spec(ctx, step.name)
    elif service is None:
        raise SwarmError(ErrorCode.PRECONDITION, f"service {step.name} was removed during the release")
    elif step.verb is StepVerb.PROPAGATE:
        requested = _unpin_outdated_files(view, ctx.release.stack, service.spec)
    else:
        requested = keep_operational_state(_find_declared_spec(ctx, step.name), service.spec)
    leaving = list_leaving_services(view, ctx.release.steps, ctx.declaration) if requested.routes else ()
    requested, kept_rules = ctx.read_locks(view).limit_spec(requested, leaving)
    is_automatic_rollback = ctx.release.phase is ReleasePhase.ROLLBACK
    spec, warnings = normalize_service_spec(
        view, requested, service, check_templates=ctx.check_templates, is_automatic_rollback=is_automatic_rollback
    )
    # The warnings of an automatic rollback become part of the release's error, so advice about the spec is left out.
    warnings = (*kept_rules, *(() if is_automatic_rollback else warnings))
    author, message, choice = ctx.author, ctx.release.message, ctx.release.data_choice
    if service is None:
        _, changes = service_requests.create_service(
            view, spec, author, ctx.now, ctx.ids, message, starts_run=not is_restoring, data_choice=choice
        )
    else:
        # A job runs if its work has changed or its last run has failed, and never for a rollback.
        starts_run = is_unscheduled_job(spec) and not is_restoring
        starts_run = starts_run and (
            does_rollback_start_run(service.spec, spec)
            or _list_shipped_versions(view, service.spec) != _list_shipped_versions(view, spec)
            or needs_retry(view, service)
        )
        changes = service_requests.update_service(
            view, service.id, service.version, spec, author, ctx.now, message, starts_run=starts_run, data_choice=choice
        )
    marked = [_mark_change(view, ctx, change, service) for change in changes]
    return (*build_version_guards(view, requested), *marked), warnings


def _list_shipped_versions(view: StoreView, spec: ServiceSpec) -> set[str]:
    return {make_reference_key(use) for use in spec.task.files if view.files.is_shipped(use)}


def _find_declared_spec(ctx: StepContext, name: str) -> ServiceSpec:
    return next(spec for spec in ctx.declaration.services if spec.name == name)


def _unpin_outdated_files(view: StoreView, stack: str, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with the latest version of each of the stack's secrets and configs whose content has changed."""

    def refresh(use: FileReference) -> FileReference:
        latest = view.files.get_latest(use.kind, use.name)
        if latest is None or latest.labels.get(STACK_LABEL) != stack or view.files.is_shipped(use):
            return use
        return (
            use
            if has_same_content(latest, view.files.resolve_reference(use))
            else evolve(use, number=LATEST_FILE_NUMBER)
        )

    return replace_file_versions(spec, refresh)


def _mark_change(view: StoreView, ctx: StepContext, change: Change, before: Service | None) -> Change:
    """Attribute a new revision to the release, and turn the update of a service into a rollback if the release is one."""
    release = ctx.release
    match change:
        case Create(object=Revision() as revision):
            note = (
                f"rolled back to release {release.restores}: {revision.note}" if release.is_restoring else revision.note
            )
            return Create(evolve(revision, release=release.number, note=note))
        case Create(object=Service() as service) | Update(object=Service() as service) if release.is_restoring:
            return evolve(change, object=_mark_restored_service(view, service, before, ctx.now))
        case Update(object=Service(previous=None, update_status=status) as service) if before and status:
            # The service is still rolling back an earlier update, which the monitor must not blame on this step.
            if status.state is UpdateState.ROLLBACK_STARTED and service.revision != before.revision:
                return evolve(change, object=evolve(service, previous=before.revision))
    return change


def _mark_restored_service(view: StoreView, service: Service, before: Service | None, now: Instant) -> Service:
    if is_job(service.spec):
        return waive_run(view, service, now) if is_unscheduled_job(service.spec) else service
    # The monitor treats a rollback status with `previous=None` as a failed step. A service that is rolling itself back
    # has both, and a change to its routes alone preserves them, so `previous` is set here.
    if before is not None and service.previous is None and service.spec.routes != before.spec.routes:
        service = evolve(service, previous=before.revision)
    # Without a `rollback_config`, the `update_config` applies. The default for rollbacks is stop-first, which would
    # interrupt a service that was configured to update without downtime.
    rollback = service.spec.rollback
    is_default = rollback is None or rollback == UpdateConfig(order=rollback.order, is_order_automatic=True)
    if before is None or is_default or can_keep_tasks(before.spec, service.spec):
        return service
    status = UpdateStatus(UpdateState.ROLLBACK_STARTED, started_at=now, message="the stack is being rolled back")
    return evolve(service, update_status=status)
