"""Handles changes of secrets, configs, networks, nodes and the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import trio
from attrs import evolve

from swarm.actors.engine_api.cluster.answers import is_on, read_version, switch, with_body
from swarm.actors.engine_api.cluster.client import NOT_A_MANAGER, ClusterClient
from swarm.actors.engine_api.cluster.reads import Handlers
from swarm.actors.engine_api.refusals import NO_SWARM, in_words_of_docker
from swarm.docker_api.cluster import SentRoot, read_root, read_settings
from swarm.docker_api.files import read_file
from swarm.docker_api.filters import read_filters, read_until
from swarm.docker_api.init_join import read_lone_manager
from swarm.docker_api.json_field import Came
from swarm.docker_api.network_json import gateway_warnings, read_network
from swarm.docker_api.node_json import read_node
from swarm.docker_api.object_index import ObjectIndex, file_id, network_id
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.model.addresses.subnets import NETWORK_PLUGIN
from swarm.model.ids import Version
from swarm.model.objects import Cluster, network_key
from swarm.model.specs import ClusterSettings
from swarm.model.states import FileKind, Role
from swarm.model.text.quote import brief
from swarm.plan.requests.lookup import the_cluster
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import GetToken, RemoveNode, UpdateClusterSettings, UpdateNode
from swarm.wire.messages.locks import GetUnlockKey
from swarm.wire.messages.networks import CreateNetwork, RemoveNetworks
from swarm.wire.messages.node import LeaveCluster
from swarm.wire.messages.roots import RotateRoot
from swarm.wire.messages.secrets import CreateFile, RemoveFiles, UpdateFile
from swarm.wire.routing.audit_rules import Operation, describe_request

REMOVED = Response(204)
TASKS_GONE_S = 50.0
"""Seconds to wait for the tasks of removed services to leave a network. Clients remove it right after the services, and
some give up after a minute."""
REMOVE_RETRY_S = 0.25
PART_OF_SWARM = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)

LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases "
    "all current state of the swarm. Use `--force` to ignore this message"
)


class Writes(Handlers):
    def routes(self) -> Iterable[Route]:
        yield Route("POST", "/networks/create", with_body(self.create_network))
        yield Route("POST", "/networks/prune", self.prune_networks)
        yield Route("DELETE", "/networks/{id}", self.remove_network)
        yield Route("POST", "/nodes/{id}/update", with_body(self.update_node))
        yield Route("DELETE", "/nodes/{id}", self.remove_node)
        yield Route("POST", "/swarm/update", with_body(self.update_swarm))
        yield Route("GET", "/swarm/unlockkey", self.unlock_key)
        yield Route("POST", "/swarm/unlock", self.unlock)
        yield Route("POST", "/swarm/init", with_body(self.found))
        yield Route("POST", "/swarm/join", self.enter)
        yield Route("POST", "/swarm/leave", self.leave)
        for kind in FileKind:
            writes = _FileWrites(self._cluster, kind)
            yield Route("POST", f"/{kind}s/create", with_body(writes.create))
            yield Route("POST", f"/{kind}s/{{id}}/update", with_body(writes.update))
            yield Route("DELETE", f"/{kind}s/{{id}}", writes.remove)

    # --- networks --------------------------------------------------------------------------------------------------
    async def create_network(self, request: HttpRequest, body: object) -> Answer:
        wanted = CreateNetwork.of(read_network(body))
        with in_words_of_docker(f"network with name {brief(wanted.name)} already exists", ErrorCode.EXISTS):
            created = await self._cluster.ask(wanted)
        warnings = "; ".join([*created.warnings, *gateway_warnings(body)])
        return json_response({"Id": network_id(created.network), "Warning": warnings}, 201)

    async def prune_networks(self, request: HttpRequest) -> Answer:
        """Remove the networks that nobody uses, except those that the query calls `used`: they have containers here.

        Containers that are no tasks may be on an attachable network on any node. So these stay if there are other nodes.
        """
        filters = read_filters(request.value("filters"), "label", "label!", "until")
        until = read_until(filters, self._cluster.node.clock.now())
        view = await self._cluster.view()
        is_alone = all(
            NETWORK_PLUGIN not in it.description.plugins for it in view.nodes() if it.id != self._cluster.node.node_id
        )
        removed = []
        for network in [*view.networks.all()]:
            is_spared = network.name in request.query.get("used", ()) or any(view.networks.users(network.name))
            is_spared |= "label!" in filters and filters.labels(network.labels, "label!")
            if is_spared or network.created_at > until or not filters.labels(network.labels):
                continue
            if is_alone or not network.is_attachable:
                with suppress(SwarmError):  # somebody has begun to use it
                    await self._cluster.ask(RemoveNetworks((network.name,)))
                    removed.append(network.name)
        return json_response({"NetworksDeleted": removed})

    async def remove_network(self, request: HttpRequest) -> Answer:
        """Remove a network, once the tasks of removed services have left it."""
        network = (await self._directory()).network(request.parameters["id"])
        give_up_at = trio.current_time() + TASKS_GONE_S
        while True:
            try:
                await self._cluster.ask(RemoveNetworks((network.name,)))
                return REMOVED
            except SwarmError as error:
                if error.code is not ErrorCode.PRECONDITION or trio.current_time() >= give_up_at:
                    raise
                for service in (await self._cluster.view()).services():
                    if any(network_key(use.name) == network.id for use in service.spec.task.networks):
                        text = f"network {network_id(network)} is in use by service {service.id}: {error.text}"
                        raise SwarmError(error.code, text, error.details) from None
            await trio.sleep(REMOVE_RETRY_S)

    # --- nodes -----------------------------------------------------------------------------------------------------
    async def update_node(self, request: HttpRequest, body: object) -> Answer:
        """Change a node's labels, role and availability."""
        view = await self._cluster.view()
        node, version = ObjectIndex(view).node(request.parameters["id"]), read_version(request, "node")
        wanted = UpdateNode(node.id, version, read_node(body, node.spec))
        managers = [other.id for other in view.nodes() if other.spec.desired_role is Role.MANAGER]
        if wanted.spec.desired_role is Role.WORKER and managers == [node.id]:
            with in_words_of_docker("attempting to demote the last manager of the swarm", ErrorCode.PRECONDITION):
                await self._cluster.ask(wanted)
        else:
            await self._cluster.ask(wanted)
        return Response()

    async def remove_node(self, request: HttpRequest) -> Answer:
        node = (await self._directory()).node(request.parameters["id"])
        text = f"node {node.id} is not down and can't be removed"
        if node.manager is not None:
            text = (
                f"node {node.id} is a cluster manager and is a member of the raft cluster. It must be demoted to worker "
                "before removal"
            )
        with in_words_of_docker(text, ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveNode(node.id, is_on(request, "force")))
        return Response()

    # --- the cluster -----------------------------------------------------------------------------------------------
    async def update_swarm(self, request: HttpRequest, body: object) -> Answer:
        """Change the cluster's settings, or replace its join tokens or its root certificate."""
        cluster = the_cluster(await self._cluster.view())
        sent, version = Came(body), read_version(request, "swarm")
        await _change(self._cluster, cluster, read_settings(sent, cluster.settings), read_root(sent), version)
        for role in Role:
            if switch(request, f"rotate{role.name.capitalize()}Token"):
                await self._cluster.ask(GetToken(role, rotate=True))
        if switch(request, "rotateManagerUnlockKey"):
            await self._cluster.ask(GetUnlockKey(rotate=True))
        return Response()

    async def unlock_key(self, request: HttpRequest) -> Answer:
        """The key that managers need after a restart; empty if they are not locked."""
        return json_response({"UnlockKey": (await self._cluster.ask(GetUnlockKey())).key})

    async def unlock(self, request: HttpRequest) -> Answer:
        """Refused: a locked manager has other handlers (`node/locked.py`)."""
        return Refusal(409, "swarm is not locked")

    async def found(self, request: HttpRequest, body: object) -> Answer:
        """Continue alone, as after the loss of the other managers. The answer comes when the node starts again."""
        fields = Came(body).fields()
        if not fields["ForceNewCluster"].switch():
            return Refusal(503, PART_OF_SWARM)
        node = self._cluster.node
        if self._cluster.find_manager() is None:
            return Refusal(503, NOT_A_MANAGER)
        wanted = read_lone_manager(fields.values, node.file.listen, node.ports.interface_address)
        if wanted.advertise:
            node.save(evolve(node.file, advertise=wanted.advertise, advertise_found=False))
        started = self._cluster.next()
        self._cluster.continue_alone()
        await started.wait()
        alone = self._cluster.present()
        # Before the restart there is usually no quorum, and a waiting record would be lost with the old node.
        request_record = Operation("cluster.force-new", (f"node/{node.node_id}",), "requested")
        await evolve(alone, person=self._cluster.person).record_first(request_record)
        if (cluster := (await alone.view()).cluster) is not None:
            await _change(alone, cluster, wanted.settings(cluster.settings), wanted.root, cluster.version)
        return json_response(node.node_id)

    async def enter(self, request: HttpRequest) -> Answer:
        """A node with this socket is in a cluster already."""
        return Refusal(503, PART_OF_SWARM)

    async def leave(self, request: HttpRequest) -> Answer:
        """Leave the cluster. The answer comes when this machine is out of it, and could join another one."""
        left = self._cluster.next()
        node = self._cluster.node.router.own("node")
        if node is None:
            return NO_SWARM
        leaving = LeaveCluster(force=is_on(request, "force"))
        await self._cluster.record_first(describe_request("node.leave", leaving))
        try:
            async with node.stream(leaving) as progress:
                async for step in progress:
                    if step.done:
                        break
        except SwarmError as error:
            if error.code is not ErrorCode.PRECONDITION:
                raise
            return Refusal(503, f"{LAST_MANAGER}: {error.text}")
        await left.wait()
        return Response()


