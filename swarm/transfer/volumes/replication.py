"""Replicates a snapshot of a group of volumes to another node: `GET /copies/TOKEN?...` over mutual TLS.

The target drives a round with these requests, in this order:

    ?origins=1                 Returns each volume's origin, an ID that changes if the volume is deleted and recreated. Refused
                               if a volume is missing, or is not the primary of the requested generation.
    ?volume=NAME&manifest=1    A POST that tells the source which files the target has, if it does not know: see `resync.py`.
    ?volume=NAME&have=N        Returns a pass (see `passes.py`) while the containers keep running.
    ?hold=1                    Takes the snapshot: pauses the containers, saves the remaining changes locally, and unpauses.
    ?volume=NAME&held=1        Returns the saved changes as the last pass.

All volumes of a service are in one snapshot, so they are consistent with each other. A pause never waits for the network: it
lasts only as long as the source needs to read what has changed since the previous pass.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import cattrs
import trio
from attrs import asdict, define, evolve, field

from swarm.classes import frozen
from swarm.http.client import read_body
from swarm.http.docker_client import EngineError
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.model.released_phrases import ReleasedPhrase
from swarm.model.volumes.markers import Generation
from swarm.plan.volumes.node_rules import format_day
from swarm.ports import threads
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures, replica_records, tree_files
from swarm.ports.volumes.free_space import measure_receiver_space
from swarm.ports.volumes.replica_records import HeldSnapshot, PauseTooLong, ReplicationRoundParameters
from swarm.ports.volumes.snapshot_procedures import evict_idle_snapshots
from swarm.ports.volumes.storage import VolumeStorage
from swarm.ports.volumes.tree_copy import NotEnoughSpace, TreeCopyError, TreeSender
from swarm.ports.volumes.tree_manifest import punch_holes
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import Done, ReceiveSnapshot, ReplicaReceived, SendSnapshot
from swarm.transfer.peers import DialPeer
from swarm.transfer.state_files import PAUSED_CONTAINERS_FILE
from swarm.transfer.volumes import passes
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.capture import COPY_PASSES_MAX, LONG_PAUSE_THRESHOLD_S, ChangeCapture
from swarm.transfer.volumes.execution import UnknownTransferToken
from swarm.transfer.volumes.pauses import ContainerPauses, PauseFile
from swarm.transfer.volumes.resync import accept_manifest, needs_manifest, send_manifest
from swarm.wire.addresses import split_address

REPLICATION_URL_PREFIX = "/copies/"
PAUSE_TOO_LONG_STATUS = 422
UNKNOWN_TOKEN_TEXT = ReleasedPhrase.UNKNOWN_TRANSFER_TOKEN.value
"""The error message for an unknown transfer token. Target nodes of all releases match on this text, so it must not change."""
ORIGIN_ID_BYTES = 8
FAILOVER_ADVICE = (
    "to fail over to the last replica, power off the volume's primary node and run `swarm node fence NODE`"
)


@frozen
class _SourceStatus:
    """The source node's JSON response to the `origins=1` and `hold=1` requests. Released versions use these field
    names, so they must not change. Each mapping is keyed by volume name.
    """

    paused_s: float = 0.0
    origins: dict[str, str] = field(factory=dict)
    tokens: dict[str, str] = field(factory=dict)
    """The generation tokens that the source has verified. Earlier releases omit them."""
    bases: dict[str, int] = field(factory=dict)
    """For each volume, the number of the last copy pass that the target has, as far as the source knows. Earlier
    releases omit this field.
    """


@define
class _OutgoingSnapshot:
    """A group of volumes that this node serves for one replication round. Each mapping is keyed by volume name."""

    senders: dict[str, TreeSender]
    generations: dict[str, Generation | None] = field(factory=dict)
    saved_changes: dict[str, HeldSnapshot] = field(factory=dict)
    """The changes that were read during the pause and have not been sent yet."""


@frozen
class _CompletedRound:
    """A replication round whose replicas this node has stored."""

    token: str = field(repr=False)
    snapshot_at: float
    """The time of the snapshot, on trio's clock."""
    paused_s: float

    def build_result(self) -> ReplicaReceived:
        return ReplicaReceived(trio.current_time() - self.snapshot_at, self.paused_s)


