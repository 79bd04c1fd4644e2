"""The faults of a world, and how they heal.

The world's entropy decides what breaks and when, so a seed determines both.

    with trio.move_on_after(60):
        await draw_faults(world)
    await heal(world)
    await world.converge(within_s=240)

Each fault breaks something, waits, and repairs it. `heal` repairs what cancelled faults have left broken.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TypeAlias

import trio

from swarm.executors.base import Exit
from swarm.runtime.errors import SwarmError
from swarm.testing.sim_node import SimNode
from swarm.testing.world import World
from swarm.wire.messages.control import FenceNode, RemoveNode

Act: TypeAlias = Callable[[World], Awaitable[None]]
"""A fault, or an operator's action."""
REMOVAL_S = 60.0
"""Seconds for which an operator tries to remove a lost machine. After that, the old one returns."""
STOP_S = 150.0
"""Seconds in which a stopping daemon must end."""
HEAL_S = 240.0
"""Seconds in which lost machines must be replaced."""
FORGOTTEN_S = 60.0
"""Longest absence of a daemon that has lost its record, in seconds.

Managers forget a lost node's tasks once they are no longer wanted.
"""


def manager(world: World) -> str:
    """A random running manager, or any node if there is none."""
    up = [node.name for node in world.nodes.values() if node.is_up and node.raft is not None]
    names = up or list(world.nodes)
    return names[world.entropy.integer(0, len(names) - 1)]


def anyone(world: World, *, managers: bool = False) -> SimNode:
    """A random machine to break: a manager half of the time, and now and then the leader."""
    draw = world.entropy.integer
    nodes = list(world.nodes.values())
    if managers or draw(0, 1):
        if draw(1, 3) == 1 and world.leader is not None:
            return world.leader
        nodes = [node for node in nodes if node.raft is not None] or nodes
    return nodes[draw(0, len(nodes) - 1)]


def _start(world: World, node: SimNode) -> None:
    """Start a machine's daemon, unless it already runs."""
    if not node.is_up:
        world.start(node.name)


async def crash(world: World) -> None:
    """A daemon is killed (SIGKILL), and starts again after a while."""
    await _down(world, power=False)


async def power(world: World) -> None:
    """A machine loses its power, and gets it back after a while."""
    await _down(world, power=True)


async def _down(world: World, *, power: bool) -> None:
    node = anyone(world)
    if not node.is_up:
        return
    await world.crash(node.name, keep_write=bool(world.entropy.integer(0, 1)), power=power)
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    _start(world, node)


async def record_lost(world: World) -> None:
    """A daemon is killed and loses its record of tasks, or falls back to an earlier one.

    Its engine's tasks keep running.
    """
    node = anyone(world)
    machine, record = node.machine, node.machine.task_record
    kept = dict(record.tasks) if world.entropy.integer(0, 1) else {}
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    if not node.is_up or node.machine is not machine or machine.task_record is not record:
        return  # another fault has hit it in the meantime, or it belongs to another node now
    await world.crash(node.name)
    record.tasks = kept
    await trio.sleep(world.entropy.uniform(0.1, FORGOTTEN_S))
    _start(world, node)


async def restart(world: World) -> None:
    """A daemon stops in order and starts again."""
    node = anyone(world)
    if not node.is_up:
        return
    with trio.move_on_after(60.0) as scope:
        await world.stop(node.name)
    if scope.cancelled_caught:
        world.checkers.fail(f"{node.name} did not stop in order within 60 s")
        return
    await trio.sleep(world.entropy.uniform(0.1, 10.0))
    _start(world, node)


async def pause(world: World) -> None:
    """A daemon is paused (SIGSTOP) and resumed after a while (SIGCONT)."""
    node = anyone(world)
    if not node.is_up:
        return
    watch = node.watch
    world.pause(node.name)
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    if node.watch is watch:
        world.resume(node.name)


async def replaced(world: World) -> None:
    """A machine is lost permanently: its node is removed by force, and a new machine with its name joins."""
    node = anyone(world)
    if not node.is_up or not node.node_id:
        return
    kind, lost = "worker" if node.raft is None else "manager", node.node_id
    await world.crash(node.name, power=True)
    with trio.move_on_after(REMOVAL_S):
        await remove(world, lost)
    if lost not in {one.id for one in world.checkers.store.nodes()}:
        await world.crash(node.name, power=True)  # another fault, which had it down before, may have restarted it
        world.replace(node.name)
        world.checkers.probe(f"{kind} replaced")
    _start(world, node)


async def remove(world: World, node_id: str) -> None:
    """Remove a lost node, with retries: a manager can go only when it counts as lost and the others can do without."""
    while node_id in {one.id for one in world.checkers.store.nodes()}:
        try:
            await world.ask(manager(world), RemoveNode(node_id, force=True))
        except SwarmError as error:
            world.checkers.probe(f"removal {error.code.value}")
            if "have no lease" in error.text and not world.running().get(node_id):
                with suppress(SwarmError):  # as the hint says
                    await world.ask(manager(world), FenceNode(node_id))
            await trio.sleep(1.0)


async def leave(world: World) -> None:
    """A node leaves the cluster with `swarm leave`, and joins again as a new one."""
    node = anyone(world)
    if not node.is_up or not node.node_id or not node.wanted_up:  # skip a node that is already leaving
        return
    watch = node.watch
    try:
        await world.leave(node.name)
    except SwarmError as error:
        world.checkers.probe(f"leave {error.code.value}")
        return
    await trio.sleep(world.entropy.uniform(0.1, 5.0))
    if node.watch is None and watch is not None:
        world.start(node.name)


