"""Answers `swarm status` and `swarm stop` while no node runs in the daemon, on the socket that a node would use.

That is so on a machine that is not in a cluster yet, and on a manager that waits for its unlock key (`locked.py`).
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from typing import Any

import trio

import swarm
from swarm.actors.context import NodeConfig, NodePorts
from swarm.actors.node.gateway import Gateway
from swarm.actors.node.host_resources import Machine
from swarm.model.ids import Instant, NodeId
from swarm.ports.storage.paths import SOCKET_NAME
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.scope import open_scope
from swarm.wire.calls import Incoming
from swarm.wire.codec import encode_reply
from swarm.wire.messages.node import GetNodeStatus, NodeStatusView, StopNode
from swarm.wire.registry import by_tag
from swarm.wire.routing.links import open_links

STATE = "in no cluster: waiting for `docker swarm init` or `docker swarm join`"
REFUSED = SwarmError(
    ErrorCode.PRECONDITION,
    "this machine is in no cluster: found one with `docker swarm init`, or join one with `docker swarm join`",
)


class Outside:
    """The handler of all requests. `swarm stop` sets `stop`; what it does not know gets `refused`."""

    def __init__(self, about: NodeStatusView, stop: trio.Event, refused: SwarmError = REFUSED) -> None:
        self._about = about
        self._stop = stop
        self._refused = refused

    def handle(self, incoming: Incoming) -> None:
        """See `RequestHandler`."""
        declared = by_tag(incoming.open.tag)
        if declared is not None and declared.cls is GetNodeStatus:
            incoming.answer(encode_reply(declared, self._about))
        elif declared is not None and declared.cls is StopNode:
            incoming.answer()
            self._stop.set()
        else:
            incoming.fail(self._refused)


def about_machine(config: NodeConfig, ports: NodePorts, state: StateDir) -> NodeStatusView:
    """What `swarm status` shows of a machine that is in no cluster."""
    return NodeStatusView(
        version=swarm.__version__,
        node_id=NodeId(""),
        cluster_id="",
        hostname=config.hostname or "",
        role="",
        state=STATE,
        pid=ports.pid(),
        state_dir=str(state.root),
        listen_address="",
        advertise_address="",
        managers=(),
        executors=(),
        certificate_expires_at=Instant(0.0),
        tasks_running=0,
    )


def swarm_info(state: str, node_id: str = "") -> dict[str, Any]:
    """The part of Docker's `/info` that tells clients that this machine is not at work in a cluster."""
    return {"NodeID": node_id, "NodeAddr": "", "LocalNodeState": state, "ControlAvailable": False, "Error": ""}


@asynccontextmanager
async def serve_outside(ports: NodePorts, machine: Machine, outside: Outside) -> AsyncGenerator[None, None]:
    """Serve the socket for this machine's operators with this handler, as long as the context lasts and no node does."""
    async with (
        ports.open_net() as net,
        open_links(net, outside, clock=ports.clock, entropy=ports.entropy) as links,
        open_scope("standby") as scope,
    ):
        await scope.start("gateway", lambda: Gateway(str(machine.state.path(SOCKET_NAME)), links, machine.local.open))
        yield


async def either(*events: trio.Event) -> None:
    """Return when one of the events is set."""

    async def end_with(event: trio.Event) -> None:
        await event.wait()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for event in events:
            nursery.start_soon(end_with, event)
