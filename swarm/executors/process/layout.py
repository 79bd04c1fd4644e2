"""Defines the on-disk layout of a process task: one directory per task, named after its ID."""

from __future__ import annotations

from swarm.classes import frozen
from swarm.executors.base import Stream
from swarm.model.ids import TaskId


@frozen
class TaskLayout:
    """The paths of one process task's files."""

    root: str
    """The executor's directory, which contains all task directories."""
    task_id: TaskId

    @property
    def directory(self) -> str:
        """The directory that holds all of the task's files."""
        return f"{self.root}/{self.task_id}"

    @property
    def record(self) -> str:
        """The path of the file that records the task's lifecycle. See `record.py`."""
        return f"{self.directory}/record"

    @property
    def scratch(self) -> str:
        """The task's default working directory, which is removed with the task."""
        return f"{self.directory}/work"

    def get_output_path(self, stream: Stream) -> str:
        """Return the path of the file that the task writes this stream to."""
        return f"{self.directory}/{stream}"

    def get_marks_path(self, stream: Stream) -> str:
        """Return the path of the file that holds the timestamps of this stream. See `time_marks.py`."""
        return f"{self.directory}/{stream}.marks"

    def get_gap_path(self, stream: Stream) -> str:
        """Return the path of the file that records why the beginning of this stream's output was lost, if any was."""
        return f"{self.directory}/{stream}.gap"
