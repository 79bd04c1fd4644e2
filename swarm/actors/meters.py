"""What the actors of one node measure about themselves, for `/metrics`.

Each number has one writer, the actor that it describes. Readers look at the numbers between turns. Counters never go
back while the daemon runs.
"""

from __future__ import annotations

from bisect import bisect_left

from attrs import define, field

DISK_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""Upper bounds for disk writes and commits: a fast SSD takes half a millisecond, and a manager gives up after 5 s."""
LOOP_S = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0)
"""Upper bounds for delays of the event loop."""


@define
class Histogram:
    """Counts observed values by size. `counts` has one more entry than `bounds`, for everything above the last."""

    bounds: tuple[float, ...]
    counts: list[int] = field(init=False)
    sum: float = 0.0

    def __attrs_post_init__(self) -> None:
        self.counts = [0] * (len(self.bounds) + 1)

    def observe(self, value: float) -> None:
        """Add a value. One that equals a bound belongs to it."""
        self.counts[bisect_left(self.bounds, value)] += 1
        self.sum += value


@define
class PlannerMeter:
    """One planner of the leader."""

    plans: int = 0
    busy_s: float = 0.0
    """Time spent planning."""
    backlog: int = 0
    """Objects that wait to be planned."""


@define
class DispatcherMeter:
    """The leader's side of all agents."""

    sessions: int = 0
    heartbeats: int = 0
    late: int = 0
    """Heartbeats that came more than half a period late."""
    lost: int = 0
    """Nodes that were given up because they were silent."""


@define
class Meters:
    """All numbers of a node."""

    flush: Histogram = field(factory=lambda: Histogram(DISK_S))
    """Seconds for each write of the Raft log, until it is durable."""
    commit: Histogram = field(factory=lambda: Histogram(DISK_S))
    """Seconds from a proposal of this manager until a majority has it."""
    leader_changes: int = 0
    dispatcher: DispatcherMeter = field(factory=DispatcherMeter)
    planners: dict[str, PlannerMeter] = field(factory=dict)

    def planner(self, name: str) -> PlannerMeter:
        """The numbers of this planner, which continue when the manager leads again."""
        return self.planners.setdefault(name, PlannerMeter())

    def stopped_leading(self) -> None:
        """Reset what only a leader has."""
        self.dispatcher.sessions = 0
        for planner in self.planners.values():
            planner.backlog = 0
