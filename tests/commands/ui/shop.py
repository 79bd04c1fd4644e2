"""Provides a fake daemon with a small shop, whose database's node can be lost."""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import Any

import trio
from attrs import evolve

from swarm.model.ids import Instant, NodeId, RaftId, RevisionNumber, ServiceId, Slot, TaskId
from swarm.model.labels import STACK_LABEL
from swarm.model.logs import Stream
from swarm.model.objects import (
    ManagerStatus,
    Node,
    NodeStatus,
    RestartDetails,
    Revision,
    Service,
    Task,
    TaskStatus,
    Volume,
)
from swarm.model.reports.conditions import Condition, Effect, Level, ObjectHealth, Step, SubjectType
from swarm.model.reports.views import VolumeView
from swarm.model.specs import (
    DiskSpace,
    NodeDescription,
    ProcessSpec,
    ResourceRequirements,
    Resources,
    ServiceSpec,
    TaskSpec,
)
from swarm.model.states import NodeState, Role, TaskState
from swarm.model.usage import ClusterUsage, MachineUsage, NodeUsage, TaskUsage, UsageHistory, UsageSeries
from swarm.plan.cluster_events import ClusterEvent, EventAction, EventSubject
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import (
    FollowLogs,
    ListNodes,
    ListRevisions,
    LogItem,
    NodeView,
    ServiceExplanation,
    ServiceView,
    SlotExplanation,
    TaskView,
)
from swarm.wire.messages.events import EventBatch, FollowEvents
from swarm.wire.messages.node import TaskLogLine
from swarm.wire.messages.overview import ClusterChanges, VolumeSummary
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory

NOW = Instant(1_800_000_000.0)
MIB, GIB, HOUR_S = 2**20, 2**30, 3_600
CAUSE = "node w1 has been down for 3 minutes"
FENCE = "swarm node fence w1 --restore"
OLD_LINE = "ERROR order 7 & co: <b>no</b> stock"
LOG_LINES = (OLD_LINE, *(f'10.0.1.7 "GET /orders/{number} HTTP/1.1" 200' for number in range(6_000)))


def make_node(name: str, state: NodeState = NodeState.READY) -> NodeView:
    description = NodeDescription(name, resources=Resources(2 * 10**9, 4 * GIB))
    node = Node(NodeId(name), description=description, status=NodeStatus(state, address="10.0.0.2"))
    if name != "m1":
        return NodeView(node)
    manager = ManagerStatus(RaftId(1), "10.0.0.1:4242")
    return NodeView(evolve(node, role=Role.MANAGER, manager=manager, status=NodeStatus(state)), leader=True)


def make_service(name: str, running: int, desired: int) -> ServiceView:
    task = TaskSpec(ProcessSpec(("serve",)), resources=ResourceRequirements(Resources(0, 256 * MIB)))
    spec = ServiceSpec(name, task, labels={STACK_LABEL: "shop"})
    service = Service(ServiceId(f"id-{name}"), spec, revision=RevisionNumber(3), created_at=Instant(NOW - 600))
    return ServiceView(service, running, desired)


def make_task(service: str, slot: int, node: str) -> TaskView:
    task = Task(TaskId(f"{service}{slot}"), ServiceId(f"id-{service}"), RevisionNumber(3), Slot(slot), NodeId(node))
    status = TaskStatus(TaskState.RUNNING, running_at=Instant(NOW - 600))
    return TaskView(evolve(task, status=status), service, node, name=f"{service}.{slot}")


def make_effect(subject: SubjectType, id: str, kind: str, label: str) -> ObjectHealth:
    effect = Effect(subject, id.removeprefix("id-"), label)
    condition = Condition(kind, Level.ERROR, label, f"{id}: {CAUSE}", key=id, cause="w1", effect=effect)
    return ObjectHealth(subject, id, id, (condition,))


WEB, DB = make_service("shop_web", 2, 2), make_service("shop_db", 1, 1)
TASKS = (make_task("shop_web", 1, "m1"), make_task("shop_web", 2, "m1"), make_task("shop_db", 1, "w1"))
HEALTHY = ClusterChanges(
    (make_node("m1"), make_node("w1")),
    (WEB, DB),
    TASKS,
    usages=tuple(TaskUsage(view.task.id, 0.1, 60 * MIB) for view in TASKS),
    volumes=(VolumeSummary(VolumeView(Volume("pgdata"), ("w1",), ("shop_db",))),),
    begins=True,
    now=NOW,
    is_extended=True,
    has_conditions=True,
)
_STEPS = (Step("Start its daemon.", "swarm up", on="w1"), Step("Restore the backup, which loses 7 minutes.", FENCE))
NODE_LOSS = ClusterChanges(
    (make_node("w1", NodeState.DOWN),),
    (evolve(DB, running=0),),
    (evolve(TASKS[2], is_node_down=True),),
    now=NOW,
    is_extended=True,
    conditions=(
        make_effect(SubjectType.SERVICE, DB.service.id, "service-down", "down"),
        make_effect(SubjectType.VOLUME, "pgdata", "volume-lost", "node down"),
        ObjectHealth(
            SubjectType.NODE, "w1", "w1", (Condition("node-down", Level.ERROR, "down", CAUSE, key="w1", steps=_STEPS),)
        ),
    ),
)
RECOVERY = evolve(
    HEALTHY, begins=False, conditions=tuple(evolve(health, conditions=()) for health in NODE_LOSS.conditions)
)


