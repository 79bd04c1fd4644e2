"""Locking and error handling for volume requests. The simulator runs its own handlers through the same code."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar

import trio

from swarm.http.docker_client import EngineError
from swarm.ports.volumes.replica_records import PauseTooLong
from swarm.ports.volumes.storage import ReplicaGone, VolumeError, VolumeInUse
from swarm.ports.volumes.tree_copy import TreeCopyError
from swarm.transfer import messages as api
from swarm.transfer.messages import Failure, FailureKind

Q = TypeVar("Q")
R = TypeVar("R")


class UnknownTransferToken(TreeCopyError):
    """The source node does not know the transfer token, usually because it has not received the leader's send request yet."""


class NoRoomForSnapshot(VolumeError):
    """A snapshot does not fit on the disk, even without the node's idle snapshots."""


FAILURE_KINDS_BY_EXCEPTION: dict[type[Exception], FailureKind] = {
    NoRoomForSnapshot: FailureKind.NO_SPACE,
    VolumeInUse: FailureKind.VOLUME_IN_USE,
    ReplicaGone: FailureKind.REPLICA_GONE,
    UnknownTransferToken: FailureKind.UNKNOWN_TOKEN,
    PauseTooLong: FailureKind.PAUSE_TOO_LONG,
}
"""The failure kind for each exception type. Any other expected error is `FailureKind.TEMPORARY`."""


async def catch_volume_errors(handler: Callable[[Q], Awaitable[R]], request: Q) -> R | Failure:
    """Call a handler and return its result, or a `Failure` if it raises an expected error."""
    try:
        return await handler(request)
    except (TreeCopyError, EngineError, OSError) as error:
        return Failure.from_error(FAILURE_KINDS_BY_EXCEPTION.get(type(error), FailureKind.TEMPORARY), error)


def list_affected_volumes(request: api.VolumeRequest) -> list[str]:
    """Return the sorted names of the volumes that a request affects."""
    if isinstance(request, api.SendSnapshot | api.ReceiveSnapshot | api.ActivateReplicas):
        return sorted(request.volumes)
    return [request.volume]


class VolumeLocks:
    """Per-volume locks that let only one request at a time write to a volume. A lock is needed even after a request is
    canceled, because its thread may still be writing.
    """

    def __init__(self) -> None:
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)

    @asynccontextmanager
    async def hold(self, request: api.VolumeRequest) -> AsyncIterator[None]:
        """Lock the volumes that a request writes to. Send requests only read their volumes, so they take no lock."""
        async with AsyncExitStack() as stack:
            if not isinstance(request, api.SendVolume | api.SendSnapshot):
                for name in list_affected_volumes(request):  # in sorted order, which rules out deadlock
                    await stack.enter_async_context(self._locks[name])
            yield
