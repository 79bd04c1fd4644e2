"""The node's part of `swarm image prune --all`: images that nobody uses, whoever brought them to this machine's engine."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from swarm.actors.agent.finder import Managers
from swarm.plan.images.needs import reference_of
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.images import FindNeededImages, ImageOrder, Prunable, ReportUnusedImages

log = logging.getLogger(__name__)

ASK_S = 10.0

Ask = Callable[..., Awaitable[dict[str, Any]]]


async def prune(
    ask: Ask, managers: Managers, order: ImageOrder, held: Mapping[str, str], clean: Callable[[], Awaitable[None]]
) -> None:
    """Tell the leader which images can go, and delete them if it says so, after a `clean` of those that nodes pass to each other.

    `held` are the digests of these, by id.
    """
    found = (await ask("unused")).get("images")
    if found is None:
        return  # the engine does not answer, and the leader says so
    try:
        needed = await _needed(managers, [reference for image in found for reference in _references(image, held)])
        free = [image for image in found if needed.isdisjoint(_references(image, held))]
        told = tuple([_prunable(image, held) for image in free])
        await managers.ask_leader("images", ReportUnusedImages(order.ticket, told), timeout_s=ASK_S)
        if not order.clean_all:
            return
        await clean()
        for image in free:
            if not await _needed(managers, _references(image, held)):  # a service may need it by now
                log.info("image %s is deleted: no container uses it", next(iter(image["names"]), image["id"]))
                await ask("remove", image=image)
    except SwarmError as error:
        log.info("no more images are deleted, since no leader answers: %s", error.text)


async def _needed(managers: Managers, references: list[str]) -> set[str]:
    return {*await managers.ask_leader("images", FindNeededImages(tuple(references)), timeout_s=ASK_S)}


def _references(image: Mapping[str, Any], held: Mapping[str, str]) -> list[str]:
    own = [held[image["id"]]] if image["id"] in held else []
    return [image["id"], *map(reference_of, image["names"]), *own]


def _prunable(image: Mapping[str, Any], held: Mapping[str, str]) -> Prunable:
    name, id = next(iter(image["names"]), "<none>").partition("@")[0], str(image["id"])
    return Prunable("", name, held.get(id, id), int(image["size_bytes"]))
