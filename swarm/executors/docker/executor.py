"""Runs tasks of this node as containers of the machine's Docker Engine.

The engine keeps the containers, and their labels name the task and node of each. So an agent that is killed loses
nothing, and two nodes may share one engine. One event stream serves all tasks that wait.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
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
    Workload,
)
from swarm.executors.capabilities import Asker, BroughtImage, ClusterImages, Stray
from swarm.executors.docker.cluster_networks.dns_clients import Askers
from swarm.executors.docker.cluster_networks.networks import Networks
from swarm.executors.docker.config import (
    LABEL_CLUSTER_ID,
    LABEL_NODE_ID,
    LABEL_NODE_STATE,
    LABEL_TASK_ID,
    LABEL_TASK_NAME,
)
from swarm.executors.docker.connection.calls import EngineCalls
from swarm.executors.docker.connection.engine import Engine, remedy
from swarm.executors.docker.container_exec import ContainerPrograms
from swarm.executors.docker.controller import DockerController
from swarm.executors.docker.creation import Services
from swarm.executors.docker.engine_events import Changes, EventStream
from swarm.executors.docker.image_pulls import Images
from swarm.executors.docker.inspection import is_running
from swarm.executors.docker.listings import Listings, containers_with, is_copy, list_containers
from swarm.executors.docker.output import ContainerLogs, Pump
from swarm.executors.docker.removal import insisting, remove_container
from swarm.executors.docker.stack_bridges import StackBridges
from swarm.executors.docker.stats import Stats
from swarm.executors.lease_guards import Guarding
from swarm.executors.measuring import Consumption
from swarm.executors.template import expand_workload
from swarm.model.addresses.subnets import NetworkPlace
from swarm.model.host_privileges import GPU
from swarm.model.ids import ClusterId, NodeId, TaskId
from swarm.model.specs import NANO_CPUS_PER_CORE, ContainerSpec, GenericResource, NodeDescription, Platform
from swarm.plan.nodes.offers import offering
from swarm.ports import threads
from swarm.ports.network import sockets
from swarm.ports.network.engine_net import address_of
from swarm.ports.network.links import Devices
from swarm.ports.storage import disk
from swarm.ports.system.devices import found_devices, found_gpus
from swarm.ports.system.guards import Marks

KIND = "docker"
PLUGIN_TYPES = ("Volume", "Network", "Log", "Authorization")
SECOND_RUN_CHECK_S = 0.5
"""Seconds after a container's start. By then, the code that waits for its task has noticed the start, and either waits
again or has reported the end."""

log = logging.getLogger("swarm.docker")


class DockerExecutor(Guarding):
    """Runs tasks as containers; see `executors.base.Executor` and `Networking`."""

    kind = KIND

    def __init__(
        self,
        engine: Engine,
        node_id: NodeId,
        directory: str,
        links: Devices | None = None,
        cluster_id: ClusterId | None = None,
        api_socket: str = "",
    ) -> None:
        """`directory` is for the executor's files. `links` are the devices of the engine's machine, by default this
        one's. Containers that mount the engine's socket get `api_socket` in its place, unless it is empty."""
        super().__init__()
        self._engine = engine
        self._node_id = node_id
        self._networks = Networks(engine, node_id, directory, links or Devices())
        self._said = ""
        """Why there are no networks here, as it was logged."""
        self._changes = Changes()
        self._askers = Askers(engine)
        self._events = EventStream(engine, node_id, self._changes, self._check_start, self._askers.ended)
        self._images = Images(engine)
        self._logs = ContainerLogs(engine)
        self._stats = Stats(engine)
        self._programs = ContainerPrograms(EngineCalls(engine.dial))
        state = f"{directory}/{node_id}"
        self._stack_bridges = StackBridges(engine, node_id, state)
        self._services = Services(
            engine,
            self._changes,
            Listings(engine),
            self._pull,
            self._read,
            self._networks,
            self._programs,
            self._stack_bridges,
            labels={LABEL_NODE_STATE: state, **({LABEL_CLUSTER_ID: cluster_id} if cluster_id else {})},
            state=state,
            api_socket=api_socket,
        )
        self._gpus: tuple[str, ...] | None = None
        """Those of this machine, once they have been looked for."""
        self._nursery: trio.Nursery | None = None
        self._opened = trio.Event()

    @property
    def engine_socket(self) -> str:
        """See `SharesImages`."""
        scheme, _, path = self._engine.address.partition("://")
        return path if scheme == "unix" else ""

    def use_images(self, images: ClusterImages) -> None:
        """See `SharesImages`."""
        self._images.cluster = images

    @property
    def images_pulled(self) -> int:
        """See `PullsImages`."""
        return self._images.pulled

    @property
    def pulls_failed(self) -> int:
        """See `PullsImages`."""
        return self._images.failed

    async def describe(self, base: NodeDescription) -> NodeDescription:
        """`base` with the engine's version, labels and plugins, and with its machine's data where `base` lacks them."""
        info: dict[str, Any] = await self._engine.poll("info", lambda api: api.info())
        if self._gpus is None:
            self._gpus = await threads.run_sync(found_gpus, abandon_on_cancel=True)
        own = {resource.kind for resource in base.resources.generic}
        gpus = (GenericResource(GPU, len(self._gpus), self._gpus),) if self._gpus and GPU not in own else ()
        resources = evolve(
            base.resources,
            generic=(*base.resources.generic, *gpus),
            nano_cpus=base.resources.nano_cpus or int(info["NCPU"]) * NANO_CPUS_PER_CORE,
            memory_bytes=base.resources.memory_bytes or int(info["MemTotal"]),
        )
        plugins = {(kind, str(name)) for kind in PLUGIN_TYPES for name in (info.get("Plugins") or {}).get(kind) or ()}
        labels = dict(text.partition("=")[::2] for text in info.get("Labels") or ())
        described = evolve(
            base,
            platform=Platform(base.platform.architecture or info["Architecture"], base.platform.os or info["OSType"]),
            resources=resources,
            executors=tuple(sorted({*base.executors, KIND})),
            devices=found_devices(),
            engine_version=str(info["ServerVersion"]),
            engine_labels={**base.engine_labels, **labels},
            plugins=tuple(sorted({*base.plugins, *plugins})),
            guests=self._networks.guests.known,
        )
        if self._images.cluster is not None:
            described = self._images.cluster.described(described)
        return offering(described, NETWORK_PLUGIN, await self._why_no_networks())

    def controller(self, workload: Workload) -> DockerController:
        """The controller of a container task. Raises `ExecutorError` for another runtime or an impossible spec."""
        expanded = expand_workload(workload)
        spec = expanded.spec.task.runtime
        if not isinstance(spec, ContainerSpec):
            raise ExecutorError(f"the docker executor cannot run a {workload.spec.task.runtime_kind} task")
        return DockerController(self._services, expanded, spec)

    async def known_tasks(self) -> frozenset[TaskId]:
        """Every task of this node that has a container, running or not."""
        found = await containers_with(self._engine, f"{LABEL_NODE_ID}={self._node_id}")
        return frozenset(TaskId(container["Labels"][LABEL_TASK_ID]) for container in found)

    async def strays(self) -> tuple[Stray, ...]:
        """Running containers of other nodes that use, or used, this engine."""
        found = await containers_with(self._engine, LABEL_NODE_ID)
        return tuple(
            stray_of(one["Labels"])
            for one in found
            if one["Labels"][LABEL_NODE_ID] != self._node_id and one["State"] == "running"
        )

    async def end_stray(self, task_id: TaskId) -> None:
        """Stop the task's containers. They stay with their volumes, since their successor takes over the anonymous
        ones."""
        for container in await containers_with(self._engine, f"{LABEL_TASK_ID}={task_id}"):
            with insisting():
                await self._engine.call(methodcaller("stop", container["Id"]))  # with its own grace period

    async def discard(self, task_id: TaskId) -> None:
        """Kill and remove all containers of the task."""
        found = await self._engine.call(partial(list_containers, label=f"{LABEL_TASK_ID}={task_id}"))
        for container in found:
            await remove_container(self._engine, container["Id"], container["Labels"])
        self._changes.notify(task_id)
        if found:
            await self._stack_bridges.sweep()

    async def connect(self, place: NetworkPlace, peers: frozenset[str]) -> None:
        await self._networks.connect(place, peers)

    async def disconnect(self, number: int) -> None:
        await self._networks.disconnect(number)

    async def connected(self) -> frozenset[int]:
        return await self._networks.connected()

    async def balance(self, place: NetworkPlace, services: Mapping[str, Collection[str]]) -> None:
        await self._networks.balance(place, services)

    def tell_guests(self, changed: Callable[[], None]) -> None:
        """See `SeesGuests`."""
        self._networks.guests.changed = changed

    async def asker(self, number: int, address: str) -> Asker | None:
        return await self._askers.find(number, address)

    async def process_on(self, number: int) -> tuple[int, str]:
        return await self._askers.process_on(number)

    async def why_no_image(self, image: str) -> str:
        """Asks the registry through the engine, with its proxies and certificates."""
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

    async def consumption(self, workloads: Collection[Workload]) -> Mapping[TaskId, Consumption]:
        """See `Measuring`."""
        return self._stats.read({workload.task_id: workload.name for workload in workloads}, await self._home())

    async def answer(self, workload: Workload, command: str, timeout_s: float) -> str:
        """See `Measuring`."""
        with trio.fail_after(timeout_s):
            return await self._programs.output_of(workload.name, command)

    async def marks_of(self, workload: Workload) -> Marks:
        """See `Guarding`."""
        if not self._engine.address.startswith("unix://"):
            raise ExecutorError(
                "this node cannot kill containers of another machine's engine, as --at-most-one needs it"
            )
        found = await self._engine.inspect("container", workload.name)
        return Marks(str(found["Id"]))

    async def run(self) -> None:
        """Follow the engine's events and keep networks connected. Also hosts pulls and readers of output."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            self._opened.set()
            nursery.start_soon(self._events.run)
            nursery.start_soon(self._networks.keep)
            nursery.start_soon(self._stack_bridges.keep)

    async def _why_no_networks(self) -> str:
        why = await self._networks.why_not()
        if why != self._said:
            log.info("containers can%s be on the cluster's networks here%s", "not" if why else "", why and f": {why}")
        self._said = why
        return why

    def _check_start(self, task_id: TaskId, container: str) -> None:
        assert self._nursery is not None, "events are followed inside it"
        self._nursery.start_soon(self._stop_second_run, task_id, container)

    async def _stop_second_run(self, task_id: TaskId, container: str) -> None:
        """Stop a container that was started again after its task had ended, since it would run beside its replacement.

        This includes `docker restart`, unless that is so quick that the end was never noticed. Then the task continues.
        """
        await trio.sleep(SECOND_RUN_CHECK_S)
        if self._changes.is_awaited(task_id):
            return
        try:
            found = await self._engine.inspect("container", container)
            labels = found["Config"]["Labels"]
            copied = partial(is_copy, names=(found["Name"],), image=found["Image"], labels=labels)
            if (
                is_running(found)
                and found["State"]["FinishedAt"] > found["Created"]
                and not await self._engine.call(copied, is_read=True)
            ):
                log.warning("container %s was started again after its task had ended: it is stopped", found["Name"])
                await self._engine.call(lambda api: api.stop(container))
        except ExecutorError as error:
            log.info("container %s, which was started just now, cannot be looked at: %s", container, error)

    async def _pull(self, image: str, registry_auth: str) -> BroughtImage | None:
        return await self._images.pull(image, registry_auth, await self._home())

    async def _read(self, pump: Pump, container: str, options: LogOptions, tty: bool) -> None:
        home = await self._home()
        home.start_soon(partial(self._logs.read, pump, container, options, tty=tty))

    async def _home(self) -> trio.Nursery:
        """The nursery of `run`, which the agent starts once for the life of the executor."""
        await self._opened.wait()
        assert self._nursery is not None, "set before the event"
        return self._nursery


