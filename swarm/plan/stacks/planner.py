"""Carries out releases, and keeps each stack's history up to date.

A release prepares its images, applies its steps stage by stage, and ends with a snapshot, a failure or a rollback.
Which steps have been applied is in the store, so a new leader continues where the last one stopped. Each call applies
at most one step per stack, because the next step must see its effect on ports, addresses and quotas.

Every transaction updates the stack. A request that supersedes or cancels the release does too, so at most one of the two
commits, and a release applies no step after it has ended.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import product

from attrs import define, evolve, field

from swarm.model.audit import AuditRecord
from swarm.model.changes import AppendAudit, Create, Kind, Transaction, Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.events import Event
from swarm.model.features import Feature
from swarm.model.ids import IdGenerator, Instant, ServiceId
from swarm.model.labels import STACK_LABEL
from swarm.model.objects import ClusterFile, Network, Node, Service, Task, Volume
from swarm.model.specs.services import is_job
from swarm.model.stacks import (
    COPY_STEP_KIND,
    FailurePolicy,
    Release,
    ReleaseKind,
    ReleasePhase,
    ReleaseResult,
    ReleaseStep,
    Stack,
    StackDeclaration,
    StackPart,
    StackPaths,
    StepStage,
    StepVerb,
)
from swarm.model.store.view import StoreView
from swarm.plan.audit.records import record_transaction
from swarm.plan.base import Plan
from swarm.plan.quarantine import working_on
from swarm.plan.requests.authorization import add_quota_guards
from swarm.plan.requests.stack_registration import has_labeled_objects
from swarm.plan.slices import run_to_completion
from swarm.plan.stacks import history
from swarm.plan.stacks.access_rules import RuleLocks
from swarm.plan.stacks.apply import StepContext, build_step_skipping_routes, build_step_transaction
from swarm.plan.stacks.declarations import load_parts
from swarm.plan.stacks.handovers import find_old_writer
from swarm.plan.stacks.inventory import read_inventory
from swarm.plan.stacks.jobs import adapt_to_removed_job
from swarm.plan.stacks.monitor import STALL_RECHECK_S, ReleaseMonitor, ReleaseStatus, StepFailure
from swarm.plan.stacks.path_copies import advance_copies
from swarm.plan.stacks.path_records import maintain_paths
from swarm.plan.stacks.prepare import PREPARE_TIMEOUT_S, ImagePulls, find_executing_job
from swarm.plan.stacks.rollback import (
    build_automatic_rollback,
    find_lost_images,
    find_previous_release,
    load_started_services,
    warn_about_lost_images,
)
from swarm.plan.stacks.steps import find_current_stage, only_creates_services, plan_steps

QUIET_PERIOD_S = 2.0
"""Seconds without further changes after which changes outside a release are recorded, or an empty stack is deleted.
`docker stack deploy` sends one request per object, and should become one entry.
"""
ERROR_LENGTH_MAX = 2_000
"""The maximum number of characters in the description of a failure."""
_PHASE_ORDER = tuple(ReleasePhase)


@define
class _Attempt:
    """The planner's memory of a release's current steps."""

    key: tuple[int, Instant, bool]
    """The release's number and creation time, and whether it is rolling back."""
    began_at: Instant
    monitor: ReleaseMonitor = field(factory=ReleaseMonitor)
    pulls: ImagePulls = field(factory=ImagePulls)
    held_since: dict[int, Instant] = field(factory=dict)
    """For each step that has waited for an old writer to stop, the start of that wait."""
    awaited_job: Service | None = None
    """The last job whose run the release has waited for before its first step."""


@define
class ReleasesMemory:
    """The planner's memory. It is modified in place, and nothing in it is needed to continue a release."""

    quarantined: frozenset[str] = frozenset()
    attempts: dict[str, _Attempt] = field(factory=dict)
    stacks_by_service: dict[ServiceId, set[str]] = field(factory=dict)
    """The stacks whose running releases may be affected by each service's tasks."""
    quiet_since: dict[str, tuple[object, Instant]] = field(factory=dict)
    """For each stack with an unrecorded change, that change and the time at which it was first seen."""
    without_services: set[str] = field(factory=set)
    """The stacks that may be waiting for the removal of a volume or an unlabeled object before they are deleted."""
    postponed: set[str] = field(factory=set)
    """The stacks that are not planned until all managers know releases."""


