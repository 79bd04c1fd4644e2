"""Keeps one object that cannot be shown from failing a whole list: what is known without looking closer takes its place.

A bug that the object's data triggers is logged once, not each time a program asks.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import TypeVar

from swarm.actors.set_aside import in_words

T = TypeVar("T")
log = logging.getLogger(__name__)

LOGGED_MAX = 1_000
"""Objects of which it is remembered that they were logged. Others are logged again."""


def shown(id: str, show: Callable[[], T], instead: Callable[[str], T]) -> T:
    """What `show` makes of the object. If that fails, the result of `instead`, which gets the reason in words."""
    try:
        return show()
    except Exception as bug:  # the border between the objects of a list
        return instead(_logged(id, in_words(bug)))


@lru_cache(maxsize=LOGGED_MAX)
def _logged(id: str, bug: str) -> str:
    """The reason, which is logged with the traceback at the first time."""
    log.error("%s cannot be shown, and lists leave it out: %s", id, bug, exc_info=True)
    return f"cannot be shown: a bug in swarm ({bug}); the managers' logs have the details"
