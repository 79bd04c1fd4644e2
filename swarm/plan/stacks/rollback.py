"""Chooses the release that a rollback returns to, and turns its snapshot into a declaration. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import filterfalse, pairwise

from attrs import evolve

from swarm.model.cluster_files import list_used_files, replace_file_versions
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.image import abbreviate_image
from swarm.model.labels import STACK_LABEL
from swarm.model.reports.releases import StackProblem
from swarm.model.specs import LATEST_FILE_NUMBER, FileReference, Replicated, ServiceSpec
from swarm.model.specs.services import get_image, is_job
from swarm.model.stacks import (
    Release,
    ReleaseKind,
    ReleasePhase,
    ReleaseResult,
    ReleaseStep,
    Stack,
    StackDeclaration,
    StackFile,
    StepStage,
    StepVerb,
)
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.plan.images.needs import extract_digest, find_image_replicas
from swarm.plan.stacks.access_rules import restore_follower_rules, undo_grants
from swarm.plan.stacks.declarations import load_parts
from swarm.plan.stacks.history import is_restorable
from swarm.plan.stacks.inventory import has_same_content
from swarm.plan.stacks.jobs import find_awaited_names
from swarm.plan.stacks.specs import get_file_key, strip_operational_state
from swarm.plan.volumes.copied_paths import keep_copied_paths


def make_missing_stack_error(name: str) -> SwarmError:
    """Return the error for a request about a stack that has no history."""
    hint = "run `swarm stack ls` to list the stacks, or `swarm stack deploy -f FILE NAME` to create one"
    return SwarmError(ErrorCode.NOT_FOUND, f"there is no stack {name!r}", {"hint": hint})


def find_previous_release(view: StoreView, name: str, number: int) -> Release | None:
    """Return the newest restorable entry before the entry `number`, or None."""
    earlier = [release for release in view.stacks.list_releases(name) if release.number < number]
    return next(filter(is_restorable, reversed(earlier)), None)


def choose_rollback_target(view: StoreView, name: str, number: int | None) -> Release:
    """Return the entry `number`, or by default the last restorable one before the current release. Raises `SwarmError`
    if there is no such entry.
    """
    releases = view.stacks.list_releases(name)
    if not releases:
        raise make_missing_stack_error(name)
    details = {"hint": f"run `swarm stack history {name}` to list the releases"}
    if number is None:
        target = find_previous_release(view, name, _find_current_release(view, releases).number)
        if target is None:
            text = f"stack {name} has no earlier successful release to roll back to"
            raise SwarmError(ErrorCode.PRECONDITION, text, details)
        return target
    target = view.stacks.get_release(name, number)
    if target is None or not is_restorable(target):
        choices = ", ".join(str(release.number) for release in releases if is_restorable(release)) or "none"
        problem = f"has no release {number}" if target is None else f"never ran successfully as release {number}"
        code = ErrorCode.NOT_FOUND if target is None else ErrorCode.PRECONDITION
        raise SwarmError(code, f"stack {name} {problem}; the releases that can be restored are: {choices}", details)
    return target


def _find_current_release(view: StoreView, releases: Sequence[Release]) -> Release:
    """Return the entry that a rollback undoes. It skips entries that only scaled, paused or restarted a service, or
    rotated an external secret.
    """
    for entry, earlier in pairwise(reversed(releases)):
        if entry.kind is not ReleaseKind.OUTSIDE:
            return entry
        # An earlier entry without a snapshot has failed, and is the one to undo.
        if is_restorable(earlier) and list_snapshot_settings(view, entry) != list_snapshot_settings(view, earlier):
            return entry
    return releases[0]


def list_snapshot_settings(view: StoreView, release: Release) -> list[ServiceSpec]:
    """Return the specs of a snapshot without replica counts, operational state and versions of external secrets."""
    stored = load_parts(view, release.stack, release.parts).services
    specs = [strip_operational_state(_unpin_external_secrets(view, release.stack, spec)) for spec in stored]
    return [evolve(spec, mode=Replicated()) if isinstance(spec.mode, Replicated) else spec for spec in specs]


def build_restored_declaration(view: StoreView, target: Release) -> StackDeclaration:
    """Return the declaration that restores a snapshot, in the form that `plan_steps` expects.

    A secret or config whose version has been removed is left out, so the services that use it fail validation.
    """
    snapshot = load_parts(view, target.stack, target.parts)
    files: list[StackFile] = []
    for file in snapshot.files:
        if stored := view.files.resolve_reference(FileReference(file.kind, file.name, file.number)):
            files.append(
                evolve(file, data=stored.data, number=LATEST_FILE_NUMBER, unpacked_bytes=stored.unpacked_bytes)
            )
    services = [_restore_spec(view, target.stack, spec) for spec in snapshot.services]
    return evolve(snapshot, files=tuple(files), services=tuple(services))


def build_automatic_rollback(view: StoreView, stack: Stack, release: Release, target: Release) -> StackDeclaration:
    """Return the declaration that takes a failed release back to `target`. It restores less than a manual rollback:

    - It changes only objects that a release has changed since `target`, so an operator's other changes remain.
    - Before the rollout, it changes only the services that this release has changed, so it stops no running task even
      if an earlier failure has left the stack in a mixed state.
    - It removes only services that this release, or one that it superseded, has created. A service that an earlier
      failed release added may have been in use for weeks.
    - It does not recreate a service that an operator has removed, except for a job that services wait for. Removing
      that job is how a hanging migration is stopped, and without it they could start no task.
    - After a partial deploy, it changes only the selected services.
    """
    restored = undo_grants(view, release, build_restored_declaration(view, target))
    applied = [release.changes[index] for index in stack.applied]
    earlier = [
        entry
        for entry in view.stacks.list_releases(stack.name)
        if target.number < entry.number < release.number and entry.kind in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK)
    ]
    attempted = [*applied, *(step for entry in earlier for step in entry.changes)]
    superseded = [step for entry in earlier if entry.result is ReleaseResult.SUPERSEDED for step in entry.changes]
    existing = {service.spec.name for service in view.stacks.list_services(stack.name)}
    declared = {spec.name for spec in restored.services}
    # A service that made way for its successor must return, since the rollback removes that successor.
    displaced = [step for step in superseded if step.stage is not StepStage.CLEANUP]
    left_out = declared - existing - _collect_service_names([*applied, *displaced], StepVerb.REMOVE)
    left_out -= find_awaited_names(restored.services) & _collect_service_names(attempted)
    left_out |= existing - declared - _collect_service_names([*applied, *superseded], StepVerb.CREATE)
    left_out |= existing - _collect_service_names(attempted if release.phase is ReleasePhase.ROLLOUT else applied)
    left_out |= (existing | declared).difference(release.selected) if release.selected else set()
    changed = {(step.kind, step.name) for step in (applied if release.selected else attempted)}
    services = [spec for spec in restored.services if spec.name not in left_out]
    since = target.number + 1 if release.phase is ReleasePhase.ROLLOUT else release.number
    for service in view.stacks.list_services(stack.name):
        if service.spec.name in left_out and service.spec.routes:
            spec = restore_follower_rules(view, service, restored, since)
            if spec != service.spec:
                services.append(strip_operational_state(spec))
                left_out.remove(spec.name)
    return evolve(
        restored,
        files=tuple([file for file in restored.files if (file.kind.value, file.name) in changed]),
        services=tuple(services),
        left_out=tuple(sorted(left_out)),
    )


def _collect_service_names(steps: Iterable[ReleaseStep], verb: StepVerb | None = None) -> set[str]:
    """Return the names of the services that these steps change, optionally only by steps with this verb."""
    changes = [step for step in steps if step.kind == "service" and step.verb is not StepVerb.WAIT]
    return {step.name for step in changes if verb in (None, step.verb)}


def _unpin_external_secrets(view: StoreView, stack: str, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without the version numbers of secrets that do not belong to the stack.

    The stack never declared their content, and an earlier version may be a credential that has since been revoked.
    """

    def unpin(use: FileReference) -> FileReference:
        latest = view.files.get_latest(use.kind, use.name) if use.kind is FileKind.SECRET else None
        is_external = latest is not None and latest.labels.get(STACK_LABEL) != stack
        return evolve(use, number=LATEST_FILE_NUMBER) if is_external else use

    return replace_file_versions(spec, unpin)


