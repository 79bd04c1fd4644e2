"""Handles Docker API requests that change secrets, configs, networks, nodes and the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import trio
from attrs import evolve

from swarm.actors.engine_api.cluster.answers import (
    is_flag_set,
    parse_bool_parameter,
    parse_version_parameter,
    wrap_json_handler,
)
from swarm.actors.engine_api.cluster.client import NOT_A_MANAGER_MESSAGE, ClusterClient
from swarm.actors.engine_api.cluster.reads import ClusterHandlers
from swarm.actors.engine_api.refusals import NO_SWARM_REJECTION, prefix_docker_error
from swarm.docker_api.cluster import RequestedRootCa, parse_cluster_settings, parse_root_ca
from swarm.docker_api.files import parse_file_spec
from swarm.docker_api.filters import parse_filters, parse_until_filter
from swarm.docker_api.ids import derive_file_id, derive_network_id
from swarm.docker_api.init_join import parse_force_new_cluster_request
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.network_json import list_gateway_warnings, parse_network_spec
from swarm.docker_api.node_json import parse_node_spec
from swarm.docker_api.object_index import ObjectIndex
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.cluster_files import list_used_files
from swarm.model.ids import Version
from swarm.model.objects import Cluster, make_network_key
from swarm.model.specs import ClusterSettings
from swarm.model.states import FileKind, Role
from swarm.model.text.quote import truncate_input
from swarm.plan.requests.lookup import require_cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.audit_rules import AuditOperation, describe_request
from swarm.wire.messages.control import GetToken, RemoveNode, UpdateClusterSettings, UpdateNode
from swarm.wire.messages.locks import GetUnlockKey
from swarm.wire.messages.networks import CreateNetwork, RemoveNetworks
from swarm.wire.messages.node import LeaveCluster
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.secrets import CreateFile, RemoveFiles, UpdateFile

NO_CONTENT_RESPONSE = Response(204)
NETWORK_RELEASE_TIMEOUT_S = 50.0
"""Seconds to wait for the tasks of removed services to leave a network.

