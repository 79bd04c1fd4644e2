"""Answers requests that read the cluster's state.

Each begins with a linearizable view, so that a client finds what it has just written, whichever manager it asked.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

import trio

from swarm.actors.engine_api.cluster.answers import KeptList, listed, switch, text_of
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.visible import make_index
from swarm.actors.render_fallback import shown
from swarm.ca.identity import PeerRole
from swarm.docker_api.cluster import cluster_json, tls_info
from swarm.docker_api.fields.converters import MODES
from swarm.docker_api.files import file_json
from swarm.docker_api.filters import Filters, read_filters, state_filter
from swarm.docker_api.network_json import OVERLAY, network_json, network_services, predefined_json
from swarm.docker_api.node_json import ROLES, node_json
from swarm.docker_api.object_index import ObjectIndex, file_id, network_id, predefined
from swarm.docker_api.service_json import Texts, bare_service_json, compact, service_json
from swarm.docker_api.tasks import task_name, task_text
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, json_response
from swarm.model.canonical_form import asks_the_same
from swarm.model.objects import Network, Service, Task
from swarm.model.states import FileKind, Membership, TaskState
from swarm.model.store.view import StoreView
from swarm.plan.requests.lookup import the_cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetNode, ListNodes, NodeView
from swarm.wire.routing.audit_rules import describe_access

RUNTIMES = {"container": True, "plugin": False, "attachment": False}
"""Whether the cluster has services with this runtime. To clients, all of them run containers."""
STATES = {state.name.lower(): state for state in TaskState}
MEMBERSHIPS = {membership.name.lower(): membership for membership in Membership}


class Handlers:
    """Base of all groups of handlers. Writes, too, begin by reading the objects that a request names."""

    def __init__(self, cluster: ClusterClient) -> None:
        self._cluster = cluster

    async def _directory(self) -> ObjectIndex:
        return make_index(await self._cluster.view())


class Reads(Handlers):
    def __init__(self, cluster: ClusterClient) -> None:
        super().__init__(cluster)
        self._texts = Texts()
        self._services: KeptList[Service] = KeptList()

    def routes(self) -> Iterable[Route]:
        table = (
            ("/services", self.services),
            ("/services/{id}", self.service),
            ("/tasks", self.tasks),
            ("/tasks/{id}", self.task),
            ("/nodes", self.nodes),
            ("/nodes/{id}", self.node),
            ("/networks", self.networks),
            ("/networks/{id}", self.network),
            ("/swarm", self.swarm),
            ("/info", self.info),
        )
        yield from (Route("GET", pattern, handler) for pattern, handler in table)
        for kind in FileKind:
            reads = _Files(self._cluster, kind)
            yield Route("GET", f"/{kind}s", reads.list)
            yield Route("GET", f"/{kind}s/{{id}}", reads.one)

    # --- services and tasks ----------------------------------------------------------------------------------------
    async def services(self, request: HttpRequest) -> Answer:
        """The services that the filters let through, in order of creation. With names, the closest match first."""
        filters = read_filters(request.value("filters"), "id", "name", "label", "mode", "runtime")
        modes = state_filter(filters, "mode", MODES)
        with_status = switch(request, "status")
        began_s = trio.current_time()
        directory = await self._directory()
        self._cluster.node.pollers.read(request.header("User-Agent"), began_s)
        found = [*directory.view.services()] if _is_container(filters) else []
        if filters.values:
            found = [
                service
                for service in found
                if type(service.spec.mode) in modes
                and filters.begins("id", service.id)
                and filters.begins("name", service.spec.name)
                and filters.labels(service.spec.labels)
            ]
        if "name" in filters:  # some clients take the first
            found.sort(key=lambda service: len(service.spec.name))

        def text(service: Service) -> bytes:
            made = partial(self._texts.service, directory, service, with_status=with_status)
            return shown(service.id, made, lambda why: compact(bare_service_json(service)))

        return listed(found, text) if with_status or filters.values else self._services.listed(found, text)

    async def service(self, request: HttpRequest) -> Answer:
        defaults = switch(request, "insertDefaults")
        directory = await self._directory()
        return json_response(service_json(directory, directory.service(request.parameters["id"]), defaults=defaults))

    async def tasks(self, request: HttpRequest) -> Answer:
        """The tasks that the filters let through."""
        filters = read_filters(
            request.value("filters"),
            *("id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date"),
        )
        desired = state_filter(filters, "desired-state", STATES)
        directory = await self._directory()
        nodes = {directory.node(who).id for who in filters.values.get("node", ())}
        found = [
            task
            for task in (_candidates(directory, filters) if _is_container(filters) else ())
            if task.desired in desired
            and (not nodes or task.node_id in nodes)
            and filters.begins("id", task.id)
            and _passes(directory, task, filters)
        ]
        return listed(found, lambda task: task_text(directory, self._texts, task))

    async def task(self, request: HttpRequest) -> Answer:
        directory = await self._directory()
        return text_of(task_text(directory, self._texts, directory.task(request.parameters["id"])))

    # --- nodes and the cluster -------------------------------------------------------------------------------------
    async def nodes(self, request: HttpRequest) -> Answer:
        """The nodes that the filters let through."""
        filters = read_filters(request.value("filters"), "id", "name", "label", "node.label", "role", "membership")
        roles = state_filter(filters, "role", ROLES)
        memberships = state_filter(filters, "membership", MEMBERSHIPS)
        found = {
            view.node.id: view
            for view in await self._cluster.ask(ListNodes())
            if view.node.spec.desired_role in roles
            and view.node.spec.membership in memberships
            and filters.begins("id", view.node.id)
            and filters.begins("name", view.node.description.hostname)
            and filters.labels(view.node.description.engine_labels)
            and filters.labels(view.node.spec.labels, "node.label")
        }
        tls = self._tls()
        return listed([view.node for view in found.values()], lambda node: compact(_node(found[node.id], tls)))

    async def node(self, request: HttpRequest) -> Answer:
        node = (await self._directory()).node(request.parameters["id"])
        return json_response(_node(await self._cluster.ask(GetNode(node.id)), self._tls()))

    def _tls(self) -> dict[str, str]:
        cluster = self._cluster.manager.view().cluster
        return {} if cluster is None else tls_info(cluster.root_certificate)

    async def swarm(self, request: HttpRequest) -> Answer:
        """The cluster with its join tokens."""
        cluster = the_cluster(await self._cluster.view())
        self._cluster.record_later(describe_access("token.read", "worker", "manager"))  # dashboards poll this path
        return json_response(cluster_json(cluster, with_tokens=True))

    async def info(self, request: HttpRequest) -> Answer:
        """The part `Swarm` of a node's `/info`."""
        node = self._cluster.node
        advertised = node.file.advertise.rpartition(":")[0].strip("[]")  # workers advertise nothing
        shown: dict[str, Any] = {
            "NodeID": node.node_id,
            "NodeAddr": advertised or node.ports.outward_host("", node.file.managers),
            "LocalNodeState": "active",
            "ControlAvailable": False,
            "Error": "",
            "RemoteManagers": [{"NodeID": "", "Addr": address} for address in node.file.managers],
        }
        if node.router.me.role is PeerRole.MANAGER:
            shown["ControlAvailable"] = True
            try:
                shown |= _totals(await self._cluster.view())
            except SwarmError as error:  # the node is still in its cluster: clients must not create another
                shown["Error"] = error.text
        return json_response({"Swarm": shown})

    # --- networks --------------------------------------------------------------------------------------------------
    async def networks(self, request: HttpRequest) -> Answer:
        """The networks that the filters let through."""
        filters = read_filters(request.value("filters"), "id", "name", "label", "scope", "driver", "type", "dangling")
        directory = await self._directory()
        found = [each for each in directory.view.networks.all() if _is_asked_for(directory, each, filters)]
        made = [shown(network.id, partial(network_json, network), lambda why: {}) for network in found]
        return json_response([*filter(None, made)])

    async def network(self, request: HttpRequest) -> Answer:
        """One network. Clients also ask for the machine's own networks before they create a service on them."""
        who, scope = request.parameters["id"], request.value("scope")
        if scope == "swarm" and (name := predefined(who)):
            return json_response(predefined_json(name))
        if scope == "local":
            raise SwarmError(ErrorCode.NOT_FOUND, f"network {who[:60]} not found")
        directory = await self._directory()
        network = directory.network(who)
        shown = network_json(network)
        if switch(request, "verbose"):
            shown["Services"] = network_services(directory, network)
        return json_response(shown)


