"""Creates a task's container with its image, files, volumes, and networks, and looks it up later.

The container is identified by its name, which is the task's name, and by a label that holds the task ID.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from operator import methodcaller
from typing import Any, TypeAlias

from attrs import field

from swarm.classes import frozen
from swarm.executors.base import ExecutorError, LogOptions, TemporaryError, Workload
from swarm.executors.capabilities import SharedImage
from swarm.executors.docker.cluster_networks.dns_clients import DnsClientCache, forward_dns_to_gateways
from swarm.executors.docker.cluster_networks.hosts_file import build_hosts_file, needs_hosts_file
from swarm.executors.docker.cluster_networks.networks import DockerNetworks
from swarm.executors.docker.cluster_networks.static_addresses import StaticAddressStarter
from swarm.executors.docker.config import (
    LABEL_CLUSTER_ID,
    LABEL_TASK_ID,
    JsonObject,
    build_container_config,
    get_stack_network_name,
    replace_network_mode,
)
from swarm.executors.docker.confinement import apply_quota_caps, check_container
from swarm.executors.docker.connection.engine import Engine, EngineRefused
from swarm.executors.docker.container_exec import ContainerExecRunner
from swarm.executors.docker.engine_events import ContainerChangeNotifier
from swarm.executors.docker.event_history import EventHistory
from swarm.executors.docker.image_access import check_image
from swarm.executors.docker.inspection import (
    CREATED_STATE,
    get_container_root_ids,
)
from swarm.executors.docker.inventory.inventory import DockerInventory
from swarm.executors.docker.listings import ContainerLister
from swarm.executors.docker.log_limits import LogLimiter
from swarm.executors.docker.output import LogBuffer
from swarm.executors.docker.project_volumes import create_project_directories, give_to_container_user
from swarm.executors.docker.prune_guard import add_prune_guards, create_guarded
from swarm.executors.docker.rehearsal import RehearsalGuard, confine_config
from swarm.executors.docker.removal import treat_refusals_as_temporary
from swarm.executors.docker.shipped_mounts import prepare_shipped_mounts
from swarm.executors.docker.sidecars import SidecarTarget
from swarm.executors.docker.spare_volumes import SpareVolume, SpareVolumes
from swarm.executors.docker.stack_bridges import StackBridges
from swarm.executors.docker.task_volumes import (
    add_inherited_volumes,
    create_task_volumes,
    fetch_image_volume_paths,
    find_inherited_volumes,
    find_predecessor,
    list_anonymous_volumes,
    parse_inherited_volumes,
)
from swarm.executors.docker.volume_owners import initialize_volume_directories
from swarm.executors.docker.writer_gate import WriterGate
from swarm.executors.files import apply_file_permissions
from swarm.model.access.privileges import Privilege
from swarm.model.addresses.subnets import format_bridge_name
from swarm.model.ids import TaskId
from swarm.model.specs import ContainerSpec
from swarm.ports.network.dns_net import SystemDnsNet
from swarm.ports.storage.disk import is_file, make_directory

DEFAULT_FILE_MODE = 0o444
"""The default file mode of secrets and configs. The files are world-readable because the container's process may run as
any user, and there are no other users in the container.
"""
NO_SUCH_CONTAINER_MESSAGE = "no such container"
"""The error text that Docker and Podman use for a missing container. A 404 response from a proxy in front of the engine
has different text.
"""

_Renewal: TypeAlias = tuple[dict[str, Any], dict[str, SpareVolume | None]]
"""An inspected container that is being recreated, and the names of its outdated volumes, each with its spare or None."""


@frozen
class ControllerDependencies:
    """The shared objects that the Docker executor provides to its controllers."""

    engine: Engine
    changes: ContainerChangeNotifier
    listings: ContainerLister
    pull: Callable[[str, str], Awaitable[SharedImage | None]]
    """A function that takes an image and credentials, and returns once the image is on this node. See `ImagePuller.pull`."""
    read: Callable[[LogBuffer, str, LogOptions, bool], Awaitable[None]]
    """A function that starts reading a container's output into a `LogBuffer`."""
    networks: DockerNetworks
    programs: ContainerExecRunner
    stack_bridges: StackBridges
    log_limiter: LogLimiter
    inventory: DockerInventory = field(kw_only=True)
    spare_volumes: SpareVolumes = field(kw_only=True)
    labels: Mapping[str, str] = field(factory=dict)
    """The labels to set on every container. They let other nodes on this host identify the node that owns the container."""
    warnings: dict[TaskId, str] = field(factory=dict)
    """The engine's warnings, such as limits that it cannot enforce, for each task that has not started yet."""
    state: str = ""
    """The path of a marker directory that exists for as long as the node's state exists. The directory is created
    before the first container.
    """
    api_socket: str = ""
    """The path of the node's Docker API socket, which replaces the engine's socket in containers. See `api_socket.py`."""
    prune_guard_file: str = ""
    """The path of the file that exists while new volumes get the prune guard."""
    rehearsal: RehearsalGuard | None = None
    """The guard that every container must pass if the cluster is a rehearsal."""
    report_outdated_files: Callable[[dict[str, Any], Workload, str], None] = field(
        kw_only=True, default=lambda *_: None
    )
    """A function that starts `DockerInventory.report_outdated_files` in the background."""
    writer_gate: WriterGate = field(init=False)
    history: EventHistory = field(init=False)
    static_addresses: StaticAddressStarter = field(init=False)
    dns_clients: DnsClientCache = field(kw_only=True)

    @dns_clients.default
    def _create_dns_client_cache(self) -> DnsClientCache:
        return DnsClientCache(self.engine)

    @static_addresses.default
    def _create_static_address_starter(self) -> StaticAddressStarter:
        return StaticAddressStarter(self.engine, self.state)

    @history.default
    def _create_history(self) -> EventHistory:
        return EventHistory(self.engine, f"{self.state}/events")

    @writer_gate.default
    def _create_writer_gate(self) -> WriterGate:
        return WriterGate(self.engine, self.labels.get(LABEL_CLUSTER_ID, ""))


