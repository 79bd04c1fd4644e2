"""Streams the whole cluster to programs that show it: everything once, then what changed.

`Touched` collects the ids of everything that may look different, and `changes` turns them into views. The cost of
an item follows the size of the change. Changes are gathered for a moment, not sent at each commit. Without a reader,
nothing runs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

import trio
from attrs import define, evolve, field

from swarm.actors.control.requests import READ_TIMEOUT_S
from swarm.actors.control.streams.progress import PAUSE_SHARE, keep_following
from swarm.actors.control.views import bare_service_view, listed_node_view, listed_task_view, service_view
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.render_fallback import shown
from swarm.actors.set_aside import SetAside
from swarm.actors.store.messages import Committed, WatchStore
from swarm.model.changes import Kind
from swarm.model.events import Event
from swarm.model.ids import Instant, NodeId, ServiceId, TaskId
from swarm.model.objects import Node, Service, Task
from swarm.model.states import NodeState
from swarm.model.store.view import StoreView
from swarm.plan.cluster_events import KINDS
from swarm.plan.journal import BEGINNING, Journal
from swarm.plan.progress.counts import FAILING_S, keeps_failing
from swarm.plan.usage import EVERYTHING, Usages
from swarm.ports.clock import Clock
from swarm.runtime.ref import Inlet, Ref, Sink
from swarm.wire.messages.control import ServiceView
from swarm.wire.messages.overview import ClusterChanges

WATCHED = WatchStore(KINDS)
COUNTED_MAX = 2_000
"""Tasks that are counted for the services of one item, unless a single service has more."""
GATHER_S = 0.2
"""Seconds in which changes are gathered into one item. Nobody would notice a shorter time."""
MEMBERS_S = 2.0
"""Seconds between checks of what the store does not hold: managers out of reach, and services set aside."""
VIEWS_MAX = 250
"""Nodes, services and tasks of one item. Making them takes a few milliseconds, and other work runs between two items."""
EVENTS_MAX = 500
"""Events of one item, the newest. At the beginning, as many of tasks and of everything else."""


@define
class Touched:
    """The ids of nodes, services and tasks that may look different, or be gone."""

    nodes: set[NodeId] = field(factory=set)
    services: set[ServiceId] = field(factory=set)
    tasks: set[TaskId] = field(factory=set)

    def __bool__(self) -> bool:
        return bool(self.nodes or self.services or self.tasks)

    @staticmethod
    def everything(view: StoreView) -> Touched:
        """Every node, service and task."""
        return Touched(
            {node.id for node in view.nodes()},
            {service.id for service in view.services()},
            {task.id for task in view.tasks()},
        )

    def add(self, view: StoreView, events: Iterable[Event]) -> None:
        """Add the effects of a committed batch. `view` is the state after it."""
        for event in events:
            match event.object:
                case Task() as task:
                    self.tasks.add(task.id)
                    self.services.add(task.service_id)  # its counts
                    if task.node_id:
                        self.nodes.add(task.node_id)
                case Service() as service:
                    self.services.add(service.id)
                case Node() as node:
                    self._add_node(view, node, event)

    def _add_node(self, view: StoreView, node: Node, event: Event) -> None:
        self.nodes.add(node.id)
        before, after = event.before, event.after
        if not isinstance(before, Node) or not isinstance(after, Node):
            return
        if before.description.hostname != after.description.hostname:
            self.tasks.update(task.id for task in view.tasks_of_node(node.id))  # they show it
        if NodeState.DOWN in (before.status.state, after.status.state) and before.status.state != after.status.state:
            self.services.update(task.service_id for task in view.tasks_of_node(node.id))


def changes(
    view: StoreView,
    touched: Touched,
    raft: RaftStatusView | None,
    aside: SetAside,
    now: Instant,
    *,
    begins: bool = False,
) -> Iterator[ClusterChanges]:
    """The present state of what was touched, in items of limited size. All but the last have `more`.

    The view may become newer between two items. What changed then is touched again, and follows later.
    """
    ids = [*((Kind.NODE, id) for id in touched.nodes), *((Kind.SERVICE, id) for id in touched.services)]
    ids += ((Kind.TASK, id) for id in touched.tasks)
    start = 0
    while not start or start < len(ids):
        end = start + _share(view, ids[start : start + VIEWS_MAX])
        found = [(id, _stored(view, kind, id)) for kind, id in ids[start:end]]
        yield ClusterChanges(
            tuple(listed_node_view(view, each, raft) for _, each in found if isinstance(each, Node)),
            tuple(_service(view, each, aside) for _, each in found if isinstance(each, Service)),
            tuple(listed_task_view(view, each) for _, each in found if isinstance(each, Task)),
            gone=tuple(id for id, each in found if each is None),
            begins=begins and not start,
            more=end < len(ids),
            failing=tuple(id for id, each in found if isinstance(each, Service) and _is_failing(view, each, now)),
            now=now,
        )
        start = max(1, end)


def _service(view: StoreView, service: Service, aside: SetAside) -> ServiceView:
    return shown(
        service.id,
        lambda: service_view(view, service, aside.why(service.id)),
        lambda why: bare_service_view(service, why),
    )


def _is_failing(view: StoreView, service: Service, now: Instant) -> bool:
    return shown(service.id, lambda: keeps_failing(view, service, now), lambda why: False)


def _share(view: StoreView, ids: Sequence[tuple[Kind, str]]) -> int:
    """How many of these one item takes. A service costs a look at each of its tasks."""
    counted = 0
    for number, (kind, id) in enumerate(ids):
        counted += view.count_tasks_of_service(ServiceId(id)) if kind is Kind.SERVICE else 0
        if counted > COUNTED_MAX and number:
            return number
    return len(ids)


def _stored(view: StoreView, kind: Kind, id: str) -> Node | Service | Task | None:
    match kind:
        case Kind.NODE:
            return view.node(NodeId(id))
        case Kind.SERVICE:
            return view.service(ServiceId(id))
    return view.task(TaskId(id))


async def follow_cluster(
    store: Ref,
    raft: Ref,
    journal: Callable[[], Journal],
    clock: Clock,
    sink: Sink[ClusterChanges],
    aside: SetAside,
    usages: Usages,
) -> None:
    """Send the whole state, then changes, until the reader leaves."""

    async def serve(inlet: Inlet[Committed]) -> None:
        touched, begins, unseen, sent_until, measured = Touched(), True, _Unseen(aside), BEGINNING, 0.0
        while True:
            committed: Committed | None = None
            with trio.move_on_after(MEMBERS_S):
                committed = await inlet.receive()
            if committed is not None:
                view = committed.view
                if begins:
                    touched = Touched.everything(view)
                touched.add(view, committed.events)
            status = await raft.ask(GetRaftStatus(), timeout_s=READ_TIMEOUT_S)
            unseen.add(status, touched, clock.now())
            kept = journal()
            events = kept.latest(view, EVENTS_MAX) if begins else kept.after(sent_until)[-EVENTS_MAX:]
            sent_until = kept.newest
            began = clock.monotonic()
            usages.watch([EVERYTHING], began)
            used, measured = usages.since(measured), began
            if not touched and not events and not begins and not used:
                continue
            for item in changes(view, touched, status, aside, clock.now(), begins=begins):
                unseen.note(item)
                await sink.send(item if item.more else evolve(item, events=tuple(events), usages=used))
            touched, begins = Touched(), False
            with trio.move_on_after(max(GATHER_S, PAUSE_SHARE * (clock.monotonic() - began))):
                while True:
                    committed = await inlet.receive()
                    touched.add(committed.view, committed.events)

    await keep_following(store, WATCHED, sink, serve)


class _Unseen:
    """Notices changes that are not in the store."""

    def __init__(self, aside: SetAside) -> None:
        self._aside = aside
        self._members: dict[NodeId, tuple[bool, bool]] = {}
        self._services: frozenset[str] = frozenset()
        self._calm_at: dict[str, Instant] = {}
        """When services that keep failing will have stopped, unless another task fails."""

    def note(self, item: ClusterChanges) -> None:
        """Note what a reader gets."""
        for view in item.services:
            self._calm_at.pop(view.service.id, None)
        self._calm_at |= dict.fromkeys(item.failing, Instant(item.now + FAILING_S))

    def add(self, raft: RaftStatusView, touched: Touched, now: Instant) -> None:
        """Add what has changed since the last time."""
        members = {one.node_id: (one.leader, one.reachable) for one in raft.members}
        touched.nodes.update(id for id, _ in members.items() ^ self._members.items())
        services = self._aside.ids
        touched.services.update(ServiceId(id) for id in services ^ self._services)
        self._members, self._services = members, services
        for id in [id for id, at in self._calm_at.items() if at <= now]:
            del self._calm_at[id]
            touched.services.add(ServiceId(id))
