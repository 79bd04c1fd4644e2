"""Handles the requests on one user's Docker API connection, according to the rules in `rights.py`.

An admin gets the same API as on the manager's own socket. Other users get the cluster routes, and can only reach
containers that belong to tasks. All changes become the messages that `swarm` sends, on the user's behalf. A non-admin's
request never reaches an engine as sent: `user_requests.py` builds a new one from the validated fields.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any
from urllib.parse import unquote

from attrs import define, field

from swarm.actors.control.user_permissions import authenticate_peer, authorize_message, refuse_credential_request
from swarm.actors.engine_api.cluster.answers import is_flag_set
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.dispatch import ApiDispatcher
from swarm.actors.engine_api.engine import EngineBackend, EngineResponse
from swarm.actors.engine_api.refusals import to_http_rejection
from swarm.actors.engine_api.remote_containers import EXEC_INSTANCES_MAX, RemoteContainers
from swarm.actors.engine_api.user_requests import (
    BODY_BYTES_MAX,
    EXEC_CREATE_FIELDS,
    EXEC_START_FIELDS,
    REGISTRY_AUTH_FIELDS,
    FieldParser,
    build_exec_spec,
    parse_fields,
    rebuild_request,
)
from swarm.actors.engine_api.users.inspection import filter_container_inspection, filter_exec_inspection
from swarm.actors.engine_api.users.rights import RouteBackend, authorize_route, find_route_rule
from swarm.actors.engine_api.versions import check_api_version
from swarm.ca.identity import Peer
from swarm.classes import frozen
from swarm.docker_api.bridges import derive_bridges, translate_container
from swarm.docker_api.containers import render_containers
from swarm.docker_api.filters import parse_filters
from swarm.executors.exec import ExecSpec, FileCopySpec
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response, parse_json_response
from swarm.model.ids import Instant, TaskId
from swarm.model.objects import Task
from swarm.model.store.node_names import format_task_name
from swarm.model.store.view import StoreView
from swarm.model.text.quote import truncate_input
from swarm.model.users import User
from swarm.plan.exec import format_command
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.audit_rules import AuditOperation
from swarm.wire.messages.exec import RunExec, describe_exec


@frozen
class _ExecInstance:
    """An exec instance, and the request that authorized it."""

    owner: tuple[str, Instant]
    """The name and creation time of the user who created the exec instance. The creation time keeps a later user with
    the same name from inheriting the instance.
    """
    request: RunExec


@define(eq=False)
class ExecRegistry:
    """A record of who created each recent exec instance, so that no other user can start or inspect it."""

    elsewhere: RemoteContainers
    _instances: OrderedDict[str, _ExecInstance] = field(factory=OrderedDict)

    def add(self, exec_id: str, user: User, request: RunExec) -> None:
        self._instances[exec_id] = _ExecInstance((user.name, user.created_at), request)
        if len(self._instances) > EXEC_INSTANCES_MAX:
            self._instances.popitem(last=False)

    def find_request(self, exec_id: str, user: User) -> RunExec | None:
        """Return the request with which this user created the exec instance, or None if the user did not create it."""
        instance = self._instances.get(exec_id)
        return instance.request if instance is not None and instance.owner == (user.name, user.created_at) else None


@define(eq=False)
class UserApiDispatcher:
    """The dispatcher that authorizes one user's Docker API requests.

    `front` handles requests on the user's behalf. `note` records an exec process that the user runs in a task.
    """

    peer: Peer
    front: ApiDispatcher
    programs: ExecRegistry
    note: Callable[[TaskId, str], None]
    cluster: ClusterClient
    """The cluster client that acts on this user's behalf."""

    async def handle_request(self, request: HttpRequest) -> HandlerResult:
        """Authorize and handle a request. If the request is denied, the denial is written to the audit log, and the
        error message names the required role.
        """
        answer: HandlerResult | None = check_api_version(request.version)
        if answer is None:
            try:
                answer = await self._dispatch(request)
            except SwarmError as error:
                # Denied cluster messages never get here: the router has audited them, and `front` has built the response.
                if error.code is ErrorCode.DENIED:
                    self.cluster.record_refusal(await self._describe_denied_request(request), error)
                answer = to_http_rejection(error)
        return self.front.add_common_headers(answer)

    async def _describe_denied_request(self, request: HttpRequest) -> AuditOperation:
        """Describe a denied request for the audit log."""
        parts = request.path.split("/")
        task = (
            await self.programs.elsewhere.find_task(unquote(parts[2]))
            if parts[1] == "containers" and parts[3:]
            else None
        )
        objects = () if task is None else (f"task/{format_task_name(self.cluster.manager.view(), task)}",)
        return AuditOperation("docker.request", objects, f"{request.method} {request.path}")

    async def _dispatch(self, request: HttpRequest) -> HandlerResult:
        view = await self.programs.elsewhere.cluster.view()
        user = authenticate_peer(view, self.peer, self.cluster.node.clock.now())
        entry = authorize_route(user, request.method, request.path)
        if (rule := find_route_rule(request.method, request.path)) is not None:
            refuse_credential_request(self.peer, rule.like)  # `GET /swarm` reads the join tokens without a message
        if entry is None:  # an admin
            return await self.front.dispatch(request)
        match entry.way:
            case RouteBackend.TASK:
                return await self._handle_container_request(request, entry.pattern, view, user)
            case RouteBackend.PROGRAM:
                return await self._handle_exec_request(request, entry.pattern, view, user)
            case RouteBackend.ENGINE:
                return await self._forward_to_local_engine(request, entry.pattern)
            case RouteBackend.NODE:
                return await self.front.dispatch(rebuild_request(request, entry.pattern))
            case RouteBackend.CONTAINERS:
                return await self._list_containers(request)
            case RouteBackend.HIDDEN:
                return HttpRejection(404, "not found: only admins can see volumes and plugins through the Docker API")
            case RouteBackend.CLUSTER:
                return await self.front.dispatch_to_cluster(request)  # its handlers read a filtered view

    async def _forward_to_local_engine(self, request: HttpRequest, pattern: str) -> HandlerResult:
        """Forward a request about images or registries to the local engine."""
        name = unquote("/".join(request.path.split("/")[2:-1]))
        fields = await _read_body_fields(request, REGISTRY_AUTH_FIELDS) if pattern == "/auth" else None
        return await self.programs.elsewhere.own.forward(rebuild_request(request, pattern, name, fields))

    async def _list_containers(self, request: HttpRequest) -> HandlerResult:
        filters = parse_filters(request.get_query_value("filters"), "id", "name", "label", "status")
        cluster = self.cluster
        with_ended = is_flag_set(request, "all") or "status" in filters
        containers = [
            *render_containers(await cluster.view(), filters, cluster.node.clock.now(), include_exited=with_ended)
        ]
        limit = request.get_query_value("limit")
        return json_response(containers[: int(limit)] if limit.isdecimal() and int(limit) else containers)

    # --- task containers ---------------------------------------------------------------------------------------------
    async def _handle_container_request(
        self, request: HttpRequest, pattern: str, view: StoreView, user: User
    ) -> HandlerResult:
        """Handle a request about a task's container. The forwarded request addresses the container by ID, so the engine
        acts on exactly the container that was authorized.
        """
        elsewhere, name = self.programs.elsewhere, unquote(request.path.split("/")[2])
        task = await elsewhere.find_task(name)
        if task is None:
            return HttpRejection(404, f"No such container: {truncate_input(name)} does not belong to a running task")
        verb = pattern.rpartition("/")[2]
        if verb == "exec":
            return await self._create_exec(request, pattern, task, view, user)
        rebuilt, engine = rebuild_request(request, pattern, task.status.handle), elsewhere.get_engine(task.node_id)
        if verb == "json":
            spec, bridges = view.spec_of(task), derive_bridges(view.networks.all())
            return await _inspect_and_filter_object(
                engine,
                rebuilt,
                lambda value: filter_container_inspection(user, spec, translate_container(value, bridges)),
            )
        if verb == "top":  # command lines may contain secrets
            authorize_message(view, user, RunExec(task.id, ExecSpec(("ps",)), ""))
        if verb == "archive":
            copy = FileCopySpec(
                rebuilt.get_query_value("path"), request.method == "PUT", rebuilt.get_query_value("copyUIDGID") == "1"
            )
            authorize_message(view, user, RunExec(task.id, copy, ""))
            if request.method != "HEAD":
                await self.cluster.record_first(describe_exec("task", format_task_name(view, task), copy))
                self.note(task.id, f"copies files {'to' if copy.is_written else 'from'} {truncate_input(copy.path)}")
            if copy.is_written:
                return await engine.upload(rebuilt, request.body)
        return await engine.forward(rebuilt)

    async def _create_exec(
        self, request: HttpRequest, pattern: str, task: Task, view: StoreView, user: User
    ) -> HandlerResult:
        fields = await _read_body_fields(request, EXEC_CREATE_FIELDS)
        program = build_exec_spec(fields)
        exec_request = RunExec(task.id, program, "")
        authorize_message(view, user, exec_request)
        await self.cluster.record_first(describe_exec("task", format_task_name(view, task), program))
        rebuilt = rebuild_request(request, pattern, task.status.handle, fields)
        response = await self.programs.elsewhere.create_exec(rebuilt, task.node_id)
        if isinstance(response, Response) and response.status < 300:
            self.programs.add(parse_json_response(response)["Id"], user, exec_request)
            self.note(task.id, format_command(program.command))
        return response

    async def _handle_exec_request(
        self, request: HttpRequest, pattern: str, view: StoreView, user: User
    ) -> HandlerResult:
        """Start, resize or inspect an exec instance that this user has created."""
        elsewhere, exec_id = self.programs.elsewhere, request.path.split("/")[2]
        exec_request, node_id = self.programs.find_request(exec_id, user), elsewhere.programs.get(exec_id)
        if exec_request is None or node_id is None:
            return HttpRejection(404, f"No such exec instance: {truncate_input(exec_id)}")
        engine = elsewhere.get_engine(node_id)
        if pattern == "/exec/{id}/json":
            return await _inspect_and_filter_object(
                engine, rebuild_request(request, pattern, exec_id), filter_exec_inspection
            )
        if pattern != "/exec/{id}/start":
            return await engine.forward(rebuild_request(request, pattern, exec_id))
        # check again, since the user's permissions may have changed after the instance was created
        authorize_message(view, user, exec_request)
        fields = await _read_body_fields(request, EXEC_START_FIELDS)
        rebuilt = rebuild_request(request, pattern, exec_id, fields)
        return await engine.forward(rebuilt, has_stdin=not fields.get("Detach"))


async def _inspect_and_filter_object(
    engine: EngineBackend, request: HttpRequest, filter_json: Callable[[Any], Any]
) -> HandlerResult:
    """Ask the engine to inspect an object, and return only the part of the response that the user may see."""
    got = await engine.ask("GET", await engine.negotiate_target(request))
    if not isinstance(got, EngineResponse):
        return got
    return json_response(filter_json(got.value)) if got.status == 200 else got.response


async def _read_body_fields(request: HttpRequest, parsers: Mapping[str, FieldParser]) -> dict[str, Any]:
    body = await request.body.read(BODY_BYTES_MAX)
    if isinstance(body, HttpRejection):
        raise SwarmError(ErrorCode.INVALID, body.text)
    return parse_fields(body, parsers)