class TaskContainer:
    """Creates and inspects the container of one task."""

    def __init__(
        self, services: ControllerDependencies, workload: Workload, spec: ContainerSpec, companion: SidecarTarget | None
    ) -> None:
        self._services = services
        self._engine = services.engine
        self._workload = workload
        self._spec = spec
        self._sidecar_target = companion
        self.name = workload.name
        self._networks = [format_bridge_name(network.number) for network in workload.networks]
        self._resolver_file = services.networks.get_resolv_conf_path(workload.networks, spec.dns_options)
        self._hosts_file = (
            services.static_addresses.get_hosts_path(workload.task_id) if needs_hosts_file(workload, spec) else ""
        )
        self._config = build_container_config(
            apply_quota_caps(workload), spec, "".join(self._networks[:1]), self._resolver_file, self._hosts_file
        )
        if services.rehearsal is not None:
            self._config = confine_config(self._config)
        labels = self._config["Labels"]
        assert isinstance(labels, dict), "the container configuration must have a Labels object"
        labels.update(services.labels)
        self.made = ""
        """The ID of the container if `prepare` has created it and it has not been started yet; otherwise empty."""
        self._previous_image = ""
        """The image ID of the slot's previous container, until `check_for_outdated_files` has used it."""
        self._renewal: _Renewal | None = None
        """The renewal in progress, which is kept so that a retry can finish it."""

    async def prepare(self) -> None:
        """Create the container, pulling its image if necessary, and attach it to its networks."""
        if self._services.rehearsal is not None:
            await self._services.rehearsal.check_task(self._workload, self._spec)
        listed = await self._services.listings.list_service_containers(self._workload.service_id)
        if all(container["Labels"][LABEL_TASK_ID] != self._workload.task_id for container in listed):
            self._previous_image = (find_predecessor(listed, self._workload) or {}).get("ImageID", "")
            await self._provision_container(listed)
        await self._complete_container()

    async def renew_image_volumes(self) -> bool:
        """Replace the inherited volumes that hold another image's files and no user data. Return whether any was replaced.

        This recreates the container, so it applies only before the first start. `prepare` cannot do it, because the
        previous task may still write to a volume while it stops.
        """
        if self._renewal is None and self._services.inventory.has_renewal_candidates(self._workload):
            self._renewal = await self._find_renewal()
        if self._renewal is None:
            return False
        container, outdated = self._renewal
        inherited = set(parse_inherited_volumes(container["Config"]["Labels"])) - outdated.keys()
        sources = {name: name for name in inherited} | {old: spare.name for old, spare in outdated.items() if spare}
        volumes = {
            target: sources[name] for target, name in list_anonymous_volumes(container).items() if name in sources
        }
        self.made = ""
        await self._services.inventory.discard_unstarted_container(container)
        await self._create_from_shared_image(SharedImage(container["Image"], container["Config"]["Image"]), volumes)
        for old, spare in outdated.items():
            if spare is not None:
                await self._services.spare_volumes.hand_over(old, spare)
        # Record the spares now. They count as inherited, so the slot's next container gets them even if this one never
        # runs, and it can renew them only if they have records.
        if (created := await self.inspect()) is not None:
            renewed = {target for target, name in list_anonymous_volumes(container).items() if name in outdated}
            mounted = list_anonymous_volumes(created)
            self._services.inventory.mark_unproven([mounted[target] for target in mounted.keys() & renewed])
            self._services.inventory.observe(created, self._workload)
        await self._complete_container()
        self._renewal = None
        return True

    async def _find_renewal(self) -> _Renewal | None:
        with treat_refusals_as_temporary():
            container = await self.inspect()
            if container is None or container["State"]["Status"] != CREATED_STATE:
                return None
            inventory = self._services.inventory
            inherited = parse_inherited_volumes(container["Config"]["Labels"])
            candidates = inventory.list_renewal_candidates(inherited, container["Image"])
            outdated = await inventory.find_replaceable_volumes(candidates)
        spares = {name: self._services.spare_volumes.find(name, container["Image"]) for name in sorted(outdated)}
        return (container, spares) if spares else None

    def check_for_outdated_files(self, container: dict[str, Any]) -> None:
        """If the image has changed, start a background search for changed files that the container's volumes hide."""
        previous, self._previous_image = self._previous_image, ""
        if previous and previous != container["Image"] and container.get("Mounts"):
            self._services.report_outdated_files(container, self._workload, previous)

    async def _complete_container(self) -> None:
        """Give the created container its remaining networks, and prepare the directories that it mounts."""
        await self._attach_extra_networks()
        # To find the container's user, the engine mounts everything. So all directories are created before any gets its owner.
        unclaimed = await create_project_directories(self._engine, self._spec)
        await prepare_shipped_mounts(self._engine, self._workload)
        await give_to_container_user(self._engine, self.name, unclaimed)
        await initialize_volume_directories(self._engine, self._workload)

    async def start(self, container_id: str) -> None:
        """Ask the engine to start the created container. Raises the errors of `Engine.call`."""
        if self._services.rehearsal is not None:
            await self._services.rehearsal.enclose(self._workload, container_id)
        if self._hosts_file:
            await self._services.static_addresses.start(self._workload, self._spec, container_id)
        else:
            await self._engine.call(lambda api: api.start(container_id), failing_is_final=True)

    async def _provision_container(self, service_containers: Collection[Mapping[str, Any]]) -> None:
        """Set up the container's files, networks, volumes, and image, and create it. `service_containers` are the
        service's existing containers on this engine.
        """
        await self.set_file_permissions()
        if self._services.state:
            make_directory(self._services.state)
        await self._services.networks.prepare_for_container(self._workload.networks, self._spec.dns_options)
        if self._hosts_file:  # if the file were missing, a copy to or from the container would create a directory there
            self._services.static_addresses.write_hosts_file(self._workload.task_id, build_hosts_file(self._spec))
        await create_task_volumes(
            self._engine, self._spec, self._workload, guards=is_file(self._services.prune_guard_file)
        )
        inherited_volumes = await self._services.inventory.find_slot_volumes(self._workload, service_containers)
        for target, name in (await find_inherited_volumes(self._engine, self._workload, service_containers)).items():
            # If the slot's latest container is gone, an older container's volume may since have been replaced.
            if inherited_volumes.get(target, name) == name or not await self._services.inventory.is_replaceable(name):
                inherited_volumes[target] = name
        try:
            await self._create_container(inherited_volumes)
        except EngineRefused as error:
            if not error.is_missing:
                raise
            # A 404 usually means that the image is missing. Pull it and try once more.
            brought = await self._services.pull(self._spec.image, self._spec.registry_auth)
            await (
                self._create_container(inherited_volumes)
                if brought is None
                else self._create_from_shared_image(brought, inherited_volumes)
            )

    async def _create_from_shared_image(self, image: SharedImage, inherited_volumes: Mapping[str, str]) -> None:
        """Create the container from an image that was received from another node. Refer to the image by its
        user-visible name if possible.

        That name may be reassigned to a newer image at any time. If that happens, the container is created from the
        image ID instead.
        """
        for name in (image.name, image.id):
            if await self._name_refers_to_image(name, image.id):
                await self._create_container(inherited_volumes, name)
                # Check again: the name may have moved while the container was being created.
                if name == image.id or await self._name_refers_to_image(name, image.id):
                    return
                await self._engine.call(lambda api: api.remove_container(self.name, v=True))
        raise TemporaryError(f"cannot create the container: image {image.name} was deleted in the meantime")

    async def _name_refers_to_image(self, name: str, image: str) -> bool:
        """Return True if `name` refers to the image whose ID is `image`."""
        image_info = await self._engine.find("image", name)
        return image_info is not None and image_info["Id"] == image

    async def _attach_extra_networks(self) -> None:
        """Attach the container to its remaining networks. Older engines accept only one network when a container is
        created.
        """
        container_info = await self.inspect() if self._networks[1:] else None
        if container_info is None or container_info["State"]["Status"] != CREATED_STATE:
            return
        for network in self._networks[1:]:
            if network not in container_info["NetworkSettings"]["Networks"]:
                await self._engine.call(methodcaller("connect_container_to_network", container_info["Id"], network))

    async def set_file_permissions(self) -> None:
        """Set the owner and mode of the task's secrets and configs. If the engine uses user namespace remapping, the
        user and group IDs are translated to host IDs. A file that specifies neither an owner nor a mode is
        world-readable.
        """
        files = self._workload.spec.task.files
        first = (0, 0)
        if any(use.uid is not None or use.gid is not None or use.mode is not None for use in files):
            first = get_container_root_ids(await self._engine.call(lambda api: api.info(), is_read=True))
        apply_file_permissions(self._workload, user_id=0, group_id=0, mode=DEFAULT_FILE_MODE, first=first)

    async def _create_container(self, inherited_volumes: Mapping[str, str], image: str = "") -> None:
        """Create the container from `image`, or from the spec's image if `image` is empty."""
        config = {**self._config, "Image": image} if image else self._config
        if self._sidecar_target is not None:
            config = replace_network_mode(config, await self._sidecar_target.resolve_network_mode())
        config = forward_dns_to_gateways(config, self._workload.networks, SystemDnsNet().list_upstreams())
        if inherited_volumes:
            source = image or self._spec.image
            image_volumes = await self._engine.call(partial(fetch_image_volume_paths, image=source), is_read=True)
            config = add_inherited_volumes(config, inherited_volumes, image_volumes)
        await self._check_confinement(config, inherited_volumes.values())
        if self._sidecar_target is not None:
            config = await self._sidecar_target.protect_shared_files(config)
        try:
            async with self._services.stack_bridges.hold(get_stack_network_name(self._workload)):
                response = await self._services.log_limiter.create_container(config, self._create_with_prune_guards)
            self.made = str(response["Id"])
            self._services.warnings[self._workload.task_id] = "; ".join(response.get("Warnings") or ())
        except EngineRefused as error:
            if error.is_missing:
                raise
            if not error.is_conflict:
                raise ExecutorError(f"cannot create a container from image {self._spec.image}: {error}") from None
            # A name conflict is harmless if an earlier attempt already created this task's container.
            if await self.inspect() is None:
                raise ExecutorError(
                    f"the name {self.name} is already in use by a container that does not belong to this task"
                ) from None

    async def _create_with_prune_guards(self, config: JsonObject) -> dict[str, Any]:
        guarded = config
        if is_file(self._services.prune_guard_file):
            paths = await self._engine.call(partial(fetch_image_volume_paths, image=str(config["Image"])), is_read=True)
            guarded = add_prune_guards(config, self._workload, self._spec, paths)
        return await create_guarded(self._send_create_request, guarded, config)

    async def _send_create_request(self, config: JsonObject) -> dict[str, Any]:
        # Pass raw Engine API JSON, since the SDK's keyword arguments lag behind the API.
        create = methodcaller("create_container_from_config", config, self.name)
        response: dict[str, Any] = await self._engine.call(create, failing_is_final=True)
        return response

    async def _check_confinement(self, config: JsonObject, inherited: Collection[str]) -> None:
        """Raise `ExecutorError` if the container's final configuration requires host privileges that were not granted
        to the service revision.
        """
        confinement, runtime = self._workload.spec.confinement, self._workload.spec.task.runtime
        if confinement is None:
            return
        assert isinstance(runtime, ContainerSpec), "expected a container spec"
        shares = {mount.source for mount in self._spec.mounts} - {mount.source for mount in runtime.mounts}
        await check_container(
            self._engine, self._workload, config, self._resolver_file, {*shares, *inherited}, self._hosts_file
        )
        if Privilege.CHOSEN_IMAGE not in confinement.granted:
            await check_image(self._engine, self._workload, str(config["Image"]))

    async def inspect(self) -> dict[str, Any] | None:
        """Inspect the task's container. Return None if it does not exist, or if a container with that name does not
        belong to the task.
        """
        try:
            container_info = await self._engine.inspect("container", self.name)
        except EngineRefused as error:
            if error.is_missing and NO_SUCH_CONTAINER_MESSAGE in str(error).lower():
                return None
            raise
        labels = container_info["Config"].get("Labels") or {}
        return container_info if labels.get(LABEL_TASK_ID) == self._workload.task_id else None
