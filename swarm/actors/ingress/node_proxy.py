"""Implements the `proxy` actor, which runs on every node and keeps the node's proxy in sync with the leader.

The leader streams the routes and certificates in pages, and marks the last page of a complete state with a checkpoint.
The actor handles three cases:

- No complete state has arrived yet: it adopts or restarts an existing proxy, and changes none of the proxy's routes.
- A complete state with routes has arrived: it applies that state, starting the proxy if necessary.
- The node has no routes to serve: it stops the proxy and deletes the proxy's private keys.

The proxy keeps serving if the node loses contact with the managers or this actor stops, because the proxy outlives the
daemon. On a node without routes, the actor has no job, timer or stream, and the `Proxy` is never created.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

import trio
from attrs import evolve

from swarm.actors.ingress.messages import (
    ProxyAssignment,
    ProxyAssignmentChanged,
    ProxyReport,
    ProxyStatus,
    ReadProxyLog,
    ReadProxyStatus,
    RemoveProxy,
)
from swarm.actors.published_ports.messages import HiddenPortStatus
from swarm.backoff import Backoff, compute_backoff_delay_s
from swarm.classes import frozen
from swarm.plan.ingress.access_log import LogChunk
from swarm.plan.ingress.proxy_state import ProxyState
from swarm.plan.ingress.updates import IngressTable, IngressUpdate
from swarm.ports.entropy import Entropy
from swarm.ports.ingress.proxy import Proxy, ProxyError
from swarm.runtime import Actor, Ref, SwarmError, Turn, handles
from swarm.runtime.reconciler import Operation, Reconciler, ReconcileRetryPolicy
from swarm.wire.messages.ingress import ConfirmIngress, FollowIngress
from swarm.wire.mux.frames import truncate_text

log = logging.getLogger("swarm.ingress")

RETRY_S, RETRY_S_MAX = 0.25, 10.0
"""The initial and maximum delay, in seconds, before a failed operation or request is retried."""
RESUBSCRIBE_S_MAX = 4.0
"""The maximum delay, in seconds, before a broken stream is reopened. A new session reopens it at once."""
STABLE_RUN_S = 60.0
"""The uptime, in seconds, that resets the proxy's restart backoff."""
UPGRADE_CHECK_S, UPGRADE_CHECK_S_MAX = 60.0, 3600.0
"""Seconds between checks for a replaced program or library, and the limit to which they grow while the reload fails."""
MESH_TIMEOUT_S = 10.0
"""Seconds to wait for the routing mesh to open the hidden ports, through which the proxy reaches the routed services.
After that, the node reports an error.
"""
MESH_ERROR = "the routing mesh has not opened the ports of the routes; run `swarm doctor` for the cause"
CONFIRM_TIMEOUT_S = 5.0
STREAM_WINDOW = 4
SUBSCRIPTION_ID_BYTES = 8
REFUSED_CERTIFICATES_MAX, REASON_LENGTH_MAX = 20, 300
"""The limits on the number and length of reported errors, since the node description has a size limit."""


@frozen
class ProxyDependencies:
    """The parts of the node that the `proxy` actor uses. They survive a crash of the actor."""

    make_proxy: Callable[[], Proxy]
    has_proxy: Callable[[], bool]
    """A function that returns True if an earlier daemon has left a proxy or its files."""
    get_assignment: Callable[[], ProxyAssignment]
    find_leader: Callable[[], Awaitable[Ref]]
    """A function that returns the leader's `ingress` actor, or raises `SwarmError`."""
    mesh: HiddenPortStatus
    report: ProxyReport
    refresh_description: Callable[[], None]
    entropy: Entropy


@frozen
class _Applied:
    """The result of an operation that has left the proxy running."""

    state: ProxyState | None = None
    """The applied state, or None if an existing proxy was only adopted or restarted, without a change to its routes."""
    hidden_ports: frozenset[int] = frozenset()
    confirmation: ConfirmIngress | None = None
    refused: tuple[tuple[str, str], ...] = ()