async def _change(
    client: ClusterClient, cluster: Cluster, settings: ClusterSettings, root: SentRoot, version: Version
) -> None:
    """Write the settings that a client of this version of the cluster wants, and begin to replace the root if it wants
    that too.

    The cluster's version also changes when a node renews its certificate, so who changes no setting needs none.
    """
    demanded, kept = settings.root_changes, cluster.settings.root_changes
    settings = evolve(settings, root_changes=kept)
    if settings != cluster.settings:
        await client.ask(UpdateClusterSettings(version, settings))
    if demanded != kept or root != SentRoot():
        await client.ask(RotateRoot(root.certificate, root.key, signers=root.signers))
    if demanded != kept and (now := (await client.view()).cluster) is not None:
        await client.ask(UpdateClusterSettings(now.version, evolve(now.settings, root_changes=demanded)))


class _FileWrites(Handlers):
    """The handlers for secrets or configs."""

    def __init__(self, cluster: ClusterClient, kind: FileKind) -> None:
        super().__init__(cluster)
        self._kind = kind

    async def create(self, request: HttpRequest, body: object) -> Answer:
        sent = read_file(body)
        with in_words_of_docker(f"{self._kind} {brief(sent.name)} already exists", ErrorCode.EXISTS):
            data = sent.data or b""
            await self._cluster.ask(CreateFile(self._kind, sent.name, data, sent.labels, sent.template, sent.driver))
        created = (await self._directory()).file(self._kind, sent.name)
        return json_response({"ID": file_id(created)}, 201)

    async def update(self, request: HttpRequest, body: object) -> Answer:
        """Replace its labels. New content, which Docker refuses, rolls out to the services that use it."""
        file = (await self._directory()).file(self._kind, request.parameters["id"])
        if read_version(request, self._kind.value) != file.version:
            raise SwarmError(ErrorCode.OUT_OF_DATE, f"{self._kind} {file.name} was changed in the meantime")
        sent = read_file(body)
        if sent.name != file.name:
            return Refusal(400, f"only updates to Labels are allowed: {self._kind} {file.name} keeps its name")
        if (sent.template, sent.driver) != (file.template, file.driver):
            return Refusal(400, f"only updates to Labels are allowed: {self._kind} {file.name} keeps its drivers")
        data = None if sent.data == file.data else sent.data
        gone = tuple(sorted(file.labels.keys() - sent.labels.keys()))
        if data is not None or gone or sent.labels != file.labels:
            await self._cluster.ask(UpdateFile(self._kind, file.name, data, sent.labels, gone))
        return Response()

    async def remove(self, request: HttpRequest) -> Answer:
        directory = await self._directory()
        view, file = directory.view, directory.file(self._kind, request.parameters["id"])
        users = [
            service.spec.name
            for service in view.services()
            if any(use.kind is self._kind and use.name == file.name for use in service.spec.task.files)
        ]
        noun = "services" if len(users) > 1 else "service"
        text = f"{self._kind} '{file.name}' is in use by the following {noun}: {', '.join(users) or 'one that is being updated'}"
        with in_words_of_docker(text, ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveFiles(self._kind, (file.name,)))
        return REMOVED
