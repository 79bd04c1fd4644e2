"""What `swarm what-if` answers. Apart from `predict.py`, since every node knows the message but only managers the planners."""

from __future__ import annotations

from attrs import frozen


@frozen
class ForeseenTask:
    """What becomes of one task."""

    name: str
    """`web.2`; `agent.w3` for a task of a global service."""
    origin: str
    """The name of the node that it is on. Empty for a task that waits for a node, or is new."""
    to: str
    """The name of the node where its successor runs. Empty if there is none."""
    after_s: float = 0.0
    """When the successor starts."""
    text: str = ""
    """Why it goes there, or why nowhere."""
    left_behind: tuple[str, ...] = ()
    """The node-local state that its successor starts without, such as `anonymous volume at /data`."""


@frozen
class ForeseenFailover:
    """A volume whose replica replaces its lost primary. The writes since the replica's snapshot are lost."""

    volume: str
    origin: str
    """The name of the lost node."""
    to: str
    """The name of the node with the replica."""
    age_s: float
    """The age of the replica's snapshot at the time of the question."""


@frozen
class ForeseenMove:
    """A volume on a drained node."""

    volume: str
    origin: str
    to: str
    """The name of the node that it migrates to. Empty if it stays behind."""


@frozen
class Outage:
    """A service of which no task runs for some time."""

    service: str
    seconds: float | None
    """About how long, with the time that its tasks usually take to start. None: until somebody helps."""


@frozen
class Foresight:
    """The answer."""

    tasks: tuple[ForeseenTask, ...] = ()
    """Those that move, start or wait for a node, by name."""
    ending: int = 0
    """Tasks that end without a successor, as those of global services on a drained node."""
    staying: int = 0
    """Tasks that wait for their machine to come back, as those of global services on a lost one."""
    outages: tuple[Outage, ...] = ()
    managers: int = 0
    managers_left: int = 0
    left_out: int = 0
    """Tasks that a long answer leaves out."""
    failovers: tuple[ForeseenFailover, ...] = ()
    moves: tuple[ForeseenMove, ...] = ()
    """The volumes on drained nodes, by name."""
    finishing: int = 0
    """Tasks of jobs that run to completion on a drained node."""

    @property
    def has_quorum(self) -> bool:
        """Whether the managers that are left can decide."""
        return self.managers_left > self.managers // 2

    def describe_data_loss(self) -> list[str]:
        """Return a sentence for each service or volume that would continue on older or empty data."""
        failovers = [
            f"volume {each.volume} is restored from its copy on {each.to}, which is {each.age_s:.0f} s old: "
            f"later writes on {each.origin} are lost"
            for each in self.failovers
        ]
        tasks = [
            f"{task.name} starts on {task.to} without its data on {task.origin}: {', '.join(task.left_behind)}"
            for task in self.tasks
            if task.left_behind
        ]
        return failovers + tasks
