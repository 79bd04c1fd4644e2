"""Handles changes of services.

Docker's clients read a service, change its spec and send all of it back, with the version that they have read.
"""

from __future__ import annotations

import base64
import binascii
import json
from collections.abc import Iterable

from attrs import evolve

from swarm.actors.control.user_replies import restore_hidden
from swarm.actors.engine_api.cluster.answers import read_version, with_body
from swarm.actors.engine_api.cluster.reads import Handlers
from swarm.actors.engine_api.cluster.visible import VisibleView
from swarm.actors.engine_api.refusals import in_words_of_docker
from swarm.docker_api.fields.service import BLANK, read_service
from swarm.docker_api.json_field import Came
from swarm.docker_api.object_index import ObjectIndex
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Refusal, Response, json_response
from swarm.model.ids import Version
from swarm.model.objects import Service
from swarm.model.specs import ContainerSpec, ServiceSpec
from swarm.model.store.view import StoreView
from swarm.model.text.quote import brief
from swarm.model.versions import ACCESS_CONTROL
from swarm.plan.requests.transactions import older_managers
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.control import CreateService, RemoveService, RollbackService, UpdateService

SUFFIX_LENGTH = 6
"""Random characters in the name of a service that was created without one."""
UPDATE_TRIES = 8
"""Attempts to write: a rolling update may change the service between reading and writing."""
PREVIOUS = "previous"
NO_ROLLBACK = "none"
"""What `docker` 29 sends with an ordinary update."""


class ServiceWrites(Handlers):
    def routes(self) -> Iterable[Route]:
        return (
            Route("POST", "/services/create", with_body(self.create)),
            Route("POST", "/services/{id}/update", with_body(self.update)),
            Route("DELETE", "/services/{id}", self.remove),
        )

    async def create(self, request: HttpRequest, body: object) -> Answer:
        """Create a service. One without a name gets that of its image, and some random characters."""
        directory = await self._directory()
        spec = _with_login(read_service(body, BLANK, directory), _login(request))
        if not spec.name:
            spec = evolve(spec, name=f"{_short_image(spec)}-{self._cluster.node.entropy.new()[:SUFFIX_LENGTH]}")
        conflict = f"name conflicts with an existing object: service {brief(spec.name)} already exists"
        with in_words_of_docker(conflict, ErrorCode.EXISTS):
            written = await self._cluster.ask(CreateService(spec))
        return json_response({"ID": written.service.id, "Warnings": [*written.warnings]}, 201)

    async def update(self, request: HttpRequest, body: object) -> Answer:
        """Replace a service's spec, or return to the previous one."""
        version = read_version(request, "service")
        rollback = request.value("rollback")
        if rollback not in ("", NO_ROLLBACK, PREVIOUS):
            return Refusal(400, f"invalid rollback option {brief(rollback)}: write {PREVIOUS} or {NO_ROLLBACK}")
        for tries_left in reversed(range(UPDATE_TRIES)):
            directory = await self._directory()
            service = directory.service(request.parameters["id"])
            _check_version(directory, service, version)
            try:
                return await (
                    self._roll_back(service)
                    if rollback == PREVIOUS
                    else self._replace(request, body, directory, service)
                )
            except SwarmError as error:
                if error.code is not ErrorCode.OUT_OF_DATE or not tries_left:
                    raise
        raise AssertionError

    async def _roll_back(self, service: Service) -> Answer:
        """Return to the previous spec. The body of such a request is the present spec, and is ignored."""
        if service.previous is None:
            return Refusal(400, f"service {service.id} does not have a previous spec")
        await self._cluster.ask(RollbackService(service.id))
        return json_response({"Warnings": None})

    async def _replace(self, request: HttpRequest, body: object, directory: ObjectIndex, service: Service) -> Answer:
        spec = read_service(body, service.spec, directory)
        if spec.name != service.spec.name:
            return Refusal(501, "renaming services is not supported")
        if type(spec.mode) is not type(service.spec.mode):
            return Refusal(501, "service mode change is not allowed")
        # For a deployer, `spec` is based on the filtered spec, and the leader restores the hidden parts.
        view: object = directory.view
        stored = view.unfiltered if isinstance(view, VisibleView) else directory.view
        spec = _with_login(spec, _login(request) or _previous_login(stored, service, request.value("registryAuthFrom")))
        if isinstance(view, VisibleView) and not _leader_restores(stored):
            former = stored.service(service.id)
            assert former is not None, "it was found in the same view"
            history = [revision.spec for revision in stored.revisions_of(service.id)]
            spec = restore_hidden(view.user, spec, former.spec, history)
        written = await self._cluster.ask(UpdateService(service.id, service.version, spec))
        return json_response({"Warnings": [*written.warnings] or None})

    async def remove(self, request: HttpRequest) -> Answer:
        """Remove a service. Its tasks stop later."""
        service = (await self._directory()).service(request.parameters["id"])
        await self._cluster.ask(RemoveService(service.id))
        return Response()


def _leader_restores(view: StoreView) -> bool:
    """Return whether every manager restores the hidden parts of an update. An older leader would erase them.

    Restoring them here is only the fallback, because the leader's errors may quote any name that a request contains.
    """
    return not older_managers(view, ACCESS_CONTROL)


def _check_version(directory: ObjectIndex, service: Service, version: Version) -> None:
    """Raise OUT_OF_DATE unless the client has read the present spec.

    The version also changes while an update proceeds. That is not an error, since the spec stays the same.
    """
    revision = directory.view.revision(service.id, service.revision)
    if revision is None or not revision.version <= version <= service.version:
        raise SwarmError(ErrorCode.OUT_OF_DATE, f"service {service.spec.name} was changed in the meantime")


def _short_image(spec: ServiceSpec) -> str:
    """The last part of the image's name, without a tag or characters that names cannot have."""
    image = spec.task.runtime.image if isinstance(spec.task.runtime, ContainerSpec) else ""
    name = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    return "".join(character for character in name if character.isalnum() and character.isascii())[:40] or "service"


# --- credentials for registries ------------------------------------------------------------------------------------
def _login(request: HttpRequest) -> str:
    """The credentials in the request's header; empty if there are none. Clients send an empty object for none."""
    text = request.header("X-Registry-Auth")
    try:
        login = json.loads(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4))) if text else {}
    except (ValueError, binascii.Error, RecursionError):
        raise SwarmError(ErrorCode.INVALID, "X-Registry-Auth: this is not JSON in base64") from None
    return "" if Came(login).is_empty else text


def _previous_login(view: StoreView, service: Service, source: str) -> str:
    """The credentials of the previous spec, if the client asked for them. Otherwise the present ones are kept."""
    if source not in ("", "spec", "previous-spec"):
        raise SwarmError(ErrorCode.INVALID, f"invalid registryAuthFrom {brief(source)}: write spec or previous-spec")
    if source != "previous-spec" or service.previous is None:
        return ""
    revision = view.revision(service.id, service.previous)
    runtime = None if revision is None else revision.spec.task.runtime
    return runtime.registry_auth if isinstance(runtime, ContainerSpec) else ""


def _with_login(spec: ServiceSpec, login: str) -> ServiceSpec:
    runtime = spec.task.runtime
    if not login or not isinstance(runtime, ContainerSpec) or runtime.registry_auth == login:
        return spec
    return evolve(spec, task=evolve(spec.task, runtime=evolve(runtime, registry_auth=login)))
