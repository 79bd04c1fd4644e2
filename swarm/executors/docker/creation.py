"""Makes the container of a task, and finds it again: its image, files, volumes and networks.

The container is found by its name, which is the task's, and by a label with the task's id.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from operator import methodcaller
from typing import Any

from attrs import field, frozen

from swarm.executors.base import ExecutorError, LogOptions, TemporaryError, Workload
from swarm.executors.capabilities import BroughtImage
from swarm.executors.docker.cluster_networks.networks import Networks
from swarm.executors.docker.config import (
    LABEL_TASK_ID,
    JsonObject,
    container_config,
    stack_network_name,
    with_network_mode,
)
from swarm.executors.docker.confinement import apply_quota_caps, check_container
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.container_exec import ContainerPrograms
from swarm.executors.docker.engine_events import Changes
from swarm.executors.docker.image_access import check_image
from swarm.executors.docker.inspection import (
    CREATED,
    first_ids,
)
from swarm.executors.docker.listings import Listings
from swarm.executors.docker.output import Pump
from swarm.executors.docker.sidecars import Companion
from swarm.executors.docker.stack_bridges import StackBridges
from swarm.executors.docker.task_volumes import make_volumes, volumes_left, volumes_of_image, with_volumes
from swarm.executors.files import hand_over
from swarm.model.access.privileges import Privilege
from swarm.model.addresses.subnets import bridge_name
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec
from swarm.ports.storage.disk import make_directory

FILE_MODE = 0o444
"""The mode of secrets and configs that name none. A container may run as any user, and no other users are in it."""
NO_CONTAINER = "no such container"
"""The error text of Docker and Podman. A proxy before an engine uses other words for what it does not find."""


@frozen
class Services:
    """What controllers need from their executor."""

    engine: Engine
    changes: Changes
    listings: Listings
    pull: Callable[[str, str], Awaitable[BroughtImage | None]]
    """Takes image and credentials, and returns once the image is on this node. See `Images.pull`."""
    read: Callable[[Pump, str, LogOptions, bool], Awaitable[None]]
    """Starts to fill a pump with a container's output."""
    networks: Networks
    programs: ContainerPrograms
    stack_bridges: StackBridges
    labels: Mapping[str, str] = field(factory=dict)
    """Set on every container. They show other nodes of the machine which node it belongs to."""
    warnings: dict[TaskId, str] = field(factory=dict)
    """The engine's warnings about containers of tasks that have not started yet, such as limits that it cannot
    enforce."""
    state: str = ""
    """A directory that is created before the first container, and lasts as long as the node's state."""
    api_socket: str = ""
    """See `api_socket.py`."""