class FakeShopDaemon:
    """With `is_older`, the leader has no usage history, and the nodes do not filter logs."""

    def __init__(self, *, is_older: bool = False) -> None:
        self._is_older = is_older
        self.log_requests: list[FollowLogs] = []
        self._send, self._receive = trio.open_memory_channel[ClusterChanges | SwarmError](10)

    async def change(self, item: ClusterChanges | SwarmError) -> None:
        """Send a change to the page, or end its stream with an error."""
        await self._send.send(item)

    async def get_link(self) -> FakeShopDaemon:
        return self

    async def ask(self, request: object, *, timeout_s: float) -> object:
        match request:
            case GetClusterUsage() | GetUsageHistory() if self._is_older:
                raise SwarmError(ErrorCode.INVALID, "unknown message")
            case GetClusterUsage():
                machine = MachineUsage(0.5, 2.0, GIB, 4 * GIB, (DiskSpace("/", 40 * GIB, 2 * GIB),))
                return ClusterUsage(nodes=(NodeUsage(NodeId("m1"), "m1", machine),))
            case GetUsageHistory(since=since):
                return _make_history(since)
            case ListRevisions():
                first = Revision(WEB.service.id, RevisionNumber(2), WEB.service.spec, Instant(NOW - 9 * HOUR_S))
                restart = evolve(first, number=RevisionNumber(3), created_at=Instant(NOW - 900))
                return evolve(restart, restart=RestartDetails()), evolve(first, release=7)
            case ListNodes():
                return HEALTHY.nodes
        return ServiceExplanation(
            DB, (SlotExplanation(TASKS[2], placed=False, text=f"waits: {CAUSE}", advice="add a node"),)
        )

    @asynccontextmanager
    async def stream(self, request: object) -> AsyncIterator[AsyncIterator[Any]]:
        items: AsyncGenerator[Any, None]
        if isinstance(request, FollowLogs):
            self.log_requests.append(request)
            items = self._iter_logs(request)
        else:
            items = _iter_failures() if isinstance(request, FollowEvents) else self._iter_changes()
        async with aclosing(items):
            yield items

    async def _iter_changes(self) -> AsyncGenerator[ClusterChanges, None]:
        yield evolve(HEALTHY, has_conditions=not self._is_older)
        async for item in self._receive:
            if isinstance(item, SwarmError):
                raise item
            yield item

    async def _iter_logs(self, request: FollowLogs) -> AsyncGenerator[LogItem, None]:
        for text in LOG_LINES[-(request.tail or len(LOG_LINES)) :]:
            if self._is_older or request.text in text:
                line = TaskLogLine(TASKS[0].task.id, NodeId("m1"), Stream.STDOUT, NOW, text.encode())
                yield LogItem(line, "shop_web.1.abcdefgh", "m1")
        await trio.sleep_forever()


async def _iter_failures() -> AsyncGenerator[EventBatch, None]:
    at = Instant(NOW - 5 * HOUR_S)
    failure = ClusterEvent(EventSubject.TASK, EventAction.FAIL, "old", "shop_web.1", at, text="out of memory")
    yield EventBatch(
        tuple(evolve(failure, id=name, attributes={"service": name}) for name in ("shop_web", "blog")), index=1
    )


def _make_history(since: float) -> UsageHistory:
    """Return a history with a leak that ended five hours ago, followed by a gap of half an hour."""
    start = int(since // 60 * 60)
    hours_ago = [(NOW - at) / HOUR_S for at in range(start, int(NOW), 60)]
    memory = [None if 4.5 < it < 5 else int(MIB * (500 - 95 * (it - 5) if 5 <= it < 9 else 120)) for it in hours_ago]
    series = (UsageSeries("", tuple(0.2 + 0.1 * math.sin(3 * it) for it in hours_ago), tuple(memory)),)
    return UsageHistory(Instant(start), 60, series, series)
