"""Keeps the cluster's most recent events, which are derived from the Raft log entries. Pure.

Every manager records the same events at the same positions, so a client can resume reading on any manager. After a
restart, the journal contains only the events of the replayed log entries. Task events have a separate limit, so that a
large deployment does not evict the record of what operators did.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import TypeAlias

from attrs import define, evolve, field

from swarm.model.alerts import Alert, Webhook
from swarm.model.audit import AuditPage
from swarm.model.backups.operations import BackupOperation
from swarm.model.backups.repositories import Backup, BackupRepository
from swarm.model.backups.targets import BackupTarget
from swarm.model.certificates import AcmeAccount, AcmeRateBucket, HostCertificate
from swarm.model.changes import Change, Delete, Kind, Transaction, Update
from swarm.model.events import Event
from swarm.model.failures import TaskFailure
from swarm.model.features import Feature
from swarm.model.ids import Instant, Version
from swarm.model.objects import NEVER, Cluster, ClusterFile, Network, Node, Revision, Service, Task, Volume
from swarm.model.stacks import Release, Stack, StackPart, StackPaths
from swarm.model.states import TaskState
from swarm.model.store.view import StoreView
from swarm.model.versions import compute_transaction_version
from swarm.model.volumes.csi import CsiVolume
from swarm.model.volumes.inventory import DataMount
from swarm.plan.audit.records import find_audit_record
from swarm.plan.cluster_events import (
    EVENT_KINDS,
    ClusterEvent,
    EventAction,
    EventSubject,
    add_audited_events,
    build_events,
    is_exec_recorded,
    reconstruct_events,
)

JOURNAL_EVENTS_MAX = 5_000
"""The maximum number of task events to keep. The same limit applies separately to all other events. An event takes
about 1 KB.
"""

EventPosition: TypeAlias = tuple[int, int]
"""An event's position: the index of its Raft log entry, and its sequence number within that entry."""
START_POSITION: EventPosition = (0, 0)
EventBuffer: TypeAlias = deque[tuple[EventPosition, ClusterEvent]]
"""A bounded buffer of events with their positions.

The position is copied into an event only when it is read, because most events are evicted unread.
"""


@define
class Journal:
    """The recent events of one store."""

    begins_after: Version = Version(0)
    """The log index of the snapshot from which the store was loaded."""
    _tasks: EventBuffer = field(factory=lambda: deque(maxlen=JOURNAL_EVENTS_MAX))
    _others: EventBuffer = field(factory=lambda: deque(maxlen=JOURNAL_EVENTS_MAX))
    _dropped: EventPosition = START_POSITION
    """The position of the newest event that has been evicted."""
    _now: Instant = NEVER
    """The latest timestamp seen in a log entry."""

    def record(
        self, view: StoreView, transactions: Sequence[Transaction], changes: Iterable[Event], index: Version
    ) -> None:
        """Record the events for the changes of one applied log entry. `view` is the state after that entry."""
        relevant = [change for change in changes if _may_produce_event(change)]
        if not relevant:
            return
        removals = {}
        if any(change.after is None for change in relevant):
            removals = {change.id: change for group in transactions for change in group if type(change) is Delete}
        self._now = max(
            [timestamp for change in relevant if (timestamp := _get_change_time(change, removals))], default=self._now
        )
        # An operator's transaction has a log entry to itself, so if anything changed, that transaction was applied.
        record = find_audit_record(transactions[0]) if len(transactions) == 1 else None
        events = build_events(view, relevant, self._now)
        for number, event in enumerate(events if record is None else add_audited_events(events, record), start=1):
            removal = removals.get(event.id)
            if removal is not None and removal.by:
                event = evolve(event, by=removal.by)
            buffer = self._tasks if event.subject == EventSubject.TASK else self._others
            if len(buffer) == JOURNAL_EVENTS_MAX:
                self._dropped = max(self._dropped, buffer[0][0])
            buffer.append(((index, number), event))

    @property
    def newest(self) -> EventPosition:
        """The position of the newest event. If no event has been recorded since the store was loaded, the position of
        the snapshot.
        """
        return max([buffer[-1][0] for buffer in (self._tasks, self._others) if buffer], default=(self.begins_after, 0))

    def has_all_events_after(self, position: EventPosition) -> bool:
        """Return True if the journal still has every event after this position."""
        return position >= self._dropped and position[0] >= self.begins_after

    def list_after(self, position: EventPosition) -> list[ClusterEvent]:
        """Return the events after this position, in order. The cost is proportional to the number of events returned."""
        events = [*_iter_newer_events(self._tasks, position), *_iter_newer_events(self._others, position)]
        return sorted(events, key=get_event_position)

    def list_since(self, view: StoreView, since: Instant) -> list[ClusterEvent]:
        """Return the events since the time `since`, in order.

        Events that are too old to be in the journal are reconstructed from the objects in the store. Removals cannot be
        reconstructed that way, so old removal events are missing.
        """
        return self._add_reconstructed_events(
            view, since, [event for event in self.list_after(START_POSITION) if event.at >= since]
        )

    def list_latest(self, view: StoreView, count: int) -> list[ClusterEvent]:
        """Return the last `count` task events and the last `count` other events, merged in chronological order."""
        tasks, others = (
            [*map(_attach_position, islice(reversed(buffer), count))] for buffer in (self._tasks, self._others)
        )
        if len(others) < count:
            others = self._add_reconstructed_events(view, NEVER, others)[-count:]
        return sorted([*tasks, *others], key=lambda event: (event.at, get_event_position(event)))

    def _add_reconstructed_events(
        self, view: StoreView, since: Instant, recorded_events: list[ClusterEvent]
    ) -> list[ClusterEvent]:
        if self.has_all_events_after(START_POSITION):
            return recorded_events
        recorded_keys = {_make_dedup_key(event) for event in recorded_events}
        traces = [event for event in reconstruct_events(view, since) if _make_dedup_key(event) not in recorded_keys]
        return sorted([*traces, *recorded_events], key=lambda event: event.at)


