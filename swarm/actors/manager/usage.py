"""Implements the leader's `usage` actor, which collects the nodes' usage for `swarm stats` and the live view.

The actor keeps no history, and asks the nodes only when a client does. See docs/design/usage.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf, isfinite
from typing import TypeVar

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext
from swarm.actors.node_calls import ask_nodes
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Node
from swarm.model.store.node_names import format_node_name
from swarm.model.usage import (
    ClusterUsage,
    MissingNode,
    MissingReason,
    NodeHistory,
    NodeSample,
    NodeUsage,
    UsageHistory,
    UsageSeries,
)
from swarm.plan.usage_sums import (
    add_series,
    choose_steps,
    find_reason_not_to_ask,
    is_valid_history,
    is_valid_sample,
    sum_service_usage,
)
from swarm.runtime import Actor, ErrorCode, Request, SwarmError, Turn, handles
from swarm.wire.messages.usage import GetClusterUsage, GetUsageHistory, ReadNodeHistory, ReadNodeSample

R = TypeVar("R", NodeSample, NodeHistory)

LATEST_TIMEOUT_S = 3.0
"""Seconds after which the nodes that have not sent their latest sample are reported as missing."""
HISTORY_TIMEOUT_S = 6.0
"""Seconds after which the nodes that have not sent their history are reported as missing."""
SHARED_REPLY_AGE_S = 2.0
"""Seconds for which the latest usage is cached, so that more clients do not cause more requests to the nodes."""


class UsageReader(Actor):
    """The actor that serves `GetClusterUsage` and `GetUsageHistory`."""

    def __init__(self, manager: ManagerContext) -> None:
        self._manager = manager
        self._shared_reply = ClusterUsage()
        self._shared_until = -inf
        self._sharing = trio.Lock()

    @handles(GetClusterUsage)
    def get_cluster_usage(self, request: GetClusterUsage, turn: Turn[ClusterUsage]) -> None:
        if request.node_id:
            self.answer_in_job(turn, self._collect_latest, self._select_nodes(request.node_id))
        else:
            self.answer_in_job(turn, self._share_latest)

    async def _share_latest(self) -> ClusterUsage:
        async with self._sharing:
            if trio.current_time() >= self._shared_until:
                self._shared_reply = await self._collect_latest(self._select_nodes(NodeId("")))
                self._shared_until = trio.current_time() + SHARED_REPLY_AGE_S
            return self._shared_reply

    async def _collect_latest(self, nodes: Sequence[Node]) -> ClusterUsage:
        view = self._manager.view()
        samples: dict[NodeId, NodeSample] = {}

        def add_sample(id: NodeId, sample: NodeSample) -> None:
            if not is_valid_sample(sample):
                raise SwarmError(ErrorCode.INVALID, "the node's sample is not valid")
            samples[id] = sample

        missing = await self._ask_nodes(nodes, ReadNodeSample(), add_sample, LATEST_TIMEOUT_S)
        usages = [NodeUsage(id, format_node_name(view, id), sample.machine) for id, sample in samples.items()]
        return ClusterUsage(
            sum_service_usage(service for sample in samples.values() for service in sample.services),
            tuple(sorted(usages, key=lambda usage: (-usage.machine.memory_bytes, usage.name))),
            missing,
        )

    @handles(GetUsageHistory)
    def get_usage_history(self, request: GetUsageHistory, turn: Turn[UsageHistory]) -> None:
        if not isfinite(request.since) or not isfinite(request.until or 0.0):
            raise SwarmError(ErrorCode.INVALID, "the start and the end of the time range must be finite")
        self.answer_in_job(turn, self._collect_history, request, self._select_nodes(request.node_id))

    async def _collect_history(self, request: GetUsageHistory, nodes: Sequence[Node]) -> UsageHistory:
        view = self._manager.view()
        series_count = sum(
            len(request.services) or 1 + len({task.service_id for task in view.tasks_of_node(node.id)})
            for node in nodes
        )
        steps = choose_steps(request.since, request.until, request.step_s, series_count, self._manager.clock.now())
        services: dict[str, UsageSeries] = {}
        machines: dict[str, UsageSeries] = {}

        def add_history(id: NodeId, history: NodeHistory) -> None:
            # Add each reply as it arrives, so that the leader holds only the sums.
            if not is_valid_history(history, steps):
                raise SwarmError(ErrorCode.INVALID, "the node's history is not valid")
            for series in history.services:
                services[series.name] = add_series(services[series.name], series) if series.name in services else series
            if history.machine is not None:
                name = format_node_name(view, id)
                machines[name] = evolve(history.machine, name=name)

        missing = await self._ask_nodes(nodes, ReadNodeHistory(steps, request.services), add_history, HISTORY_TIMEOUT_S)
        return UsageHistory(
            Instant(steps.start),
            steps.step_s,
            tuple([services[name] for name in sorted(services)]),
            tuple([machines[name] for name in sorted(machines)]),
            missing,
        )

    def _select_nodes(self, node_id: NodeId) -> list[Node]:
        """Return the node with this ID, or all nodes if the ID is empty. Raises NOT_FOUND."""
        nodes = [node for node in self._manager.view().nodes() if node_id in ("", node.id)]
        if node_id and not nodes:
            raise SwarmError(ErrorCode.NOT_FOUND, "the node does not exist")
        return nodes

    async def _ask_nodes(
        self, nodes: Sequence[Node], request: Request[R], add_reply: Callable[[NodeId, R], None], timeout_s: float
    ) -> tuple[MissingNode, ...]:
        """Pass the reply of each node to `add_reply`. Return the nodes that sent nothing or only a part, sorted by name.

        If `add_reply` raises `SwarmError`, the node is reported as not having replied.
        """
        view = self._manager.view()
        reasons = {node.id: reason for node in nodes if (reason := find_reason_not_to_ask(node))}

        def receive(id: NodeId, reply: R) -> None:
            add_reply(id, reply)
            if reply.is_partial:
                reasons[id] = MissingReason.PARTIAL

        requests = {node.id: request for node in nodes if node.id not in reasons}
        # Each attempt gets half of the timeout, which leaves time to retry through another manager if one hangs.
        silent = await ask_nodes(self._manager, requests, receive, timeout_s=timeout_s / 2, total_timeout_s=timeout_s)
        reasons |= dict.fromkeys(silent, MissingReason.NO_REPLY)
        missing = [MissingNode(id, format_node_name(view, id), reason) for id, reason in reasons.items()]
        return tuple(sorted(missing, key=lambda node: node.name))
