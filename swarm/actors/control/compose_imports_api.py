"""Handles the leader's part of `swarm import compose`. The decisions are in `plan/requests/compose_imports.py`."""

from __future__ import annotations

from typing import TypeVar

import trio

from swarm.actors.control.requests import OperatorApiActor
from swarm.actors.node_calls import CONCURRENT_NODES_MAX, NodeNotConnected, ask_node
from swarm.model.changes import Transaction
from swarm.model.compose_projects import ComposeProject, HostPath, ImportAction, StepStatus
from swarm.model.ids import NodeId
from swarm.model.objects import Node
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.requests import compose_imports
from swarm.plan.requests.lookup import find_node
from swarm.runtime.actor import handles
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.message import Request
from swarm.runtime.turn import Turn
from swarm.wire.messages import compose_imports as api

R = TypeVar("R")

NODE_TIMEOUT_S = 25.0
"""Seconds to wait for a node, which may first have to start its transfer process."""


class ComposeImportsApi(OperatorApiActor):
    """Request handlers that find a Compose project, and pass the steps of its import on to its node."""

    @handles(api.FindComposeProject)
    def find_compose_project(self, request: api.FindComposeProject, turn: Turn[api.ProjectSearch]) -> None:
        self.answer_in_job(turn, self._search_nodes, request)

    @handles(api.ReadProjectPath)
    def read_project_path(self, request: api.ReadProjectPath, turn: Turn[HostPath]) -> None:
        async def read() -> HostPath:
            compose_imports.require_searchable_node(await self._read_latest_view(), request.node_id)
            return await self._ask_project_node(request.node_id, api.ReadPathOnNode(request.path, request.wants_files))

        self.answer_in_job(turn, read)

    @handles(api.RunImportStep)
    def run_import_step(self, request: api.RunImportStep, turn: Turn[StepStatus]) -> None:
        self.answer_in_job(turn, self._run_import_step, request, self._get_author(turn))

    async def _search_nodes(self, request: api.FindComposeProject) -> api.ProjectSearch:
        view, limiter = await self._read_latest_view(), trio.CapacityLimiter(CONCURRENT_NODES_MAX)
        compose_imports.require_import_support(view)
        projects: list[ComposeProject] = []
        unsearched: list[str] = []

        async def search(node: Node) -> None:
            if not (reason := compose_imports.explain_unsearchable_node(node)):
                try:
                    async with limiter:
                        found = await self._ask_project_node(node.id, api.FindProjectOnNode(request.name))
                    projects.extend(compose_imports.add_node_details(view, node, it) for it in found.projects[:1])
                except SwarmError as error:
                    reason = error.text
            if reason:
                unsearched.append(f"{format_node_name(view, node.id)}: {reason}")

        nodes = [node for node in view.nodes() if "docker" in node.description.executors]
        async with trio.open_nursery() as nursery:
            for node in [find_node(view, request.node)] if request.node else nodes:
                nursery.start_soon(search, node)
        return api.ProjectSearch(tuple(sorted(projects, key=lambda it: it.hostname)), tuple(sorted(unsearched)))

    async def _run_import_step(self, request: api.RunImportStep, author: NodeId) -> StepStatus:
        view, node_id, step = await self._read_latest_view(), request.node_id, request.step
        compose_imports.require_searchable_node(view, node_id)
        on_node, staging_id = api.RunStepOnNode(step, request.is_follow_up), step.staging_id
        if step.action is not ImportAction.COPY:
            return await self._ask_project_node(node_id, on_node)
        if compose_imports.is_copy_committed(view, step.target, staging_id):
            return StepStatus(is_done=True)  # an earlier reply was lost
        grant = compose_imports.grant_copy(view, node_id, step.target, staging_id)

        async def decide(view: StoreView) -> tuple[Transaction, None]:
            return compose_imports.commit_copy(view, node_id, grant, self._clock.now(), self._manager.entropy), None

        status = await self._ask_project_node(node_id, on_node)
        if status.is_done:
            await self._commit_with_retry(decide, author)
        return status

    async def _ask_project_node(self, node_id: NodeId, request: Request[R]) -> R:
        try:
            return await ask_node(self._manager.node, node_id, request, timeout_s=NODE_TIMEOUT_S)
        except NodeNotConnected as error:
            raise SwarmError(ErrorCode.UNAVAILABLE, error.text) from None  # it may be restarting
