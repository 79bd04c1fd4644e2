"""Finds the servers of an existing cluster, and asks them about it.

The destinations come from the command line and from the context's record. Neither is trusted: each server says which
node it is. Nothing here needs a login or a quorum, so that an upgrade can be undone when the cluster does not work.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from swarm.classes import frozen
from swarm.commands.common.context import ExitCode, report_usage_errors
from swarm.commands.servers import inventory
from swarm.commands.servers.session import (
    ConnectionLost,
    Connector,
    Server,
    Step,
    StepFailed,
    for_each,
    open_connector,
    raise_failures,
)
from swarm.commands.servers.survey import survey_servers
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.ids import NodeId
from swarm.model.ssh import Destination, parse_destination
from swarm.model.states import Role
from swarm.plan.servers.checks import BROKEN_PYTHON, REPAIR_REMEDY, describe_missing_command
from swarm.plan.servers.cluster_state import (
    ClusterState,
    DaemonStatus,
    ServiceState,
    parse_nodes,
    parse_services,
    parse_status,
)
from swarm.plan.servers.facts import LocalNode

T = TypeVar("T")

SWARM = Step(
    "asking the cluster", 'timeout 100 swarm "$@" --format json', "run `swarm status` on the server", timeout_s=120.0
)
_NAME_SERVERS = "name the servers once, as in `swarm cluster upgrade root@a root@b` or `swarm setup root@a root@b`"


@frozen
class Member:
    """A node of the cluster, and the server that runs it."""

    server: Server
    node_id: NodeId
    name: str
    is_manager: bool


async def query(server: Server, parse: Callable[[Any], T], *arguments: str) -> T | None:
    """Return the parsed output of a `swarm` command on the server, or None if the node could not answer."""
    result = await server.attempt(SWARM, *arguments)
    if result.exit_code not in (ExitCode.DONE, ExitCode.LOCKED) or not result.stdout.strip():
        return None
    try:
        return parse(json.loads(result.stdout))
    except (KeyError, TypeError, ValueError):
        remedy = "this server's version of swarm is not supported: maintain it by hand (docs/upgrade-notes.md)"
        raise StepFailed(server, f"reading the output of `swarm {' '.join(arguments)}`", "", remedy) from None


async def read_status(member: Member) -> DaemonStatus | None:
    """Return the status of a member's daemon, or None if the daemon or its server does not respond."""
    try:
        return await query(member.server, parse_status, "status")
    except ConnectionLost:
        return None


class Cluster:
    """The members of a cluster that the client has reached."""

    def __init__(
        self, connector: Connector, members: Sequence[Member], recorded: dict[NodeId, Destination], is_remembered: bool
    ) -> None:
        self.members = list(members)
        self.failures: dict[NodeId, StepFailed] = {}
        """By node ID, why a recorded server cannot be used. This includes nodes that have since left the cluster."""
        self.is_remembered = is_remembered
        """Whether a later command will find these servers even if the user does not name them."""
        self._connector = connector
        self._unreached = recorded
        self._observer: Member | None = None

    async def reconnect(self) -> None:
        """Log in to the recorded servers that are not connected yet, and add their nodes to `members`.

        A later call retries only the servers that were unreachable. Repeating a wrong sudo password could lock the account.
        """
        members, failures = await _connect_recorded_servers(self._connector, self._unreached)
        self.members += members
        self.failures = {id: it for id, it in self.failures.items() if id not in self._unreached} | failures
        self._unreached = {id: self._unreached[id] for id, it in failures.items() if isinstance(it, ConnectionLost)}

    @property
    def servers(self) -> list[Server]:
        return [member.server for member in self.members]

    async def claim(self) -> None:
        """Stop any other command that is changing a member."""
        await for_each(self.servers, Server.claim)

    async def read_state(self) -> ClusterState | None:
        """Return the nodes as the leader sees them now, or None if no manager has a leader."""
        managers = [member for member in self.members if member.is_manager]
        for member in sorted(managers, key=lambda member: member is not self._observer):
            # Without a leader, `node ls` would wait for one.
            status = await read_status(member)
            if status is not None and status.has_leader:
                self._observer = member
                if (nodes := await self.ask(list, "node", "ls")) is not None:
                    return parse_nodes(nodes, status.learners)
        return None

    async def require_state(self) -> ClusterState:
        """Return the nodes as the leader sees them now. Raise `SwarmError` if no manager has a leader."""
        if (state := await self.read_state()) is not None:
            return state
        self.require_manager()
        hint = "run `swarm status` on the managers; if an upgrade broke them, run `swarm cluster upgrade --undo`"
        refusal = SwarmError(ErrorCode.UNAVAILABLE, "the managers have no leader", {"hint": hint})
        raise ExceptionGroup("the cluster does not answer", [refusal, *self.failures.values()])

    def require_manager(self) -> None:
        """Raise `SwarmError` unless a member is a manager."""
        if not any(member.is_manager for member in self.members):
            refusal = refuse("none of the servers that could be reached is a manager", _NAME_SERVERS)
            raise_failures([*self.failures.values(), refusal])

    @property
    def observer(self) -> Member:
        """The manager that is asked about the cluster: the one that answered the last `read_state`."""
        assert self._observer is not None
        return self._observer

    async def ask(self, parse: Callable[[Any], T], *arguments: str) -> T | None:
        """Return the parsed output of a `swarm` command on the observer, or None if it could not answer."""
        with suppress(ConnectionLost):
            return await query(self.observer.server, parse, *arguments)
        return None

    async def read_services(self) -> tuple[ServiceState, ...] | None:
        """Return the services that are not jobs, or None if the observer could not answer."""
        services = await self.ask(list, "svc", "ls")
        if not services:
            return None if services is None else ()
        return await self.ask(lambda tasks: parse_services(services, tasks), "task", "ls")

    def find_member(self, node_id: str) -> Member | None:
        return next((member for member in self.members if member.node_id == node_id), None)

    def list_missing(self, state: ClusterState, node_ids: Collection[str]) -> list[SwarmError]:
        """Return a failure, with its remedy, for each of these nodes whose server has not been reached."""
        missing = []
        for node in state.nodes:
            if node.id in node_ids and self.find_member(node.id) is None:
                failure = self.failures.get(NodeId(node.id))
                text = f"the SSH destination of node {node.name} is unknown"
                hint = _NAME_SERVERS
                if failure is not None:
                    text, hint = f"node {node.name}: {failure.text}", failure.remedy
                if node.is_absent:
                    hint += f"; if the node is gone for good, run `swarm node rm --force {node.id}`"
                missing.append(refuse(text, hint))
        return missing

    def require_members(self, state: ClusterState, node_ids: Collection[str]) -> list[Member]:
        """Return the members with these IDs. Raise the failures of `list_missing`, if there are any."""
        raise_failures(self.list_missing(state, node_ids))
        return [member for member in self.members if member.node_id in node_ids]