class ProxyActor(Actor):
    """The `proxy` actor, which supervises this node's proxy."""

    def __init__(self, dependencies: ProxyDependencies) -> None:
        self._node = dependencies
        self._assignment = ProxyAssignment()
        self._is_leaving = False
        self._table = IngressTable()
        self._received: ConfirmIngress | None = None
        """The confirmation of the last checkpoint received. It is sent to the leader once this node serves that state."""
        self._confirmed: ConfirmIngress | None = None
        self._proxy: Proxy | None = None
        """The interface to the proxy, or None while the node has neither a proxy process nor proxy files."""
        self._applied: _Applied | None = None
        """The result of the last successful operation, or None if the proxy is not known to be running."""
        self._port_states: tuple[frozenset[int], ...] = (frozenset(),) * 3
        """The empty, held and mixed ports as of the last operation. See `_get_port_states`."""
        self._quick_exits = 0
        self._is_mesh_late = False
        self._subscription_id = ""
        self._subscription: trio.CancelScope | None = None
        """The cancel scope of the job that receives updates from the leader, or of the timer that will subscribe again."""
        self._backoff = Backoff(RETRY_S, RESUBSCRIBE_S_MAX)
        self._confirming: trio.CancelScope | None = None
        self._exit_watch: trio.CancelScope | None = None
        self._mesh_timer: trio.CancelScope | None = None
        retry = ReconcileRetryPolicy(ProxyError, RETRY_S, RETRY_S_MAX, dependencies.entropy.uniform)
        self._reconciler = Reconciler(self, self._plan_operation, self._handle_result, _log_error, retry)

    async def on_start(self) -> None:
        self._node.mesh.on_change = partial(self.call_soon, self._handle_mesh_change)
        self._node.report.is_outdated = lambda: self._proxy is not None and self._proxy.is_binary_replaced()
        if self._node.has_proxy():
            self._proxy = self._node.make_proxy()
        self._read_assignment()
        self._update_report()

    # --- desired state ----------------------------------------------------------------------------------------------
    @handles(ProxyAssignmentChanged)
    def handle_assignment_changed(self, message: ProxyAssignmentChanged, turn: Turn[None]) -> None:
        if not self._is_leaving and self._node.get_assignment() != self._assignment:
            self._read_assignment()

    @handles(RemoveProxy)
    def remove_proxy(self, request: RemoveProxy, turn: Turn[None]) -> None:
        """Stop the proxy, and reply once its files are gone."""
        self._is_leaving = True
        self._read_assignment()
        self.answer_in_job(turn, self._reconciler.wait_until_applied)

    def _read_assignment(self) -> None:
        """Start, restart or end the subscription, as the node's assignment requires."""
        self._assignment = ProxyAssignment(False) if self._is_leaving else self._node.get_assignment()
        self._backoff.reset()
        self._end_subscription()
        if self._assignment.serves_routes:
            self._subscribe()
        elif self._assignment.serves_routes is False:
            self._table = IngressTable()
        self._reconciler.trigger()

    def _subscribe(self) -> None:
        self._subscription_id = self._node.entropy.bytes(SUBSCRIPTION_ID_BYTES).hex()
        self._subscription = self.job(self._receive_pages, FollowIngress(self._subscription_id, self._table.digest))

    def _end_subscription(self) -> None:
        """End the subscription to the leader's updates. Any of its pages that are still in the mailbox will be ignored."""
        self._subscription, self._confirming = _cancel(self._subscription), _cancel(self._confirming)
        self._subscription_id, self._received = "", None
        self._table.discard_pages()

    async def _receive_pages(self, request: FollowIngress) -> None:
        try:
            async with (await self._node.find_leader()).stream(request, window=STREAM_WINDOW) as pages:
                async for page in pages:
                    await self.call_in_turn(self._add_page, request.subscription_id, page)
        except SwarmError as error:
            log.debug("cannot receive routes from the leader: %s", error.text)
        await self.call_in_turn(self._resubscribe_later, request.subscription_id)

    def _resubscribe_later(self, subscription_id: str) -> None:
        if subscription_id == self._subscription_id:
            self._end_subscription()
            self._subscription = self.call_later(self._backoff.next_delay_s(), self._subscribe)

    def _add_page(self, subscription_id: str, page: IngressUpdate) -> None:
        if subscription_id != self._subscription_id:
            return
        self._table.add_page(page)
        if page.checkpoint is not None:
            self._received = ConfirmIngress(subscription_id, page.checkpoint.sequence)
            self._backoff.reset()
            self._reconciler.trigger()

    def _get_port_states(self) -> tuple[frozenset[int], ...]:
        """Return three sets of the routes' hidden ports: those whose requests get status 503, those whose requests
        wait, and those that lead to two versions.
        """
        mesh = self._node.mesh
        return tuple([ports & self._table.hidden_ports for ports in (mesh.empty, mesh.held, mesh.mixed)])

    def _handle_mesh_change(self) -> None:
        if self._get_port_states() != self._port_states:
            self._reconciler.trigger()
        self._confirm_if_served()

    # --- reconciliation ---------------------------------------------------------------------------------------------
    def _plan_operation(self) -> Operation[_Applied | None] | None:
        state = self._table.state
        if self._assignment.serves_routes is False or (state is not None and not state.sites):
            self._exit_watch, self._applied = _cancel(self._exit_watch), None
            return None if self._proxy is None else partial(_stop_proxy, self._proxy)
        if state is None:
            return None if self._proxy is None or self._applied is not None else partial(_restore_proxy, self._proxy)
        if self._proxy is None:
            self._proxy = self._node.make_proxy()
        self._port_states = empty, held, mixed = self._get_port_states()
        state = evolve(state, empty_ports=empty, held_ports=held, mixed_ports=mixed)
        return partial(_apply_state, self._proxy, state, self._table.hidden_ports, self._received)

    def _handle_result(self, result: _Applied | ProxyError | None) -> None:
        if result is None:
            self._proxy = None
        elif isinstance(result, _Applied):
            self._applied = result
            if self._exit_watch is None:
                self._exit_watch = self.job(self._watch_for_exit, self._proxy)
        self._confirm_if_served()

    async def _watch_for_exit(self, proxy: Proxy) -> None:
        """Wait until the proxy exits. Meanwhile, have it reloaded when a package upgrade has replaced its code."""
        started_at, delay_s = trio.current_time(), UPGRADE_CHECK_S
        while True:
            with trio.move_on_after(delay_s):
                await proxy.wait_for_exit()
                break
            if proxy.is_binary_replaced():
                self.call_soon(self._reconciler.trigger)
                delay_s = min(2 * delay_s, UPGRADE_CHECK_S_MAX)
            else:
                delay_s = UPGRADE_CHECK_S
        await self.call_in_turn(self._handle_exit, proxy, trio.current_time() - started_at)

    def _handle_exit(self, proxy: Proxy, uptime_s: float) -> None:
        """Restart the proxy: at once the first time, and with a backoff if it keeps exiting."""
        if proxy is not self._proxy:
            return  # this actor has stopped it
        self._exit_watch = self._applied = None
        log.warning("the proxy has exited; restarting it")
        self._quick_exits = 0 if uptime_s >= STABLE_RUN_S else self._quick_exits
        delay_s = compute_backoff_delay_s(RETRY_S, RETRY_S_MAX, self._quick_exits) if self._quick_exits else 0.0
        self._quick_exits += 1
        self.call_later(delay_s, self._reconciler.trigger)

    # --- reports ----------------------------------------------------------------------------------------------------
    def _confirm_if_served(self) -> None:
        """Confirm the applied state to the leader if the routing mesh has opened all hidden ports that the state's
        routes use. Otherwise start the timer that reports the missing ports. In both cases, update the errors in the
        node description.
        """
        applied = self._applied
        if applied is not None and not applied.hidden_ports <= self._node.mesh.ready:
            if self._mesh_timer is None:
                self._mesh_timer = self.call_later(MESH_TIMEOUT_S, self._handle_mesh_timeout)
        else:
            self._mesh_timer, self._is_mesh_late = _cancel(self._mesh_timer), False
            served = None if applied is None else applied.confirmation
            if served is not None and served != self._confirmed and served.subscription_id == self._subscription_id:
                _cancel(self._confirming)
                self._confirmed, self._confirming = served, self.job(self._send_confirmation, served)
        self._update_report()

    def _handle_mesh_timeout(self) -> None:
        self._is_mesh_late = True
        _log_error(MESH_ERROR)
        self._update_report()

    async def _send_confirmation(self, confirmation: ConfirmIngress) -> None:
        backoff = Backoff(RETRY_S, RETRY_S_MAX)
        while True:
            try:
                await (await self._node.find_leader()).ask(confirmation, timeout_s=CONFIRM_TIMEOUT_S)
                return
            except SwarmError as error:
                log.debug("cannot confirm routes to the leader: %s", error.text)
            await trio.sleep(backoff.next_delay_s())

    def _update_report(self) -> None:
        error = truncate_text(self._reconciler.problem, REASON_LENGTH_MAX) or (MESH_ERROR if self._is_mesh_late else "")
        refused = () if self._applied is None else self._applied.refused
        report = self._node.report
        if (error, refused) == (report.error, report.refused_certificates):
            return
        for host, reason in refused:
            if (host, reason) not in report.refused_certificates:
                log.warning("the proxy has refused a certificate or route of %s: %s", host, reason)
        report.error, report.refused_certificates = error, refused
        self._node.refresh_description()

    @handles(ReadProxyStatus)
    def read_status(self, request: ReadProxyStatus, turn: Turn[ProxyStatus]) -> None:
        state = None if self._applied is None else self._applied.state
        status = ProxyStatus(
            is_wanted=bool(self._assignment.serves_routes) or self._proxy is not None,
            is_running=self._applied is not None,
            state=None if state is None else evolve(state, certificates={}),
        )
        self.answer_in_job(turn, _add_counters, status, self._proxy)

    @handles(ReadProxyLog)
    def read_log(self, request: ReadProxyLog, turn: Turn[LogChunk]) -> None:
        self.answer_in_job(turn, _read_log, self._proxy, request.offset)


