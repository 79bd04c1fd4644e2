"""Runs this node's tasks as containers on the host's Docker Engine.

The engine stores the containers, and their labels identify each one's task and node. Killing the agent therefore loses
nothing, and two nodes may share one engine. A single event stream serves all waiting tasks.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from operator import methodcaller
from typing import Any

import trio
from attrs import evolve

from swarm.executors.base import (
    NETWORK_PLUGIN,
    ExecutorContext,
    ExecutorError,
    ExecutorUnavailable,
    LogOptions,
    TemporaryError,
    Workload,
)
from swarm.executors.capabilities import ClusterImages, DnsClient, SharedImage, StrayTask
from swarm.executors.docker.cluster_networks.connections import DockerConnections
from swarm.executors.docker.cluster_networks.dns_clients import DnsClientCache
from swarm.executors.docker.cluster_networks.networks import DockerNetworks
from swarm.executors.docker.config import (
    LABEL_CLUSTER_ID,
    LABEL_NODE_ID,
    LABEL_NODE_STATE,
    LABEL_TASK_ID,
    LABEL_TASK_NAME,
)
from swarm.executors.docker.connection.calls import RawEngineClient
from swarm.executors.docker.connection.engine import Engine, suggest_remedy
from swarm.executors.docker.container_exec import ContainerExecRunner
from swarm.executors.docker.controller import DockerController
from swarm.executors.docker.creation import ControllerDependencies
from swarm.executors.docker.engine_events import ContainerChangeNotifier, EngineEventWatcher
from swarm.executors.docker.engine_firewall import EngineFirewall
from swarm.executors.docker.host_checks import HostChecker
from swarm.executors.docker.image_ledger import PulledImageLedger
from swarm.executors.docker.image_pulls import ImagePuller
from swarm.executors.docker.inspection import get_stop_signal, is_running
from swarm.executors.docker.inventory.inventory import DockerInventory
from swarm.executors.docker.listings import (
    ContainerLister,
    fetch_task_containers,
    has_inherited_task_labels,
    list_containers,
)
from swarm.executors.docker.log_limits import LogLimiter
from swarm.executors.docker.output import ContainerLogReader, LogBuffer
from swarm.executors.docker.rehearsal import RehearsalGuard
from swarm.executors.docker.removal import treat_refusals_as_temporary
from swarm.executors.docker.spare_volumes import SpareVolumes
from swarm.executors.docker.stack_bridges import StackBridges
from swarm.executors.docker.stats import ContainerStatsCollector
from swarm.executors.lease_guards import LeaseGuardMixin
from swarm.executors.measuring import TaskResourceUsage
from swarm.executors.template import expand_workload
from swarm.model.addresses.subnets import NodeNetwork
from swarm.model.gpus import CDI_DRIVER, GPU_RESOURCE_KIND, NVIDIA, sort_vendors
from swarm.model.ids import ClusterId, NodeId, TaskId
from swarm.model.node_offers import add_plugin_status
from swarm.model.reports.host_checks import HostFinding, NewDirectory, PathFacts, TaskCheck
from swarm.model.specs import NANO_CPUS_PER_CORE, ContainerSpec, GenericResource, NodeDescription, Platform
from swarm.model.volumes.postgresql_images import read_image_version
from swarm.ports import threads
from swarm.ports.network import sockets
from swarm.ports.network.engine_net import get_engine_address
from swarm.ports.network.links import NetworkDevices
from swarm.ports.storage import disk
from swarm.ports.storage.image_store import ImageStoreLocator
from swarm.ports.system import processes
from swarm.ports.system.devices import DeviceScanner, find_devices
from swarm.ports.system.guards import TaskProcessMarkers

KIND = "docker"
ENGINE_PLUGIN_TYPES = ("Volume", "Network", "Log", "Authorization")
RESTART_CHECK_DELAY_S = 0.5
"""Seconds to wait after a container starts before checking whether it was restarted externally. The delay gives the
code that waits for the task time to notice the start, and then either resubscribe or report the exit.
"""

log = logging.getLogger("swarm.docker")


class DockerExecutor(LeaseGuardMixin):
    """The executor that runs tasks as Docker containers. Implements `executors.base.Executor` and `Networking`."""

    kind = KIND

    def __init__(
        self,
        engine: Engine,
        node_id: NodeId,
        directory: str,
        links: NetworkDevices | None = None,
        cluster_id: ClusterId | None = None,
        api_socket: str = "",
        prune_guard_file: str = "",
    ) -> None:
        """Create an executor that keeps its files in `directory`.

        `links` manages the network devices of the engine's host, which defaults to this host. Unless `api_socket` is
        empty, containers that mount the engine's socket get `api_socket` instead.
        """
        super().__init__()
        self._engine = engine
        self._node_id = node_id
        self._links = links or NetworkDevices()
        self._networks = DockerNetworks(engine, node_id, directory, self._links)
        self.connections = DockerConnections(engine)
        self._logged_network_problem = ""
        """The most recently logged reason why cluster networks are unavailable on this node."""
        self._changes = ContainerChangeNotifier()
        self._dns_clients = DnsClientCache(engine)
        self._events = EngineEventWatcher(
            engine, node_id, self._changes, self._handle_container_start, self._dns_clients.forget_container
        )
        self.pulled_images = PulledImageLedger(engine, f"{directory}/pulled-images.json")
        self._images = ImagePuller(engine, self.pulled_images)
        self._logs = ContainerLogReader(engine)
        self._stats = ContainerStatsCollector(engine)
        self._programs = ContainerExecRunner(RawEngineClient(engine.dial))
        state = f"{directory}/{node_id}"
        self._stack_bridges = StackBridges(engine, node_id, state)
        self.inventory = DockerInventory(engine, node_id, state, cluster_id or "")
        self._services = ControllerDependencies(
            engine,
            self._changes,
            ContainerLister(engine),
            self._pull_image,
            self._start_log_reader,
            self._networks,
            self._programs,
            self._stack_bridges,
            LogLimiter(engine, self._changes),
            labels={LABEL_NODE_STATE: state, **({LABEL_CLUSTER_ID: cluster_id} if cluster_id else {})},
            state=state,
            inventory=self.inventory,
            spare_volumes=SpareVolumes(engine, node_id, self.inventory),
            dns_clients=self._dns_clients,
            api_socket=api_socket,
            prune_guard_file=prune_guard_file,
            report_outdated_files=self._start_outdated_file_search,
        )
        self._device_scanner = DeviceScanner()
        self._host_checker = HostChecker(
            engine, cluster_id or "", lambda: self._images.cluster, replaces_socket=bool(api_socket)
        )
        self.data_directory = ""
        """The engine's data directory, as of the last call to `describe`."""
        self.image_directories: tuple[str, ...] = ()
        """The directories of a local engine's images, as of the last call to `describe`."""
        self._image_store = ImageStoreLocator()
        self._nursery: trio.Nursery | None = None
        self._nursery_opened = trio.Event()

    @property
    def engine_socket(self) -> str:
        """The path of the engine's Unix socket, or an empty string if it has none. See `SharesImages`."""
        scheme, _, path = self._engine.address.partition("://")
        return path if scheme == "unix" else ""

    def use_images(self, images: ClusterImages) -> None:
        """Look for images on other nodes before contacting a registry. See `SharesImages`."""
        self._images.cluster = images

    def confine_to_machine(self) -> None:
        """Put all containers behind the firewall of a rehearsal. See `ConfinesRehearsals`."""
        guard = RehearsalGuard(self._engine, self._links, self._networks.list_tunnel_ports)
        self._services = evolve(self._services, rehearsal=guard)

    @property
    def images_pulled(self) -> int:
        """The number of images pulled so far. See `PullsImages`."""
        return self._images.pulled

    @property
    def pulls_failed(self) -> int:
        """The number of failed pull attempts so far. See `PullsImages`."""
        return self._images.failed

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """Return the node description `base` with the engine's version, labels, and plugins added. If `base` has no
        platform or resource values, the engine's values are used.
        """
        info: dict[str, Any] = await self._engine.poll("info", lambda api: api.info())
        self.data_directory = str(info.get("DockerRootDir") or "")
        if self.engine_socket:
            self.image_directories = await self._image_store.find_directories(info)
        engine_cdi_names = [
            str(device.get("ID"))
            for device in info.get("DiscoveredDevices") or ()
            if device.get("Source") == CDI_DRIVER
        ]
        scan = partial(self._device_scanner.scan, info.get("CDISpecDirs") or (), engine_cdi_names)
        devices = await threads.run_sync(scan, abandon_on_cancel=True)
        # A remote or packaged engine has its own copy of NVIDIA's toolkit, which shows only in its list of runtimes.
        gpu_vendors = sort_vendors({*devices.gpu_vendors, *({NVIDIA} & set(info.get("Runtimes") or ()))})
        gpu_names = tuple(gpu.name for gpu in devices.gpus)
        is_declared = any(resource.kind == GPU_RESOURCE_KIND for resource in base.resources.generic)
        gpus = (GenericResource(GPU_RESOURCE_KIND, len(gpu_names), gpu_names),) if gpu_names and not is_declared else ()
        resources = evolve(
            base.resources,
            generic=(*base.resources.generic, *gpus),
            nano_cpus=base.resources.nano_cpus or int(info["NCPU"]) * NANO_CPUS_PER_CORE,
            memory_bytes=base.resources.memory_bytes or int(info["MemTotal"]),
        )
        plugins = {
            (kind, str(name)) for kind in ENGINE_PLUGIN_TYPES for name in (info.get("Plugins") or {}).get(kind) or ()
        }
        labels = dict(text.partition("=")[::2] for text in info.get("Labels") or ())
        described = evolve(
            base,
            platform=Platform(base.platform.architecture or info["Architecture"], base.platform.os or info["OSType"]),
            resources=resources,
            executors=tuple(sorted({*base.executors, KIND})),
            devices=find_devices(),
            gpus=devices.gpus,
            gpu_vendors=gpu_vendors,
            cdi_devices=devices.cdi_names,
            engine_version=str(info["ServerVersion"]),
            engine_labels={**base.engine_labels, **labels},
            plugins=tuple(sorted({*base.plugins, *plugins})),
            guests=self._networks.guests.known,
        )
        if self._images.cluster is not None:
            described = self._images.cluster.described(described)
        return add_plugin_status(described, NETWORK_PLUGIN, await self._check_network_support())

    def controller(self, workload: Workload) -> DockerController:
        """Return the controller for a container task. Raises `ExecutorError` for another runtime or an invalid spec."""
        expanded = expand_workload(workload)
        if self._services.rehearsal is not None:
            expanded = evolve(expanded, is_rehearsal=True)
        spec = expanded.spec.task.runtime
        if not isinstance(spec, ContainerSpec):
            raise ExecutorError(f"the docker executor cannot run a {workload.spec.task.runtime_kind} task")
        return DockerController(self._services, expanded, spec)

    async def known_tasks(self) -> frozenset[TaskId]:
        """Return the IDs of this node's tasks that have a container, whether running or not."""
        containers = await fetch_task_containers(self._engine, f"{LABEL_NODE_ID}={self._node_id}")
        return frozenset(TaskId(container["Labels"][LABEL_TASK_ID]) for container in containers)

    async def strays(self) -> tuple[StrayTask, ...]:
        """Return the stray tasks on this engine. A stray task has a running container but belongs to another node that
        uses, or once used, the same engine.
        """
        containers = await fetch_task_containers(self._engine, LABEL_NODE_ID)
        return tuple(
            parse_stray_task(container["Labels"])
            for container in containers
            if container["Labels"][LABEL_NODE_ID] != self._node_id and container["State"] == "running"
        )

    async def end_stray(self, task_id: TaskId) -> None:
        """Stop a stray task's containers. The containers and their volumes are kept, because the replacement task
        inherits the anonymous volumes.
        """
        for container in await fetch_task_containers(self._engine, f"{LABEL_TASK_ID}={task_id}"):
            with treat_refusals_as_temporary():
                await self._engine.call(methodcaller("stop", container["Id"]))  # uses the container's own grace period

    async def discard(self, task_id: TaskId) -> None:
        """Kill and remove all containers of the task."""
        self._services.history.forget(task_id)
        containers = await self._engine.call(partial(list_containers, label=f"{LABEL_TASK_ID}={task_id}"))
        for container in containers:
            with treat_refusals_as_temporary():
                container_info = await self._engine.find("container", container["Id"])
            if container_info is not None:
                await self.inventory.remove_container(container_info, None)
        self._services.static_addresses.remove_hosts_file(task_id)
        self._changes.notify(task_id)
        if containers:
            await self._stack_bridges.sweep()

    async def connect(self, place: NodeNetwork, peers: frozenset[str]) -> None:
        await self._networks.connect(place, peers)

    async def disconnect(self, number: int) -> None:
        await self._networks.disconnect(number)

    async def connected(self) -> frozenset[int]:
        return await self._networks.connected()

    async def balance(self, place: NodeNetwork, services: Mapping[str, Collection[str]]) -> None:
        await self._networks.balance(place, services)

    def tell_guests(self, changed: Callable[[], None]) -> None:
        """Register a callback for changes to the set of standalone containers. See `ReportsStandaloneContainers`."""
        self._networks.guests.changed = changed

    async def asker(self, number: int, address: str) -> DnsClient | None:
        return await self._dns_clients.find(number, address)

    async def process_on(self, number: int) -> tuple[int, str]:
        return await self._dns_clients.process_on(number)

    async def prefetch_image(self, image: str, registry_auth: str) -> str:
        """Pull the image unless the engine has it, and prepare the volumes that it will renew. See `PrefetchesImages`."""
        if (found := await self._engine.find("image", image)) is None:
            shared = await self._pull_image(image, registry_auth)
            found = await self._engine.find("image", image if shared is None else shared.id)
            # The node's list of shared images can lag behind a `docker image prune`.
            if shared is not None and found is None:
                raise TemporaryError(f"image {shared.name} was deleted in the meantime")
        if found is not None and self._nursery is not None:
            await self._services.spare_volumes.prepare(image, found["Id"], self._nursery)
        return read_image_version((found or {}).get("Config") or {})

    async def why_no_image(self, image: str) -> str:
        """Return the reason why the image is unavailable, or an empty string if it is available. The registry is
        queried through the engine, so the engine's proxy and certificate settings apply.
        """
        cluster, login = self._images.cluster, None
        if cluster is not None:
            if await cluster.is_held(image):
                return ""
            login = await cluster.login(image)
        auth = None if login is None else {"username": login.username, "password": login.password}
        try:
            await self._engine.call(methodcaller("inspect_distribution", image, auth_config=auth), is_read=True)
        except ExecutorError as error:
            return str(error)
        return ""

    async def check_paths(self, paths: Sequence[str]) -> PathFacts:
        """Return which paths the engine can mount. See `ChecksHost`."""
        return await self._host_checker.check_paths(paths)

    async def check_tasks(self, checks: Sequence[TaskCheck]) -> tuple[HostFinding, ...]:
        """Return the reasons why these tasks would be rejected. See `ChecksHost`."""
        return await self._host_checker.check_tasks(checks)

    async def create_directories(self, directories: Sequence[NewDirectory], *, is_dry_run: bool) -> tuple[str, ...]:
        """Create the sources of bind mounts. See `CreatesDirectories`."""
        if self._services.rehearsal is not None:
            return ("a rehearsal does not change its host",) * len(directories)
        return await self._host_checker.create_directories(directories, is_dry_run=is_dry_run)

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, TaskResourceUsage]:
        """Return the resource usage of these tasks. See `Measuring`."""
        return await self._stats.read({workload.task_id: workload.name for workload in workloads})

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """Run a shell command in the task's container and return its output. See `Measuring`."""
        with trio.fail_after(timeout_s):
            return await self._programs.capture_output(workload.name, command)

    def is_task_running(self, pid: int, handle: str) -> bool:
        """Return True if the process is in the cgroup of the container with the ID `handle`. See `SeesTaskProcesses`."""
        return bool(pid and handle) and handle in processes.read_cgroup_paths(pid)

    async def marks_of(self, workload: Workload) -> TaskProcessMarkers:
        """Return the container ID by which the task's processes can be found and killed. See `LeaseGuardMixin`."""
        if not self._engine.address.startswith("unix://"):
            raise ExecutorError(
                "--at-most-one requires a local Docker Engine: this node cannot kill a container on a remote engine "
                "when the task's lease expires"
            )
        # A daemon that starts while the engine stalls must renew the lease too.
        if running := await threads.run_sync(self._services.history.find_running_container, workload.task_id):
            return TaskProcessMarkers(running)
        container_info = await self._engine.inspect("container", workload.name)
        return TaskProcessMarkers(str(container_info["Id"]))

    async def find_stop_signal(self, workload: Workload) -> int:
        """Return the container's stop signal, which may come from its image. See `LeaseGuardMixin`."""
        return processes.parse_signal(get_stop_signal(await self._engine.inspect("container", workload.name)))

    async def run(self) -> None:
        """Follow the engine's events and keep networks connected. Image pulls and log readers also run in this method's
        nursery.
        """
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._nursery_opened.set()
            nursery.start_soon(self._events.run)
            nursery.start_soon(self._services.history.run_repair_loop)
            nursery.start_soon(self._networks.run_repair_loop)
            nursery.start_soon(self._stack_bridges.run_sweep_loop)
            nursery.start_soon(self._services.spare_volumes.remove_leftovers)
            nursery.start_soon(self.inventory.outdated_files.remove_leftovers)
            if self._services.rehearsal is not None:
                nursery.start_soon(self._services.rehearsal.run_repair_loop)
            else:
                nursery.start_soon(EngineFirewall(self._engine, self._links).run_repair_loop)

    async def remove_host_rules(self) -> None:
        """Remove the rules that stand in for the engine's. See `KeepsHostRules`."""
        await EngineFirewall(self._engine, self._links).remove()

    async def _check_network_support(self) -> str:
        reason = await self._networks.find_unsupported_reason()
        if reason != self._logged_network_problem:
            if reason:
                log.info("containers cannot attach to cluster networks on this node: %s", reason)
            else:
                log.info("containers can attach to cluster networks on this node")
        self._logged_network_problem = reason
        return reason

    def _handle_container_start(self, task_id: TaskId, container: str) -> None:
        assert self._nursery is not None, "the executor's nursery must be open while events are handled"
        self._nursery.start_soon(self._stop_if_restarted, task_id, container)

    async def _stop_if_restarted(self, task_id: TaskId, container: str) -> None:
        """Stop a container that was restarted after its task had ended, since it would otherwise run alongside its
        replacement.

        This includes `docker restart`, unless the restart is so quick that the exit was never noticed. In that case,
        the task continues.
        """
        await trio.sleep(RESTART_CHECK_DELAY_S)
        # A controller is still waiting for this container, so its task has not ended.
        if self._changes.is_awaited(task_id):
            return
        try:
            container_info = await self._engine.inspect("container", container)
            labels = container_info["Config"]["Labels"]
            copied = partial(
                has_inherited_task_labels, names=(container_info["Name"],), image=container_info["Image"], labels=labels
            )
            if (
                is_running(container_info)
                and container_info["State"]["FinishedAt"] > container_info["Created"]
                and not await self._engine.call(copied, is_read=True)
            ):
                log.warning(
                    "stopping container %s, which was restarted after its task had ended", container_info["Name"]
                )
                await self._engine.call(lambda api: api.stop(container))
        except ExecutorError as error:
            log.info("cannot inspect newly started container %s: %s", container, error)

    async def _pull_image(self, image: str, registry_auth: str) -> SharedImage | None:
        return await self._images.pull(image, registry_auth, await self._get_nursery())

    async def _start_log_reader(self, log_buffer: LogBuffer, container: str, options: LogOptions, tty: bool) -> None:
        nursery = await self._get_nursery()
        nursery.start_soon(partial(self._logs.read, log_buffer, container, options, tty=tty))

    def _start_outdated_file_search(self, container: dict[str, Any], workload: Workload, old_image: str) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self.inventory.report_outdated_files, container, workload, old_image)

    async def _get_nursery(self) -> trio.Nursery:
        """Return the nursery of `run`, waiting until it is open. The agent calls `run` once for the lifetime of the
        executor.
        """
        await self._nursery_opened.wait()
        assert self._nursery is not None, "`_nursery` must be assigned before `_nursery_opened` is set"
        return self._nursery


