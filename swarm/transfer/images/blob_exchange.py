"""Exchanges image blobs between nodes: `GET /DIGEST` over mutual TLS.

    200  the bytes from offset `start`, streamed even while this node is still downloading them. Headers: Size, Depth
    301  the digest of another manifest for the same image, because this node's engine compresses layers differently
    303  the addresses of nodes that fetched the blob from here and can relay it
    404  this node does not have the blob
    409  this node is no closer to a complete blob than the requester
    503  the engine is regenerating the blob; try again

A node sends a large blob to one other node, and redirects all later requesters there. The nodes thus form a chain, and the
source uploads the blob once. A requester lists the nodes that it cannot reach in `without`, and is not redirected to those.

A blob's depth is the number of hops to a node that has all of it. A node that resumes a download accepts only a sender with a
smaller depth than its own (`below`), so nodes never wait for each other in a cycle.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import TypeAlias
from urllib.parse import urlencode

import trio

from swarm.backoff import Backoff
from swarm.classes import frozen
from swarm.http.client import fetch, read_body
from swarm.http.docker_client import parse_error_message
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, get_header, json_response
from swarm.ports.entropy import Entropy
from swarm.ports.storage.image_blobs import UNKNOWN_SIZE_OR_DEPTH, Blob, BlobDiskFull, BlobError, BlobStore
from swarm.transfer.peers import CONNECTION_ERRORS, DialPeer

SMALL_BLOB_BYTES_MAX = 1024 * 1024
"""The maximum size of a blob that a node always sends itself instead of redirecting the requester to another node. For
such a small blob, the redirect would take longer than the transfer.
"""
CONNECT_TIMEOUT_S = 4.0
READ_TIMEOUT_S = 10.0
"""Seconds without data from a node after which the download moves on to the next node."""
STALL_TIMEOUT_S = 20.0
"""Seconds without progress after which a download fails. The task retries later and resumes at the same offset."""
RETRY_DELAY_S = 0.2
"""The initial delay, in seconds, before a download retries the nodes that have the image. The delay doubles each time
that all of them were tried without progress.
"""
RETRY_DELAY_MAX_S = 2.0
BLOB_WAIT_TIMEOUT_S = 5.0
"""Seconds that a node waits for a blob to become available before it replies to a request for it."""
UNLIMITED_RELAY_DEPTH = 1_000_000

RegenerateBlob: TypeAlias = Callable[[str, str], Awaitable[bool | str]]
"""A function that asks the engine to regenerate a blob, given the digests of the image and of the blob.

It returns True if the blob is cached or being regenerated. If the image can only be served under another manifest, it
returns that manifest's digest. Otherwise it returns a false value.
"""


class HoldersUnreachable(BlobError):
    """No node that has the blob accepts connections."""


class ImageRecompressed(BlobError):
    """No node has the requested blob anymore, but a node has the same image with recompressed layers, under the
    manifest `digest`.
    """

    def __init__(self, digest: str) -> None:
        super().__init__(f"the image is available only with recompressed layers, as {digest}")
        self.digest = digest


@frozen
class BlobSources:
    """The nodes from which the blobs of one image can be downloaded."""

    image: str
    """The digest of the image's manifest or index."""
    holders: Sequence[str]
    """The addresses (host:port) of the nodes that have the image."""
    own_address: str
    """The address (host:port) at which other nodes reach this node."""


