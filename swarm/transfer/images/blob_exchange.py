"""Passes layers from node to node: `GET /DIGEST` over mutual TLS.

    200  the bytes from `start`, also while they still arrive here. Headers: Size, Depth
    301  the digest of a manifest with which this node has the same image: its engine compresses layers in another way
    303  the addresses of nodes that got it from here: they pass it on
    404  it is not here
    409  this node is no nearer to a complete copy than the one that asks
    503  the engine is writing it: ask again

A node sends a large layer to one other node only, and names that node to everybody else. So a source sends one copy,
however many want it. A node that others cannot reach is named in `without`, and no longer counts as one that passes it on.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing
from urllib.parse import urlencode

import trio
from attrs import frozen

from swarm.http.client import BadAnswer, fetch, read
from swarm.http.values import Answer, HttpRequest, Refusal, Response, header, json_response
from swarm.ports.entropy import Entropy
from swarm.ports.storage.blobs import UNKNOWN, Blob, BlobBroken, Blobs, NoRoom
from swarm.transfer.engine import message_of

SMALL_BYTES = 1024 * 1024
"""A smaller blob is sent to everyone who asks: finding another node takes longer."""
CONNECT_S = 4.0
SILENCE_S = 10.0
"""A node that sends nothing for so long is given up, and another one is asked."""
PATIENCE_S = 20.0
"""A transfer without any progress fails after this time. The task tries again later, and goes on where it ended."""
PAUSE_S = 0.2
PAUSE_S_MAX = 2.0
"""Between two rounds through all nodes, doubled each time."""
BEGIN_S = 5.0
"""How long an asked node waits until it can say something."""
NOWHERE = 1_000_000
"""A depth that every node is below."""
ENDED = (OSError, BadAnswer, trio.TooSlowError, trio.BrokenResourceError, trio.ClosedResourceError)

Dial = Callable[[str], Awaitable[trio.abc.Stream]]
"""Connects to the node at host:port, which has proved that it is one of this cluster. Raises one of `ENDED`."""


class Unreachable(BlobBroken):
    """No node that has the blob accepts connections."""


class Remade(BlobBroken):
    """No node has the blob any more, but one has the image under another manifest."""

    def __init__(self, digest: str) -> None:
        super().__init__(f"only {digest} is left of it")
        self.digest = digest


@frozen
class Wanted:
    """An image that this node is getting."""

    image: str
    """Digest of its manifest, or of its index of platforms."""
    holders: Sequence[str]
    """host:port of nodes that have it."""
    me: str
    """host:port at which others reach this node."""


class Peers:
    """Both sides of the exchange. `make_again` has the engine write a blob of an image that it has, and returns at once: False if
    it cannot, or the digest of the manifest with which it can give the image."""

    def __init__(
        self,
        blobs: Blobs,
        dial: Dial,
        entropy: Entropy,
        make_again: Callable[[str, str], Awaitable[bool | str]],
    ) -> None:
        self._blobs = blobs
        self._dial = dial
        self._entropy = entropy
        self._make_again = make_again
        self._takers: dict[str, dict[str, None]] = {}
        """Digest of a blob -> addresses of nodes that get it from here, or have got it."""
        self.sent = self.received = 0
        """Bytes of blobs since the start."""

    # --- giving ----------------------------------------------------------------------------------------------------
    async def answer(self, request: HttpRequest) -> Answer:
        """Answer another node."""
        digest, taker = request.path.removeprefix("/"), request.value("me")
        blob = self._blobs.find(digest)
        if blob is None:
            made = await self._make_again(request.value("image"), digest)
            if not made:
                return Refusal(404, "not here")
            if isinstance(made, str):
                return json_response(made, 301)
            blob = self._blobs.find(digest)
            if blob is None:
                return Refusal(503, "the engine is writing it")
        with trio.move_on_after(BEGIN_S):
            try:
                await blob.begun()
            except BlobBroken as error:
                return Refusal(404, str(error))
        start = int(request.value("start", "0"))
        if blob.size == UNKNOWN or blob.depth >= int(request.value("below", str(NOWHERE))) or start > blob.size:
            return Refusal(409, "no nearer to a complete copy")
        takers = self._takers.setdefault(digest, {})
        without = request.value("without").split(",")
        others = [each for each in takers if each != taker and each not in without]
        if others and blob.size > SMALL_BYTES and request.value("final") != "1":
            return json_response(self._shuffled(others), 303)
        headers = (("Content-Length", str(blob.size - start)), ("Size", str(blob.size)), ("Depth", str(blob.depth)))
        takers[taker] = None
        return Response(200, headers, self._send(blob, start, takers, taker))

    async def _send(self, blob: Blob, start: int, takers: dict[str, None], taker: str) -> AsyncGenerator[bytes, None]:
        is_sent = False
        try:
            async with aclosing(blob.read(start)) as parts:
                async for part in parts:
                    self.sent += len(part)
                    yield part
            is_sent = True
        finally:
            if not is_sent:
                takers.pop(taker, None)

    def _shuffled(self, addresses: list[str]) -> list[str]:
        return sorted(addresses, key=lambda _: self._entropy.uniform(0, 1))

    # --- getting ---------------------------------------------------------------------------------------------------
    async def fill(self, blob: Blob, wanted: Wanted) -> None:
        """Get a blob, and after a break go on where it ended. A failure is left in the blob."""
        try:
            await self._fill(blob, wanted)
        except BlobBroken as error:
            blob.fail(error)
        finally:
            if not blob.is_whole and blob.error is None:
                blob.fail(BlobBroken("the transfer was interrupted"))

    async def _fill(self, blob: Blob, wanted: Wanted) -> None:
        silent: dict[str, None] = {}
        """Nodes that accepted no connection."""
        why, pause_s, is_final = "no node has it any more", PAUSE_S, False
        progress_at, have, remade = trio.current_time(), blob.have, None
        while not blob.is_whole:
            ask, asked = deque(wanted.holders), {wanted.me}
            while ask and not blob.is_whole:
                address = ask.popleft()
                if address in asked:
                    continue
                asked.add(address)
                try:
                    stream = await self._connect(address)
                except ENDED:
                    silent[address] = None
                    continue
                silent.pop(address, None)
                try:
                    ask.extendleft(await self._receive(blob, wanted, stream, silent, is_final))
                except NoRoom:
                    raise
                except Remade as error:
                    remade = error
                except (*ENDED, BlobBroken) as error:
                    why = str(error) or "the connection broke off"
            if blob.have > have:
                progress_at, have, pause_s = trio.current_time(), blob.have, PAUSE_S
            if not blob.is_whole:
                if remade is not None:
                    raise remade
                if set(wanted.holders) <= silent.keys() and not have:
                    raise Unreachable("no node that has it accepts connections")
                if trio.current_time() > progress_at + PATIENCE_S:
                    raise Unreachable(why) if set(wanted.holders) <= silent.keys() else BlobBroken(why)
                is_final = True
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def _connect(self, address: str) -> trio.abc.Stream:
        with trio.fail_after(CONNECT_S):
            return await self._dial(address)

    async def _receive(
        self, blob: Blob, wanted: Wanted, stream: trio.abc.Stream, silent: dict[str, None], is_final: bool
    ) -> list[str]:
        """Get the rest of a blob from one node, or the addresses of others to ask."""
        query = {
            "image": wanted.image,
            "me": wanted.me,
            "start": blob.have,
            "below": NOWHERE if blob.depth == UNKNOWN else blob.depth,
            "without": ",".join(silent),
            "final": int(is_final),
        }
        with trio.fail_after(SILENCE_S) as patience:
            answer = await fetch(stream, "GET", f"/{blob.digest}?{urlencode(query)}")
            if answer.status != 200:
                text = await read(answer)
                if answer.status == 301:
                    raise Remade(str(json.loads(text)))
                if answer.status == 303:
                    return [str(each) for each in json.loads(text)]
                raise BlobBroken(message_of(text, "it refused"))
            assert not isinstance(answer.body, bytes), "an answer from the network is read in parts"
            async with aclosing(answer.body) as parts:
                blob.begin(int(header(answer.headers, "size")), int(header(answer.headers, "depth")) + 1)
                async for part in parts:
                    blob.write(part)
                    self.received += len(part)
                    patience.deadline = trio.current_time() + SILENCE_S
        blob.end()
        return []
