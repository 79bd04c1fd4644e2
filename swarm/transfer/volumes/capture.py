"""Captures the changes in a group of volumes at one point in time, by pausing their containers.

Replication rounds and local snapshots both copy most of the data while the containers run. This module implements the
last step of both.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import trio

from swarm.classes import frozen
from swarm.http.docker_client import EngineError
from swarm.ports import threads
from swarm.ports.volumes import replica_records
from swarm.ports.volumes.replica_records import HeldSnapshot, PauseTooLong
from swarm.ports.volumes.tree_copy import TreeCopyError, TreeSender
from swarm.transfer.engine import LocalEngine
from swarm.transfer.volumes.pauses import ContainerPauses

CONTAINER_PAUSE_MAX_S = 10.0
"""The longest pause in seconds. A snapshot that would pause the containers for longer is abandoned."""
UNUSED_CAPTURE_MAX_S = 60.0
"""The limit that applies instead if no container runs. It must stay below `passes.READ_TIMEOUT_S`."""
LONG_PAUSE_THRESHOLD_S = 2.0
"""The pause duration, in seconds, that counts as long. A snapshot that fails after a long pause is abandoned instead of
retried, because each retry would pause the containers again.
"""
HEALTH_PROBE_INTERVAL_MAX_S = 60.0
"""The maximum health check interval, in seconds, of a container that a snapshot waits for. A snapshot does not wait for
the health probe of a container with a longer interval.
"""
HEALTH_PROBE_WAIT_MAX_S = 75.0
"""The longest wait for health probes. It must stay below the timeout of a replica's node, `passes.READ_TIMEOUT_S`."""
HEALTH_PROBE_POLL_INTERVAL_S = 1.0
COPY_PASSES_MAX = 4
"""The maximum number of copy passes before the pause."""


class ContainersChanged(TreeCopyError):
    """A container started or stopped during the pause, and may have written to a volume."""


class FailedAfterLongPause(PauseTooLong):
    """A snapshot failed after a long pause, for a reason other than the time limit."""

    def __init__(self, error: Exception) -> None:
        super().__init__(str(error))
        self.error = error


@frozen
class CapturedChanges:
    """The last copy pass of each volume in a group."""

    changes: dict[str, HeldSnapshot]
    paused_s: float


class ChangeCapture:
    """Takes the snapshots of the transfer process, one at a time."""

    def __init__(self, engine: LocalEngine, pauses: ContainerPauses) -> None:
        self._engine = engine
        self._pauses = pauses

    async def wait_for_health_probes(self, volumes: Collection[str]) -> None:
        """Wait until the containers have passed a health probe since their start or their last pause.

        The engine restarts its probe timer at each unpause. If snapshots were more frequent than probes, no probe would ever
        run: a new task would never become healthy, and a hung one would never be replaced. The wait comes before the copy
        passes, so that what is written meanwhile does not lengthen the pause.
        """
        with trio.move_on_after(HEALTH_PROBE_WAIT_MAX_S):
            for container in await self._list_containers(volumes):
                while _is_health_probe_due(await self._engine.inspect_container(container)):  # noqa: ASYNC110
                    await trio.sleep(HEALTH_PROBE_POLL_INTERVAL_S)

    async def capture(self, senders: Mapping[str, TreeSender], spool_directory: Path) -> CapturedChanges:
        """Pause the containers, and save what has changed since each sender's last pass. `senders` is keyed by volume.

        Raises `TreeCopyError`, `EngineError` or `OSError`. After a long pause, the error is always a `PauseTooLong`.
        """
        async with self._pauses.lock():
            containers, started_at = await self._list_containers(senders), trio.current_time()
            try:
                return await self._capture_while_paused(senders, containers, spool_directory)
            except (TreeCopyError, EngineError, OSError) as error:
                is_long = bool(containers) and trio.current_time() - started_at >= LONG_PAUSE_THRESHOLD_S
                if is_long and not isinstance(error, PauseTooLong):
                    raise FailedAfterLongPause(error) from None
                raise

    async def _capture_while_paused(
        self, senders: Mapping[str, TreeSender], containers: list[str], spool_directory: Path
    ) -> CapturedChanges:
        limit_s = CONTAINER_PAUSE_MAX_S if containers else UNUSED_CAPTURE_MAX_S
        with ExitStack() as on_failure:
            async with self._pauses.pause(containers) as pause:
                changes = await threads.run_sync(
                    replica_records.capture_snapshots, senders.values(), spool_directory, limit_s
                )
                on_failure.callback(replica_records.discard_snapshots, changes)
            # The engine unpauses a container in order to stop it, and a new container was never paused. Either may have
            # written.
            if not pause.was_uninterrupted or await self._list_containers(senders) != containers:
                raise ContainersChanged("a container started or stopped during the snapshot")
            on_failure.pop_all()
        paused_s = round(pause.duration_s, 3) if containers else 0.0
        return CapturedChanges(dict(zip(senders, changes, strict=True)), paused_s)

    async def _list_containers(self, volumes: Collection[str]) -> list[str]:
        """Return the sorted names of the running containers that mount any of the volumes."""
        return sorted({user for name in volumes for user in await self._engine.list_volume_consumers(name)})


def _is_health_probe_due(container: Mapping[str, Any] | None) -> bool:
    """Return whether a container is waiting for a health probe that is due soon. After a pause, the engine reports the
    container as "unhealthy" until a probe succeeds.
    """
    if container is None or container["State"]["Status"] != "running":
        return False
    interval_ns = (container["Config"].get("Healthcheck") or {}).get("Interval") or 0  # 0 is the default of 30 s
    status = (container["State"].get("Health") or {}).get("Status")
    return status in ("starting", "unhealthy") and interval_ns <= HEALTH_PROBE_INTERVAL_MAX_S * 1e9
