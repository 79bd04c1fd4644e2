"""Answers the requests of one person's connection to Docker's API, as `rights.py` has it.

An admin gets what the manager's own socket answers. Others get the cluster's part, and of engines only the containers of tasks.
All changes become the messages that `swarm` sends, in the person's name.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any
from urllib.parse import unquote

from attrs import define, evolve, field

from swarm.actors.control.permissions import permit, person_of, require_own
from swarm.actors.engine_api.cluster.answers import is_on
from swarm.actors.engine_api.elsewhere import PROGRAMS_MAX, Elsewhere, in_container
from swarm.actors.engine_api.engine import Got
from swarm.actors.engine_api.front import Front
from swarm.actors.engine_api.people.rights import Way, admit
from swarm.actors.engine_api.people.seen import MARK, is_seen_event, seen
from swarm.actors.engine_api.refusals import refusal_of
from swarm.actors.engine_api.versions import wrong_version
from swarm.ca.identity import Peer
from swarm.docker_api.containers import containers
from swarm.docker_api.filters import read_filters
from swarm.executors.programs import Copy, Program
from swarm.http.client import BadAnswer, read
from swarm.http.values import Answer, HttpRequest, ReadBody, Refusal, Response, json_of, json_response
from swarm.model.ids import TaskId
from swarm.model.objects import Task
from swarm.model.people import Access, Person, owns
from swarm.model.quote import brief
from swarm.plan.programs import command_text
from swarm.runtime.errors import SwarmError
from swarm.wire.messages.programs import RunProgram

NO_MOUNTS: dict[str, Any] = {"Mounts": [], "HostConfig": {}}
"""In an inspected container of others, whose mounts name its secrets."""


@define(eq=False)
class Programs:
    """Who has made which program, so that nobody reads another's. The latest ones."""

    elsewhere: Elsewhere
    _owners: OrderedDict[str, str] = field(factory=OrderedDict)

    def own(self, program: str, person: Person) -> None:
        self._owners[program] = person.name
        if len(self._owners) > PROGRAMS_MAX:
            self._owners.popitem(last=False)

    def is_of(self, program: str, person: Person) -> bool:
        return self._owners.get(program) == person.name


