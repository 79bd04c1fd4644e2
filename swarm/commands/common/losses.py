"""Asks the leader what a change would lose, for `confirm`."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TypeVar

from swarm.commands.common.context import DAEMON_REQUEST_TIMEOUT_S, Context, fail, is_unreachable
from swarm.model.reports.losses import DataLoss
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request

R = TypeVar("R")


def fetch_preview(context: Context, request: Request[R]) -> R | None:
    """Return the reply, or None if the preview is refused.

    An older node does not know the request, and the change itself reports any other refusal. If no leader answers, exit
    instead, because the change might reach one a moment later without having been confirmed.
    """
    try:
        return context.ask_or_raise(request, DAEMON_REQUEST_TIMEOUT_S)
    except SwarmError as error:
        if is_unreachable(error):
            fail(error)
        return None


def fetch_effects(context: Context, request: Request[tuple[DataLoss, ...]]) -> list[str]:
    """Describe the previewed losses that need a confirmation."""
    losses = fetch_preview(context, request)
    return list_effects(losses or ())


def list_effects(losses: Iterable[DataLoss]) -> list[str]:
    """Describe the losses that need a confirmation."""
    return [loss.text for loss in losses if loss.needs_confirmation]


def omit_shown(warnings: Iterable[str], shown: Collection[str]) -> tuple[str, ...]:
    """Return the warnings that the confirmation has not printed already."""
    return tuple([warning for warning in warnings if warning not in shown])
