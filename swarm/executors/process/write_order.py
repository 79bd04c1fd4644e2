"""Records the order in which a task wrote to its two outputs, which are separate files.

The kernel reports the order of the writes (`FileWatch`). The file sizes are read a moment later, and both are recorded
as times that differ by a microsecond. Nothing stands between a task and its files: while no daemon runs, only the order
within a second is lost.
"""

from __future__ import annotations

import trio

from swarm.executors.base import Stream
from swarm.executors.process.layout import Layout
from swarm.executors.process.log_rotation import mark_in_order
from swarm.ports.storage import disk
from swarm.ports.storage.disk import FileFacts
from swarm.ports.system.file_watch import FileWatch

PAUSE_S = 0.005
"""Seconds between two recordings. Writes in between are told apart only by complete lines."""
TURNS_MAX = 4096
"""Most turns kept for a task that writes no complete lines. Beyond that, the order of what is there is given up."""
SHARE = 0.1
"""The largest share of time that is spent on recordings."""


class Witness:
    """Watches the outputs of all tasks of a node."""

    def __init__(self) -> None:
        try:
            self._watch: FileWatch | None = FileWatch()
        except OSError:  # the machine has no watches left: times are exact to a second
            self._watch = None
        self._files: dict[int, tuple[Layout, Stream]] = {}
        self._numbers: dict[Layout, list[int]] = {}
        self._turns: dict[Layout, list[Stream]] = {}
        """The order of writes that are not marked yet."""

    def begin(self, layout: Layout) -> None:
        """Start watching a task whose output files exist."""
        if self._watch is None or layout in self._numbers:
            return
        numbers = self._numbers.setdefault(layout, [])
        for stream in Stream:
            try:
                number = self._watch.add(layout.output(stream))
            except OSError:  # the limit of watched files is reached, or the task is gone
                continue
            self._files[number] = layout, stream
            numbers.append(number)

    def end(self, layout: Layout) -> None:
        """Stop watching a task that has ended."""
        self.record()
        for number in self._numbers.pop(layout, ()):
            del self._files[number]
            if self._watch is not None:
                self._watch.remove(number)
        self._turns.pop(layout, None)

    def sees_more(self, layout: Layout) -> bool:
        """Record what was written so far. Returns whether the task is still writing, so that a later call marks the
        rest."""
        self.record()
        return layout in self._turns

    def record(self) -> None:
        """Record what was written so far."""
        self._hear()
        touched, self._turns = self._turns, {}
        sizes = {layout: _sizes(layout) for layout in touched}
        self._hear()  # includes what was written before the sizes were read, and more
        for layout, turns in touched.items():
            turns += self._turns.pop(layout, ())
            is_all = len(turns) > TURNS_MAX or _sizes(layout) == sizes[layout]
            left = mark_in_order(layout, turns, sizes[layout], is_all=is_all)
            if left:
                self._turns[layout] = list(left)

    look = record  # the released name

    def _hear(self) -> None:
        if self._watch is None:
            return
        for number in self._watch.written():
            if number in self._files:
                layout, stream = self._files[number]
                self._turns.setdefault(layout, []).append(stream)

    async def run(self) -> None:
        """Record whenever something was written."""
        if self._watch is None:
            return
        while True:
            await self._watch.wait()
            began = trio.current_time()
            self.record()
            await trio.sleep(max(PAUSE_S, (trio.current_time() - began) / SHARE))


def _sizes(layout: Layout) -> dict[Stream, FileFacts]:
    found = {stream: disk.facts(layout.output(stream)) for stream in Stream}
    return {stream: facts for stream, facts in found.items() if facts is not None}
