"""Validates a deploy or rollback as a whole, and builds the transactions that start its release. Pure.

Validation applies every step to a scratch copy of the store, so that quotas, ports and names add up across the stack,
and collects all problems. `--plan` is the same computation without the commit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from attrs import evolve

from swarm.classes import frozen
from swarm.model.audit import AuditPage
from swarm.model.changes import Change, Create, Transaction, Update
from swarm.model.codec.changes import ENTRY_BYTES_MAX
from swarm.model.codec.plain import dumps
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.hidden import get_registry_auth
from swarm.model.ids import IdGenerator, Instant, NodeId, Version
from swarm.model.objects import Service, Task
from swarm.model.reports.losses import DataLoss, describe_override
from swarm.model.reports.releases import DeployResult, StackProblem
from swarm.model.specs import ServiceSpec
from swarm.model.stacks import Release, ReleaseKind, ReleaseResult, ReleaseStep, Stack, StackDeclaration, StepVerb
from swarm.model.store.store import Store
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, User, UserRole, is_granted
from swarm.model.volumes.inventory import DataChoice
from swarm.plan.conditions.rules import Problem
from swarm.plan.conditions.stacks import assess_releases
from swarm.plan.losses.backups import list_backup_losses
from swarm.plan.losses.mounts import list_mount_losses
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.routes import warn_about_rules_on_paths
from swarm.plan.requests.service_specs import drop_unusable_hints
from swarm.plan.requests.services import TemplateCheck, format_revision_note
from swarm.plan.requests.stack_registration import has_labeled_objects
from swarm.plan.requests.transactions import find_commit_error
from swarm.plan.services.revise import has_task_left_database
from swarm.plan.slices import Slices
from swarm.plan.stacks import history
from swarm.plan.stacks.access_rules import RuleLocks
from swarm.plan.stacks.apply import StepContext, build_step_transaction
from swarm.plan.stacks.backups import describe_coverage_loss, read_backup_coverage
from swarm.plan.stacks.conflicts import (
    Conflict,
    find_conflicts,
    find_empty_volume_warnings,
    find_name_conflicts,
    list_notes,
)
from swarm.plan.stacks.declarations import find_declaration_problem
from swarm.plan.stacks.downtime import describe_downtime
from swarm.plan.stacks.inventory import Inventory, find_obsolete_services, read_inventory
from swarm.plan.stacks.path_copies import find_outdated_choices, undo_copies
from swarm.plan.stacks.path_records import find_disclosures, propose_records
from swarm.plan.stacks.rollback import (
    build_restored_declaration,
    choose_rollback_target,
    find_lost_images,
    warn_about_lost_images,
)
from swarm.plan.stacks.rollback_warnings import list_rollback_warnings
from swarm.plan.stacks.steps import RestoreHiddenFields, list_ready_steps, plan_steps, resolve_declaration
from swarm.plan.store_copy import build_store_copy
from swarm.plan.volumes.writer_checks import describe_rename_conflict

RELEASE_BYTES_MAX = ENTRY_BYTES_MAX // 4
"""The maximum encoded size of a new release. Its entry must also fit the release that it supersedes, or its own rollback."""
PROBLEMS_LISTED_MAX = 100
"""The maximum number of problems in a reply."""


@frozen
class RequestChecks:
    """The checks of a single request that are implemented in higher layers."""

    check_templates: TemplateCheck = lambda spec, old_spec: None
    restore_hidden_fields: RestoreHiddenFields = lambda spec, service: spec
    authorize_step: Callable[[StoreView, ReleaseStep, StackDeclaration], None] = lambda view, step, declaration: None
    """A function that raises DENIED if the author may not send the request that a step stands for."""
    offers_choice: bool = True
    """Whether the client can pass on `--yes`."""


@frozen
class Proposal:
    """A validated request: the reply, and the release to start unless there are problems or nothing has to change."""

    result: DeployResult
    release: Release | None = None
    declaration: StackDeclaration = StackDeclaration("")


def copy_store(view: StoreView, name: str, author: str) -> Slices[Store]:
    """Return a scratch copy of the store, as of the call. Tasks of other stacks matter only to quotas."""
    user = find_author(view, NodeId(author))
    keeps_all_tasks = user is not None and user.quota is not None
    members = {service.id for service in view.stacks.list_services(name)}
    objects = (
        stored
        for stored in view.dump()
        if not isinstance(stored, AuditPage)
        and (keeps_all_tasks or not isinstance(stored, Task) or stored.service_id in members)
    )
    return build_store_copy(objects, view.version)


def catch_up_history(
    view: StoreView, name: str, kind: ReleaseKind, now: Instant, ids: IdGenerator
) -> tuple[Transaction, ...]:
    """Return the transactions that must be committed before a new release, so that it can be rolled back."""
    entry = history.find_unrecorded_entry(view, name, now)
    if entry is None and kind is ReleaseKind.DEPLOY:  # for a rollback, a baseline would hide the release that failed
        entry = history.find_baseline_entry(view, name, now)
    return () if entry is None else history.record_entry(view, entry, now, ids)


def _apply(scratch: Store, transactions: Sequence[Transaction]) -> None:
    results, _ = scratch.apply(transactions, Version(scratch.version + 1))
    if error := find_commit_error(results):
        raise error


def propose_deploy(
    scratch: Store, draft: Release, declaration: StackDeclaration, prune: bool, checks: RequestChecks, ids: IdGenerator
) -> Slices[Proposal]:
    """Validate a deploy on `scratch`, which it modifies. `draft` is the release without its number and steps."""
    if problem := find_declaration_problem(declaration):
        raise SwarmError(ErrorCode.INVALID, problem)
    _apply(scratch, catch_up_history(scratch, draft.stack, draft.kind, draft.created_at, ids))
    user = find_author(scratch, NodeId(draft.author))
    existing = yield from _read_existing_objects(scratch, draft, declaration, user)
    conflicts = [*find_conflicts(declaration, existing), *find_outdated_choices(scratch, declaration)]
    conflicts += find_disclosures(scratch, declaration)
    warnings = list(_find_creator_warnings(scratch, user, draft.stack))
    warnings += warn_about_rules_on_paths(scratch, declaration.services)

    def restore_or_report(spec: ServiceSpec, service: Service) -> ServiceSpec:
        try:
            restored = checks.restore_hidden_fields(spec, service)
        except SwarmError as error:
            conflicts.append(Conflict("service", spec.name, f"service {spec.name}: {error.text}"))
            return spec
        if get_registry_auth(spec) and not get_registry_auth(restored):
            warnings.append(
                f"service {spec.name} no longer has registry credentials: stored credentials cannot be reused for "
                "another registry; use --with-registry-auth to set new ones"
            )
        return restored

    resolved = resolve_declaration(declaration, existing, restore_or_report)
    resolved = evolve(resolved, services=tuple(drop_unusable_hints(scratch, it) for it in resolved.services))
    orphans = {service.spec.name for service in find_obsolete_services(resolved, existing)}
    for spec in resolved.services if orphans and not prune else ():
        if text := describe_rename_conflict(scratch, spec, orphans):
            conflicts.append(Conflict("service", spec.name, text))
        yield
    selected = tuple([spec.name for spec in declaration.services if declaration.is_partial])
    steps = plan_steps(resolved, existing, prune=prune)
    draft = evolve(draft, changes=steps, env_files=declaration.env_files, selected=selected)
    proposal = yield from _validate(scratch, draft, resolved, existing, conflicts, checks, ids)
    if not any(loss.needs_confirmation for loss in proposal.result.losses):
        # The loss warnings cover a renamed stack only if its mounts are recorded and its services kept their keys and paths.
        warnings += find_empty_volume_warnings(undo_copies(declaration), existing)
    warnings += proposal.result.warnings
    notes = (*list_notes(declaration, existing, prune), *proposal.result.notes)
    return evolve(proposal, result=evolve(proposal.result, warnings=tuple(warnings), notes=notes))


def _read_existing_objects(
    view: StoreView, draft: Release, declaration: StackDeclaration, user: User | None
) -> Slices[Inventory]:
    existing = yield from read_inventory(view, declaration, user, draft.created_at)
    chosen = existing.services if draft.data_choice is DataChoice.ANY else ()
    names = frozenset([service.spec.name for service in chosen if has_task_left_database(view, service)])
    return evolve(existing, given_up_databases=names)


def _find_creator_warnings(view: StoreView, author: User | None, name: str) -> Iterator[str]:
    """Warn an admin if a deployer who was never granted this stack's name owns it by having created it."""
    stack = view.stacks.get(name)
    if stack is None or view.cluster is None or (author is not None and author.access is not UserRole.ADMIN):
        return
    for user in view.cluster.people:
        is_creator = stack.created_by == f"{USER_PREFIX}{user.name}" and user.access is UserRole.DEPLOYER
        if is_creator and is_granted(user, name) and name.casefold() not in map(str.casefold, user.stacks):
            yield (
                f"stack {name} was created by the deployer {user.name}, who can change its services and use its "
                "secrets; choose another name if that is not intended"
            )