def _restore_spec(view: StoreView, stack: str, spec: ServiceSpec) -> ServiceSpec:
    spec = keep_copied_paths(view, _unpin_external_secrets(view, stack, spec))
    service = view.get_service_by_name(spec.name)
    if service is None:
        return spec
    current = {get_file_key(use): use for use in list_used_files(service.spec)}

    def choose_version(use: FileReference) -> FileReference:
        # Another version number alone would replace the tasks. A job gets the latest version, unless it is shipped.
        now_used, restored = current.get(get_file_key(use)), view.files.resolve_reference(use)
        if now_used is not None and use.number == LATEST_FILE_NUMBER:
            return evolve(use, number=now_used.number)
        if now_used is None or restored is None:
            return use
        follows_latest = is_job(spec) and not view.files.is_shipped(use)
        is_same = follows_latest or has_same_content(restored, view.files.resolve_reference(now_used))
        return evolve(use, number=now_used.number) if is_same else use

    return strip_operational_state(replace_file_versions(spec, choose_version), service.spec)


def is_started_by_rollback(spec: ServiceSpec) -> bool:
    """Return True if restoring the spec starts tasks. A rollback needs the images of no other specs."""
    return not is_job(spec) and (spec.mode != Replicated(0) or spec.autoscale is not None)


