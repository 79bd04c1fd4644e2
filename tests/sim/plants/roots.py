"""Planted bugs in the replacement of the root: who is waited for, who can still connect, who is let in. See `plants.py`."""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve
from cryptography.hazmat.primitives.serialization import Encoding

import swarm.plan.nodes.root_rotation as root
import swarm.wire.signer as signer
from swarm.ca.certificates import KEY_RANDOM_BYTES, load_certificates, make_request, new_key
from swarm.model.ids import Instant
from swarm.model.states import Role
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import remove
from swarm.testing.world import World
from swarm.wire.messages.ca import JoinWithToken
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.roots import RotateRoot

Patch = tuple[Any, Any, Any]
TIMES = 4
ROUND_S = 180.0
MOVES_S = 10.0
"""Seconds in which a manager moves to a new root, and an absent worker is noticed."""


def root_dropped_too_early() -> list[Patch]:
    """The old root is forgotten though a node still needs it."""
    return [(root, "has_moved", lambda node, issuer: True)]


def root_sent_without_its_link() -> list[Patch]:
    """Certificates of the new root come without the old root's signature for it."""
    original = signer.sign

    def bare(*args: Any) -> bytes:
        return load_certificates(original(*args))[0].public_bytes(Encoding.PEM)

    return [(signer, "sign", bare)]


def absent_node_not_waited_for() -> list[Patch]:
    """The old root is forgotten as soon as the nodes that are there have moved."""
    return [(root, "given_up_at", lambda node, rotation: Instant(0.0))]


def old_tokens_stay() -> list[Patch]:
    """Join tokens outlive the root that was stolen with them."""
    original = root._end

    def keeping(cluster: Any, rotation: Any) -> Any:
        return original(cluster, evolve(rotation, tokens=cluster.tokens))

    return [(root, "_end", keeping)]


async def replaced_while_one_is_away(world: World) -> None:
    """A worker misses all of it and comes back; then nobody gets in with a token of before."""
    await world.boot(1, 1)
    await world.converge(60, stays_s=1.0)
    token = (await world.ask("m1", GetToken(Role.MANAGER))).token
    await world.crash("w1")
    await _rotate(world, "m1")
    await trio.sleep(MOVES_S)
    world.start("w1")
    await world.converge(60, stays_s=1.0)
    key = new_key(world.entropy.bytes(KEY_RANDOM_BYTES))
    try:
        await world.ask("m1", JoinWithToken(token, make_request(key), "n" * 32, {}), to="ca")
    except SwarmError as refusal:
        if refusal.code is ErrorCode.DENIED:
            return
    world.checkers.fail("a join token of the old root still lets machines in")


async def replaced_in_trouble(world: World) -> None:
    """The root is replaced again and again while machines come, go and are cut off; then everybody has to dial anew."""
    await world.boot(3, 2)
    await world.converge(60, stays_s=1.0)
    for number in range(TIMES):
        # The steps retry without end, and a cluster whose managers trust different roots never has a leader again.
        with trio.move_on_after(ROUND_S) as deadline:
            await _replace_root_without_one_node(world, number)
        if deadline.cancelled_caught:
            world.checkers.fail(f"replacement {number + 1} of the root has not ended after {ROUND_S:g} s")
            return
    await world.converge(120)


async def _replace_root_without_one_node(world: World, number: int) -> None:
    name = ("m3", "w1", "w2")[world.entropy.integer(0, 2)]  # the other managers are enough
    await world.crash(name)
    await _rotate(world, ("m1", "m2")[number % 2])
    await trio.sleep(world.entropy.uniform(0.0, 20.0))
    if number % 2:  # a new machine with a token that is printed now
        await remove(world, world.nodes[name].node_id)
        world.replace(name)
        world.start(name)
        await world.nodes[name].ready.wait()
    else:
        world.start(name)
    if world.entropy.integer(0, 1):
        await trio.sleep(world.entropy.uniform(0.0, 5.0))


async def _rotate(world: World, through: str) -> None:
    """Replace the root, as soon as there is a leader."""
    while True:
        try:
            await world.ask(through, RotateRoot(), to="roots")
            return
        except SwarmError as error:
            if error.code is not ErrorCode.UNAVAILABLE:
                raise
        await trio.sleep(0.5)


WHILE_ONE_IS_AWAY = (root_sent_without_its_link, absent_node_not_waited_for, old_tokens_stay)
PLANTS = (root_dropped_too_early, *WHILE_ONE_IS_AWAY)
