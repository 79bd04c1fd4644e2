"""Declares the conditions of stacks. Pure."""

from __future__ import annotations

from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.reports.conditions import Check, Level
from swarm.model.stacks import Release, ReleaseKind, ReleasePhase, ReleaseResult, Stack
from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import quote_for_shell
from swarm.plan.conditions.rules import Evaluation, Healthy, Problem, condition
from swarm.plan.conditions.subjects import STACK


@condition("release-failed", STACK, Check.STACK, alert=Feature.ALERTS)
def assess_releases(view: StoreView, stack: Stack, now: Instant) -> Evaluation:
    """Report a stack whose last deploy or rollback failed. An automatic rollback does not end the problem."""
    # `stack rm` deletes the history, but keeps the stack object while a volume or a secret is named after it.
    if not _list_releases(view, stack.name):
        return Healthy("the stack was removed")
    if (release := _find_decisive_release(view, stack.name)) is None:
        return None
    if not release.error:
        return Healthy(f"release {release.number} succeeded")
    text = f"release {release.number} of stack {stack.name} failed: {release.error}"
    is_undone = release.result is ReleaseResult.ROLLED_BACK
    level, label = (Level.WARNING, "rolled back") if is_undone else (Level.ERROR, "release failed")
    remedy = (
        f"swarm stack history {quote_for_shell(stack.name)}  # then deploy a fix, or the last working version again"
    )
    return Problem(level, label, text, remedy, occurrence=release.number)


def find_failed_release(view: StoreView, stack: str) -> Release | None:
    """Return the release that `release-failed` reports, or None."""
    release = _find_decisive_release(view, stack)
    return release if release is not None and release.error else None


def _list_releases(view: StoreView, stack: str) -> list[Release]:
    return [it for it in view.stacks.list_releases(stack) if it.kind in (ReleaseKind.DEPLOY, ReleaseKind.ROLLBACK)]


def _find_decisive_release(view: StoreView, stack: str) -> Release | None:
    """Return the last release that has failed or succeeded."""
    for release in reversed(_list_releases(view, stack)):
        # The error of a canceled release is only the reason for the cancellation, unless the release had already failed.
        if release.result is ReleaseResult.CANCELED and release.phase is not ReleasePhase.ROLLBACK:
            continue
        if release.error or release.result is ReleaseResult.SUCCEEDED:
            return release
    return None