@define
class _Outcome:
    """The result of planning one stack."""

    transactions: tuple[Transaction, ...] = ()
    wake_at: Instant | None = None
    is_cut_short: bool = False


class ReleasesPlanner:
    """The `releases` planner. Its keys are the names of stacks."""

    name = "releases"
    slice_keys = 4

    def start(self, view: StoreView, quarantined_ids: Collection[str] = ()) -> tuple[ReleasesMemory, Iterable[str]]:
        """Return the initial memory and the names of all stacks."""
        return ReleasesMemory(frozenset(quarantined_ids)), view.stacks.list_names()

    def dirty(self, event: Event, memory: ReleasesMemory) -> Iterable[str]:
        """Return the stacks that this event affects."""
        match event.object:
            case Task() as task:
                return _mark_service_changed(memory, task.service_id) if memory.attempts else ()
            case Service() as service:
                names = _mark_service_changed(memory, service.id)
                if event.alters(Service, lambda changed: changed.revision):
                    sides = [side for side in (event.before, event.after) if isinstance(side, Service)]
                    names += [name for side in sides if (name := side.spec.labels.get(STACK_LABEL))]
                return names
            case Stack(name=name) | Release(stack=name) | StackPaths(name=name):
                return (name,)
            case StackPart() as part:
                return (part.content.name,)
            case Network(labels=labels) | ClusterFile(labels=labels) if event.after is None and STACK_LABEL in labels:
                return (labels[STACK_LABEL],)
            case Node() if (memory.attempts or memory.postponed) and event.alters(Node, _get_node_presence):
                for attempt in memory.attempts.values():
                    attempt.monitor.mark_changed()
                return sorted({*memory.attempts, *memory.postponed})
        is_removal = event.after is None and event.kind in (Kind.VOLUME, Kind.DRIVER_VOLUME, Kind.NETWORK, Kind.FILE)
        return sorted(memory.without_services) if is_removal else ()

    def plan(
        self, view: StoreView, keys: Collection[str], memory: ReleasesMemory, now: Instant, ids: IdGenerator
    ) -> Plan[ReleasesMemory]:
        """Advance the running releases of these stacks, and update their histories."""
        # A stack that exists already was stored when all managers supported it.
        is_adoption_possible = all(map(view.stacks.get, keys)) or view.versions.supports(Feature.RELEASES)
        groups: list[Transaction] = []
        wake: dict[str, Instant] = {}
        again: list[str] = []
        for name in keys:
            memory.postponed.discard(name)
            if not is_adoption_possible and view.stacks.get(name) is None:
                memory.postponed.add(name)
                continue
            if _make_quarantine_id(name) in memory.quarantined:
                continue
            with working_on(_make_quarantine_id(name)):
                outcome = _plan_stack(view, name, memory, now, ids)
            groups += [transaction for transaction in outcome.transactions if transaction]
            if outcome.wake_at:
                wake[name] = outcome.wake_at
            if outcome.is_cut_short:
                again.append(name)
        return Plan(memory, tuple(groups), wake, tuple(again))


def _make_quarantine_id(name: str) -> str:
    return f"stack/{name}"


def _get_node_presence(node: Node) -> object:
    return (
        node.status.state,
        node.spec.availability,
        node.spec.desired_role,
        node.role,
        node.manager,
        node.description.version,
    )


def _mark_service_changed(memory: ReleasesMemory, service_id: ServiceId) -> list[str]:
    names = sorted(memory.stacks_by_service.get(service_id, ()))
    for name in names:
        memory.attempts[name].monitor.mark_changed(service_id)
    return names


