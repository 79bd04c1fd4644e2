"""Gives and takes the data of volumes: `GET /volumes/NAME?ticket=...&have=N&last=1` over mutual TLS.

    200  the next pass, as `ports/storage/tree_copy.py` writes it, for a node whose last complete one had the number N
    403  the ticket is not that of a move from here
    404  the volume is not here any more, or is not the primary of the generation that the order names
    409  a container writes to the volume, and the last pass must wait for its end
    423  a container that the move would not stop uses the volume

With `room=BYTES`, a pass that cannot fit is not begun: see `ports/storage/tree_room.py`. Older nodes neither send nor read it.

The header `Generation` has the token that the source has verified. Older nodes do not send it.

Files are read and written where the engine says that the volume is. So the daemon has to run as root, beside the engine.
A target's volume changes only when the last pass is whole: see `ports/storage/arrivals.py`.
"""

from __future__ import annotations

import errno
import logging
import math
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlencode

import trio
from attrs import frozen

from swarm.http.client import fetch, read
from swarm.http.values import Answer, HttpRequest, Refusal, Response, header
from swarm.model.states import MoveStep
from swarm.model.volume_markers import Generation
from swarm.plan.volumes.node_rules import decode_generation, format_day
from swarm.ports import threads
from swarm.ports.clock import SystemClock
from swarm.ports.storage import arrivals, disk
from swarm.ports.storage import volume_procedures as procedures
from swarm.ports.storage.kept_copies import PauseTooLong
from swarm.ports.storage.tree_copy import CopyBroken, NoRoom, Sender
from swarm.ports.storage.tree_receiver import Receiver
from swarm.ports.storage.tree_room import Room, if_it_fits, room_of
from swarm.ports.storage.volume_storage import ReplicaGone, VolumeInUse
from swarm.transfer.engine import EngineError, LocalEngine, message_of
from swarm.transfer.images.blob_exchange import ENDED, Dial
from swarm.transfer.volumes.access import EngineVolumes

log = logging.getLogger("swarm.volumes")

PREFIX = "/volumes/"
REFUSED = "the other node refused"
CONNECT_S = 5.0
PASSES_MAX = 8
SHORT_S = 1.0
SHORTER = 0.8
"""Passes are repeated while each takes at most this share of the one before."""
SILENCE_S = 120.0
"""A source reads files that have not changed without a word. 1 GB takes up to ten seconds, on a slow disk."""

BATCH_BYTES = 2 << 20
"""Bytes that a target writes in one call. On a busy machine, handing 64 KiB to a thread takes longer than writing them."""
STOPPING_S = 3600.0
"""For so long, a target remembers what it has while the service stops."""


class NotOrdered(CopyBroken):
    """The source does not know the ticket. Usually its order is still on the way."""


class DiskFull(CopyBroken):
    """A pass does not fit on the target's disk."""


_ERROR_KINDS: dict[type, str] = {
    VolumeInUse: "used",
    ReplicaGone: "gone",
    NotOrdered: "early",
    PauseTooLong: "given-up",
}
"""Tell the daemon how to retry. Any other error has the kind `later`."""


@frozen
class Given:
    """A volume that another node may get."""

    ticket: str
    sender: Sender
    generation: Generation | None
    successor: str
    services: tuple[str, ...] | None
    """See `VolumeTask`."""


