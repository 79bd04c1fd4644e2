"""Answers the requests of one person's connection to Docker's API, as `rights.py` has it.

An admin gets what the manager's own socket answers. Others get the cluster's part, and of engines only the containers of tasks.
All changes become the messages that `swarm` sends, in the person's name. What others send never reaches an engine:
`user_requests.py` makes a new request from the fields that were checked.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import unquote

from attrs import define, field, frozen

from swarm.actors.control.user_permissions import permit, person_of
from swarm.actors.engine_api.cluster.answers import is_on
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.dispatch import Front
from swarm.actors.engine_api.engine import EngineBackend, Got
from swarm.actors.engine_api.refusals import refusal_of
from swarm.actors.engine_api.remote_containers import PROGRAMS_MAX, Elsewhere
from swarm.actors.engine_api.user_requests import (
    BODY_BYTES_MAX,
    EXEC_CREATE,
    EXEC_START,
    REGISTRY_LOGIN,
    Parser,
    build_program,
    parse_fields,
    rebuild_request,
)
from swarm.actors.engine_api.users.inspection import filter_container, filter_exec
from swarm.actors.engine_api.users.rights import Way, admit
from swarm.actors.engine_api.versions import wrong_version
from swarm.ca.identity import Peer
from swarm.docker_api.containers import containers
from swarm.docker_api.filters import read_filters
from swarm.executors.exec import Copy, Program
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_of, json_response
from swarm.model.ids import Instant, TaskId
from swarm.model.objects import Task
from swarm.model.store.node_names import task_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import brief
from swarm.model.users import Person
from swarm.plan.exec import command_text
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.exec import RunProgram
from swarm.wire.routing.audit_rules import Operation, describe_exec


@frozen
class _Exec:
    """An exec instance, and the request that authorized it."""

    owner: tuple[str, Instant]
    """The user's name and creation time. A later user of the same name does not inherit the instance."""
    request: RunProgram


@define(eq=False)
class Programs:
    """Remembers who created the latest exec instances, so that nobody else starts or inspects them."""

    elsewhere: Elsewhere
    _instances: OrderedDict[str, _Exec] = field(factory=OrderedDict)

    def add(self, exec_id: str, person: Person, request: RunProgram) -> None:
        self._instances[exec_id] = _Exec((person.name, person.created_at), request)
        if len(self._instances) > PROGRAMS_MAX:
            self._instances.popitem(last=False)

    def find_request(self, exec_id: str, person: Person) -> RunProgram | None:
        """Return the request with which this user created the instance, or None if they did not."""
        found = self._instances.get(exec_id)
        return found.request if found is not None and found.owner == (person.name, person.created_at) else None