def _plan_stack(view: StoreView, name: str, memory: ReleasesMemory, now: Instant, ids: IdGenerator) -> _Outcome:
    if records := maintain_paths(view, name):
        return _Outcome((records,))
    stack, release = view.stacks.get(name), view.stacks.get_running_release(name)
    key = None if release is None else (release.number, release.created_at, release.phase is ReleasePhase.ROLLBACK)
    if name in memory.attempts and memory.attempts[name].key != key:
        del memory.attempts[name]
        others = {id: names - {name} for id, names in memory.stacks_by_service.items()}
        memory.stacks_by_service = {id: names for id, names in others.items() if names}
    if stack is None or release is None or key is None:
        return _maintain_history(view, name, memory, now, ids)
    if name not in memory.attempts:
        # Collecting garbage here too bounds the history of a stack whose releases supersede each other without a break.
        if garbage := history.collect_garbage(view, name, now)[0]:
            return _Outcome((garbage,))
        memory.attempts[name] = _Attempt(key, now)
    outsiders = [view.get_service_by_name(step.name) for step in release.steps if step.verb is StepVerb.PROPAGATE]
    for service in (*view.stacks.list_services(name), *filter(None, outsiders)):
        memory.stacks_by_service.setdefault(service.id, set()).add(name)
    return _advance_release(view, stack, release, memory.attempts[name], now, ids)


# --- between releases ----------------------------------------------------------------------------------------------
def _maintain_history(view: StoreView, name: str, memory: ReleasesMemory, now: Instant, ids: IdGenerator) -> _Outcome:
    """Delete an empty stack, adopt a stack, record changes outside a release, or collect garbage."""
    has_no_services = view.stacks.get(name) is not None and not view.stacks.list_services(name)
    (memory.without_services.add if has_no_services else memory.without_services.discard)(name)
    deletion = history.delete_stack(view, name) if has_no_services and not has_labeled_objects(view, name) else ()
    entry = None if deletion else history.find_unrecorded_entry(view, name, now)
    if not deletion and entry is None:
        memory.quiet_since.pop(name, None)
        garbage, due_at = history.collect_garbage(view, name, now)
        return _Outcome((garbage,), due_at)
    change = deletion if entry is None else (entry.changes, len(view.stacks.list_services(name)))
    seen, since = memory.quiet_since.get(name, (None, now))
    since = min(since, now) if seen == change else now
    memory.quiet_since[name] = (change, since)
    if now < since + QUIET_PERIOD_S:
        return _Outcome(wake_at=Instant(since + QUIET_PERIOD_S))
    return _Outcome((deletion,) if entry is None else history.record_entry(view, entry, now, ids))


# --- during a release ----------------------------------------------------------------------------------------------
def _advance_release(
    view: StoreView, stack: Stack, release: Release, attempt: _Attempt, now: Instant, ids: IdGenerator
) -> _Outcome:
    ctx = StepContext(release, load_parts(view, stack.name, release.parts), now, ids)
    if not stack.applied and not only_creates_services(release.steps):
        preparation = _prepare(view, ctx, attempt)
        if isinstance(preparation, StepFailure):
            return _Outcome(_fail(view, stack, ctx, preparation))
        if preparation is not None:
            return preparation
    status = attempt.monitor.poll(view, stack, release, now)
    if status is None:
        return _Outcome(is_cut_short=True)
    # A first deploy creates all of its services even if one fails at once, as the cluster keeps trying them.
    if status.failure is not None and not (status.ready and only_creates_services(release.steps)):
        return _Outcome(_fail(view, stack, ctx, status.failure))
    if (paths := view.stacks.get_paths(stack.name)) is not None and paths.copies:
        # The services are stopped once for all copies, and no other step may begin until every copy has ended.
        status.ready = [index for index in status.ready if release.steps[index].kind == COPY_STEP_KIND]
        if not status.ready:
            return _advance_copies(view, stack, ctx, paths)

    is_rolling_back = release.phase is ReleasePhase.ROLLBACK
    refusal: StepFailure | None = None
    # A rollback gives up a route only as a last resort, because another step may yet remove the obstacle.
    may_skip_routes = is_rolling_back and not status.is_busy
    for skips_routes, index in product((False, True) if may_skip_routes else (False,), status.ready):
        try:
            if _is_old_writer_stopping(view, ctx, attempt, index):
                status.is_busy = True
                status.recheck_at = min(filter(None, [status.recheck_at, Instant(now + STALL_RECHECK_S)]))
                continue
            return _Outcome((_apply_step(view, stack, ctx, index, skips_routes=skips_routes),))
        except SwarmError as error:
            step = release.steps[index]
            text = f"cannot {step.verb.value} {step.kind} {step.name}: {error.text}"
            refusal = refusal or StepFailure(text, step.name if step.kind == "service" else "")
    # A step that is refused now may succeed once another step has freed a port or part of a quota.
    if status.failure is None and status.is_busy:
        return _Outcome((_report_phase(stack, release, status, now),), status.recheck_at)
    if failure := status.failure or refusal or status.tolerated:
        return _Outcome(_fail(view, stack, ctx, failure))
    return _Outcome(_finish(view, stack, ctx))


