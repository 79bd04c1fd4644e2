"""Asks the nodes to create the missing sources of a deploy's bind mounts. `plan/blockers/directories.py` selects them."""

from __future__ import annotations

from collections.abc import Mapping

from swarm.actors.context import ManagerContext
from swarm.actors.control.host_checks import TRANSIT_S
from swarm.actors.node_calls import ask_nodes
from swarm.classes import frozen
from swarm.model.ids import NodeId
from swarm.model.reports.host_checks import CREATION_TIMEOUT_S, NewDirectory
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.host_checks import CreateDirectories


@frozen
class DirectoryOutcome:
    """The nodes' answers about the directories of one deploy."""

    accepted: Mapping[NodeId, tuple[NewDirectory, ...]]
    refusals: Mapping[str, str]
    """The nodes' reasons for refusing to create directories, by path."""

    @property
    def paths(self) -> dict[NodeId, list[str]]:
        return {id: [it.path for it in directories] for id, directories in self.accepted.items()}

    def describe(self, view: StoreView, *, is_plan: bool) -> list[str]:
        """Return a line for the user about each directory that was created, or with `is_plan`, would be created."""
        verb = "would create" if is_plan else "created"
        return [
            f"{verb} the empty directory {path} on {format_node_name(view, id)}"
            for id, paths in self.paths.items()
            for path in paths
        ]


async def request_directories(
    manager: ManagerContext, planned: Mapping[NodeId, tuple[NewDirectory, ...]], *, is_dry_run: bool
) -> DirectoryOutcome:
    """Ask each node to create its directories. With `is_dry_run`, the nodes only check whether they could."""
    replies: dict[NodeId, tuple[str, ...]] = {}
    if requests := {id: CreateDirectories(it, is_dry_run) for id, it in planned.items() if it}:
        timeout_s = CREATION_TIMEOUT_S + TRANSIT_S
        await ask_nodes(manager, requests, replies.__setitem__, timeout_s=timeout_s, total_timeout_s=timeout_s)
    refusals: dict[str, str] = {}
    for id, directories in planned.items():
        reasons = dict(zip(directories, replies.get(id, ()), strict=False))
        refusals |= {it.path: why for it in directories if (why := reasons.get(it, "its node did not answer"))}
    accepted = {id: tuple([it for it in directories if it.path not in refusals]) for id, directories in planned.items()}
    return DirectoryOutcome(accepted, refusals)


async def create_directories(manager: ManagerContext, checked: DirectoryOutcome) -> None:
    """Create the directories that the nodes agreed to create in a dry run. Raises `SwarmError`."""
    outcome = await request_directories(manager, checked.accepted, is_dry_run=False)
    for path, reason in outcome.refusals.items():
        text = f"nothing was deployed: {path} was not created, because {reason}"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": "create the directory on its node, and deploy again"})
