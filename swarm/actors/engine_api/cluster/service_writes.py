"""Handles Docker API requests that create, update and remove services.

Docker clients read a service, modify its spec, and send the whole spec back with the version that they read.
"""

from __future__ import annotations

import binascii
import json
from collections.abc import Iterable

from attrs import evolve

from swarm.actors.control.user_replies import restore_hidden_fields
from swarm.actors.engine_api.cluster.answers import parse_version_parameter, wrap_json_handler
from swarm.actors.engine_api.cluster.client import ClusterClient
from swarm.actors.engine_api.cluster.reads import ClusterHandlers
from swarm.actors.engine_api.cluster.visible import VisibleView
from swarm.actors.engine_api.engine import EngineBackend
from swarm.actors.engine_api.refusals import prefix_docker_error
from swarm.docker_api.fields.service import BLANK_SERVICE_SPEC, parse_service_spec
from swarm.docker_api.json_field import JsonField
from swarm.docker_api.object_index import PREDEFINED_NETWORKS, ObjectIndex
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRejection, HttpRequest, Response, json_response
from swarm.model.cron.swarm_cronjob import convert_cronjob_service, convert_cronjob_update
from swarm.model.features import Feature
from swarm.model.ids import Version
from swarm.model.ingress.label import qualify_auth_secrets
from swarm.model.labels import ROUTES_LABEL
from swarm.model.objects import Service
from swarm.model.registry_auth import decode_registry_auth
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.states import FileKind
from swarm.model.store.view import StoreView
from swarm.model.text.quote import truncate_input
from swarm.plan.services.revise import force_redeployed_job
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, RemoveService, RollbackService, UpdateService

NAME_SUFFIX_LENGTH = 6
"""The number of random characters in the generated name of a service that was created without one."""
UPDATE_ATTEMPTS_MAX = 8
"""The maximum number of write attempts, since a rolling update may change the service between the read and the write."""
ROLLBACK_PARAMETER_PREVIOUS = "previous"
ROLLBACK_PARAMETER_NONE = "none"
"""The value of the `rollback` parameter that `docker` 29 sends with an ordinary update."""
ROUTES_REMOVED_NOTE = f"the service's routes are removed, because it no longer has the label {ROUTES_LABEL}"
STORED_LABEL_NOTE = (
    f"the label {ROUTES_LABEL} was set before this cluster supported routes, and creates none: to activate it, "
    "remove the label and add it again"
)


class ServiceWriteHandlers(ClusterHandlers):
    def __init__(self, cluster: ClusterClient, engine: EngineBackend) -> None:
        super().__init__(cluster)
        self._engine = engine

    def routes(self) -> Iterable[Route]:
        return (
            Route("POST", "/services/create", wrap_json_handler(self.create)),
            Route("POST", "/services/{id}/update", wrap_json_handler(self.update)),
            Route("DELETE", "/services/{id}", self.remove),
        )

    async def create(self, request: HttpRequest, body: object) -> HandlerResult:
        """Create a service. If it has no name, generate one from its image name and a random suffix."""
        directory = await self._load_index()
        spec = await self._parse_spec(body, BLANK_SERVICE_SPEC, directory)
        spec = _set_credentials(spec, _parse_credentials(request))
        if not spec.name:
            spec = evolve(
                spec, name=f"{_derive_name_from_image(spec)}-{self._cluster.node.entropy.new()[:NAME_SUFFIX_LENGTH]}"
            )
        spec, note = convert_cronjob_service(_qualify_auth_secrets(directory, spec))
        conflict = f"name conflicts with an existing object: service {truncate_input(spec.name)} already exists"
        with prefix_docker_error(conflict, ErrorCode.EXISTS):
            written = await self._cluster.ask(CreateService(spec))
        return json_response({"ID": written.service.id, "Warnings": [*filter(None, [note]), *written.warnings]}, 201)

    async def update(self, request: HttpRequest, body: object) -> HandlerResult:
        """Replace a service's spec, or roll back to the previous one."""
        version = parse_version_parameter(request, "service")
        rollback = request.get_query_value("rollback")
        if rollback not in ("", ROLLBACK_PARAMETER_NONE, ROLLBACK_PARAMETER_PREVIOUS):
            return HttpRejection(
                400,
                f"invalid rollback option {truncate_input(rollback)}: must be {ROLLBACK_PARAMETER_PREVIOUS} or "
                f"{ROLLBACK_PARAMETER_NONE}",
            )
        for tries_left in reversed(range(UPDATE_ATTEMPTS_MAX)):
            directory = await self._load_index()
            service = directory.find_service(request.parameters["id"])
            _check_version(directory, service, version)
            try:
                return await (
                    self._roll_back(service)
                    if rollback == ROLLBACK_PARAMETER_PREVIOUS
                    else self._replace_spec(request, body, directory, service)
                )
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE or not tries_left:
                    raise
        raise AssertionError

    async def _parse_spec(self, body: object, current: ServiceSpec, index: ObjectIndex) -> ServiceSpec:
        """Parse a service spec, which may name `host` or `bridge` by the engine's ID, as `GET /networks` lists it.

        The engine is asked only after a lookup has failed, so that other requests do not depend on it.
        """
        try:
            return parse_service_spec(body, current, index)
        except SwarmError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
        for name in PREDEFINED_NETWORKS:
            if network := await self._engine.get_json(f"/networks/{name}"):
                index.engine_network_names[network["Id"]] = name
        return parse_service_spec(body, current, index)

    async def _roll_back(self, service: Service) -> HandlerResult:
        """Roll back to the previous spec. The request body, which holds the current spec, is ignored."""
        if service.previous is None:
            return HttpRejection(400, f"service {service.id} does not have a previous spec")
        written = await self._cluster.ask(RollbackService(service.id))
        return json_response({"Warnings": [*written.warnings] or None})

    async def _replace_spec(
        self, request: HttpRequest, body: object, index: ObjectIndex, service: Service
    ) -> HandlerResult:
        spec, note = convert_cronjob_update(await self._parse_spec(body, service.spec, index), service.spec)
        spec = _qualify_auth_secrets(index, spec)
        if spec.name != service.spec.name:
            return HttpRejection(501, "renaming services is not supported")
        if type(spec.mode) is not type(service.spec.mode):
            return HttpRejection(501, "service mode change is not allowed")
        # For a deployer, `spec` is based on the filtered spec, and the leader restores the hidden parts.
        view: object = index.view
        stored = view.unfiltered if isinstance(view, VisibleView) else index.view
        spec = _set_credentials(
            spec,
            _parse_credentials(request)
            or _get_previous_credentials(stored, service, request.get_query_value("registryAuthFrom")),
        )
        if isinstance(view, VisibleView) and not _can_leader_restore_hidden_fields(stored):
            former = stored.service(service.id)
            assert former is not None, "the service must exist in the store, since it is visible to the user"
            history = [revision.spec for revision in stored.revisions_of(service.id)]
            spec = restore_hidden_fields(view.user, spec, former.spec, history)
        spec = force_redeployed_job(service, spec)
        written = await self._cluster.ask(
            UpdateService(service.id, service.version, spec, supports_routes=True, supports_route_options=True)
        )
        # Warn if the update removes all routes. `docker stack deploy` ignores `x-routes`, so it removes the routes even
        # though the Compose file still lists them.
        removal = ROUTES_REMOVED_NOTE if service.spec.routes and not spec.routes else ""
        inactive = STORED_LABEL_NOTE if ROUTES_LABEL in spec.labels else ""
        return json_response({"Warnings": [*filter(None, [note, removal, inactive]), *written.warnings] or None})

    async def remove(self, request: HttpRequest) -> HandlerResult:
        """Remove a service. Its tasks are stopped asynchronously."""
        service = (await self._load_index()).find_service(request.parameters["id"])
        await self._cluster.ask(RemoveService(service.id))
        return Response()


