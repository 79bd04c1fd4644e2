"""Ends the logins of users when the cluster is restored or its root is replaced, and tells who needs a new one. Pure.

`Person.token_until` without a `Person.token` marks a user whose logins were ended. The next login clears it.
"""

from __future__ import annotations

from attrs import evolve

from swarm.model.ids import Instant
from swarm.model.users import Person

CERTIFICATE_RESOLUTION_S = 1.0
"""Certificates state the beginning of their validity in whole seconds."""


def end_logins(person: Person, now: Instant) -> Person:
    """Return the user without an invitation, and with all certificates that were issued before `now` revoked."""
    # If this clock is behind, `now` could even be earlier than `since`, which would undo a revocation.
    since = Instant(max(now, person.since + CERTIFICATE_RESOLUTION_S))
    return evolve(require_invitation(person, now), since=since)


def require_invitation(person: Person, now: Instant) -> Person:
    """Return the user without a pending invitation, marked as needing a new one. Their certificates are not affected."""
    return evolve(person, token="", token_until=now)


def needs_invitation(person: Person) -> bool:
    """Return whether the user has not been invited since a restore or a replacement of the root ended their logins."""
    return not person.token and person.token_until > 0
