"""The calls that a node makes to drivers of volumes: what they can do, mounts, and what the leader hands to this node."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from typing import Any, Protocol, TypeVar

import trio

from swarm.csi.errors import CallError
from swarm.model.specs import DriverDescription, Topology
from swarm.plan.formatting import cut
from swarm.plan.volumes.csi.requests import answer_of, controller_request, node_request
from swarm.plan.volumes.csi.steps import CALL_S, Answer
from swarm.ports.volumes.csi_plugins import Place, VolumeDrivers
from swarm.runtime import ErrorCode, Request, SwarmError
from swarm.wire.messages import csi_plugins as api

log = logging.getLogger("swarm.volumes")

R = TypeVar("R")

ASK_AGAIN_S = 2.0
SHORT_S = 10.0
"""Seconds that a driver has to describe itself."""
CONTROLLER, CREATES, ATTACHES, STAGES = 1, 1, 2, 1
"""Capabilities of a driver, of its controller, and of a node's part."""
NODE_ID_BYTES_MAX = 1024
"""The CSI specification allows 256 bytes. This leaves room for plugins that exceed it."""
TOPOLOGY_BYTES_MAX = 4096
"""The CSI specification's limit for the keys and values of a map."""
ERROR_LENGTH_MAX = 1000
"""The maximum length of a plugin's error message as sent to the leader."""


async def describe_driver(drivers: VolumeDrivers, name: str) -> DriverDescription:
    """Ask a CSI plugin for its capabilities and for its name for this node. Raises `CallError`.

    Both the result and the error become part of the node's description, and the leader refuses the session of a node whose
    description is too large. So both are bounded.
    """
    try:
        return await _query_driver(drivers, name)
    except CallError as error:
        raise CallError(error.code, cut(error.text, ERROR_LENGTH_MAX)) from None


async def _query_driver(drivers: VolumeDrivers, name: str) -> DriverDescription:
    node = await drivers.ask(name, "Node/NodeGetInfo", {}, SHORT_S)
    if not node["node_id"]:
        raise CallError("INTERNAL", "it has no name for this node")
    segments = node.get("accessible_topology", {}).get("segments", {})
    for what, text, most in (
        ("node ID", node["node_id"], NODE_ID_BYTES_MAX),
        ("topology", "".join([*segments, *segments.values()]), TOPOLOGY_BYTES_MAX),
    ):
        if (size := len(text.encode())) > most:
            raise CallError("RESOURCE_EXHAUSTED", f"its {what} has {size} bytes; {most} are allowed")
    has_controller = CONTROLLER in await _abilities(drivers, name, "Identity/GetPluginCapabilities")
    can: Collection[int] = ()
    if has_controller:
        try:
            can = await _abilities(drivers, name, "Controller/ControllerGetCapabilities")
        except CallError as error:
            if error.code != "UNIMPLEMENTED":  # then another node's socket serves these calls
                raise
    return DriverDescription(
        name,
        node["node_id"],
        max(0, node["max_volumes_per_node"]),
        Topology(segments),
        has_controller,
        CREATES in can,
        ATTACHES in can,
    )


async def _abilities(drivers: VolumeDrivers, driver: str, method: str) -> Collection[int]:
    found = await drivers.ask(driver, method, {}, SHORT_S)
    return frozenset([one["one"]["type"] for one in found["capabilities"] if "one" in one])


async def mount(drivers: VolumeDrivers, task: api.DriverTask, place: Place) -> None:
    """Mount a volume that is attached to this node. Raises `CallError`."""
    volume = task.volume
    (claim,) = volume.claims
    request = node_request(volume, claim, task.secrets)
    drivers.make(place)
    if STAGES in await _abilities(drivers, place.driver, "Node/NodeGetCapabilities"):
        request["staging_target_path"] = place.stage
        await drivers.ask(place.driver, "Node/NodeStageVolume", request, CALL_S)
    await drivers.ask(place.driver, "Node/NodePublishVolume", request | {"target_path": place.data}, CALL_S)
    if place.data not in drivers.mounted():
        raise CallError(
            "OK",
            "but it mounted nothing that this node sees: run its container with --mount "
            f"type=bind,source={_above(place)},target={_above(place)},bind-propagation=rshared",
        )
    log.info("volume %s is mounted", volume.id)


