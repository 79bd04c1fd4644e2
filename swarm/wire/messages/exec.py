"""Messages for running exec processes in tasks and for copying files, with one stream in each direction.

The requester subscribes to the output and names a session. The node that runs or relays the process subscribes to that
session's input over the same link. Both directions therefore have flow control, and each end notices when the other
disconnects.
"""

from __future__ import annotations

from typing import TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.executors.exec import ExecSpec, FileCopySpec, FileStat
from swarm.model.features import Feature, class_since
from swarm.model.ids import NodeId, TaskId
from swarm.model.one_off import OneOffSpec
from swarm.model.union_tags import union_tag
from swarm.model.volumes.archives import ArchiveGrant, VolumeArchiveSpec
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import MANAGERS, NODES, OPERATORS, USERS, At, Lane, wire_message

PORT_CHUNK_BYTES = 32 * 1024
"""The maximum size of one chunk of a forwarded TCP connection."""


@union_tag("FindFile")
@frozen
class FindFile:
    """Look up a path inside a task. The result is returned in the output's `found` field."""

    path: str


@union_tag("EngineConnection")
@frozen
class EngineConnection:
    """A request for a connection to the node's container engine. The connection's data is carried in the exec session's
    input and output streams.
    """


@class_since(Feature.PORT_FORWARD)
@union_tag("PortConnection")
@frozen
class PortConnection:
    """A request for a TCP connection to a port of the task. It names no host, so it cannot reach beyond the task.

    The directions end independently: the input with `is_end`, and the output with exit code 0. An output stream that
    ends without that exit code means that the connection was reset.
    """

    port: int
    is_check: bool = False
    """Whether to check only that the port could be forwarded, without connecting to it."""


ExecOperation: TypeAlias = (
    ExecSpec | OneOffSpec | FileCopySpec | FindFile | EngineConnection | PortConnection | VolumeArchiveSpec
)


@frozen
class ExecInput:
    """An input event for an exec process: data, end of input, a terminal resize or a signal."""

    data: bytes = field(default=b"", repr=False)
    is_end: bool = False
    """Whether this is the end of the input data. Signals may still follow."""
    rows: int = 0
    columns: int = 0
    signal: str = ""
    """The name of the signal to send, such as `SIGINT`."""


@frozen
class ExecOutput:
    """A chunk of an exec process's output, or its exit code. The first item is empty and signals that the process has
    started.
    """

    data: bytes = field(default=b"", repr=False)
    is_error: bool = False
    exit_code: int | None = None
    """The exit code of the process. Set only in the last item."""
    found: FileStat | None = None
    is_direct: bool = False
    """Whether the process's terminal was passed directly to the client, over the socket that the client named in `inbox`."""
    notice: str = ""
    """A progress message, such as why a one-off task has not started yet. Such an item does not signal the start."""


@wire_message("exec.input", to="exec", at=At.NODE, roles=NODES, lane=Lane.BULK)
@frozen
class ReadExecInput(Subscribe[ExecInput]):
    """Stream the input of an exec session that the receiver started. When the stream ends, the process is terminated."""

    session: str


@wire_message("exec.run", to="exec", at=At.NODE, roles=OPERATORS | USERS, lane=Lane.BULK)
@frozen
class RunExec(Subscribe[ExecOutput]):
    """Run an exec process in a task, identified by service, slot or task ID.

    With a `OneOffSpec`, `who` is a service, and the command runs in a new one-off task of that service. With a
    `VolumeArchiveSpec`, `who` is a volume.

    Fails with NOT_FOUND if nothing matches, and with PRECONDITION if no matching task is running.
    """

    who: str
    wanted: ExecOperation
    session: str
    inbox: str = ""
    """The socket on which the caller accepts the process's terminal, if the task is on the caller's host. See
    `ports/network/descriptors.py`.

    With direct access to the terminal, keystrokes echo three times as fast as over the exec streams.
    """


@wire_message("exec.run_there", to="exec", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RunExecOnNode(Subscribe[ExecOutput]):
    """Run an exec process in a task on this node or on a node connected to it. Fails with NOT_FOUND for any other node."""

    node_id: NodeId
    task_id: TaskId
    """The target task. Empty for operations that do not involve a task."""
    wanted: ExecOperation
    session: str
    grant: ArchiveGrant | None = None
    """Set if and only if `wanted` is a `VolumeArchiveSpec`."""


@wire_message("volumes.commit_import", to="control", at=At.LEADER, roles=MANAGERS)
@frozen
class CommitVolumeImport(Request[None]):
    """Commit the archive that a node has staged as the volume's new generation. Repeating the request causes no second
    swap.
    """

    node_id: NodeId
    grant: ArchiveGrant
    is_confirmed: bool = False
    person: str = ""
    """The name of the user. Empty for an operator of the calling manager."""


@wire_message("control.note_program", to="control", at=At.LEADER, roles=MANAGERS)
@frozen
class RecordExec(Request[None]):
    """Record that a user is running an exec process in a task. The user is either an operator on the calling node or a
    remote user.
    """

    task_id: TaskId
    text: str
    person: str = ""
    """The name of the user. Empty for an operator of the calling node."""
