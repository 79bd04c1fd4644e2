"""Implements the `metrics` actor, which collects a node's metrics on demand, for example to serve `/metrics`.

The first request starts the background tracking of event loop delay and, on the leader, of the tasks of all services.
After that, a request needs no scan of the store. Tracking stops after `IDLE_TIMEOUT_S` without requests, so an
unmonitored cluster has no overhead.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from importlib.resources import files
from typing import TYPE_CHECKING

import trio

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.ingress.messages import ProxyStatus, ReadProxyStatus
from swarm.actors.meters import EVENT_LOOP_DELAY_BUCKETS_S, Histogram
from swarm.actors.store.messages import WatchStore
from swarm.actors.web import families, ingress_families
from swarm.actors.web.exposition import (
    OPENMETRICS_CONTENT_TYPE,
    PLAIN_TEXT_CONTENT_TYPE,
    MetricFamily,
    render_metrics,
    wants_openmetrics,
)
from swarm.actors.web.health import explain_not_ready
from swarm.classes import frozen
from swarm.executors.capabilities import PullsImages
from swarm.http.routes import NOT_FOUND, Route
from swarm.http.values import JSON_CONTENT_TYPE, HandlerResult, HttpRequest, Response
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.message import Request
from swarm.runtime.ref import Ref
from swarm.runtime.turn import Turn
from swarm.wire.messages.node import NodeStatusView

if TYPE_CHECKING:
    from swarm.actors.web.leader_metrics import LeaderMetrics

log = logging.getLogger(__name__)

IDLE_TIMEOUT_S = 600.0
"""Seconds without a request after which tracking stops. This is longer than any common scrape interval."""
LOOP_PROBE_INTERVAL_S = 0.1
"""Seconds between measurements of the event loop's delay."""
STORE_WATCH_WINDOW = 1024
"""The number of committed batches that may queue up during the initial task count."""
RETRY_DELAY_S = 1.0
INITIAL_COUNT_TIMEOUT_S = 5.0
"""Seconds that a request waits for the initial task count."""
PROXY_TIMEOUT_S = 3.0
"""Seconds that a request waits for the proxy's counters."""
COLLECT_TIMEOUT_S = 9.0
"""Seconds to wait for the metrics. Prometheus times out after 10 seconds."""
MONITORING_FILE_TYPES = {"alerts.yml": "application/yaml", "dashboard.json": JSON_CONTENT_TYPE}
"""The content types of the Prometheus alert rules and the Grafana dashboard that match this version's metrics."""
TASK_ACTOR_SEGMENT = "/task/"
"""The segment in an actor's path that marks the actor as the supervisor of a single task."""


@frozen
class CollectMetrics(Request[tuple[MetricFamily, ...]]):
    """A request for all of this node's metrics."""


