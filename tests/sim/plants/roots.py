"""Defines planted bugs in root rotation: which nodes it waits for, which can still connect, and which may join. See
`plants.py`.
"""

from __future__ import annotations

from typing import Any

import trio
from attrs import evolve
from cryptography.hazmat.primitives.serialization import Encoding

import swarm.plan.nodes.root_rotation as root
import swarm.wire.signer as signer
from swarm.ca.certificates import KEY_RANDOM_BYTES, create_csr, generate_key, load_certificates
from swarm.model.ids import Instant
from swarm.model.states import Role
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.testing.faults import remove_lost_node
from swarm.testing.world import World
from swarm.wire.messages.ca import JoinWithToken
from swarm.wire.messages.control import GetToken
from swarm.wire.messages.roots import RotateRoot

Patch = tuple[Any, Any, Any]
TIMES = 4
ROUND_S = 180.0
MOVES_S = 10.0
"""Seconds within which a manager switches to a new root and an absent worker is noticed."""


def root_dropped_too_early() -> list[Patch]:
    """The old root is dropped although a node still needs it."""
    return [(root, "has_rotated_certificate", lambda node, issuer: True)]


def root_sent_without_its_link() -> list[Patch]:
    """Certificates issued by the new root lack the intermediate that is cross-signed by the old root."""
    original = signer.sign_with_root_key

    def bare(*args: Any) -> bytes:
        return load_certificates(original(*args))[0].public_bytes(Encoding.PEM)

    return [(signer, "sign_with_root_key", bare)]


def absent_node_not_waited_for() -> list[Patch]:
    """The old root is dropped as soon as the reachable nodes have switched, without waiting for absent nodes."""
    return [(root, "compute_rotation_deadline", lambda node, rotation: Instant(0.0))]


def old_tokens_stay() -> list[Patch]:
    """Join tokens remain valid after the rotation of a root that was stolen along with them."""
    original = root._complete_rotation

    def keeping(cluster: Any, rotation: Any) -> Any:
        return original(cluster, evolve(rotation, tokens=cluster.tokens))

    return [(root, "_complete_rotation", keeping)]


async def rotate_root_with_absent_worker(world: World) -> None:
    """Rotate the root while a worker is down, restart the worker, and check that an old join token is rejected."""
    await world.boot(1, 1)
    await world.converge(60, stays_s=1.0)
    token = (await world.ask("m1", GetToken(Role.MANAGER))).token
    await world.crash("w1")
    await _rotate(world, "m1")
    await trio.sleep(MOVES_S)
    world.start("w1")
    await world.converge(60, stays_s=1.0)
    key = generate_key(world.entropy.bytes(KEY_RANDOM_BYTES))
    try:
        await world.ask("m1", JoinWithToken(token, create_csr(key), "n" * 32, {}), to="ca")
    except SwarmError as refusal:
        if refusal.code is ErrorCode.DENIED:
            return
    world.checkers.fail("a join token of the old root still lets machines in")


async def rotate_root_under_faults(world: World) -> None:
    """Rotate the root repeatedly while nodes crash, restart and are replaced, so that they have to reconnect."""
    await world.boot(3, 2)
    await world.converge(60, stays_s=1.0)
    for number in range(TIMES):
        # The steps retry forever, and a cluster whose managers trust different roots never elects a leader again.
        with trio.move_on_after(ROUND_S) as deadline:
            await _replace_root_without_one_node(world, number)
        if deadline.cancelled_caught:
            world.checkers.fail(f"replacement {number + 1} of the root has not ended after {ROUND_S:g} s")
            return
    await world.converge(120)


async def _replace_root_without_one_node(world: World, number: int) -> None:
    name = ("m3", "w1", "w2")[world.entropy.integer(0, 2)]  # the other two managers form a quorum
    await world.crash(name)
    await _rotate(world, ("m1", "m2")[number % 2])
    await trio.sleep(world.entropy.uniform(0.0, 20.0))
    if number % 2:  # a new machine joins with a freshly issued token
        await remove_lost_node(world, world.nodes[name].node_id)
        world.replace(name)
        world.start(name)
        await world.nodes[name].ready.wait()
    else:
        world.start(name)
    if world.entropy.integer(0, 1):
        await trio.sleep(world.entropy.uniform(0.0, 5.0))


async def _rotate(world: World, through: str) -> None:
    """Rotate the root, retrying until there is a leader."""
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
