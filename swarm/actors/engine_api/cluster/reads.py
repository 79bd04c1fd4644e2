"""Handles Docker API requests that read the cluster state.

Each handler starts from a linearizable view, so a client always reads its own writes, whichever manager it connects to.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from functools import partial
from typing import Any

import trio

from swarm.actors.engine_api.cluster.answers import (
    ListResponseCache,
    make_list_response,
    make_raw_json_response,
    parse_bool_parameter,
)
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.visible import make_object_index
from swarm.actors.render_fallback import render_or_fall_back
from swarm.ca.identity import PeerRole
from swarm.docker_api.cluster import render_cluster, render_tls_info
from swarm.docker_api.fields.converters import SERVICE_MODES_BY_NAME
from swarm.docker_api.files import render_file
from swarm.docker_api.filters import Filters, parse_enum_filter, parse_filters
from swarm.docker_api.ids import derive_file_id, derive_network_id
from swarm.docker_api.network_json import (
    OVERLAY_DRIVER,
    render_network,
    render_network_services,
    render_predefined_network,
)
from swarm.docker_api.node_json import ROLES_BY_NAME, render_node
from swarm.docker_api.object_index import ObjectIndex, find_predefined_network
from swarm.docker_api.service_json import SpecJsonCache, encode_compact_json, render_placeholder_service, render_service
from swarm.docker_api.tasks import encode_task, format_docker_task_name
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRequest, json_response
from swarm.model.canonical_form import can_keep_tasks
from swarm.model.ids import TaskId
from swarm.model.ingress.label import add_routes_label
from swarm.model.objects import Network, Service, Task
from swarm.model.states import FileKind, Membership, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.requests.lookup import require_cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.audit_rules import describe_access
from swarm.wire.messages.control import GetNode, ListNodes, NodeView

SUPPORTED_RUNTIMES = {"container": True, "plugin": False, "attachment": False}
"""The valid values of Docker's `runtime` filter, each mapped to whether any service can match it. All services are
presented to Docker clients as having the `container` runtime.
"""
TASK_STATES_BY_NAME = {state.name.lower(): state for state in TaskState}
MEMBERSHIPS_BY_NAME = {membership.name.lower(): membership for membership in Membership}

LOGGED_TASKS_MAX = 10_000
"""The number of tasks that `LoggedTasks` remembers. It must exceed the lines that fit in the buffers of a connection."""


class ClusterHandlers:
    """The base class of all groups of cluster request handlers. The write handlers derive from it too, because they
    start by reading the objects that a request names.
    """

    def __init__(self, cluster: ClusterClient) -> None:
        self._cluster = cluster

    async def _load_index(self) -> ObjectIndex:
        return make_object_index(await self._cluster.view())


class LoggedTasks:
    """The tasks whose output was most recently sent to a client.

    `docker service logs` inspects the task of each line, and stops at the first one that does not exist. So a removed task
    whose output is kept must still be found.
    """

    def __init__(self) -> None:
        self._tasks: OrderedDict[str, tuple[str, str, str]] = OrderedDict()

    def add(self, task_id: str, service_id: str, node_id: str, label: str) -> None:
        """Remember a task, given its label in the logs, such as `web.1.ID`."""
        self._tasks[task_id] = service_id, node_id, label
        self._tasks.move_to_end(task_id)
        if len(self._tasks) > LOGGED_TASKS_MAX:
            self._tasks.popitem(last=False)

    def render(self, task_id: str) -> dict[str, object] | None:
        """Return a minimal Engine API task object, or None if the task is not remembered."""
        if task_id not in self._tasks:
            return None
        service_id, node_id, label = self._tasks[task_id]
        slot = label.partition(".")[2].rpartition(".")[0]
        return {
            "ID": task_id,
            "ServiceID": service_id,
            "NodeID": node_id,
            "Slot": int(slot) if slot.isdecimal() else 0,
            "Status": {"State": "remove"},
            "DesiredState": "remove",
        }


class ReadHandlers(ClusterHandlers):
    def __init__(self, cluster: ClusterClient, logged: LoggedTasks) -> None:
        super().__init__(cluster)
        self._logged = logged
        self._json_cache = SpecJsonCache()
        self._service_list_cache: ListResponseCache[Service] = ListResponseCache()

    def routes(self) -> Iterable[Route]:
        table = (
            ("/services", self.list_services),
            ("/services/{id}", self.inspect_service),
            ("/tasks", self.list_tasks),
            ("/tasks/{id}", self.inspect_task),
            ("/nodes", self.list_nodes),
            ("/nodes/{id}", self.inspect_node),
            ("/networks", self.list_networks),
            ("/networks/{id}", self.inspect_network),
            ("/swarm", self.inspect_swarm),
            ("/info", self.get_info),
        )
        yield from (Route("GET", pattern, handler) for pattern, handler in table)
        for kind in FileKind:
            reads = _FileReadHandlers(self._cluster, kind)
            yield Route("GET", f"/{kind}s", reads.list_files)
            yield Route("GET", f"/{kind}s/{{id}}", reads.inspect_file)

    # --- services and tasks ----------------------------------------------------------------------------------------
    async def list_services(self, request: HttpRequest) -> HandlerResult:
        """List the services that match the filters, in order of creation. With a name filter, the closest match comes
        first.
        """
        filters = parse_filters(request.get_query_value("filters"), "id", "name", "label", "mode", "runtime")
        modes = parse_enum_filter(filters, "mode", SERVICE_MODES_BY_NAME)
        with_status = parse_bool_parameter(request, "status")
        began_s = trio.current_time()
        directory = await self._load_index()
        self._cluster.node.pollers.record_poll(request.header("User-Agent"), began_s)
        services = [*directory.view.services()] if _matches_container_runtime(filters) else []
        if filters.values:
            services = [
                service
                for service in services
                if type(service.spec.mode) in modes
                and filters.matches_prefix("id", service.id)
                and filters.matches_prefix("name", service.spec.name)
                and filters.matches_labels(add_routes_label(service.spec) if "label" in filters else {})
            ]
        if "name" in filters:  # some clients take the first
            services.sort(key=lambda service: len(service.spec.name))

        def encode_service(service: Service) -> bytes:
            encode = partial(self._json_cache.encode_service, directory, service, with_status=with_status)
            return render_or_fall_back(
                service.id, encode, lambda reason: encode_compact_json(render_placeholder_service(service))
            )

        # Only the plain list can be cached: task counts depend on more than the service objects.
        return (
            make_list_response(services, encode_service)
            if with_status or filters.values
            else self._service_list_cache.make_response(services, encode_service)
        )

    async def inspect_service(self, request: HttpRequest) -> HandlerResult:
        defaults = parse_bool_parameter(request, "insertDefaults")
        directory = await self._load_index()
        return json_response(
            render_service(directory, directory.find_service(request.parameters["id"]), insert_defaults=defaults)
        )

    async def list_tasks(self, request: HttpRequest) -> HandlerResult:
        """List the tasks that match the filters."""
        filters = parse_filters(
            request.get_query_value("filters"),
            *("id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"),
        )
        desired = parse_enum_filter(filters, "desired-state", TASK_STATES_BY_NAME)
        directory = await self._load_index()
        self._cluster.node.pollers.extend_poll(request.header("User-Agent"))
        nodes = {directory.find_node(name_or_id).id for name_or_id in filters.values.get("node", ())}
        tasks = [
            task
            for task in (_list_candidate_tasks(directory, filters) if _matches_container_runtime(filters) else ())
            if task.desired in desired
            and (not nodes or task.node_id in nodes)
            and filters.matches_prefix("id", task.id)
            and _task_matches(directory, task, filters)
        ]
        return make_list_response(tasks, lambda task: encode_task(directory, self._json_cache, task))

    async def inspect_task(self, request: HttpRequest) -> HandlerResult:
        directory, id = await self._load_index(), request.parameters["id"]
        if directory.view.task(TaskId(id)) is None and (removed := self._logged.render(id)) is not None:
            return json_response(removed)
        return make_raw_json_response(encode_task(directory, self._json_cache, directory.find_task(id)))

    # --- nodes and the cluster -------------------------------------------------------------------------------------
    async def list_nodes(self, request: HttpRequest) -> HandlerResult:
        """List the nodes that match the filters."""
        filters = parse_filters(
            request.get_query_value("filters"), "id", "name", "label", "node.label", "role", "membership"
        )
        roles = parse_enum_filter(filters, "role", ROLES_BY_NAME)
        memberships = parse_enum_filter(filters, "membership", MEMBERSHIPS_BY_NAME)
        node_views = {
            view.node.id: view
            for view in await self._cluster.ask(ListNodes())
            if view.node.spec.desired_role in roles
            and view.node.spec.membership in memberships
            and filters.matches_prefix("id", view.node.id)
            and filters.matches_prefix("name", view.node.description.hostname)
            and filters.matches_labels(view.node.description.engine_labels)
            and filters.matches_labels(view.node.spec.labels, "node.label")
        }
        tls = self._get_tls_info()
        return make_list_response(
            [view.node for view in node_views.values()],
            lambda node: encode_compact_json(_render_node(node_views[node.id], tls)),
        )

    async def inspect_node(self, request: HttpRequest) -> HandlerResult:
        node = (await self._load_index()).find_node(request.parameters["id"])
        return json_response(_render_node(await self._cluster.ask(GetNode(node.id)), self._get_tls_info()))

    def _get_tls_info(self) -> dict[str, str]:
        cluster = self._cluster.manager.view().cluster
        return {} if cluster is None else render_tls_info(cluster.root_certificate)

    async def inspect_swarm(self, request: HttpRequest) -> HandlerResult:
        """Return the cluster, including its join tokens."""
        cluster = require_cluster(await self._cluster.view())
        self._cluster.record_later(describe_access("token.read", "worker", "manager"))  # dashboards poll this path
        return json_response(render_cluster(cluster, with_tokens=True))

    async def get_info(self, request: HttpRequest) -> HandlerResult:
        """Return the `Swarm` section of this node's `/info` response."""
        node = self._cluster.node
        advertised = node.file.advertise.rpartition(":")[0].strip("[]")  # workers advertise nothing
        section: dict[str, Any] = {
            "NodeID": node.node_id,
            "NodeAddr": advertised or node.ports.detect_advertise_host("", node.file.managers),
            "LocalNodeState": "active",
            "ControlAvailable": False,
            "Error": "",
            "RemoteManagers": [{"NodeID": "", "Addr": address} for address in node.file.managers],
        }
        if node.router.me.role is PeerRole.MANAGER:
            section["ControlAvailable"] = True
            try:
                section |= _build_manager_info(await self._cluster.view())
            except SwarmError as error:  # still report the node as active, so that clients do not create a new cluster
                section["Error"] = error.text
        return json_response({"Swarm": section})

    # --- networks --------------------------------------------------------------------------------------------------
    async def list_networks(self, request: HttpRequest) -> HandlerResult:
        """List the networks that match the filters."""
        filters = parse_filters(
            request.get_query_value("filters"), "id", "name", "label", "scope", "driver", "type", "dangling"
        )
        directory = await self._load_index()
        networks = [
            network for network in directory.view.networks.all() if _network_matches(directory, network, filters)
        ]
        rendered = [
            render_or_fall_back(network.id, partial(render_network, network), lambda reason: {}) for network in networks
        ]
        return json_response([*filter(None, rendered)])

    async def inspect_network(self, request: HttpRequest) -> HandlerResult:
        """Return one network. Docker's predefined networks are included, because clients look them up before creating a
        service that uses them.
        """
        name_or_id, scope = request.parameters["id"], request.get_query_value("scope")
        if scope == "swarm" and (name := find_predefined_network(name_or_id)):
            return json_response(render_predefined_network(name))
        if scope == "local":
            raise SwarmError(ErrorCode.NOT_FOUND, f"network {name_or_id[:60]} not found")
        directory = await self._load_index()
        network = directory.find_network(name_or_id)
        network_json = render_network(network)
        if parse_bool_parameter(request, "verbose"):
            network_json["Services"] = render_network_services(directory, network)
        return json_response(network_json)


