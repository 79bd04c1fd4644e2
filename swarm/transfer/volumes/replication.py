"""Makes copies of volumes on another node, each of one moment: `GET /copies/TICKET?volume=NAME&have=N` over mutual TLS.

    ?origins=1             by volume, what tells it from another one of its name; refused if one is missing, or is not
                           the primary of the order's generation
    ?volume=NAME&manifest=1
                           a POST that tells the source which files the target has: see `resync.py`
    ?volume=NAME&have=N    a pass, as `ports/storage/tree_copy.py` writes it, while programs write; `room` as in `volume_data.py`
    ?hold=1                pauses the containers, keeps what has changed in all of the volumes, and lets the containers go on
    ?volume=NAME&held=1    what was kept

All volumes of a service are one copy. No container waits for the network: a pause lasts as long as this node needs to read what
has changed since the last pass. Containers that a killed process left paused go on when the next one starts.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import trio
from attrs import define, evolve, field

from swarm.http.client import read
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.model.volume_markers import Generation
from swarm.plan.volumes.node_rules import decode_generation, format_day
from swarm.ports import threads
from swarm.ports.clock import SystemClock
from swarm.ports.entropy import SystemEntropy
from swarm.ports.storage import disk, kept_copies
from swarm.ports.storage import volume_procedures as procedures
from swarm.ports.storage.kept_copies import Held, PauseTooLong, Round
from swarm.ports.storage.tree_copy import CopyBroken, NoRoom, Sender
from swarm.ports.storage.tree_manifest import punch_holes
from swarm.ports.storage.tree_receiver import Receiver
from swarm.ports.storage.tree_room import room_of
from swarm.ports.storage.volume_storage import VolumeStorage
from swarm.transfer.client import PAUSED
from swarm.transfer.engine import EngineError, LocalEngine, message_of
from swarm.transfer.images.blob_exchange import Dial
from swarm.transfer.volumes.access import EngineVolumes
from swarm.transfer.volumes.migration import (
    REFUSED,
    DiskFull,
    NotOrdered,
    asked,
    confirm_generation,
    no_room,
    place_of,
    receive,
    room_query,
    source_of,
    within_room,
)
from swarm.transfer.volumes.pauses import ContainerPauses, PauseFile
from swarm.transfer.volumes.resync import accept_manifest, iterate_in_thread, needs_manifest, send_manifest
from swarm.wire.addresses import split_address

PREFIX = "/copies/"
PAUSE_S_MAX = 10.0
"""A copy that would stop the containers for longer is given up."""
LONG_PAUSE_S = 2.0
"""A round that fails after such a pause is given up too."""
PROBE_INTERVAL_S_MAX = 60.0
"""A round does not wait for a health check whose interval is longer."""
PROBE_WAIT_S_MAX = 75.0
"""The longest wait for health probes. It must stay below the target's timeout, `volume_data.SILENCE_S`."""
PROBE_POLL_S = 1.0
GIVEN_UP_STATUS = 422
NOT_ORDERED = "no copy of these volumes is made now"
"""The refusal of an unknown ticket. Targets recognize it by its text, which earlier releases send too."""
SHORT_S = 1.0
"""Passes are repeated until one takes no longer, so that little is left for the pause."""
PASSES_MAX = 4
ORIGIN_BYTES = 8
FROM_COPY = "to start from the last copy, switch that node off and run `swarm node fence` with its name"


@define
class Given:
    """What another node may get: volumes that are used together."""

    senders: dict[str, Sender]
    generations: dict[str, Generation | None]
    held: dict[str, Held] = field(factory=dict)


