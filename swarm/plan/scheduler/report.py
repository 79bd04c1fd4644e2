"""Explains the scheduler's decisions: why a node was chosen, and why a group is blocked."""

from __future__ import annotations

from collections import Counter

from swarm.model.placement_reasons import Blocked, Reason, ReasonCode
from swarm.plan.formatting import counted
from swarm.plan.scheduler.capacity import Room
from swarm.plan.scheduler.filters import Filter, blocked_in_sum, is_ready, room_failure
from swarm.plan.scheduler.place import Pour
from swarm.plan.scheduler.pools import Pool
from swarm.plan.scheduler.preferences import Path, path_of

_NO_PATH: Path = ()


class PlacementReasons:
    """Reasons for placements from one pool. Equal reasons share one object."""

    def __init__(self, pool: Pool) -> None:
        self._preferences = pool.demand.need.preferences
        self._candidates = pool.candidates
        self._reasons: dict[tuple[int, int, Path], Reason] = {}
        self._latest: tuple[int, int, Reason] | None = None
        """The last reason without a path. Since nodes fill up evenly, the next one is usually the same."""

    def placed(self, room: Room, replicas: int, active: int) -> Reason:
        """Why this node was chosen. It had `replicas` tasks of the service, and `active` tasks in all."""
        latest = self._latest
        if latest is not None and latest[0] == replicas and latest[1] == active:
            return latest[2]
        path = path_of(self._preferences, room.node) if self._preferences else _NO_PATH
        key = (replicas, active, path)
        reason = self._reasons.get(key)
        if reason is None:
            reason = self._reasons[key] = Reason(ReasonCode.PLACED, self._text(key))
        if not self._preferences:
            self._latest = replicas, active, reason
        return reason

    def _text(self, key: tuple[int, int, Path]) -> str:
        replicas, active, path = key
        which = f"best of {self._candidates} suitable nodes" if self._candidates > 1 else "the only suitable node"
        text = f"{which} ({counted(replicas, 'task')} of this service, {active or 'none'} in total)"
        if path:
            branch = ", ".join(f"{p}={v or 'none'}" for p, v in zip(self._preferences, path, strict=True))
            text += f"; its branch ({branch}) had the fewest"
        return text


def blocked(pour: Pour) -> tuple[Blocked, ...]:
    """The filters that the nodes fail, now that no candidate is left.

    Each node counts once, under the first it fails.
    """
    pool, demand, fleet = pour.pool, pour.demand, pour.pool.fleet
    counts: Counter[Filter] = Counter()
    nodes: dict[Filter, list[str]] = {}
    known = 0
    known_ready = 0

    def add(room: Room, failed: Filter) -> None:
        counts[failed] += 1
        nodes.setdefault(failed, []).append(room.node.id)

    for index, failed in pool.rejected.items():
        room = fleet.rooms[index]
        if room is None:
            continue
        known += 1
        known_ready += is_ready(room.node)
        if failed >= Filter.RESOURCES:
            # Tasks may have come or gone since the node was examined.
            failed = room_failure(demand, room, pour.group.counts.get(index, 0)) or failed
        add(room, failed)
    for leaf in pool.leaves.values():
        for index in leaf.stored:
            room = fleet.rooms[index]
            failed_now = None if room is None else room_failure(demand, room, pour.group.counts.get(index, 0))
            if room is not None and failed_now is not None:
                known += 1
                known_ready += is_ready(room.node)
                add(room, failed_now)
    # A pool built from an index of labels never examined the nodes that the constraints exclude.
    if known < len(fleet):
        ready = fleet.ready_count - known_ready
        counts[Filter.CONSTRAINTS] += ready
        counts[Filter.READY] += len(fleet) - known - ready
    return blocked_in_sum(demand.need, counts, nodes)
