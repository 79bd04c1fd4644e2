"""Why a task is where it is: the stored answer behind `swarm svc why`."""

from __future__ import annotations

from enum import StrEnum

from attrs import frozen


class ReasonCode(StrEnum):
    """The kind of decision on a task."""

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
class Blocked:
    """Nodes that failed the same filter: their number, the filter's name, a sentence, and up to five node ids."""

    filter: str
    nodes: int
    text: str
    examples: tuple[str, ...] = ()


@frozen
class Reason:
    """One decision in words, and the obstacles that led to it, most frequent first."""

    code: ReasonCode
    text: str
    blocked: tuple[Blocked, ...] = ()
    previous_task: str = ""
    """The task that this one replaces, if any."""
    made: str = ""
    """Why a replacement was created, kept while it waits for a node and `text` says what it waits for."""
