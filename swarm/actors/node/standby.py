"""Implements `swarm up --standby`, which runs a daemon without a cluster until a Docker client creates or joins one.

The daemon serves the Docker API socket, backed by the host's engine, and also handles `swarm stop`. A request to create
or join a cluster starts the node, which serves the same socket from then on. The client gets its reply once the node is
ready.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import trio
from attrs import define, evolve, field

from swarm.actors.context import JoinTarget, NodeConfig, NodePorts
from swarm.actors.engine_api.cluster.answers import wrap_json_handler
from swarm.actors.engine_api.engine_api import choose_host_socket
from swarm.actors.engine_api.refusals import NO_SWARM_REJECTION, to_http_rejection
from swarm.actors.node.fallback import (
    FallbackHandler,
    build_inactive_swarm_info,
    build_standby_status,
    serve_fallback,
    wait_for_any,
)
from swarm.actors.node.host_resources import HostResources, open_host_resources
from swarm.actors.node.lifecycle import StartCallbacks, run_node_on_host
from swarm.actors.node.lifecycle_state import ExitReason
from swarm.actors.node.role_states import unwrap_first_error
from swarm.docker_api.init_join import (
    DEFAULT_LISTEN_ADDRESS,
    InterfaceResolver,
    NodeAddresses,
    parse_init_request,
    parse_join_request,
)
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response, rejection_to_response
from swarm.ports.network.net import DialError
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.node import NodeStatusView

log = logging.getLogger(__name__)

NOT_IN_CLUSTER_REJECTION = HttpRejection(
    503,
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to connect this node to swarm and '
    "try again.",
)
JOIN_TIMEOUT_REJECTION = HttpRejection(
    503,
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the "
    '"docker info" command to see the current swarm status of your node.',
)
INIT_OR_JOIN_IN_PROGRESS_REJECTION = HttpRejection(503, "another client is creating or joining a cluster on this host")
LEFT_CLUSTER_REJECTION = HttpRejection(503, "this node left the cluster before it became ready")


@define
class InitOrJoinRequest:
    """A client's request to create or join a cluster, with the configuration for the node to start."""

    config: NodeConfig
    answer: Response | None = None
    answered: trio.Event = field(factory=trio.Event)

    def respond(self, answer: Response) -> None:
        """Send the response to the client, unless it has already received one."""
        if self.answer is None:
            self.answer = answer
            self.answered.set()


class StandbyHandlers:
    """The Docker API handlers for a host that is not in a cluster."""

    def __init__(self, config: NodeConfig, interfaces: InterfaceResolver) -> None:
        self._config = config
        self._interfaces = interfaces
        self.wish: InitOrJoinRequest | None = None
        self.wished = trio.Event()

    def routes(self) -> tuple[Route, ...]:
        """Return the Docker API routes that are served in standby mode."""
        return (
            Route("GET", "/info", self.handle_info),
            Route("POST", "/swarm/init", wrap_json_handler(self.handle_init)),
            Route("POST", "/swarm/join", wrap_json_handler(self.handle_join)),
            Route("POST", "/swarm/leave", self.handle_leave),
        )

    def state(self) -> str:
        """Return the `LocalNodeState` that Docker clients see."""
        return "inactive" if self.wish is None else "pending"

    async def handle_info(self, request: HttpRequest) -> HandlerResult:
        """Return the `Swarm` section of Docker's `/info`."""
        return json_response({"Swarm": build_inactive_swarm_info(self.state())})

    async def handle_leave(self, request: HttpRequest) -> HandlerResult:
        """Refuse the request, since there is no cluster to leave."""
        return NO_SWARM_REJECTION if self.wish is None else INIT_OR_JOIN_IN_PROGRESS_REJECTION

    async def handle_init(self, request: HttpRequest, body: Any) -> HandlerResult:
        """Create a cluster, and respond with the new node's ID."""
        init_request = parse_init_request(body, self._interfaces)
        config = evolve(
            self._build_config(init_request.addresses),
            availability=init_request.availability,
            new_cluster=init_request.settings,
            root_certificate=init_request.root.certificate,
            root_key=init_request.root.key,
            signers=init_request.root.signers,
        )
        return await self._request_node_start(config)

    async def handle_join(self, request: HttpRequest, body: Any) -> HandlerResult:
        """Join a cluster."""
        join_request = parse_join_request(body, self._interfaces)
        target = JoinTarget(join_request.managers[0], join_request.token, join_request.managers[1:])
        return await self._request_node_start(
            evolve(self._build_config(join_request.addresses), availability=join_request.availability, join=target)
        )

    def _build_config(self, addresses: NodeAddresses) -> NodeConfig:
        """Build the node's configuration. Addresses chosen by the Docker client's user take precedence over those given
        to `swarm up`.
        """
        config = self._config
        is_default = addresses.listen == DEFAULT_LISTEN_ADDRESS and config.listen is not None
        return evolve(
            config,
            listen=config.listen if is_default else addresses.listen,
            advertise=addresses.advertise or config.advertise,
        )

    async def _request_node_start(self, config: NodeConfig) -> HandlerResult:
        if self.wish is not None:
            return INIT_OR_JOIN_IN_PROGRESS_REJECTION
        wish = self.wish = InitOrJoinRequest(config)
        self.wished.set()
        await wish.answered.wait()
        assert wish.answer is not None, "the response must be set before the `answered` event"
        return wish.answer