class VolumeReplication:
    """Implements both the source's and the target's side of replication rounds."""

    def __init__(self, engine: LocalEngine, dial: DialPeer, directory: Path) -> None:
        self._engine = engine
        self._volumes = EngineVolumes(engine)
        self._dial = dial
        self._directory = directory
        self._paused_file = directory / PAUSED_CONTAINERS_FILE
        self._outgoing: dict[str, _OutgoingSnapshot] = {}
        """The snapshots that this node is serving, by transfer token."""
        self._send_errors: dict[str, tuple[str, str]] = {}
        """The replication rounds that cannot be served, as (transfer token, reason), keyed by the first volume of each
        volume group. The target node reports the reason.
        """
        self._senders: dict[tuple[str, str], TreeSender] = {}
        """The senders, by target node and volume. A sender is kept between replication rounds, because it tracks which
        files the target already has.
        """
        self._incoming: dict[str, tuple[str, TreeReceiver]] = {}
        """Maps a volume to the transfer token and the receiver of its latest round."""
        self._completed: dict[str, _CompletedRound] = {}
        """Maps a group's first volume to its last completed round."""
        self._disk_threads = trio.CapacityLimiter(2)
        self._pauses = ContainerPauses(engine, PauseFile(self._paused_file))
        self.capture = ChangeCapture(engine, self._pauses)
        """Local snapshots use this object too, so that their pauses never overlap with those of a replication round."""

    @property
    def has_work(self) -> bool:
        """Whether the process must keep running, because containers are paused or because it holds the state that makes
        the next replication round incremental.
        """
        return bool(self._senders or self._incoming) or disk.is_file(str(self._paused_file))

    async def run(self) -> None:
        """Keep unpausing any containers that a killed process or an unanswered call has left paused."""
        await self._pauses.run()

    # --- sending ---------------------------------------------------------------------------------------------------
    async def send(self, request: SendSnapshot) -> Done:
        """Start serving a round to the node that presents the transfer token. Earlier tokens for these volumes are revoked."""
        token, names = request.token, request.volumes
        if token not in self._outgoing:
            try:
                directories = {name: await self._find_source_directory(name) for name in names}
            except (TreeCopyError, EngineError) as error:
                self._send_errors[min(names)] = token, str(error)
                raise
            self._send_errors.pop(min(names), None)
            for revoked in [other for other, outgoing in self._outgoing.items() if outgoing.senders.keys() & {*names}]:
                replica_records.discard_snapshots(self._outgoing.pop(revoked).saved_changes.values())
            senders = {}
            for name, directory in directories.items():
                previous = self._senders.get((request.target, name))
                senders[name] = (
                    previous if previous is not None and previous.root == directory else TreeSender(directory)
                )
                self._senders[request.target, name] = senders[name]
            self._outgoing[token] = _OutgoingSnapshot(senders)
        self._outgoing[token].generations = {name: request.generations.get(name) for name in names}
        return Done()

    async def handle_http(self, request: HttpRequest) -> HandlerResult:
        """Answer one of the target's requests, which the module's docstring lists."""
        token = request.path.removeprefix(REPLICATION_URL_PREFIX)
        outgoing = self._outgoing.get(token)
        if outgoing is None:
            return passes.reject_token(dict(self._send_errors.values()).get(token), UNKNOWN_TOKEN_TEXT)
        if request.get_query_value("hold") or request.get_query_value("origins"):
            return await self._handle_volume_group_request(request, outgoing)
        name = request.get_query_value("volume")
        sender = outgoing.senders.get(name)
        if sender is None:
            return HttpRejection(404, f"volume {name} is not part of this replication round")
        if request.get_query_value("manifest"):
            return await accept_manifest(request, sender, self._disk_threads)
        if not request.get_query_value("held"):
            parts = passes.enforce_space_limit(
                request, sender, sender.generate_chunks(int(request.get_query_value("have", "0")))
            )
            return Response(200, (), passes.iterate_in_thread(parts, self._disk_threads))
        changes = outgoing.saved_changes.pop(name, None)
        if changes is None:
            return HttpRejection(409, f"the source has no snapshot of volume {name}")
        return Response(200, (), passes.iterate_in_thread(changes.generate_chunks(), self._disk_threads))

    async def _handle_volume_group_request(self, request: HttpRequest, outgoing: _OutgoingSnapshot) -> HandlerResult:
        try:
            if request.get_query_value("origins"):
                await self.capture.wait_for_health_probes(outgoing.senders)
            paused_s = await self._take_snapshot(outgoing) if request.get_query_value("hold") else 0.0
            # Verify after the snapshot, because a volume without containers can be deleted while it is being read.
            origins = await self._verify_volumes(outgoing)
        except (TreeCopyError, EngineError, OSError) as error:
            replica_records.discard_snapshots(outgoing.saved_changes.values())
            outgoing.saved_changes = {}
            return HttpRejection(PAUSE_TOO_LONG_STATUS if isinstance(error, PauseTooLong) else 409, str(error))
        tokens = {name: generation.token for name, generation in outgoing.generations.items() if generation is not None}
        bases = {name: sender.base for name, sender in outgoing.senders.items()}
        return json_response(asdict(_SourceStatus(paused_s, origins, tokens, bases)))

    async def _find_source_directory(self, name: str) -> Path:
        advice = (
            "restore the volume on the source node, or specify the node that has the data with "
            f"`swarm volume update {name} --home NODE`"
        )
        return await passes.find_source_directory(self._engine, name, f"{advice}; or, {FAILOVER_ADVICE}")

    async def _verify_volumes(self, outgoing: _OutgoingSnapshot) -> dict[str, str]:
        """Verify that each volume is the primary of its requested generation, and return the volumes' origins."""
        new_origin, origins = SystemEntropy().bytes(ORIGIN_ID_BYTES).hex(), dict[str, str]()
        for name, generation in outgoing.generations.items():
            directory = await self._find_source_directory(name)
            await self._volumes.run(partial(procedures.check_send_source, volume=name, generation=generation))
            origins[name] = await threads.run_sync(replica_records.ensure_origin_id, directory, new_origin)
        return origins

    async def _take_snapshot(self, outgoing: _OutgoingSnapshot) -> float:
        """Save the remaining changes of all volumes, and return for how many seconds the containers were paused."""
        captured = await self.capture.capture(outgoing.senders, self._directory)
        replica_records.discard_snapshots(outgoing.saved_changes.values())
        outgoing.saved_changes = captured.changes
        return captured.paused_s

    # --- receiving -------------------------------------------------------------------------------------------------
    async def receive(self, request: ReceiveSnapshot) -> ReplicaReceived:
        """Run one round, and store its snapshot as a new replica beside the base replica. Raises `TreeCopyError`."""
        names, token = sorted(request.volumes), request.token
        completed = self._completed.get(names[0])
        if completed is not None and completed.token == token and await self._has_replicas(names, token):
            return completed.build_result()  # the request was repeated because its result was lost

        # Check the source's volumes, and prepare the local ones.
        host, _ = split_address(request.source)
        status = await self._request_status(request, origins=1)
        directories = {name: await passes.prepare_target_directory(self._engine, name) for name in names}
        rounds: dict[str, ReplicationRoundParameters] = {}
        for name, directory in directories.items():
            generation = passes.confirm_generation(request.generations.get(name), status.tokens.get(name))
            rounds[name] = ReplicationRoundParameters(
                generation, request.base, keeps_generations=bool(request.generations)
            )
            await self._check_volume_origin(name, directory, host, status.origins[name])
        receivers = {name: await self._open_receiver(name, path, request) for name, path in directories.items()}

        # Catch up while the containers run, so that little is left for the pause.
        for name, receiver in receivers.items():
            if await needs_manifest(receiver, status.bases.get(name)):
                await self._resync_with_source(request, name, receiver, rounds)
        for _ in passes.iter_catch_up_passes(COPY_PASSES_MAX):
            for name, receiver in receivers.items():
                await self._receive_pass_freeing_space(request, name, receiver, rounds)

        # Take the snapshot, receive its changes, and commit the replicas.
        snapshot = await self._request_status(request, hold=1)
        completed, now = _CompletedRound(token, trio.current_time(), snapshot.paused_s), SystemClock().now()
        try:
            if snapshot.origins != status.origins:
                raise TreeCopyError("a volume was deleted and recreated during replication")
            for name, receiver in receivers.items():
                await self._receive_pass(request, receiver, volume=name, held=1)
            for name, path in directories.items():
                round = evolve(rounds[name], date=format_day(now), snapshot_at=now)
                await self._volumes.run(
                    partial(replica_records.commit_replica, path, token, host, status.origins[name], round)
                )
        except (TreeCopyError, OSError) as error:
            if snapshot.paused_s >= LONG_PAUSE_THRESHOLD_S:
                raise PauseTooLong(str(error)) from None
            raise
        self._completed[names[0]] = completed
        return completed.build_result()

    async def _check_volume_origin(self, name: str, directory: Path, host: str, origin: str) -> None:
        """Raise `TreeCopyError` if the source volume was deleted and recreated, and its data would overwrite a replica
        of the old volume.

        The check applies only if a replica has no generation. Replica rotation already protects the replicas that have
        one.
        """
        replicas = await self._volumes.run(partial(procedures.list_replicas, volume=name))
        is_unprotected = any(replica.generation is None for replica in replicas)
        if is_unprotected and await threads.run_sync(
            replica_records.has_replica_of_other_origin, directory, host, origin
        ):
            raise TreeCopyError(
                f"volume {name} was deleted and recreated on the source node, so the last replica is kept; "
                f"to replicate the new data, run `docker volume rm {name}` on the node with the replica; or, "
                f"{FAILOVER_ADVICE}"
            )

    async def _has_replicas(self, names: Sequence[str], snapshot: str) -> bool:
        def has_all_replicas(storage: VolumeStorage) -> bool:
            return all(
                any(replica.snapshot == snapshot for replica in procedures.list_replicas(storage, name))
                for name in names
            )

        return await self._volumes.run(has_all_replicas)

    async def _open_receiver(self, name: str, directory: Path, request: ReceiveSnapshot) -> TreeReceiver:
        """Return the receiver from an earlier attempt at this replication round. If there is none, create a receiver
        for a new partial replica.
        """
        token, receiver = self._incoming.get(name, ("", None))
        if receiver is None or token != request.token or not disk.is_directory(str(receiver.root)):
            partial_replica, has_base = await threads.run_sync(
                replica_records.create_partial_replica, directory, request.base
            )
            # The old pass number is valid only if the new replica starts from the files that the old receiver wrote.
            number = receiver.number if receiver is not None and has_base and token == request.base else 0
            receiver = TreeReceiver(partial_replica, number)
            self._incoming[name] = request.token, receiver
        return receiver

    async def _resync_with_source(
        self,
        request: ReceiveSnapshot,
        name: str,
        receiver: TreeReceiver,
        parameters_by_volume: Mapping[str, ReplicationRoundParameters],
    ) -> None:
        """Update a replica when the source node does not know which files it contains. Send the source a manifest of
        the files first, so that unchanged data is not transferred again.
        """
        target = _build_request_target(request, {"volume": name, "manifest": 1})
        await send_manifest(self._dial, request.source, target, receiver, self._disk_threads)
        await self._receive_pass_freeing_space(request, name, receiver, parameters_by_volume)
        await threads.run_sync(punch_holes, receiver.root)

    async def _receive_pass_freeing_space(
        self,
        request: ReceiveSnapshot,
        name: str,
        receiver: TreeReceiver,
        parameters_by_volume: Mapping[str, ReplicationRoundParameters],
    ) -> None:
        """Receive a copy pass. If the disk is too full, free space and try again. Space is freed by deleting idle
        snapshots, and then the replicas that would be deleted at the end of the round anyway.
        """

        def free_space(storage: VolumeStorage) -> list[bool]:
            return [
                procedures.free_replica_space(
                    storage,
                    volume,
                    parameters.generation,
                    base=parameters.base,
                    keeps_generations=parameters.keeps_generations,
                )
                for volume, parameters in parameters_by_volume.items()
            ]

        try:
            await self._receive_pass_with_space_check(request, name, receiver)
        except passes.TargetDiskFull:
            if await self._volumes.run(evict_idle_snapshots) or any(await self._volumes.run(free_space)):
                return await self._receive_pass_freeing_space(request, name, receiver, parameters_by_volume)
            if not receiver.number:  # the next attempt starts from the base replica again
                await threads.run_sync(tree_files.remove, receiver.root)
            raise

    async def _receive_pass_with_space_check(self, request: ReceiveSnapshot, name: str, receiver: TreeReceiver) -> None:
        space = await threads.run_sync(measure_receiver_space, receiver)
        limit = passes.build_space_query(space)
        try:
            await self._receive_pass(request, receiver, volume=name, have=receiver.number, **limit)
        except NotEnoughSpace as refusal:
            raise passes.build_disk_full_error(name, receiver, space, refusal, "to let replication continue") from None

    async def _receive_pass(self, request: ReceiveSnapshot, receiver: TreeReceiver, **query: object) -> None:
        async with passes.open_peer_request(self._dial, request.source, _build_request_target(request, query)) as (
            response,
            timeout,
        ):
            if response.status != 200:
                raise TreeCopyError(await passes.read_error_message(response))
            await passes.write_copy_pass(response, receiver, timeout, self._disk_threads)

    async def _request_status(self, request: ReceiveSnapshot, **query: object) -> _SourceStatus:
        async with passes.open_peer_request(self._dial, request.source, _build_request_target(request, query)) as (
            response,
            _,
        ):
            if response.status != 200:
                text = await passes.read_error_message(response)
                if passes.is_unknown_token(response.status, text):
                    raise UnknownTransferToken(text)
                raise PauseTooLong(text) if response.status == PAUSE_TOO_LONG_STATUS else TreeCopyError(text)
            return cattrs.structure(json.loads(await read_body(response)), _SourceStatus)


def _build_request_target(request: ReceiveSnapshot, query: Mapping[str, object]) -> str:
    return f"{REPLICATION_URL_PREFIX}{request.token}?{urlencode(query)}"