def refuse(text: str, hint: str) -> SwarmError:
    """Return the error for something that keeps a command from continuing."""
    return SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint} if hint else None)


@asynccontextmanager
async def open_cluster(
    arguments: Sequence[str], sudo_password: str | None, *, is_plan: bool = False
) -> AsyncIterator[Cluster]:
    """Connect to the named servers, and to the other known servers of their cluster. Without arguments, the cluster is
    that of the current context. The context records the named servers, unless `is_plan` is set.
    """
    with report_usage_errors():
        destinations = list(dict.fromkeys(map(parse_destination, arguments)))
    async with open_connector(sudo_password) as connector:
        named = await _identify_named_servers(await connector.connect(destinations))
        cluster_id = next((node.cluster_id for node in named.values()), "")
        context = inventory.choose_inventory(cluster_id)
        members = [_build_member(server, node) for server, node in named.items()]
        recorded = {
            node_id: destination
            for node_id, destination in inventory.load_destinations(context, cluster_id).items()
            if destination not in destinations and all(member.node_id != node_id for member in members)
        }
        if not members and not recorded:
            hint = "unset SWARM_SOCKET, and select the cluster's context" if os.environ.get("SWARM_SOCKET") else ""
            raise refuse("the SSH destinations of the cluster's servers are unknown", hint or _NAME_SERVERS)
        cluster = Cluster(connector, members, recorded, is_remembered=context == inventory.choose_inventory())
        await cluster.reconnect()
        if (state := await cluster.read_state()) is not None:
            remedy = "leave it out, or join it again with `swarm node add`"
            removed = [member for member in members if state.find_node(member.node_id) is None]
            raise_failures([refuse(f"{it.server} runs a node that is not in the cluster", remedy) for it in removed])
            cluster.members = [member for member in cluster.members if state.find_node(member.node_id) is not None]
        if members and not is_plan:
            inventory.record_destinations(context, {it.node_id: it.server.destination for it in members}, cluster_id)
        yield cluster


def _build_member(server: Server, node: LocalNode) -> Member:
    return Member(server, node.id, node.name or str(server), node.role is Role.MANAGER)


async def _identify_named_servers(servers: Sequence[Server]) -> dict[Server, LocalNode]:
    """Return the node of each server. Refuse unless they are different nodes of one cluster."""
    nodes: dict[Server, LocalNode] = {}
    refusals = []
    for server, facts in zip(servers, await survey_servers(servers), strict=True):
        node = facts.node
        if node is None:
            refusals.append(refuse(f"{server} has no node in /var/lib/swarm", "leave it out, or run `swarm node add`"))
        elif facts.lacks_command:
            refusals.append(refuse(describe_missing_command(facts.server), ""))
        elif facts.has_broken_python:
            refusals.append(refuse(f"{server}: {BROKEN_PYTHON}", REPAIR_REMEDY))
        elif twin := next((other for other in nodes if nodes[other].id == node.id), None):
            refusals.append(refuse(f"{twin} and {server} run the same node", "name each server once"))
        elif stranger := next((other for other in nodes if nodes[other].cluster_id != node.cluster_id), None):
            refusals.append(refuse(f"{stranger} and {server} are in different clusters", "name one cluster's servers"))
        else:
            nodes[server] = node
    raise_failures(refusals)
    return nodes


async def _connect_recorded_servers(
    connector: Connector, recorded: dict[NodeId, Destination]
) -> tuple[list[Member], dict[NodeId, StepFailed]]:
    """Log in to each node's recorded server. Return the members that were found, and a failure for each other node."""
    login_failures: list[StepFailed] = []
    servers = await connector.connect(list(recorded.values()), login_failures)
    node_ids = {str(destination): node_id for node_id, destination in recorded.items()}
    failures = {node_ids[failure.server]: failure for failure in login_failures}
    members = []
    for server, facts in zip(servers, await survey_servers(servers), strict=True):
        node_id = node_ids[str(server.destination)]
        if facts.has_broken_python:
            failures[node_id] = StepFailed(server, "asking the node", "", REPAIR_REMEDY, BROKEN_PYTHON)
        elif facts.node is not None and facts.node.id == node_id:
            members.append(_build_member(server, facts.node))
        else:
            cause = "it runs no node" if facts.node is None else f"it runs another node, {facts.node.name}"
            failures[node_id] = StepFailed(server, "identifying the node", "", _NAME_SERVERS, cause)
    return members, failures
