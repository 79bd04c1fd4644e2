"""`run_node`: runs a node from its start to its end.

It unlocks the state directory, finds out who the node is (which may mean to found or to join a cluster), and starts the
actors that every node has (`actor_table.py`). Then the node takes one role after another (`role_states.py`) until it ends.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable

import trio
from attrs import evolve, frozen

from swarm.actors.agent.finder import Managers
from swarm.actors.context import NodeConfig, NodeContext, NodePorts
from swarm.actors.identity.join import AnonymousDialler
from swarm.actors.identity.startup import identify
from swarm.actors.node.actor_table import NodeParts, start_actors
from swarm.actors.node.host_resources import Machine, open_machine
from swarm.actors.node.lifecycle_state import End, Facts
from swarm.actors.node.node import NodeActor, use_credentials
from swarm.actors.node.role_states import Roles
from swarm.executors.registry import AUTO
from swarm.ports.network.net import DialError
from swarm.runtime.scope import open_scope
from swarm.runtime.trace import Trace
from swarm.wire.messages.node import NodeStatusView
from swarm.wire.routing.links import open_links
from swarm.wire.routing.router import open_router

log = logging.getLogger(__name__)

CHECK_S = 1.0
"""Seconds between checks of what a node waits for, since not every change of it sends news."""
LATE_S = 30.0
"""Seconds after which the caller is told that starting may take long: other managers are down, or the node was
removed."""


@frozen
class StartCallbacks:
    """Callbacks for the process that started the daemon."""

    waiting: Callable[[str], None]
    ready: Callable[[NodeStatusView, bool], None]
    """Called once, when the node is registered with a leader. The flag is True if a cluster was founded."""
    late: Callable[[str], None] = lambda state: None
    """Called once if the node is not ready after `LATE_S`, with what it waits for. The node keeps trying."""
    standby: Callable[[str], None] = lambda socket: None
    """Called when there is no node, but a socket at which Docker's clients can ask for one."""
    locked: Callable[[], None] = lambda: None
    """Called when the node is a locked manager, which waits for the unlock key."""


async def run_node(
    config: NodeConfig, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event, *, trace: Trace | None = None
) -> End:
    """Run a node until `stop` is set, or `swarm stop` or `swarm leave` ends it. Everything has ended when this
    returns."""
    async with open_machine(config, ports) as machine:
        return await run_node_on(machine, config, ports, callbacks, stop, trace=trace)


async def run_node_on(
    machine: Machine,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    *,
    trace: Trace | None = None,
) -> End:
    """As `run_node`, on a machine that may be something else before and after."""
    while (end := await _run_once(machine, config, ports, callbacks, stop, trace)) is End.ALONE:
        config = evolve(config, join=None, advertise=None, force_new_cluster=True)
    return end


async def _run_once(
    machine: Machine,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    trace: Trace | None,
) -> End:
    state = machine.state
    if config.executor is not None and config.executor != AUTO:
        ports.check_executor(config.executor)  # before anything is founded, joined or stored
    if state.vault.needs_key:
        from swarm.actors.node.locked import unlocked

        callbacks.locked()
        if not await unlocked(config, ports, machine, stop):
            return End.STOPPED
    async with (
        ports.open_net() as net,
        open_router(ports.entropy) as router,
        open_links(
            net,
            router,
            clock=ports.clock,
            entropy=ports.entropy,
            node_id=lambda: router.me.node_id,
            role=lambda: router.me.role,
        ) as links,
    ):
        dialler = AnonymousDialler(net, links)
        made, founded = await identify(config, ports, state, dialler, callbacks.waiting)
        node = NodeContext(config, ports, state, made.node, made.credentials, net, router, links)
        use_credentials(node, made.credentials)
        try:
            end = await _live(machine, node, callbacks, founded, stop, trace)
        except* DialError:
            if founded and not state.began_raft():  # it never listened: the next `up` or `join` starts afresh
                state.erase()
            raise
    if end is End.LEFT:
        state.erase()
    return end


async def _live(
    machine: Machine, node: NodeContext, callbacks: StartCallbacks, founded: bool, stop: trio.Event, trace: Trace | None
) -> End:
    facts = Facts(role=node.router.me.role)
    front = NodeActor(node, facts, callbacks.waiting)
    managers = Managers(node.links, node.router, node.entropy)
    managers.remember(node.file.managers, node.file.former_managers)
    parts = NodeParts(node, machine, facts, front, managers, node.ports.executors(node.file, node.state))
    async with open_scope("node", log=log, trace=trace) as scope, trio.open_nursery() as nursery:
        await start_actors(scope, parts)
        nursery.start_soon(_end_with, stop, facts)
        nursery.start_soon(_report_start, front, callbacks, founded)
        await Roles(scope, node, facts, front).run()
        nursery.cancel_scope.cancel()
    assert facts.end is not None, "a life ends only when it was asked to"
    return facts.end


async def _end_with(stop: trio.Event, facts: Facts) -> None:
    await stop.wait()
    if facts.end is None:
        facts.set(end=End.STOPPED)


async def _report_start(front: NodeActor, callbacks: StartCallbacks, founded: bool) -> None:
    shown, late_at = "", trio.current_time() + LATE_S
    while True:
        news = front.news
        status = await front.read_status()
        if status.state == "ready":
            callbacks.ready(status, founded)
            return
        if trio.current_time() >= late_at:
            callbacks.late(status.state)
            late_at = math.inf
        if status.state != shown:
            shown = status.state
            callbacks.waiting(shown)
        with trio.move_on_after(CHECK_S):
            await news.wait()