Clients remove a network right after its services, and some of them time out after a minute.
"""
REMOVE_RETRY_DELAY_S = 0.25
ALREADY_IN_SWARM_MESSAGE = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)

LAST_MANAGER_MESSAGE = (
    "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases "
    "all current state of the swarm. Use `--force` to ignore this message"
)


class WriteHandlers(ClusterHandlers):
    def routes(self) -> Iterable[Route]:
        yield Route("POST", "/networks/create", wrap_json_handler(self.create_network))
        yield Route("POST", "/networks/prune", self.prune_networks)
        yield Route("DELETE", "/networks/{id}", self.remove_network)
        yield Route("POST", "/nodes/{id}/update", wrap_json_handler(self.update_node))
        yield Route("DELETE", "/nodes/{id}", self.remove_node)
        yield Route("POST", "/swarm/update", wrap_json_handler(self.update_swarm))
        yield Route("GET", "/swarm/unlockkey", self.get_unlock_key)
        yield Route("POST", "/swarm/unlock", self.unlock)
        yield Route("POST", "/swarm/init", wrap_json_handler(self.init_swarm))
        yield Route("POST", "/swarm/join", self.join_swarm)
        yield Route("POST", "/swarm/leave", self.leave)
        for kind in FileKind:
            writes = _FileWriteHandlers(self._cluster, kind)
            yield Route("POST", f"/{kind}s/create", wrap_json_handler(writes.create))
            yield Route("POST", f"/{kind}s/{{id}}/update", wrap_json_handler(writes.update))
            yield Route("DELETE", f"/{kind}s/{{id}}", writes.remove)

    # --- networks --------------------------------------------------------------------------------------------------
    async def create_network(self, request: HttpRequest, body: object) -> HandlerResult:
        create_request = CreateNetwork.from_spec(parse_network_spec(body))
        with prefix_docker_error(
            f"network with name {truncate_input(create_request.name)} already exists", ErrorCode.EXISTS
        ):
            created = await self._cluster.ask(create_request)
        warnings = "; ".join([*created.warnings, *list_gateway_warnings(body)])
        return json_response({"Id": derive_network_id(created.network), "Warning": warnings}, 201)

    async def prune_networks(self, request: HttpRequest) -> HandlerResult:
        """Remove unused networks. The networks listed in the `used` query parameter are kept, because they have
        containers on this node.

        Standalone containers may use an attachable network on any node, so attachable networks are kept if there are
        other nodes.
        """
        filters = parse_filters(request.get_query_value("filters"), "label", "label!", "until")
        until = parse_until_filter(filters, self._cluster.node.clock.now())
        view = await self._cluster.view()
        is_alone = all(
            NETWORK_PLUGIN not in node.description.plugins
            for node in view.nodes()
            if node.id != self._cluster.node.node_id
        )
        removed = []
        for network in [*view.networks.all()]:
            is_spared = network.name in request.query.get("used", ()) or any(view.networks.get_consumers(network.name))
            is_spared |= "label!" in filters and filters.matches_labels(network.labels, "label!")
            if is_spared or network.created_at > until or not filters.matches_labels(network.labels):
                continue
            if is_alone or not network.is_attachable:
                with suppress(SwarmError):  # the network is in use by now
                    await self._cluster.ask(RemoveNetworks((network.name,)))
                    removed.append(network.name)
        return json_response({"NetworksDeleted": removed})

    async def remove_network(self, request: HttpRequest) -> HandlerResult:
        """Remove a network, waiting for the tasks of removed services to leave it."""
        network = (await self._load_index()).find_network(request.parameters["id"])
        give_up_at = trio.current_time() + NETWORK_RELEASE_TIMEOUT_S
        while True:
            try:
                await self._cluster.ask(RemoveNetworks((network.name,)))
                return NO_CONTENT_RESPONSE
            except SwarmError as error:
                if error.code is not ErrorCode.PRECONDITION or trio.current_time() >= give_up_at:
                    raise
                # Waiting only helps for tasks that are stopping. If a service still uses the network, fail at once.
                for service in (await self._cluster.view()).services():
                    if any(make_network_key(use.name) == network.id for use in service.spec.task.networks):
                        text = f"network {derive_network_id(network)} is in use by service {service.id}: {error.text}"
                        raise SwarmError(error.code, text, error.details) from None
            await trio.sleep(REMOVE_RETRY_DELAY_S)

    # --- nodes -----------------------------------------------------------------------------------------------------
    async def update_node(self, request: HttpRequest, body: object) -> HandlerResult:
        """Change a node's labels, role and availability."""
        view = await self._cluster.view()
        node, version = ObjectIndex(view).find_node(request.parameters["id"]), parse_version_parameter(request, "node")
        update = UpdateNode(node.id, version, parse_node_spec(body, node.spec))
        managers = [other.id for other in view.nodes() if other.spec.desired_role is Role.MANAGER]
        if update.spec.desired_role is Role.WORKER and managers == [node.id]:
            with prefix_docker_error("attempting to demote the last manager of the swarm", ErrorCode.PRECONDITION):
                await self._cluster.ask(update)
        else:
            await self._cluster.ask(update)
        return Response()

    async def remove_node(self, request: HttpRequest) -> HandlerResult:
        node = (await self._load_index()).find_node(request.parameters["id"])
        text = f"node {node.id} is not down and can't be removed"
        if node.manager is not None:
            text = (
                f"node {node.id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker "
                "before removal"
            )
        with prefix_docker_error(text, ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveNode(node.id, is_flag_set(request, "force")))
        return Response()

    # --- the cluster -----------------------------------------------------------------------------------------------
    async def update_swarm(self, request: HttpRequest, body: object) -> HandlerResult:
        """Update the cluster's settings, and rotate its join tokens, unlock key or root certificate if requested."""
        cluster = require_cluster(await self._cluster.view())
        sent, version = JsonField(body), parse_version_parameter(request, "swarm")
        await _apply_cluster_changes(
            self._cluster, cluster, parse_cluster_settings(sent, cluster.settings), parse_root_ca(sent), version
        )
        for role in Role:
            if parse_bool_parameter(request, f"rotate{role.name.capitalize()}Token"):
                await self._cluster.ask(GetToken(role, rotate=True))
        if parse_bool_parameter(request, "rotateManagerUnlockKey"):
            await self._cluster.ask(GetUnlockKey(rotate=True))
        return Response()

    async def get_unlock_key(self, request: HttpRequest) -> HandlerResult:
        """Return the key that unlocks managers after a restart, which is empty if autolock is disabled."""
        return json_response({"UnlockKey": (await self._cluster.ask(GetUnlockKey())).key})

    async def unlock(self, request: HttpRequest) -> HandlerResult:
        """Refuse the request, since this manager is not locked. A locked manager uses the handlers in `node/locked.py`."""
        return HttpRejection(409, "swarm is not locked")

    async def init_swarm(self, request: HttpRequest, body: object) -> HandlerResult:
        """Handle `docker swarm init --force-new-cluster`, which recovers a cluster that has lost its other managers.
        Respond once the node restarts.
        """
        fields = JsonField(body).fields()
        if not fields["ForceNewCluster"].boolean():
            return HttpRejection(503, ALREADY_IN_SWARM_MESSAGE)
        node = self._cluster.node
        if self._cluster.find_manager() is None:
            return HttpRejection(503, NOT_A_MANAGER_MESSAGE)
        init_request = parse_force_new_cluster_request(
            fields.values, node.file.listen, node.ports.get_interface_address
        )
        if init_request.advertise:
            node.save(evolve(node.file, advertise=init_request.advertise, advertise_found=False))
        started = self._cluster.next()
        self._cluster.continue_alone()
        await started.wait()
        alone = self._cluster.present()
        # Before the restart there is usually no quorum, and a waiting record would be lost with the old node.
        request_record = AuditOperation("cluster.force-new", (f"node/{node.node_id}",), "requested")
        await evolve(alone, person=self._cluster.person).record_first(request_record)
        if (cluster := (await alone.view()).cluster) is not None:
            await _apply_cluster_changes(
                alone, cluster, init_request.merge_settings(cluster.settings), init_request.root, cluster.version
            )
        return json_response(node.node_id)

    async def join_swarm(self, request: HttpRequest) -> HandlerResult:
        """Refuse to join, since a node that serves these handlers is already in a cluster."""
        return HttpRejection(503, ALREADY_IN_SWARM_MESSAGE)

    async def leave(self, request: HttpRequest) -> HandlerResult:
        """Leave the cluster. Respond once this host has left and is ready to join another cluster."""
        handlers_changed = self._cluster.next()
        node = self._cluster.node.router.find_local_actor("node")
        if node is None:
            return NO_SWARM_REJECTION
        leaving = LeaveCluster(force=is_flag_set(request, "force"))
        await self._cluster.record_first(describe_request("node.leave", leaving))
        try:
            async with node.stream(leaving) as progress:
                async for step in progress:
                    if step.done:
                        break
        except SwarmError as error:
            if error.code is not ErrorCode.PRECONDITION:
                raise
            return HttpRejection(503, f"{LAST_MANAGER_MESSAGE}: {error.text}")
        await handlers_changed.wait()
        return Response()