def _qualify_auth_secrets(index: ObjectIndex, spec: ServiceSpec) -> ServiceSpec:
    return qualify_auth_secrets(spec, lambda name: index.view.files.get_latest(FileKind.SECRET, name) is not None)


def _can_leader_restore_hidden_fields(view: StoreView) -> bool:
    """Return True if every manager can restore the spec fields that were hidden from an update's author. A leader that
    runs an older version would erase those fields.

    Restoring the hidden fields on this node is only a fallback. Doing so puts hidden names into the request, and the
    leader's errors may quote any name that a request contains.
    """
    return view.versions.supports(Feature.ACCESS_CONTROL)


def _check_version(index: ObjectIndex, service: Service, version: Version) -> None:
    """Raise OUT_OF_DATE unless the client has read the current spec.

    A service's version also increases while a rolling update proceeds. That is not a conflict, since the spec stays the
    same.
    """
    revision = index.view.revision(service.id, service.revision)
    if revision is None or not revision.version <= version <= service.version:
        raise SwarmError(
            ErrorCode.OUT_OF_DATE, f"service {service.spec.name} has been modified since the specified version"
        )


def _derive_name_from_image(spec: ServiceSpec) -> str:
    """Return the last component of the image name, without its tag or characters that are invalid in a service name."""
    image = spec.task.runtime.image if isinstance(spec.task.runtime, ContainerSpec) else ""
    name = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return "".join(character for character in name if character.isalnum() and character.isascii())[:40] or "service"


# --- registry credentials ------------------------------------------------------------------------------------------
def _parse_credentials(request: HttpRequest) -> str:
    """Return the registry credentials in the `X-Registry-Auth` header, or an empty string if there are none. Clients
    send `{}` to mean no credentials.
    """
    text = request.header("X-Registry-Auth")
    try:
        login = json.loads(decode_registry_auth(text)) if text else {}
    except (ValueError, binascii.Error, RecursionError):
        raise SwarmError(ErrorCode.INVALID, "X-Registry-Auth: not valid base64-encoded JSON") from None
    return "" if JsonField(login).is_empty else text


def _get_previous_credentials(view: StoreView, service: Service, source: str) -> str:
    """Return the registry credentials of the previous spec if the client asked for them. Otherwise return an empty
    string, which keeps the current credentials.
    """
    if source not in ("", "spec", "previous-spec"):
        raise SwarmError(
            ErrorCode.INVALID, f"invalid registryAuthFrom {truncate_input(source)}: must be spec or previous-spec"
        )
    if source != "previous-spec" or service.previous is None:
        return ""
    revision = view.revision(service.id, service.previous)
    runtime = None if revision is None else revision.spec.task.runtime
    return runtime.registry_auth if isinstance(runtime, ContainerSpec) else ""


def _set_credentials(spec: ServiceSpec, registry_auth: str) -> ServiceSpec:
    runtime = spec.task.runtime
    if not registry_auth or not isinstance(runtime, ContainerSpec) or runtime.registry_auth == registry_auth:
        return spec
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=registry_auth)))