async def keep_proxy_running(proxy: Proxy) -> None:
    """Restart an existing proxy from its files whenever it exits, and return if the node has no proxy. A locked manager
    calls this function because it does not run the `proxy` actor.
    """
    while True:
        try:
            if not await proxy.restore():
                return
            await proxy.wait_for_exit()
        except ProxyError as error:
            _log_error(str(error))
            await trio.sleep(RETRY_S_MAX)
        await trio.sleep(RETRY_S)


async def _restore_proxy(proxy: Proxy) -> _Applied | None:
    return _Applied() if await proxy.restore() else await _stop_proxy(proxy)


async def _stop_proxy(proxy: Proxy) -> _Applied | None:
    await proxy.stop()
    return None


async def _apply_state(
    proxy: Proxy, state: ProxyState, hidden_ports: frozenset[int], confirmation: ConfirmIngress | None
) -> _Applied | None:
    return _Applied(state, hidden_ports, confirmation, _limit_refusals(await proxy.apply(state)))


async def _add_counters(status: ProxyStatus, proxy: Proxy | None) -> ProxyStatus:
    return status if proxy is None else evolve(status, counters=await proxy.read_counters())


async def _read_log(proxy: Proxy | None, offset: int) -> LogChunk:
    return LogChunk() if proxy is None else await proxy.read_log(offset)


def _limit_refusals(refused: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    first = sorted(refused.items())[:REFUSED_CERTIFICATES_MAX]
    return tuple([(host, truncate_text(reason, REASON_LENGTH_MAX)) for host, reason in first])


def _cancel(job: trio.CancelScope | None) -> trio.CancelScope | None:
    """Cancel the job, if there is one. Always return None, so that callers can write `self._job = _cancel(self._job)`."""
    if job is not None:
        job.cancel()
    return None


def _log_error(error: str) -> None:
    log.warning("this node cannot serve routes: %s", error)