def _advance_copies(view: StoreView, stack: Stack, ctx: StepContext, paths: StackPaths) -> _Outcome:
    try:
        changes = advance_copies(view, ctx.release, paths, ctx.now, ctx.ids)
    except SwarmError as error:
        return _Outcome(_fail(view, stack, ctx, StepFailure(error.text)))
    if any(isinstance(change, Create | Update) and isinstance(change.object, Volume) for change in changes):
        volumes = tuple([f"volume/{copy.volume}" for copy in paths.copies])
        changes = (*changes, _build_audit(view, ctx, changes, "volume.import", volumes))
    # The tasks of a removed service cause no event for the stack.
    recheck_at = None if all(copy.attempt for copy in paths.copies) else Instant(ctx.now + STALL_RECHECK_S)
    return _Outcome(((*changes, Update(stack)) if changes else (),), recheck_at)


def _is_old_writer_stopping(view: StoreView, ctx: StepContext, attempt: _Attempt, index: int) -> bool:
    """Return True if a step must wait for a task to give up a directory. Raises `SwarmError` if waiting will not help."""
    found = find_old_writer(view, ctx.declaration, ctx.release.steps[index])
    if found is None:
        return False
    task, handover = found
    waited_s = ctx.now - attempt.held_since.setdefault(index, ctx.now)
    is_stopping = not task.is_live or view.service(task.service_id) is None
    if is_stopping and waited_s < max(PREPARE_TIMEOUT_S, ctx.release.timeout_s):
        return True
    text = f"task {task.id} of {handover.old_writer} still writes to {handover.path}; deploy again once it has stopped"
    raise SwarmError(ErrorCode.PRECONDITION, text)


def _prepare(view: StoreView, ctx: StepContext, attempt: _Attempt) -> _Outcome | StepFailure | None:
    """Return what to do while the release waits to apply its first step, a failure, or None if it may begin."""
    release, now = ctx.release, ctx.now
    waits_for = ""
    requests: Transaction = ()
    # An automatic rollback returns to images that ran a moment ago, and has nothing better to fall back on.
    if release.phase is ReleasePhase.PREPARE:
        pulled = attempt.pulls.advance(view, release, load_started_services(view, release))
        if isinstance(pulled, StepFailure):
            return pulled
        requests, waits_for = tuple(pulled), next((f"image {image}" for image in attempt.pulls.pending), "")
    waits_for = waits_for or _describe_awaited_job(view, release, attempt)
    if not waits_for:
        return None
    timeout_s = max(PREPARE_TIMEOUT_S, release.timeout_s)
    if now >= attempt.began_at + timeout_s:
        return StepFailure(
            f"gave up after waiting {timeout_s:g} s for {waits_for}; a longer --timeout extends the wait"
        )
    return _Outcome((requests,), Instant(attempt.began_at + timeout_s))


