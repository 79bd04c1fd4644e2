"""Asks every manager whether the users' SSH keys work there, for `swarm user` and `swarm doctor`."""

from __future__ import annotations

from collections.abc import Container

import trio

from swarm.actors.context import ManagerContext
from swarm.model.ids import NodeId
from swarm.model.store.node_names import format_node_name
from swarm.model.users import SshAccountProblem
from swarm.plan.nodes.manager_addresses import map_manager_addresses
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.users import SSH_ACCOUNT_ACTOR_NAME, CheckSshAccount, SshAccountView

CHECK_TIMEOUT_S = 10.0


async def check_ssh_accounts(
    manager: ManagerContext, skipped_ids: Container[NodeId] = ()
) -> tuple[SshAccountView, ...]:
    """Have each manager install the current keys, and return the results, sorted by the managers' names."""
    results: list[SshAccountView] = []

    async def check(node_id: NodeId) -> None:
        name, actor = (
            format_node_name(manager.view(), node_id),
            manager.node.find_actor(node_id, SSH_ACCOUNT_ACTOR_NAME),
        )
        result = SshAccountView(name, has_answered=False)
        try:
            if actor is not None:
                problem: SshAccountProblem | None = await actor.ask(CheckSshAccount(), timeout_s=CHECK_TIMEOUT_S)
                result = SshAccountView(name, problem)
        except SwarmError:
            pass  # The manager installs the keys when it has caught up.
        results.append(result)

    async with trio.open_nursery() as nursery:
        for node_id in sorted(map_manager_addresses(manager.view().nodes())):
            if node_id not in skipped_ids:
                nursery.start_soon(check, node_id)
    return tuple(sorted(results, key=lambda result: result.node))