def load_started_services(view: StoreView, release: Release) -> StackDeclaration:
    """Return a running release's declaration, reduced to the services whose images must be fetched before it begins."""
    declaration = load_parts(view, release.stack, release.parts)
    if not release.is_restoring:
        return declaration
    return evolve(declaration, services=tuple(filter(is_started_by_rollback, declaration.services)))


def find_lost_images(view: StoreView, target: Release, left_out: Container[str] = ()) -> Iterator[StackProblem]:
    """Yield a problem for each lost image that the rollback would run. It does not restore the services in `left_out`."""
    for spec in filter(is_started_by_rollback, _iter_specs_with_lost_image(view, target, left_out)):
        text = f"service {spec.name} needs image {get_image(spec)}, which no node has anymore"
        hint = (
            "build that version again and deploy it, choose another release with --to, or roll back single services "
            "with `swarm svc rollback`"
        )
        yield StackProblem(ErrorCode.PRECONDITION.value, text, hint)


def warn_about_lost_images(view: StoreView, target: Release, left_out: Container[str] = ()) -> Iterator[str]:
    """Yield a warning for each lost image that the rollback restores without running it."""
    for spec in filterfalse(is_started_by_rollback, _iter_specs_with_lost_image(view, target, left_out)):
        image = abbreviate_image(get_image(spec))
        yield f"{spec.name} cannot run until you deploy it again, because no node has its image {image} anymore"


def _iter_specs_with_lost_image(view: StoreView, target: Release, left_out: Container[str]) -> Iterator[ServiceSpec]:
    """Yield the specs that would return to an image that came from no registry, and that no node has."""
    replicas = find_image_replicas(view)
    for part in filter(None, map(view.stacks.get_part, target.parts)):
        for spec in part.content.services if part.is_image_local else ():
            image, service = get_image(spec), view.get_service_by_name(spec.name)
            is_changed = spec.name not in left_out and (service is None or get_image(service.spec) != image)
            if is_changed and extract_digest(image) not in replicas:
                yield spec
