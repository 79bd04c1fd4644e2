"""Lets Docker's clients on a manager reach the containers of other nodes: `docker exec`, `cp`, `top`, `logs`, `inspect`.

Their requests go to the engine of the container's node, through the connections that the nodes have. The container may also be
called `web.2`, as for `swarm exec`. One of this node's own engine with the same name comes first. Names without a dot are left to
others: `docker inspect web` shows the service.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from functools import partial
from urllib.parse import quote, unquote

from attrs import define, evolve, field

from swarm.actors.control.slices import in_slices
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.engine import EngineBackend, Got
from swarm.actors.exec.exec import task_named
from swarm.actors.exec.tunnel import dial_engine_of
from swarm.http.values import Answer, HttpRequest, Refusal
from swarm.model.ids import NodeId
from swarm.model.objects import Task
from swarm.model.store.view import StoreView
from swarm.plan.exec import runs
from swarm.plan.slices import Slices
from swarm.runtime.errors import SwarmError

READS = frozenset({"json", "top", "logs", "stats", "changes", "archive", "exec"})
"""What clients may do with a container elsewhere: everything that does not decide about its life, which is the cluster's."""
ID_MIN = 12
"""Characters of a container's id that name it beyond doubt."""
PROGRAMS_MAX = 1000
"""Programs whose node is remembered, the latest ones. A client starts one right after it was made."""
TASKS_PER_SLICE = 1000


@define(eq=False)
class Elsewhere:
    """Finds the engine for a request about a container, or about a program in one."""

    cluster: ClusterClient
    own: EngineBackend
    _backends: dict[NodeId, EngineBackend] = field(factory=dict)
    programs: OrderedDict[str, NodeId] = field(factory=OrderedDict)
    """The nodes of the latest programs."""

    async def answer(self, request: HttpRequest) -> Answer | None:
        """The answer of another node's engine; None for a request that is not for one."""
        parts = request.path.split("/")
        if parts[1] == "exec" and len(parts) == 4 and (node_id := self.programs.get(parts[2])) is not None:
            return await self.engine_of(node_id).hand_over(request)
        if parts[1] != "containers" or len(parts) != 4 or parts[3] not in READS:
            return None
        name = unquote(parts[2])
        task = await self.task(name)
        if task is None:
            return None
        theirs = await self.own.ask("GET", f"/containers/{quote(name, safe='')}/json")
        if isinstance(theirs, Got) and theirs.status != 404:
            return None
        request = in_container(request, task)
        if parts[3] != "exec":
            return await self.engine_of(task.node_id).hand_over(request)
        return await self.make_program(request, task.node_id)

    async def make_program(self, request: HttpRequest, node_id: NodeId) -> Answer:
        """Have the node's engine prepare a program, and remember where that is."""
        engine = self.engine_of(node_id)
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        made = await engine.ask("POST", await engine.target(request), (("Content-Type", "application/json"),), body)
        if isinstance(made, Refusal):
            return made
        if made.status < 300:
            self.programs[json.loads(made.body)["Id"]] = node_id
            if len(self.programs) > PROGRAMS_MAX:
                self.programs.popitem(last=False)
        return made.response

    def engine_of(self, node_id: NodeId) -> EngineBackend:
        """A node's engine."""
        node = self.cluster.node
        if node_id == node.node_id:
            return self.own
        return self._backends.setdefault(node_id, EngineBackend(partial(dial_engine_of, node, node_id)))

    async def task(self, name: str) -> Task | None:
        """The task that the name means here; None on a worker, and for what is no container."""
        manager = self.cluster.find_manager()
        if manager is None:
            return None
        view = manager.view()
        found = await in_slices(_with_container(view, name))
        if found is None and "." in name:
            try:
                found = task_named(view, name, manager.node_id)
            except SwarmError:
                return None
        return found if found is not None and runs(found) and len(found.status.handle) == 64 else None


def in_container(request: HttpRequest, task: Task) -> HttpRequest:
    """The same request for the container of this task, by its whole id."""
    place = f"/containers/{task.status.handle}/{request.path.rpartition('/')[2]}"
    return evolve(request, path=place, target=request.target.replace(request.path, place, 1))


def _with_container(view: StoreView, name: str) -> Slices[Task | None]:
    """The task whose container's id begins so."""
    if len(name) >= ID_MIN and not set(name) - set("0123456789abcdef"):
        for number, task in enumerate(tuple(view.tasks()), 1):
            if task.status.handle.startswith(name):
                return task
            if number % TASKS_PER_SLICE == 0:
                yield
    return None
