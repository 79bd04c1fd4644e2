"""Defines the request that a node pull an image in advance, and the node's answer.

The request is stored in a running task, and the answer in that task's status. Both therefore travel with the task's
assignment and reports, survive a leader change or a daemon restart, and are deleted with the task.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.visibility import Redacted, Shown, Visibility


@frozen(weakref_slot=False)
class PrefetchRequest:
    """A request that a task's node pull an image, from another node or from its registry."""

    id: Shown[str]
    """The identifier that the requester chose. A request with another ID replaces this one and pulls again."""
    image: Shown[str]
    registry_auth: Annotated[str, Visibility.REGISTRY_AUTH] = field(default="", repr=False)


class PrefetchState(StrEnum):
    """The state of a `PrefetchRequest`."""

    PULLING = "pulling"
    PULLED = "pulled"
    FAILED = "failed"
    """The pull failed. The node retries it a few times, so the state may still change to PULLED."""


@frozen(weakref_slot=False)
class PrefetchResult:
    """A node's answer to the `PrefetchRequest` with the same ID."""

    id: Shown[str]
    state: Shown[PrefetchState] = PrefetchState.PULLING
    error: Redacted[str] = ""
    """The reason why the pull failed or is delayed."""
    postgresql_version: Shown[str] = field(default="", metadata=ungated("the new server then fails by itself"))
    """The major version of PostgreSQL that the pulled image runs, if any. See `volumes/postgresql_images.py`."""


@frozen(weakref_slot=False)
class VolumeImage:
    """An image that a node needs because a volume moves there or has a replica there.

    Such a node may have no task, so this request travels with the node's volume requests, and is not stored.
    """

    image: str
    registry_auth: str = field(default="", repr=False)
    required_by: str = ""
    """The volume whose move waits for the image. Empty if nothing waits."""


def make_update_prefetch_id(revision: int, created_at: float) -> str:
    """Return the ID of the requests that an update to this revision makes.

    The ID includes the revision's creation time, because a restore from a backup reuses revision numbers while the nodes
    remember their earlier answers.
    """
    return f"revision {revision} {created_at}"