async def partition(world: World) -> None:
    """The network splits into two halves."""
    names = list(world.nodes)
    left = [name for name in names if world.entropy.integer(0, 1)]
    right = [name for name in names if name not in left]
    pairs = [(one, other) for one in left for other in right]
    await _blocked(world, [*pairs, *((other, one) for one, other in pairs)])


async def isolate(world: World) -> None:
    """One machine is cut off."""
    name = anyone(world).name
    others = [other for other in world.nodes if other != name]
    await _blocked(world, [*((name, other) for other in others), *((other, name) for other in others)])


async def one_way(world: World) -> None:
    """One machine can send but not receive, or the reverse."""
    name = anyone(world, managers=True).name
    others = [other for other in world.nodes if other != name]
    deaf = world.entropy.integer(0, 1)
    await _blocked(world, [(other, name) if deaf else (name, other) for other in others])


async def _blocked(world: World, pairs: list[tuple[str, str]]) -> None:
    for pair in pairs:
        world.network.block(*pair)
    try:
        await trio.sleep(world.entropy.uniform(0.2, 45.0))
    finally:
        for pair in pairs:
            world.network.unblock(*pair)


async def clog(world: World) -> None:
    """Machines become slow one by one, then fast again in another order."""
    names = list(world.nodes)
    for name in names:
        world.network.slow[name] = world.entropy.uniform(0.05, 2.0)
        await trio.sleep(world.entropy.uniform(0.0, 1.0))
    while names:
        world.network.slow.pop(names.pop(world.entropy.integer(0, len(names) - 1)), None)
        await trio.sleep(world.entropy.uniform(0.0, 1.0))


async def cut(world: World) -> None:
    """All connections of a machine break."""
    world.network.cut(anyone(world).name)


async def refuse(world: World) -> None:
    """A machine accepts no new connections for a while."""
    name = anyone(world).name
    world.network.refusing.add(name)
    await trio.sleep(world.entropy.uniform(0.5, 10.0))
    world.network.refusing.discard(name)


async def full_disk(world: World) -> None:
    """A machine's disk is full for a while."""
    machine = anyone(world, managers=True).machine
    machine.fill_disk(full=True)
    await trio.sleep(world.entropy.uniform(0.5, 15.0))
    machine.fill_disk(full=False)


async def clock_jump(world: World) -> None:
    """A machine's wall clock jumps."""
    anyone(world).machine.clock.skew_s += world.entropy.uniform(-60.0, 60.0)


async def kill_tasks(world: World) -> None:
    """Some tasks of a machine are killed."""
    tasks = [task for task in anyone(world).machine.tasks.tasks.values() if task.is_running]
    for task in tasks:
        if world.entropy.integer(0, 1):
            task.end_by(trio.current_time(), Exit(137, "killed (SIGKILL)"))


async def runtime_off(world: World) -> None:
    """A machine's runtime is stopped, and started again after a while."""
    machine = anyone(world).machine.tasks
    if not machine.is_silent:
        machine.stop_runtime()
        await trio.sleep(world.entropy.uniform(0.5, 40.0))
        machine.is_silent = False


FAULTS: Mapping[str, Act] = {
    "crash": crash,
    "leave": leave,
    "pause": pause,
    "replaced": replaced,
    "power": power,
    "record-lost": record_lost,
    "restart": restart,
    "partition": partition,
    "isolate": isolate,
    "one-way": one_way,
    "clog": clog,
    "cut": cut,
    "refuse": refuse,
    "full-disk": full_disk,
    "clock-jump": clock_jump,
    "kill-tasks": kill_tasks,
    "runtime-off": runtime_off,
}


async def draw_faults(world: World, faults: Mapping[str, Act] = FAULTS) -> None:
    """Inject random faults, sometimes several at once, until cancelled. Call `heal` afterwards."""
    names = sorted(faults)
    async with trio.open_nursery() as nursery:
        while True:
            await trio.sleep(world.entropy.uniform(0.5, 15.0))
            kind = names[world.entropy.integer(0, len(names) - 1)]
            world.fault(kind)
            nursery.start_soon(faults[kind], world)


async def heal(world: World, also: Act | None = None) -> None:
    """Repair all faults, run `also` if given, then replace lost machines and remove their nodes."""
    world.network.heal()
    for node in world.nodes.values():
        node.machine.fill_disk(full=False)
        node.machine.tasks.is_silent = False
        world.resume(node.name)
        _start(world, node)
    for node in world.nodes.values():
        if not node.wanted_up:  # the faults ended during a stop, which may have finished since
            with trio.move_on_after(STOP_S):
                await node.ended.wait()
            node.wanted_up = True
            _start(world, node)
    with trio.move_on_after(HEAL_S) as scope:
        if also is not None:
            await also(world)
        await _tidy(world)
    if scope.cancelled_caught:
        world.checkers.fail(f"what was lost was not replaced {HEAL_S:g} s after healing: {world.problem()}")
        await trio.sleep_forever()


async def _tidy(world: World) -> None:
    """Let machines whose nodes were removed join again, and remove the records of nodes without a machine."""
    for node in world.nodes.values():
        if node.node_id and node.node_id not in {one.id for one in world.checkers.store.nodes()}:
            await world.crash(node.name)
            world.replace(node.name)
            world.start(node.name)
            world.checkers.probe("machine replaced late")
    while not all(node.node_id for node in world.nodes.values()):  # noqa: ASYNC110  # a file sends no event
        await trio.sleep(0.5)
    present = {node.node_id for node in world.nodes.values()}
    for record in list(world.checkers.store.nodes()):
        if record.id not in present:
            await remove(world, record.id)
