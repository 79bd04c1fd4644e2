"""Implements the leader's `certificate-issuer` actor, which schedules the work of obtaining and renewing certificates.

The work for each host name is a series of steps, such as checking the host's addresses or continuing an ACME order.
Each step runs in a background job, and a host never has two jobs at once. The hosts wait in a heap, ordered by the time
of their next step. A change in the store wakes only the hosts that it affects, so the cost depends on the number of
steps that are due, not on the number of hosts.

Hosts that have no certificate and are only repeating a failed address check wait in a second heap, and get at most half
of the jobs. A deployer can route thousands of host names that never respond, and their timeouts must not delay the
other hosts.
"""

from __future__ import annotations

import heapq
import logging
from collections.abc import Iterable
from math import inf

import trio

from swarm.actors.certificates.worker import CertificatePorts, CertificateWorker, HostTimers
from swarm.actors.store.messages import Committed, WatchStore
from swarm.backoff import compute_backoff_delay_s
from swarm.model.certificates import HostCertificate
from swarm.model.changes import Kind
from swarm.model.errors import SwarmError
from swarm.model.events import Event
from swarm.model.objects import Cluster, Service
from swarm.model.store.view import StoreView
from swarm.plan.certificates.steps import list_covered_hosts, needs_cleanup
from swarm.runtime.actor import Actor, handles
from swarm.runtime.turn import Turn

log = logging.getLogger(__name__)

STORE_WATCH_WINDOW = 256
JOBS_MAX = 64
"""The maximum number of hosts whose steps run at once. Most of a step is spent waiting for a host that does not answer."""
SLEEP_S_MAX = 6 * 3600.0
"""The maximum delay, in seconds, between two steps of a host. Delays are measured on the monotonic clock, which stops
while the machine is suspended, so a longer delay could end much too late.
"""
STORE_RETRY_DELAY_S, STORE_RETRY_DELAY_S_MAX = 2.0, 60.0
STORE_FAILURES_BEFORE_WARNING = 5
"""The number of consecutive failed writes at which a warning is logged. A few are normal during an election."""
STARTUP_SPREAD_S = 600.0
"""The maximum period, in seconds, over which a new leader randomly spreads the first renewal window requests and
redirect loop probes, so that they do not start for all hosts at once.
"""
CLEANUP_INTERVAL_S = 3600.0


