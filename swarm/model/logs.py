"""Defines the lines of a task's output as clients receive them, and the options that select them."""

from __future__ import annotations

from enum import IntEnum, StrEnum

from attrs import field

from swarm.classes import frozen
from swarm.model.ids import NEVER, Instant, NodeId, ServiceId, TaskId
from swarm.model.visibility import Redacted, Shown


class Stream(StrEnum):
    """An output stream of a task: stdout or stderr."""

    STDOUT = "stdout"
    STDERR = "stderr"


class LineEnd(IntEnum):
    """The kind of terminator that follows the data of a `LogLine`."""

    NEWLINE = 0
    PIECE = 1
    """The line was split because it is long, and continues in the next item of the same stream."""
    NOTHING = 2
    """The output ended without a trailing newline."""


@frozen
class LogOptions:
    """The options that select which log lines to return.

    The result consists of the last `tail` lines written at or after `since`, or all such lines if `tail` is None. If
    `follow` is set, new lines are streamed afterward.
    """

    follow: bool = False
    tail: int | None = None
    since: Instant | None = None
    streams: tuple[Stream, ...] = field(default=(Stream.STDOUT, Stream.STDERR))
    joined: bool = False
    """True if the reader accepts several lines in one `LogLine`, which is many times faster. An executor may ignore
    this option.

    When following logs, the executor may send an empty `LogLine` that ends with `LineEnd.PIECE` to signal that all
    existing output has been sent.
    """
    text: str = ""
    """A substring that lines must contain. The node filters out other lines, so executors do not have to."""


@frozen
class TaskLogLine:
    """A line of a task's output. If the reader requested `joined`, an item may hold several lines or a fragment of a
    long line; see `LogLine`.
    """

    task_id: Shown[TaskId]
    node_id: Shown[NodeId]
    stream: Shown[Stream]
    at: Shown[Instant]
    data: Shown[bytes]
    ending: Shown[LineEnd] = LineEnd.NEWLINE
    gap: Redacted[str] = ""

    @property
    def is_backlog_end(self) -> bool:
        """Whether this item is an end-of-backlog marker instead of output. The backlog is the output that already
        existed when the reader connected.
        """
        return self.ending is LineEnd.PIECE and not self.data


@frozen
class KeptLogFilter:
    """A filter for the tasks whose output a node has kept. Set either `name`, or one or both of `service_ids` and `stack`."""

    service_ids: tuple[ServiceId, ...] = ()
    stack: str = ""
    """The name of a stack, whose removed services are selected too."""
    name: str = ""
    """The name or ID of a removed service, or the label or ID prefix of a task."""
    run: int = 0
    since: Instant | None = None
    until: Instant | None = None
    tail: int | None = None
    """The number of last lines requested. Tasks whose output is too old to be among them may be omitted."""
    reused_names: tuple[str, ...] = ()
    """The names of the stack's current services. `stack` does not select earlier services with these names."""


@frozen
class KeptLogList:
    """The ended tasks whose output a node can provide."""

    tasks: tuple[tuple[TaskId, str, str], ...] = ()
    """The ID, service name and slot of each task. The slot is empty for a task that is named after its node."""
    deleted_until: Instant = NEVER
    """The time up to which some of the requested output was lost, usually for lack of space, or `NEVER`."""
