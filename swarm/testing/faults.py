"""Injects faults into a simulated world, and heals them.

The world's entropy decides what breaks and when, so the seed determines both.

    with trio.move_on_after(60):
        await draw_faults(world)
    await heal(world)
    await world.converge(within_s=240)

Each fault breaks something, waits, and repairs it. `heal` repairs whatever canceled faults have left broken.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TypeAlias

import trio

from swarm.executors.base import Exit
from swarm.model.error_causes import ErrorCause, has_cause
from swarm.model.ids import NodeId
from swarm.runtime.errors import SwarmError
from swarm.testing.sim_node import SimNode
from swarm.testing.world import World
from swarm.wire.messages.control import FenceNode, RemoveNode

WorldAction: TypeAlias = Callable[[World], Awaitable[None]]
"""A fault or an operator's action, as an async function of the world."""
NODE_REMOVAL_TIMEOUT_S = 60.0
"""Seconds for which the simulated operator keeps trying to remove a lost node. If the removal fails, the node's host is
brought back.
"""
DAEMON_STOP_TIMEOUT_S = 150.0
"""Seconds within which a stopping daemon must exit."""
HOST_REPLACEMENT_TIMEOUT_S = 240.0
"""Seconds within which lost hosts must be replaced."""
RECORD_LOSS_DOWNTIME_MAX_S = 60.0
"""The maximum downtime, in seconds, of a daemon that has lost its task records.

Managers forget a lost node's tasks once the tasks are no longer desired.
"""


def pick_manager(world: World) -> str:
    """Return the name of a random running manager, or of any node if no manager is running."""
    up = [node.name for node in world.nodes.values() if node.is_up and node.raft is not None]
    names = up or list(world.nodes)
    return names[world.entropy.integer(0, len(names) - 1)]


def pick_victim(world: World, *, managers: bool = False) -> SimNode:
    """Return a random node to inject a fault into. Half of the time the node is chosen among the managers, and in a
    third of those cases it is the leader.
    """
    draw = world.entropy.integer
    nodes = list(world.nodes.values())
    if managers or draw(0, 1):
        if draw(1, 3) == 1 and world.leader is not None:
            return world.leader
        nodes = [node for node in nodes if node.raft is not None] or nodes
    return nodes[draw(0, len(nodes) - 1)]


def _ensure_daemon_started(world: World, node: SimNode) -> None:
    """Start a node's daemon unless it is already running."""
    if not node.is_up:
        world.start(node.name)


async def crash_daemon(world: World) -> None:
    """Kill a random daemon (SIGKILL), and restart it after a while."""
    await _crash_and_restart(world, power_loss=False)


async def cut_power(world: World) -> None:
    """Cut the power of a random host, and restore it after a while."""
    await _crash_and_restart(world, power_loss=True)


async def _crash_and_restart(world: World, *, power_loss: bool) -> None:
    node = pick_victim(world)
    if not node.is_up:
        return
    await world.crash(node.name, keep_write=bool(world.entropy.integer(0, 1)), power=power_loss)
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    _ensure_daemon_started(world, node)


async def lose_task_records(world: World) -> None:
    """Kill a random daemon, and erase its task records or roll them back to an earlier state.

    The tasks themselves keep running on its engine.
    """
    node = pick_victim(world)
    machine, record = node.machine, node.machine.task_record
    surviving = dict(record.tasks) if world.entropy.integer(0, 1) else {}
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    if not node.is_up or node.machine is not machine or machine.task_record is not record:
        return  # Another fault has hit the host in the meantime, or the host now belongs to another node.
    await world.crash(node.name)
    record.tasks = surviving
    await trio.sleep(world.entropy.uniform(0.1, RECORD_LOSS_DOWNTIME_MAX_S))
    _ensure_daemon_started(world, node)


async def restart_daemon(world: World) -> None:
    """Stop a random daemon gracefully, and restart it after a while."""
    node = pick_victim(world)
    if not node.is_up:
        return
    with trio.move_on_after(60.0) as scope:
        await world.stop(node.name)
    if scope.cancelled_caught:
        world.checkers.fail(f"{node.name} did not shut down gracefully within 60 s")
        return
    await trio.sleep(world.entropy.uniform(0.1, 10.0))
    _ensure_daemon_started(world, node)