class OwnContainer:
    """The container of one task."""

    def __init__(
        self, services: Services, workload: Workload, spec: ContainerSpec, companion: Companion | None
    ) -> None:
        self._services = services
        self._engine = services.engine
        self._workload = workload
        self._spec = spec
        self._companion = companion
        self.name = workload.name
        self._networks = [bridge_name(place.number) for place in workload.networks]
        self._resolver_file = services.networks.resolver_file(workload.networks, spec.dns_options)
        self._config = container_config(
            apply_quota_caps(workload), spec, "".join(self._networks[:1]), self._resolver_file
        )
        labels = self._config["Labels"]
        assert isinstance(labels, dict), "every container has some"
        labels.update(services.labels)
        self.made = ""
        """The id of the container that `prepare` has created and nobody has started yet."""

    async def prepare(self) -> None:
        """Create it, after pulling its image if necessary, and connect it to its networks."""
        listed = await self._services.listings.of_service(self._workload.service_id)
        if all(one["Labels"][LABEL_TASK_ID] != self._workload.task_id for one in listed):
            await self._make(listed)
        await self._put_on_networks()

    async def _make(self, listed: Collection[Mapping[str, Any]]) -> None:
        """Create it. `listed` are the containers of its service on this engine."""
        await self.hand_over_files()
        if self._services.state:
            make_directory(self._services.state)
        await self._services.networks.get_ready(self._workload.networks, self._spec.dns_options)
        await make_volumes(self._engine, self._spec, self._workload)
        left = await volumes_left(self._engine, self._workload, listed)
        try:
            await self._create(left)
        except EngineRefused as error:
            if not error.is_missing:
                raise
            brought = await self._services.pull(self._spec.image, self._spec.registry_auth)
            await (self._create(left) if brought is None else self._create_from(brought, left))

    async def _create_from(self, image: BroughtImage, left: Mapping[str, str]) -> None:
        """Create it from an image that came from another node, by the name that its user knows.

        That name may move on to a newer image at any moment. Then the container gets the image by its id.
        """
        for name in (image.name, image.id):
            if await self._means(name, image.id):
                await self._create(left, name)
                if name == image.id or await self._means(name, image.id):
                    return
                await self._engine.call(lambda api: api.remove_container(self.name, v=True))
        raise TemporaryError(f"image {image.name} was deleted while a container was made of it")

    async def _means(self, name: str, image: str) -> bool:
        """Whether a name stands for the image with this id."""
        found = await self._engine.find("image", name)
        return found is not None and found["Id"] == image

    async def _put_on_networks(self) -> None:
        """Connect the container to all networks but the first: older engines create containers on one network only."""
        found = await self.inspect() if self._networks[1:] else None
        if found is None or found["State"]["Status"] != CREATED:
            return
        for network in self._networks[1:]:
            if network not in found["NetworkSettings"]["Networks"]:
                await self._engine.call(methodcaller("connect_container_to_network", found["Id"], network))

    async def hand_over_files(self) -> None:
        """Set owner and mode of secrets and configs. With an engine that maps users, their IDs on this machine are
        needed. Files without either are readable by all."""
        files = self._workload.spec.task.files
        first = (0, 0)
        if any(use.uid is not None or use.gid is not None or use.mode is not None for use in files):
            first = first_ids(await self._engine.call(lambda api: api.info(), is_read=True))
        hand_over(self._workload, user_id=0, group_id=0, mode=FILE_MODE, first=first)

    async def _create(self, left: Mapping[str, str], image: str = "") -> None:
        """Create it, from the image that the engine has under this name, or the one in the spec."""
        config = {**self._config, "Image": image} if image else self._config
        if self._companion is not None:
            config = with_network_mode(config, await self._companion.mode())
        if left:
            source = image or self._spec.image
            image_volumes = await self._engine.call(partial(volumes_of_image, image=source), is_read=True)
            config = with_volumes(config, left, image_volumes)
        await self._check_confinement(config, left.values())
        # From the Engine API's JSON, since the SDK's keyword arguments lag behind it.
        create = methodcaller("create_container_from_config", config, self.name)
        try:
            async with self._services.stack_bridges.hold(stack_network_name(self._workload)):
                made = await self._engine.call(create, failing_is_final=True)
            self.made = str(made["Id"])
            self._services.warnings[self._workload.task_id] = "; ".join(made.get("Warnings") or ())
        except EngineRefused as error:
            if error.is_missing:
                raise
            if not error.is_conflict:
                raise ExecutorError(f"cannot make a container of image {self._spec.image}: {error}") from None
            if await self.inspect() is None:
                raise ExecutorError(f"the name {self.name} is taken by a container that is not this task's") from None

    async def _check_confinement(self, config: JsonObject, inherited: Collection[str]) -> None:
        """Raise `ExecutorError` if the final configuration exceeds what the revision was granted."""
        confinement, runtime = self._workload.spec.confinement, self._workload.spec.task.runtime
        if confinement is None:
            return
        assert isinstance(runtime, ContainerSpec), "this executor runs only containers"
        shares = {mount.source for mount in self._spec.mounts} - {mount.source for mount in runtime.mounts}
        await check_container(self._engine, self._workload, config, self._resolver_file, {*shares, *inherited})
        if Privilege.CHOSEN_IMAGE not in confinement.granted:
            await check_image(self._engine, self._workload, str(config["Image"]))

    async def inspect(self) -> dict[str, Any] | None:
        """The task's container. Ignores a container with the same name that does not belong to the task."""
        try:
            found = await self._engine.inspect("container", self.name)
        except EngineRefused as error:
            if error.is_missing and NO_CONTAINER in str(error).lower():
                return None
            raise
        labels = found["Config"].get("Labels") or {}
        return found if labels.get(LABEL_TASK_ID) == self._workload.task_id else None
