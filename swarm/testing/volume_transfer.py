"""Stands in for the process that moves volume data between simulated machines (`transfer/volumes`).

Only the HTTP exchange and the copying of files are simulated. At each point at which the real process calls a procedure of
`ports/volumes/procedures.py`, this one calls the same procedure. A pass takes virtual time, fails across a partition or on
a full disk, and leaves its data unflushed unless it is the last pass of a move. A snapshot is instantaneous; the pause before it
is in `volume_pauses.py`. As with the real process, tickets and unfinished passes are forgotten when the daemon ends.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from math import inf
from typing import Any, Protocol, TypeVar

import trio
from attrs import define, evolve, field

from swarm.plan.volumes.node_rules import format_day
from swarm.ports.entropy import Entropy
from swarm.ports.volumes import procedures
from swarm.ports.volumes.replica_records import PauseTooLong
from swarm.ports.volumes.storage import INCOMING, PARTIAL_REPLICA
from swarm.ports.volumes.tree_copy import CopyBroken
from swarm.testing.checks.volumes import VolumeRules
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import Life
from swarm.testing.sim.volume_disk import Tree, VolumeDisk
from swarm.testing.volume_pauses import pause_for_snapshot
from swarm.testing.world import World
from swarm.transfer import messages as transfer
from swarm.transfer.volumes.execution import UnknownTransferToken, VolumeLocks, catch_volume_errors, list_volumes
from swarm.wire.messages.volume_moves import ReportCopyKept, ReportVolumeCopied

T = TypeVar("T")
Offer = TypeVar("Offer", transfer.SendVolume, transfer.SendSnapshot)

CONNECT_S = 5.0
STEP_S = (0.0, 0.1)
PASS_S = (0.05, 3.0)
LONG_PAUSE_ONE_IN = 25
"""Rounds that are given up because their pause would take too long."""
RETRY_S_MIN = 60.0
"""A target must not repeat such a round within this time."""
ORDER_DELAY_S = 5.0
"""A source may get its order this much later than the target, without an error for operators."""
UNKNOWN_TICKET = "does not know the ticket"


class Execute(Protocol):
    """Runs a procedure on a disk, for one run of its daemon. Raises `CopyBroken` if that run ends first."""

    async def __call__(self, disk: VolumeDisk, life: Life, procedure: Callable[[VolumeDisk], T]) -> T: ...


@define(eq=False)
class _Process:
    """The transfer process of one run of a daemon."""

    disk: VolumeDisk
    life: Life
    offers: dict[tuple[type, str], transfer.SendVolume | transfer.SendSnapshot] = field(factory=dict)
    """The latest request to send, by its class and volume."""
    finished: dict[str, float] = field(factory=dict)
    """By ticket: when the snapshot of a finished round was taken."""
    given_up: dict[str, float] = field(factory=dict)
    """By ticket: when a round was given up."""
    locks: VolumeLocks = field(factory=VolumeLocks)


class SimTransfer:
    """The transfer processes of all machines."""

    def __init__(
        self, world: World, entropy: Entropy, rules: VolumeRules, disks: Mapping[str, VolumeDisk], execute: Execute
    ) -> None:
        self._world = world
        self._entropy = entropy
        self._rules = rules
        self._disks = disks
        self._execute = execute
        self._processes: dict[str, _Process] = {}
        self._refused_at: dict[str, float] = {}
        """By ticket: when a source first refused it as unknown."""
        world.checkers.on_message.append(self._check_report)

    def _check_report(self, message: object) -> None:
        if isinstance(message, ReportCopyKept | ReportVolumeCopied) and UNKNOWN_TICKET in message.error:
            waited_s = trio.current_time() - self._refused_at[message.ticket]
            if waited_s < ORDER_DELAY_S:
                self._world.checkers.fail(f"a target reports an error {waited_s:.1f} s after it overtook its source")

    def orders(self) -> Mapping[type, Callable[[SimMachine, Any], Awaitable[object]]]:
        """Return the handlers for `EngineHooks.orders`. The engine fails the story on any other order."""
        writing: dict[type, Callable[[_Process, Any], Awaitable[object]]] = {
            transfer.ReceiveVolume: self._take_volume,
            transfer.CleanUpMove: self._end_move,
            transfer.ReceiveSnapshot: self._take_copy,
            transfer.ActivateReplicas: self._use_copy,
            transfer.QuarantineVolume: self._set_aside,
        }
        locked = {kind: partial(self._take_turn, work) for kind, work in writing.items()}
        return {transfer.SendVolume: self._offer, transfer.SendSnapshot: self._offer, **locked}

    def _find_process(self, host: str) -> _Process | None:
        ports = self._world.nodes[host].ports
        if ports is None or ports.life.revoked:
            return None
        if host not in self._processes or self._processes[host].life is not ports.life:
            self._processes[host] = _Process(self._disks[host], ports.life)
        return self._processes[host]

    async def _offer(self, machine: SimMachine, order: transfer.SendVolume | transfer.SendSnapshot) -> transfer.Done:
        if (process := self._find_process(machine.name)) is not None:
            process.offers.update({(type(order), name): order for name in list_volumes(order)})
        await trio.lowlevel.checkpoint()
        return transfer.Done()

    async def _take_turn(
        self, work: Callable[[_Process, Any], Awaitable[object]], machine: SimMachine, order: transfer.VolumeRequest
    ) -> object:
        """Carry out an order that writes, once the earlier ones for its volumes have ended."""
        if (process := self._find_process(machine.name)) is None:
            await trio.sleep_forever()
        async with process.locks.hold(order):
            return await catch_volume_errors(partial(work, process), order)

    async def _run(self, process: _Process, procedure: Callable[[VolumeDisk], T]) -> T:
        await trio.sleep(self._entropy.uniform(*STEP_S))
        return await self._execute(process.disk, process.life, procedure)

    async def _connect(
        self, target: _Process, order: transfer.ReceiveVolume | transfer.ReceiveSnapshot, kind: type[Offer]
    ) -> tuple[_Process, Offer]:
        """Return the source of an order, and the order with which it offers the data. Raises `CopyBroken`."""
        here, there, network = target.disk.host, order.source.rpartition(":")[0], self._world.network
        if network.is_blocked(here, there) or network.is_blocked(there, here):
            await trio.sleep(CONNECT_S)
            raise CopyBroken(f"the connection to {there} broke off")
        source = None if there in network.refusing else self._find_process(there)
        if source is None:
            raise CopyBroken(f"{there} refuses the connection")
        offer = source.offers.get((kind, list_volumes(order)[0]))
        if not isinstance(offer, kind) or offer.token != order.token:
            self._refused_at.setdefault(order.token, trio.current_time())
            raise UnknownTransferToken(f"{there} {UNKNOWN_TICKET}")
        return source, offer

    async def _send(self, source: _Process, target: _Process) -> None:
        """Wait for as long as a pass takes. Raises `CopyBroken` if the connection has not lasted."""
        here, there, network = target.disk.host, source.disk.host, self._world.network
        await trio.sleep(self._entropy.uniform(*PASS_S) + network.slow.get(here, 0.0) + network.slow.get(there, 0.0))
        if source.life.revoked or network.is_blocked(here, there) or network.is_blocked(there, here):
            raise CopyBroken(f"the connection to {there} broke off")

    # --- moves -----------------------------------------------------------------------------------------------------
    async def _take_volume(self, target: _Process, order: transfer.ReceiveVolume) -> transfer.Done:
        name, is_last = order.volume, order.is_final
        source, offer = await self._connect(target, order, transfer.SendVolume)
        read = await self._run(source, partial(_begin_pass, offer, is_last=is_last))
        content = evolve(read)
        generation = order.generation if order.generation == offer.generation else None
        move = name, generation, order.successor, order.token
        await self._run(target, partial(_prepare_target, name))
        await self._run(target, lambda disk: procedures.check_move_target(disk, *move))
        await self._send(source, target)
        if source.disk.mounted(name) is not read:
            raise CopyBroken(f"volume {name} was deleted while it moved")
        await self._run(target, lambda disk: disk.receive(name, INCOMING, content))
        if is_last:
            await self._run(source, lambda disk: procedures.end_last_pass(disk, name))
            await self._run(target, lambda disk: disk.flush(name))
            date = format_day(target.disk.machine.clock.now())
            await self._run(target, lambda disk: procedures.put_move_in_place(disk, *move, date))
            self._world.checkers.probe("volume moved")
        return transfer.Done()

    async def _end_move(self, target: _Process, order: transfer.CleanUpMove) -> transfer.Done:
        await self._run(target, lambda disk: procedures.tidy_move(disk, order.volume))
        return transfer.Done()

    # --- replicas --------------------------------------------------------------------------------------------------
    async def _take_copy(self, target: _Process, order: transfer.ReceiveSnapshot) -> transfer.ReplicaReceived:
        names, ticket = list_volumes(order), order.token
        if ticket not in target.finished or not all(ticket in target.disk.replicas(name) for name in names):
            target.finished[ticket] = await self._replicate(target, order)
        return transfer.ReplicaReceived(trio.current_time() - target.finished[ticket], paused_s=0.0)

    async def _replicate(self, target: _Process, order: transfer.ReceiveSnapshot) -> float:
        """Carry out one round, and return the time of its snapshot."""
        source, offer = await self._connect(target, order, transfer.SendSnapshot)
        ordered, verified = order.generations, offer.generations
        for name in await self._run(source, partial(_read_snapshot, offer)):
            await self._run(target, partial(_prepare_target, name))
        await self._send(source, target)
        await self._pause(source, target, order)
        snapshot = await self._run(source, partial(_read_snapshot, offer))
        taken_at, now = trio.current_time(), target.disk.machine.clock.now()
        for name, tree in snapshot.items():
            self._rules.record_snapshot(name, tree.writes)
        await self._send(source, target)
        for name, tree in snapshot.items():
            await self._run(target, partial(_receive_replica, name, tree))
        for name in snapshot:
            finish = partial(
                procedures.finish_replica,
                volume=name,
                snapshot=order.token,
                generation=ordered.get(name) if ordered.get(name) == verified.get(name) else None,
                base=order.base,
                date=format_day(now),
                snapshot_at=now,
                keeps_generations=bool(ordered),
            )
            await self._run(target, finish)
        self._world.checkers.probe("volume replicated")
        return taken_at

    async def _pause(self, source: _Process, target: _Process, order: transfer.ReceiveSnapshot) -> None:
        """Pause the containers of a round. Raises `CopyBroken`, or `PauseTooLong` if the round is given up."""
        names, ticket = list_volumes(order), order.token
        if trio.current_time() < target.given_up.get(ticket, -inf) + RETRY_S_MIN:
            self._world.checkers.fail(f"a round of volume {names[0]} that was given up pauses its service again")
        containers = sorted({user.container for name in names for user in source.disk.users(name)})
        await pause_for_snapshot(self._world, self._entropy, containers)
        if containers and self._entropy.integer(1, LONG_PAUSE_ONE_IN) == 1:
            self._world.fault("pause-too-long")
            target.given_up[ticket] = trio.current_time()
            raise PauseTooLong("the pause would take too long")

    async def _use_copy(self, target: _Process, order: transfer.ActivateReplicas) -> transfer.Done:
        arguments = order.volumes, order.snapshot, order.date, order.successors
        await trio.sleep(self._entropy.uniform(*PASS_S))  # a replica that shares files is copied first
        await self._run(target, lambda disk: procedures.use_replicas(disk, *arguments))
        return transfer.Done()

    async def _set_aside(self, target: _Process, order: transfer.QuarantineVolume) -> transfer.VolumeQuarantined:
        arguments = order.volume, order.name, order.generation_token
        return transfer.VolumeQuarantined(await self._run(target, lambda disk: procedures.set_aside(disk, *arguments)))


def _begin_pass(offer: transfer.SendVolume, disk: VolumeDisk, *, is_last: bool) -> Tree:
    """Return the directory that the source of a move sends, after the source's checks."""
    name, services = offer.volume, offer.services
    procedures.check_source(disk, name, offer.generation, offer.successor)
    if is_last:
        procedures.begin_last_pass(disk, name)
    elif services is not None and (
        others := [it.container for it in disk.users(name) if it.service_id not in services]
    ):
        raise CopyBroken(f"volume {name} is used by {', '.join(others)}, which the move would not stop")
    return disk.mount(name)


def _read_snapshot(offer: transfer.SendSnapshot, disk: VolumeDisk) -> dict[str, Tree]:
    """Return the content of all volumes of a round at this instant, after the source's checks."""
    for name in list_volumes(offer):
        procedures.check_source(disk, name, offer.generations.get(name))
    return {name: evolve(disk.mount(name)) for name in list_volumes(offer)}


def _prepare_target(name: str, disk: VolumeDisk) -> None:
    disk.create_volume(name, {})
    procedures.repair(disk, name)


def _receive_replica(name: str, content: Tree, disk: VolumeDisk) -> None:
    disk.delete(name, PARTIAL_REPLICA)
    disk.receive(name, PARTIAL_REPLICA, content)