async def pause_daemon(world: World) -> None:
    """Pause a random daemon (SIGSTOP), and resume it after a while (SIGCONT)."""
    node = pick_victim(world)
    if not node.is_up:
        return
    watch = node.watch
    world.pause(node.name)
    await trio.sleep(world.entropy.uniform(0.1, 25.0))
    if node.watch is watch:
        world.resume(node.name)


async def replace_host(world: World) -> None:
    """Simulate the permanent loss of a random host. Remove its node by force, and join a new host with the same name."""
    node = pick_victim(world)
    if not node.is_up or not node.node_id:
        return
    kind, lost = "worker" if node.raft is None else "manager", node.node_id
    await world.crash(node.name, power=True)
    with trio.move_on_after(NODE_REMOVAL_TIMEOUT_S):
        await remove_lost_node(world, lost)
    if lost not in {member.id for member in world.checkers.store.nodes()}:
        # An earlier fault that had also stopped this host may have restarted it.
        await world.crash(node.name, power=True)
        world.replace(node.name)
        world.checkers.probe(f"{kind} replaced")
    _ensure_daemon_started(world, node)


async def remove_lost_node(world: World, node_id: str) -> None:
    """Remove a lost node, retrying until the removal succeeds. A manager can be removed only once it is considered
    lost, and only if the other managers keep quorum without it.
    """
    while node_id in {node.id for node in world.checkers.store.nodes()}:
        try:
            await world.ask(pick_manager(world), RemoveNode(node_id, force=True))
        except SwarmError as error:
            world.checkers.probe(f"removal {error.code.value}")
            leases = (task.lease for task in world.checkers.store.tasks_of_node(NodeId(node_id)) if task.is_on_node)
            is_wait_long = any(lease and lease.outstanding_s > HOST_REPLACEMENT_TIMEOUT_S for lease in leases)
            if (has_cause(error, ErrorCause.NO_LEASE) or is_wait_long) and not world.get_running_task_ids().get(
                node_id
            ):
                with suppress(SwarmError):  # Follow the hint in the error message.
                    await world.ask(pick_manager(world), FenceNode(node_id))
            await trio.sleep(1.0)


async def leave_and_rejoin(world: World) -> None:
    """Make a random node leave the cluster with `swarm leave`, and join again as a new node."""
    node = pick_victim(world)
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


async def partition_network(world: World) -> None:
    """Split the network into two random partitions for a while."""
    names = list(world.nodes)
    left = [name for name in names if world.entropy.integer(0, 1)]
    right = [name for name in names if name not in left]
    pairs = [(source, other) for source in left for other in right]
    await _block_traffic_temporarily(world, [*pairs, *((other, source) for source, other in pairs)])


async def isolate_host(world: World) -> None:
    """Disconnect a random host from all others for a while."""
    name = pick_victim(world).name
    others = [other for other in world.nodes if other != name]
    await _block_traffic_temporarily(
        world, [*((name, other) for other in others), *((other, name) for other in others)]
    )


async def block_one_direction(world: World) -> None:
    """Block either all incoming or all outgoing traffic of a random manager for a while."""
    name = pick_victim(world, managers=True).name
    others = [other for other in world.nodes if other != name]
    deaf = world.entropy.integer(0, 1)
    await _block_traffic_temporarily(world, [(other, name) if deaf else (name, other) for other in others])


async def _block_traffic_temporarily(world: World, pairs: list[tuple[str, str]]) -> None:
    for pair in pairs:
        world.network.block(*pair)
    try:
        await trio.sleep(world.entropy.uniform(0.2, 45.0))
    finally:
        for pair in pairs:
            world.network.unblock(*pair)


async def clog_network(world: World) -> None:
    """Slow down the hosts' connections one by one, then restore them in a random order."""
    names = list(world.nodes)
    for name in names:
        world.network.slow[name] = world.entropy.uniform(0.05, 2.0)
        await trio.sleep(world.entropy.uniform(0.0, 1.0))
    while names:
        world.network.slow.pop(names.pop(world.entropy.integer(0, len(names) - 1)), None)
        await trio.sleep(world.entropy.uniform(0.0, 1.0))


async def cut_connections(world: World) -> None:
    """Break all connections of a random host."""
    world.network.cut(pick_victim(world).name)


async def refuse_connections(world: World) -> None:
    """Make a random host refuse new connections for a while."""
    name = pick_victim(world).name
    world.network.refusing.add(name)
    await trio.sleep(world.entropy.uniform(0.5, 10.0))
    world.network.refusing.discard(name)