def propose_rollback(
    scratch: Store, draft: Release, number: int | None, checks: RequestChecks, ids: IdGenerator
) -> Slices[Proposal]:
    """Validate a rollback to the release `number`, or by default to the previous one. See `propose_deploy`."""
    _apply(scratch, catch_up_history(scratch, draft.stack, draft.kind, draft.created_at, ids))
    target = choose_rollback_target(scratch, draft.stack, number)
    locks = RuleLocks(scratch, draft, draft.created_at)
    declaration, kept_rules = locks.limit_declaration(build_restored_declaration(scratch, target))
    existing = yield from _read_existing_objects(scratch, draft, declaration, None)
    steps = plan_steps(declaration, existing, prune=True, is_restoring=True)
    lost_images = tuple(find_lost_images(scratch, target))
    conflicts = list(find_name_conflicts(declaration, existing))
    draft = evolve(draft, changes=steps, restores=target.number)
    # These read the state before the rollback, which validation replaces.
    cautions = yield from list_rollback_warnings(scratch, draft, target, declaration, is_default_target=number is None)
    cautions += warn_about_lost_images(scratch, target)
    proposal = yield from _validate(scratch, draft, declaration, existing, conflicts, checks, ids)
    if lost_images:
        return Proposal(evolve(proposal.result, release=0, problems=(*lost_images, *proposal.result.problems)))
    warnings = tuple(dict.fromkeys((*kept_rules, *proposal.result.warnings, *cautions)))
    return evolve(proposal, result=evolve(proposal.result, warnings=warnings))


