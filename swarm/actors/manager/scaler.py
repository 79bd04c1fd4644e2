"""The actor `scaling`, on the leader: has nodes measure what tasks use, and sets the replicas of services that scale by it.

`plan/autoscale.py` decides. Figures and their history are in this leader's memory, decisions in the store.
"""

from __future__ import annotations

import logging

import trio

from swarm.actors.context import ManagerContext
from swarm.actors.store.messages import ProposeChanges
from swarm.model.ids import ServiceId
from swarm.model.objects import Service
from swarm.model.specs import Replicated
from swarm.model.store.view import StoreView
from swarm.model.usage import TaskUsage
from swarm.plan.autoscale import PERIOD_S, ScaleHistory, decide
from swarm.plan.scaling_revisions import scaled
from swarm.plan.usage import figures
from swarm.runtime.actor import Actor, on
from swarm.runtime.errors import SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.usage import GetUsage

log = logging.getLogger(__name__)

ASK_TIMEOUT_S = 20.0
FIRST_FIGURES_S = 0.7
"""Seconds that somebody who looks at services for the first time waits for figures. Nodes need a quarter of a second to hear of
it, and some milliseconds to measure."""
SERVICES_MAX = 1_000
"""Services in one request."""


class Scaler(Actor):
    """Runs for as long as this manager leads in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._manager = manager
        self._clock = manager.clock
        self._usages = manager.usages
        self._term = term
        self._histories: dict[ServiceId, ScaleHistory] = {}
        self._stumbled: set[ServiceId] = set()
        """Services on which a bug was logged."""

    async def started(self) -> None:
        self.job(self._keep_scaling)

    @on(GetUsage)
    def usage(self, request: GetUsage, turn: Turn[tuple[TaskUsage, ...]]) -> None:
        """Answer at once if the services are measured already, else when the first figures may be there."""
        asked = frozenset(request.services[:SERVICES_MAX])
        is_new = self._usages.watch(asked, self._clock.monotonic())
        self.answer_in_job(turn, self._known, asked, FIRST_FIGURES_S if is_new and request.waits else 0.0)

    async def _known(self, services: frozenset[ServiceId], after_s: float) -> tuple[TaskUsage, ...]:
        await trio.sleep(after_s)
        view = self._manager.view()
        return self._usages.of(task for service_id in services for task in view.tasks_of_service(service_id))

    async def _keep_scaling(self) -> None:
        while True:
            await trio.sleep(PERIOD_S)
            view = self._manager.view()
            services = [service for service in view.services() if service.spec.autoscale is not None]
            metrics = {one.id: one.spec.autoscale.metrics for one in services if one.spec.autoscale is not None}
            self._usages.scale(metrics, self._clock.monotonic())
            self._histories = {id: history for id, history in self._histories.items() if id in metrics}
            for service in services:
                try:
                    await self._scale(view, service)
                except SwarmError as error:
                    log.info("service %s is scaled later: %s", service.spec.name, error.text)
                except Exception as bug:  # of one service: the others go on
                    if service.id not in self._stumbled:
                        self._stumbled.add(service.id)
                        log.error("service %s cannot scale by itself", service.spec.name, exc_info=bug)

    async def _scale(self, view: StoreView, service: Service) -> None:
        """Decide on one service, and commit a new number."""
        rules, mode = service.spec.autoscale, service.spec.mode
        assert rules is not None and isinstance(mode, Replicated), "managers refuse others"
        found = figures(view, service, self._usages, self._clock.now())
        known = self._histories.get(service.id)
        decision = decide(rules, mode.replicas, found, known, self._clock.monotonic())
        self._usages.verdicts[service.id] = decision.why
        if decision.replicas != mode.replicas:
            group = scaled(view, service, decision.replicas, decision.why, self._clock.now())
            [refusal] = await self._manager.store.ask(ProposeChanges((group,), self._term), timeout_s=ASK_TIMEOUT_S)
            if refusal is not None:
                return  # somebody else has just changed the service
            log.info("service %s: %s", service.spec.name, group[1].object.note)  # type: ignore[union-attr]  # a revision
        self._histories[service.id] = decision.history