class _FileReadHandlers(ClusterHandlers):
    """The read handlers for either secrets or configs."""

    def __init__(self, cluster: ClusterClient, kind: FileKind) -> None:
        super().__init__(cluster)
        self._kind = kind

    async def list_files(self, request: HttpRequest) -> HandlerResult:
        """List the secrets or configs that match the filters, in order of creation."""
        filters = parse_filters(request.get_query_value("filters"), "id", "name", "names", "label")
        files = [
            file
            for file in (await self._load_index()).list_files(self._kind)
            if filters.matches_prefix("id", derive_file_id(file))
            and filters.matches_prefix("name", file.name)
            and filters.matches_any("names", file.name.__eq__)
            and filters.matches_labels(file.labels)
        ]
        return make_list_response(files, lambda file: encode_compact_json(render_file(file)))

    async def inspect_file(self, request: HttpRequest) -> HandlerResult:
        directory = await self._load_index()
        return json_response(render_file(directory.find_file(self._kind, request.parameters["id"])))


def _matches_container_runtime(filters: Filters) -> bool:
    return any(parse_enum_filter(filters, "runtime", SUPPORTED_RUNTIMES))


def _render_node(view: NodeView, tls: dict[str, str]) -> dict[str, Any]:
    return render_node(view.node, tls, view.leader, view.reachable)