def _describe_awaited_job(view: StoreView, release: Release, attempt: _Attempt) -> str:
    """Describe the run of a job that must end before the release begins, or return an empty string if there is none."""
    if name := find_executing_job(view, release):
        attempt.awaited_job = view.get_service_by_name(name)
        return f"the current run of {name} to finish (`swarm svc rm {name}` stops it)"
    # If the job was removed, a deploy creates it again, and its two runs must not overlap.
    job = None if release.is_restoring else attempt.awaited_job
    if (
        job is not None
        and view.service(job.id) is None
        and any(not task.status.state.is_terminal for task in view.tasks_of_service(job.id))
    ):
        return f"the removed job {job.spec.name} to stop"
    return ""


def _apply_step(view: StoreView, stack: Stack, ctx: StepContext, index: int, *, skips_routes: bool) -> Transaction:
    """Return the transaction that applies a step and records that it was applied. Raises `SwarmError`."""
    release, step = ctx.release, adapt_to_removed_job(view, ctx.declaration, ctx.release.steps[index])
    build = build_step_skipping_routes if skips_routes else build_step_transaction
    changes, warnings = build(view, ctx, step)
    # A transaction may update the stack only once, and the step may have changed its `last_rules`.
    updated = [change.object for change in changes if isinstance(change, Update)]
    stack = next((it for it in updated if isinstance(it, Stack) and it.name == stack.name), stack)
    changes = tuple([change for change in changes if change != Update(stack)])
    transaction = (
        *changes,
        *_enter_phase(release, _get_step_phase(view, step), ctx.now),
        *_record_rollback_warnings(release, warnings),
        Update(evolve(stack, applied=(*stack.applied, index))),
    )
    if not changes:
        return transaction
    verb = StepVerb.UPDATE if step.verb is StepVerb.PROPAGATE else step.verb
    audit = _build_audit(view, ctx, changes, f"{step.kind}.{verb.value}", (f"{step.kind}/{step.name}",))
    return (*add_quota_guards(view, transaction, ctx.author), audit)


def _build_audit(
    view: StoreView, ctx: StepContext, changes: Transaction, action: str, objects: tuple[str, ...]
) -> AppendAudit:
    source = f"release {ctx.release.number} of {ctx.release.stack}"
    request = AuditRecord(ctx.now, ctx.release.author, source, action, objects)
    return AppendAudit(record_transaction(view, changes, request, ctx.now))


def _record_rollback_warnings(release: Release, warnings: Iterable[str]) -> Transaction:
    """Append the warnings of an automatic rollback's step to the release's error, as far as they fit.

    The warnings of all other steps were shown when the release was validated.
    """
    error = _append_warnings(release.error, warnings if release.phase is ReleasePhase.ROLLBACK else ())
    return () if error == release.error else (Update(evolve(release, error=error)),)


def _append_warnings(error: str, warnings: Iterable[str]) -> str:
    for warning in warnings:
        if warning not in error and len(error) + len(warning) <= 2 * ERROR_LENGTH_MAX:
            error = f"{error}; {warning}"
    return error


def _get_step_phase(view: StoreView, step: ReleaseStep) -> ReleasePhase:
    if step.stage is StepStage.RESOURCES:
        return ReleasePhase.ROLLOUT if step.kind == COPY_STEP_KIND else ReleasePhase.PREPARE
    # If a migration depends on a database that the release changes, the rollout begins with that database.
    service = view.get_service_by_name(step.name)
    is_harmless = step.stage is StepStage.JOBS and (service is None or is_job(service.spec))
    return ReleasePhase.JOBS if is_harmless else ReleasePhase.ROLLOUT


def _enter_phase(release: Release, phase: ReleasePhase, now: Instant) -> Transaction:
    is_later = _PHASE_ORDER.index(phase) > _PHASE_ORDER.index(release.phase)
    return (Update(evolve(release, phase=phase, phase_at=now)),) if is_later else ()


