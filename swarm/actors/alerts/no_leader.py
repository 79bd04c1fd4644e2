"""Posts the alert that a manager has no leader, and its resolution. Every manager runs this, leader or not.

The webhooks come from the manager's own copy of the store. A firing alert is kept in the state directory, because
`--force-new-cluster` restarts the daemon before the alert can be resolved. `plan/alerts/no_leader.py` decides.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NoReturn

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.raft.messages import GetRaftStatus, RaftStatusView
from swarm.actors.raft.survivors import fetch_manager_statuses, has_leader
from swarm.model.alerts import Alert, Webhook
from swarm.model.ids import NodeId, RaftId
from swarm.model.store.node_names import format_node_name
from swarm.plan.alerts import delivery
from swarm.plan.alerts.no_leader import (
    ALERT_AFTER_S,
    ReachableManager,
    build_no_leader_alert,
    is_alert_due,
    resolve_no_leader_alert,
)
from swarm.plan.alerts.payload import build_alert_request
from swarm.plan.alerts.transitions import AlertTransition
from swarm.raft.messages import Member
from swarm.runtime.errors import SwarmError

log = logging.getLogger(__name__)

CHECK_INTERVAL_S = 5.0
STABLE_LEADER_S = 10.0
"""Seconds for which there must be a leader before the alert is resolved."""
STATUS_TIMEOUT_S = 5.0
RESOLUTION_TIMEOUT_S = 3600.0
"""Seconds for which the delivery of a resolution is retried."""


class NoLeaderNotifier:
    """One manager's watch for a missing leader. `knows_leader` returns whether the manager knows a leader right now."""

    def __init__(self, manager: ManagerContext, knows_leader: Callable[[], bool]) -> None:
        self._manager = manager
        self._knows_leader = knows_leader
        self._firing: Alert | None = None

    async def run(self) -> NoReturn:
        """Alternate between the two states until canceled. A change of state ends the deliveries of the previous one."""
        if (saved := self._manager.node.state.load_no_leader_alert()) is not None:
            self._firing = build_no_leader_alert(saved[0], self._manager.node.file.hostname, (), saved[1])
        while True:
            async with trio.open_nursery() as nursery:
                if self._firing is not None:
                    nursery.start_soon(self._resolve, self._firing)
                missing_names = await self._wait_until_due()
                nursery.cancel_scope.cancel()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._post, AlertTransition(self._fire(missing_names), is_firing=True))
                await self._wait_for_leadership(knows_leader=True, duration_s=0.0)
                nursery.cancel_scope.cancel()

    async def _wait_for_leadership(self, *, knows_leader: bool, duration_s: float) -> None:
        """Wait until every check for `duration_s` seconds has had this result. Checks are counted instead of seconds,
        so that a daemon that was frozen does not judge by a single one.
        """
        matches = 0
        while (matches - 1) * CHECK_INTERVAL_S < duration_s:
            await trio.sleep(CHECK_INTERVAL_S)
            matches = matches + 1 if self._knows_leader() is knows_leader else 0

    async def _wait_until_due(self) -> list[str]:
        """Wait until this manager must post the alert, and return the names of the managers that it cannot reach."""
        while True:
            await self._wait_for_leadership(knows_leader=False, duration_s=ALERT_AFTER_S)
            since_s = trio.current_time() - ALERT_AFTER_S
            while not self._knows_leader():
                try:
                    reachable, missing_names = await self._ask_other_managers()
                except SwarmError as error:
                    log.debug("cannot list the other managers: %s", error.text)
                else:
                    is_due = is_alert_due(self._manager.raft_id, trio.current_time() - since_s, reachable)
                    if is_due and not self._knows_leader():
                        return missing_names
                await trio.sleep(CHECK_INTERVAL_S)

    async def _ask_other_managers(self) -> tuple[list[ReachableManager], list[str]]:
        """Return the other managers that answer, and the names of the rest."""
        manager = self._manager
        status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
        others = [
            Member(RaftId(it.raft_id), it.node_id, it.address) for it in status.members if it.raft_id != manager.raft_id
        ]
        views = await fetch_manager_statuses(others, manager.node.links)
        missing = [format_node_name(manager.view(), NodeId(it.node_id)) for it in others if it.raft_id not in views]
        return [ReachableManager(RaftId(raft_id), has_leader(view)) for raft_id, view in views.items()], sorted(missing)

    def _fire(self, missing_names: list[str]) -> Alert:
        """Record the alert and return it. One that was never resolved keeps its ID."""
        node, earlier = self._manager.node, self._firing
        alert_id, fired_at = (
            (node.entropy.new(), node.clock.now()) if earlier is None else (earlier.id, earlier.fired_at)
        )
        self._firing = build_no_leader_alert(alert_id, node.file.hostname, missing_names, fired_at)
        node.state.save_no_leader_alert(alert_id, fired_at)
        log.warning("%s", self._firing.text)
        return self._firing

    async def _resolve(self, alert: Alert) -> None:
        await self._wait_for_leadership(knows_leader=True, duration_s=STABLE_LEADER_S)
        self._firing = None
        with trio.move_on_after(RESOLUTION_TIMEOUT_S):
            resolved = resolve_no_leader_alert(alert, self._manager.clock.now())
            await self._post(AlertTransition(resolved, is_firing=False))
        self._manager.node.state.remove_no_leader_alert()

    async def _post(self, transition: AlertTransition) -> None:
        async with trio.open_nursery() as nursery:
            for webhook in self._manager.view().alerts.list_webhooks():
                nursery.start_soon(self._deliver, Webhook(webhook.name, webhook.url), transition)

    async def _deliver(self, webhook: Webhook, transition: AlertTransition) -> None:
        """Post the transition with the retries of a stored alert. `webhook` is a private copy that tracks them."""
        manager, batch = self._manager, delivery.AlertBatch((transition,), dropped=0, cursor=1)
        while webhook.cursor < batch.cursor:
            await trio.sleep(delivery.compute_delivery_delay_s(webhook, manager.clock.now()))
            stored = manager.view().alerts.get_webhook(webhook.name)
            if stored is None or stored.url != webhook.url:
                return
            response = await manager.node.ports.post_webhook(
                webhook.url, build_alert_request(manager.cluster_id, batch)
            )
            last_error, webhook = webhook.error, delivery.record_attempt(webhook, batch, response, manager.clock.now())
            if webhook.error and webhook.error != last_error:
                log.warning("cannot deliver alerts to webhook %s: %s", webhook.name, webhook.error)
