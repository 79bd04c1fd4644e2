"""Defines the stored record of a failed task, which outlives the task, its revision and its service."""

from __future__ import annotations

from attrs import field

from swarm.classes import frozen
from swarm.model.features import Feature, class_since, ungated
from swarm.model.ids import NEVER, Instant, RevisionNumber, ServiceId, TaskId, Version
from swarm.model.union_tags import union_tag


@class_since(Feature.TASK_FAILURES)
@union_tag("TaskFailure")
@frozen(weakref_slot=False)
class TaskFailure:
    """An immutable record of a task's failure and last output. It holds names, because the objects may be gone."""

    id: TaskId
    service_id: ServiceId
    revision: RevisionNumber
    at: Instant
    """The time at which the failure was committed, by the leader's clock."""
    service_name: str = ""
    task_name: str = ""
    node_name: str = ""
    task_created_at: Instant = NEVER
    error: str = ""
    exit_code: int | None = None
    output: tuple[str, ...] = ()
    """The last lines of stdout and stderr. The text comes from the task, and may contain control characters."""
    output_note: str = ""
    """The reason why the output is missing or incomplete, if it is."""
    quiet_s: float | None = None
    """The seconds since the service's previous record with the same revision and exit code, or None if there is none.

    It is stored because the previous record may be evicted.
    """
    version: Version = Version(0)
    is_out_of_memory: bool = field(default=False, metadata=ungated("`error` gives the same reason"))