def _report_phase(stack: Stack, release: Release, status: ReleaseStatus, now: Instant) -> Transaction:
    """Leave the PREPARE phase if the release has nothing to apply before it waits for an unchanged service."""
    stage = find_current_stage(release.steps, status.finished)
    changes = _enter_phase(release, ReleasePhase.JOBS, now) if stage is StepStage.JOBS else ()
    return (*changes, Update(stack)) if changes else ()


def _finish(view: StoreView, stack: Stack, ctx: StepContext) -> tuple[Transaction, ...]:
    """End a release whose steps have all finished."""
    release, tracked = ctx.release, Update(history.track_services(stack, ctx.release))
    if release.phase is ReleasePhase.ROLLBACK:
        return ((*history.end_release(release, ReleaseResult.ROLLED_BACK, ctx.now), tracked),)
    snapshot, parts = history.take_snapshot(view, stack.name, ctx.now, ctx.ids)
    release = evolve(release, phase=ReleasePhase.ROLLOUT)
    if not release.is_restoring and view.versions.supports(Feature.RELEASE_WARNINGS):
        release = evolve(release, warnings=ctx.read_locks(view).warn_about_overrides(ctx.declaration))
    return history.stage_parts(
        parts, (*history.end_release(release, ReleaseResult.SUCCEEDED, ctx.now, snapshot), tracked)
    )


def _fail(view: StoreView, stack: Stack, ctx: StepContext, failure: StepFailure) -> tuple[Transaction, ...]:
    """End a release with a failure, or start its automatic rollback."""
    release, text = ctx.release, failure.text[:ERROR_LENGTH_MAX]
    tracked = history.track_services(stack, release)
    if release.phase is ReleasePhase.ROLLBACK:
        release = evolve(release, error=f"{release.error}; the rollback failed too: {text}")
        return ((*history.end_release(release, ReleaseResult.FAILED, ctx.now), Update(tracked)),)
    release = evolve(release, error=text, failed_service=failure.service, failed_task=failure.task)
    policy = release.on_failure
    wants_rollback = policy is FailurePolicy.ROLLBACK or (policy is FailurePolicy.AUTO and failure.wants_rollback)
    if wants_rollback and stack.applied and release.kind is ReleaseKind.DEPLOY:
        target = find_previous_release(view, stack.name, release.number)
        reason = "there is no earlier release"
        if target is not None:
            restored = build_automatic_rollback(view, tracked, release, target)
            lost = next(find_lost_images(view, target, restored.left_out), None)
            if lost is None:
                return _start_rollback(view, tracked, evolve(ctx, release=release), target, restored)
            reason = lost.text
        release = evolve(release, error=f"{text}; the stack was not rolled back: {reason}")
    return ((*history.end_release(release, ReleaseResult.FAILED, ctx.now), Update(tracked)),)


def _start_rollback(
    view: StoreView, stack: Stack, ctx: StepContext, target: Release, restored: StackDeclaration
) -> tuple[Transaction, ...]:
    """Replace the release's remaining steps with those that apply `restored`, the declaration for `target`."""
    locks = RuleLocks(view, evolve(ctx.release, phase=ReleasePhase.ROLLBACK), ctx.now)
    declaration, warnings = locks.limit_declaration(restored)
    existing = run_to_completion(read_inventory(view, declaration, None, ctx.now))
    if ctx.release.phase is not ReleasePhase.ROLLOUT:
        existing = evolve(existing, stale={})  # no service has received this release's secrets and configs
    steps = history.shorten_steps(plan_steps(declaration, existing, prune=True, is_restoring=True))
    parts = history.build_step_parts(declaration, steps, ctx.now, ctx.ids)
    part_ids = tuple([part.id for part in parts])
    release = evolve(
        ctx.release,
        phase=ReleasePhase.ROLLBACK,
        phase_at=ctx.now,
        error=_append_warnings(
            ctx.release.error, (*warnings, *warn_about_lost_images(view, target, restored.left_out))
        ),
        restores=target.number,
        rollback_steps=steps,
        parts=part_ids,
    )
    switch = (Update(release), *history.delete_parts(ctx.release.parts), Update(evolve(stack, applied=())))
    return history.stage_parts(parts, switch)