async def exhaust_disk(world: World) -> None:
    """Fill the disk of a random manager for a while."""
    machine = pick_victim(world, managers=True).machine
    machine.fill_disk(full=True)
    await trio.sleep(world.entropy.uniform(0.5, 15.0))
    machine.fill_disk(full=False)


async def skew_clock(world: World) -> None:
    """Make the wall clock of a random host jump by up to a minute in either direction."""
    pick_victim(world).machine.clock.skew_s += world.entropy.uniform(-60.0, 60.0)


async def kill_tasks(world: World) -> None:
    """Kill a random subset of the tasks on a random host."""
    tasks = [task for task in pick_victim(world).machine.tasks.tasks.values() if task.is_running]
    for task in tasks:
        if world.entropy.integer(0, 1):
            task.schedule_exit(trio.current_time(), Exit(137, "killed (SIGKILL)"))


async def interrupt_runtime(world: World) -> None:
    """Stop the runtime of a random host, and restart it after a while."""
    machine = pick_victim(world).machine.tasks
    if not machine.is_silent:
        machine.stop_runtime()
        await trio.sleep(world.entropy.uniform(0.5, 40.0))
        machine.is_silent = False


async def stall_runtime(world: World) -> None:
    """Keep the runtime of a random host from responding for a while. Its tasks keep running."""
    pick_victim(world).machine.tasks.stalled_until = trio.current_time() + world.entropy.uniform(5.0, 90.0)


FAULTS: Mapping[str, WorldAction] = {
    "crash": crash_daemon,
    "leave": leave_and_rejoin,
    "pause": pause_daemon,
    "replaced": replace_host,
    "power": cut_power,
    "record-lost": lose_task_records,
    "restart": restart_daemon,
    "partition": partition_network,
    "isolate": isolate_host,
    "one-way": block_one_direction,
    "clog": clog_network,
    "cut": cut_connections,
    "refuse": refuse_connections,
    "full-disk": exhaust_disk,
    "clock-jump": skew_clock,
    "kill-tasks": kill_tasks,
    "runtime-off": interrupt_runtime,
    "runtime-stall": stall_runtime,
}


async def draw_faults(world: World, faults: Mapping[str, WorldAction] = FAULTS) -> None:
    """Inject random faults, sometimes several at once, until canceled. Call `heal` afterward."""
    names = sorted(faults)
    async with trio.open_nursery() as nursery:
        while True:
            await trio.sleep(world.entropy.uniform(0.5, 15.0))
            kind = names[world.entropy.integer(0, len(names) - 1)]
            world.record_fault(kind)
            nursery.start_soon(faults[kind], world)


async def heal(world: World, also: WorldAction | None = None) -> None:
    """Repair all faults, run `also` if given, and then replace lost hosts and remove their nodes."""
    world.network.heal()
    for node in world.nodes.values():
        node.machine.fill_disk(full=False)
        node.machine.tasks.is_silent = False
        node.machine.tasks.stalled_until = 0.0
        world.resume(node.name)
        _ensure_daemon_started(world, node)
    for node in world.nodes.values():
        if not node.wanted_up:  # The faults were canceled during a graceful stop, which may have finished since.
            with trio.move_on_after(DAEMON_STOP_TIMEOUT_S):
                await node.ended.wait()
            node.wanted_up = True
            _ensure_daemon_started(world, node)
    with trio.move_on_after(HOST_REPLACEMENT_TIMEOUT_S) as scope:
        if also is not None:
            await also(world)
        await _finish_host_replacements(world)
    if scope.cancelled_caught:
        world.checkers.fail(
            f"lost hosts were not replaced within {HOST_REPLACEMENT_TIMEOUT_S:g} s after the faults were healed: "
            f"{world.find_problem()}"
        )
        await trio.sleep_forever()


async def _finish_host_replacements(world: World) -> None:
    """Replace each host whose node was removed with a new host that joins the cluster. Then remove the nodes that no
    longer have a host.
    """
    for node in world.nodes.values():
        if node.node_id and node.node_id not in {member.id for member in world.checkers.store.nodes()}:
            await world.crash(node.name)
            world.replace(node.name)
            world.start(node.name)
            world.checkers.probe("machine replaced late")
    while not all(node.node_id for node in world.nodes.values()):  # noqa: ASYNC110  # a file sends no event
        await trio.sleep(0.5)
    node_ids = {node.node_id for node in world.nodes.values()}
    for record in list(world.checkers.store.nodes()):
        if record.id not in node_ids:
            await remove_lost_node(world, record.id)
