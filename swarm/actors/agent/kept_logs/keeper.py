"""Copies a task's output to a file just before the task is removed, and deletes files by age and size.

The copy is best effort: whatever goes wrong, the removal continues within `KEEP_TIMEOUT_S`. A file is renamed to its
final name once it is complete, before the executor deletes the original output. After a crash the removal is repeated,
and copies only the lines that are newer than the task's last file. Readers skip the executor's older lines in the same
way, so they see each line once.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import NoReturn

import trio
from attrs import evolve

from swarm.actors.agent.kept_logs import blocks
from swarm.executors.base import Controller, ExecutorError, LogLine, LogOptions
from swarm.executors.lines import count_line_ends, split_log_lines
from swarm.model.ids import Instant, TaskId
from swarm.model.logs import KeptLogFilter, KeptLogList
from swarm.plan import kept_logs
from swarm.plan.conditions.disks import is_nearly_full
from swarm.plan.kept_logs import KeptFile, LogOwner
from swarm.ports.clock import Clock
from swarm.ports.log_files import LogFiles

log = logging.getLogger("swarm.logs")

COPY_TIMEOUT_S = 15.0
"""The time limit in seconds for copying a task's output. If it expires, the copy skips to the last lines."""
LAST_LINES = 1000
LAST_LINES_BYTES_MAX = 1 << 20
LAST_LINES_TIMEOUT_S = 3.0
KEEP_TIMEOUT_S = 20.0
"""The longest delay of a task's removal, in seconds. It also covers a disk that hangs."""
CONCURRENT_COPIES_MAX = 4
LOAD_TIMEOUT_S = 2.0
"""Seconds that a reader waits for the directory listing, so that a hung disk does not hide the output of running tasks."""
TIDY_INTERVAL_S = 15.0
FULL_DISK_INTERVAL_S = 1.0
"""The pause between deletions on a full disk, in seconds. Some file systems report freed space late."""
TEMPORARY_SUFFIX = ".new"
GAP_MESSAGE = "some output may be missing here: there was too much to keep when the task was removed"


