"""Messages for running exec processes in tasks and for copying files, with one stream in each direction.

The requester subscribes to the output and names a session. The node that runs or relays the process subscribes to that
session's input over the same link. Both directions therefore have flow control, and each end notices when the other
disconnects.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

from attrs import evolve, field

from swarm.classes import frozen
from swarm.executors.exec import ExecSpec, FileCopySpec, FileStat
from swarm.model.audit import format_command
from swarm.model.features import Feature, class_since
from swarm.model.ids import NodeId, TaskId
from swarm.model.one_off import OneOffSpec
from swarm.model.restrictions import Restriction, Unrestricted
from swarm.model.union_tags import union_tag
from swarm.model.users import UserRole
from swarm.model.visibility import Redacted, Shown
from swarm.model.volumes.archives import ArchiveAction, ArchiveGrant, VolumeArchiveSpec
from swarm.runtime.message import Request, Subscribe
from swarm.wire.audit_rules import (
    COMMAND_ARGS_MAX,
    AuditOperation,
    AuditTiming,
    audited,
    describe_access,
    describe_host_change,
    format_object_names,
)
from swarm.wire.permissions import Check, allow
from swarm.wire.registry import MANAGERS, NODES, OPERATORS, USERS, At, Lane, wire_message

PORT_CHUNK_BYTES = 32 * 1024
"""The maximum size of one chunk of a forwarded TCP connection."""


@union_tag("FindFile")
@frozen
class FindFile:
    """Look up a path inside a task. The result is returned in the output's `found` field."""

    path: Unrestricted[str]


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

    port: Unrestricted[int]
    is_check: Unrestricted[bool] = False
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

    data: Shown[bytes] = field(default=b"", repr=False)
    is_error: Shown[bool] = False
    exit_code: Shown[int | None] = None
    """The exit code of the process. Set only in the last item."""
    found: Shown[FileStat | None] = None
    is_direct: Shown[bool] = False
    """Whether the process's terminal was passed directly to the client, over the socket that the client named in `inbox`."""
    notice: Redacted[str] = ""
    """A progress message, such as why a one-off task has not started yet. Such an item does not signal the start."""
    task_id: Shown[str] = ""
    """The ID of a detached one-off task that no longer depends on the client. Set only in the last item."""


@wire_message("exec.input", to="exec", at=At.NODE, roles=NODES, lane=Lane.BULK)
@frozen
class ReadExecInput(Subscribe[ExecInput]):
    """Stream the input of an exec session that the receiver started. When the stream ends, the process is terminated."""

    session: str


def describe_exec(kind: str, name: str, operation: object) -> AuditOperation:
    """Return the audit operation for a `RunExec` request in a `task` or a `container`. The environment is omitted
    because it often holds secrets.
    """
    match operation:
        case ExecSpec(command=command, user=user, privileged=is_privileged):
            options = "privileged: " * is_privileged + (f"as {user}: " if user else "")
            return describe_access(f"{kind}.exec", name, detail=options + format_command(command[:COMMAND_ARGS_MAX]))
        case OneOffSpec(command=command, entrypoint=entrypoint, user=user):
            text = format_command((*filter(None, entrypoint[:COMMAND_ARGS_MAX]), *command[:COMMAND_ARGS_MAX]))
            options = "detached: " * operation.is_detached + (f"as {user}: " if user else "")
            return describe_access("service.one-off", name, detail=options + (text or "the service's command"))
        case FileCopySpec(path=path, is_written=is_written):
            return describe_access(f"{kind}.copy-{'in' if is_written else 'out'}", name, detail=path)
        case PortConnection(port=port, is_check=is_check):  # each command begins with a check, which is always recorded
            access = describe_access(f"{kind}.port-forward", name, detail=f"port {port}")
            return evolve(access, is_repetitive=not is_check)
        case FindFile(path=path):  # one step of a file copy
            return AuditOperation(f"{kind}.stat", format_object_names(kind, [name]), path, AuditTiming.NEVER)
        case VolumeArchiveSpec(action=ArchiveAction.STAT, path=path):
            return AuditOperation("volume.stat", format_object_names("volume", [name]), path, AuditTiming.NEVER)
        case VolumeArchiveSpec(action=ArchiveAction.IMPORT, is_confirmed=is_confirmed):
            return describe_host_change("volume.import", name, detail="may replace data" * is_confirmed)
        case VolumeArchiveSpec(action=action, path=path):
            return describe_access(f"volume.{action}", name, detail=path)
    return describe_access(f"{kind}.connect-engine", name)


@wire_message("exec.run", to="exec", at=At.NODE, roles=OPERATORS | USERS, lane=Lane.BULK)
@allow(UserRole.DEPLOYER, Check.EXEC)
@audited(lambda m: describe_exec("task", m.who, m.wanted))
@frozen
class RunExec(Subscribe[ExecOutput]):
    """Run an exec process in a task, identified by service, slot or task ID.

    With a `OneOffSpec`, `who` is a service, and the command runs in a new one-off task of that service. With a
    `VolumeArchiveSpec`, `who` is a volume.

    Fails with NOT_FOUND if nothing matches, and with PRECONDITION if no matching task is running.
    """

    who: Unrestricted[str]
    wanted: Annotated[ExecOperation, Restriction.EXEC_OPERATION]
    session: Unrestricted[str]
    inbox: Unrestricted[str] = ""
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