class CertificateIssuer(Actor):
    """The `certificate-issuer` actor, which runs for as long as this manager is the leader."""

    def __init__(self, ports: CertificatePorts) -> None:
        self._ports = ports
        self._worker = CertificateWorker(ports)
        self._timers: dict[str, HostTimers] = {}
        self._due: dict[str, float] = {}
        """The monotonic time at which each waiting host's next step is due. A host whose step is running has an entry
        only if the host was woken during that step.
        """
        self._heap: list[tuple[float, str]] = []
        """A heap of the entries in `_due`. It also holds outdated entries, which are skipped when they are popped."""
        self._recheck_heap: list[tuple[float, str]] = []
        """Like `_heap`, but for hosts that have no certificate and whose last address check failed."""
        self._running: set[str] = set()
        self._rechecking: set[str] = set()
        """The hosts in `_running` that were popped from `_recheck_heap`."""
        self._wakeup = trio.Event()
        self._is_cleaning = False

    async def on_start(self) -> None:
        kinds = frozenset({Kind.SERVICE, Kind.CLUSTER, Kind.CERTIFICATE, Kind.ACME_BUCKET})
        self.keep_subscribed(self._ports.store, WatchStore(kinds), window=STORE_WATCH_WINDOW)
        self.job(self._dispatch_steps)

    @handles(Committed)
    def handle_committed(self, committed: Committed, turn: Turn[None]) -> None:
        view = committed.view
        if committed.is_initial:
            self._wake_all(view)
        for event in committed.events:
            self._handle_event(view, event)
        if needs_cleanup(view) and not self._is_cleaning:
            self._is_cleaning = True
            self.job(self._clean_store)

    def _handle_event(self, view: StoreView, event: Event) -> None:
        match event.before, event.after:
            case Cluster(settings=before), Cluster(settings=after) if before.ingress != after.ingress:
                self._timers.clear()
                self._wake_all(view)
            case (Service(), _) | (_, Service()):
                old, new = (_list_hosts(service) for service in (event.before, event.after))
                self._wake({host for host, _ in old ^ new})
            case (HostCertificate(host=host), _) | (_, HostCertificate(host=host)):
                self._wake({host, *list_covered_hosts(view, host)})

    def _wake_all(self, view: StoreView) -> None:
        hosts = sorted({*view.routes.list_hosts(), *(record.host for record in view.certificates.all())})
        for host in hosts:
            if host not in self._timers:
                start = trio.current_time() + self._ports.entropy.uniform(0.0, min(STARTUP_SPREAD_S, len(hosts)))
                self._timers[host] = HostTimers(window_at=start, redirect_at=start)
        self._wake(hosts)

    def _wake(self, hosts: Iterable[str]) -> None:
        for host in sorted(hosts):
            self._schedule(host, trio.current_time())

    def _schedule(self, host: str, at: float) -> None:
        """Schedule the host's next step for the monotonic time `at`, unless the step is already scheduled earlier."""
        if at < self._due.get(host, inf):
            self._due[host] = at
            record = self._ports.view().certificates.get(host)
            is_recheck = record is not None and record.awaits_check and not (record.chain or record.is_requested)
            heapq.heappush(self._recheck_heap if is_recheck else self._heap, (at, host))
            self._wakeup.set()

    async def _dispatch_steps(self) -> None:
        while True:
            while (heap := self._choose_heap()) and heap[0][0] <= trio.current_time():
                at, host = heapq.heappop(heap)
                if self._due.get(host) == at and host not in self._running:
                    del self._due[host]
                    self._running.add(host)
                    if heap is self._recheck_heap:
                        self._rechecking.add(host)
                    self.job(self._run_step, host)
            self._wakeup = trio.Event()
            with trio.move_on_at(heap[0][0] if heap else inf):
                await self._wakeup.wait()

    def _choose_heap(self) -> list[tuple[float, str]]:
        """Return the heap whose first step is due earliest, ignoring `_recheck_heap` while its hosts occupy half of the
        jobs. Return an empty list if no step is waiting or `JOBS_MAX` steps are already running.
        """
        if len(self._running) >= JOBS_MAX:
            return []
        heaps = (self._heap, self._recheck_heap) if len(self._rechecking) < JOBS_MAX // 2 else (self._heap,)
        return min(heaps, key=lambda heap: heap[0][0] if heap else inf)

    async def _run_step(self, host: str) -> None:
        timers = self._timers.setdefault(host, HostTimers())
        try:
            delay_s = await self._worker.run_step(host, timers)
            timers.store_failures = 0
        except SwarmError as error:
            timers.store_failures += 1
            level = logging.WARNING if timers.store_failures == STORE_FAILURES_BEFORE_WARNING else logging.DEBUG
            log.log(level, "cannot store the state of the certificate of %s: %s", host, error.text)
            delay_s = compute_backoff_delay_s(STORE_RETRY_DELAY_S, STORE_RETRY_DELAY_S_MAX, timers.store_failures)
        self._running.remove(host)
        self._rechecking.discard(host)
        if self._due.pop(host, None) is not None:  # the store changed during the step
            delay_s = 0.0
        if delay_s == inf:
            self._timers.pop(host, None)
        else:
            # Enforce a minimum delay. With a delay below the clock's resolution, the step would repeat in a busy loop.
            self._schedule(host, trio.current_time() + (min(max(delay_s, 0.01), SLEEP_S_MAX) if delay_s > 0 else 0.0))
        self._wakeup.set()

    async def _clean_store(self) -> None:
        while needs_cleanup(self._ports.view()):
            await trio.sleep(CLEANUP_INTERVAL_S)
            try:
                await self._worker.clean_store()
            except SwarmError as error:
                log.debug("cannot delete obsolete certificates and rate limit buckets: %s", error.text)
        self._is_cleaning = False


def _list_hosts(service: object) -> set[tuple[str, bool]]:
    """Return a (host, has_tls) pair for each host that the service routes."""
    return {(route.host, route.has_tls) for route in service.spec.routes} if isinstance(service, Service) else set()
