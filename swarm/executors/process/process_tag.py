"""A number that identifies a task's processes: the soft limit of file locks, which they inherit.

Linux has ignored this limit (RLIMIT_LOCKS) since 2.4.25. Children inherit it, an exec keeps it, and programs do not
change it. The environment is less reliable: programs that set their own title, like PostgreSQL, overwrite it.
"""

from __future__ import annotations

from hashlib import sha256

from swarm.model.ids import TaskId


def badge_of(task_id: TaskId) -> int:
    """The task's number: 63 bits, which every shell's `ulimit` can read, and never 0."""
    return int.from_bytes(sha256(task_id.encode()).digest()[:8], "big") >> 1 | 1
