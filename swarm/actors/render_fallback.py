"""Substitutes a placeholder with basic details for an object that cannot be rendered, so that the rest of the listing
still succeeds.

A bug triggered by the object's data is logged once, not on every request.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import TypeVar

from swarm.actors.quarantine import summarize_exception

T = TypeVar("T")
log = logging.getLogger(__name__)

LOGGED_ERRORS_MAX = 1_000
"""The maximum number of rendering errors to remember as already logged. An evicted error is logged again."""


def render_or_fall_back(id: str, render: Callable[[], T], make_placeholder: Callable[[str], T]) -> T:
    """Return `render()`. If it raises an exception, return the result of calling `make_placeholder` with a description
    of the error.
    """
    try:
        return render()
    except Exception as bug:  # One bad object must not fail the rest of the list.
        return make_placeholder(_log_render_error_once(id, summarize_exception(bug)))


@lru_cache(maxsize=LOGGED_ERRORS_MAX)
def _log_render_error_once(id: str, bug: str) -> str:
    """Return the error message for the user, and log the traceback the first time that this error occurs."""
    log.error("%s cannot be shown, so it is omitted from listings: %s", id, bug, exc_info=True)
    return f"cannot be shown: internal error in swarm ({bug}); see the managers' logs for details"