class MetricsCollector(Actor):
    """The actor that handles `CollectMetrics` requests."""

    def __init__(
        self,
        node: NodeContext,
        read_status: Callable[[], Awaitable[NodeStatusView]],
        find_manager: Callable[[], ManagerContext | None],
        images: Sequence[PullsImages] = (),
        proxy: Ref | None = None,
    ) -> None:
        """Create the collector.

        `read_status` returns what `swarm status` shows. `find_manager` returns the node's manager context, or None on a
        worker or a manager that is still starting. `images` are the node's executors that pull images, and `proxy` is
        the node's `proxy` actor.
        """
        self._node = node
        self._read_status = read_status
        self._find_manager = find_manager
        self._images = images
        self._proxy = proxy
        self._delay = Histogram(EVENT_LOOP_DELAY_BUCKETS_S)
        self._last_request_at = 0.0
        self._is_measuring_loop_delay = False
        self._watched_manager: ManagerContext | None = None
        """The manager context whose store is being watched."""
        self._counting = trio.CancelScope()
        self._leader_metrics: LeaderMetrics | None = None
        self._counted = trio.Event()

    @handles(CollectMetrics)
    def collect(self, request: CollectMetrics, turn: Turn[tuple[MetricFamily, ...]]) -> None:
        """Reply with the metrics, starting background tracking if it is not running yet."""
        self._last_request_at = trio.current_time()
        if not self._is_measuring_loop_delay:
            self._is_measuring_loop_delay = True
            self.job(self._measure_loop_delay)
        self.answer_in_job(turn, self._collect_families)

    async def _collect_families(self) -> tuple[MetricFamily, ...]:
        node = self._node
        status, usage = await self._read_status(), await node.ports.measure_usage(node.state)
        collected = [
            *families.collect_node_metrics(
                status, explain_not_ready(status), usage, self._measure_queues(), self._delay
            )
        ]
        if self._images:
            pulled = sum(counts.images_pulled for counts in self._images)
            collected += families.collect_image_metrics(pulled, sum(counts.pulls_failed for counts in self._images))
        if self._proxy is not None:
            # If the proxy does not respond, report it as down and still return the node's other metrics.
            try:
                proxy_status = await self._proxy.ask(ReadProxyStatus(), timeout_s=PROXY_TIMEOUT_S)
            except SwarmError:
                proxy_status = ProxyStatus(is_wanted=True)
            collected += ingress_families.collect_proxy_metrics(proxy_status)
        manager = self._find_manager()
        if manager is not None:
            collected += families.collect_manager_metrics(status, node.meters, usage)
        if manager is None or status.leader != node.node_id:
            self._stop_counting_tasks()
        elif (leader_metrics := await self._get_leader_metrics(manager)) is not None:
            collected += await leader_metrics.collect(manager, node.meters)
        return tuple(collected)

    def _measure_queues(self) -> Mapping[str, int]:
        """Return the number of queued messages per actor. The per-task actors are summed into one entry."""
        lengths: Counter[str] = Counter()
        for path, length in self.scope.iter_queue_lengths():
            name, is_task, _ = path.removeprefix(f"{self.scope.path}/").partition(TASK_ACTOR_SEGMENT)
            lengths[f"{name}{TASK_ACTOR_SEGMENT.rstrip('/')}" if is_task else name] += length
        return lengths

    # --- background tracking ---------------------------------------------------------------------------------------
    async def _measure_loop_delay(self) -> None:
        """Measure how late a timer fires, until there has been no request for `IDLE_TIMEOUT_S`."""
        while trio.current_time() < self._last_request_at + IDLE_TIMEOUT_S:
            due = trio.current_time() + LOOP_PROBE_INTERVAL_S
            await trio.sleep_until(due)
            self._delay.observe(trio.current_time() - due)
        self._is_measuring_loop_delay = False

    async def _get_leader_metrics(self, manager: ManagerContext) -> LeaderMetrics | None:
        """Return the leader's tracked metrics, or None if the initial count takes too long."""
        if self._watched_manager is not manager:
            self._stop_counting_tasks()
            self._watched_manager, self._counting = manager, self.job(self._maintain_task_counts, manager)
        with trio.move_on_after(INITIAL_COUNT_TIMEOUT_S):
            await self._counted.wait()
        return self._leader_metrics

    def _stop_counting_tasks(self) -> None:
        """Stop counting and discard the counts, after an idle timeout or when this manager is no longer the leader."""
        self._counting.cancel()
        self._watched_manager = self._leader_metrics = None
        self._counted = trio.Event()

    async def _maintain_task_counts(self, manager: ManagerContext) -> None:
        """Keep the counts up to date for as long as requests keep arriving."""
        while trio.current_time() < self._last_request_at + IDLE_TIMEOUT_S:
            try:
                await self._count_tasks_and_watch_store(manager)
            except (SwarmError, trio.EndOfChannel) as error:  # the watch fell behind, or the manager is stopping
                log.debug("the store watch for task metrics ended; recounting the tasks: %s", error)
                await trio.sleep(RETRY_DELAY_S)
        self._stop_counting_tasks()

    async def _count_tasks_and_watch_store(self, manager: ManagerContext) -> None:
        from swarm.actors.web.leader_metrics import LeaderMetrics  # `manager_code.py` has loaded it

        async with manager.store.stream(WatchStore(), window=STORE_WATCH_WINDOW) as store_changes:
            view = (await store_changes.receive()).view
            tracked = LeaderMetrics(view, manager.clock.now())
            for _ in tracked.tally.build(view):
                await trio.lowlevel.checkpoint()
            self._leader_metrics = tracked
            self._counted.set()
            while (until := self._last_request_at + IDLE_TIMEOUT_S) > trio.current_time():
                with trio.move_on_at(until):
                    tracked.apply(await store_changes.receive())


class MetricsHandlers:
    """The handlers for `/metrics`, which Prometheus and compatible tools scrape, and for its accompanying files."""

    def __init__(self, metrics: Ref) -> None:
        self._metrics = metrics

    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/metrics", self.get_metrics)
        yield Route("GET", "/metrics/{file}", self.get_file)

    async def get_metrics(self, request: HttpRequest) -> HandlerResult:
        """Return all of this node's metrics in the format that the client prefers."""
        collected = await self._metrics.ask(CollectMetrics(), timeout_s=COLLECT_TIMEOUT_S)
        openmetrics = wants_openmetrics(request.header("Accept"))
        type = OPENMETRICS_CONTENT_TYPE if openmetrics else PLAIN_TEXT_CONTENT_TYPE
        return Response(200, (("Content-Type", type),), render_metrics(collected, openmetrics=openmetrics).encode())

    async def get_file(self, request: HttpRequest) -> HandlerResult:
        """Return the Prometheus alert rules or the Grafana dashboard."""
        name = request.parameters["file"]
        if name not in MONITORING_FILE_TYPES:
            return NOT_FOUND
        return Response(
            200, (("Content-Type", MONITORING_FILE_TYPES[name]),), (files(__package__) / "files" / name).read_bytes()
        )
