"""Handles Docker API requests about CSI volumes. `engine_api/merged.py` adds the volumes of the node's engine."""

from __future__ import annotations

from collections.abc import Iterable

from swarm.actors.engine_api.cluster.answers import is_flag_set, parse_version_parameter, wrap_json_handler
from swarm.actors.engine_api.cluster.reads import ClusterHandlers
from swarm.actors.engine_api.cluster.writes import NO_CONTENT_RESPONSE
from swarm.actors.engine_api.refusals import prefix_docker_error
from swarm.docker_api.csi_volume_json import parse_volume_availability, parse_volume_spec, render_volume
from swarm.docker_api.filters import parse_filters_with_any_keys
from swarm.docker_api.json_field import JsonField
from swarm.http.routes import Route
from swarm.http.values import HandlerResult, HttpRequest, Response, json_response
from swarm.model.text.quote import truncate_input
from swarm.model.volumes.csi import CsiVolume
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.messages.csi_volumes import CreateCsiVolume, UpdateCsiVolume
from swarm.wire.messages.volumes import RemoveVolumes


class CsiVolumeHandlers(ClusterHandlers):
    def routes(self) -> Iterable[Route]:
        yield Route("GET", "/volumes", self.list_volumes)
        yield Route("POST", "/volumes/create", wrap_json_handler(self.create))
        yield Route("GET", "/volumes/{name}", self.inspect_volume)
        yield Route("PUT", "/volumes/{name}", wrap_json_handler(self.update))
        yield Route("DELETE", "/volumes/{name}", self.remove)

    async def _find_volume(self, request: HttpRequest) -> CsiVolume:
        """Return the CSI volume that the request specifies by name or by full ID (the volume's `number` field). Raise
        NOT_FOUND if there is no such volume.
        """
        name_or_id = request.parameters["name"]
        volumes = (await self._cluster.view()).volumes.of_drivers
        volume = volumes.get_by_name(name_or_id) or next(
            (volume for volume in volumes.all() if volume.number == name_or_id), None
        )
        if volume is None:
            raise SwarmError(ErrorCode.NOT_FOUND, f"get {truncate_input(name_or_id)}: no such volume")
        return volume

    async def list_volumes(self, request: HttpRequest) -> HandlerResult:
        """List the CSI volumes that match the filters."""
        filters = parse_filters_with_any_keys(request.get_query_value("filters"))
        volumes = [
            volume
            for volume in (await self._cluster.view()).volumes.of_drivers.all()
            if filters.matches_regex("name", volume.id)
            and filters.matches_any("driver", volume.spec.driver.__eq__)
            and filters.matches_labels(volume.spec.labels)
            and "dangling" not in filters
        ]
        return json_response({"Volumes": [render_volume(volume) for volume in volumes], "Warnings": None})

    async def inspect_volume(self, request: HttpRequest) -> HandlerResult:
        return json_response(render_volume(await self._find_volume(request)))

    async def create(self, request: HttpRequest, body: object) -> HandlerResult:
        """Create a CSI volume. As in Docker, it is not an error if an identical volume already exists."""
        spec = parse_volume_spec(body)
        try:
            await self._cluster.ask(CreateCsiVolume(spec))
        except SwarmError as error:
            if error.code is not ErrorCode.EXISTS:
                raise
        volume = (await self._cluster.view()).volumes.of_drivers.get_by_name(spec.name)
        if volume is None or volume.spec != spec:
            raise SwarmError(
                ErrorCode.EXISTS, f"a volume named {truncate_input(spec.name)} already exists with different options"
            )
        return json_response(render_volume(volume), 201)

    async def update(self, request: HttpRequest, body: object) -> HandlerResult:
        """Change a CSI volume's availability, which is the only setting that `docker volume update` changes."""
        volume = await self._find_volume(request)
        if parse_version_parameter(request, "volume") != volume.version:
            raise SwarmError(ErrorCode.OUT_OF_DATE, f"volume {volume.id} has been modified since the specified version")
        availability = parse_volume_availability(JsonField(body).fields()["Spec"].fields()["Availability"])
        await self._cluster.ask(UpdateCsiVolume(volume.id, availability))
        return Response()

    async def remove(self, request: HttpRequest) -> HandlerResult:
        volume = await self._find_volume(request)
        with prefix_docker_error(f"remove {volume.id}: volume is in use", ErrorCode.PRECONDITION):
            await self._cluster.ask(RemoveVolumes((volume.id,), is_flag_set(request, "force")))
        return NO_CONTENT_RESPONSE