@define(eq=False)
class PersonsFront:
    """`front` answers in the person's name. `note` records a program that they run in a task."""

    peer: Peer
    front: Front
    programs: Programs
    note: Callable[[TaskId, str], None]
    cluster: ClusterClient
    """The cluster as this user reaches it."""

    async def answer(self, request: HttpRequest) -> Answer:
        """The answer to the client. A refusal says who may."""
        answer: Answer | None = wrong_version(request.version)
        if answer is None:
            try:
                answer = await self._answer(request)
            except SwarmError as error:
                # Denials of the cluster's messages do not get here: the router has recorded them, and `front` has answered.
                if error.code is ErrorCode.DENIED:
                    self.cluster.record_refusal(await self._describe(request), error)
                answer = refusal_of(error)
        return self.front.dressed(answer)

    async def _describe(self, request: HttpRequest) -> Operation:
        """Describe a denied request for the audit log."""
        parts = request.path.split("/")
        task = await self.programs.elsewhere.task(unquote(parts[2])) if parts[1] == "containers" and parts[3:] else None
        objects = () if task is None else (f"task/{task_name(self.cluster.manager.view(), task)}",)
        return Operation("docker.request", objects, f"{request.method} {request.path}")

    async def _answer(self, request: HttpRequest) -> Answer:
        view = await self.programs.elsewhere.cluster.view()
        person = person_of(view, self.peer)
        entry = admit(person, request.method, request.path)
        if entry is None:  # an admin
            return await self.front.choose(request)
        match entry.way:
            case Way.TASK:
                return await self._answer_for_task(request, entry.pattern, view, person)
            case Way.PROGRAM:
                return await self._answer_for_exec(request, entry.pattern, view, person)
            case Way.ENGINE:
                return await self._ask_own_engine(request, entry.pattern)
            case Way.NODE:
                return await self.front.choose(rebuild_request(request, entry.pattern))
            case Way.CONTAINERS:
                return await self._containers(request)
            case Way.CLUSTER:
                return await self.front.ask_cluster(request)  # its handlers read a filtered view

    async def _ask_own_engine(self, request: HttpRequest, pattern: str) -> Answer:
        """Answer a request about images or registries."""
        name = unquote("/".join(request.path.split("/")[2:-1]))
        fields = await _read_fields(request, REGISTRY_LOGIN) if pattern == "/auth" else None
        return await self.programs.elsewhere.own.forward(rebuild_request(request, pattern, name, fields))

    async def _containers(self, request: HttpRequest) -> Answer:
        filters = read_filters(request.value("filters"), "id", "name", "label", "status")
        cluster = self.cluster
        with_ended = is_on(request, "all") or "status" in filters
        found = [*containers(await cluster.view(), filters, cluster.node.clock.now(), with_ended=with_ended)]
        limit = request.value("limit")
        return json_response(found[: int(limit)] if limit.isdecimal() and int(limit) else found)

    # --- containers of tasks -----------------------------------------------------------------------------------------
    async def _answer_for_task(self, request: HttpRequest, pattern: str, view: StoreView, person: Person) -> Answer:
        """Answer a request about a task's container. The engine gets the ID of the container that was authorized."""
        elsewhere, name = self.programs.elsewhere, unquote(request.path.split("/")[2])
        task = await elsewhere.task(name)
        if task is None:
            return Refusal(404, f"No such container: {brief(name)} does not belong to a running task")
        verb = pattern.rpartition("/")[2]
        if verb == "exec":
            return await self._create_exec(request, pattern, task, view, person)
        rebuilt, engine = rebuild_request(request, pattern, task.status.handle), elsewhere.engine_of(task.node_id)
        if verb == "json":
            return await _inspect(engine, rebuilt, partial(filter_container, person, view.spec_of(task)))
        if verb == "top":  # command lines may contain secrets
            permit(view, person, RunProgram(task.id, Program(("ps",)), ""))
        if verb == "archive":
            copy = Copy(rebuilt.value("path"), request.method == "PUT", rebuilt.value("copyUIDGID") == "1")
            permit(view, person, RunProgram(task.id, copy, ""))
            if request.method != "HEAD":
                await self.cluster.record_first(describe_exec("task", task_name(view, task), copy))
                self.note(task.id, f"copies files {'to' if copy.is_written else 'from'} {brief(copy.path)}")
            if copy.is_written:
                return await engine.upload(rebuilt, request.body)
        return await engine.forward(rebuilt)

    async def _create_exec(
        self, request: HttpRequest, pattern: str, task: Task, view: StoreView, person: Person
    ) -> Answer:
        fields = await _read_fields(request, EXEC_CREATE)
        program = build_program(fields)
        wanted = RunProgram(task.id, program, "")
        permit(view, person, wanted)
        await self.cluster.record_first(describe_exec("task", task_name(view, task), program))
        rebuilt = rebuild_request(request, pattern, task.status.handle, fields)
        made = await self.programs.elsewhere.make_program(rebuilt, task.node_id)
        if isinstance(made, Response) and made.status < 300:
            self.programs.add(json_of(made)["Id"], person, wanted)
            self.note(task.id, command_text(program.command))
        return made

    async def _answer_for_exec(self, request: HttpRequest, pattern: str, view: StoreView, person: Person) -> Answer:
        """Start, resize or inspect an exec instance that this user has created."""
        elsewhere, exec_id = self.programs.elsewhere, request.path.split("/")[2]
        wanted, node_id = self.programs.find_request(exec_id, person), elsewhere.programs.get(exec_id)
        if wanted is None or node_id is None:
            return Refusal(404, f"No such exec instance: {brief(exec_id)}")
        engine = elsewhere.engine_of(node_id)
        if pattern == "/exec/{id}/json":
            return await _inspect(engine, rebuild_request(request, pattern, exec_id), filter_exec)
        if pattern != "/exec/{id}/start":
            return await engine.forward(rebuild_request(request, pattern, exec_id))
        permit(view, person, wanted)  # the instance outlives the rights with which it was created
        fields = await _read_fields(request, EXEC_START)
        rebuilt = rebuild_request(request, pattern, exec_id, fields)
        return await engine.forward(rebuilt, has_stdin=not fields.get("Detach"))


async def _inspect(engine: EngineBackend, request: HttpRequest, filter_json: Callable[[Any], Any]) -> Answer:
    """Return the visible part of the engine's description of an object."""
    got = await engine.ask("GET", await engine.target(request))
    if not isinstance(got, Got):
        return got
    return json_response(filter_json(got.value)) if got.status == 200 else got.response


async def _read_fields(request: HttpRequest, known: Mapping[str, Parser]) -> dict[str, Any]:
    body = await request.body.read(BODY_BYTES_MAX)
    if isinstance(body, Refusal):
        raise SwarmError(ErrorCode.INVALID, body.text)
    return parse_fields(body, known)
