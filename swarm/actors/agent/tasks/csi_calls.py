"""Implements a node's calls to CSI plugins: capability queries, mounts, and the controller calls that the leader
delegates to this node.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar

import trio
from attrs import evolve

from swarm.csi.errors import CsiCallError
from swarm.model.specs import CsiPluginDescription, Topology
from swarm.plan.formatting import truncate_text
from swarm.plan.volumes.csi.requests import (
    build_controller_request,
    build_node_request,
    is_published_read_only,
    parse_controller_reply,
)
from swarm.plan.volumes.csi.steps import CSI_CALL_TIMEOUT_S, CsiCallResult
from swarm.ports.volumes.csi_plugins import CsiMountPaths, CsiPlugins
from swarm.runtime import ErrorCode, Request, SwarmError
from swarm.wire.messages import csi_plugins as api

log = logging.getLogger("swarm.volumes")

R = TypeVar("R")

LEADER_RETRY_DELAY_S = 2.0
QUERY_TIMEOUT_S = 10.0
"""Seconds that a CSI plugin has to answer a query about itself."""
CONTROLLER, CREATES, ATTACHES, STAGES = 1, 1, 2, 1
"""The numeric CSI capability types, in order: the plugin's CONTROLLER_SERVICE, the controller's CREATE_DELETE_VOLUME
and PUBLISH_UNPUBLISH_VOLUME, and the node's STAGE_UNSTAGE_VOLUME.
"""
NODE_ID_BYTES_MAX = 1024
"""The maximum size of a CSI node ID. The specification allows 256 bytes, and this leaves room for plugins that exceed it."""
TOPOLOGY_BYTES_MAX = 4096
"""The CSI specification's limit for the keys and values of a map."""
ERROR_LENGTH_MAX = 1000
"""The maximum length of a plugin's error message as sent to the leader."""


async def describe_csi_plugin(plugins: CsiPlugins, name: str) -> CsiPluginDescription:
    """Query a CSI plugin for its capabilities and its ID for this node. Raise `CsiCallError` on failure.

    Both the result and the error become part of the node description, and the leader refuses the session of a node
    whose description is too large. So both are limited in size.
    """
    try:
        return await _query_plugin(plugins, name)
    except CsiCallError as error:
        raise CsiCallError(error.code, truncate_text(error.text, ERROR_LENGTH_MAX)) from None


async def _query_plugin(plugins: CsiPlugins, name: str) -> CsiPluginDescription:
    has_controller = CONTROLLER in await _query_capabilities(plugins, name, "Identity/GetPluginCapabilities")
    # Each part of a split plugin advertises the capabilities of the whole, and returns UNIMPLEMENTED for the other part.
    can: Collection[int] = ()
    if has_controller:
        with _ignore_error("UNIMPLEMENTED"):
            can = await _query_capabilities(plugins, name, "Controller/ControllerGetCapabilities")
    description = CsiPluginDescription(
        name, has_controller=has_controller, creates=CREATES in can, attaches=ATTACHES in can
    )
    try:
        node = await plugins.call_plugin(name, "Node/NodeGetInfo", {}, QUERY_TIMEOUT_S)
    except CsiCallError as error:
        if error.code == "UNIMPLEMENTED" and (description.creates or description.attaches):
            return description
        raise
    if not node["node_id"]:
        raise CsiCallError("INTERNAL", "the plugin returned no node ID")
    segments = node.get("accessible_topology", {}).get("segments", {})
    for field_name, text, size_max in (
        ("node ID", node["node_id"], NODE_ID_BYTES_MAX),
        ("topology", "".join([*segments, *segments.values()]), TOPOLOGY_BYTES_MAX),
    ):
        if (size := len(text.encode())) > size_max:
            raise CsiCallError(
                "RESOURCE_EXHAUSTED", f"the plugin's {field_name} is {size} bytes long, but the limit is {size_max}"
            )
    return evolve(
        description,
        node_name=node["node_id"],
        volumes_max=max(0, node["max_volumes_per_node"]),
        topology=Topology(segments),
    )


@contextmanager
def _ignore_error(code: str) -> Iterator[None]:
    """Suppress a `CsiCallError` with this gRPC status code."""
    try:
        yield
    except CsiCallError as error:
        if error.code != code:
            raise


async def _query_capabilities(plugins: CsiPlugins, plugin_name: str, method: str) -> Collection[int]:
    response = await plugins.call_plugin(plugin_name, method, {}, QUERY_TIMEOUT_S)
    return frozenset([capability["one"]["type"] for capability in response["capabilities"] if "one" in capability])


async def mount(plugins: CsiPlugins, assignment: api.CsiAssignment, paths: CsiMountPaths) -> None:
    """Stage and publish a CSI volume that is attached to this node. Raise `CsiCallError` on failure."""
    volume = assignment.volume
    (claim,) = volume.claims
    request = build_node_request(volume, claim, assignment.secrets)
    plugins.create_directories(paths)
    if STAGES in await _query_capabilities(plugins, paths.driver, "Node/NodeGetCapabilities"):
        request["staging_target_path"] = paths.stage
        await plugins.call_plugin(paths.driver, "Node/NodeStageVolume", request, CSI_CALL_TIMEOUT_S)
    publish_request = request | {"target_path": paths.data, "readonly": is_published_read_only(volume)}
    await plugins.call_plugin(paths.driver, "Node/NodePublishVolume", publish_request, CSI_CALL_TIMEOUT_S)
    # A plugin that runs in a container can report success although its mount never propagated to the host.
    if paths.data not in plugins.list_mount_points():
        raise CsiCallError(
            "OK",
            "the plugin's mount is not visible on this node: run the plugin's container with --mount "
            f"type=bind,source={_get_mount_root(paths)},target={_get_mount_root(paths)},bind-propagation=rshared",
        )
    log.info("volume %s is mounted", volume.id)


