"""Warns about a manual rollback that does what is documented, but probably not what its user wants. Pure.

The rollback's target is never changed instead: `deploy || rollback` in a script must not go back two releases just
because the deploy has already rolled itself back.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from swarm.model.ids import Instant
from swarm.model.objects import Service
from swarm.model.specs import Replicated
from swarm.model.stacks import Release, ReleaseKind, StackDeclaration
from swarm.model.store.view import StoreView
from swarm.plan.slices import Slices
from swarm.plan.stacks.history import is_made_by_operator, is_restorable
from swarm.plan.stacks.inventory import read_inventory
from swarm.plan.stacks.rollback import build_restored_declaration, list_snapshot_settings
from swarm.plan.stacks.steps import plan_steps


def list_rollback_warnings(
    view: StoreView, draft: Release, target: Release, declaration: StackDeclaration, *, is_default_target: bool
) -> Slices[list[str]]:
    """Return the warnings about the rollback `draft`, none of whose steps have been applied to `view`."""
    name, now = draft.stack, draft.created_at
    if not any(step.is_listed for step in draft.changes):
        if view.stacks.get_running_release(name) is not None:
            return []  # The rollback stops or joins that release.
        advice = yield from _suggest_earlier_release(view, target, now)
        return [f"the rollback changes nothing, because {name} already runs release {target.number}; {advice}"]
    warnings = list(_describe_undone_scaling(view, declaration))
    undoing = _find_undoing_rollback(view, target) if is_default_target else None
    if undoing is not None:
        advice = yield from _suggest_earlier_release(view, undoing, now)
        warnings.append(f"this returns to release {target.number}, which rollback {undoing.number} undid; {advice}")
    return warnings


def _find_undoing_rollback(view: StoreView, release: Release) -> Release | None:
    """Return the newest successful rollback that went from this release, or from a later one, to an earlier one."""
    rollbacks = (it for it in view.stacks.list_releases(release.stack) if it.kind is ReleaseKind.ROLLBACK)
    undoing = [it for it in rollbacks if is_restorable(it) and it.restores < release.number < it.number]
    return undoing[-1] if undoing else None


def _suggest_earlier_release(view: StoreView, current: Release, now: Instant) -> Slices[str]:
    """Name the newest release before `current` that has other settings, and that no rollback has undone."""
    name, settings = current.stack, list_snapshot_settings(view, current)
    for release in reversed(view.stacks.list_releases(name)):
        yield
        is_candidate = release.number < current.number and is_restorable(release)
        if (
            not is_candidate
            or _find_undoing_rollback(view, release)
            or list_snapshot_settings(view, release) == settings
        ):
            continue
        # The settings can also differ in the version number of a secret whose content is the same.
        declaration = build_restored_declaration(view, release)
        existing = yield from read_inventory(view, declaration, None, now)
        if any(step.is_listed for step in plan_steps(declaration, existing, prune=True, is_restoring=True)):
            return f"to go further back, run `swarm stack rollback {name} --to {release.number}`"
    return f"see `swarm stack history {name}` for the other releases"


def _describe_undone_scaling(view: StoreView, declaration: StackDeclaration) -> Iterator[str]:
    for spec in declaration.services:
        service = view.get_service_by_name(spec.name)
        if service is None or spec.autoscale is not None or spec.mode == service.spec.mode:
            continue
        before, after = service.spec.mode, spec.mode
        if isinstance(before, Replicated) and isinstance(after, Replicated) and _was_scaled_manually(view, service):
            yield (
                f"{spec.name} was scaled to {before.replicas} outside a release, and returns to {after.replicas}; "
                f"to keep its replicas, run `swarm svc scale {spec.name}={before.replicas}` afterward"
            )


def _was_scaled_manually(view: StoreView, service: Service) -> bool:
    """Return True if the last change of the replica count was an operator's, outside a release."""
    revisions = sorted(view.revisions_of(service.id), key=lambda revision: revision.number)
    changes = [new for old, new in pairwise(revisions) if new.spec.mode != old.spec.mode]
    return bool(changes) and not changes[-1].release and is_made_by_operator(view, changes[-1])
