"""Lets Docker clients on a manager reach containers on other nodes: `docker exec`, `cp`, `top`, `logs` and `inspect`.

Requests are forwarded to the engine on the container's node over the existing connections between nodes. A container
can also be specified by a task name such as `web.2`, as with `swarm exec`. A local container with the same name takes
precedence. Names without a dot are not treated as task names, so `docker inspect web` still shows the service.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from functools import partial
from urllib.parse import quote, unquote

from attrs import define, evolve, field

from swarm.actors.control.slices import run_in_slices
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.engine import EngineBackend, EngineResponse, RemoteEngineBackend
from swarm.actors.exec.exec import resolve_exec_task
from swarm.actors.exec.tunnel import dial_remote_engine
from swarm.docker_api.bridges import derive_bridges, translate_container
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, json_response
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.store.view import StoreView
from swarm.plan.exec import can_exec
from swarm.plan.slices import Slices
from swarm.runtime.errors import SwarmError

FORWARDED_OPERATIONS = frozenset({"json", "top", "logs", "stats", "changes", "archive", "exec"})
"""The operations allowed on a remote container: everything except lifecycle changes, which the cluster controls."""
ID_PREFIX_LENGTH_MIN = 12
"""The minimum length of a container ID prefix that is considered unambiguous."""
EXEC_INSTANCES_MAX = 1000
"""The maximum number of recent exec instances for which the node is remembered. Only recent instances matter, because
clients start an instance right after creating it.
"""
TASKS_SCANNED_PER_SLICE = 1000


@define(eq=False)
class RemoteContainers:
    """A router that sends requests about a task's container, or an exec instance in it, to the engine on the right node."""

    cluster: ClusterClient
    own: EngineBackend
    _backends: dict[NodeId, EngineBackend] = field(factory=dict)
    programs: OrderedDict[str, NodeId] = field(factory=OrderedDict)
    """The node of each recent exec instance, by exec ID."""

    async def forward_request(self, request: HttpRequest) -> HandlerResult | None:
        """Forward a request about a task's container to the engine on the task's node. Return None if the request does
        not concern a task's container.
        """
        parts = request.path.split("/")
        if parts[1] == "exec" and len(parts) == 4 and (node_id := self.programs.get(parts[2])) is not None:
            return await self.get_engine(node_id).hand_over(request)
        if parts[1] != "containers" or len(parts) != 4 or parts[3] not in FORWARDED_OPERATIONS:
            return None
        name = unquote(parts[2])
        task = await self.find_task(name)
        if task is None:
            return None
        # A local container with this name takes precedence.
        local = await self.own.ask("GET", f"/containers/{quote(name, safe='')}/json")
        if isinstance(local, EngineResponse) and local.status != 404:
            return None
        request = retarget_request(request, task)
        if parts[3] == "json" and request.method == "GET":
            return await self.inspect_container(request, task.node_id)
        if parts[3] != "exec":
            return await self.get_engine(task.node_id).hand_over(request)
        return await self.create_exec(request, task.node_id)

    async def inspect_container(self, request: HttpRequest, node_id: NodeId) -> HandlerResult:
        """Inspect a container on the node's engine, and replace its bridges with the cluster's networks."""
        manager = self.cluster.find_manager()  # None if this node was demoted during the request
        bridges = {} if manager is None else derive_bridges(manager.view().networks.all())
        engine = self.get_engine(node_id)
        # There is no timeout, because `docker inspect --size` can take arbitrarily long.
        response = await engine.ask("GET", await engine.negotiate_target(request), timeout_s=None)
        if isinstance(response, HttpRejection):
            return response
        if response.status != 200:
            return response.response
        return json_response(translate_container(response.value, bridges))

    async def create_exec(self, request: HttpRequest, node_id: NodeId) -> HandlerResult:
        """Create an exec instance on the node's engine, and remember the node for the requests that follow."""
        engine = self.get_engine(node_id)
        body = await request.body.read()
        if isinstance(body, HttpRejection):
            return body
        response = await engine.ask(
            "POST", await engine.negotiate_target(request), (("Content-Type", "application/json"),), body
        )
        if isinstance(response, HttpRejection):
            return response
        if response.status < 300:
            self.programs[json.loads(response.body)["Id"]] = node_id
            if len(self.programs) > EXEC_INSTANCES_MAX:
                self.programs.popitem(last=False)
        return response.response

    def get_engine(self, node_id: NodeId) -> EngineBackend:
        """Return the backend for a node's Docker Engine."""
        node = self.cluster.node
        if node_id == node.node_id:
            return self.own
        return self._backends.setdefault(node_id, RemoteEngineBackend(partial(dial_remote_engine, node, node_id)))

    async def find_task(self, name: str) -> Task | None:
        """Return the running container task with this name or container ID. Return None if there is no such task, or if
        this node is a worker.
        """
        manager = self.cluster.find_manager()
        if manager is None:
            return None
        view = manager.view()
        task = await run_in_slices(_find_task_by_container_id(view, name))
        if task is None and "." in name:
            try:
                task = resolve_exec_task(view, name, manager.node_id)
            except SwarmError:
                return None
        return task if task is not None and can_exec(task) and len(task.status.handle) == 64 else None


def retarget_request(request: HttpRequest, task: Task) -> HttpRequest:
    """Return the request rewritten to address this task's container by its full ID."""
    path = f"/containers/{task.status.handle}/{request.path.rpartition('/')[2]}"
    return evolve(request, path=path, target=request.target.replace(request.path, path, 1))


def _find_task_by_container_id(view: StoreView, name: str) -> Slices[Task | None]:
    """Find the task whose container ID starts with `name`, scanning in slices."""
    if len(name) >= ID_PREFIX_LENGTH_MIN and not set(name) - set("0123456789abcdef"):
        for number, task in enumerate(tuple(view.tasks()), 1):
            if task.status.handle.startswith(name):
                return task
            if number % TASKS_SCANNED_PER_SLICE == 0:
                yield
    return None
