"""Streams the whole cluster to live views: first the full state, then the changes.

`DirtyIds` collects the IDs of everything that may have changed, and `build_change_items` turns them into views. Volumes
and backups are tracked in `storage.py`. The cost of an item is proportional to the size of the change. Changes are
batched briefly rather than sent on every commit. An item is sent at every poll even if it is empty, so that a client
can tell an idle cluster from a dead connection. Nothing runs while there is no subscriber.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import chain

import trio
from attrs import define, evolve, field

from swarm.actors.control.conditions import ConditionTracker
from swarm.actors.control.requests import READ_TIMEOUT_S
from swarm.actors.control.streams.progress import IDLE_TO_WORK_RATIO, serve_store_watch
from swarm.actors.control.streams.storage import StorageTracker
from swarm.actors.control.views import (
    build_fallback_service_view,
    build_node_view_with_fallback,
    build_service_view,
    build_task_view_with_fallback,
)
from swarm.actors.quarantine import QuarantineRegistry
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.render_fallback import render_or_fall_back
from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.alerts import Alert
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.reports.conditions import ObjectHealth
from swarm.model.stacks import Release
from swarm.model.states import NodeState
from swarm.model.store.node_names import format_author_name
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import EVENT_KINDS
from swarm.plan.conditions.rules import Problem
from swarm.plan.conditions.services import assess_outage
from swarm.plan.journal import START_POSITION, Journal
from swarm.plan.progress.counts import REPEATED_FAILURE_WINDOW_S, is_failing_repeatedly
from swarm.plan.usage import ALL_SERVICES, UsageTracker
from swarm.ports.clock import Clock
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Inlet, Ref, Sink
from swarm.wire.messages.control import ServiceView
from swarm.wire.messages.overview import ClusterChanges, ReleaseSummary

STORE_WATCH_REQUEST = WatchStore(EVENT_KINDS | {Kind.BACKUP_REPOSITORY, Kind.BACKUP})
SERVICE_TASKS_PER_STREAM_ITEM_MAX = 2_000
"""The maximum combined task count of all services in one stream item. A service that exceeds this limit is sent in a
separate item.
"""
RELEASE_CHANGES_SHOWN_MAX = 20
"""The maximum number of changes sent with a release. `swarm stack history` lists all of them."""
RELEASE_WEIGHT_IN_TASKS = 100
"""The number of tasks that a release counts as toward `SERVICE_TASKS_PER_STREAM_ITEM_MAX`. A release holds much more
text than other objects.
"""
BATCH_INTERVAL_S = 0.2
"""Seconds over which changes are batched into one stream item. A shorter interval would not be noticeable."""
POLL_INTERVAL_S = 2.0
"""Seconds between polls of state that is not in the store: unreachable managers, quarantined services and overdue
backups. It is also the interval of heartbeats.
"""
VIEWS_PER_STREAM_ITEM_MAX = 250
"""The maximum number of nodes, services and tasks in one stream item.

Building that many views takes a few milliseconds, and other work can run between items.
"""
EVENTS_PER_STREAM_ITEM_MAX = 500
"""The maximum number of events in one stream item; the newest are kept.