class _Files(Handlers):
    """The handlers for secrets or configs."""

    def __init__(self, cluster: ClusterClient, kind: FileKind) -> None:
        super().__init__(cluster)
        self._kind = kind

    async def list(self, request: HttpRequest) -> Answer:
        """Those that the filters let through, in order of creation."""
        filters = read_filters(request.value("filters"), "id", "name", "names", "label")
        found = [
            file
            for file in (await self._directory()).files(self._kind)
            if filters.begins("id", file_id(file))
            and filters.begins("name", file.name)
            and filters.some("names", file.name.__eq__)
            and filters.labels(file.labels)
        ]
        return listed(found, lambda file: compact(file_json(file)))

    async def one(self, request: HttpRequest) -> Answer:
        directory = await self._directory()
        return json_response(file_json(directory.file(self._kind, request.parameters["id"])))


def _is_container(filters: Filters) -> bool:
    return any(state_filter(filters, "runtime", RUNTIMES))


def _node(view: NodeView, tls: dict[str, str]) -> dict[str, Any]:
    return node_json(view.node, tls, view.leader, view.reachable)


def _totals(view: StoreView) -> dict[str, Any]:
    """The part of `/info` that only managers know."""
    members = {each.id: each.manager for each in view.nodes() if each.manager is not None}
    return {
        "RemoteManagers": [{"NodeID": id, "Addr": member.address} for id, member in members.items()],
        "Nodes": len(view.nodes()),
        "Managers": len(members),
        "Cluster": cluster_json(the_cluster(view), with_tokens=False),
    }