def parse_stray_task(labels: Mapping[str, str]) -> StrayTask:
    """Return the task that a container's labels describe. Containers from older versions have no label for the node's
    state directory.
    """
    state = labels.get(LABEL_NODE_STATE, "")
    return StrayTask(
        TaskId(labels[LABEL_TASK_ID]),
        NodeId(labels[LABEL_NODE_ID]),
        labels.get(LABEL_TASK_NAME, ""),
        ClusterId(labels.get(LABEL_CLUSTER_ID, "")),
        is_forsaken=bool(state) and not disk.is_directory(state),
    )


def factory(context: ExecutorContext) -> DockerExecutor:
    """Create a node's Docker executor without importing the SDK. The engine need not be running, since it often starts
    later than the node after a reboot.

    Raises `ExecutorUnavailable` if `context.must_answer` is set and the engine does not respond.
    """
    address = get_engine_address(context.env)
    reason = sockets.probe_socket_address(address) if context.must_answer else ""
    if reason:
        raise ExecutorUnavailable(
            f"no Docker Engine is responding at {address}: {reason}; "
            + suggest_remedy(
                reason, "install and start Docker (on Debian: `apt-get install docker.io`), or set DOCKER_HOST"
            )
        )
    directory = f"{context.state_dir}/{KIND}"
    is_here = address.startswith("unix://")  # an engine on another host cannot mount this host's files
    return DockerExecutor(
        Engine(context.env),
        context.node_id,
        directory,
        cluster_id=context.cluster_id,
        api_socket=context.docker_socket if is_here else "",
        prune_guard_file=context.prune_guard_file,
    )
