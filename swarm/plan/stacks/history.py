"""Maintains a stack's history: ends releases, takes snapshots, records changes outside a release, and bounds it. Pure.

A function that returns several transactions stages new parts in all but the last. The last one refers to the parts and
updates the stack. If it is refused, the staged parts are garbage, which `collect_garbage` deletes later.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve

from swarm.model.changes import Change, Create, Delete, Kind, Transaction, Update
from swarm.model.cluster_files import list_used_files
from swarm.model.ids import NEVER, IdGenerator, Instant, NodeId, is_id
from swarm.model.labels import SHIPPED_LABEL, STACK_LABEL
from swarm.model.objects import Network, Revision, Service
from swarm.model.specs import ServiceSpec
from swarm.model.specs.networks import NetworkSpec
from swarm.model.specs.services import get_image
from swarm.model.stack_fragments import get_fragment_key, measure_declaration, split_declaration
from swarm.model.stacks import (
    Release,
    ReleaseKind,
    ReleasePhase,
    ReleaseResult,
    ReleaseStep,
    Stack,
    StackDeclaration,
    StackFile,
    StackPart,
    StepVerb,
)
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, is_in_stack
from swarm.plan.images.needs import extract_digest, find_image_replicas
from swarm.plan.progress.filters import STABLE_PERIOD_AFTER_FAILURE_S
from swarm.plan.progress.progress import compute_service_progress
from swarm.plan.requests.stack_registration import has_labeled_objects
from swarm.plan.slices import run_to_completion
from swarm.plan.stacks.declarations import STACK_OBJECTS_MAX

RELEASES_KEPT_MAX = 10
"""The number of deploys and rollbacks that a history keeps. It also keeps as many entries for changes outside a release,
so that frequent scaling does not evict the releases.
"""
SNAPSHOTS_KEPT_MIN = 2
"""The number of restorable entries that are kept however many releases have failed since."""
STAGING_TTL_S = 600.0
"""Seconds after which a part that no release refers to is considered abandoned. Staging takes seconds."""
INLINE_PARTS_BYTES_MAX = 256 * 1024
"""The total size up to which new parts are committed together with their release, instead of being staged first."""
PART_DELETIONS_MAX = 5_000
"""The maximum number of parts that one transaction deletes. Any others are collected as garbage."""
STEP_TEXT_BYTES_MAX = 200
"""The maximum size of a step's description in the history."""


def is_restorable(release: Release) -> bool:
    """Return True if a rollback can return to this entry."""
    return release.result is ReleaseResult.SUCCEEDED and bool(release.parts)


def shorten_steps(steps: Iterable[ReleaseStep]) -> tuple[ReleaseStep, ...]:
    """Return the steps with their descriptions cut to the size that the history stores."""

    def shorten(step: ReleaseStep) -> ReleaseStep:
        data = step.text.encode()
        if len(data) <= STEP_TEXT_BYTES_MAX:
            return step
        # Cut between words, because replies redact the names of secrets only if they are complete.
        words = data[: STEP_TEXT_BYTES_MAX - 4].decode(errors="ignore").rpartition(" ")[0]
        return evolve(step, text=f"{words} ...")

    return tuple(map(shorten, steps))


# --- parts ---------------------------------------------------------------------------------------------------------
def build_step_parts(
    declaration: StackDeclaration, steps: Iterable[ReleaseStep], now: Instant, ids: IdGenerator
) -> list[StackPart]:
    """Return new parts for the objects of the declaration that the steps change."""
    needed = {(step.kind, step.name) for step in steps if step.is_listed}
    fragments = [fragment for fragment in split_declaration(declaration) if get_fragment_key(fragment) in needed]
    return [StackPart(ids.new(), fragment, now) for fragment in fragments]


def stage_parts(parts: Sequence[StackPart], switch: Transaction) -> tuple[Transaction, ...]:
    """Return the transactions that create the parts and then commit `switch`, which refers to them."""
    creations = [Create(part) for part in parts]
    if sum(measure_declaration(part.content) for part in parts) <= INLINE_PARTS_BYTES_MAX:
        return ((*creations, *switch),)
    return (*((creation,) for creation in creations), switch)


def delete_parts(part_ids: Iterable[str]) -> Transaction:
    """Return the changes that delete these parts."""
    return tuple([Delete(Kind.STACK_PART, id) for id in part_ids][:PART_DELETIONS_MAX])


