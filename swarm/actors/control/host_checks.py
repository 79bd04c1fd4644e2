"""Asks the nodes what their hosts have, and stores which sources of bind mounts they lack."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress

from swarm.actors.context import ManagerContext
from swarm.actors.node_calls import ask_nodes
from swarm.actors.store.messages import ProposeChanges
from swarm.model.changes import Transaction
from swarm.model.ids import NodeId
from swarm.model.reports.host_checks import PathFacts, compute_paths_timeout_s
from swarm.model.specs import ServiceSpec
from swarm.model.users import User
from swarm.plan.nodes import host_paths
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.host_checks import CheckPaths

TRANSIT_S = 2.0
"""Seconds that the leader waits beyond the nodes' own timeout. Nothing is known about a node that takes longer."""
STORE_REQUEST_TIMEOUT_S = 10.0


async def fetch_path_facts(manager: ManagerContext, paths: Mapping[NodeId, Sequence[str]]) -> dict[NodeId, PathFacts]:
    """Ask each node for its paths, and return the replies of the nodes that responded."""
    facts: dict[NodeId, PathFacts] = {}
    requests = {id: CheckPaths(tuple(wanted)) for id, wanted in paths.items() if wanted}
    if requests:
        timeout_s = compute_paths_timeout_s(max(map(len, paths.values()))) + TRANSIT_S
        await ask_nodes(manager, requests, facts.__setitem__, timeout_s=timeout_s, total_timeout_s=timeout_s)
    return facts


async def fetch_source_facts(manager: ManagerContext, specs: Iterable[ServiceSpec]) -> dict[NodeId, PathFacts]:
    """Ask every node that runs containers for the paths of these specs, which must have been authorized."""
    paths = host_paths.list_checked_paths(specs)
    nodes = host_paths.list_tracked_nodes(manager.view()) if paths else ()
    return await fetch_path_facts(manager, {node.id: paths for node in nodes})


async def store_path_facts(
    manager: ManagerContext, facts: Mapping[NodeId, PathFacts], specs: Collection[ServiceSpec], term: int | None = None
) -> None:
    """Store the nodes' replies about the paths of `specs`."""
    await propose_path_records(manager, host_paths.record_path_facts(manager.view(), facts, specs), term)


async def locate_new_paths(manager: ManagerContext, user: User, spec: ServiceSpec) -> None:
    """Store which nodes lack the paths that a service is about to need, so that its first tasks avoid those nodes."""
    old = manager.view().get_service_by_name(spec.name)
    known = host_paths.list_checked_paths([] if old is None else [old.spec])
    if host_paths.may_bind(user) and set(host_paths.list_checked_paths([spec])).difference(known):
        await store_path_facts(manager, await fetch_source_facts(manager, [spec]), [spec])


async def propose_path_records(manager: ManagerContext, updates: Sequence[Transaction], term: int | None) -> None:
    """Commit updates of the nodes' paths. A failure is ignored, because the `host-paths` actor asks again."""
    if updates:
        with suppress(SwarmError):
            request = ProposeChanges(tuple(updates), term, audit=None)
            await manager.store.ask(request, timeout_s=STORE_REQUEST_TIMEOUT_S)