def _build_manager_info(view: StoreView) -> dict[str, Any]:
    """Return the fields of `/info` that only managers know."""
    members = {node.id: node.manager for node in view.nodes() if node.manager is not None}
    return {
        "RemoteManagers": [{"NodeID": id, "Addr": member.address} for id, member in members.items()],
        "Nodes": len(view.nodes()),
        "Managers": len(members),
        "Cluster": render_cluster(require_cluster(view), with_tokens=False),
    }


def _list_candidate_tasks(index: ObjectIndex, filters: Filters) -> Iterable[Task]:
    """Return the tasks of the services named in the `service` filter, or all tasks if there is no such filter.

    One-off tasks are omitted, because proxies such as Traefik send traffic to every task that this list contains.
    """
    if "service" not in filters:
        return [task for task in index.view.tasks() if task.one_off is None]
    ids = dict.fromkeys(index.find_service(name_or_id).id for name_or_id in filters.values["service"])
    return [task for id in ids for task in index.view.tasks_of_service(id)]


def _task_matches(index: ObjectIndex, task: Task, filters: Filters) -> bool:
    """Return True if a task matches the `name`, `label` (of its service) and `_up-to-date` filters."""
    if not filters.values.keys() & {"name", "label", "_up-to-date"}:
        return True
    spec, service = index.view.spec_of(task), index.view.service(task.service_id)
    if spec is None or not filters.matches_labels(spec.labels if service is None else service.spec.labels):
        return False
    if "_up-to-date" in filters and (service is None or not can_keep_tasks(spec, service.spec)):
        return False
    return filters.matches_prefix("name", format_docker_task_name(task, spec.name))


def _network_matches(index: ObjectIndex, network: Network, filters: Filters) -> bool:
    if "dangling" in filters:
        is_used = any(index.view.networks.get_consumers(network.name))
        if not filters.matches_any("dangling", lambda value: (value in ("1", "true")) is not is_used):
            return False
    return (
        filters.matches_regex("id", derive_network_id(network))
        and filters.matches_regex("name", network.name)
        and filters.matches_any("scope", "swarm".__eq__)
        and filters.matches_any("driver", OVERLAY_DRIVER.__eq__)
        and filters.matches_any("type", "custom".__eq__)
        and filters.matches_labels(network.labels)
    )