async def unmount(drivers: VolumeDrivers, place: Place) -> None:
    """Undo `mount`, wholly or in part. Raises `CallError`."""
    if place not in drivers.places():
        return
    await _undo(drivers, place, "Node/NodeUnpublishVolume", target_path=place.data)
    if STAGES in await _abilities(drivers, place.driver, "Node/NodeGetCapabilities"):
        await _undo(drivers, place, "Node/NodeUnstageVolume", staging_target_path=place.stage)
    if left := {place.stage, place.data} & set(drivers.mounted()):
        raise CallError("INTERNAL", f"it left {', '.join(sorted(left))} mounted")
    drivers.clear(place)
    log.info("volume %s of %s is unmounted", place.handle, place.driver)


async def _undo(drivers: VolumeDrivers, place: Place, method: str, **paths: Any) -> None:
    try:
        await drivers.ask(place.driver, method, {"volume_id": place.handle, **paths}, CALL_S)
    except CallError as error:
        if error.code != "NOT_FOUND":
            raise


class AskLeader(Protocol):
    """Gets the leader's answer. Raises `SwarmError`."""

    async def __call__(self, request: Request[R]) -> R: ...


class DriverCalls:
    """The calls about the storage itself, such as making and attaching a volume. The leader picks a node for each."""

    def __init__(self, drivers: VolumeDrivers, ask_leader: AskLeader) -> None:
        self._drivers = drivers
        self._ask_leader = ask_leader
        self._under_way: dict[str, trio.CancelScope] = {}
        """By the ticket of each call."""

    def begin(self, tasks: api.DriverTasks, nursery: trio.Nursery) -> None:
        """Begin the calls that are new among `tasks`, and cancel those that are gone."""
        wanted = {task.volume.call.ticket: task for task in tasks.calls if task.volume.call is not None}
        for ticket in self._under_way.keys() - wanted.keys():
            self._under_way.pop(ticket).cancel()
        for ticket, task in wanted.items():
            if ticket not in self._under_way:
                self._under_way[ticket] = trio.CancelScope()
                nursery.start_soon(self._call, ticket, task, self._under_way[ticket])

    async def _call(self, ticket: str, task: api.DriverTask, scope: trio.CancelScope) -> None:
        """Make a call if the leader allows it, and report its answer until a leader has it."""
        with scope:
            if not await self._may_begin(task, ticket):
                return  # a predecessor of this daemon may have begun it: the leader gives it up when it has surely ended
            answer = await self._made(task)
            if answer.code:
                log.warning(
                    "volume %s: %s says %s: %s", task.volume.id, task.volume.spec.driver, answer.code, answer.text
                )
            while True:
                try:
                    await self._ask_leader(api.ReportDriverAnswer(task.volume.id, ticket, answer))
                    return
                except SwarmError as error:
                    log.info("no leader learns of volume %s: %s", task.volume.id, error.text)
                    await trio.sleep(ASK_AGAIN_S)

    async def _may_begin(self, task: api.DriverTask, ticket: str) -> bool:
        while True:
            asked_at = trio.current_time()
            try:
                left_s = await self._ask_leader(api.BeginDriverCall(task.volume.id, ticket))
                return trio.current_time() < asked_at + left_s
            except SwarmError as error:
                if error.code is ErrorCode.PRECONDITION:
                    return False
                await trio.sleep(ASK_AGAIN_S)

    async def _made(self, task: api.DriverTask) -> Answer:
        method, request = controller_request(task.volume, task.secrets, task.topology)
        try:
            return answer_of(method, await self._drivers.ask(task.volume.spec.driver, method, request, CALL_S))
        except CallError as error:
            if error.code == "NOT_FOUND" and ("Delete" in method or "Unpublish" in method):
                return Answer()  # there is nothing left to undo
            # Mask first: cutting could leave the beginning of a secret, which would no longer be recognized.
            return Answer(error.code, cut(without_secrets(error.text, task.secrets.values()), ERROR_LENGTH_MAX))


def _above(place: Place) -> str:
    return place.directory.rsplit("/", 2)[0]


def without_secrets(text: str, secrets: Iterable[str]) -> str:
    """A driver's words without the secrets that it was given."""
    for secret in secrets:
        text = text.replace(secret, "***") if secret else text
    return text