class VolumeCopies:
    """Both sides."""

    def __init__(self, engine: LocalEngine, dial: Dial) -> None:
        self._engine = engine
        self._volumes = EngineVolumes(engine)
        self._dial = dial
        self._given: dict[str, Given] = {}
        self._obstacles: dict[str, str] = {}
        """By ticket: why this node cannot give the volume. The other node tells the managers."""
        self._taken: dict[str, tuple[str, Receiver]] = {}
        """By volume: the ticket, and what has come."""
        self._busy = trio.CapacityLimiter(2)
        self._awaits_last_until = -math.inf

    @property
    def has_work(self) -> bool:
        """Whether the last pass of a move is still to come. It is short, since this process knows what the others brought."""
        return trio.current_time() < self._awaits_last_until

    # --- giving ----------------------------------------------------------------------------------------------------
    async def give(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Let the holder of the ticket get the volume."""
        name, ticket, given = order["volume"], order["ticket"], self._given.get(order["volume"])
        if given is not None and given.ticket == ticket:
            sender = given.sender
        else:
            try:
                sender = Sender(await self._source(name))
            except (CopyBroken, EngineError) as error:
                self._obstacles[ticket] = str(error)
                raise
        self._obstacles.pop(ticket, None)
        generation, services = decode_generation(order.get("generation")), order.get("services")
        services = None if services is None else tuple(services)
        self._given[name] = Given(ticket, sender, generation, order.get("successor", ""), services)
        return {}

    async def answer(self, request: HttpRequest) -> Answer:
        """Answer another node."""
        name = unquote(request.path.removeprefix(PREFIX))
        given = self._given.get(name)
        if given is None or request.value("ticket") != given.ticket:
            return Refusal(403, self._obstacles.get(request.value("ticket")) or _describe_unordered(name))
        is_last = request.value("last") == "1"
        try:
            await self._source(name)
            await self._volumes.run(lambda it: procedures.check_source(it, name, given.generation, given.successor))
            if is_last:
                await self._volumes.run(partial(procedures.begin_last_pass, volume=name))
            elif given.services is not None and (others := await self._engine.volume_users(name, given.services)):
                text = f"volume {name} is used by {', '.join(others)}, which the move would not stop"
                return Refusal(423, f"{text}; the move continues once that container has stopped")
        except VolumeInUse as error:
            return Refusal(409, str(error))
        except (CopyBroken, EngineError, OSError) as error:
            return Refusal(404, str(error))
        headers = [("Place", disk.identity(str(given.sender.root)))]
        if given.generation is not None:
            headers.append(("Generation", given.generation.token))
        parts = within_room(
            request, given.sender, given.sender.parts(int(request.value("have", "0")), is_at_rest=is_last)
        )
        return Response(200, tuple(headers), self._parts(name, given, parts, is_last))

    async def _source(self, name: str) -> Path:
        advice = f"`swarm volume update {name} --home NODE` ends the move and names the node that has the data"
        return await source_of(self._engine, name, f"{advice}, or where the service starts without them")

    async def _parts(
        self, name: str, given: Given, parts: Iterator[bytes], is_last: bool
    ) -> AsyncGenerator[bytes, None]:
        while (part := await threads.run_sync(next, parts, b"", limiter=self._busy)) != b"":
            if not disk.is_directory(str(given.sender.root)):  # a pass leaves out what vanishes, and would end as whole
                raise FileNotFoundError(f"{given.sender.root} was deleted while it moved")
            yield part
        if is_last:
            with suppress(CopyBroken):  # the pass is complete even if the engine has just stopped answering
                await self._volumes.run(partial(procedures.end_last_pass, volume=name))

    # --- taking ----------------------------------------------------------------------------------------------------
    async def take(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Get everything that has changed. While programs write, passes follow until they get no shorter, so that little is left
        for the last one. Raises `CopyBroken`."""
        before_s = math.inf
        for _ in range(PASSES_MAX):
            began = trio.current_time()
            await self._take(order)
            took_s = trio.current_time() - began
            if order["step"] == MoveStep.LAST.value or took_s <= SHORT_S or took_s > SHORTER * before_s:
                break
            before_s = took_s
        return {}

    async def _take(self, order: Mapping[str, Any]) -> None:
        """One pass. The last one does not ask whether it fits, since the service waits."""
        name = order["volume"]
        if order["step"] == MoveStep.LAST.value:
            return await self._pass(order, None)
        if self._receiver(order) is None:
            # The volume is made here only once the source has answered, so its disk is not known yet.
            with suppress(NoRoom):
                return await self._pass(order, Room())
        receiver = self._receiver(order)
        if receiver is None:
            raise CopyBroken(f"volume {name} was deleted here while it moved")
        room = await threads.run_sync(room_of, receiver)
        try:
            return await self._pass(order, room)
        except NoRoom as refused:
            advice = f"the move goes on; or run `swarm volume move {name} NODE` for another node"
            raise no_room(name, receiver, room, refused, advice) from None

    def _receiver(self, order: Mapping[str, Any]) -> Receiver | None:
        """That of this move's earlier passes."""
        ticket, receiver = self._taken.get(order["volume"], ("", None))
        is_there = receiver is not None and ticket == order["ticket"] and disk.is_directory(str(receiver.root))
        return receiver if is_there else None

    async def _pass(self, order: Mapping[str, Any], room: Room | None) -> None:
        name, is_last, receiver = order["volume"], order["step"] == MoveStep.LAST.value, self._receiver(order)
        query = {"ticket": order["ticket"], "have": 0 if receiver is None else receiver.number, "last": int(is_last)}
        target = f"{PREFIX}{quote(name, safe='')}?{urlencode(query | room_query(room))}"
        async with asked(self._dial, order["source"], target) as (answer, patience):
            if answer.status != 200:
                text = message_of(await read(answer), REFUSED)
                if text == _describe_unordered(name):
                    raise NotOrdered(text)
                raise VolumeInUse(text) if answer.status == 409 else CopyBroken(text)
            place = await place_of(self._engine, name)
            if header(answer.headers, "place") == disk.identity(str(place)):
                return  # both nodes use one engine, and so the same volume
            generation = confirm_generation(order.get("generation"), header(answer.headers, "generation"))
            move = name, generation, order.get("successor", ""), order["ticket"]
            await self._volumes.run(lambda storage: procedures.check_move_target(storage, *move))
            if receiver is None:
                receiver = Receiver(await threads.run_sync(arrivals.begin, place))
                self._taken[name] = order["ticket"], receiver
            await receive(answer, receiver, patience, self._busy)
            self._awaits_last_until = -math.inf if is_last else trio.current_time() + STOPPING_S
        if is_last:
            date = format_day(SystemClock().now())
            await self._volumes.run(lambda storage: procedures.put_move_in_place(storage, *move, date))

    async def end(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """The volume moves here no longer, whether it has arrived or not: delete what is left beside its data."""
        self._taken.pop(order["volume"], None)
        if not self._taken:
            self._awaits_last_until = -math.inf
        await self._volumes.run(partial(procedures.tidy_move, volume=order["volume"]))
        return {}


def _describe_unordered(name: str) -> str:
    """Return the refusal of an unknown ticket. Targets recognize it by its text, which earlier releases send too."""
    return f"volume {name} does not move from here"


def confirm_generation(ordered: Mapping[str, Any] | None, verified_token: str | None) -> Generation | None:
    """Return the generation that an order names if the source has verified it. An earlier release sends whatever it has."""
    generation = decode_generation(ordered)
    return generation if generation is not None and generation.token == verified_token else None


async def place_of(engine: LocalEngine, name: str) -> Path:
    """The directory of a volume that gets data, which is made if it is missing. Raises `CopyBroken`."""
    place = Path(await engine.volume_place(name))
    seen(name, place.parent)
    await EngineVolumes(engine).run(partial(procedures.repair, volume=name))
    return seen(name, place)


async def source_of(engine: LocalEngine, name: str, advice: str) -> Path:
    """The directory of a volume that gives data. Raises `CopyBroken`, with `advice` if it is missing: an empty one must not
    take its place."""
    place = await engine.find_volume(name)
    if not place:
        raise CopyBroken(f"volume {name} is not on its node: it was deleted there, or never made; {advice}")
    return seen(name, Path(place))


def seen(name: str, place: Path) -> Path:
    """That directory of a volume. Raises `CopyBroken` if this process does not see it."""
    if not disk.is_directory(str(place)):
        raise CopyBroken(f"this daemon cannot see the files of volume {name}: it has to run as root, beside the engine")
    return place


def room_query(room: Room | None) -> dict[str, int]:
    """What a request for a pass says of the receiver's room."""
    return {} if room is None else {"room": room.size_bytes}


def within_room(request: HttpRequest, sender: Sender, parts: Iterator[bytes]) -> Iterator[bytes]:
    """The parts of a pass, unless the request names a room in which they cannot fit."""
    room = request.value("room")
    return if_it_fits(sender.root, int(room), parts) if room else parts


def no_room(name: str, receiver: Receiver, room: Room | None, refused: NoRoom, advice: str) -> CopyBroken:
    """The error for a pass that does not fit."""
    from swarm.plan.wording import size  # it imports all specs, which this process does not need otherwise

    room = room or Room()
    needed, free = size(refused.size_bytes - room.held_bytes), size(room.free_bytes)
    return DiskFull(
        f"no room in {receiver.root.parent}: volume {name} needs up to {needed}, and {free} are free; make room on "
        f"the node that gets it, and {advice}"
    )


@asynccontextmanager
async def asked(
    dial: Dial, source: str, target: str, upload: AsyncIterator[bytes] | None = None
) -> AsyncIterator[tuple[Response, trio.CancelScope]]:
    """Send `GET target`, or POST an `upload`, to another node. Yield the answer and the scope of its silence timeout.

    Raises `CopyBroken` if the connection breaks off.
    """
    stream = None
    try:
        with trio.fail_after(CONNECT_S):
            stream = await dial(source)
        with trio.fail_after(SILENCE_S) as patience:
            if upload is None:
                answer = await fetch(stream, "GET", target)
            else:
                async with aclosing(extend_deadline(upload, patience)) as body:
                    answer = await fetch(stream, "POST", target, body=body)
            yield answer, patience
    except ENDED as error:
        raise CopyBroken(f"the connection to {source} broke off: {error or type(error).__name__}") from None
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)


async def extend_deadline(parts: AsyncIterator[bytes], scope: trio.CancelScope) -> AsyncGenerator[bytes, None]:
    """Yield the parts, and restart the silence timeout of `scope` with each."""
    async for part in parts:
        scope.deadline = trio.current_time() + SILENCE_S
        yield part


async def receive(
    answer: Response, receiver: Receiver, patience: trio.CancelScope, limiter: trio.CapacityLimiter
) -> None:
    """Take a whole pass. Raises `CopyBroken`."""
    assert not isinstance(answer.body, bytes), "an answer from the network is read in parts"
    receiver.begin()
    try:
        async with aclosing(answer.body) as parts, aclosing(_batch(parts, patience)) as batches:
            async for batch in batches:
                patience.deadline = math.inf  # this node's disk is no silence of the other one
                try:
                    await threads.run_sync(receiver.write, batch, limiter=limiter)
                except OSError as error:
                    kind = DiskFull if error.errno in (errno.ENOSPC, errno.EDQUOT) else CopyBroken
                    raise kind(f"the data cannot be written to {receiver.root}: {error.strerror}") from None
                patience.deadline = trio.current_time() + SILENCE_S
    finally:
        receiver.close()
    if not receiver.is_whole:
        raise CopyBroken("the copy ended early")


async def _batch(parts: AsyncIterator[bytes], patience: trio.CancelScope) -> AsyncGenerator[bytes, None]:
    """Yield the parts joined to about `BATCH_BYTES`. Each part restarts the silence timeout of `patience`."""
    held: list[bytes] = []
    size = 0
    async for part in parts:
        patience.deadline = trio.current_time() + SILENCE_S
        held.append(part)
        size += len(part)
        if size >= BATCH_BYTES:
            yield b"".join(held)
            held, size = [], 0
    yield b"".join(held)


async def carried_out(
    work: Callable[[Mapping[str, Any]], Awaitable[dict[str, Any]]], order: Mapping[str, Any]
) -> dict[str, Any]:
    """The result of an order, or why it failed."""
    try:
        return await work(order)
    except (CopyBroken, EngineError, OSError) as error:
        return {"error": str(error), "kind": _ERROR_KINDS.get(type(error), "later")}


class Turns:
    """Has one order at a time write to a volume. One that was given up may still be at work in a thread."""

    def __init__(self) -> None:
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)

    async def carried_out(
        self, work: Callable[[Mapping[str, Any]], Awaitable[dict[str, Any]]], order: Mapping[str, Any]
    ) -> dict[str, Any]:
        """The result of an order, once the earlier ones for its volumes have ended."""
        async with AsyncExitStack() as stack:
            for name in sorted(order.get("volumes") or [order["volume"]]):
                await stack.enter_async_context(self._locks[name])
            return await carried_out(work, order)
