"""Handles requests about volumes that drivers make. `engine_api/merged.py` adds those of the node's engine."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.actors.engine_api.cluster.answers import is_on, read_version, with_body
from swarm.actors.engine_api.cluster.reads import Handlers
from swarm.actors.engine_api.cluster.writes import REMOVED
from swarm.actors.engine_api.refusals import in_words_of_docker
from swarm.docker_api.csi_volume_json import read_availability, read_volume, volume_json
from swarm.docker_api.filters import read_any_filters
from swarm.docker_api.json_field import Came
from swarm.http.routes import Route
from swarm.http.values import Answer, HttpRequest, Response, json_response
from swarm.model.text.quote import brief
from swarm.model.volumes.csi import DriverVolume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.csi_volumes import CreateDriverVolume, UpdateDriverVolume
from swarm.wire.messages.volumes import RemoveVolumes


class Volumes(Handlers):
    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/volumes", self.list)
        yield Route("POST", "/volumes/create", with_body(self.create))
        yield Route("GET", "/volumes/{name}", self.one)
        yield Route("PUT", "/volumes/{name}", with_body(self.update))
        yield Route("DELETE", "/volumes/{name}", self.remove)

    async def _find(self, request: HttpRequest) -> DriverVolume:
        """By its name, or by its whole number."""
        who = request.parameters["name"]
        volumes = (await self._cluster.view()).volumes.of_drivers
        found = volumes.named(who) or next((one for one in volumes.all() if one.number == who), None)
        if found is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"get {brief(who)}: no such volume")
        return found

    async def list(self, request: HttpRequest) -> Answer:
        """Those that the filters let through."""
        filters = read_any_filters(request.value("filters"))
        found = [
            one
            for one in (await self._cluster.view()).volumes.of_drivers.all()
            if filters.match("name", one.id)
            and filters.some("driver", one.spec.driver.__eq__)
            and filters.labels(one.spec.labels)
            and "dangling" not in filters
        ]
        return json_response({"Volumes": [volume_json(one) for one in found], "Warnings": None})

    async def one(self, request: HttpRequest) -> Answer:
        return json_response(volume_json(await self._find(request)))

    async def create(self, request: HttpRequest, body: object) -> Answer:
        """Declare a volume. As with Docker, one that is as wanted already is no error."""
        spec = read_volume(body)
        try:
            await self._cluster.ask(CreateDriverVolume(spec))
        except SwarmError as error:
            if error.code is not ErrorCode.EXISTS:
                raise
        made = (await self._cluster.view()).volumes.of_drivers.named(spec.name)
        if made is None or made.spec != spec:
            raise SwarmError(ErrorCode.EXISTS, f"a volume named {brief(spec.name)} already exists with other options")
        return json_response(volume_json(made), 201)

    async def update(self, request: HttpRequest, body: object) -> Answer:
        """Change its availability, the only thing that Docker's own command changes."""
        volume = await self._find(request)
        if read_version(request, "volume") != volume.version:
            raise SwarmError(ErrorCode.OUT_OF_DATE, f"volume {volume.id} was changed in the meantime")
        availability = read_availability(Came(body).fields()["Spec"].fields()["Availability"])
        await self._cluster.ask(UpdateDriverVolume(volume.id, availability))
        return Response()

    async def remove(self, request: HttpRequest) -> Answer:
        volume = await self._find(request)
        with in_words_of_docker(f"remove {volume.id}: volume is in use", ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveVolumes((volume.id,), is_on(request, "force")))
        return REMOVED