def _validate(
    scratch: Store,
    draft: Release,
    declaration: StackDeclaration,
    existing: Inventory,
    conflicts: Sequence[Conflict],
    checks: RequestChecks,
    ids: IdGenerator,
) -> Slices[Proposal]:
    format_revision_note("", draft.message)  # refuses an invalid message once, instead of once per service
    stack, steps = scratch.stacks.get(draft.stack) or Stack(draft.stack), draft.changes
    release = evolve(draft, number=stack.release + 1, changes=history.shorten_steps(steps))
    if len(dumps(release, Release)) > RELEASE_BYTES_MAX:
        text = f"a release of {len(steps)} steps with these dependencies is too large: split the stack, or change less at once"
        raise SwarmError(ErrorCode.INVALID, text)
    if scratch.stacks.get(draft.stack) is None:  # the steps are authorized with the stack's creator on record
        _apply(scratch, [(Create(_build_new_stack(scratch, release)),)])
    ctx = StepContext(release, declaration, draft.created_at, ids, checks.check_templates)
    user = find_author(scratch, NodeId(draft.author))
    losses = _list_release_losses(scratch, draft, undo_copies(declaration), existing, user)
    coverage = yield from read_backup_coverage(scratch, ctx.now)
    problems, warnings = yield from _rehearse_steps(scratch, ctx, conflicts, checks)
    if problems and user is not None and user.access is not UserRole.ADMIN:
        losses = ()  # any problem can keep a spec from being authorized, so its mounts may be another stack's
    problems += list_refusals(draft, losses, offers_choice=checks.offers_choice)
    new_coverage = yield from read_backup_coverage(scratch, ctx.now)
    downtime = yield from describe_downtime(scratch, draft.stack, steps, ctx.now)
    warnings += [*(loss.text for loss in losses), *describe_coverage_loss(coverage, new_coverage, steps)]

    # A running release is joined if it has nothing left to apply. Otherwise it would go on to deploy another version.
    running = scratch.stacks.get_running_release(draft.stack)
    is_contradicted = running is not None and len(stack.applied) < _count_changes(running.steps)
    is_needed = any(step.is_listed for step in steps) or is_contradicted
    is_needed = is_needed or (running is None and _ends_failure(scratch, stack, existing, ctx.now))
    watched = {step.name for step in steps if step.kind == "service"} if is_needed else set()
    unwatched = (existing.unfinished - watched) & {spec.name for spec in declaration.services}
    result = DeployResult(
        tuple([step for step in steps if step.is_listed]),
        tuple(problems[:PROBLEMS_LISTED_MAX]),
        tuple(dict.fromkeys(warnings)),
        notes=tuple(downtime),
        restores=draft.restores,
        unfinished=tuple([service for service in existing.services if service.spec.name in unwatched]),
        losses=(*losses, *list_backup_losses(coverage.expired, new_coverage.expired)),
    )
    if problems:
        return Proposal(result)
    if is_needed:
        return Proposal(evolve(result, release=release.number), release, declaration)
    return Proposal(evolve(result, release=0 if running is None or running.error else running.number))


def _ends_failure(view: StoreView, stack: Stack, existing: Inventory, now: Instant) -> bool:
    """Return True if the last release failed, but all services work. Only a new release resolves `release-failed`."""
    return not existing.unfinished and isinstance(assess_releases(view, stack, now), Problem)