class LogKeeper:
    """The kept output of one node. `find_owner` describes a task that is being removed, or returns None if its output is
    not to be kept.
    """

    def __init__(self, files: LogFiles, clock: Clock, find_owner: Callable[[TaskId], LogOwner | None]) -> None:
        self.files = files
        self._clock = clock
        self._find_owner = find_owner
        self._kept: set[KeptFile] = set()
        self._garbage: set[str] = set()
        """The names of the files that are yet to be deleted."""
        self._loaded = trio.Event()
        self._changed = trio.Event()
        self._copies = trio.CapacityLimiter(CONCURRENT_COPIES_MAX)
        self._copy_numbers = count()

    # --- reading ---------------------------------------------------------------------------------------------------
    async def list_tasks(self, present: Iterable[LogOwner], wanted: KeptLogFilter) -> KeptLogList:
        """Return the tasks that match `wanted`, among those with kept output and those in `present`."""
        await self._loaded.wait()
        return await self.files.run(partial(kept_logs.list_kept_logs, tuple(self._kept), present, wanted))

    async def find_files(self, task_ids: Collection[TaskId]) -> list[KeptFile]:
        """Return the files of these tasks, oldest first."""
        with trio.move_on_after(LOAD_TIMEOUT_S):
            await self._loaded.wait()
        ids = frozenset(task_ids)
        found = (file for file in self._kept if file.owner.task_id in ids and not file.is_deleted)
        return sorted(found, key=lambda file: (file.end_ms, file.owner.task_id))

    def forget(self, missing: Collection[KeptFile]) -> None:
        """Remove files from the catalog after they were found to be missing from the disk."""
        self._kept.difference_update(missing)

    # --- keeping ---------------------------------------------------------------------------------------------------
    async def keep(self, id: TaskId, controller: Controller) -> None:
        """Keep the output of a task that has stopped. Failures are only logged."""
        if (owner := self._find_owner(id)) is None:
            return
        writer = _FileWriter(self.files, f"{id}.{next(self._copy_numbers)}{TEMPORARY_SUFFIX}")
        try:
            with trio.fail_after(KEEP_TIMEOUT_S):
                await self._loaded.wait()
                await self._write_file(owner, controller, writer)
        except (OSError, trio.TooSlowError) as error:
            log.warning("cannot keep the output of task %s: %s", id, str(error) or "the disk is too slow")
            self._mark_deleted(owner)
        except Exception:  # An executor's bug must not prevent the removal either.
            log.exception("cannot keep the output of task %s", id)
        finally:
            if writer.is_started:
                self._garbage.add(writer.name)
            self._changed.set()

    async def _write_file(self, owner: LogOwner, controller: Controller, writer: _FileWriter) -> None:
        deadline = trio.current_time() + COPY_TIMEOUT_S
        disk = await self.files.run(self.files.measure_disk)
        if disk is not None and is_nearly_full(disk):
            self._mark_deleted(owner)
            return
        ends = [file.end for file in await self.find_files([owner.task_id])]
        options = LogOptions(since=Instant(max([self._clock.now() - kept_logs.RETENTION_S, *ends])), joined=True)
        size_bytes_max = kept_logs.TASK_BUDGET_RATIO_MAX * kept_logs.compute_budget_bytes(disk)
        has_end = await self._copy_in_turn(controller, options, writer, deadline, size_bytes_max)
        has_end = has_end or await writer.copy_last_lines(controller, options)
        await writer.flush()
        # An error before the first line probably means that the log driver is unreadable, which is not a loss.
        if not has_end and (writer.size_bytes or writer.has_timed_out):
            log.warning("cannot keep all output of task %s: reading it failed or took too long", owner.task_id)
            self._mark_deleted(owner)
        if writer.size_bytes:
            file = kept_logs.describe_file(owner, writer.first_at, writer.last_at, writer.size_bytes)
            await self.files.run(partial(self.files.commit, writer.name, file.name))
            self._kept.add(file)

    async def _copy_in_turn(
        self, controller: Controller, options: LogOptions, writer: _FileWriter, deadline: float, size_bytes_max: float
    ) -> bool:
        with trio.move_on_at(deadline) as waiting:
            await self._copies.acquire()
        if waiting.cancelled_caught:
            return False
        try:
            return await writer.copy(controller, options, deadline, size_bytes_max)
        finally:
            self._copies.release()

    def _mark_deleted(self, owner: LogOwner) -> None:
        now = self._clock.now()
        self._kept.add(evolve(kept_logs.describe_file(owner, now, now, 0), is_deleted=True))

    # --- deleting --------------------------------------------------------------------------------------------------
    async def run(self) -> NoReturn:
        """Load the catalog, then keep the files within their limits."""
        try:
            await self.files.run(self._load_catalog)
        except OSError as error:
            log.warning("cannot list the kept output of removed tasks: %s", error)
        self._loaded.set()
        stored_markers = {file for file in self._kept if file.is_deleted}
        while True:
            self._changed, pause_s = trio.Event(), math.inf
            if self._kept or self._garbage:
                pause_s = TIDY_INTERVAL_S
                with suppress(OSError):  # the next pass tries again
                    pause_s = await self._tidy(stored_markers)
            with trio.move_on_after(pause_s):
                await self._changed.wait()

    def _load_catalog(self) -> None:
        found = {name: kept_logs.parse_file_name(name, size) for name, size in self.files.list_sizes().items()}
        self._kept = set(filter(None, found.values()))
        for name in found:
            if name.endswith(TEMPORARY_SUFFIX):  # left by a crash; a new copy may get the same name
                self.files.remove(name)

    async def _tidy(self, stored_markers: set[KeptFile]) -> float:
        """Delete what exceeds the limits, and return the seconds until the next pass."""
        disk, before = await self.files.run(self.files.measure_disk), frozenset(self._kept)
        is_full, budget_bytes = disk is not None and is_nearly_full(disk), kept_logs.compute_budget_bytes(disk)
        retained = await self.files.run(
            partial(kept_logs.select_retained_files, before, self._clock.now(), budget_bytes, is_disk_full=is_full)
        )
        self._kept = (self._kept - (before - retained)) | (retained - before)  # it may have changed meanwhile
        self._garbage.update(file.name for file in before - retained)
        for name in sorted(self._garbage):
            with suppress(OSError):
                await self.files.run(partial(self.files.remove, name))
                self._garbage.remove(name)
        stored_markers &= retained
        for marker in sorted((it for it in retained - stored_markers if it.is_deleted), key=lambda it: it.name):
            await self.files.run(partial(self.files.append, marker.name, b""))
            stored_markers.add(marker)
        return FULL_DISK_INTERVAL_S if is_full and retained != stored_markers else TIDY_INTERVAL_S


