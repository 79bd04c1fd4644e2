"""Defines blockers: the reasons, known in advance, why a service of a valid stack could not start.

These classes are serialized as is, so new fields must be added at the end and have defaults.
"""

from __future__ import annotations

from enum import StrEnum

from swarm.classes import frozen
from swarm.model.visibility import Redacted, Shown


class BlockerPolicy(StrEnum):
    """What the leader does about the blockers of a deploy."""

    IGNORE = "ignore"
    """It does not look for them."""
    REPORT = "report"
    REFUSE = "refuse"
    """It reports them, and changes nothing if one of them stops the deploy."""
    REPORT_FOR_IMPORT = "report-for-import"
    """It reports them, except for the ports and volumes that `swarm import compose` is about to take over."""


@frozen
class Blocker:
    """A reason why a service could not start, or could not be reached."""

    service: Shown[str]
    key: Shown[str]
    """The path of the service's Compose key that causes it, such as `deploy.placement.constraints`. It may be empty."""
    text: Redacted[str]
    remedy: Redacted[str] = ""
    entry: Redacted[str] = ""
    """A part of the text of the entry under `key`, such as a mount's target, if `key` has a list."""
    may_clear: Shown[bool] = False
    """Whether it can end without anybody's action, as when a node joins or its engine starts."""
    stops_deploy: Shown[bool] = True
    """Whether the release would fail because of what this deploy changes, and gain nothing by being started."""
