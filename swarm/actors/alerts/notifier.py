"""Implements the leader's `alerts` actor, which posts alerts to webhooks and serves `swarm alert`.

Each webhook that is behind has one job, so its requests stay in order and a slow receiver delays no other. All progress
is in the store; `plan/alerts/delivery.py` decides what is sent and when.
"""

from __future__ import annotations

import logging
from itertools import islice

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.control.conditions import find_condition
from swarm.actors.control.requests import COMMIT_TIMEOUT_S, OperatorApiActor
from swarm.actors.store.messages import Committed, ProposeChanges, WatchStore
from swarm.model.alerts import Webhook
from swarm.model.changes import Create, Delete, Kind, Transaction, Update
from swarm.model.features import Feature
from swarm.model.ids import Instant
from swarm.model.reports.conditions import Condition
from swarm.model.store.view import StoreView
from swarm.plan.alerts import delivery
from swarm.plan.alerts.grouping import EFFECT_HOLD_S, find_delivery_time
from swarm.plan.alerts.payload import build_alert_request, build_test_request
from swarm.plan.alerts.planner import make_public_text
from swarm.plan.alerts.webhooks import build_webhook, find_webhooks
from swarm.plan.conditions.causes import ConditionKey
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages import alerts as api

log = logging.getLogger(__name__)

STORE_WATCH_WINDOW = 256
GATHER_DELAY_S = 2.0
"""Seconds to wait before the first request, so that alerts with a common cause arrive in one message."""
STORE_RETRY_DELAY_S = 5.0
LISTED_ALERTS_MAX = 10_000
"""The maximum number of alerts in one reply, which then takes about 5 MB."""


