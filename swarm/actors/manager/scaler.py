"""Implements the leader's `scaling` actor, which asks nodes to measure task usage and sets the replica counts of
autoscaled services.

`plan/autoscale.py` makes the decisions. Metric samples and their history are kept in this leader's memory, and
decisions in the store.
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
from swarm.plan.autoscale import MEASUREMENT_PERIOD_S, ScaleHistory, decide_replicas
from swarm.plan.scaling_revisions import build_scale_transaction, limit_scale_up
from swarm.plan.usage import collect_metric_samples
from swarm.runtime.actor import Actor, handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.turn import Turn
from swarm.wire.messages.usage import GetUsage

log = logging.getLogger(__name__)

STORE_REQUEST_TIMEOUT_S = 20.0
FIRST_SAMPLES_WAIT_S = 0.7
"""Seconds that the first request for a service's usage waits for samples. Nodes need a quarter of a second to be
notified, and a few milliseconds to measure.
"""
SERVICES_PER_REQUEST_MAX = 1_000
"""The maximum number of services in one request for resource usage."""


class Scaler(Actor):
    """The `scaling` actor, which runs for as long as this manager is the leader in `term`."""

    def __init__(self, manager: ManagerContext, term: int) -> None:
        self._manager = manager
        self._clock = manager.clock
        self._usages = manager.usages
        self._term = term
        self._histories: dict[ServiceId, ScaleHistory] = {}
        self._failed_services: set[ServiceId] = set()
        """The services for which an unexpected autoscaling exception has already been logged."""

    async def on_start(self) -> None:
        self.job(self._run_autoscaler)

    @handles(GetUsage)
    def get_usage(self, request: GetUsage, turn: Turn[tuple[TaskUsage, ...]]) -> None:
        """Reply with the resource usage of the services' tasks. If the services are already being measured, reply
        immediately. Otherwise wait briefly for the first samples to arrive.
        """
        services = frozenset(request.services[:SERVICES_PER_REQUEST_MAX])
        is_new = self._usages.watch(sorted(services), self._clock.monotonic())
        self.answer_in_job(
            turn, self._collect_usage, services, FIRST_SAMPLES_WAIT_S if is_new and request.waits else 0.0
        )

    async def _collect_usage(self, services: frozenset[ServiceId], delay_s: float) -> tuple[TaskUsage, ...]:
        await trio.sleep(delay_s)
        view = self._manager.view()
        return self._usages.list_for_tasks(
            task for service_id in sorted(services) for task in view.tasks_of_service(service_id)
        )

    async def _run_autoscaler(self) -> None:
        while True:
            await trio.sleep(MEASUREMENT_PERIOD_S)
            view = self._manager.view()
            services = [service for service in view.services() if service.spec.autoscale is not None]
            metrics = {
                service.id: service.spec.autoscale.metrics for service in services if service.spec.autoscale is not None
            }
            self._usages.set_autoscaled_services(metrics, self._clock.monotonic())
            self._histories = {id: history for id, history in self._histories.items() if id in metrics}
            for service in services:
                try:
                    await self._autoscale_service(view, service)
                except SwarmError as error:
                    log.info("could not scale service %s, will retry: %s", service.spec.name, error.text)
                except Exception as bug:  # A bug that concerns one service must not stop the others from scaling.
                    if service.id not in self._failed_services:
                        self._failed_services.add(service.id)
                        log.error("cannot autoscale service %s", service.spec.name, exc_info=bug)

    async def _autoscale_service(self, view: StoreView, service: Service) -> None:
        """Compute one service's replica count, and commit it if it has changed."""
        rules, mode = service.spec.autoscale, service.spec.mode
        assert rules is not None and isinstance(mode, Replicated), (
            "an autoscaled service must have autoscale rules and be in replicated mode"
        )
        samples = collect_metric_samples(view, service, self._usages, self._clock.now())
        history = self._histories.get(service.id)
        decision = decide_replicas(rules, mode.replicas, samples, history, self._clock.monotonic())
        decision = limit_scale_up(view, service, decision)
        self._usages.verdicts[service.id] = decision.why
        if decision.replicas != mode.replicas:
            group = build_scale_transaction(view, service, decision.replicas, decision.why, self._clock.now())
            [refusal] = await self._manager.store.ask(
                ProposeChanges((group,), self._term), timeout_s=STORE_REQUEST_TIMEOUT_S
            )
            if refusal is not None:
                return  # The service was changed concurrently.
            log.info("service %s: %s", service.spec.name, group[1].object.note)  # type: ignore[union-attr]  # a revision
        self._histories[service.id] = decision.history
