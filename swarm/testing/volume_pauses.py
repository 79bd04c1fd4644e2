"""Runs the real pause of a replication round against a simulated engine, and checks that no container stays paused.

Some pauses meet a fault: the transfer process is stopped or killed at a random moment, or the engine does not answer a call
and carries it out later.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import trio
from attrs import define, field

from swarm.http.docker_client import EngineError, EngineUnavailable
from swarm.ports.entropy import Entropy
from swarm.ports.volumes.tree_copy import CopyBroken
from swarm.testing.world import World
from swarm.transfer.volumes.pauses import UNPAUSE_RETRY_S, ContainerPauses

CALL_S = (0.01, 0.05)
LATE_S = (0.1, 2.0)
SNAPSHOT_S = 0.05
FAULTS = ("stopped", "killed", "unanswered")
FAULT_ONE_IN = 10


@define
class _Machine:
    """The state that outlives the transfer process."""

    recorded: list[str] = field(factory=list)
    paused_from: dict[str, float] = field(factory=dict)
    """By container: when its pause has taken effect, or will."""


@define
class _Ports:
    """A fake Docker Engine and pause record for one transfer process. Calls do nothing once that process is killed."""

    machine: _Machine
    entropy: Entropy
    killed_at: float = inf
    loses_answers: bool = False

    @property
    def _is_alive(self) -> bool:
        return trio.current_time() < self.killed_at

    async def pause(self, container: str) -> None:
        await trio.lowlevel.checkpoint()
        takes_s = self.entropy.uniform(*(LATE_S if self.loses_answers else CALL_S))
        if self._is_alive:  # the engine completes a call whose client has gone
            self.machine.paused_from[container] = trio.current_time() + takes_s
        if self.loses_answers:
            raise EngineUnavailable("the engine does not answer")
        await trio.sleep(takes_s)

    async def unpause(self, container: str) -> None:
        await trio.lowlevel.checkpoint()
        if self._is_alive:
            if self.machine.paused_from.get(container, inf) > trio.current_time():
                raise EngineError(f"container {container} is not paused")
            del self.machine.paused_from[container]
        await trio.sleep(self.entropy.uniform(*CALL_S))

    def read(self) -> list[str]:
        return list(self.machine.recorded)

    def write(self, containers: Sequence[str]) -> None:
        if self._is_alive:
            self.machine.recorded = list(containers)


async def pause_for_snapshot(world: World, entropy: Entropy, containers: Sequence[str]) -> None:
    """Pause and unpause the containers. Raises `CopyBroken` if a fault has ended the round."""
    if not containers:
        return
    fault = FAULTS[entropy.integer(0, len(FAULTS) - 1)] if entropy.integer(1, FAULT_ONE_IN) == 1 else ""
    ends_at = trio.current_time() + entropy.uniform(0.0, SNAPSHOT_S + 2 * CALL_S[1] * len(containers))
    machine = _Machine()
    ports = _Ports(machine, entropy, ends_at if fault == "killed" else inf, loses_answers=fault == "unanswered")
    pauses, is_ended = ContainerPauses(ports, ports), fault in ("stopped", "killed")
    try:
        with trio.fail_at(ends_at if is_ended else inf):
            async with pauses.lock(), pauses.pause(containers):
                await trio.sleep(SNAPSHOT_S)
    except (EngineError, trio.TooSlowError):
        world.fault(f"pause-{fault}")
        raise CopyBroken(f"the pause has failed: {fault}") from None
    finally:
        if machine.paused_from:
            restarted = _Ports(machine, entropy)
            world.start_soon(
                _check_recovery, world, machine, ContainerPauses(restarted, restarted) if is_ended else pauses
            )


async def _check_recovery(world: World, machine: _Machine, pauses: ContainerPauses) -> None:
    await trio.sleep(CALL_S[1])  # starting a process takes longer than a call
    with trio.move_on_after(LATE_S[1] + 2 * UNPAUSE_RETRY_S):
        await pauses.run()
    for container in machine.paused_from:
        world.checkers.fail(f"container {container} stays paused after a replication round")
