"""The steps that migration and replication share: locate a volume, request a pass, and write it to disk.

A pass is one walk over a volume that sends whatever has changed since the previous pass, in the format of
`ports/volumes/tree_copy.py`. With `room=BYTES` in the request, the source refuses a pass that cannot fit: see
`ports/volumes/free_space.py`. Earlier releases neither send nor read that parameter.

Files are read and written directly at the path that the engine reports, so the daemon must run as root on the engine's host.
"""

from __future__ import annotations

import errno
import math
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from functools import partial
from pathlib import Path

import trio

from swarm.http.client import fetch, read_body
from swarm.http.docker_client import parse_error_message
from swarm.http.values import HttpRejection, HttpRequest, Response
from swarm.model.released_phrases import is_released_token_error
from swarm.model.text.quantities import format_size
from swarm.model.volumes.markers import Generation
from swarm.ports import threads
from swarm.ports.storage import disk
from swarm.ports.volumes import procedures
from swarm.ports.volumes.disk_reserve import DiskReserve
from swarm.ports.volumes.free_space import ReceiverSpace, generate_chunks_with_space_check
from swarm.ports.volumes.tree_copy import NotEnoughSpace, TreeCopyError, TreeSender
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer.engine import LocalEngine
from swarm.transfer.peers import CONNECTION_ERRORS, DialPeer
from swarm.transfer.volumes.access import EngineVolumes

CONNECT_TIMEOUT_S = 5.0
UNKNOWN_TOKEN_STATUS = 410
READ_TIMEOUT_S = 120.0
"""Seconds to wait for data from the source node. The source sends nothing while it reads unchanged files, which takes
up to ten seconds per GB on a slow disk.
"""
SHORT_COPY_PASS_S = 1.0
"""The maximum duration, in seconds, of a copy pass that counts as short. No further pass is needed after a short pass,
because few changes are left for the final pass.
"""
CONVERGENCE_RATIO = 0.8
"""Copy passes are repeated while each takes at most this fraction of the time of the previous one. A pass over many files is
never short, even if none of them has changed.
"""
WRITE_BATCH_BYTES = 2 << 20
"""The number of bytes that the target node writes to disk in one call. Writes are batched because, on a busy host,
handing a 64 KiB chunk to a thread takes longer than writing it.
"""


class TargetDiskFull(TreeCopyError):
    """A copy pass does not fit on the target's disk."""


def iter_catch_up_passes(count_max: int) -> Iterator[None]:
    """Yield once for each copy pass that the caller should run before the final one: until a pass is short, or is no longer
    much shorter than the previous one.
    """
    previous_s = math.inf
    for _ in range(count_max):
        started_at = trio.current_time()
        yield
        duration_s = trio.current_time() - started_at
        if duration_s <= SHORT_COPY_PASS_S or duration_s > CONVERGENCE_RATIO * previous_s:
            return
        previous_s = duration_s


def confirm_generation(requested: Generation | None, verified_token: str | None) -> Generation | None:
    """Return the requested generation if the source node has verified it, or else None. Sources that run an earlier
    release do not verify generations.
    """
    return requested if requested is not None and requested.token == verified_token else None


async def prepare_target_directory(engine: LocalEngine, name: str) -> Path:
    """Create or repair the volume that will receive data, and return its directory. Raises `TreeCopyError`."""
    path = Path(await engine.ensure_volume_path(name))
    # After a crash the directory itself may be missing until the repair, so only its parent is checked first.
    _require_accessible_directory(name, path.parent)
    await EngineVolumes(engine).run(partial(procedures.repair, volume=name))
    return _require_accessible_directory(name, path)


async def find_source_directory(engine: LocalEngine, name: str, advice: str) -> Path:
    """Return the directory of a volume to send. Raises `TreeCopyError`, with `advice` if the volume is missing.

    A missing volume is never created here, because its empty content would replace the real data on the target.
    """
    path = await engine.find_volume_path(name)
    if not path:
        raise TreeCopyError(
            f"volume {name} does not exist on the source node: it was deleted or never created; {advice}"
        )
    return _require_accessible_directory(name, Path(path))


def _require_accessible_directory(name: str, path: Path) -> Path:
    if not disk.is_directory(str(path)):
        raise TreeCopyError(
            f"cannot access the files of volume {name}: the daemon must run as root on the engine's host"
        )
    return path


def build_space_query(space: ReceiverSpace | None) -> dict[str, int]:
    """Return the query parameter that tells the source how much disk space the target has."""
    return {} if space is None else {"room": space.size_bytes}


def enforce_space_limit(request: HttpRequest, sender: TreeSender, parts: Iterator[bytes]) -> Iterator[bytes]:
    """Return the chunks of a copy pass. If the pass would exceed the disk space limit in the request, return chunks
    that encode a refusal instead.
    """
    limit = request.get_query_value("room")
    return generate_chunks_with_space_check(sender.root, int(limit), parts) if limit else parts