class AlertNotifier(OperatorApiActor):
    """The `alerts` actor, which runs for as long as this manager is the leader in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        super().__init__(manager)
        self._term = term
        self._post = manager.node.ports.post_webhook
        self._deliveries: dict[str, trio.CancelScope] = {}
        """The cancel scope of each running delivery job, by webhook name."""
        self._committed = trio.Event()
        """Set, and replaced, when the alerts change."""

    async def on_start(self) -> None:
        self.keep_subscribed(self._store, WatchStore(frozenset({Kind.ALERT, Kind.WEBHOOK})), window=STORE_WATCH_WINDOW)

    # --- deliveries ------------------------------------------------------------------------------------------------
    @handles(Committed)
    def handle_committed(self, committed: Committed, turn: Turn[None]) -> None:
        """Stop the deliveries to removed webhooks, so that a new webhook of the same name does not inherit a backoff."""
        for event in committed.events:
            if event.kind is Kind.WEBHOOK and event.after is None and event.object.id in self._deliveries:
                self._deliveries.pop(event.object.id).cancel()
        self._committed.set()
        self._committed = trio.Event()
        self._start_deliveries()

    def _start_deliveries(self) -> None:
        table = self._local_view().alerts
        for webhook in table.list_webhooks():
            if webhook.is_behind(table.last_number) and webhook.name not in self._deliveries:
                self._deliveries[webhook.name] = self.job(self._deliver_backlog, webhook.name)

    async def _deliver_backlog(self, name: str) -> None:
        """Send batches to one webhook until it is up to date or removed."""
        await trio.sleep(GATHER_DELAY_S)
        table = self._local_view().alerts
        while (webhook := table.get_webhook(name)) is not None and webhook.is_behind(table.last_number):
            # A clock that was set back must not extend the wait.
            if 0 < (hold_s := find_delivery_time(self._local_view(), webhook) - self._clock.now()) <= EFFECT_HOLD_S:
                with trio.move_on_after(hold_s):
                    await self._committed.wait()
                await trio.sleep(GATHER_DELAY_S)
                continue
            await trio.sleep(delivery.compute_delivery_delay_s(webhook, self._clock.now()))
            try:
                if not await self._deliver_batch(name):
                    break
            except SwarmError as error:
                log.debug("webhook %s: cannot read the store: %s", name, error.text)
                await trio.sleep(STORE_RETRY_DELAY_S)
        # There is no checkpoint between the last look at the store and this line, so no new alert goes unnoticed.
        self._deliveries.pop(name, None)

    async def _deliver_batch(self, name: str) -> bool:
        """Make one attempt to deliver the webhook's next batch. Return False if there was nothing to send."""
        # The read barrier keeps a deposed leader from repeating what its successor has already sent.
        view = await self._read_latest_view()
        webhook = view.alerts.get_webhook(name)
        batch = None if webhook is None else delivery.select_batch(view, webhook)
        if webhook is None or batch is None:
            return False
        conditions = _find_conditions(view, batch, self._clock.now())
        response = await self._post(webhook.url, build_alert_request(self._manager.cluster_id, batch, conditions))
        updated = delivery.record_attempt(webhook, batch, response, self._clock.now())
        if updated.error and updated.error != webhook.error:
            log.warning("cannot deliver alerts to webhook %s: %s", name, updated.error)
        elif webhook.error and not updated.error:
            log.info("alerts reach webhook %s again", name)
        await self._store_attempt(updated)
        return True

    async def _store_attempt(self, webhook: Webhook) -> None:
        """Commit the outcome of an attempt, retrying for as long as this manager leads.

        Giving up would send the batch again, so a store that accepts no writes would flood the receiver. A refusal is
        final: the webhook was removed, or an earlier try was committed after all.
        """
        while True:
            try:
                await self._store.ask(ProposeChanges(((Update(webhook),),), self._term), timeout_s=COMMIT_TIMEOUT_S)
                return
            except SwarmError as error:
                log.debug("webhook %s: cannot record a delivery: %s", webhook.name, error.text)
                await trio.sleep(STORE_RETRY_DELAY_S)

    # --- operator requests -----------------------------------------------------------------------------------------
    @handles(api.AddWebhook)
    def add_webhook(self, request: api.AddWebhook, turn: Turn[api.WebhookView]) -> None:
        def decide(view: StoreView) -> tuple[api.WebhookView, Transaction]:
            webhook = build_webhook(
                view, request.name, request.url, self._clock.now(), is_immediate=request.is_immediate
            )
            return _build_webhook_view(view, webhook), (Create(webhook),)

        self._write_and_return(turn, decide)

    @handles(api.RemoveWebhooks)
    def remove_webhooks(self, request: api.RemoveWebhooks, turn: Turn[tuple[api.WebhookView, ...]]) -> None:
        def decide(view: StoreView) -> tuple[tuple[api.WebhookView, ...], Transaction]:
            webhooks = find_webhooks(view, request.names)
            deletions = tuple([Delete(Kind.WEBHOOK, webhook.name) for webhook in webhooks])
            return tuple([_build_webhook_view(view, webhook) for webhook in webhooks]), deletions

        self._write_and_return(turn, decide)

    @handles(api.ListWebhooks)
    def list_webhooks(self, request: api.ListWebhooks, turn: Turn[tuple[api.WebhookView, ...]]) -> None:
        self._serve_read(
            turn, False, lambda view: tuple([_build_webhook_view(view, each) for each in view.alerts.list_webhooks()])
        )

    @handles(api.ListAlerts)
    def list_alerts(self, request: api.ListAlerts, turn: Turn[api.AlertList]) -> None:
        def build_reply(view: StoreView) -> api.AlertList:
            alerts = view.alerts.all() if request.includes_resolved else view.alerts.list_firing()
            newest = islice(alerts, max(0, len(alerts) - LISTED_ALERTS_MAX), None)
            failing = sum(bool(webhook.failures) for webhook in view.alerts.list_webhooks())
            return api.AlertList(tuple(newest), tuple(view.versions.list_older_managers(Feature.ALERTS)), failing)

        self._serve_read(turn, False, build_reply)

    @handles(api.SendTestAlert)
    def send_test_alert(self, request: api.SendTestAlert, turn: Turn[tuple[api.WebhookTestResult, ...]]) -> None:
        self.answer_in_job(turn, self._test_webhooks, request.names)

    async def _test_webhooks(self, names: tuple[str, ...]) -> tuple[api.WebhookTestResult, ...]:
        view = await self._read_latest_view()
        webhooks = find_webhooks(view, names) if names else list(view.alerts.list_webhooks())
        if not webhooks:
            raise SwarmError(ErrorCode.NOT_FOUND, "there is no webhook", {"hint": "add one with `swarm alert add URL`"})
        errors: dict[str, str] = {}

        async def test_webhook(webhook: Webhook) -> None:
            response = await self._post(webhook.url, build_test_request(self._manager.cluster_id, webhook.name))
            errors[webhook.name] = delivery.describe_failure(response)

        async with trio.open_nursery() as nursery:
            for webhook in webhooks:
                nursery.start_soon(test_webhook, webhook)
        return tuple([api.WebhookTestResult(webhook.name, errors[webhook.name]) for webhook in webhooks])


def _find_conditions(view: StoreView, batch: delivery.AlertBatch, now: Instant) -> dict[str, Condition]:
    """Return the current conditions of the batch's firing alerts and of their causes, by key, with redacted texts."""
    keys = {key for it in batch.transitions if it.is_firing for key in (it.alert.key, it.alert.cause)}
    found = filter(None, (find_condition(view, key, now) for key in sorted(keys)))
    return {it.key: evolve(it, text=make_public_text(view, ConditionKey.parse(it.key).id, it.text)) for it in found}


def _build_webhook_view(view: StoreView, webhook: Webhook) -> api.WebhookView:
    pending = min(len(delivery.list_undelivered(view, webhook)), delivery.BACKLOG_TRANSITIONS_MAX)
    return api.WebhookView(
        webhook.name, webhook.created_at, webhook.delivered_at, pending, webhook.failures, webhook.error
    )