class _LastLines:
    """A buffer for a task's last lines, which drops the oldest ones when it exceeds `LAST_LINES_BYTES_MAX`.

    `copied_at` is the last timestamp that was already copied, and `copied_lines` is the number of copied lines with
    that timestamp.
    """

    def __init__(self, copied_at: float, copied_lines: int) -> None:
        self._copied_at = copied_at
        self._copied_lines = copied_lines
        self._lines: deque[LogLine] = deque()
        self._size_bytes = 0
        self._read_lines = 0
        self._has_older = False
        self._dropped_at_copied = 0

    def add(self, item: LogLine) -> None:
        self._read_lines += count_line_ends(item)
        if item.at < self._copied_at:
            self._has_older = True
            return
        for line in split_log_lines([item]):
            self._lines.append(line)
            self._size_bytes += blocks.estimate_text_bytes(line)
        while self._size_bytes > LAST_LINES_BYTES_MAX and len(self._lines) > 1:
            oldest = self._lines.popleft()
            self._size_bytes -= blocks.estimate_text_bytes(oldest)
            self._dropped_at_copied += oldest.at == self._copied_at

    def list_new_lines(self, *, has_end: bool) -> list[LogLine]:
        """Return the lines that have not been copied. `has_end` says whether the read was complete.

        If the read began among the lines with the timestamp `copied_at`, the overlap is unknown. All of them are then
        returned, because a repeated line is better than a lost one.
        """
        is_overlap_known = self._has_older or (has_end and self._read_lines < LAST_LINES)
        repeated = max(0, self._copied_lines - self._dropped_at_copied) if is_overlap_known else 0
        return list(self._lines)[repeated:]


class _FileWriter:
    """The writer of one temporary file."""

    def __init__(self, files: LogFiles, name: str) -> None:
        self.name = name
        self.is_started = False
        self.has_timed_out = False
        self.size_bytes = 0
        self.first_at, self.last_at = math.inf, -math.inf
        self._files = files
        self._pending: list[LogLine] = []
        self._pending_bytes = 0
        self._lines_at_last = 0
        """The number of lines and pieces that have the timestamp `last_at`."""

    async def copy(self, controller: Controller, options: LogOptions, deadline: float, size_bytes_max: float) -> bool:
        """Copy output until it ends, or a limit is reached. Return True if it has ended."""
        items = None
        while self.size_bytes < size_bytes_max:
            # The deadline must not interrupt a write, which would continue in its thread.
            with trio.move_on_at(deadline) as reading:
                try:
                    items = items or aiter(controller.logs(options))
                    while self._pending_bytes < blocks.BLOCK_BYTES:
                        self._add_item(await anext(items))
                except StopAsyncIteration:
                    return True
                except ExecutorError as error:
                    log.debug("cannot read the output for %s: %s", self.name, error)
                    return False
            if reading.cancelled_caught:
                self.has_timed_out = True
                return False
            await self.flush()
        return False

    async def copy_last_lines(self, controller: Controller, options: LogOptions) -> bool:
        """Append the task's last lines after an incomplete copy, preceded by a gap marker. Return True if they were
        read to the end.
        """
        await self.flush()
        last, has_end = _LastLines(self.last_at, self._lines_at_last), False
        with trio.move_on_after(LAST_LINES_TIMEOUT_S) as reading, suppress(ExecutorError):
            async for item in controller.logs(evolve(options, tail=LAST_LINES)):
                last.add(item)
            has_end = True
        self.has_timed_out |= reading.cancelled_caught
        for number, line in enumerate(last.list_new_lines(has_end=has_end)):
            self._add_item(line if number else evolve(line, gap=GAP_MESSAGE))
            if self._pending_bytes >= blocks.BLOCK_BYTES:
                await self.flush()
        return has_end

    def _add_item(self, item: LogLine) -> None:
        self._pending.append(item)
        self._pending_bytes += blocks.estimate_text_bytes(item)
        if item.at > self.last_at:
            self.last_at, self._lines_at_last = item.at, 0
        if item.at == self.last_at:
            self._lines_at_last += item.data.count(b"\n") + 1
        self.first_at = min(self.first_at, item.at)

    async def flush(self) -> None:
        """Compress and write the pending items."""
        items, self._pending, self._pending_bytes = self._pending, [], 0
        if items:
            self.is_started = True
            self.size_bytes += await self._files.run(partial(self._write_block, items))

    def _write_block(self, items: list[LogLine]) -> int:
        block = blocks.encode_block(items)
        self._files.append(self.name, block)
        return len(block)
