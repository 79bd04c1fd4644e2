"""Between the leader and the nodes that give and take a volume's data."""

from __future__ import annotations

from attrs import field, frozen

from swarm.model.ids import NodeId
from swarm.model.states import MoveStep
from swarm.runtime.message import Request, Subscribe
from swarm.wire.registry import NODES, At, wire_message


@frozen
class VolumeTask:
    """What a node has to do for one move."""

    volume: str
    ticket: str = field(repr=False)
    step: MoveStep
    source: str = ""
    """host:port of the node that gives the data. Empty for that node itself."""


@frozen
class ArrivalTask:
    """A volume moves to the node, in whichever step. When this ends, the node deletes what the move has left."""

    volume: str


@frozen
class CopyTask:
    """What a node has to do for a copy of volumes that are used together."""

    volumes: tuple[str, ...]
    ticket: str = field(repr=False)
    target: NodeId
    base: str = ""
    """The moment of the copy that the target has."""
    source: str = ""
    """host:port of the node that gives the data. Empty for that node itself."""


@frozen
class UseCopyTask:
    """The node's copies of one moment have to take the place of their volumes, whose node is lost."""

    volumes: tuple[str, ...]
    moment: str
    date: str
    """For the names of what is in the way: `2026-12-24`."""


@frozen
class SetAsideTask:
    """The node has come back with data whose place a copy has taken, and keeps them under another name."""

    volume: str
    name: str


@frozen
class VolumeTasks:
    """Everything that the node has to do at present. What is missing has ended."""

    tasks: tuple[VolumeTask, ...] = ()
    copies: tuple[CopyTask, ...] = ()
    uses: tuple[UseCopyTask, ...] = ()
    asides: tuple[SetAsideTask, ...] = ()
    arrivals: tuple[ArrivalTask, ...] = ()


@wire_message("volumes.follow", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class FollowVolumeTasks(Subscribe[VolumeTasks]):
    """Receive what the calling node has to do, now and after each change."""


@wire_message("volumes.copied", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportVolumeCopied(Request[None]):
    """The calling node has everything that it was to get in this step, or `error` says why not."""

    volume: str
    ticket: str = field(repr=False)
    step: MoveStep
    error: str = ""


@wire_message("volumes.kept", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportCopyKept(Request[None]):
    """The calling node has a whole copy, or `error` says why not."""

    ticket: str = field(repr=False)
    age_s: float = 0.0
    """Seconds since the data were so."""
    paused_s: float = 0.0
    """Seconds for which the service was paused."""
    error: str = ""


@wire_message("volumes.recovered", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportCopyUsed(Request[None]):
    """The calling node's copies have taken the place of their volumes, or `error` says why not."""

    moment: str
    error: str = ""
    is_gone: bool = False
    """Whether the node does not have them any more."""


@wire_message("volumes.set_aside", to="volume-moves", at=At.LEADER, roles=NODES)
@frozen
class ReportSetAside(Request[None]):
    """The calling node keeps the data of a volume under another name, which is empty if it had none. Or `error` says why not."""

    volume: str
    name: str
    error: str = ""
