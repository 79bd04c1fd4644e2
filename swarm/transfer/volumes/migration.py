"""Moves a volume's data to another node: `GET /volumes/NAME?ticket=TOKEN&have=N&last=1` over mutual TLS.

    200  the next pass (see `passes.py`), for a target whose last complete pass had the number N
    403  the move could not be started on this node
    410  the transfer token does not belong to a move from this node
    404  the volume is gone, or is not the primary of the requested generation
    409  a container still uses the volume, so the final pass must wait
    423  a container that the move would not stop uses the volume

The `Generation` header carries the generation token that the source has verified. Earlier releases do not send it. The `Place`
header identifies the source directory, so that two nodes that share an engine can skip the transfer.

The target's volume changes only once the final pass is complete: see `ports/volumes/arrivals.py`.
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import quote, unquote, urlencode

import trio

from swarm.classes import frozen
from swarm.http.docker_client import EngineError
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, get_header
from swarm.model.released_phrases import ReleasedPhrase
from swarm.plan.volumes.node_rules import format_day
from swarm.ports import threads
from swarm.ports.clock import SystemClock
from swarm.ports.storage import disk
from swarm.ports.volumes import arrivals, procedures, tree_files
from swarm.ports.volumes.free_space import ReceiverSpace, measure_receiver_space
from swarm.ports.volumes.snapshot_procedures import evict_idle_snapshots
from swarm.ports.volumes.storage import VolumeInUse
from swarm.ports.volumes.tree_copy import NotEnoughSpace, TreeCopyError, TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer.engine import LocalEngine
from swarm.transfer.messages import CleanUpMove, Done, ReceiveVolume, SendVolume
from swarm.transfer.peers import DialPeer
from swarm.transfer.volumes import passes
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.execution import UnknownTransferToken
from swarm.transfer.volumes.passes import CONVERGENCE_RATIO as CONVERGENCE_RATIO

MIGRATION_URL_PREFIX = "/volumes/"
COPY_PASSES_MAX = 8
FINAL_PASS_WAIT_S = 3600.0
"""Seconds for which the target's transfer process stays running to wait for the final copy pass while the service stops."""


@frozen
class _OutgoingVolume:
    """A volume that this node serves to the target of a move."""

    request: SendVolume
    sender: TreeSender


