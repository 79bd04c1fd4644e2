"""Defines the stored explanation of a task's placement, which `swarm svc why` shows."""

from __future__ import annotations

from enum import StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.features import ungated
from swarm.model.visibility import Redacted, Shown


class ReasonCode(StrEnum):
    """The kind of decision that was made about a task."""

    PLACED = "placed"
    NO_NODE = "no-node"
    SCALED_UP = "scaled-up"
    SCALED_DOWN = "scaled-down"
    RESTARTED = "restarted"
    NOT_RESTARTED = "not-restarted"
    NODE_DOWN = "node-down"
    NODE_DRAINED = "node-drained"
    NODE_REMOVED = "node-removed"
    NODE_PAUSED = "node-paused"
    UPDATED = "updated"
    ROLLED_BACK = "rolled-back"
    SERVICE_REMOVED = "service-removed"
    CONSTRAINT = "constraint"
    SURPLUS = "surplus"
    WAITING = "waiting"
    JOB = "job"


@frozen
class FilterRejection:
    """A summary of the nodes that one scheduler filter rejected. It holds the filter, the number of nodes, a message,
    and up to five node IDs.
    """

    filter: Shown[str]
    nodes: Shown[int]
    text: Redacted[str]
    examples: Shown[tuple[str, ...]] = ()


@frozen
class TaskReason:
    """The explanation of one scheduling decision about a task. It includes the filter rejections that led to the
    decision, most frequent first.
    """

    code: Shown[ReasonCode]
    text: Redacted[str]
    blocked: Shown[tuple[FilterRejection, ...]] = ()
    previous_task: Shown[str] = ""
    """The task that this one replaces, if any."""
    made: Redacted[str] = ""
    """The reason why this replacement task was created. It is stored separately while `text` is being used to explain
    why the task has no node yet.
    """
    is_timed_out: Shown[bool] = field(default=False, metadata=ungated("`text` says the same"))
    """Whether the task's run reached the job's time limit. Read it with `is_time_limit_reason`."""
