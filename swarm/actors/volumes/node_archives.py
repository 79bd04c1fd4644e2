"""Connects an exec session to the transfer process, which packs or unpacks the files of a volume on this node.

    export     take a snapshot, stream it, and release it; an unused volume is read in place if no snapshot fits
    import     unpack into a staging directory; the manager then asks the leader to commit the swap
    copy out   stream a path of the primary directory
    copy in    hold back the volume's tasks, unpack into a staging directory, and rename the files into place

A write changes the volume only after the whole archive has arrived. One batch of data is in flight at a time, so the
slower side sets the pace.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from swarm.actors.volumes.messages import ServeVolumeArchive
from swarm.actors.volumes.node_directories import NodeDirectories
from swarm.actors.volumes.node_space import NoRoom
from swarm.actors.volumes.node_volumes import TransferProcessClient
from swarm.actors.volumes.unused_volumes import VolumeNotIdle
from swarm.executors.exec import FileStat
from swarm.model.volumes.archives import ArchiveAction
from swarm.plan.requests.volume_archives import split_volume_path
from swarm.ports.volumes import staging
from swarm.ports.volumes.storage import VolumeError
from swarm.runtime.errors import ErrorCode, SwarmError, unwrap_swarm_errors
from swarm.runtime.ref import Sink
from swarm.transfer import messages as transfer
from swarm.transfer.messages import Failure, FailureKind, TransferRequest
from swarm.wire.messages.exec import ExecOutput

log = logging.getLogger(__name__)

R = TypeVar("R")

BATCH_BYTES = 512 << 10
"""The amount of input that is collected for one request to the transfer process."""
IDLE_TIMEOUT_S = 600.0
"""Seconds after which a client that neither sends nor reads is disconnected, because its session occupies disk space or
keeps tasks from starting.
"""
_WRITE_ACTIONS = (ArchiveAction.IMPORT, ArchiveAction.COPY_IN)


class NodeArchives:
    """The component that serves `ServeVolumeArchive`."""

    def __init__(self, transfers: TransferProcessClient, directories: NodeDirectories | None, hostname: str) -> None:
        self._transfers = transfers
        self._directories = directories
        self._hostname = hostname

    async def serve(self, request: ServeVolumeArchive, sink: Sink[ExecOutput]) -> None:
        """Serve one session until it is complete, fails, or its reader disconnects."""
        if self._directories is None:
            sink.fail(SwarmError(ErrorCode.PRECONDITION, f"node {self._hostname} cannot access its volumes"))
        else:
            await _ArchiveSession(self._transfers, self._directories, self._hostname, request, sink).run()


class _ArchiveSession:
    """One client's export, import or copy on this node."""

    def __init__(
        self,
        transfers: TransferProcessClient,
        directories: NodeDirectories,
        hostname: str,
        request: ServeVolumeArchive,
        sink: Sink[ExecOutput],
    ) -> None:
        self._transfers = transfers
        self._directories = directories
        self._hostname = hostname
        self._spec, self._grant, self._input = request.spec, request.grant, request.input_stream
        self._id, self._volume = request.grant.session_id, request.grant.volume
        self._sink = sink

    async def run(self) -> None:
        """Serve the client, clean up, and then end the output with an exit code or an error."""
        result: ExecOutput | SwarmError | None = None
        with ExitStack() as holds:
            # A disconnect cancels only this scope, so that the cleanup below is not limited by a timeout. The scope is
            # innermost, because a disconnect also fails the input, and that error is raised in one exception group with
            # the cancellation.
            try:
                with unwrap_swarm_errors(), trio.CancelScope() as scope:
                    self._sink.on_close(scope.cancel)
                    result = await self._serve(holds)
            except NoRoom as error:
                result = self._make_error(error.text)
            except SwarmError as error:
                result = error
            except (VolumeError, OSError) as error:
                result = self._make_error(str(error))
            await self._clean_up(
                keeps_staging=self._spec.action is ArchiveAction.IMPORT and isinstance(result, ExecOutput)
            )
        try:
            if isinstance(result, ExecOutput):
                await self._send(result)
        except SwarmError as error:
            result = error
        if isinstance(result, SwarmError):
            self._sink.fail(result)
        self._sink.close()

    async def _serve(self, holds: ExitStack) -> ExecOutput:
        """Carry out the request, and return the last output item."""
        action, parts = self._spec.action, split_volume_path(self._spec.path)
        path = transfer.VolumePath(self._volume, self._grant.generation, parts)
        if action is ArchiveAction.STAT:
            found = await self._ask(transfer.StatVolumePath(path))
            stat = FileStat(parts[-1] if parts else "/", found.is_directory, found.link) if found.exists else None
            return ExecOutput(exit_code=0, found=stat)
        await self._ask(transfer.OpenArchive(self._id))
        if action is ArchiveAction.EXPORT:
            await self._export(path)
        elif action is ArchiveAction.COPY_OUT:
            await self._send_archive(path, "")
        else:
            holds.enter_context(self._directories.stagings.hold(self._id))
            if action is ArchiveAction.COPY_IN:
                holds.enter_context(self._directories.hold_back_tasks(self._volume))
            await self._receive_archive(path)
        return ExecOutput(exit_code=0)

    async def _export(self, path: transfer.VolumePath) -> None:
        space, generations = self._directories.space, {self._volume: path.generation}
        await self._send(ExecOutput(notice=f"taking a snapshot on {self._hostname}"))
        async with space.yield_to_restores():
            held = await self._transfers.ask_transfer(transfer.HoldSnapshot(self._id, (self._volume,), generations))
            if not isinstance(held, Failure):
                async with space.yield_to_services(Path(held.directories[self._volume])):
                    return await self._send_archive(path, held.directories[self._volume])
        if held.kind is not FailureKind.NO_SPACE:
            raise self._make_error(held.text)
        try:
            async with self._directories.unused_volumes.read(generations) as reader:
                await self._send_archive(path, str(reader.directories[self._volume]), reader.check_unchanged)
        except VolumeNotIdle as error:
            raise self._make_error(error.explain(held.text, "export")) from None

    async def _send_archive(
        self, path: transfer.VolumePath, snapshot_directory: str, verify: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Stream an archive. Its last chunk waits for `verify`, so that tar rejects the output if that fails."""
        await self._ask(transfer.PackArchive(self._id, path, snapshot_directory, self._grant.is_privileged))
        await self._send(ExecOutput())
        pending: list[bytes] = []
        while True:
            batch = await self._ask(transfer.ReadArchive(self._id))
            await self._send_warnings(batch.warnings)
            if not batch.chunks and verify is not None:
                await verify()
            pending += batch.chunks
            while len(pending) > (1 if batch.chunks and verify is not None else 0):
                # Chunks are never split or joined: tar detects truncation at the end of each chunk.
                await self._send(ExecOutput(pending.pop(0)))
            if not batch.chunks:
                return

    async def _receive_archive(self, path: transfer.VolumePath) -> None:
        access, is_import = self._directories.stagings.access, self._spec.action is ArchiveAction.IMPORT
        if not is_import and not (await self._ask(transfer.StatVolumePath(path))).is_directory:
            raise self._make_error(f"there is no directory {self._spec.path}")
        parent = await access.run(partial(staging.prepare_staging, staging_id=self._id, volumes=[self._volume]))
        directory = str(parent / self._volume)
        await self._send(ExecOutput())
        keeps_owners = is_import or self._spec.keeps_owners
        unpack = transfer.UnpackArchive(self._id, directory, is_import, keeps_owners, self._grant.is_privileged)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._forward_input)
            warnings = (await self._ask(unpack)).warnings
        await self._send_warnings(warnings)
        if is_import:
            await self._send(ExecOutput(notice=f"writing the data to disk on {self._hostname}"))
            await access.run(partial(staging.commit_staging, staging_id=self._id, sources={self._volume: self._volume}))
        else:
            await self._ask(transfer.MergeArchive(self._id, directory, path))

    async def _forward_input(self) -> None:
        """Pass the client's data to the transfer process, followed by an empty batch that marks the end."""
        batch, is_end = bytearray(), False
        while not is_end:
            try:
                with trio.fail_after(IDLE_TIMEOUT_S):
                    item = await self._input.receive()
            except trio.TooSlowError:
                raise self._make_error(f"the client sent nothing for {IDLE_TIMEOUT_S:g} s") from None
            except (trio.EndOfChannel, trio.BrokenResourceError, trio.ClosedResourceError):
                raise self._make_error("the connection was closed before the archive was complete") from None
            batch += item.data
            is_end = item.is_end
            if batch and (is_end or len(batch) >= BATCH_BYTES):
                await self._ask(transfer.WriteArchive(self._id, bytes(batch)))
                batch.clear()
        await self._ask(transfer.WriteArchive(self._id, b""))

    async def _clean_up(self, *, keeps_staging: bool) -> None:
        if self._spec.action is ArchiveAction.STAT:
            return
        # `CloseArchive` waits for a running merge, so that the staged files are not deleted and no task starts until
        # the merge has finished.
        await self._transfers.ask_transfer(transfer.CloseArchive(self._id))
        if self._spec.action is ArchiveAction.EXPORT:
            result = await self._transfers.ask_transfer(transfer.ReleaseSnapshot(self._id, (self._volume,)))
            if isinstance(result, Failure):
                log.warning("cannot delete the exported snapshot of volume %s: %s", self._volume, result.text)
        elif self._spec.action in _WRITE_ACTIONS and not keeps_staging:
            try:
                await self._directories.stagings.access.run(partial(staging.discard_staging, staging_id=self._id))
            except (VolumeError, OSError) as error:  # `NodeStagings` tries again
                log.warning("cannot delete the staged files of volume %s: %s", self._volume, error)

    async def _send_warnings(self, warnings: Iterable[str]) -> None:
        for warning in warnings:
            await self._send(ExecOutput(f"warning: {warning}\n".encode(errors="backslashreplace"), is_error=True))

    async def _send(self, item: ExecOutput) -> None:
        try:
            with trio.fail_after(IDLE_TIMEOUT_S):
                await self._sink.send(item)
        except trio.TooSlowError:
            raise self._make_error(f"the client read nothing for {IDLE_TIMEOUT_S:g} s") from None
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise self._make_error("the client has disconnected") from None

    async def _ask(self, request: TransferRequest[R]) -> R:
        result = await self._transfers.ask_transfer(request)
        if isinstance(result, Failure):
            raise self._make_error(result.text)
        return result

    def _make_error(self, reason: str) -> SwarmError:
        # Always PRECONDITION, because a relay takes NOT_FOUND and UNAVAILABLE to mean that it should try another route.
        text = f"volume {self._volume} on {self._hostname}: {reason}"
        return SwarmError(ErrorCode.PRECONDITION, text.encode(errors="backslashreplace").decode())