async def unmount(plugins: CsiPlugins, paths: CsiMountPaths) -> None:
    """Unpublish and unstage a CSI volume, even if it is only partly mounted. Raise `CsiCallError` on failure."""
    if paths not in plugins.list_mount_paths():
        return
    await plugins.unmount_subpaths(paths)  # they would keep the disk mounted
    await _call_ignoring_not_found(plugins, paths, "Node/NodeUnpublishVolume", target_path=paths.data)
    if STAGES in await _query_capabilities(plugins, paths.driver, "Node/NodeGetCapabilities"):
        await _call_ignoring_not_found(plugins, paths, "Node/NodeUnstageVolume", staging_target_path=paths.stage)
    if still_mounted := {paths.stage, paths.data} & set(plugins.list_mount_points()):
        raise CsiCallError("INTERNAL", f"the plugin did not unmount {', '.join(sorted(still_mounted))}")
    plugins.remove_directories(paths)
    log.info("unmounted volume %s of CSI plugin %s", paths.handle, paths.driver)


async def _call_ignoring_not_found(plugins: CsiPlugins, mount_paths: CsiMountPaths, method: str, **paths: Any) -> None:
    with _ignore_error("NOT_FOUND"):
        await plugins.call_plugin(
            mount_paths.driver, method, {"volume_id": mount_paths.handle, **paths}, CSI_CALL_TIMEOUT_S
        )


class LeaderRequestSender(Protocol):
    """A function that sends a request to the leader and returns the reply, or raises `SwarmError`."""

    async def __call__(self, request: Request[R]) -> R: ...


class CsiControllerCalls:
    """The CSI controller calls that run on this node, such as creating or attaching a volume. The leader picks a node
    for each call.
    """

    def __init__(self, plugins: CsiPlugins, ask_leader: LeaderRequestSender) -> None:
        self._drivers = plugins
        self._ask_leader = ask_leader
        self._in_flight: dict[str, trio.CancelScope] = {}
        """The cancel scope of each call in progress, keyed by the call's ticket."""

    def reconcile(self, assignments: api.CsiAssignments, nursery: trio.Nursery) -> None:
        """Start the controller calls in `assignments` that are new, and cancel the ones that are no longer listed."""
        calls = {task.volume.call.ticket: task for task in assignments.calls if task.volume.call is not None}
        for call_token in sorted(self._in_flight.keys() - calls.keys()):
            self._in_flight.pop(call_token).cancel()
        for call_token, task in calls.items():
            if call_token not in self._in_flight:
                self._in_flight[call_token] = trio.CancelScope()
                nursery.start_soon(self._run_and_report_call, call_token, task, self._in_flight[call_token])

    async def _run_and_report_call(
        self, call_token: str, assignment: api.CsiAssignment, scope: trio.CancelScope
    ) -> None:
        """Make a CSI controller call if the leader permits it, then report the result. Retry the report until a leader
        has received it.
        """
        with scope:
            if not await self._request_permission(assignment, call_token):
                # An earlier run of this daemon may have started the call. The leader abandons it once it has certainly
                # finished.
                return
            answer = await self._call_controller(assignment)
            if answer.code:
                log.warning(
                    "volume %s: CSI plugin %s returned %s: %s",
                    assignment.volume.id,
                    assignment.volume.spec.driver,
                    answer.code,
                    answer.text,
                )
            while True:
                try:
                    await self._ask_leader(api.ReportCsiResult(assignment.volume.id, call_token, answer))
                    return
                except SwarmError as error:
                    log.info(
                        "cannot report the result for volume %s to the leader: %s", assignment.volume.id, error.text
                    )
                    await trio.sleep(LEADER_RETRY_DELAY_S)

    async def _request_permission(self, assignment: api.CsiAssignment, call_token: str) -> bool:
        while True:
            asked_at = trio.current_time()
            try:
                left_s = await self._ask_leader(api.StartCsiCall(assignment.volume.id, call_token))
                # Count the permitted time from before the request, so that a late reply cannot extend it.
                return trio.current_time() < asked_at + left_s
            except SwarmError as error:
                if error.code is ErrorCode.PRECONDITION:
                    return False
                await trio.sleep(LEADER_RETRY_DELAY_S)

    async def _call_controller(self, assignment: api.CsiAssignment) -> CsiCallResult:
        method, request = build_controller_request(assignment.volume, assignment.secrets, assignment.topology)
        try:
            return parse_controller_reply(
                method,
                await self._drivers.call_plugin(assignment.volume.spec.driver, method, request, CSI_CALL_TIMEOUT_S),
            )
        except CsiCallError as error:
            if error.code == "NOT_FOUND" and ("Delete" in method or "Unpublish" in method):
                return CsiCallResult()  # there is nothing left to undo
            # Mask first: cutting could leave the beginning of a secret, which would no longer be recognized.
            return CsiCallResult(
                error.code, truncate_text(mask_secrets(error.text, assignment.secrets.values()), ERROR_LENGTH_MAX)
            )


def _get_mount_root(paths: CsiMountPaths) -> str:
    return paths.directory.rsplit("/", 2)[0]


def mask_secrets(text: str, secrets: Iterable[str]) -> str:
    """Return a CSI plugin's message with every occurrence of `secrets` masked. `secrets` are the values that were
    passed to the plugin.
    """
    for secret in sorted(secrets, key=len, reverse=True):  # one secret may be part of another
        text = text.replace(secret, "***") if secret else text
    return text