def find_failed_bystanders(view: StoreView, name: str, now: Instant) -> set[str]:
    """Return the names of the services that partial deploys have left out since a release failed to change them, and
    that still have not converged. A running release counts as successful.
    """
    failed: set[str] = set()
    is_partial = False
    for release in view.stacks.list_releases(name):
        if release.kind is ReleaseKind.OUTSIDE or release.result is ReleaseResult.ROLLED_BACK:
            continue
        if release.result in (ReleaseResult.SUCCEEDED, ReleaseResult.RUNNING):
            is_partial = bool(release.selected)
            failed = failed.difference(release.selected) if is_partial else set()
        else:
            is_partial = False
            failed.update(step.name for step in release.changes if step.kind == "service")
    services = [it for it in view.stacks.list_services(name) if is_partial and it.spec.name in failed]
    return {service.spec.name for service in services if not _has_service_converged(view, service, now)}


def take_snapshot(
    view: StoreView, name: str, now: Instant, ids: IdGenerator
) -> tuple[tuple[str, ...], list[StackPart]]:
    """Return the part IDs that describe the stack's current state, and the parts among them that are new.

    An object that has not changed shares its part with the previous snapshot. The services that
    `find_failed_bystanders` returns stay as they are in that snapshot, or absent, so that their current specs do not
    become a rollback target.
    """
    previous = next(filter(is_restorable, reversed(view.stacks.list_releases(name))), None)
    old_parts = filter(None, map(view.stacks.get_part, () if previous is None else previous.parts))
    shared = {get_fragment_key(part.content): part for part in old_parts}
    earlier = {spec.name: spec for part in shared.values() for spec in part.content.services}
    failed, current = find_failed_bystanders(view, name, now), [it.spec for it in view.stacks.list_services(name)]
    specs = list(filter(None, (earlier.get(spec.name) if spec.name in failed else spec for spec in current)))
    local_digests = find_image_replicas(view)
    part_ids, new_parts = [], []
    for fragment in split_declaration(_describe_stack(view, name, specs)):
        part = shared.get(get_fragment_key(fragment))
        if part is None or part.content != fragment:
            is_local = any(extract_digest(get_image(spec)) in local_digests for spec in fragment.services)
            part = StackPart(ids.new(), fragment, now, is_image_local=is_local)
            new_parts.append(part)
        part_ids.append(part.id)
    return tuple(part_ids), new_parts


def _describe_stack(view: StoreView, name: str, specs: Sequence[ServiceSpec]) -> StackDeclaration:
    """Return the stack's services, and those of its networks, secrets and configs that they use."""
    networks = [view.networks.get_by_name(use.name) for spec in specs for use in spec.task.networks]
    files = [view.files.get_latest(use.kind, use.name) for spec in specs for use in list_used_files(spec)]
    own_networks = {it.id: it for it in networks if it is not None and it.labels.get(STACK_LABEL) == name}
    own_files = {it.id: it for it in files if it is not None and it.labels.get(STACK_LABEL) == name}
    return StackDeclaration(
        name,
        tuple(map(_describe_network, own_networks.values())),
        tuple(
            [
                StackFile(it.kind, it.name, b"", it.labels, it.template, it.driver, it.number)
                for it in own_files.values()
            ]
        ),
        tuple(specs),
    )


def _describe_network(network: Network) -> NetworkSpec:
    return NetworkSpec(
        network.name,
        network.subnet,
        network.labels,
        network.is_internal,
        network.mtu,
        network.is_encrypted,
        network.is_attachable,
        bool(network.subnet_ipv6),
        network.subnet_ipv6,
    )


# --- ending a release ----------------------------------------------------------------------------------------------
def track_services(stack: Stack, release: Release) -> Stack:
    """Return the stack with the services that the release has created or removed so far accounted for."""
    names = set(stack.services)
    for step in (release.steps[index] for index in stack.applied):
        if step.kind == "service" and step.verb in (StepVerb.CREATE, StepVerb.REMOVE):
            (names.add if step.verb is StepVerb.CREATE else names.discard)(step.name)
    return evolve(stack, services=tuple(sorted(names)))


def end_release(release: Release, result: ReleaseResult, now: Instant, snapshot: tuple[str, ...] = ()) -> Transaction:
    """Return the changes that end a running release. The caller must update the stack in the same transaction."""
    return (Update(evolve(release, result=result, finished_at=now, parts=snapshot)), *delete_parts(release.parts))


