"""Gives and takes the data of volumes: `GET /volumes/NAME?ticket=...&have=N&last=1` over mutual TLS.

    200  the next pass, as `ports/storage/tree_copy.py` writes it, for a node whose last complete one had the number N
    403  the ticket is not that of a move from here
    404  the volume is not here any more
    409  a container writes to the volume, and the last pass must wait for its end

With `room=BYTES`, a pass that cannot fit is not begun: see `ports/storage/tree_room.py`. Older nodes neither send nor read it.

Files are read and written where the engine says that the volume is. So the daemon has to run as root, beside the engine.
A target's volume changes only when the last pass is whole: see `ports/storage/arrivals.py`.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote, urlencode

import trio
from attrs import frozen

from swarm.actors.images.transfer.engine import EngineError, LocalEngine, message_of
from swarm.actors.images.transfer.peers import ENDED, Dial
from swarm.http.client import fetch, read
from swarm.http.values import Answer, HttpRequest, Refusal, Response, header
from swarm.model.states import MoveStep
from swarm.ports import threads
from swarm.ports.storage import arrivals, disk, kept_copies
from swarm.ports.storage.tree_copy import CopyBroken, NoRoom, Sender
from swarm.ports.storage.tree_receiver import Receiver
from swarm.ports.storage.tree_room import Room, if_it_fits, room_of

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

STOPPING_S = 3600.0
"""For so long, a target remembers what it has while the service stops."""


@frozen
class Given:
    """A volume that another node may get."""

    ticket: str
    sender: Sender


class VolumeCopies:
    """Both sides."""

    def __init__(self, engine: LocalEngine, dial: Dial) -> None:
        self._engine = engine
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
        name, given = order["volume"], self._given.get(order["volume"])
        if given is None or given.ticket != order["ticket"]:
            self._obstacles[order["ticket"]] = ""
            try:
                self._given[name] = Given(order["ticket"], Sender(await self._source(name)))
            except (CopyBroken, EngineError) as error:
                self._obstacles[order["ticket"]] = str(error)
                raise
        return {}

    async def answer(self, request: HttpRequest) -> Answer:
        """Answer another node."""
        name = unquote(request.path.removeprefix(PREFIX))
        given = self._given.get(name)
        if given is None or request.value("ticket") != given.ticket:
            return Refusal(
                403, self._obstacles.get(request.value("ticket")) or f"volume {name} does not move from here"
            )
        try:
            await self._source(name)
        except (CopyBroken, EngineError) as error:
            return Refusal(404, str(error))
        is_last = request.value("last") == "1"
        if is_last and (users := await self._engine.volume_users(name)):
            return Refusal(409, f"{', '.join(users)} still writes to volume {name}")
        place = (("Place", disk.identity(str(given.sender.root))),)
        parts = given.sender.parts(int(request.value("have", "0")), is_at_rest=is_last)
        return Response(200, place, self._parts(given, within_room(request, given.sender, parts), is_last))

    async def _source(self, name: str) -> Path:
        advice = f"`swarm volume update {name} --home NODE` ends the move and names the node that has the data"
        return await source_of(self._engine, name, f"{advice}, or where the service starts without them")

    async def _parts(self, given: Given, parts: Iterator[bytes], is_last: bool) -> AsyncGenerator[bytes, None]:
        while (part := await threads.run_sync(next, parts, b"", limiter=self._busy)) != b"":
            if not disk.is_directory(str(given.sender.root)):  # a pass leaves out what vanishes, and would end as whole
                raise FileNotFoundError(f"{given.sender.root} was deleted while it moved")
            yield part
        if is_last:
            with suppress(OSError):  # a full disk is a reason to move
                await threads.run_sync(kept_copies.let_replace, given.sender.root)

    # --- taking ----------------------------------------------------------------------------------------------------
    async def take(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Get everything that has changed. While programs write, passes follow until they get no shorter, so that little is left
        for the last one. Raises `CopyBroken`."""
        before_s = math.inf
        for _ in range(PASSES_MAX):
            began = trio.current_time()
            found = await self._take(order)
            took_s = trio.current_time() - began
            if found or order["step"] == MoveStep.LAST.value or took_s <= SHORT_S or took_s > SHORTER * before_s:
                break
            before_s = took_s
        return found

    async def _take(self, order: Mapping[str, Any]) -> dict[str, Any]:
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

    async def _pass(self, order: Mapping[str, Any], room: Room | None) -> dict[str, Any]:
        name, is_last, receiver = order["volume"], order["step"] == MoveStep.LAST.value, self._receiver(order)
        query = {"ticket": order["ticket"], "have": 0 if receiver is None else receiver.number, "last": int(is_last)}
        target = f"{PREFIX}{quote(name, safe='')}?{urlencode(query | room_query(room))}"
        async with asked(self._dial, order["source"], target) as (answer, patience):
            if answer.status != 200:
                text = message_of(await read(answer), REFUSED)
                return {"error": text, "kind": "used" if answer.status == 409 else "later"}
            place = await place_of(self._engine, name)
            if header(answer.headers, "place") == disk.identity(str(place)):
                return {}  # both nodes use one engine, and so the same volume
            await self._check(name, place, order["ticket"])
            if receiver is None:
                receiver = Receiver(await threads.run_sync(arrivals.begin, place))
                self._taken[name] = order["ticket"], receiver
            await receive(answer, receiver, patience, self._busy)
            self._awaits_last_until = -math.inf if is_last else trio.current_time() + STOPPING_S
        if is_last:
            await self._check(name, place, order["ticket"])
            # Tasks write here next. The mark comes first, so that this move can be repeated after a crash.
            await threads.run_sync(kept_copies.let_replace, place, order["ticket"])
            await threads.run_sync(arrivals.put_in_place, place)
        return {}

    async def end(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """The volume moves here no longer, whether it has arrived or not: delete what is left beside its data."""
        self._taken.pop(order["volume"], None)
        if not self._taken:
            self._awaits_last_until = -math.inf
        if place := await self._engine.find_volume(order["volume"]):
            await threads.run_sync(arrivals.tidy, Path(place))
        return {}

    # --- the engine's volumes --------------------------------------------------------------------------------------
    async def _check(self, name: str, place: Path, ticket: str) -> None:
        """Make sure that the volume may be overwritten. What others have put into one of this name is never touched."""
        if users := await self._engine.volume_users(name):
            raise CopyBroken(f"{', '.join(users)} uses a volume {name} here")
        if not await threads.run_sync(kept_copies.is_replaceable, place, ticket):
            raise CopyBroken(
                f"there are other data in a volume {name} here; `docker volume rm {name}` on this node deletes them"
            )


async def place_of(engine: LocalEngine, name: str) -> Path:
    """The directory of a volume that gets data, which is made if it is missing. Raises `CopyBroken`."""
    place = Path(await engine.volume_place(name))
    await threads.run_sync(arrivals.repair, place)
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
    return CopyBroken(
        f"no room in {receiver.root.parent}: volume {name} needs up to {needed}, and {free} are free; make room on "
        f"the node that gets it, and {advice}"
    )


@asynccontextmanager
async def asked(dial: Dial, source: str, target: str) -> AsyncIterator[tuple[Response, trio.CancelScope]]:
    """Another node's answer to `GET target`, and the patience with it. Raises `CopyBroken` if the connection breaks off."""
    stream = None
    try:
        with trio.fail_after(CONNECT_S):
            stream = await dial(source)
        with trio.fail_after(SILENCE_S) as patience:
            yield await fetch(stream, "GET", target), patience
    except ENDED as error:
        raise CopyBroken(f"the connection to {source} broke off: {error or type(error).__name__}") from None
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)


async def receive(
    answer: Response, receiver: Receiver, patience: trio.CancelScope, limiter: trio.CapacityLimiter
) -> None:
    """Take a whole pass. Raises `CopyBroken`."""
    assert not isinstance(answer.body, bytes), "an answer from the network is read in parts"
    receiver.begin()
    try:
        async with aclosing(answer.body) as parts:
            async for part in parts:
                patience.deadline = math.inf  # this node's disk is no silence of the other one
                try:
                    await threads.run_sync(receiver.write, part, limiter=limiter)
                except OSError as error:
                    raise CopyBroken(f"the data cannot be written to {receiver.root}: {error.strerror}") from None
                patience.deadline = trio.current_time() + SILENCE_S
    finally:
        receiver.close()
    if not receiver.is_whole:
        raise CopyBroken("the copy ended early")


async def carried_out(
    work: Callable[[Mapping[str, Any]], Awaitable[dict[str, Any]]], order: Mapping[str, Any]
) -> dict[str, Any]:
    """The result of an order, or why it failed."""
    try:
        return await work(order)
    except (CopyBroken, EngineError, OSError) as error:
        return {"error": str(error), "kind": "later"}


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