def _list_release_losses(
    view: StoreView,
    draft: Release,
    declaration: StackDeclaration,
    existing: Inventory,
    user: User | None,
) -> tuple[DataLoss, ...]:
    obsolete = find_obsolete_services(declaration, existing)
    removed = {step.name for step in draft.changes if step.kind == "service" and step.verb is StepVerb.REMOVE}
    kept = {service.spec.name for service in obsolete} - removed
    return list_mount_losses(view, declaration.services, obsolete, kept=kept, user=user, is_rollback=draft.is_restoring)


def list_refusals(draft: Release, losses: Iterable[DataLoss], *, offers_choice: bool) -> list[StackProblem]:
    """Return a problem for each refused loss, unless the release's author has chosen `DataChoice.ANY`."""
    hint = describe_override(offers_choice=offers_choice)
    return [
        StackProblem(ErrorCode.PRECONDITION.value, loss.text, hint, loss.name)
        for loss in losses
        if loss.is_refused and draft.data_choice is not DataChoice.ANY
    ]


def _count_changes(steps: Iterable[ReleaseStep]) -> int:
    return sum(step.verb is not StepVerb.WAIT for step in steps)


def _rehearse_steps(
    scratch: Store, ctx: StepContext, conflicts: Sequence[Conflict], checks: RequestChecks
) -> Slices[tuple[list[StackProblem], list[str]]]:
    """Apply the steps to `scratch` in an order that the planner may use. Return the problems and the warnings.

    As in the planner, a step that fails is tried again after the others, since one of them may free a port or quota.
    """
    steps = ctx.release.steps
    problems = [
        StackProblem(
            ErrorCode.INVALID.value, conflict.text, service=conflict.name if conflict.kind == "service" else ""
        )
        for conflict in conflicts
    ]
    warnings: list[str] = []
    blocked = {(conflict.kind, conflict.name) for conflict in conflicts}
    done = {
        index for index, step in enumerate(steps) if step.verb is StepVerb.WAIT or (step.kind, step.name) in blocked
    }
    while ready := list_ready_steps(steps, done, done):
        errors: dict[int, SwarmError] = {}
        for index in ready:
            try:
                checks.authorize_step(scratch, steps[index], ctx.declaration)
                changes, step_warnings = build_step_transaction(scratch, ctx, steps[index])
                _apply(scratch, [changes])
            except SwarmError as error:
                errors[index] = error
            else:
                warnings += step_warnings
                done.add(index)
            yield
        if len(errors) < len(ready):
            continue
        for index, failure in errors.items():
            step = steps[index]
            # A service that lacks a network or file whose problem is already listed would only repeat that problem.
            if failure.code is not ErrorCode.NOT_FOUND or all(kind == "service" for kind, _ in blocked):
                text = failure.text if step.name in failure.text else f"{step.kind} {step.name}: {failure.text}"
                hint, key, entry = (failure.details.get(name, "") for name in ("hint", "compose_key", "compose_entry"))
                service = step.name if step.kind == "service" else ""
                problems.append(StackProblem(failure.code.value, text, hint, service, key, entry))
        blocked |= {(steps[index].kind, steps[index].name) for index in errors}
        done.update(errors)
    return problems, warnings


def _build_new_stack(view: StoreView, release: Release) -> Stack:
    """Return the stack object for a first release. Deploying does not make a user the creator of an existing stack."""
    creator = "" if has_labeled_objects(view, release.stack) else release.author
    return Stack(release.stack, creator, release.created_at, recorded_version=view.version)


def start_release(view: StoreView, proposal: Proposal, ids: IdGenerator) -> tuple[Transaction, ...]:
    """Return the transactions that store a proposal's release. The last one switches to it, and supersedes a running
    release. The history must be up to date (see `catch_up_history`).
    """
    release = proposal.release
    assert release is not None, "only a proposal with a release can be started"
    name, now = release.stack, release.created_at
    stored, running = view.stacks.get(name), view.stacks.get_running_release(name)
    stack = stored or _build_new_stack(view, release)
    changes: list[Change] = []
    if running is not None:
        changes += history.end_release(running, ReleaseResult.SUPERSEDED, now)
        stack = history.track_services(stack, running)
    if release.kind is ReleaseKind.DEPLOY:
        user = find_author(view, NodeId(release.author))
        changes += propose_records(view, proposal.declaration, user, starts_release=True)
    parts = history.build_step_parts(proposal.declaration, release.changes, now, ids)
    changes.append(Create(evolve(release, parts=tuple([part.id for part in parts]))))
    changes.append((Update if stored else Create)(evolve(stack, release=release.number, applied=())))
    return history.stage_parts(parts, tuple(changes))