def cancel_release(view: StoreView, name: str, reason: str, now: Instant) -> Transaction:
    """Return the transaction that cancels the stack's running release. It is empty if no release is running."""
    stack, release = view.stacks.get(name), view.stacks.get_running_release(name)
    if stack is None or release is None:
        return ()
    canceled = evolve(release, error=release.error or reason)
    return (*end_release(canceled, ReleaseResult.CANCELED, now), Update(track_services(stack, release)))


# --- changes outside a release -------------------------------------------------------------------------------------
def find_unrecorded_entry(view: StoreView, name: str, now: Instant) -> Release | None:
    """Return the history entry for the changes that the history does not cover yet, or None if there are none.

    Changes that are made while a release is running are recorded after it has ended.
    """
    stack, services = view.stacks.get(name) or Stack(name), view.stacks.list_services(name)
    if view.stacks.get_running_release(name) is not None:
        return None
    if not stack.release and not stack.created_by:
        return _make_entry(stack, ReleaseKind.ADOPTED, now) if services else None
    known = set(stack.services)
    revisions = [
        revision
        for service in services
        for revision in view.revisions_of(service.id)
        if revision.version > stack.recorded_version and not revision.release and is_made_by_operator(view, revision)
    ]
    revisions.sort(key=lambda revision: revision.version)
    author = revisions[-1].author if revisions else ""
    steps = [_describe_revision(view, revision, author) for revision in revisions]
    removed = known - {service.spec.name for service in services}
    steps += [ReleaseStep(StepVerb.REMOVE, "service", service_name) for service_name in sorted(removed)]
    if not steps:
        return None
    entry = _make_entry(stack, ReleaseKind.OUTSIDE, now if removed else revisions[-1].created_at)
    return evolve(entry, author=author, changes=shorten_steps(steps[-STACK_OBJECTS_MAX:]))


def _make_entry(stack: Stack, kind: ReleaseKind, at: Instant) -> Release:
    phase, result = ReleasePhase.ROLLOUT, ReleaseResult.SUCCEEDED
    return Release(stack.name, stack.release + 1, kind, created_at=at, phase=phase, result=result, finished_at=at)


def is_made_by_operator(view: StoreView, revision: Revision) -> bool:
    """Return False for the revisions that planners make, such as autoscaling steps and automatic rollbacks."""
    author = revision.author
    return is_id(author) or USER_PREFIX in author or view.node(NodeId(author)) is not None


def _describe_revision(view: StoreView, revision: Revision, entry_author: str) -> ReleaseStep:
    verb, text = (StepVerb.CREATE, "") if revision.number == 1 else (StepVerb.UPDATE, revision.note)
    if revision.author != entry_author:
        text = f"by {format_author_name(view, revision.author)}{': ' if text else ''}{text}"
    return ReleaseStep(verb, "service", revision.spec.name, text)


def find_baseline_entry(view: StoreView, name: str, now: Instant) -> Release | None:
    """Return an entry for the stack's current state if the last release failed only by a stall that has since ended.

    The next release can then be rolled back to the state that it replaces.
    """
    stack, latest = view.stacks.get(name), view.stacks.get_latest_release(name)
    if stack is None or latest is None or latest.result is not ReleaseResult.FAILED:
        return None
    is_applied = len(stack.applied) == sum(step.verb is not StepVerb.WAIT for step in latest.steps)
    if latest.phase is ReleasePhase.ROLLBACK or not is_applied or not _has_converged(view, name, now):
        return None
    return _make_entry(stack, ReleaseKind.ADOPTED, now)


def _has_converged(view: StoreView, name: str, now: Instant) -> bool:
    services = view.stacks.list_services(name)
    return bool(services) and all(_has_service_converged(view, service, now) for service in services)


def _has_service_converged(view: StoreView, service: Service, now: Instant) -> bool:
    """Return True if the service has converged, and is not merely running between two crashes."""
    progress = run_to_completion(compute_service_progress(view, service.id, now))
    has_just_restarted = bool(progress.last_error) and now - progress.began_at < STABLE_PERIOD_AFTER_FAILURE_S
    return progress.converged and not has_just_restarted


