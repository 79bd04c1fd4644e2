"""Sends a manager's requests to nodes.

A worker is linked only to the manager that it dialed, which need not be the leader. A request takes the direct link if
there is one. Otherwise each of the other managers is asked in turn to relay it over its own link, so a relay path has at
most two hops. A request that may have taken effect is never repeated, unless it is idempotent. So that a hung
manager cannot use up the only attempt, a harmless probe first finds a manager that reaches the node.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any, Protocol, TypeVar

import trio

from swarm.actors.context import ManagerContext
from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.logs import LogOptions
from swarm.model.states import NodeState
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request, Subscribe
from swarm.runtime.ref import Ref
from swarm.wire.codec import decode_message, decode_reply, encode_message, get_declaration
from swarm.wire.messages import relays
from swarm.wire.messages.compose_imports import FindProjectOnNode, ReadPathOnNode, RunStepOnNode
from swarm.wire.messages.data_mounts import DeleteAnonymousVolume
from swarm.wire.messages.doctor import ExamineNode, ProbeConnectivity, ProbeServices
from swarm.wire.messages.drills import FreezeNode
from swarm.wire.messages.exec import RunExecOnNode
from swarm.wire.messages.host_checks import CheckPaths, CheckTasks, CreateDirectories
from swarm.wire.messages.image_uploads import OpenUploadOnNode
from swarm.wire.messages.node import ListKeptLogs, ReadLogs
from swarm.wire.messages.traffic import ReadNodeCounters, ReadNodeLog
from swarm.wire.messages.usage import ReadNodeHistory, ReadNodeSample
from swarm.wire.messages.volume_moves import MeasureDirectories
from swarm.wire.registry import find_declaration_by_tag, get_wire_tag

R = TypeVar("R")

CONCURRENT_NODES_MAX = 50
"""The number of nodes that are queried concurrently. A healthy node replies within 0.1 s."""
PROBE_TIMEOUT_S = 10.0
"""Seconds to wait for any manager to reach the node, after which the managers are tried in their usual order."""
OUTCOME_UNKNOWN_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT, ErrorCode.ACTOR_DIED})
"""The errors after which a request may or may not have taken effect."""
_FROM_NODE_DETAIL = "from_node"
"""The key in an error's details that distinguishes the node's errors from those of a relaying manager."""


class NodeLinks(Protocol):
    """The part of `NodeContext` that finds actors on other nodes."""

    def find_actor(self, node_id: NodeId, name: str) -> Ref | None: ...

    def list_manager_actors(self, name: str) -> list[Ref]: ...


class NodeNotConnected(SwarmError):
    """No link to the node was found, so the request was not delivered."""

    def __init__(self) -> None:
        super().__init__(ErrorCode.NOT_FOUND, "the node is not connected")


def _wrap_request(node_id: NodeId, request: Request[Any]) -> relays.RelayRequest:
    declaration = get_declaration(request)
    return relays.RelayRequest(node_id, get_wire_tag(declaration, request), encode_message(declaration, request))


def _keep_request(node_id: NodeId, request: R) -> R:
    """Return the request unchanged. Use this for a request that has its own field for the target node."""
    return request


@frozen
class RelayRule:
    """The way in which one class of request is relayed."""

    is_idempotent: bool
    wrap: Callable[[NodeId, Any], object] = _wrap_request
    """A function that returns the message for the relaying manager. The default cannot carry a stream."""


RELAY_RULES: Mapping[type, RelayRule] = {
    DeleteAnonymousVolume: RelayRule(is_idempotent=False),
    CheckPaths: RelayRule(is_idempotent=True),
    CheckTasks: RelayRule(is_idempotent=True),
    CreateDirectories: RelayRule(is_idempotent=True),
    FindProjectOnNode: RelayRule(is_idempotent=True),
    ListKeptLogs: RelayRule(is_idempotent=True),
    ReadPathOnNode: RelayRule(is_idempotent=True),
    RunStepOnNode: RelayRule(is_idempotent=True),
    ReadNodeSample: RelayRule(is_idempotent=True),
    ReadNodeHistory: RelayRule(is_idempotent=True),
    # Older managers relay the remaining requests only in these forms.
    RunExecOnNode: RelayRule(is_idempotent=False, wrap=_keep_request),
    OpenUploadOnNode: RelayRule(is_idempotent=False, wrap=_keep_request),
    FreezeNode: RelayRule(is_idempotent=False, wrap=_keep_request),
    ReadNodeCounters: RelayRule(is_idempotent=True, wrap=_keep_request),
    ReadNodeLog: RelayRule(is_idempotent=True, wrap=_keep_request),
    ReadLogs: RelayRule(is_idempotent=True, wrap=relays.RelayLogs),
    ExamineNode: RelayRule(is_idempotent=True, wrap=lambda id, _: relays.RelayExamination(id)),
    ProbeConnectivity: RelayRule(is_idempotent=True, wrap=relays.RelayConnectivityProbe),
    ProbeServices: RelayRule(is_idempotent=True, wrap=relays.RelayServiceProbe),
    MeasureDirectories: RelayRule(
        is_idempotent=True, wrap=lambda id, scan: relays.RelayMeasurement(id, scan.volume, scan.wants_sizes)
    ),
}
"""The requests that can be relayed. Each must be one that any manager may send to a node directly."""


def unwrap_request(message: relays.RelayRequest) -> Request[Any]:
    """Return the request in a `RelayRequest`. Raises INVALID unless `RELAY_RULES` allows it to be relayed that way."""
    declaration = find_declaration_by_tag(message.tag)
    rule = None if declaration is None else RELAY_RULES.get(declaration.cls)
    if declaration is None or rule is None or rule.wrap is not _wrap_request:
        raise SwarmError(ErrorCode.INVALID, f"a manager cannot relay {message.tag!r}: its version may be older")
    request: Request[Any] = decode_message(declaration, message.body)
    return request


async def ask_node(
    links: NodeLinks, node_id: NodeId, request: Request[R], *, timeout_s: float, is_last_hop: bool = False
) -> R:
    """Send a request to a node and return the reply. Raises `NodeNotConnected`, or the error of the node or its relay path.

    `timeout_s` applies to each attempt. A relaying manager sets `is_last_hop`, which allows only the direct link.
    """

    async def ask(hop: Ref, message: Request[Any]) -> tuple[Request[Any], Any]:
        return message, await hop.ask(message, timeout_s=timeout_s)

    sent, answer = await _try_relay_paths(links, node_id, request, ask, is_last_hop)
    reply: R = decode_reply(get_declaration(request), answer) if isinstance(sent, relays.RelayRequest) else answer
    return reply


async def stream_node(
    links: NodeLinks,
    node_id: NodeId,
    request: Subscribe[R],
    consume: Callable[[R], Awaitable[None]],
    *,
    window: int,
    is_last_hop: bool = False,
    on_hop: Callable[[Ref], None] = lambda hop: None,
) -> None:
    """Open a stream on a node, and pass each item to `consume` until the stream ends. Raises the errors of `ask_node`.

    `on_hop` receives the next actor on the relay path before each attempt.
    """

    async def read(hop: Ref, message: Subscribe[R]) -> SwarmError | None:
        on_hop(hop)
        has_items = False
        try:
            async with hop.stream(message, window=window) as items:
                async for item in items:
                    has_items = True
                    await consume(item)
        except SwarmError as error:
            if not has_items:
                raise
            return error  # another relay path would repeat the items
        return None

    if interruption := await _try_relay_paths(links, node_id, request, read, is_last_hop):
        raise interruption


async def ask_nodes(
    manager: ManagerContext,
    requests: Mapping[NodeId, Request[R]],
    add_reply: Callable[[NodeId, R], None],
    *,
    timeout_s: float,
    total_timeout_s: float,
    limiter: trio.CapacityLimiter | None = None,
) -> set[NodeId]:
    """Send each ready node its request concurrently, and pass the replies to `add_reply` as they arrive.

    Return the nodes that were not ready, failed, or did not reply within `total_timeout_s`.
    """
    view, silent = manager.view(), set(requests)
    slots = limiter or trio.CapacityLimiter(CONCURRENT_NODES_MAX)

    async def ask(id: NodeId) -> None:
        with suppress(SwarmError):
            async with slots:
                add_reply(id, await ask_node(manager.node, id, requests[id], timeout_s=timeout_s))
            silent.remove(id)

    with trio.move_on_after(total_timeout_s):
        async with trio.open_nursery() as nursery:
            for id in requests:
                if (node := view.node(id)) is not None and node.status.state is NodeState.READY:
                    nursery.start_soon(ask, id)
    return silent


async def _try_relay_paths(
    links: NodeLinks, node_id: NodeId, request: object, send: Callable[[Ref, Any], Awaitable[R]], is_last_hop: bool
) -> R:
    """Call `send` with the next actor and the message of each relay path, until one attempt succeeds or is final."""
    rule = RELAY_RULES[type(request)]
    if (actor := links.find_actor(node_id, get_declaration(request).to)) is not None:
        try:
            return await send(actor, request)
        except SwarmError as error:
            error.details = {**error.details, _FROM_NODE_DETAIL: node_id}
            raise
    failure: SwarmError = NodeNotConnected()
    message = rule.wrap(node_id, request)
    managers = [] if is_last_hop else links.list_manager_actors(get_declaration(message).to)
    if len(managers) > 1 and not rule.is_idempotent:
        managers.insert(0, managers.pop(await _probe_managers(links, node_id)))
    for relay in managers:
        try:
            return await send(relay, message)
        except SwarmError as error:
            if not _may_try_next_manager(error, rule):
                raise
            if error.code is not ErrorCode.NOT_FOUND:  # this manager may be the one with the link
                failure = error
    raise failure


async def _probe_managers(links: NodeLinks, node_id: NodeId) -> int:
    """Return the index in `list_manager_actors` of the first manager to reach the node, or 0 if none does.

    The probe reads the logs of no tasks, because that has no effect and every version relays it.
    """
    message, found = relays.RelayLogs(node_id, ReadLogs((), LogOptions())), 0
    managers = links.list_manager_actors(get_declaration(message).to)

    async def probe(index: int) -> None:
        nonlocal found
        with suppress(SwarmError):
            async with managers[index].stream(message, window=1) as lines:
                await anext(aiter(lines), None)
            found = index
            scope.cancel()

    with trio.move_on_after(PROBE_TIMEOUT_S) as scope:
        async with trio.open_nursery() as nursery:
            for index in range(len(managers)):
                nursery.start_soon(probe, index)
    return found


def _may_try_next_manager(error: SwarmError, rule: RelayRule) -> bool:
    if error.code in OUTCOME_UNKNOWN_CODES:
        return rule.is_idempotent
    # The manager did not relay the request: it has no link to the node, or is too old to know the message.
    return error.code in (ErrorCode.NOT_FOUND, ErrorCode.INVALID) and _FROM_NODE_DETAIL not in error.details
