"""The actor `metrics`: collects a node's numbers when somebody asks for them, as at `/metrics`.

The first request starts what has to be followed: the event loop's delays and, on the leader, the tasks of all services.
From then on an answer costs no walk over the store. Without requests for `IDLE_S`, this ends, so that a cluster that is not
monitored pays nothing.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from importlib.resources import files

import trio
from attrs import frozen

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.meters import LOOP_S, Histogram
from swarm.actors.store.messages import WatchStore
from swarm.actors.web import families
from swarm.actors.web.exposition import OPENMETRICS_TYPE, PLAIN_TYPE, MetricFamily, wants_openmetrics, written
from swarm.actors.web.health import why_not_ready
from swarm.executors.capabilities import PullsImages
from swarm.http.routes import NOT_FOUND, Route
from swarm.http.values import JSON_TYPE, Answer, HttpRequest, Response
from swarm.plan.progress.tally import Tally
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.messages.node import NodeStatusView

log = logging.getLogger(__name__)

IDLE_S = 600.0
"""More than the longest usual time between two scrapes."""
TICK_S = 0.1
"""Seconds between measurements of the event loop's delay."""
WINDOW = 1024
"""Committed batches that may wait while the tasks are counted for the first time."""
RETRY_S = 1.0
TALLY_S = 5.0
"""Seconds that a request waits for the first count."""
TIMEOUT_S = 9.0
"""Prometheus gives up after 10 s."""
FILES = {"alerts.yml": "application/yaml", "dashboard.json": JSON_TYPE}
"""Rules for Prometheus and a dashboard for Grafana, which belong to this version's metrics."""
TASK_ACTORS = "/task/"
"""In the paths of actors that supervise one task each."""


@frozen
class Collect(Request[tuple[MetricFamily, ...]]):
    """Get all of this node's numbers."""


class Metrics(Actor):
    """Answers `Collect`."""

    def __init__(
        self,
        node: NodeContext,
        read_status: Callable[[], Awaitable[NodeStatusView]],
        find_manager: Callable[[], ManagerContext | None],
        images: Sequence[PullsImages] = (),
    ) -> None:
        """`read_status` returns what `swarm status` shows, and `find_manager` the manager side of the node: None on a worker,
        and on a manager that is starting. `images` are the node's executors that pull images."""
        self._node = node
        self._read_status = read_status
        self._find_manager = find_manager
        self._images = images
        self._delay = Histogram(LOOP_S)
        self._asked_at = 0.0
        self._ticking = False
        self._following: ManagerContext | None = None
        """The manager scope whose store is followed."""
        self._counting = trio.CancelScope()
        self._tally: Tally | None = None
        self._counted = trio.Event()

    @on(Collect)
    def collect(self, request: Collect, turn: Turn[tuple[MetricFamily, ...]]) -> None:
        """Answer when the first count is complete."""
        self._asked_at = trio.current_time()
        if not self._ticking:
            self._ticking = True
            self.job(self._watch_loop)
        self.answer_in_job(turn, self._collect)

    async def _collect(self) -> tuple[MetricFamily, ...]:
        node = self._node
        status, usage = await self._read_status(), await node.ports.usage(node.state)
        found = [*families.of_node(status, why_not_ready(status), usage, self._queues(), self._delay)]
        if self._images:
            pulled = sum(each.images_pulled for each in self._images)
            found += families.of_images(pulled, sum(each.pulls_failed for each in self._images))
        manager = self._find_manager()
        if manager is not None:
            found += families.of_manager(status, node.meters, usage)
        if manager is None or status.leader != node.node_id:
            self._stop_counting()
        elif (tally := await self._tally_of(manager)) is not None:
            found += families.of_leader(manager.view(), tally, node.meters, len(manager.aside))
            found += families.of_usage(manager.view(), manager.usages)
            found += families.collect_volume_metrics(manager.view(), manager.clock.now())
        return tuple(found)

    def _queues(self) -> Mapping[str, int]:
        """Queued messages by actor. Those that supervise one task each are one sum."""
        found: Counter[str] = Counter()
        for path, length in self.scope.queues():
            name, is_task, _ = path.removeprefix(f"{self.scope.path}/").partition(TASK_ACTORS)
            found[f"{name}{TASK_ACTORS.rstrip('/')}" if is_task else name] += length
        return found

    # --- what is followed ------------------------------------------------------------------------------------------
    async def _watch_loop(self) -> None:
        """Measure how late a timer wakes, until nobody has asked for long."""
        while trio.current_time() < self._asked_at + IDLE_S:
            due = trio.current_time() + TICK_S
            await trio.sleep_until(due)
            self._delay.observe(trio.current_time() - due)
        self._ticking = False

    async def _tally_of(self, manager: ManagerContext) -> Tally | None:
        """The leader's counts; None if they take too long."""
        if self._following is not manager:
            self._stop_counting()
            self._following, self._counting = manager, self.job(self._follow, manager)
        with trio.move_on_after(TALLY_S):
            await self._counted.wait()
        return self._tally

    def _stop_counting(self) -> None:
        """Forget the counts: nobody has asked for long, or this manager no longer leads."""
        self._counting.cancel()
        self._following = self._tally = None
        self._counted = trio.Event()

    async def _follow(self, manager: ManagerContext) -> None:
        """Keep the counts up to date while somebody asks for them."""
        while trio.current_time() < self._asked_at + IDLE_S:
            try:
                await self._count(manager)
            except (SwarmError, trio.EndOfChannel) as error:  # it missed changes, or the manager scope is closing
                log.debug("counting starts over: %s", error)
                await trio.sleep(RETRY_S)
        self._stop_counting()

    async def _count(self, manager: ManagerContext) -> None:
        async with manager.store.stream(WatchStore(), window=WINDOW) as inlet:
            view, tally = (await inlet.receive()).view, Tally()
            for _ in tally.build(view):
                await trio.lowlevel.checkpoint()
            self._tally = tally
            self._counted.set()
            while (until := self._asked_at + IDLE_S) > trio.current_time():
                with trio.move_on_at(until):
                    batch = await inlet.receive()
                    tally.apply(batch.events, batch.index)


class Scrapes:
    """`/metrics`, for Prometheus and programs that read its formats, and the files that come with it."""

    def __init__(self, metrics: Ref) -> None:
        self._metrics = metrics

    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/metrics", self.metrics)
        yield Route("GET", "/metrics/{file}", self.file)

    async def metrics(self, request: HttpRequest) -> Answer:
        """All numbers of this node, in the format that the client prefers."""
        found = await self._metrics.ask(Collect(), timeout_s=TIMEOUT_S)
        openmetrics = wants_openmetrics(request.header("Accept"))
        type = OPENMETRICS_TYPE if openmetrics else PLAIN_TYPE
        return Response(200, (("Content-Type", type),), written(found, openmetrics=openmetrics).encode())

    async def file(self, request: HttpRequest) -> Answer:
        """A file for the program that reads the metrics."""
        name = request.parameters["file"]
        if name not in FILES:
            return NOT_FOUND
        return Response(200, (("Content-Type", FILES[name]),), (files(__package__) / "files" / name).read_bytes())
