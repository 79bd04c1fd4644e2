"""Tests the real code that pauses containers for a volume snapshot against a simulated engine, and checks that no
container stays paused.

Some pauses are hit by a fault: the transfer process is stopped or killed at a random time, or the engine does not reply
to a call but carries it out later.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import trio
from attrs import define, field

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.ports.entropy import Entropy
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.testing.world import World
from swarm.transfer.volumes.pauses import UNPAUSE_RETRY_INTERVAL_S, ContainerPauses

ENGINE_CALL_DURATION_RANGE_S = (0.01, 0.05)
LATE_ENGINE_CALL_DELAY_RANGE_S = (0.1, 2.0)
SNAPSHOT_DURATION_S = 0.05
PAUSE_FAULTS = ("stopped", "killed", "unanswered")
PAUSES_PER_FAULT = 10
"""The average number of container pauses for each injected fault."""


@define
class _HostPauseState:
    """The state of a host that outlives its transfer process."""

    recorded: list[str] = field(factory=list)
    paused_from: dict[str, float] = field(factory=dict)
    """For each container, the time at which its pause took effect or will take effect."""


@define
class _FakePausePorts:
    """A fake Docker Engine and a fake record of paused containers, for one transfer process. Calls have no effect once
    that process has been killed.
    """

    machine: _HostPauseState
    entropy: Entropy
    killed_at: float = inf
    loses_answers: bool = False

    @property
    def _is_alive(self) -> bool:
        return trio.current_time() < self.killed_at

    async def pause(self, container: str) -> None:
        await trio.lowlevel.checkpoint()
        takes_s = self.entropy.uniform(
            *(LATE_ENGINE_CALL_DELAY_RANGE_S if self.loses_answers else ENGINE_CALL_DURATION_RANGE_S)
        )
        if self._is_alive:  # The engine completes a call even if its client has gone away.
            self.machine.paused_from[container] = trio.current_time() + takes_s
        if self.loses_answers:
            raise EngineUnavailable("the simulated engine is not responding")
        await trio.sleep(takes_s)

    async def unpause(self, container: str) -> None:
        await trio.lowlevel.checkpoint()
        if self._is_alive:
            if self.machine.paused_from.get(container, inf) > trio.current_time():
                raise EngineError(f"container {container} is not paused")
            del self.machine.paused_from[container]
        await trio.sleep(self.entropy.uniform(*ENGINE_CALL_DURATION_RANGE_S))

    def read(self) -> list[str]:
        return list(self.machine.recorded)

    def write(self, containers: Sequence[str]) -> None:
        if self._is_alive:
            self.machine.recorded = list(containers)


async def pause_for_snapshot(
    world: World, entropy: Entropy, containers: Sequence[str], *, has_faults: bool = True
) -> None:
    """Pause and then unpause the containers. Raise `TreeCopyError` if an injected fault aborts the round."""
    if not containers:
        return
    is_faulty = has_faults and entropy.integer(1, PAUSES_PER_FAULT) == 1
    fault = PAUSE_FAULTS[entropy.integer(0, len(PAUSE_FAULTS) - 1)] if is_faulty else ""
    ends_at = trio.current_time() + entropy.uniform(
        0.0, SNAPSHOT_DURATION_S + 2 * ENGINE_CALL_DURATION_RANGE_S[1] * len(containers)
    )
    machine = _HostPauseState()
    ports = _FakePausePorts(
        machine, entropy, ends_at if fault == "killed" else inf, loses_answers=fault == "unanswered"
    )
    pauses, is_ended = ContainerPauses(ports, ports), fault in ("stopped", "killed")
    try:
        with trio.fail_at(ends_at if is_ended else inf):
            async with pauses.lock(), pauses.pause(containers):
                await trio.sleep(SNAPSHOT_DURATION_S)
    except (EngineError, trio.TooSlowError):
        world.record_fault(f"pause-{fault}")
        raise TreeCopyError(f"cannot pause the containers: injected fault: {fault}") from None
    finally:
        if machine.paused_from:
            restarted = _FakePausePorts(machine, entropy)
            world.start_soon(
                _check_containers_unpaused,
                world,
                machine,
                ContainerPauses(restarted, restarted) if is_ended else pauses,
            )


async def _check_containers_unpaused(world: World, machine: _HostPauseState, pauses: ContainerPauses) -> None:
    await trio.sleep(ENGINE_CALL_DURATION_RANGE_S[1])  # starting a process takes longer than a call
    with trio.move_on_after(LATE_ENGINE_CALL_DELAY_RANGE_S[1] + 2 * UNPAUSE_RETRY_INTERVAL_S):
        await pauses.run()
    for container in machine.paused_from:
        world.checkers.fail(f"container {container} is still paused after a replication round")
