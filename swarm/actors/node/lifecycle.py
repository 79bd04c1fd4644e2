"""Implements `run_node`, which runs a node from startup to exit.

It unlocks the state directory, establishes the node's identity (which may mean bootstrapping or joining a cluster), and
starts the actors that every node runs (`actor_table.py`). The node then moves from role to role (`role_states.py`)
until it exits.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial

import trio
from attrs import evolve

from swarm.actors.agent.finder import ManagerPool
from swarm.actors.agent.messages import ShutDownTasks
from swarm.actors.context import NodeConfig, NodeContext, NodePorts
from swarm.actors.identity.join import AnonymousDialer
from swarm.actors.identity.startup import establish_identity
from swarm.actors.node.actor_table import NodeActorDependencies, start_actors
from swarm.actors.node.host_resources import HostResources, open_host_resources
from swarm.actors.node.lifecycle_state import ExitReason, LifecycleState
from swarm.actors.node.node import NodeActor, apply_node_credentials
from swarm.actors.node.rehearsal_ports import confine_ports
from swarm.actors.node.role_states import RoleStateMachine, remove_ssh_keys
from swarm.ca.identity import PeerRole
from swarm.classes import frozen
from swarm.executors.capabilities import KeepsHostRules
from swarm.executors.race import race
from swarm.executors.registry import AUTO_EXECUTOR_NAME
from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.ports.network.net import DialError
from swarm.runtime import Ref, SwarmError
from swarm.runtime.scope import open_scope
from swarm.runtime.trace import Trace
from swarm.wire.messages.node import NodeStatusView
from swarm.wire.routing.links import open_links
from swarm.wire.routing.router import open_router

log = logging.getLogger(__name__)

STATUS_POLL_INTERVAL_S = 1.0
"""Seconds between checks of what a starting node is waiting for. Polling is needed because not every change triggers a
notification.
"""
NO_LEADER_GRACE_S = 10.0
"""Seconds for which a starting node waits for a leader before it suggests that the quorum is lost. Every manager starts
without knowing a leader, and an election takes a few seconds.
"""
SLOW_START_WARNING_AFTER_S = 30.0
"""Seconds after which the caller is warned that startup may take a long time, because other managers are down or the
node was removed.
"""
TASK_SHUTDOWN_TIMEOUT_S = 24 * 3600.0
"""The limit for stopping all tasks. It is only a formality, because the agent bounds each of its waits."""
STOP_TIMEOUT_EXTENSION_S = 90.0
"""Seconds that the service manager is asked to wait while tasks stop. The request is repeated, so that a daemon that
hangs is still killed.
"""
STOP_TIMEOUT_EXTENSION_INTERVAL_S = 10.0


@frozen
class StartCallbacks:
    """The callbacks that report startup progress to the process that started the daemon."""

    waiting: Callable[[str], None]
    ready: Callable[[NodeStatusView, bool], None]
    """Called once, when the node has registered with a leader. The flag is True if a new cluster was bootstrapped."""
    late: Callable[[str], None] = lambda state: None
    """A callback that is called once if the node is not ready after `SLOW_START_WARNING_AFTER_S`. It receives a
    description of what the node is waiting for. The node keeps trying to start.
    """
    standby: Callable[[str], None] = lambda socket: None
    """Called in standby mode with the path of the socket at which Docker clients can create or join a cluster."""
    locked: Callable[[], None] = lambda: None
    """Called when the node is a locked manager that is waiting for its unlock key."""
    serving: Callable[[], None] = lambda: None
    """Called when the node answers commands and has done all that it can do without other nodes."""


async def run_node(
    config: NodeConfig, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event, *, trace: Trace | None = None
) -> ExitReason:
    """Run a node until `stop` is set, or until `swarm stop` or `swarm leave` ends it. All its actors have stopped when
    this function returns.
    """
    async with open_host_resources(config, ports) as machine:
        return await run_node_on_host(machine, config, ports, callbacks, stop, trace=trace)


async def run_node_on_host(
    resources: HostResources,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    *,
    trace: Trace | None = None,
) -> ExitReason:
    """Run a node like `run_node`, but use host resources that the caller has opened. The resources stay open after the
    node exits.
    """
    while (end := await _run_node_once(resources, config, ports, callbacks, stop, trace)) is ExitReason.ALONE:
        config = evolve(config, join=None, advertise=None, force_new_cluster=True)
    return end


async def _run_node_once(
    resources: HostResources,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    trace: Trace | None,
) -> ExitReason:
    state = resources.state
    if (stored := state.node()) is not None and stored.is_rehearsal:
        ports = confine_ports(ports)
    if config.executor is not None and config.executor != AUTO_EXECUTOR_NAME:
        # Fail before any cluster is created or joined, and before anything is stored.
        ports.check_executor(config.executor)
    if state.vault.needs_key:
        from swarm.actors.node.locked import wait_for_unlock

        if not await wait_for_unlock(config, ports, resources, stop, callbacks.locked):
            return ExitReason.STOPPED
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
        dialler = AnonymousDialer(net, links)
        identity, founded = await establish_identity(config, ports, state, dialler, callbacks.waiting)
        node = NodeContext(
            config, ports, state, identity.node, identity.credentials, net, router, links, hold=state.load_hold()
        )
        apply_node_credentials(node, identity.credentials)
        try:
            end = await _run_actors(resources, node, callbacks, founded, stop, trace)
        except* DialError:
            # The new cluster never listened, so erase it and let the next `up` or `join` start from scratch.
            if founded and not state.has_raft_directory():
                state.erase()
            raise
    if end is ExitReason.LEFT:
        remove_ssh_keys(node)
        state.erase()
    return end


async def _run_actors(
    resources: HostResources,
    node: NodeContext,
    callbacks: StartCallbacks,
    is_new_cluster: bool,
    stop: trio.Event,
    trace: Trace | None,
) -> ExitReason:
    facts = LifecycleState(role=node.router.me.role)
    front = NodeActor(node, facts, callbacks.waiting)
    managers = ManagerPool(node.links, node.router, node.entropy)
    managers.restore_addresses(node.file.managers, node.file.former_managers)
    parts = NodeActorDependencies(node, resources, facts, front, managers, node.ports.executors(node.file, node.state))
    async with open_scope("node", log=log, trace=trace) as scope, trio.open_nursery() as nursery:
        await start_actors(scope, parts)
        nursery.start_soon(_exit_on_stop, stop, facts, node.ports, front.actors["agent"])
        is_loading = partial(_is_loading_manager, node, facts, front)
        nursery.start_soon(_report_startup_progress, front, callbacks, is_new_cluster, is_loading)
        await RoleStateMachine(scope, node, facts, front).run()
        nursery.cancel_scope.cancel()
    assert facts.end is not None, "the node must have an exit reason when it stops"
    for executor in parts.executors.usable.values():
        if facts.end is ExitReason.LEFT and isinstance(executor, KeepsHostRules):
            await executor.remove_host_rules()
    return facts.end


async def _exit_on_stop(stop: trio.Event, lifecycle: LifecycleState, ports: NodePorts, agent: Ref) -> None:
    """End the node when `stop` is set. Its tasks keep running, unless the whole machine is shutting down."""
    await stop.wait()
    if await ports.is_machine_stopping():
        await race(partial(_shut_down_tasks, agent), partial(_keep_extending_stop_timeout, ports))
    if lifecycle.end is None:
        lifecycle.set(end=ExitReason.STOPPED)


async def _shut_down_tasks(agent: Ref) -> None:
    try:
        await agent.ask(ShutDownTasks(), timeout_s=TASK_SHUTDOWN_TIMEOUT_S)
    except SwarmError as error:
        log.error("could not stop the tasks before the machine shuts down: %s", error.text)


async def _keep_extending_stop_timeout(ports: NodePorts) -> None:
    while True:
        ports.extend_stop_timeout(STOP_TIMEOUT_EXTENSION_S)
        await trio.sleep(STOP_TIMEOUT_EXTENSION_INTERVAL_S)


def _is_loading_manager(node: NodeContext, lifecycle: LifecycleState, node_actor: NodeActor) -> bool:
    """Return True if the node is a Raft member that has yet to open its port and its log, either of which can fail."""
    handle = node_actor.manager
    return lifecycle.role is PeerRole.MANAGER and bool(node.file.raft_id) and (handle is None or handle.context is None)


async def _report_startup_progress(
    node_actor: NodeActor,
    callbacks: StartCallbacks,
    is_new_cluster: bool,
    is_loading: Callable[[], bool] = lambda: False,
) -> None:
    last_state, late_at = "", trio.current_time() + SLOW_START_WARNING_AFTER_S
    grace_until = trio.current_time() + NO_LEADER_GRACE_S
    is_serving = False
    while True:
        changed = node_actor.news
        status = await node_actor.read_status()
        if not is_serving and (status.state == "ready" or not is_loading()):
            is_serving = True
            callbacks.serving()
        if status.state == "ready":
            callbacks.ready(status, is_new_cluster)
            return
        if trio.current_time() >= late_at:
            callbacks.late(status.state)
            late_at = math.inf
        is_premature = status.awaits_leader and trio.current_time() < grace_until
        state = "waiting for a leader" if is_premature else status.state
        if status.awaits_leader and not is_premature:
            state += f". To recover, {NO_LEADER_ADVICE}"
        if state != last_state:
            last_state = state
            callbacks.waiting(last_state)
        with trio.move_on_after(STATUS_POLL_INTERVAL_S):
            await changed.wait()