async def run_standby(config: NodeConfig, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event) -> ExitReason:
    """Run a node like `run_node`. If this host is already in a cluster, start the node immediately. Otherwise wait
    until a Docker client asks to create or join a cluster.

    After the node has left its cluster, wait for the next such request.
    """
    async with open_host_resources(config, ports) as machine:
        if machine.state.node() is not None:
            end = await run_node_on_host(machine, config, ports, callbacks, stop)
            if end is not ExitReason.LEFT:
                return end
        async with trio.open_nursery() as nursery:
            await _run_standby_loop(machine, config, ports, callbacks, stop, nursery)
            machine.local.release()
    return ExitReason.STOPPED


async def _run_standby_loop(
    resources: HostResources,
    config: NodeConfig,
    ports: NodePorts,
    callbacks: StartCallbacks,
    stop: trio.Event,
    nursery: trio.Nursery,
) -> None:
    """Start a node whenever a client asks to create or join a cluster, one node at a time, until the daemon has to stop."""
    outside = FallbackHandler(build_standby_status(config, ports, resources.state), stop)
    socket_configs = choose_host_socket(resources.state, config.docker_socket or "", config.docker_group or "")
    end, refuse = ExitReason.LEFT, _noop_refusal_callback
    while end is ExitReason.LEFT:
        await nursery.start(_serve_until_node_starts, ports, resources, outside)
        standby = StandbyHandlers(config, ports.get_interface_address)
        failure = await resources.docker.serve_routes(
            socket_configs, standby.routes(), standby.state, NOT_IN_CLUSTER_REJECTION
        )
        if failure is not None:
            raise failure
        refuse()  # Refuse the previous request only now, when the client can retry it.
        callbacks.standby(socket_configs[0].path)
        await wait_for_any(standby.wished, stop)
        if standby.wish is None:
            return
        end, refuse = await _run_requested_node(standby.wish, resources, ports, callbacks, stop)


async def _serve_until_node_starts(
    ports: NodePorts, resources: HostResources, handler: FallbackHandler, task_status: trio.TaskStatus[None]
) -> None:
    """Serve the local socket until a node takes over the socket. The wait may be long, because the node first has to
    join its cluster.
    """
    async with serve_fallback(ports, resources, handler):
        task_status.started()
        await resources.local.wait_until_released()


def _noop_refusal_callback() -> None:
    """Do nothing. This function is the placeholder for the callback that rejects a client's request, used while no
    client is waiting.
    """


async def _run_requested_node(
    request: InitOrJoinRequest, resources: HostResources, ports: NodePorts, callbacks: StartCallbacks, stop: trio.Event
) -> tuple[ExitReason, Callable[[], None]]:
    """Run the node that a client requested, and return a tuple of the exit reason and a callback.

    The exit reason is LEFT if the node could not start. If the client is still waiting for a reply, the callback tells
    it why no node is running.
    """

    started = trio.Event()

    def on_ready(status: NodeStatusView, is_new_cluster: bool) -> None:
        started.set()
        request.respond(json_response(status.node_id) if is_new_cluster else Response())
        callbacks.ready(status, is_new_cluster)

    def on_slow_start(state: str) -> None:
        request.respond(rejection_to_response(JOIN_TIMEOUT_REJECTION))
        callbacks.late(state)

    try:
        end = await run_node_on_host(
            resources, request.config, ports, evolve(callbacks, ready=on_ready, late=on_slow_start), stop
        )
        return end, lambda: request.respond(rejection_to_response(LEFT_CLUSTER_REJECTION))
    except* (SwarmError, DialError) as errors:
        if started.is_set():
            raise
        error = unwrap_first_error(errors)
    log.warning("could not create or join a cluster: %s", error)
    refusal = to_http_rejection(error) if isinstance(error, SwarmError) else HttpRejection(400, str(error))
    return ExitReason.LEFT, lambda: request.respond(rejection_to_response(refusal))