def build_disk_full_error(
    name: str, receiver: TreeReceiver, space: ReceiverSpace | None, refusal: NotEnoughSpace, advice: str
) -> TargetDiskFull:
    """Return the error for a copy pass that the source refused because it would not fit on the target's disk."""
    space = space or ReceiverSpace()
    needed, free = format_size(refusal.size_bytes - space.held_bytes), format_size(space.free_bytes)
    return TargetDiskFull(
        f"not enough disk space in {receiver.root.parent}: volume {name} needs up to {needed}, but only {free} is "
        f"free; free up space on the target node {advice}"
    )


@asynccontextmanager
async def open_peer_request(
    dial: DialPeer, source: str, target: str, upload: AsyncIterator[bytes] | None = None
) -> AsyncIterator[tuple[Response, trio.CancelScope]]:
    """Send `GET target`, or POST an `upload`, to the node at `source`. Yield the response and the scope of its read timeout.

    Raises `TreeCopyError` if the connection fails.
    """
    stream = None
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            stream = await dial(source)
        with trio.fail_after(READ_TIMEOUT_S) as timeout:
            if upload is None:
                response = await fetch(stream, "GET", target)
            else:
                async with aclosing(iter_with_read_timeout(upload, timeout)) as body:
                    response = await fetch(stream, "POST", target, body=body)
            yield response, timeout
    except CONNECTION_ERRORS as error:
        raise TreeCopyError(f"the connection to {source} failed: {str(error) or type(error).__name__}") from None
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)


def reject_token(send_error: str | None, unknown_token_text: str) -> HttpRejection:
    """Return the response to a token without a transfer. `send_error` is why the transfer failed to start, if it did."""
    return HttpRejection(403, send_error) if send_error else HttpRejection(UNKNOWN_TOKEN_STATUS, unknown_token_text)


def is_unknown_token(status: int, text: str) -> bool:
    """Return True if this error response means that the source does not know the transfer token."""
    return status == UNKNOWN_TOKEN_STATUS or is_released_token_error(text)


async def read_error_message(response: Response) -> str:
    """Return the reason that another node gives in an error response."""
    return parse_error_message(await read_body(response), "the other node refused the request")


async def iter_with_read_timeout(parts: AsyncIterator[bytes], timeout: trio.CancelScope) -> AsyncGenerator[bytes, None]:
    """Yield the parts, and restart the read timeout with each."""
    async for part in parts:
        timeout.deadline = trio.current_time() + READ_TIMEOUT_S
        yield part


async def write_copy_pass(
    response: Response, receiver: TreeReceiver, timeout: trio.CancelScope, limiter: trio.CapacityLimiter
) -> None:
    """Write the copy pass from a response body to disk. Raises `TreeCopyError` if the pass is incomplete, and its subclass
    `TargetDiskFull` once it has reached the disk's reserve.
    """
    assert not isinstance(response.body, bytes), "expected a streamed response body"
    reserve = await threads.run_sync(DiskReserve, receiver.root, limiter=limiter)

    def write(batch: bytes) -> None:
        receiver.write(batch)
        if not receiver.is_whole:
            reserve.check()

    receiver.start_pass()
    try:
        async with aclosing(response.body) as parts, aclosing(_batch_chunks(parts, timeout)) as batches:
            async for batch in batches:
                timeout.deadline = math.inf  # a slow local disk must not look like a silent peer
                try:
                    await threads.run_sync(write, batch, limiter=limiter)
                except OSError as error:
                    kind = TargetDiskFull if error.errno in (errno.ENOSPC, errno.EDQUOT) else TreeCopyError
                    raise kind(f"cannot write to {receiver.root}: {error.strerror}") from None
                timeout.deadline = trio.current_time() + READ_TIMEOUT_S
    finally:
        receiver.close()
    if not receiver.is_whole:
        raise TreeCopyError("the transfer ended before all data had arrived")


async def _batch_chunks(parts: AsyncIterator[bytes], timeout: trio.CancelScope) -> AsyncGenerator[bytes, None]:
    """Join the incoming parts into batches of about `WRITE_BATCH_BYTES`, and yield the batches. Each incoming part
    resets the read timeout.
    """
    buffered: list[bytes] = []
    size = 0
    async for part in parts:
        timeout.deadline = trio.current_time() + READ_TIMEOUT_S
        buffered.append(part)
        size += len(part)
        if size >= WRITE_BATCH_BYTES:
            yield b"".join(buffered)
            buffered, size = [], 0
    yield b"".join(buffered)


async def iterate_in_thread(parts: Iterator[bytes], limiter: trio.CapacityLimiter) -> AsyncGenerator[bytes, None]:
    """Yield the parts of a blocking iterator, up to the first empty one."""
    while part := await threads.run_sync(next, parts, b"", limiter=limiter):
        yield part
