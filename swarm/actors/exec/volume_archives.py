"""The manager's part of an exec session that reads or writes a volume's files.

The manager checks the request, chooses the node, and relays the streams as for any exec session. For an import, it asks
the leader to commit the swap once the node has staged the archive. The node's part is `actors/volumes/node_archives.py`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio
from attrs import define

from swarm.actors.context import ManagerContext
from swarm.actors.control.user_permissions import authorize_message
from swarm.actors.store.messages import ReadBarrier
from swarm.model.ids import NodeId
from swarm.model.store.view import StoreView
from swarm.model.users import USER_PREFIX, UserRole
from swarm.model.volumes.archives import ArchiveAction, ArchiveGrant, VolumeArchiveSpec
from swarm.plan.requests.authorization import find_author
from swarm.plan.requests.volume_archives import locate_archive_volume, require_unused
from swarm.ports.volumes.storage import IMPORT_STAGING_PREFIX
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Sink
from swarm.wire.messages.exec import CommitVolumeImport, ExecOutput, RunExec

LEADER_TIMEOUT_S = 30.0
"""Seconds to wait for one request that needs the leader, which is longer than an election takes."""
COMMIT_WAIT_S = 120.0
"""Seconds for which the commit of an import is retried, so that a lost quorum does not discard an upload. The node keeps
the staged data for longer (`IMPORT_GRACE_S`).
"""
COMMIT_RETRY_DELAY_S = 0.5
_RETRYABLE_CODES = frozenset({ErrorCode.UNAVAILABLE, ErrorCode.NOT_LEADER, ErrorCode.ACTOR_DIED, ErrorCode.TIMEOUT})


async def run_archive_session(
    manager: ManagerContext,
    request: RunExec,
    spec: VolumeArchiveSpec,
    user_name: str,
    sink: Sink[ExecOutput],
    relay: Callable[[NodeId, ArchiveGrant, Sink[ExecOutput]], Awaitable[None]],
) -> None:
    """Check a request about the volume `request.who`, and serve it by calling `relay`. Raises `SwarmError`.

    `user_name` is empty for an operator of this manager.
    """
    # Unlike exec, this needs a leader: a stale view could name data that is no longer the newest.
    view = await _read_latest_view(manager)
    user = find_author(view, NodeId(USER_PREFIX + user_name)) if user_name else None
    if user is not None:
        authorize_message(view, user, request)
    name, node_id, generation = locate_archive_volume(view, request.who, spec)
    prefix = IMPORT_STAGING_PREFIX if spec.action is ArchiveAction.IMPORT else ""
    is_privileged = user is None or user.access is UserRole.ADMIN or user.has_power
    grant = ArchiveGrant(name, prefix + manager.entropy.new(), generation, is_privileged)

    async def before_output(item: ExecOutput) -> None:
        if spec.action is ArchiveAction.COPY_IN and item == ExecOutput():
            # The node now holds back new tasks. Check again, in case it admitted a task after the first check.
            require_unused(await _read_latest_view(manager), grant.volume)
        elif spec.action is ArchiveAction.IMPORT and item.exit_code == 0:
            await _commit_import(manager, CommitVolumeImport(node_id, grant, spec.is_confirmed, user_name))

    await relay(node_id, grant, _InterceptingSink(sink, before_output))


async def _read_latest_view(manager: ManagerContext) -> StoreView:
    return await manager.store.ask(ReadBarrier(), timeout_s=LEADER_TIMEOUT_S)


async def _commit_import(manager: ManagerContext, request: CommitVolumeImport) -> None:
    deadline = trio.current_time() + COMMIT_WAIT_S
    while True:
        try:
            return await manager.router.local("control").ask(request, timeout_s=LEADER_TIMEOUT_S)
        except SwarmError as error:
            if error.code not in _RETRYABLE_CODES or trio.current_time() >= deadline:
                raise
        await trio.sleep(COMMIT_RETRY_DELAY_S)


@define(eq=False)
class _InterceptingSink:
    """A `Sink` that runs a callback before it passes on each item. `send` raises any error from the callback."""

    _sink: Sink[ExecOutput]
    _before_send: Callable[[ExecOutput], Awaitable[None]]

    @property
    def closed(self) -> bool:
        return self._sink.closed

    def offer(self, item: ExecOutput) -> bool:
        return False  # the callback may have to wait

    async def send(self, item: ExecOutput) -> None:
        await self._before_send(item)
        await self._sink.send(item)

    def close(self) -> None:
        self._sink.close()

    def fail(self, error: SwarmError) -> None:
        self._sink.fail(error)

    def on_close(self, callback: Callable[[], None]) -> None:
        self._sink.on_close(callback)
