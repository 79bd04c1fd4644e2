"""Avoids a full copy when a source does not know what the target has: `POST /copies/TICKET?volume=NAME&manifest=1`.

The request's body is the manifest of `ports/storage/tree_manifest.py`. Both bodies are streamed while files are read, so a large
volume trips no silence timeout. This happens before the first pass of a round, while the containers run.

    200  spaces while the source reads, then the pass number that now stands for the target's files
    400  the manifest is unusable, and the next pass is a full copy

A source announces support with `bases` in its answer to `origins=1`. Earlier releases neither send nor read that key.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing

import trio

from swarm.http.client import read
from swarm.http.values import Answer, HttpRequest, Refusal, Response
from swarm.ports import threads
from swarm.ports.storage import tree_files, tree_manifest
from swarm.ports.storage.tree_copy import CopyBroken, Sender
from swarm.ports.storage.tree_manifest import BadManifest, ManifestReader
from swarm.ports.storage.tree_receiver import Receiver
from swarm.transfer.engine import message_of
from swarm.transfer.images.blob_exchange import Dial
from swarm.transfer.volumes.migration import REFUSED, asked, extend_deadline

log = logging.getLogger("swarm.volumes")

BAD_MANIFEST_STATUS = 400
NUMBER_BYTES_MAX = 20


async def accept_manifest(request: HttpRequest, sender: Sender, limiter: trio.CapacityLimiter) -> Answer:
    """On the source, seed a sender from the manifest in a request."""
    reader = ManifestReader()
    while part := await request.body.receive():
        if isinstance(part, Refusal):
            return part
        reader.feed(part)
    try:
        return Response(200, (), iterate_in_thread(tree_manifest.seed(sender, reader.finish()), limiter))
    except BadManifest as error:
        return Refusal(BAD_MANIFEST_STATUS, str(error))


async def needs_manifest(receiver: Receiver, source_base: int | None) -> bool:
    """Return whether the target has files that the source does not know of. `source_base` is None for an earlier release."""
    return source_base not in (None, receiver.number) and not await threads.run_sync(tree_files.is_empty, receiver.root)


async def send_manifest(
    dial: Dial, source: str, target: str, receiver: Receiver, limiter: trio.CapacityLimiter
) -> None:
    """On the target, describe a receiver's files to the source, and adopt the pass number in the answer. Raises `CopyBroken`."""
    receiver.number = 0
    async with (
        aclosing(_describe(receiver, limiter)) as manifest,
        asked(dial, source, target, manifest) as (answer, deadline),
    ):
        if answer.status != 200:
            text = message_of(await read(answer), REFUSED)
            if answer.status != BAD_MANIFEST_STATUS:
                raise CopyBroken(text)
            log.warning("all data for %s is copied again: %s", receiver.root.parent, text)
            return
        assert not isinstance(answer.body, bytes), "an answer from the network is read in parts"
        number = b""
        async with aclosing(answer.body), aclosing(extend_deadline(answer.body, deadline)) as parts:
            async for part in parts:
                number = (number + part).lstrip()[: NUMBER_BYTES_MAX + 1]
    if not number.isdigit() or len(number) > NUMBER_BYTES_MAX:
        raise CopyBroken("the other node did not finish comparing its data with the last copy")
    receiver.number = int(number)


async def _describe(receiver: Receiver, limiter: trio.CapacityLimiter) -> AsyncGenerator[bytes, None]:
    try:
        async with aclosing(iterate_in_thread(tree_manifest.describe(receiver.root), limiter)) as parts:
            async for part in parts:
                yield part
    except OSError as error:
        # The source rejects the incomplete manifest, so an unreadable replica leads to a full copy instead of endless retries.
        log.warning("cannot read the last copy in %s: %s", receiver.root.parent, error)


async def iterate_in_thread(parts: Iterator[bytes], limiter: trio.CapacityLimiter) -> AsyncGenerator[bytes, None]:
    """Yield the parts of a blocking iterator, up to the first empty one."""
    while part := await threads.run_sync(next, parts, b"", limiter=limiter):
        yield part