async def _apply_cluster_changes(
    client: ClusterClient, cluster: Cluster, settings: ClusterSettings, root: RequestedRootCa, version: Version
) -> None:
    """Write the requested cluster settings, and start a root rotation if one is requested too.

    `version` is the cluster version that the client read. It is only checked if a setting changes, because the version
    also increases whenever a node renews its certificate.
    """
    # Store the new rotation counter only after the rotation has started, so that a failed request can be repeated.
    demanded, current = settings.root_changes, cluster.settings.root_changes
    settings = evolve(settings, root_changes=current)
    if settings != cluster.settings:
        await client.ask(UpdateClusterSettings(version, settings))
    if demanded != current or root != RequestedRootCa():
        await client.ask(RotateRoot(root.certificate, root.key, signers=root.signers))
    if demanded != current and (now := (await client.view()).cluster) is not None:
        await client.ask(UpdateClusterSettings(now.version, evolve(now.settings, root_changes=demanded)))


class _FileWriteHandlers(ClusterHandlers):
    """The write handlers for either secrets or configs."""

    def __init__(self, cluster: ClusterClient, kind: FileKind) -> None:
        super().__init__(cluster)
        self._kind = kind

    async def create(self, request: HttpRequest, body: object) -> HandlerResult:
        sent = parse_file_spec(body)
        with prefix_docker_error(f"{self._kind} {truncate_input(sent.name)} already exists", ErrorCode.EXISTS):
            data = sent.data or b""
            await self._cluster.ask(CreateFile(self._kind, sent.name, data, sent.labels, sent.template, sent.driver))
        created = (await self._load_index()).find_file(self._kind, sent.name)
        return json_response({"ID": derive_file_id(created)}, 201)

    async def update(self, request: HttpRequest, body: object) -> HandlerResult:
        """Replace the labels of a secret or config. Unlike Docker, also accept new content, and roll it out to the
        services that use the secret or config.
        """
        file = (await self._load_index()).find_file(self._kind, request.parameters["id"])
        if parse_version_parameter(request, self._kind.value) != file.version:
            raise SwarmError(
                ErrorCode.OUT_OF_DATE, f"{self._kind} {file.name} has been modified since the specified version"
            )
        sent = parse_file_spec(body)
        if sent.name != file.name:
            return HttpRejection(400, f"only updates to Labels are allowed: {self._kind} {file.name} cannot be renamed")
        if (sent.template, sent.driver) != (file.template, file.driver):
            return HttpRejection(
                400, f"only updates to Labels are allowed: the drivers of {self._kind} {file.name} cannot be changed"
            )
        data = None if sent.data == file.data else sent.data
        removed_labels = tuple(sorted(file.labels.keys() - sent.labels.keys()))
        if data is not None or removed_labels or sent.labels != file.labels:
            await self._cluster.ask(UpdateFile(self._kind, file.name, data, sent.labels, removed_labels))
        return Response()

    async def remove(self, request: HttpRequest) -> HandlerResult:
        directory = await self._load_index()
        view, file = directory.view, directory.find_file(self._kind, request.parameters["id"])
        users = [
            service.spec.name
            for service in view.services()
            if any(use.kind is self._kind and use.name == file.name for use in list_used_files(service.spec))
        ]
        noun = "services" if len(users) > 1 else "service"
        text = (
            f"{self._kind} '{file.name}' is in use by the following {noun}: "
            f"{', '.join(users) or 'a service that is being updated'}"
        )
        with prefix_docker_error(text, ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveFiles(self._kind, (file.name,)))
        return NO_CONTENT_RESPONSE