class VolumeMigration:
    """Implements both the source's and the target's side of volume moves."""

    def __init__(self, engine: LocalEngine, dial: DialPeer) -> None:
        self._engine = engine
        self._volumes = EngineVolumes(engine)
        self._dial = dial
        self._outgoing: dict[str, _OutgoingVolume] = {}
        """The volumes that this node is sending, by volume name."""
        self._send_errors: dict[str, str] = {}
        """Maps a transfer token to the reason why its volume cannot be sent. The target node receives the reason and
        reports it to the managers.
        """
        self._incoming: dict[str, tuple[str, TreeReceiver]] = {}
        """Maps a volume name to the transfer token and the receiver of its move."""
        self._disk_threads = trio.CapacityLimiter(2)
        self._awaits_final_pass_until = -math.inf

    @property
    def has_work(self) -> bool:
        """Whether a volume move is waiting for its final copy pass. The process should keep running until then, because
        the final pass is incremental only if this process still has the state of the earlier passes.
        """
        return trio.current_time() < self._awaits_final_pass_until

    # --- sending ---------------------------------------------------------------------------------------------------
    async def send(self, request: SendVolume) -> Done:
        """Start serving a volume to the node that presents the transfer token. Repeating the request is harmless."""
        outgoing = self._outgoing.get(request.volume)
        if outgoing is not None and outgoing.request.token == request.token:
            sender = outgoing.sender  # it knows what the target already has
        else:
            try:
                sender = TreeSender(await self._find_source_directory(request.volume))
            except (TreeCopyError, EngineError) as error:
                self._send_errors[request.token] = str(error)
                raise
        self._send_errors.pop(request.token, None)
        self._outgoing[request.volume] = _OutgoingVolume(request, sender)
        return Done()

    async def handle_http(self, request: HttpRequest) -> HandlerResult:
        """Reply to a target's request for the next copy pass."""
        name, token = unquote(request.path.removeprefix(MIGRATION_URL_PREFIX)), request.get_query_value("ticket")
        outgoing = self._outgoing.get(name)
        if outgoing is None or token != outgoing.request.token:
            return passes.reject_token(
                self._send_errors.get(token), ReleasedPhrase.UNKNOWN_MOVE_TOKEN.format(name=name)
            )
        move, sender, is_final = outgoing.request, outgoing.sender, request.get_query_value("last") == "1"
        try:
            await self._find_source_directory(name)
            await self._volumes.run(
                lambda storage: procedures.check_send_source(storage, name, move.generation, move.successor)
            )
            if is_final:
                await self._volumes.run(partial(procedures.start_final_pass, volume=name))
            elif move.services is not None and (
                others := await self._engine.list_volume_consumers(name, move.services)
            ):
                # Refusing now keeps the service running. The final pass would wait for that container with the service stopped.
                return HttpRejection(
                    423,
                    f"volume {name} is in use by containers that the move would not stop: {', '.join(others)}; "
                    "the move will continue once those containers have stopped",
                )
        except VolumeInUse as error:
            return HttpRejection(409, str(error))
        except (TreeCopyError, EngineError, OSError) as error:
            return HttpRejection(404, str(error))
        headers = [("Place", disk.get_file_identity(str(sender.root)))]
        if move.generation is not None:
            headers.append(("Generation", move.generation.token))
        parts = sender.generate_chunks(int(request.get_query_value("have", "0")), is_at_rest=is_final)
        checked_parts = passes.enforce_space_limit(request, sender, parts)
        return Response(200, tuple(headers), self._stream_copy_pass(name, sender, checked_parts, is_final))

    async def _find_source_directory(self, name: str) -> Path:
        advice = (
            f"to end the move, run `swarm volume update {name} --home NODE`, where NODE is the node that has the data "
            "or the node on which the service should start without the data"
        )
        return await passes.find_source_directory(self._engine, name, advice)

    async def _stream_copy_pass(
        self, name: str, sender: TreeSender, parts: Iterator[bytes], is_final: bool
    ) -> AsyncGenerator[bytes, None]:
        while (part := await threads.run_sync(next, parts, b"", limiter=self._disk_threads)) != b"":
            # A pass skips files that vanish, so without this check a deleted volume would arrive as a complete, empty one.
            if not disk.is_directory(str(sender.root)):
                raise FileNotFoundError(f"{sender.root} was deleted during the move")
            yield part
        if is_final:
            with suppress(TreeCopyError):  # the pass is complete even if the engine has just stopped answering
                await self._volumes.run(partial(procedures.finish_final_pass, volume=name))

    # --- receiving -------------------------------------------------------------------------------------------------
    async def receive(self, request: ReceiveVolume) -> Done:
        """Receive everything that has changed. Raises `TreeCopyError`.

        While the service runs, passes are repeated until they stop getting shorter, so that little is left for the final one.
        """
        for _ in passes.iter_catch_up_passes(1 if request.is_final else COPY_PASSES_MAX):
            await self._receive_pass_freeing_space(request)
        return Done()

    async def _receive_pass_freeing_space(self, request: ReceiveVolume) -> None:
        try:
            await self._receive_pass_with_space_check(request)
        except passes.TargetDiskFull:
            # The data of an interrupted pass is never used again, and the target's services need the space.
            if (receiver := self._find_receiver(request)) is not None and not receiver.number:
                await threads.run_sync(tree_files.clear_directory, receiver.root)
            if not await self._volumes.run(evict_idle_snapshots):
                raise
            await self._receive_pass_freeing_space(request)

    async def _receive_pass_with_space_check(self, request: ReceiveVolume) -> None:
        name = request.volume
        if request.is_final:
            return await self._receive_pass(request, None)  # the service is stopped, so there is no time for the check
        if self._find_receiver(request) is None:
            # The volume is created only once the source has answered, so its disk is not known yet. Ask with no space at all.
            with suppress(NotEnoughSpace):
                return await self._receive_pass(request, ReceiverSpace())
        receiver = self._find_receiver(request)
        if receiver is None:
            raise TreeCopyError(f"volume {name} was deleted on the target node during the move")
        space = await threads.run_sync(measure_receiver_space, receiver)
        try:
            return await self._receive_pass(request, space)
        except NotEnoughSpace as refusal:
            advice = f"to let the move continue, or choose another node with `swarm volume move {name} NODE`"
            raise passes.build_disk_full_error(name, receiver, space, refusal, advice) from None

    def _find_receiver(self, request: ReceiveVolume) -> TreeReceiver | None:
        """Return the receiver of this move's earlier passes, or None if there were none or their data was deleted."""
        token, receiver = self._incoming.get(request.volume, ("", None))
        is_usable = receiver is not None and token == request.token and disk.is_directory(str(receiver.root))
        return receiver if is_usable else None

    async def _receive_pass(self, request: ReceiveVolume, space: ReceiverSpace | None) -> None:
        name, is_final, receiver = request.volume, request.is_final, self._find_receiver(request)
        query = {"ticket": request.token, "have": 0 if receiver is None else receiver.number, "last": int(is_final)}
        target = f"{MIGRATION_URL_PREFIX}{quote(name, safe='')}?{urlencode(query | passes.build_space_query(space))}"
        async with passes.open_peer_request(self._dial, request.source, target) as (response, timeout):
            if response.status != 200:
                text = await passes.read_error_message(response)
                if passes.is_unknown_token(response.status, text):
                    raise UnknownTransferToken(text)
                raise VolumeInUse(text) if response.status == 409 else TreeCopyError(text)
            directory = await passes.prepare_target_directory(self._engine, name)
            if get_header(response.headers, "place") == disk.get_file_identity(str(directory)):
                return  # both nodes use one engine, and so the same volume
            generation = passes.confirm_generation(request.generation, get_header(response.headers, "generation"))
            move = name, generation, request.successor, request.token
            await self._volumes.run(lambda storage: procedures.check_move_target(storage, *move))
            if receiver is None:
                receiver = TreeReceiver(await threads.run_sync(arrivals.create_staging_directory, directory))
                self._incoming[name] = request.token, receiver
            await passes.write_copy_pass(response, receiver, timeout, self._disk_threads)
            self._awaits_final_pass_until = -math.inf if is_final else trio.current_time() + FINAL_PASS_WAIT_S
        if is_final:
            date = format_day(SystemClock().now())
            await self._volumes.run(lambda storage: procedures.install_moved_data(storage, *move, date))

    async def clean_up(self, request: CleanUpMove) -> Done:
        """Delete the temporary data of a move to this node, whether the move has finished or was aborted."""
        self._incoming.pop(request.volume, None)
        if not self._incoming:
            self._awaits_final_pass_until = -math.inf
        await self._volumes.run(partial(procedures.clean_up_move, volume=request.volume))
        return Done()