def _candidates(directory: ObjectIndex, filters: Filters) -> Iterable[Task]:
    """The tasks of the services in the filters; all tasks without such a filter."""
    if "service" not in filters:
        return directory.view.tasks()
    ids = dict.fromkeys(directory.service(who).id for who in filters.values["service"])
    return [task for id in ids for task in directory.view.tasks_of_service(id)]


def _passes(directory: ObjectIndex, task: Task, filters: Filters) -> bool:
    """Whether a task passes the filters for its name, its service's labels and the present spec."""
    if not filters.values.keys() & {"name", "label", "_up-to-date"}:
        return True
    spec, service = directory.view.spec_of(task), directory.view.service(task.service_id)
    if spec is None or not filters.labels(spec.labels if service is None else service.spec.labels):
        return False
    if "_up-to-date" in filters and (service is None or not asks_the_same(spec, service.spec)):
        return False
    return filters.begins("name", task_name(task, spec.name))


def _is_asked_for(directory: ObjectIndex, network: Network, filters: Filters) -> bool:
    if "dangling" in filters:
        is_used = any(directory.view.networks.users(network.name))
        if not filters.some("dangling", lambda value: (value in ("1", "true")) is not is_used):
            return False
    return (
        filters.match("id", network_id(network))
        and filters.match("name", network.name)
        and filters.some("scope", "swarm".__eq__)
        and filters.some("driver", OVERLAY.__eq__)
        and filters.some("type", "custom".__eq__)
        and filters.labels(network.labels)
    )
