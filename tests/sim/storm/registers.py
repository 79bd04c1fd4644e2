"""Runs clients that continuously read and compare-and-set registers through any manager. Their history must be
linearizable.

A register is a cluster label, because no fault removes the cluster object.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.model.objects import Cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.testing.checks.linearizable import (
    Operation,
    OperationKind,
    OperationResult,
    SearchLimitExceeded,
    find_linearizability_violation,
)
from swarm.testing.faults import pick_manager
from swarm.testing.world import World
from swarm.wire.messages.control import GetCluster, UpdateClusterSettings

REGISTERS = 2
TIMEOUT_S = 20.0
CERTAIN_REFUSALS = frozenset(
    {
        ErrorCode.OUT_OF_DATE,
        ErrorCode.NOT_LEADER,
        ErrorCode.INVALID,
        ErrorCode.NOT_FOUND,
        ErrorCode.EXISTS,
        ErrorCode.PRECONDITION,
        ErrorCode.DENIED,
    }
)


@define
class Registers:
    """The clients and their history."""

    history: list[Operation] = field(factory=list)
    _answered: int = 0
    """The number of replies that this class's own clients received. Operations that others add to the history do not count.
    """
    _judged: int = 0
    _writes: int = 0

    async def client(self, world: World, name: str) -> None:
        """Run one client until canceled."""
        while True:
            await trio.sleep(world.entropy.uniform(0.1, 4.0))
            register = f"r{world.entropy.integer(0, REGISTERS - 1)}"
            start = trio.current_time()
            try:
                cluster = await world.ask(pick_manager(world), GetCluster(), timeout_s=TIMEOUT_S)
            except SwarmError:
                continue
            self._answered += 1
            value = cluster.settings.labels.get(register)
            self.history.append(Operation(name, register, OperationKind.READ, value, start, trio.current_time()))
            if world.entropy.integer(0, 1):
                await self._swap(world, name, register, cluster)

    async def run_until_answered(self, world: World, name: str) -> None:
        """Run one client until it has received a reply, so that there is a history to check."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.client, world, name)
            while not self._answered:
                await trio.sleep(0.5)
            nursery.cancel_scope.cancel()

    async def _swap(self, world: World, name: str, register: str, cluster: Cluster) -> None:
        self._writes += 1
        value, labels = f"v{self._writes}", cluster.settings.labels
        settings = evolve(cluster.settings, labels={**labels, register: value})
        request = UpdateClusterSettings(cluster.version, settings)
        with suppress(SwarmError):
            await self.write(world, name, register, OperationKind.SWAP, value, request, expected=labels.get(register))

    async def write(
        self,
        world: World,
        client: str,
        register: str,
        kind: OperationKind,
        value: str | None,
        request: Request[Any],
        *,
        expected: str | None = None,
        to: str = "control",
    ) -> None:
        """Send a write to a random manager, and record its result in the history."""
        start, result = trio.current_time(), OperationResult.OK
        try:
            await world.ask(pick_manager(world), request, timeout_s=TIMEOUT_S, to=to)
        except SwarmError as error:
            result = OperationResult.FAIL if error.code in CERTAIN_REFUSALS else OperationResult.UNKNOWN
            raise
        except trio.Cancelled:
            result = OperationResult.UNKNOWN
            raise
        finally:
            end = trio.current_time()
            self.history.append(Operation(client, register, kind, value, start, end, result, expected=expected))

    def judge(self, world: World) -> None:
        """Check the history at the end of a scenario. An empty history is also a violation."""
        self._check_history(world)
        if not self._answered:
            world.checkers.fail("no client was ever answered: there is no history to judge")

    def _check_history(self, world: World) -> None:
        try:
            violation = find_linearizability_violation(self.history)
        except SearchLimitExceeded as error:
            world.checkers.fail(f"the clients' history is too hard to judge: {error}")
            return
        if violation is not None:
            world.checkers.fail(str(violation))
        self._judged += sum(operation.result is not OperationResult.FAIL for operation in self.history)
        world.checkers.probes["operations judged"] = self._judged

    def restored(self, world: World) -> None:
        """Start a new history with the registers' current values, after a backup was restored."""
        self._check_history(world)
        cluster, now = world.checkers.store.cluster, trio.current_time()
        assert cluster is not None, "a backup holds a cluster"
        self.history = [
            Operation("backup", register, OperationKind.WRITE, value, now, now)
            for register, value in sorted(cluster.settings.labels.items())
        ]
