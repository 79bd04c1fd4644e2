"""Records the order in which a task wrote to stdout and stderr, which are separate files.

The kernel reports the order of the writes (`FileWatch`). The file sizes are read shortly afterward, and the writes are
recorded as timestamps that are one microsecond apart. The task writes directly to its files, so while no daemon is
running, only the order within a second is lost.
"""

from __future__ import annotations

import trio

from swarm.executors.base import Stream
from swarm.executors.process.layout import TaskLayout
from swarm.executors.process.log_rotation import mark_in_order
from swarm.ports.storage import disk
from swarm.ports.storage.disk import FileUsage
from swarm.ports.system.file_watch import FileWatch

RECORD_INTERVAL_MIN_S = 0.005
"""The minimum number of seconds between two passes that record the write order. Writes within one interval can be told
apart only at line boundaries.
"""
PENDING_WRITES_MAX = 4096
"""The maximum number of writes per task that may be waiting for a timestamp. Such writes accumulate if a task writes no
complete lines. Beyond this limit, their order is discarded.
"""
RECORDING_DUTY_CYCLE_MAX = 0.1
"""The maximum fraction of time that the node spends recording the order of writes to stdout and stderr."""


class WriteOrderWatcher:
    """Watches the log files of all of a node's tasks to record the order of their writes."""

    def __init__(self) -> None:
        try:
            self._watch: FileWatch | None = FileWatch()
        except OSError:  # the host has run out of watches, so timestamps are accurate only to a second
            self._watch = None
        self._files: dict[int, tuple[TaskLayout, Stream]] = {}
        self._watch_descriptors: dict[TaskLayout, list[int]] = {}
        self._pending_writes: dict[TaskLayout, list[Stream]] = {}
        """For each task, the writes that have no timestamp yet, in order. Each write is represented by the stream that
        it went to.
        """

    def start_watching(self, layout: TaskLayout) -> None:
        """Start watching a task's log files, which must already exist."""
        if self._watch is None or layout in self._watch_descriptors:
            return
        numbers = self._watch_descriptors.setdefault(layout, [])
        for stream in Stream:
            try:
                number = self._watch.add(layout.get_output_path(stream))
            except OSError:  # the watch limit has been reached, or the task is gone
                continue
            self._files[number] = layout, stream
            numbers.append(number)

    def stop_watching(self, layout: TaskLayout) -> None:
        """Record the last writes of a task that has exited, and stop watching it."""
        self.record()
        for number in self._watch_descriptors.pop(layout, ()):
            del self._files[number]
            if self._watch is not None:
                self._watch.remove(number)
        self._pending_writes.pop(layout, None)

    def flush_and_check_pending(self, layout: TaskLayout) -> bool:
        """Record the order of the writes so far. Return True if the task still has writes without a timestamp, which a
        later call will timestamp.
        """
        self.record()
        return layout in self._pending_writes

    def record(self) -> None:
        """Timestamp the writes that have been reported so far, in order."""
        self._drain_events()
        touched, self._pending_writes = self._pending_writes, {}
        sizes = {layout: _stat_log_files(layout) for layout in touched}
        self._drain_events()  # now covers every write before the sizes were read, and possibly later ones
        for layout, turns in touched.items():
            turns += self._pending_writes.pop(layout, ())
            is_all = len(turns) > PENDING_WRITES_MAX or _stat_log_files(layout) == sizes[layout]
            unmarked = mark_in_order(layout, turns, sizes[layout], is_all=is_all)
            if unmarked:
                self._pending_writes[layout] = list(unmarked)

    look = record  # the released name

    def _drain_events(self) -> None:
        if self._watch is None:
            return
        for number in self._watch.read_events():
            if number in self._files:
                layout, stream = self._files[number]
                self._pending_writes.setdefault(layout, []).append(stream)

    async def run(self) -> None:
        """Record writes as they occur, until canceled."""
        if self._watch is None:
            return
        while True:
            await self._watch.wait()
            started_at = trio.current_time()
            self.record()
            await trio.sleep(max(RECORD_INTERVAL_MIN_S, (trio.current_time() - started_at) / RECORDING_DUTY_CYCLE_MAX))


def _stat_log_files(layout: TaskLayout) -> dict[Stream, FileUsage]:
    usages = {stream: disk.stat_file(layout.get_output_path(stream)) for stream in Stream}
    return {stream: facts for stream, facts in usages.items() if facts is not None}