def stray_of(labels: Mapping[str, str]) -> Stray:
    """The task that a container's labels describe. Older versions did not record where the node's state is."""
    state = labels.get(LABEL_NODE_STATE, "")
    return Stray(
        TaskId(labels[LABEL_TASK_ID]),
        NodeId(labels[LABEL_NODE_ID]),
        labels.get(LABEL_TASK_NAME, ""),
        ClusterId(labels.get(LABEL_CLUSTER_ID, "")),
        is_forsaken=bool(state) and not disk.is_directory(state),
    )


def factory(context: ExecutorContext) -> DockerExecutor:
    """The docker executor of a node. Its engine may come and go: after a boot it often starts later than the node.

    Raises `ExecutorUnavailable` when the engine must answer and does not. Does not load the SDK.
    """
    address = address_of(context.env)
    why = sockets.why_nobody_answers(address) if context.must_answer else ""
    if why:
        raise ExecutorUnavailable(
            f"no Docker Engine answers at {address}: {why}; "
            + remedy(why, "install and start one (Debian: apt-get install docker.io), or set DOCKER_HOST")
        )
    directory = f"{context.state_dir}/{KIND}"
    is_here = address.startswith("unix://")  # the engine of another machine cannot mount this one's files
    return DockerExecutor(
        Engine(context.env),
        context.node_id,
        directory,
        cluster_id=context.cluster_id,
        api_socket=context.docker_socket if is_here else "",
    )
