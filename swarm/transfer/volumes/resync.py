"""Avoids a full transfer when a source does not know which files the target has: `POST /copies/TOKEN?volume=NAME&manifest=1`.

The request's body is the manifest of `ports/volumes/tree_manifest.py`. Both bodies are streamed while files are read, so a large
volume trips no read timeout. This happens before the first pass of a round, while the containers run.

    200  spaces while the source reads, then the pass number that now identifies the target's files
    400  the manifest is unusable, and the next pass is a full transfer

A source announces support with `bases` in its response to `origins=1`. Earlier releases neither send nor read that key.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing

import trio

from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response
from swarm.ports import threads
from swarm.ports.volumes import tree_files, tree_manifest
from swarm.ports.volumes.tree_copy import TreeCopyError, TreeSender
from swarm.ports.volumes.tree_manifest import BadManifest, ManifestReader
from swarm.ports.volumes.tree_receiver import TreeReceiver
from swarm.transfer.peers import DialPeer
from swarm.transfer.volumes.passes import (
    iter_with_read_timeout,
    iterate_in_thread,
    open_peer_request,
    read_error_message,
)

log = logging.getLogger("swarm.volumes")

BAD_MANIFEST_STATUS = 400
PASS_NUMBER_BYTES_MAX = 20


async def accept_manifest(request: HttpRequest, sender: TreeSender, limiter: trio.CapacityLimiter) -> HandlerResult:
    """On the source node, read the target's file manifest from a request, and tell `sender` which files the target
    already has.
    """
    reader = ManifestReader()
    while part := await request.body.receive():
        if isinstance(part, HttpRejection):
            return part
        reader.feed(part)
    try:
        return Response(
            200, (), iterate_in_thread(tree_manifest.seed_sender_from_manifest(sender, reader.finish()), limiter)
        )
    except BadManifest as error:
        return HttpRejection(BAD_MANIFEST_STATUS, str(error))


async def needs_manifest(receiver: TreeReceiver, source_base: int | None) -> bool:
    """Return whether the target must send a manifest, because it has files that the source does not know about.
    `source_base` is None if the source runs an earlier release.
    """
    return source_base not in (None, receiver.number) and not await threads.run_sync(tree_files.is_empty, receiver.root)


async def send_manifest(
    dial: DialPeer, source: str, target: str, receiver: TreeReceiver, limiter: trio.CapacityLimiter
) -> None:
    """On the target node, send the source a manifest of the receiver's files. Store the copy pass number from the
    response in the receiver. Raises `TreeCopyError`.
    """
    receiver.number = 0
    async with (
        aclosing(_stream_manifest(receiver, limiter)) as manifest,
        open_peer_request(dial, source, target, manifest) as (response, timeout),
    ):
        if response.status != 200:
            text = await read_error_message(response)
            if response.status != BAD_MANIFEST_STATUS:
                raise TreeCopyError(text)
            log.warning("resending all data for %s: %s", receiver.root.parent, text)
            return
        assert not isinstance(response.body, bytes), "expected a streamed response body"
        number = b""
        async with aclosing(response.body), aclosing(iter_with_read_timeout(response.body, timeout)) as parts:
            async for part in parts:
                number = (number + part).lstrip()[: PASS_NUMBER_BYTES_MAX + 1]
    if not number.isdigit() or len(number) > PASS_NUMBER_BYTES_MAX:
        raise TreeCopyError("the other node did not finish comparing its data with the last replica")
    receiver.number = int(number)


async def _stream_manifest(receiver: TreeReceiver, limiter: trio.CapacityLimiter) -> AsyncGenerator[bytes, None]:
    try:
        async with aclosing(iterate_in_thread(tree_manifest.generate_manifest(receiver.root), limiter)) as parts:
            async for part in parts:
                yield part
    except OSError as error:
        # The source rejects the incomplete manifest, so an unreadable replica causes a full transfer, not endless retries.
        log.warning("cannot read the last replica in %s: %s", receiver.root.parent, error)