def set_volume_timestamps(transactions: tuple[Transaction, ...], now: Instant) -> tuple[Transaction, ...]:
    """Return the transactions with `changed_at` set to `now` on the volumes that they update.

    Volume events take their time from this field, because Raft log entries have no timestamp.
    """

    def set_timestamp(change: Change) -> Change:
        if type(change) is not Update or type(change.object) is not Volume:
            return change
        # A manager running an earlier release would drop the field, so set it only in changes that such a manager never
        # receives.
        if compute_transaction_version((change,)) < Feature.VOLUME_GENERATIONS:
            return change
        return evolve(change, object=evolve(change.object, changed_at=now))

    return tuple([tuple(map(set_timestamp, group)) for group in transactions])


def get_event_position(event: ClusterEvent) -> EventPosition:
    return event.index, event.number


def _make_dedup_key(event: ClusterEvent) -> tuple[object, ...]:
    """Return a key that is the same for a recorded event and for its reconstruction from the store."""
    if event.action == EventAction.CREATE:  # a node's event is emitted some time after its creation
        return event.subject, event.name, event.born_at
    return event.subject, event.action, event.name, event.at, event.text


def _attach_position(entry: tuple[EventPosition, ClusterEvent]) -> ClusterEvent:
    (index, number), event = entry
    return evolve(event, index=Version(index), number=number)


def _iter_newer_events(buffer: EventBuffer, position: EventPosition) -> Iterator[ClusterEvent]:
    for entry in reversed(buffer):
        if entry[0] <= position:
            return
        yield _attach_position(entry)


def _may_produce_event(change: Event) -> bool:
    """Return True if this change could produce an event.

    Most changes are state transitions of starting tasks. They are filtered out early because one log entry can contain
    thousands.
    """
    if change.kind is not Kind.TASK:
        return change.kind in EVENT_KINDS
    before, after = change.before, change.after
    if not isinstance(after, Task) or after.status.state < TaskState.RUNNING:
        return False
    return (
        not isinstance(before, Task) or before.status.state is not after.status.state or is_exec_recorded(before, after)
    )


def _get_change_time(change: Event, removals: dict[str, Delete]) -> Instant:
    """Return the time of a change according to the leader's clock, or `NEVER` if the change has no timestamp."""
    match change.after:
        case None | AuditPage():
            removal = removals.get(change.object.id)
            return NEVER if removal is None else removal.at
        case Task(status=status, last_program=last):
            return max(status.applied_at, NEVER if last is None else last.at)
        case Service(updated_at=at) | Revision(created_at=at) | ClusterFile(created_at=at) | Network(created_at=at):
            return at
        case Release(created_at=created_at, phase_at=phase_at, finished_at=at):
            return max(at, phase_at, created_at)
        case Stack(created_at=at) | StackPart(created_at=at):
            return at
        case TaskFailure(at=at) | Volume(changed_at=at) | CsiVolume(created_at=at):
            return at
        case Alert(fired_at=fired_at, resolved_at=at):
            return at or fired_at
        case Webhook(created_at=created_at, attempted_at=at):
            return max(at, created_at)
        case HostCertificate(changed_at=at):
            return at
        case BackupOperation(created_at=created_at, started_at=started_at, finished_at=finished_at):
            return max(created_at, started_at, finished_at)
        case AcmeAccount() | AcmeRateBucket() | BackupTarget() | BackupRepository() | Backup() | DataMount():
            return NEVER
        case StackPaths():
            return NEVER
        case Node(status=status, changed_at=at, created_at=created_at):
            return max(status.since, at, created_at)
        case Cluster(changed_at=at, created_at=created_at):
            return max(at, created_at)