In the initial state, the limit applies separately to task events and to all other events.
"""


@define
class DirtyIds:
    """The IDs of the objects whose views may have changed, or that may have been deleted."""

    nodes: set[NodeId] = field(factory=set)
    services: set[ServiceId] = field(factory=set)
    tasks: set[TaskId] = field(factory=set)
    releases: set[str] = field(factory=set)
    alerts: set[str] = field(factory=set)

    def __bool__(self) -> bool:
        return bool(self.nodes or self.services or self.tasks or self.releases or self.alerts)

    @staticmethod
    def from_view(view: StoreView) -> DirtyIds:
        """Return a set that marks every node, service, task, release and firing alert as dirty."""
        return DirtyIds(
            {node.id for node in view.nodes()},
            {service.id for service in view.services()},
            {task.id for task in view.tasks()},
            {release.id for stack in view.stacks.all() for release in view.stacks.list_releases(stack.name)},
            {alert.id for alert in view.alerts.list_firing()},
        )

    def add(self, view: StoreView, events: Iterable[Event]) -> None:
        """Mark the objects affected by a committed batch as dirty. `view` is the state after the batch."""
        for event in events:
            match event.object:
                case Task() as task:
                    self.tasks.add(task.id)
                    self.services.add(task.service_id)  # the service's task counts change
                    if task.node_id:
                        self.nodes.add(task.node_id)
                case Service() as service:
                    self.services.add(service.id)
                case Node() as node:
                    self._add_node(view, node, event)
                case Release() as release:
                    self.releases.add(release.id)
                case Alert() as alert:
                    self.alerts.add(alert.id)

    def _add_node(self, view: StoreView, node: Node, event: Event) -> None:
        self.nodes.add(node.id)
        before, after = event.before, event.after
        if not isinstance(before, Node) or not isinstance(after, Node):
            return
        if before.description.hostname != after.description.hostname:
            self.tasks.update(task.id for task in view.tasks_of_node(node.id))  # task views include the hostname
        # A node that goes down or comes back changes the task counts of its services, and whether the state of its
        # tasks is known.
        if NodeState.DOWN in (before.status.state, after.status.state) and before.status.state != after.status.state:
            self.services.update(task.service_id for task in view.tasks_of_node(node.id))
            self.tasks.update(task.id for task in view.tasks_of_node(node.id) if task.is_on_node)


def build_change_items(
    view: StoreView,
    dirty: DirtyIds,
    raft: RaftStatusView | None,
    quarantine: QuarantineRegistry,
    now: Instant,
    *,
    is_initial: bool = False,
) -> Iterator[ClusterChanges]:
    """Yield the current state of the dirty objects in stream items of limited size. Every item except the last has its
    `more` flag set.

    The view may advance between two items. Anything that changes then is marked dirty again and sent later.
    """
    ids = [*((Kind.NODE, id) for id in sorted(dirty.nodes)), *((Kind.SERVICE, id) for id in sorted(dirty.services))]
    ids += ((Kind.TASK, id) for id in sorted(dirty.tasks))
    ids += ((Kind.RELEASE, id) for id in sorted(dirty.releases))
    ids += ((Kind.ALERT, id) for id in sorted(dirty.alerts))
    start = 0
    while not start or start < len(ids):
        end = start + _count_ids_that_fit_in_item(view, ids[start : start + VIEWS_PER_STREAM_ITEM_MAX])
        objects = [(id, _get_object(view, kind, id)) for kind, id in ids[start:end]]
        services = tuple(_build_service_view(view, obj, quarantine) for _, obj in objects if isinstance(obj, Service))
        yield ClusterChanges(
            tuple(build_node_view_with_fallback(view, obj, raft) for _, obj in objects if isinstance(obj, Node)),
            services,
            tuple(build_task_view_with_fallback(view, obj) for _, obj in objects if isinstance(obj, Task)),
            gone=tuple(id for id, obj in objects if obj is None),
            begins=is_initial and not start,
            has_conditions=is_initial and not start,
            more=end < len(ids),
            failing=tuple(id for id, obj in objects if isinstance(obj, Service) and _is_failing(view, obj, now)),
            releases=tuple(_summarize_release(view, obj) for _, obj in objects if isinstance(obj, Release)),
            now=now,
            is_extended=True,
            down=tuple(it.service.id for it in services if not it.running and _is_down(view, it.service, now)),
            alerts=tuple(obj for _, obj in objects if isinstance(obj, Alert)),
        )
        start = max(1, end)


def add_conditions(
    items: Iterable[ClusterChanges], slices: Iterator[tuple[ObjectHealth, ...]]
) -> Iterator[ClusterChanges]:
    """Yield the stream items of an update, with the changed conditions added.

    The first batch in `slices` is added to the update's last item. Each further batch follows in an item of its own.
    """
    for item in items:
        if not item.more:
            item = evolve(item, conditions=next(slices))
            for objects in slices:
                yield evolve(item, more=True)
                item = ClusterChanges(now=item.now, is_extended=True, conditions=objects)
        yield item


def _build_service_view(view: StoreView, service: Service, quarantine: QuarantineRegistry) -> ServiceView:
    return render_or_fall_back(
        service.id,
        lambda: build_service_view(view, service, quarantine.describe_reason(service.id)),
        lambda reason: build_fallback_service_view(service, reason),
    )


def _summarize_release(view: StoreView, release: Release) -> ReleaseSummary:
    listed = [evolve(step, after=()) for step in release.changes if step.is_listed]
    return ReleaseSummary(
        evolve(release, changes=tuple(listed[:RELEASE_CHANGES_SHOWN_MAX]), rollback_steps=(), parts=()),
        format_author_name(view, release.author),
        max(0, len(listed) - RELEASE_CHANGES_SHOWN_MAX),
    )


def _is_failing(view: StoreView, service: Service, now: Instant) -> bool:
    return render_or_fall_back(service.id, lambda: is_failing_repeatedly(view, service, now), lambda reason: False)


def _is_down(view: StoreView, service: Service, now: Instant) -> bool:
    return render_or_fall_back(
        service.id, lambda: isinstance(assess_outage(view, service, now), Problem), lambda reason: False
    )


def _count_ids_that_fit_in_item(view: StoreView, ids: Sequence[tuple[Kind, str]]) -> int:
    """Return how many of these IDs fit in one stream item. A service is weighted by its number of tasks."""
    counted = 0
    for number, (kind, id) in enumerate(ids):
        counted += view.count_tasks_of_service(ServiceId(id)) if kind is Kind.SERVICE else 0
        counted += RELEASE_WEIGHT_IN_TASKS if kind is Kind.RELEASE else 0
        if counted > SERVICE_TASKS_PER_STREAM_ITEM_MAX and number:
            return number
    return len(ids)


def _get_object(view: StoreView, kind: Kind, id: str) -> Node | Service | Task | Release | Alert | None:
    match kind:
        case Kind.NODE:
            return view.node(NodeId(id))
        case Kind.SERVICE:
            return view.service(ServiceId(id))
        case Kind.RELEASE:
            return view.stacks.find_release(id)
        case Kind.ALERT:
            alert = view.alerts.get(id)
            return None if alert is None or alert.resolved_number else alert
    return view.task(TaskId(id))


async def follow_cluster(
    store: Ref,
    raft: Ref,
    get_journal: Callable[[], Journal],
    clock: Clock,
    sink: Sink[ClusterChanges],
    quarantine: QuarantineRegistry,
    usages: UsageTracker,
) -> None:
    """Stream the full cluster state and then its changes, until the subscriber disconnects. Raises UNAVAILABLE once
    this manager is not the leader.
    """

    async def serve(inlet: Inlet[Committed]) -> None:
        view, begins = (await inlet.receive()).view, True
        touched, storage, unseen = DirtyIds.from_view(view), StorageTracker(), _NonStoreChangeTracker(quarantine)
        storage.mark_all(view)
        conditions = ConditionTracker(view, clock.now())
        sent_until, measured, next_poll_at = START_POSITION, 0.0, 0.0

        async def receive_commit() -> None:
            nonlocal view
            committed = await inlet.receive()
            view = committed.view
            touched.add(view, committed.events)
            storage.mark_events(view, committed.events)
            conditions.mark_events(committed.events)

        while True:
            status = await raft.ask(GetRaftStatus(), timeout_s=READ_TIMEOUT_S)
            # This actor outlives the leadership. A deposed leader would keep sending its frozen state as if it were live.
            if status.role != "leader":
                raise SwarmError(ErrorCode.UNAVAILABLE, "the manager is no longer the leader")
            unseen.mark_changes(status, touched, clock.now())
            journal = get_journal()
            events = (
                journal.list_latest(view, EVENTS_PER_STREAM_ITEM_MAX)
                if begins
                else journal.list_after(sent_until)[-EVENTS_PER_STREAM_ITEM_MAX:]
            )
            sent_until = journal.newest
            started_at = clock.monotonic()
            usages.watch([ALL_SERVICES], started_at)
            used, measured = usages.list_since(measured), started_at
            if is_poll := started_at >= next_poll_at:
                next_poll_at = started_at + POLL_INTERVAL_S
                storage.mark_next_sweep()
                conditions.mark_due(view, clock.now())
            if is_poll or touched or storage.is_dirty or conditions.is_dirty or events or used:
                items = build_change_items(view, touched, status, quarantine, clock.now(), is_initial=begins)
                if storage.is_dirty:
                    items = chain((evolve(it, more=True) for it in items), storage.build_items(view, clock.now()))
                for item in add_conditions(items, conditions.refresh(view, clock.now())):
                    unseen.record_sent(item)
                    await sink.send(item if item.more else evolve(item, events=tuple(events), usages=used))
                touched, begins = DirtyIds(), False
                # The pause grows with the time just spent, to limit the load on the leader.
                pause_s = max(BATCH_INTERVAL_S, IDLE_TO_WORK_RATIO * (clock.monotonic() - started_at))
                await _batch_commits(receive_commit, pause_s, clock, sink)
            if not (touched or storage.is_dirty or conditions.is_dirty):
                with trio.move_on_after(POLL_INTERVAL_S):
                    await receive_commit()

    await serve_store_watch(store, STORE_WATCH_REQUEST, sink, serve)


async def _batch_commits(
    receive_commit: Callable[[], Awaitable[None]], pause_s: float, clock: Clock, sink: Sink[ClusterChanges]
) -> None:
    """Collect commits for `pause_s` seconds. The pause after a large snapshot is long, so heartbeats continue in it."""
    while True:
        with trio.move_on_after(min(pause_s, POLL_INTERVAL_S)):
            while True:
                await receive_commit()
        pause_s -= POLL_INTERVAL_S
        if pause_s <= 0:
            return
        await sink.send(ClusterChanges(now=clock.now(), is_extended=True))


class _NonStoreChangeTracker:
    """A tracker for changes that produce no store event: changes in manager status, changes in quarantine, and services
    that stop failing.
    """

    def __init__(self, quarantine: QuarantineRegistry) -> None:
        self._quarantine = quarantine
        self._members: dict[NodeId, tuple[bool, bool]] = {}
        self._services: frozenset[str] = frozenset()
        self._failing_until: dict[str, Instant] = {}
        """For each failing service, the time at which it will no longer be considered failing, provided that no other
        task fails first.
        """

    def record_sent(self, item: ClusterChanges) -> None:
        """Record which services an outgoing item reports as failing."""
        for view in item.services:
            self._failing_until.pop(view.service.id, None)
        self._failing_until |= dict.fromkeys(item.failing, Instant(item.now + REPEATED_FAILURE_WINDOW_S))

    def mark_changes(self, raft: RaftStatusView, dirty: DirtyIds, now: Instant) -> None:
        """Add the nodes and services whose status has changed since the previous call to `dirty`."""
        members = {member.node_id: (member.leader, member.reachable) for member in raft.members}
        dirty.nodes.update(id for id, _ in members.items() ^ self._members.items())
        services = self._quarantine.ids
        dirty.services.update(ServiceId(id) for id in services ^ self._services)
        self._members, self._services = members, services
        for id in [id for id, deadline in self._failing_until.items() if deadline <= now]:
            del self._failing_until[id]
            dirty.services.add(ServiceId(id))
