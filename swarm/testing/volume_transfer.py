"""Simulates the transfer process, which sends volume data between hosts (`transfer/volumes`).

Only the HTTP exchange and the copying of files are simulated. Wherever the real process calls a procedure in
`ports/volumes/procedures.py`, the simulation calls the same procedure. A copy pass takes virtual time and fails across
a partition or on a full disk. It leaves its data unflushed unless it is the final pass of a move. A snapshot is
instantaneous; `volume_pauses.py` simulates the container pause before it. As in the real process, transfer tokens and
unfinished passes are lost when the daemon exits.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from math import inf
from typing import Any, Protocol, TypeVar, get_args

import trio
from attrs import define, evolve, field

from swarm.plan.volumes.node_rules import format_day
from swarm.ports.entropy import Entropy
from swarm.ports.volumes import procedures
from swarm.ports.volumes.replica_records import PauseTooLong
from swarm.ports.volumes.storage import INCOMING, PARTIAL_REPLICA
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.testing.checks.volumes import VolumeRules
from swarm.testing.sim.machine import SimMachine
from swarm.testing.sim.net import DaemonIncarnation
from swarm.testing.sim.volume_disk import SimDirectory, VolumeDisk
from swarm.testing.volume_pauses import pause_for_snapshot
from swarm.testing.volume_snapshots import SimSnapshotFiles
from swarm.testing.world import World
from swarm.transfer import messages as transfer
from swarm.transfer.volumes.execution import (
    UnknownTransferToken,
    VolumeLocks,
    catch_volume_errors,
    list_affected_volumes,
)
from swarm.transfer.volumes.snapshots import VolumeSnapshots
from swarm.wire.messages.volume_moves import ReportMoveStepDone, ReportReplicaStored

T = TypeVar("T")
Offer = TypeVar("Offer", transfer.SendVolume, transfer.SendSnapshot)

CONNECT_TIMEOUT_S = 5.0
STEP_TIME_RANGE_S = (0.0, 0.1)
COPY_PASS_DURATION_RANGE_S = (0.05, 3.0)
ROUNDS_PER_LONG_PAUSE = 25
"""The odds of a simulated long pause: one in this many replication rounds is abandoned because its containers would be
paused for too long.
"""
ABANDONED_ROUND_RETRY_DELAY_MIN_S = 60.0
"""The minimum number of seconds before the receiving node may retry an abandoned replication round."""
REQUEST_SKEW_MAX_S = 5.0
"""The maximum delay, in seconds, between the target node and the source node receiving their requests for the same
transfer. During this time, an unknown transfer token must not be reported to operators as an error.
"""
UNKNOWN_TOKEN_MESSAGE = "does not recognize the transfer token"


class ProcedureRunner(Protocol):
    """A callable that runs a volume procedure on a disk on behalf of one daemon incarnation. It raises `TreeCopyError`
    if the daemon exits before the procedure finishes.
    """

    async def __call__(self, disk: VolumeDisk, life: DaemonIncarnation, procedure: Callable[[VolumeDisk], T]) -> T: ...


@define(eq=False)
class _TransferProcessState:
    """The state of the simulated transfer process of one daemon incarnation."""

    disk: VolumeDisk
    life: DaemonIncarnation
    snapshots: VolumeSnapshots
    offers: dict[tuple[type, str], transfer.SendVolume | transfer.SendSnapshot] = field(factory=dict)
    """The latest send request, keyed by request class and volume name."""
    finished: dict[str, float] = field(factory=dict)
    """For each transfer token of a finished round, the time when its snapshot was taken."""
    given_up: dict[str, float] = field(factory=dict)
    """For each transfer token of an abandoned round, the time when it was abandoned."""
    locks: VolumeLocks = field(factory=VolumeLocks)


class SimTransfer:
    """The simulated transfer processes of all hosts."""

    def __init__(
        self,
        world: World,
        entropy: Entropy,
        rules: VolumeRules,
        disks: Mapping[str, VolumeDisk],
        execute: ProcedureRunner,
    ) -> None:
        self._world = world
        self._entropy = entropy
        self._rules = rules
        self._disks = disks
        self._execute = execute
        self.has_snapshot_faults = False
        """Whether the pauses for local snapshots fail at random, as those of replication rounds always do."""
        self._processes: dict[str, _TransferProcessState] = {}
        self._refused_at: dict[str, float] = {}
        """For each transfer token, the time when a source first rejected it as unknown."""
        world.checkers.on_message.append(self._check_unknown_token_report)

    def _check_unknown_token_report(self, message: object) -> None:
        if isinstance(message, ReportReplicaStored | ReportMoveStepDone) and UNKNOWN_TOKEN_MESSAGE in message.error:
            waited_s = trio.current_time() - self._refused_at[message.ticket]
            if waited_s < REQUEST_SKEW_MAX_S:
                self._world.checkers.fail(
                    f"a target node reported an unknown transfer token after only {waited_s:.1f} s; the target must wait "
                    "until the source node has received the send request"
                )

    def make_handlers(self) -> Mapping[type, Callable[[SimMachine, Any], Awaitable[object]]]:
        """Return the request handlers for `EngineHooks.orders`. The simulated engine reports a request without a
        handler as a violation.
        """
        writing: dict[type, Callable[[_TransferProcessState, Any], Awaitable[object]]] = {
            transfer.ReceiveVolume: self._receive_volume,
            transfer.CleanUpMove: self._finish_move,
            transfer.ReceiveSnapshot: self._handle_replication,
            transfer.ActivateReplicas: self._promote_replica,
            transfer.QuarantineVolume: self._quarantine_volume,
        }
        locked = {kind: partial(self._run_exclusively, work) for kind, work in writing.items()}
        return {
            transfer.SendVolume: self._record_send_request,
            transfer.SendSnapshot: self._record_send_request,
            **locked,
            **dict.fromkeys(get_args(transfer.SnapshotRequest), self._handle_snapshot_request),
        }

    def _find_process(self, host: str) -> _TransferProcessState | None:
        ports = self._world.nodes[host].ports
        if ports is None or ports.life.revoked:
            return None
        if host not in self._processes or self._processes[host].life is not ports.life:
            disk = self._disks[host]
            execute = partial(self._execute, disk, ports.life)
            files = SimSnapshotFiles(self._world, self._entropy, disk, execute, lambda: self.has_snapshot_faults)
            snapshots = VolumeSnapshots(files, files, disk.machine.clock)
            self._processes[host] = _TransferProcessState(disk, ports.life, snapshots)
        return self._processes[host]

    async def _handle_snapshot_request(self, machine: SimMachine, request: transfer.SnapshotRequest) -> object:
        if (process := self._find_process(machine.name)) is None:
            # Waiting would delay the crash, because a job sends its last request in a shielded scope.
            await trio.lowlevel.checkpoint()
            return transfer.Failure(transfer.FailureKind.TEMPORARY, "the daemon was killed")
        return await catch_volume_errors(process.snapshots.handle, request)

    async def _record_send_request(
        self, machine: SimMachine, request: transfer.SendVolume | transfer.SendSnapshot
    ) -> transfer.Done:
        if (process := self._find_process(machine.name)) is not None:
            process.offers.update({(type(request), name): request for name in list_affected_volumes(request)})
        await trio.lowlevel.checkpoint()
        return transfer.Done()

    async def _run_exclusively(
        self,
        handler: Callable[[_TransferProcessState, Any], Awaitable[object]],
        machine: SimMachine,
        request: transfer.VolumeRequest,
    ) -> object:
        """Run a request that modifies volumes, after earlier requests for the same volumes have finished."""
        if (process := self._find_process(machine.name)) is None:
            await trio.sleep_forever()
        async with process.locks.hold(request):
            return await catch_volume_errors(partial(handler, process), request)

    async def _run_procedure(self, process: _TransferProcessState, procedure: Callable[[VolumeDisk], T]) -> T:
        await trio.sleep(self._entropy.uniform(*STEP_TIME_RANGE_S))
        return await self._execute(process.disk, process.life, procedure)

    async def _connect_to_source(
        self,
        target: _TransferProcessState,
        request: transfer.ReceiveVolume | transfer.ReceiveSnapshot,
        send_request_class: type[Offer],
    ) -> tuple[_TransferProcessState, Offer]:
        """Connect to the source node of a receive request. Return the source's transfer process and its matching send
        request, or raise `TreeCopyError`.
        """
        target_host, source_host, network = target.disk.host, request.source.rpartition(":")[0], self._world.network
        if network.is_blocked(target_host, source_host) or network.is_blocked(source_host, target_host):
            await trio.sleep(CONNECT_TIMEOUT_S)
            raise TreeCopyError(f"the connection to {source_host} was lost")
        source = None if source_host in network.refusing else self._find_process(source_host)
        if source is None:
            raise TreeCopyError(f"{source_host} refused the connection")
        offer = source.offers.get((send_request_class, list_affected_volumes(request)[0]))
        if not isinstance(offer, send_request_class) or offer.token != request.token:
            self._refused_at.setdefault(request.token, trio.current_time())
            raise UnknownTransferToken(f"{source_host} {UNKNOWN_TOKEN_MESSAGE}")
        return source, offer

    async def _simulate_copy_pass(self, source: _TransferProcessState, target: _TransferProcessState) -> None:
        """Wait for the duration of one copy pass. Raise `TreeCopyError` if the connection broke in the meantime."""
        target_host, source_host, network = target.disk.host, source.disk.host, self._world.network
        await trio.sleep(
            self._entropy.uniform(*COPY_PASS_DURATION_RANGE_S)
            + network.slow.get(target_host, 0.0)
            + network.slow.get(source_host, 0.0)
        )
        if (
            source.life.revoked
            or network.is_blocked(target_host, source_host)
            or network.is_blocked(source_host, target_host)
        ):
            raise TreeCopyError(f"the connection to {source_host} was lost")

    # --- moves -----------------------------------------------------------------------------------------------------
    async def _receive_volume(self, target: _TransferProcessState, request: transfer.ReceiveVolume) -> transfer.Done:
        name, is_last = request.volume, request.is_final
        source, offer = await self._connect_to_source(target, request, transfer.SendVolume)
        read = await self._run_procedure(source, partial(_start_copy_pass, offer, is_final_pass=is_last))
        content = evolve(read)
        generation = request.generation if request.generation == offer.generation else None
        move = name, generation, request.successor, request.token
        await self._run_procedure(target, partial(_prepare_target_volume, name))
        await self._run_procedure(target, lambda disk: procedures.check_move_target(disk, *move))
        await self._simulate_copy_pass(source, target)
        if source.disk.find_mounted(name) is not read:
            raise TreeCopyError(f"volume {name} was deleted during the move")
        await self._run_procedure(target, lambda disk: disk.receive(name, INCOMING, content))
        if is_last:
            await self._run_procedure(source, lambda disk: procedures.finish_final_pass(disk, name))
            await self._run_procedure(target, lambda disk: disk.flush(name))
            date = format_day(target.disk.machine.clock.now())
            await self._run_procedure(target, lambda disk: procedures.install_moved_data(disk, *move, date))
            self._world.checkers.probe("volume moved")
        return transfer.Done()

    async def _finish_move(self, target: _TransferProcessState, request: transfer.CleanUpMove) -> transfer.Done:
        await self._run_procedure(target, lambda disk: procedures.clean_up_move(disk, request.volume))
        return transfer.Done()

    # --- replicas --------------------------------------------------------------------------------------------------
    async def _handle_replication(
        self, target: _TransferProcessState, request: transfer.ReceiveSnapshot
    ) -> transfer.ReplicaReceived:
        names, token = list_affected_volumes(request), request.token
        # A repeated request for a round that has already finished does not copy anything again.
        if token not in target.finished or not all(token in target.disk.get_replicas(name) for name in names):
            target.finished[token] = await self._run_replication_round(target, request)
        return transfer.ReplicaReceived(trio.current_time() - target.finished[token], paused_s=0.0)

    async def _run_replication_round(self, target: _TransferProcessState, request: transfer.ReceiveSnapshot) -> float:
        """Run one replication round, and return the time of its snapshot."""
        source, offer = await self._connect_to_source(target, request, transfer.SendSnapshot)
        ordered, verified = request.generations, offer.generations
        for name in await self._run_procedure(source, partial(_read_snapshot, offer)):
            await self._run_procedure(target, partial(_prepare_target_volume, name))
        await self._simulate_copy_pass(source, target)
        await self._pause_containers(source, target, request)
        snapshot = await self._run_procedure(source, partial(_read_snapshot, offer))
        taken_at, now = trio.current_time(), target.disk.machine.clock.now()
        for name, tree in snapshot.items():
            self._rules.record_snapshot(name, tree.writes)
        await self._simulate_copy_pass(source, target)
        for name, tree in snapshot.items():
            await self._run_procedure(target, partial(_receive_replica, name, tree))
        for name in snapshot:
            finish = partial(
                procedures.finish_replica,
                volume=name,
                snapshot=request.token,
                generation=ordered.get(name) if ordered.get(name) == verified.get(name) else None,
                base=request.base,
                quarantine_date=format_day(now),
                snapshot_at=now,
                keeps_generations=bool(ordered),
            )
            await self._run_procedure(target, finish)
        self._world.checkers.probe("volume replicated")
        return taken_at

    async def _pause_containers(
        self, source: _TransferProcessState, target: _TransferProcessState, request: transfer.ReceiveSnapshot
    ) -> None:
        """Pause the containers for a round. Raise `TreeCopyError` on a fault, or `PauseTooLong` if the round is abandoned."""
        names, token = list_affected_volumes(request), request.token
        if trio.current_time() < target.given_up.get(token, -inf) + ABANDONED_ROUND_RETRY_DELAY_MIN_S:
            self._world.checkers.fail(
                f"the containers of volume {names[0]} were paused again after an abandoned replication round, "
                "before the retry delay had elapsed"
            )
        containers = sorted({user.container for name in names for user in source.disk.list_mounts(name)})
        await pause_for_snapshot(self._world, self._entropy, containers)
        if containers and self._entropy.integer(1, ROUNDS_PER_LONG_PAUSE) == 1:
            self._world.record_fault("pause-too-long")
            target.given_up[token] = trio.current_time()
            raise PauseTooLong("the containers would be paused for too long")

    async def _promote_replica(
        self, target: _TransferProcessState, request: transfer.ActivateReplicas
    ) -> transfer.Done:
        arguments = request.volumes, request.snapshot, request.date, request.successors
        await trio.sleep(
            self._entropy.uniform(*COPY_PASS_DURATION_RANGE_S)
        )  # a replica that shares files is copied first
        await self._run_procedure(target, lambda disk: procedures.install_replicas(disk, *arguments))
        return transfer.Done()

    async def _quarantine_volume(
        self, target: _TransferProcessState, request: transfer.QuarantineVolume
    ) -> transfer.VolumeQuarantined:
        arguments = request.volume, request.name, request.generation_token
        return transfer.VolumeQuarantined(
            await self._run_procedure(target, lambda disk: procedures.quarantine_volume(disk, *arguments))
        )


def _start_copy_pass(send_request: transfer.SendVolume, disk: VolumeDisk, *, is_final_pass: bool) -> SimDirectory:
    """Run the source node's checks for a volume move, and return the directory to send."""
    name, services = send_request.volume, send_request.services
    procedures.check_send_source(disk, name, send_request.generation, send_request.successor)
    if is_final_pass:
        procedures.start_final_pass(disk, name)
    elif services is not None and (
        others := [mount.container for mount in disk.list_mounts(name) if mount.service_id not in services]
    ):
        raise TreeCopyError(f"volume {name} is in use by containers that the move would not stop: {', '.join(others)}")
    return disk.mount(name)


def _read_snapshot(send_request: transfer.SendSnapshot, disk: VolumeDisk) -> dict[str, SimDirectory]:
    """Run the source's checks for a replication round, and return the current content of all its volumes."""
    for name in list_affected_volumes(send_request):
        procedures.check_send_source(disk, name, send_request.generations.get(name))
    return {name: evolve(disk.mount(name)) for name in list_affected_volumes(send_request)}


def _prepare_target_volume(name: str, disk: VolumeDisk) -> None:
    disk.create_volume(name, {})
    procedures.repair(disk, name)


def _receive_replica(name: str, content: SimDirectory, disk: VolumeDisk) -> None:
    disk.delete(name, PARTIAL_REPLICA)
    disk.receive(name, PARTIAL_REPLICA, content)
