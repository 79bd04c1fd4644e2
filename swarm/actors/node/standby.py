"""Runs a daemon without a cluster until Docker's client creates or joins one: `swarm up --standby`.

It serves the socket for Docker's clients, with the machine's engine behind it, and `swarm stop` works. A request to
create or join a cluster starts the node, which answers at the same socket from then on. The client gets its answer when
the node is ready.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.actors.context import JoinTarget, NodeConfig, NodePorts
from swarm.actors.engine_api.cluster.answers import with_body
from swarm.actors.engine_api.engine_api import socket_of_programs
from swarm.actors.engine_api.refusals import NO_SWARM, refusal_of
from swarm.actors.node.fallback import Outside, about_machine, either, serve_outside, swarm_info
from swarm.actors.node.host_resources import Machine, open_machine
from swarm.actors.node.lifecycle import StartCallbacks, run_node_on
from swarm.actors.node.lifecycle_state import End
from swarm.actors.node.role_states import innermost
from swarm.docker_api.init_join import DEFAULT_LISTEN, Addresses, Interfaces, read_founding, read_joining
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response, refusal_response
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import NodeStatusView

log = logging.getLogger(__name__)

OUTSIDE = Refusal(
    503,
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and '
    "try again.",
)
LATE = Refusal(
    503,
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the "
    '"docker info" command to see the current swarm status of your node.',
)
BUSY = Refusal(503, "another client is founding or joining a cluster here")
LEFT = Refusal(503, "this machine has left the cluster again before it was ready")


@define
class ClusterEntry:
    """A client's request to create or join a cluster, with the configuration of the node that it needs."""

    config: NodeConfig
    answer: Response | None = None
    answered: trio.Event = field(factory=trio.Event)

    def give(self, answer: Response) -> None:
        """Answer the client, if it still waits."""
        if self.answer is None:
            self.answer = answer
            self.answered.set()


class Standby:
    """The handlers of a machine without a cluster."""

    def __init__(self, config: NodeConfig, interfaces: Interfaces) -> None:
        self._config = config
        self._interfaces = interfaces
        self.wish: ClusterEntry | None = None
        self.wished = trio.Event()

    def routes(self) -> tuple[Route, ...]:
        """Their paths."""
        return (
            Route("GET", "/info", self.info),
            Route("POST", "/swarm/init", with_body(self.found)),
            Route("POST", "/swarm/join", with_body(self.join)),
            Route("POST", "/swarm/leave", self.leave),
        )

    def state(self) -> str:
        """What this machine is to clients."""
        return "inactive" if self.wish is None else "pending"

    async def info(self, request: HttpRequest) -> Answer:
        """The cluster's part."""
        return json_response({"Swarm": swarm_info(self.state())})

    async def leave(self, request: HttpRequest) -> Answer:
        """There is nothing to leave."""
        return NO_SWARM if self.wish is None else BUSY

    async def found(self, request: HttpRequest, body: Any) -> Answer:
        """Found a cluster. The answer is the node's id."""
        asked = read_founding(body, self._interfaces)
        config = evolve(
            self._at(asked.addresses),
            availability=asked.availability,
            new_cluster=asked.settings,
            root_certificate=asked.root.certificate,
            root_key=asked.root.key,
            signers=asked.root.signers,
        )
        return await self._enter(config)

    async def join(self, request: HttpRequest, body: Any) -> Answer:
        """Join a cluster."""
        asked = read_joining(body, self._interfaces)
        target = JoinTarget(asked.managers[0], asked.token, asked.managers[1:])
        return await self._enter(evolve(self._at(asked.addresses), availability=asked.availability, join=target))

    def _at(self, addresses: Addresses) -> NodeConfig:
        """The node's configuration. Addresses that the client's user has chosen take precedence over those of `swarm
        up`."""
        config = self._config
        is_default = addresses.listen == DEFAULT_LISTEN and config.listen is not None
        return evolve(
            config,
            listen=config.listen if is_default else addresses.listen,
            advertise=addresses.advertise or config.advertise,
        )

    async def _enter(self, config: NodeConfig) -> Answer:
        if self.wish is not None:
            return BUSY
        wish = self.wish = ClusterEntry(config)
        self.wished.set()
        await wish.answered.wait()
        assert wish.answer is not None, "it comes with the event"
        return wish.answer


async def run_standby(config: NodeConfig, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event) -> End:
    """Run a node as `run_node` does: at once if this machine is in a cluster, otherwise when a client requests it.
    After the node has left its cluster, wait for the next request."""
    async with open_machine(config, ports) as machine:
        if machine.state.node() is not None:
            end = await run_node_on(machine, config, ports, callbacks, stop)
            if end is not End.LEFT:
                return end
        async with trio.open_nursery() as nursery:
            await _stand_by(machine, config, ports, callbacks, stop, nursery)
            machine.local.give_up()
    return End.STOPPED


async def _stand_by(
    machine: Machine,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    nursery: trio.Nursery,
) -> None:
    """Run one node after another, each when a client requests it, until the daemon has to stop."""
    outside = Outside(about_machine(config, ports, machine.state), stop)
    places = socket_of_programs(machine.state, config.docker_socket or "", config.docker_group or "")
    end, refuse = End.LEFT, _nobody
    while end is End.LEFT:
        await nursery.start(_serve_until_node, ports, machine, outside)
        standby = Standby(config, ports.interface_address)
        failure = await machine.docker.show(places, standby.routes(), standby.state, OUTSIDE)
        if failure is not None:
            raise failure
        refuse()  # not before the client can try again
        callbacks.standby(places[0].path)
        await either(standby.wished, stop)
        if standby.wish is None:
            return
        end, refuse = await _run_wished(standby.wish, machine, ports, callbacks, stop)


async def _serve_until_node(
    ports: NodePorts, machine: Machine, outside: Outside, task_status: trio.TaskStatus[None]
) -> None:
    """Answer this machine's operators while no node does, which may take long to join its cluster."""
    async with serve_outside(ports, machine, outside):
        task_status.started()
        await machine.local.given_up()


def _nobody() -> None:
    """Nobody waits for a refusal."""


async def _run_wished(
    wish: ClusterEntry, machine: Machine, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event
) -> tuple[End, Callable[[], None]]:
    """Run the node that a client requested. If it could not start, the end is LEFT. The function tells a client that still
    waits why there is no node."""

    started = trio.Event()

    def ready(status: NodeStatusView, founded: bool) -> None:
        started.set()
        wish.give(json_response(status.node_id) if founded else Response())
        callbacks.ready(status, founded)

    def late(state: str) -> None:
        wish.give(refusal_response(LATE))
        callbacks.late(state)

    try:
        end = await run_node_on(machine, wish.config, ports, evolve(callbacks, ready=ready, late=late), stop)
        return end, lambda: wish.give(refusal_response(LEFT))
    except* (SwarmError, DialError) as errors:
        if started.is_set():
            raise
        error = innermost(errors)
    log.warning("this machine is still in no cluster: %s", error)
    refusal = refusal_of(error) if isinstance(error, SwarmError) else Refusal(400, str(error))
    return End.LEFT, lambda: wish.give(refusal_response(refusal))
