"""Programs that users run inside of tasks, and files that they copy: the way there is one stream down and one up.

Whoever wants a program subscribes to its output, and names a session. Whoever runs it, or passes it on, subscribes to the
input of that session at the other end of the same link. So both directions have credit, and each end notices when the other has
gone.
"""

from __future__ import annotations

from typing import TypeAlias

from attrs import field, frozen

from swarm.executors.exec import Copy, FileStat, Program
from swarm.model.ids import NodeId, TaskId
from swarm.model.union_tags import union_tag
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import MANAGERS, NODES, OPERATORS, PEOPLE, At, Lane, wire_message


@union_tag("FindFile")
@frozen
class FindFile:
    """Ask what a path of a task leads to. Its answer is the output's `found`."""

    path: str


@union_tag("EngineConnection")
@frozen
class EngineConnection:
    """A connection to the node's container engine. Its bytes are input and output."""


Wanted: TypeAlias = Program | Copy | FindFile | EngineConnection


@frozen
class ProgramInput:
    """A part of the input, its end, another size of the terminal, or a signal."""

    data: bytes = field(default=b"", repr=False)
    is_end: bool = False
    """No more data follows. Signals may."""
    rows: int = 0
    columns: int = 0
    signal: str = ""
    """Its name, such as `SIGINT`."""


@frozen
class ProgramOutput:
    """A part of the output, or the end. The first one is empty, and says that the program runs."""

    data: bytes = field(default=b"", repr=False)
    is_error: bool = False
    exit_code: int | None = None
    """How the program ended. Nothing follows."""
    found: FileStat | None = None
    is_direct: bool = False
    """The reader has the program's terminal itself, under the name that it gave."""


@wire_message("exec.input", to="exec", at=At.NODE, roles=NODES, lane=Lane.BULK)
@frozen
class ReadInput(Subscribe[ProgramInput]):
    """The input of a session that the receiver began. Its end ends the program."""

    session: str


@wire_message("exec.run", to="exec", at=At.NODE, roles=OPERATORS | PEOPLE, lane=Lane.BULK)
@frozen
class RunProgram(Subscribe[ProgramOutput]):
    """Run a program in a task: one of a service, that of a slot, or the one with this id. NOT_FOUND, or PRECONDITION when
    none runs."""

    who: str
    wanted: Wanted
    session: str
    inbox: str = ""
    """Where the caller takes the program's terminal, if that is on the caller's machine (`ports/network/descriptors.py`). A key
    then comes back three times as fast as over these streams."""


@wire_message("exec.run_there", to="exec", at=At.NODE, roles=MANAGERS, lane=Lane.BULK)
@frozen
class RunThere(Subscribe[ProgramOutput]):
    """Run a program in a task of this node, or of one that is connected here. NOT_FOUND: neither."""

    node_id: NodeId
    task_id: TaskId
    """Empty for what concerns no task."""
    wanted: Wanted
    session: str


@wire_message("control.note_program", to="control", at=At.LEADER, roles=MANAGERS)
@frozen
class NoteProgram(Request[None]):
    """Record that an operator of the calling node, or somebody elsewhere, runs a program in a task."""

    task_id: TaskId
    text: str
    person: str = ""
    """Who that is, unless it is an operator of that node."""
