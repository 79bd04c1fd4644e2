"""The latest events of a cluster, made from the entries of its log. Pure.

Every manager records the same events at the same positions, so a reader continues at any of them. After a restart, the
journal has what is replayed of the log. Events of tasks have a limit of their own, so a large deployment does not
displace what operators did.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.audit import AuditPage
from swarm.model.changes import Change, Delete, Group, Kind, Update
from swarm.model.events import Event
from swarm.model.ids import Instant, Version
from swarm.model.objects import NEVER, Cluster, ClusterFile, Network, Node, Revision, Service, Task, Volume
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import VOLUME_GENERATIONS, group_version
from swarm.model.volumes.csi import DriverVolume
from swarm.plan.audit.records import find_record
from swarm.plan.cluster_events import (
    KINDS,
    Action,
    ClusterEvent,
    Subject,
    add_audited_events,
    events_of,
    is_entered,
    past_events,
)

EVENTS_MAX = 5_000
"""Events of tasks that are kept, and as many of everything else. An event takes about 1 KB."""

Position: TypeAlias = tuple[int, int]
"""The entry of the log, and the event's number within it."""
BEGINNING: Position = (0, 0)
Kept: TypeAlias = deque[tuple[Position, ClusterEvent]]
"""Events get their position when they are read. Most are pushed out before that."""


@define
class Journal:
    """The events of one store."""

    begins_after: Version = Version(0)
    """The entry of the snapshot that the store was filled from."""
    _tasks: Kept = field(factory=lambda: deque(maxlen=EVENTS_MAX))
    _others: Kept = field(factory=lambda: deque(maxlen=EVENTS_MAX))
    _dropped: Position = BEGINNING
    """The newest event that was dropped."""
    _now: Instant = NEVER
    """The latest known time of an entry."""

    def record(self, view: StoreView, groups: Sequence[Group], changes: Iterable[Event], index: Version) -> None:
        """Take the changes of one applied entry. `view` is the state after it."""
        found = [change for change in changes if _may_matter(change)]
        if not found:
            return
        removals = {}
        if any(change.after is None for change in found):
            removals = {change.id: change for group in groups for change in group if type(change) is Delete}
        self._now = max([at for change in found if (at := _time_of(change, removals))], default=self._now)
        # An operator's transaction is alone in its entry, and was applied if anything has changed.
        record = find_record(groups[0]) if len(groups) == 1 else None
        events = events_of(view, found, self._now)
        for number, event in enumerate(events if record is None else add_audited_events(events, record), start=1):
            removal = removals.get(event.id)
            if removal is not None and removal.by:
                event = evolve(event, by=removal.by)
            kept = self._tasks if event.subject == Subject.TASK else self._others
            if len(kept) == EVENTS_MAX:
                self._dropped = max(self._dropped, kept[0][0])
            kept.append(((index, number), event))

    @property
    def newest(self) -> Position:
        """The position of the last event, or of the snapshot if there was none since."""
        return max([kept[-1][0] for kept in (self._tasks, self._others) if kept], default=(self.begins_after, 0))

    def has_all_after(self, position: Position) -> bool:
        """Whether no event after this position is missing."""
        return position >= self._dropped and position[0] >= self.begins_after

    def after(self, position: Position) -> list[ClusterEvent]:
        """The events after this position, in order. Costs as much as there are."""
        found = [*_newer(self._tasks, position), *_newer(self._others, position)]
        return sorted(found, key=position_of)

    def since(self, view: StoreView, at: Instant) -> list[ClusterEvent]:
        """The events since this time, in order. What is too old for the journal comes from traces in the store, without
        removals."""
        return self._with_traces(view, at, [event for event in self.after(BEGINNING) if event.at >= at])

    def latest(self, view: StoreView, count: int) -> list[ClusterEvent]:
        """The last events in order: so many of tasks, and as many of everything else."""
        tasks, others = ([*map(_placed, islice(reversed(kept), count))] for kept in (self._tasks, self._others))
        if len(others) < count:
            others = self._with_traces(view, NEVER, others)[-count:]
        return sorted([*tasks, *others], key=lambda event: (event.at, position_of(event)))

    def _with_traces(self, view: StoreView, at: Instant, recorded: list[ClusterEvent]) -> list[ClusterEvent]:
        if self.has_all_after(BEGINNING):
            return recorded
        known = {_trace_of(event) for event in recorded}
        traces = [event for event in past_events(view, at) if _trace_of(event) not in known]
        return sorted([*traces, *recorded], key=lambda event: event.at)


def stamp_volumes(groups: tuple[Group, ...], now: Instant) -> tuple[Group, ...]:
    """Return a proposal with `changed_at` set in its volumes. Log entries have no time of their own for events to use."""

    def stamp(change: Change) -> Change:
        if type(change) is not Update or type(change.object) is not Volume:
            return change
        # A manager of an earlier release would drop the field, so it is set only in changes that no such manager gets.
        if group_version((change,)) < VOLUME_GENERATIONS:
            return change
        return evolve(change, object=evolve(change.object, changed_at=now))

    return tuple([tuple(map(stamp, group)) for group in groups])


def position_of(event: ClusterEvent) -> Position:
    return event.index, event.number


def _trace_of(event: ClusterEvent) -> tuple[object, ...]:
    """What an event and its trace in the store have in common."""
    if event.action == Action.CREATE:  # a node is announced later than it was created
        return event.subject, event.name, event.born_at
    return event.subject, event.action, event.name, event.at, event.text


def _placed(kept: tuple[Position, ClusterEvent]) -> ClusterEvent:
    (index, number), event = kept
    return evolve(event, index=Version(index), number=number)


def _newer(kept: Kept, position: Position) -> Iterator[ClusterEvent]:
    for entry in reversed(kept):
        if entry[0] <= position:
            return
        yield _placed(entry)


def _may_matter(change: Event) -> bool:
    """Most changes are steps of tasks that are about to run. They are left out here, since entries may have thousands."""
    if change.kind is not Kind.TASK:
        return change.kind in KINDS
    before, after = change.before, change.after
    if not isinstance(after, Task) or after.status.state < TaskState.RUNNING:
        return False
    return not isinstance(before, Task) or before.status.state is not after.status.state or is_entered(before, after)


def _time_of(change: Event, removals: dict[str, Delete]) -> Instant:
    """When the change was made, by the clock of its leader; NEVER if it does not say."""
    match change.after:
        case None | AuditPage():
            removal = removals.get(change.object.id)
            return NEVER if removal is None else removal.at
        case Task(status=status, last_program=last):
            return max(status.applied_at, NEVER if last is None else last.at)
        case Service(updated_at=at) | Revision(created_at=at) | ClusterFile(created_at=at) | Network(created_at=at):
            return at
        case Volume(changed_at=at) | DriverVolume(created_at=at):
            return at
        case Node(status=status, changed_at=at, created_at=created_at):
            return max(status.since, at, created_at)
        case Cluster(changed_at=at, created_at=created_at):
            return max(at, created_at)