class BlobExchange:
    """Serves blobs to other nodes, and downloads blobs from them."""

    def __init__(self, blobs: BlobStore, dial: DialPeer, entropy: Entropy, regenerate: RegenerateBlob) -> None:
        self._blobs = blobs
        self._dial = dial
        self._entropy = entropy
        self._regenerate = regenerate
        self._receivers: dict[str, dict[str, None]] = {}
        """Maps a blob's digest to the ordered set of addresses of the nodes that are downloading or have downloaded the
        blob from this node.
        """
        self.sent_bytes = 0
        self.received_bytes = 0

    # --- sending ---------------------------------------------------------------------------------------------------
    async def handle_http(self, request: HttpRequest) -> HandlerResult:
        """Answer another node's request for a blob."""
        digest, requester = request.path.removeprefix("/"), request.get_query_value("me")
        blob = self._blobs.find(digest)
        if blob is None:
            regenerated = await self._regenerate(request.get_query_value("image"), digest)
            if not regenerated:
                return HttpRejection(404, "the other node does not have the blob")
            if isinstance(regenerated, str):
                return json_response(regenerated, 301)
            blob = self._blobs.find(digest)
            if blob is None:
                return HttpRejection(503, "the other node's engine is still exporting the blob")
        with trio.move_on_after(BLOB_WAIT_TIMEOUT_S):
            try:
                await blob.wait_for_size()
            except BlobError as error:
                return HttpRejection(404, str(error))
        start = int(request.get_query_value("start", "0"))
        if (
            blob.size == UNKNOWN_SIZE_OR_DEPTH
            or blob.depth >= int(request.get_query_value("below", str(UNLIMITED_RELAY_DEPTH)))
            or start > blob.size
        ):
            return HttpRejection(409, "the other node is also waiting for the blob")
        receivers = self._receivers.setdefault(digest, {})
        unreachable = request.get_query_value("without").split(",")
        relays = [receiver for receiver in receivers if receiver != requester and receiver not in unreachable]
        # `final` means that the requester has already followed the redirects without success.
        if relays and blob.size > SMALL_BLOB_BYTES_MAX and request.get_query_value("final") != "1":
            return json_response(self._shuffle_addresses(relays), 303)
        headers = (("Content-Length", str(blob.size - start)), ("Size", str(blob.size)), ("Depth", str(blob.depth)))
        receivers[requester] = None
        return Response(200, headers, self._stream_blob(blob, start, receivers, requester))

    async def _stream_blob(
        self, blob: Blob, start: int, receivers: dict[str, None], requester: str
    ) -> AsyncGenerator[bytes, None]:
        is_complete = False
        try:
            async with aclosing(blob.read(start)) as chunks:
                async for chunk in chunks:
                    self.sent_bytes += len(chunk)
                    yield chunk
            is_complete = True
        finally:
            if not is_complete:
                receivers.pop(requester, None)  # it cannot relay the blob

    def _shuffle_addresses(self, addresses: list[str]) -> list[str]:
        return sorted(addresses, key=lambda _: self._entropy.uniform(0, 1))

    # --- receiving -------------------------------------------------------------------------------------------------
    async def download(self, blob: Blob, sources: BlobSources) -> None:
        """Download a blob, resuming after interruptions. A failure is stored in the blob, where its readers see it."""
        try:
            await self._download_with_retries(blob, sources)
        except BlobError as error:
            blob.fail(error)
        finally:
            if not blob.is_whole and blob.error is None:
                blob.fail(BlobError("the transfer was interrupted"))

    async def _download_with_retries(self, blob: Blob, sources: BlobSources) -> None:
        unreachable: dict[str, None] = {}
        reason, refuses_redirects = "no node has the image anymore", False
        backoff = Backoff(RETRY_DELAY_S, RETRY_DELAY_MAX_S)
        progress_at, received, recompressed = trio.current_time(), blob.have, None
        while not blob.is_whole:
            # One round tries every holder once, and follows redirects depth first.
            queue, tried = deque(sources.holders), {sources.own_address}
            while queue and not blob.is_whole:
                address = queue.popleft()
                if address in tried:
                    continue
                tried.add(address)
                try:
                    stream = await self._connect_to_peer(address)
                except CONNECTION_ERRORS:
                    unreachable[address] = None
                    continue
                unreachable.pop(address, None)
                try:
                    queue.extendleft(await self._receive_blob(blob, sources, stream, unreachable, refuses_redirects))
                except BlobDiskFull:
                    raise  # the local disk is full, so another node would not help
                except ImageRecompressed as error:
                    recompressed = error  # a later node may still have the original
                except (*CONNECTION_ERRORS, BlobError) as error:
                    reason = str(error) or "the connection was lost"
            if blob.have > received:
                progress_at, received = trio.current_time(), blob.have
                backoff.reset()
            if not blob.is_whole:
                if recompressed is not None:
                    raise recompressed
                is_cut_off = set(sources.holders) <= unreachable.keys()
                if is_cut_off and not received:
                    raise HoldersUnreachable("cannot connect to any node that has the image")
                if trio.current_time() > progress_at + STALL_TIMEOUT_S:
                    raise HoldersUnreachable(reason) if is_cut_off else BlobError(reason)
                refuses_redirects = True
                await trio.sleep(backoff.next_delay_s())

    async def _connect_to_peer(self, address: str) -> trio.abc.Stream:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            return await self._dial(address)

    async def _receive_blob(
        self,
        blob: Blob,
        sources: BlobSources,
        stream: trio.abc.Stream,
        unreachable: dict[str, None],
        refuses_redirects: bool,
    ) -> list[str]:
        """Receive the rest of a blob from one node. If that node redirects, return the addresses to try instead."""
        query = {
            "image": sources.image,
            "me": sources.own_address,
            "start": blob.have,
            "below": UNLIMITED_RELAY_DEPTH if blob.depth == UNKNOWN_SIZE_OR_DEPTH else blob.depth,
            "without": ",".join(unreachable),
            "final": int(refuses_redirects),
        }
        with trio.fail_after(READ_TIMEOUT_S) as timeout:
            response = await fetch(stream, "GET", f"/{blob.digest}?{urlencode(query)}")
            if response.status != 200:
                body = await read_body(response)
                if response.status == 301:
                    raise ImageRecompressed(str(json.loads(body)))
                if response.status == 303:
                    return [str(address) for address in json.loads(body)]
                raise BlobError(parse_error_message(body, "the other node refused the request"))
            assert not isinstance(response.body, bytes), "expected a streamed response body"
            async with aclosing(response.body) as chunks:
                blob.start_receiving(
                    int(get_header(response.headers, "size")), int(get_header(response.headers, "depth")) + 1
                )
                async for chunk in chunks:
                    blob.write(chunk)
                    self.received_bytes += len(chunk)
                    timeout.deadline = trio.current_time() + READ_TIMEOUT_S
        blob.finish()
        return []