@define(eq=False)
class PersonsFront:
    """`front` answers in the person's name. `note` records a program that they run in a task."""

    peer: Peer
    front: Front
    programs: Programs
    note: Callable[[TaskId, str], None]

    async def answer(self, request: HttpRequest) -> Answer:
        """The answer to the client. A refusal says who may."""
        answer: Answer | None = wrong_version(request.version)
        if answer is None:
            try:
                answer = await self._answer(request)
            except SwarmError as error:
                answer = refusal_of(error)
        return self.front.dressed(answer)

    async def _answer(self, request: HttpRequest) -> Answer:
        person = person_of(await self.programs.elsewhere.cluster.view(), self.peer)
        entry = admit(person, request.method, request.path)
        is_admin, way = person.access is Access.ADMIN, None if entry is None else entry.way
        if way is Way.TASK and (found := await self._in_task(request, person, is_admin)) is not None:
            return found
        if way is Way.PROGRAM and (found := await self._program(request, person, is_admin)) is not None:
            return found
        if entry is None or is_admin or way is Way.NODE:
            return await self.front.choose(request)
        if way is Way.CONTAINERS:
            return await self._containers(request)
        return await _seen(person, entry.pattern, await self.front.ask_cluster(request))

    async def _containers(self, request: HttpRequest) -> Answer:
        filters = read_filters(request.value("filters"), "id", "name", "label", "status")
        cluster = self.programs.elsewhere.cluster
        with_ended = is_on(request, "all") or "status" in filters
        found = [*containers(await cluster.view(), filters, cluster.node.clock.now(), with_ended=with_ended)]
        limit = request.value("limit")
        return json_response(found[: int(limit)] if limit.isdecimal() and int(limit) else found)

    # --- containers of tasks -----------------------------------------------------------------------------------------
    async def _in_task(self, request: HttpRequest, person: Person, is_admin: bool) -> Answer | None:
        """What the task's engine answers. None for an admin's request about another container."""
        elsewhere, name = self.programs.elsewhere, unquote(request.path.split("/")[2])
        task = await elsewhere.task(name)
        if task is None:
            return None if is_admin else Refusal(404, f"No such container: {brief(name)} is none of a running task")
        request, verb = in_container(request, task), request.path.rpartition("/")[2]
        if verb == "exec":
            return await self._make_program(request, person, task)
        view = await elsewhere.cluster.view()
        if verb in ("archive", "top"):  # the latter takes options of `ps`, which shows variables, too
            path = request.value("path")
            permit(view, person, RunProgram(task.id, Copy(path, is_written=request.method == "PUT"), ""))
        service = view.service(task.service_id)
        if verb != "json" or (service is not None and owns(person, service.spec.name)):
            return await elsewhere.engine_of(task.node_id).hand_over(request)
        engine = elsewhere.engine_of(task.node_id)
        got = await engine.ask("GET", await engine.target(request))
        if not isinstance(got, Got) or got.status != 200:
            return got.response if isinstance(got, Got) else got
        return json_response(got.value | NO_MOUNTS)

    async def _make_program(self, request: HttpRequest, person: Person, task: Task) -> Answer:
        body = await request.body.read()
        if isinstance(body, Refusal):
            return body
        try:
            wanted = json.loads(body)
            command = tuple(map(str, wanted["Cmd"]))
            program = Program(command, privileged=bool(wanted.get("Privileged")))
        except (ValueError, RecursionError, KeyError, TypeError, AttributeError):
            return Refusal(400, "the request's body names no command: Cmd is a list of texts")
        elsewhere = self.programs.elsewhere
        permit(await elsewhere.cluster.view(), person, RunProgram(task.id, program, ""))
        made = await elsewhere.make_program(evolve(request, body=ReadBody(body)), task.node_id)
        if isinstance(made, Response) and made.status < 300:
            self.programs.own(json_of(made)["Id"], person)
            self.note(task.id, command_text(command))
        return made

    async def _program(self, request: HttpRequest, person: Person, is_admin: bool) -> Answer | None:
        """What the engine answers in which this person has made the program."""
        elsewhere, program = self.programs.elsewhere, request.path.split("/")[2]
        node_id = elsewhere.programs.get(program) if self.programs.is_of(program, person) else None
        if node_id is not None:
            return await elsewhere.engine_of(node_id).hand_over(request)
        return None if is_admin else Refusal(404, f"No such exec instance: {brief(program)}")


async def _seen(person: Person, pattern: str, answer: Answer) -> Answer:
    """The cluster's answer without what this person may not see."""
    if not isinstance(answer, Response) or answer.status != 200:
        return answer
    if pattern == "/events":
        assert not isinstance(answer.body, bytes), "events are a stream"
        return evolve(answer, body=_seen_events(person, answer.body))
    if pattern not in ("/secrets", "/secrets/{id}", "/services", "/services/{id}", "/tasks", "/tasks/{id}"):
        return answer
    try:
        body = await read(answer)
    except BadAnswer as error:
        return Refusal(413, f"{error}; ask for less with filters")
    if pattern == "/secrets/{id}":
        require_own(person, json.loads(body)["Spec"]["Name"])
    if pattern != "/secrets" and MARK not in body:
        return evolve(answer, body=body)
    return json_response(seen(person, pattern, json.loads(body)))


async def _seen_events(person: Person, parts: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    """Each part has whole lines."""
    async with aclosing(parts):
        async for part in parts:
            lines = part.splitlines(keepends=True)
            yield b"".join(line for line in lines if is_seen_event(person, json.loads(line)))