def record_entry(view: StoreView, entry: Release, now: Instant, ids: IdGenerator) -> tuple[Transaction, ...]:
    """Return the transactions that append an entry that has no steps to run, adopting the stack if necessary."""
    name = entry.stack
    stored, latest = view.stacks.get(name), view.stacks.get_latest_release(name)
    # What a failed release has left behind must not become a rollback target just because somebody touched it.
    is_sound = latest is None or is_restorable(latest) or latest.result is ReleaseResult.ROLLED_BACK
    part_ids, parts = take_snapshot(view, name, now, ids) if is_sound or _has_converged(view, name, now) else ((), [])
    stack = evolve(
        stored or Stack(name, created_at=now),
        release=entry.number,
        applied=(),
        recorded_version=view.version,
        services=tuple([service.spec.name for service in view.stacks.list_services(name)]),
    )
    return stage_parts(parts, (Create(evolve(entry, parts=part_ids)), (Update if stored else Create)(stack)))


# --- deletion ------------------------------------------------------------------------------------------------------
def collect_garbage(view: StoreView, name: str, now: Instant) -> tuple[Transaction, Instant]:
    """Return the transaction that deletes surplus entries, abandoned parts and unused shipped files, and the time at
    which the next staged part will count as abandoned, or `NEVER`.
    """
    stack, releases = view.stacks.get(name), view.stacks.list_releases(name)
    requested = [release for release in releases if release.kind in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK)]
    observed = [release for release in releases if release.kind in (ReleaseKind.OUTSIDE, ReleaseKind.ADOPTED)]
    snapshots = list(filter(is_restorable, releases))
    kept = [*requested[-RELEASES_KEPT_MAX:], *observed[-RELEASES_KEPT_MAX:], *snapshots[-SNAPSHOTS_KEPT_MIN:]]
    kept_numbers, kept_parts = {release.number for release in kept}, {id for release in kept for id in release.parts}
    surplus = [release for release in releases if release.number not in kept_numbers]
    released = {id for release in surplus for id in release.parts}
    unused = [part for part in view.stacks.list_parts(name) if part.id not in kept_parts]
    staged = {
        part.id: part for part in unused if part.id not in released and abs(now - part.created_at) < STAGING_TTL_S
    }
    changes: list[Change] = [Delete(Kind.RELEASE, release.id) for release in surplus]
    changes += delete_parts(part.id for part in unused if part.id not in staged)
    # A deploy that is being staged may count on a file that exists already.
    changes += () if staged or stack is None else _delete_unused_shipped_files(view, name)
    if changes and stack is not None:
        changes.append(Update(stack))  # refuses a concurrent snapshot that would share a deleted part
    due_at = min((Instant(part.created_at + STAGING_TTL_S + 1) for part in staged.values()), default=NEVER)
    return tuple(changes), due_at


def _delete_unused_shipped_files(view: StoreView, name: str) -> Iterator[Change]:
    """Yield the deletion of each shipped secret and config of the stack that no revision or release refers to.

    The reaper keeps the latest version of any file. But nobody created these by name, so nobody would remove them.
    """
    for file in view.files.all():
        is_own = SHIPPED_LABEL in file.labels and file.labels.get(STACK_LABEL) == name
        if (
            is_own
            and not view.files.find_name_consumers(file.kind, file.name)
            and not any(map(view.files.is_retained, view.files.get_versions(file.kind, file.name)))
        ):
            yield Delete(Kind.FILE, file.id, file.version)


def delete_stack(view: StoreView, name: str) -> Transaction:
    """Return the transaction that deletes a stack's history. It is empty if there is nothing to delete.

    The stack object says who owns the name, so it stays for as long as it claims anything: a labeled object, or a volume
    or unlabeled object that is named after it, such as an external secret. The backups of a removed volume count too.
    """
    stack, releases = view.stacks.get(name), view.stacks.list_releases(name)
    if stack is None:
        return ()
    deletions = (
        *(Delete(Kind.RELEASE, release.id) for release in releases),
        *delete_parts(dict.fromkeys(id for release in releases for id in release.parts)),
    )
    if not has_labeled_objects(view, name) and not any(
        is_in_stack(other, name) for other in _list_unlabeled_names(view)
    ):
        return (*deletions, Delete(Kind.STACK, name, stack.version))
    emptied = evolve(stack, release=0, applied=(), services=(), last_rules=(), recorded_version=view.version)
    return (*deletions, Update(emptied)) if releases else ()


def _list_unlabeled_names(view: StoreView) -> Iterator[str]:
    yield from (network.name for network in view.networks.all() if STACK_LABEL not in network.labels)
    yield from (file.name for file in view.files.all() if STACK_LABEL not in file.labels)
    yield from (volume.name for volume in view.volumes.all())
    yield from (name for repository in view.backups.list_repositories() for name in repository.volumes)
    yield from (volume.id for volume in view.volumes.of_drivers.all())