class MomentCopies:
    """Both sides."""

    def __init__(self, engine: LocalEngine, dial: Dial, folder: Path) -> None:
        self._engine = engine
        self._volumes = EngineVolumes(engine)
        self._dial = dial
        self._folder = folder
        self._record = folder / PAUSED
        self._given: dict[str, Given] = {}
        """By ticket. One for each target, which the next ticket replaces."""
        self._obstacles: dict[str, tuple[str, str]] = {}
        """By the first volume: a ticket, and why this node cannot give for it. The other node tells the managers."""
        self._senders: dict[tuple[str, str], Sender] = {}
        """By target and volume: they know what the target has."""
        self._taken: dict[str, tuple[str, Receiver]] = {}
        """By volume: the ticket, and what has come."""
        self._whole: dict[str, tuple[str, float, float]] = {}
        """By the first volume: the last ticket whose copy is whole, when the data were so, and the pause."""
        self._busy = trio.CapacityLimiter(2)
        self._pauses = ContainerPauses(engine, PauseFile(self._record))

    @property
    def has_work(self) -> bool:
        """Whether containers are paused, or the next copy can be short: only this process knows what the last one had."""
        return bool(self._senders or self._taken) or disk.is_file(str(self._record))

    # --- giving ----------------------------------------------------------------------------------------------------
    async def give(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Let the holder of the ticket get the volumes. Earlier tickets for one of them end."""
        ticket, names = order["ticket"], order["volumes"]
        if ticket not in self._given:
            try:
                places = {name: await self._source(name) for name in names}
            except (CopyBroken, EngineError) as error:
                self._obstacles[min(names)] = ticket, str(error)
                raise
            self._obstacles.pop(min(names), None)
            for other in [other for other, given in self._given.items() if given.senders.keys() & {*names}]:
                kept_copies.forget(self._given.pop(other).held.values())
            senders = {}
            for name, place in places.items():
                known = self._senders.get((order["target"], name))
                senders[name] = known if known is not None and known.root == place else Sender(place)
                self._senders[order["target"], name] = senders[name]
            self._given[ticket] = Given(senders, {})
        ordered = _map_generations(order)
        self._given[ticket].generations = {name: decode_generation(ordered.get(name)) for name in names}
        return {}

    async def answer(self, request: HttpRequest) -> Answer:
        """Answer another node."""
        ticket = request.path.removeprefix(PREFIX)
        given = self._given.get(ticket)
        if given is None:
            return Refusal(403, dict(self._obstacles.values()).get(ticket, NOT_ORDERED))
        if request.value("hold") or request.value("origins"):
            try:
                if request.value("origins"):
                    await self._wait_for_probes(given)
                paused_s = await self._hold(given) if request.value("hold") else 0.0
                # After the pause, since a volume without containers may be deleted while it is read.
                origins = await self._origins(given)
                tokens = {name: one.token for name, one in given.generations.items() if one is not None}
                bases = {name: sender.base for name, sender in given.senders.items()}
                return json_response({"paused_s": paused_s, "origins": origins, "tokens": tokens, "bases": bases})
            except (CopyBroken, EngineError, OSError) as error:
                kept_copies.forget(given.held.values())
                given.held = {}
                return Refusal(GIVEN_UP_STATUS if isinstance(error, PauseTooLong) else 409, str(error))
        name = request.value("volume")
        if name not in given.senders:
            return Refusal(404, f"volume {name} is not copied")
        if request.value("manifest"):
            return await accept_manifest(request, given.senders[name], self._busy)
        if not request.value("held"):
            parts = given.senders[name].parts(int(request.value("have", "0")))
            return Response(200, (), iterate_in_thread(within_room(request, given.senders[name], parts), self._busy))
        held = given.held.pop(name, None)
        if held is None:
            return Refusal(409, "it was not kept")
        return Response(200, (), iterate_in_thread(held.parts(), self._busy))

    async def _source(self, name: str) -> Path:
        advice = f"restore it there, or name the node that has it with `swarm volume update {name} --home NODE`"
        return await source_of(self._engine, name, f"{advice}; or, {FROM_COPY}")

    async def _origins(self, given: Given) -> dict[str, str]:
        """Verify that each volume is the primary that the order names, and return their origins."""
        fresh, origins = SystemEntropy().bytes(ORIGIN_BYTES).hex(), dict[str, str]()
        for name, generation in given.generations.items():
            place = await self._source(name)
            await self._volumes.run(partial(procedures.check_source, volume=name, generation=generation))
            origins[name] = await threads.run_sync(kept_copies.origin, place, fresh)
        return origins

    async def _wait_for_probes(self, given: Given) -> None:
        """Wait until the containers have passed a health probe since their start or their last pause.

        The engine restarts its probe timer at each unpause. If rounds were more frequent than probes, no probe would ever run: a
        new task would never become healthy, and a hung one would never be replaced. The wait comes before the round's passes, so
        that what is written meanwhile does not lengthen the pause.
        """
        with trio.move_on_after(PROBE_WAIT_S_MAX):
            for user in await self._users(given):
                while _awaits_probe(await self._engine.inspect_container(user)):  # noqa: ASYNC110
                    await trio.sleep(PROBE_POLL_S)

    async def _hold(self, given: Given) -> float:
        """Take a snapshot of what has changed, and return the seconds for which containers were paused."""
        async with self._pauses.take_turn():
            users, began = await self._users(given), trio.current_time()
            try:
                held, paused_s = await self._hold_while_paused(given, users)
            except (CopyBroken, EngineError, OSError) as error:
                if users and trio.current_time() - began >= LONG_PAUSE_S:
                    raise PauseTooLong(str(error)) from None
                raise
        kept_copies.forget(given.held.values())
        given.held = dict(zip(given.senders, held, strict=True))
        return round(paused_s, 3) if users else 0.0

    async def _hold_while_paused(self, given: Given, users: list[str]) -> tuple[list[Held], float]:
        async with self._pauses.pause(users) as pause:
            held = await threads.run_sync(kept_copies.hold, given.senders.values(), self._folder, PAUSE_S_MAX)
        if not pause.has_held or await self._users(given) != users:
            kept_copies.forget(held)
            raise CopyBroken("a container started or stopped while the copy was made")
        return held, pause.seconds

    async def _users(self, given: Given) -> list[str]:
        """The running containers with one of the volumes."""
        return sorted({user for name in given.senders for user in await self._engine.volume_users(name)})

    async def run(self) -> None:
        """End the pauses that an earlier process or an unanswered call has left."""
        await self._pauses.run()

    # --- taking ----------------------------------------------------------------------------------------------------
    async def take(self, order: Mapping[str, Any]) -> dict[str, Any]:
        """Make a copy, beside the one that `base` names. Returns its age, and for how long containers were paused."""
        names, ticket = sorted(order["volumes"]), order["ticket"]
        whole, held_at, paused_s = self._whole.get(names[0], (None, 0.0, 0.0))
        if whole == ticket and await self._has_copies(names, ticket):
            return {"age_s": trio.current_time() - held_at, "paused_s": paused_s}
        host, _ = split_address(order["source"])
        source = await self._ask(order, origins=1)
        origins, ordered = source["origins"], _map_generations(order)
        places = {name: await place_of(self._engine, name) for name in names}
        rounds: dict[str, Round] = {}
        for name, place in places.items():
            generation = confirm_generation(ordered.get(name), source.get("tokens", {}).get(name))
            rounds[name] = Round(generation, order["base"], keeps_generations=bool(ordered))
            await self._check_origin(name, place, host, origins[name])
        receivers = {name: await self._begin(name, place, order) for name, place in places.items()}
        for name, receiver in receivers.items():
            if await needs_manifest(receiver, source.get("bases", {}).get(name)):
                await self._resync(order, name, receiver, rounds)
        for _ in range(PASSES_MAX):
            began = trio.current_time()
            for name, receiver in receivers.items():
                await self._pass_making_room(order, name, receiver, rounds)
            if trio.current_time() - began <= SHORT_S:
                break
        held = await self._ask(order, hold=1)
        held_at, now = trio.current_time(), SystemClock().now()
        try:
            if held["origins"] != origins:
                raise CopyBroken("a volume was deleted and made anew while the copy was made")
            for name, receiver in receivers.items():
                await self._pass(order, receiver, volume=name, held=1)
            for name, place in places.items():
                round = evolve(rounds[name], date=format_day(now), snapshot_at=now)
                await self._volumes.run(partial(kept_copies.finish, place, ticket, host, origins[name], round))
        except (CopyBroken, OSError) as error:
            if held["paused_s"] >= LONG_PAUSE_S:
                raise PauseTooLong(str(error)) from None
            raise
        self._whole[names[0]] = ticket, held_at, held["paused_s"]
        return {"age_s": trio.current_time() - held_at, "paused_s": held["paused_s"]}

    async def _check_origin(self, name: str, place: Path, host: str, origin: str) -> None:
        """Protect replicas without a generation from a volume that was created again. The rotation protects the others."""
        replicas = await self._volumes.run(partial(procedures.list_replicas, volume=name))
        is_unprotected = any(one.generation is None for one in replicas)
        if is_unprotected and await threads.run_sync(kept_copies.is_of_another, place, host, origin):
            raise CopyBroken(
                f"volume {name} was deleted on its node and made anew, so the last copy is kept; to go on with the new "
                f"data, run `docker volume rm {name}` on the node with the copy; or, {FROM_COPY}"
            )

    async def _has_copies(self, names: Sequence[str], snapshot: str) -> bool:
        def check(storage: VolumeStorage) -> bool:
            return all(any(one.snapshot == snapshot for one in procedures.list_replicas(storage, it)) for it in names)

        return await self._volumes.run(check)

    async def _begin(self, name: str, place: Path, order: Mapping[str, Any]) -> Receiver:
        ticket, receiver = self._taken.get(name, ("", None))
        if receiver is None or ticket != order["ticket"] or not disk.is_directory(str(receiver.root)):
            part, is_based = await threads.run_sync(kept_copies.begin, place, order["base"])
            number = receiver.number if receiver is not None and is_based and ticket == order["base"] else 0
            receiver = Receiver(part, number)
            self._taken[name] = order["ticket"], receiver
        return receiver

    async def _resync(
        self, order: Mapping[str, Any], name: str, receiver: Receiver, rounds: Mapping[str, Round]
    ) -> None:
        """Bring files up to date that the source does not know of, without transferring the unchanged data."""
        target = _target(order, {"volume": name, "manifest": 1})
        await send_manifest(self._dial, order["source"], target, receiver, self._busy)
        await self._pass_making_room(order, name, receiver, rounds)
        await threads.run_sync(punch_holes, receiver.root)

    async def _pass_making_room(
        self, order: Mapping[str, Any], name: str, receiver: Receiver, rounds: Mapping[str, Round]
    ) -> None:
        """Receive a pass. If it does not fit, delete the replicas that the end of the round would delete, and try again."""

        def free_space(storage: VolumeStorage) -> list[bool]:
            return [
                procedures.free_replica_space(
                    storage, volume, one.generation, base=one.base, keeps_generations=one.keeps_generations
                )
                for volume, one in rounds.items()
            ]

        try:
            await self._pass_with_room(order, name, receiver)
        except DiskFull:
            if not any(await self._volumes.run(free_space)):
                raise
            await self._pass_with_room(order, name, receiver)

    async def _pass_with_room(self, order: Mapping[str, Any], name: str, receiver: Receiver) -> None:
        room = await threads.run_sync(room_of, receiver)
        try:
            await self._pass(order, receiver, volume=name, have=receiver.number, **room_query(room))
        except NoRoom as refused:
            raise no_room(name, receiver, room, refused, "the copy goes on") from None

    async def _pass(self, order: Mapping[str, Any], receiver: Receiver, **query: object) -> None:
        async with asked(self._dial, order["source"], _target(order, query)) as (answer, patience):
            if answer.status != 200:
                raise CopyBroken(message_of(await read(answer), REFUSED))
            await receive(answer, receiver, patience, self._busy)

    async def _ask(self, order: Mapping[str, Any], **query: object) -> dict[str, Any]:
        async with asked(self._dial, order["source"], _target(order, query)) as (answer, _):
            body = await read(answer)
            if answer.status != 200:
                text = message_of(body, REFUSED)
                if text == NOT_ORDERED:
                    raise NotOrdered(text)
                raise PauseTooLong(text) if answer.status == GIVEN_UP_STATUS else CopyBroken(text)
            found: dict[str, Any] = json.loads(body)
            return found


def _map_generations(order: Mapping[str, Any]) -> dict[str, Any]:
    """Return an order's encoded generations by volume; empty if the leader keeps none."""
    return dict(zip(order["volumes"], order.get("generations", ()), strict=False))


def _target(order: Mapping[str, Any], query: Mapping[str, object]) -> str:
    return f"{PREFIX}{order['ticket']}?{urlencode(query)}"


def _awaits_probe(container: Mapping[str, Any] | None) -> bool:
    """Return whether an inspected container has a probe due soon. A pause sets the status to "unhealthy" until one succeeds."""
    if container is None or container["State"]["Status"] != "running":
        return False
    interval_ns = (container["Config"].get("Healthcheck") or {}).get("Interval") or 0  # 0 is the default of 30 s
    status = (container["State"].get("Health") or {}).get("Status")
    return status in ("starting", "unhealthy") and interval_ns <= PROBE_INTERVAL_S_MAX * 1e9
