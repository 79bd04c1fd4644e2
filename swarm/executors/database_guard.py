"""Keeps a starting task from becoming ready until it passes the check in `plan/nodes/served_databases.py`.

A task that fails the check is killed at once. Its entrypoint might ignore a stop signal, and go on to accept writes in
the wrong database.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import PurePosixPath
from posixpath import normpath
from typing import Protocol
from zlib import crc32

import trio
from attrs import evolve

from swarm.executors.base import Exit, Running, TaskExited, Workload
from swarm.executors.data_mounts import describe_data_mounts, has_scratch_volumes
from swarm.executors.race import race
from swarm.model.readiness import list_routed_ports
from swarm.model.specs import ContainerSpec
from swarm.model.states import MountType
from swarm.model.volumes.inventory import DataCheck
from swarm.plan.networks.stacks import find_stack
from swarm.plan.nodes.served_databases import (
    ContainerMount,
    DatabaseUse,
    Outcome,
    TaskData,
    UsedDatabase,
    Verdict,
    describe_database,
    judge_start,
    list_held_databases,
    must_open,
)
from swarm.plan.volumes.ledger import DataLedger

POLL_INTERVAL_S = 0.2
"""Seconds between observations. A new database takes longer than that to accept its first connection."""
POLL_INTERVAL_MAX_S = 1.0
POLL_PAUSE_FACTOR = 10
"""The pause after an observation, as a multiple of its duration. A search for SQLite files can take a while."""
BLIND_S_MAX = 10.0
"""Seconds after which a task passes if its processes cannot be observed, as with a sandboxed runtime."""


class LeftDatabase(TaskExited):
    """Raised when a task has ended without serving its slot's database, which is therefore unchanged."""


class GuardedContainer(Protocol):
    """A container that has been started."""

    async def observe_databases(self, task: TaskData) -> DatabaseUse | Exit | None:
        """Return the databases that the container uses, or its exit status if it has exited.

        Return None if its processes cannot be observed.
        """
        ...

    def list_databases_of_others(self) -> Collection[PurePosixPath]:
        """Return the identities of the databases that the node's other tasks use."""
        ...

    async def kill(self) -> Exit: ...


def describe_task_data(
    workload: Workload, volumes: Mapping[str, str], ledger: DataLedger, image_id: str = ""
) -> TaskData | None:
    """Return what is known about an expanded workload's data, or None for a task that never serves a database.

    `volumes` is as for `describe_data_mounts`.
    """
    spec, runtime, check = workload.spec, workload.spec.task.runtime, workload.data_check or DataCheck()
    if not isinstance(runtime, ContainerSpec) or has_scratch_volumes(workload):
        return None
    mounts = {
        normpath(it.target): ContainerMount(
            normpath(it.target), it.source, it.subpath, bool(it.source) and it.type is not MountType.TMPFS, it.read_only
        )
        for it in runtime.mounts
    }
    for it in (entry.mount for entry in describe_data_mounts(workload, volumes)):
        mounts[it.target] = ContainerMount(
            it.target, it.source, it.subpath, not it.is_anonymous, it.is_read_only, it.id
        )
    # Prefer this node's own records, which are newer than the leader's. Records of other nodes matter only if the data
    # has moved here.
    local = [*ledger.list_slot_records(spec.name, workload.slot), *ledger.list_records(it.id for it in check.records)]
    directories = sorted((mount.target, mount.source, mount.subpath) for mount in runtime.mounts)
    files = [(file.name, file.number) for file in spec.task.files]
    settings = runtime.command, runtime.args, runtime.env, runtime.dir, runtime.user, directories, files
    task = TaskData(
        workload.service_id,
        workload.revision,
        find_stack(spec),
        tuple(mounts.values()),
        tuple(dict.fromkeys(local)),
        check.choice,
        workload.is_update,
        list_routed_ports(spec),
        crc32(ascii((image_id or runtime.image, *settings)).encode()),
    )
    sources = {mount.source for mount in task.mounts}
    moved = [it for it in check.records if it.node_id != workload.node_id and it.source in sources]
    return evolve(task, records=(*task.records, *moved))


class DatabaseGuard:
    """The check of one start of one task."""

    def __init__(self, task: TaskData, container: GuardedContainer, *, has_health_check: bool) -> None:
        self._task = task
        self._container = container
        self._is_healthy = False if has_health_check else None
        self._has_sqlite = any(it.database.is_sqlite for it in list_held_databases(task))
        self._sqlite_files: dict[str, UsedDatabase] = {}
        """The SQLite files that any observation has shown. A migration has its file open only briefly."""
        awaited = (describe_database(it) for it in list_held_databases(task) if must_open(task, it))
        self._verdict = Verdict(Outcome.WAITS, next(awaited, ""))

    async def hold(self, wait_until_started: Callable[[], Awaitable[Running]]) -> Running:
        """Return the result of `wait_until_started`, once the task has passed. Raises `LeftDatabase`."""
        try:
            running = await race(wait_until_started, self._wait_for_failure)
        except TaskExited as error:
            self._raise_if_unopened(str(error), error.exit)
            raise
        if running is not None:
            self._is_healthy = None if self._is_healthy is None else True
            if (exit := await self._wait_for_verdict()) is not None:
                self._raise_if_unopened(f"the container exited with code {exit.code}", exit)
        if running is None or self._verdict.outcome is Outcome.FAILS:
            raise LeftDatabase(self._verdict.reason, await self._container.kill())
        return running

    def _raise_if_unopened(self, text: str, exit: Exit) -> None:
        if self._verdict.outcome is Outcome.WAITS and self._verdict.reason and not exit.is_interrupted:
            raise LeftDatabase(f"{text}; it had not opened its data, {self._verdict.reason}", exit)

    async def _wait_for_failure(self) -> None:
        await self._wait_for_verdict()
        if self._verdict.outcome is not Outcome.FAILS:
            await trio.sleep_forever()

    async def _wait_for_verdict(self) -> Exit | None:
        """Observe the container until it has passed or failed. Return its exit status if it exits first."""
        seen_at, has_passed_once = trio.current_time(), False
        while self._verdict.outcome is Outcome.WAITS:
            began_at = trio.current_time()
            use = await self._container.observe_databases(self._task)
            if isinstance(use, Exit):
                return use
            if use is not None:
                seen_at, others = trio.current_time(), self._container.list_databases_of_others()
                self._sqlite_files.update((it.path, it) for it in use.used if not it.content.is_database)
                brief = [evolve(it, is_open=False) for it in self._sqlite_files.values() if it not in use.used]
                use = evolve(use, used=(*use.used, *brief))
                verdict = judge_start(self._task, use, is_healthy=self._is_healthy, used_by_others=others)
                # A server may begin in its image's working directory, so one sighting there proves nothing.
                is_unconfirmed = verdict.outcome is Outcome.PASSES and not has_passed_once
                has_passed_once = verdict.outcome is Outcome.PASSES
                self._verdict = Verdict(Outcome.WAITS) if is_unconfirmed else verdict
            elif trio.current_time() - seen_at >= BLIND_S_MAX:
                self._verdict = Verdict(Outcome.PASSES)
            if self._verdict.outcome is Outcome.WAITS:
                pause_s = POLL_PAUSE_FACTOR * (trio.current_time() - began_at) if self._has_sqlite else 0.0
                await trio.sleep(min(max(POLL_INTERVAL_S, pause_s), POLL_INTERVAL_MAX_S))
        return None
