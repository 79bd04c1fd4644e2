"""Webhooks that come and go, with receivers that fail, hang and lose responses, and disks that fill up.

Invariants: no object has two firing alerts of one kind; a receiver gets transitions in order and never one that was not
committed; a cursor never passes a transition that the receiver did not get; and in the end every receiver has caught up,
except for the later alerts of an incident that it knows.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence

import trio

from swarm.model.alerts import Alert, Webhook
from swarm.model.events import Event
from swarm.model.specs import DiskSpace
from swarm.plan.alerts.delivery import RETRY_DELAY_MAX_S, WebhookResponse, list_undelivered
from swarm.plan.alerts.grouping import find_delivery_time
from swarm.plan.alerts.no_leader import NO_LEADER_KIND
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.alerts.transitions import list_transitions
from swarm.testing.sim.machine import SimMachine
from swarm.wire.messages.alerts import AddWebhook, ListAlerts, RemoveWebhooks, SendTestAlert
from tests.sim.storm.features.base import Action, Feature

FULL_DISK = DiskSpace("/var/lib/swarm", 1 << 30, 1 << 20)


class Alerts(Feature):
    name = "alerts"

    def before_boot(self) -> None:
        self._added = 0
        self._has_converged = False
        self._numbers: dict[tuple[str, str], int] = {}
        """The sequence number of each committed transition, by alert ID and status."""
        self._forgotten: set[tuple[str, str]] = set()
        """The transitions that a restore has undone. A request that was in flight may still deliver them."""
        self._firing: dict[tuple[str, str], str] = {}
        self._received: defaultdict[str, set[int]] = defaultdict(set)
        """The sequence numbers that each URL has received."""
        self.world.checkers.on_event.append(self._check_event)

    def equip(self, machine: SimMachine) -> None:
        machine.post_webhook = self._receive
        machine.disks = (FULL_DISK,) if self.draw.one_in(3) else ()

    async def after_boot(self) -> None:
        await self.story.ask_as_admin(self._build_add_request())

    def actions(self) -> Sequence[Action]:
        return (self.add_webhook, self.remove_webhook, self.inspect_alerts)

    def _build_add_request(self) -> AddWebhook:
        self._added += 1
        return AddWebhook(f"https://receiver.test/{self._added}", is_immediate=self._added % 2 == 0)

    async def add_webhook(self) -> None:
        await self.story.ask(self._build_add_request())

    async def remove_webhook(self) -> None:
        """Remove any webhook but the first, so that one webhook sees the whole scenario."""
        await self.story.ask(RemoveWebhooks((self.draw.pick(list(self.store.alerts.list_webhooks())[1:]).name,)))

    async def inspect_alerts(self) -> None:
        await self.story.ask(ListAlerts(includes_resolved=True) if self.draw.one_in(2) else SendTestAlert())

    def restored(self) -> None:
        self._forgotten |= self._numbers.keys()
        self._numbers, self._firing = {}, {}
        for alert in self.store.alerts.all():
            self._record_alert(alert)
        # The numbers after the backup are used again, and their transitions must be delivered anew.
        last_number = self.store.alerts.last_number
        for numbers in self._received.values():
            numbers -= {number for number in numbers if number > last_number}

    async def check(self) -> None:
        self._has_converged = True
        last_number = self.store.alerts.last_number
        with trio.move_on_after(RETRY_DELAY_MAX_S + 120):
            while self._list_lagging_webhooks(last_number):
                await trio.sleep(1)
        if lagging := self._list_lagging_webhooks(last_number):
            self.world.checkers.fail(f"webhooks {lagging} did not catch up after healing")

    def _list_lagging_webhooks(self, number: int) -> list[str]:
        """Return the webhooks that are behind, unless all that they lack may still wait for the rest of its incident."""
        now = min(node.machine.clock.now() for node in self.world.nodes.values())
        behind = [webhook for webhook in self.store.alerts.list_webhooks() if webhook.cursor < number]
        return [webhook.name for webhook in behind if find_delivery_time(self.store, webhook) <= now]

    async def _receive(self, url: str, request: WebhookRequest) -> WebhookResponse:
        if not self.story.is_calm and self.draw.one_in(4):
            return WebhookResponse(503)
        for entry in json.loads(request.body)["alerts"]:
            if entry["kind"] == NO_LEADER_KIND:
                self._record_no_leader_alert(entry["id"], entry["status"])
            else:
                self._record_delivery(url, (entry["id"], entry["status"]))
        if not self.story.is_calm and self.draw.one_in(3):
            await trio.sleep(self.draw.uniform(0.0, 10.0))
            if self.draw.one_in(2):
                return WebhookResponse(error="the response was lost")
        return WebhookResponse(200)

    def _record_no_leader_alert(self, alert_id: str, status: str) -> None:
        """Check the one alert that is never committed: no manager may raise it once the cluster has converged."""
        if status == "firing" and self._has_converged:
            self.world.checkers.fail(f"a manager raised alert {alert_id} although the cluster has a leader")
        self.world.checkers.probe(f"no-leader alert delivered as {status}")

    def _record_delivery(self, url: str, transition: tuple[str, str]) -> None:
        number, received = self._numbers.get(transition), self._received[url]
        if number is None:
            if transition not in self._forgotten:
                self.world.checkers.fail(f"{url} received {transition}, which was never committed")
        elif number in received:
            self.world.checkers.probe("alert delivered again")
        else:
            if number < max(received, default=0):
                self.world.checkers.fail(f"{url} received transition {number} after {max(received)}")
            received.add(number)
            self.world.checkers.probe(f"alert delivered as {transition[1]}")

    def _check_event(self, event: Event) -> None:
        if isinstance(event.after, Alert):
            self._record_alert(event.after)
        elif isinstance(event.before, Webhook) and isinstance(event.after, Webhook):
            passed = {
                each.number for each in list_undelivered(self.store, event.before) if each.number <= event.after.cursor
            }
            if lost := passed - self._received[event.after.url]:
                self.world.checkers.fail(f"webhook {event.after.name} skipped transitions {sorted(lost)}")

    def _record_alert(self, alert: Alert) -> None:
        for transition in list_transitions(alert):
            self._numbers[alert.id, "firing" if transition.is_firing else "resolved"] = transition.number
        key = (alert.kind, alert.object_id)
        if alert.cause == alert.key:
            self.world.checkers.fail(f"the {alert.kind} alert of {alert.name} is its own cause")
        elif alert.cause:
            self.world.checkers.probe("alert has a cause")
        if not alert.is_firing:
            self._firing.pop(key, None)
        elif self._firing.setdefault(key, alert.id) != alert.id:
            self.world.checkers.fail(f"two {alert.kind} alerts are firing for {alert.name}")
