"""Computes the process tag, a number that identifies a task's processes and is stored as their soft limit on file locks.

Linux has ignored this limit (RLIMIT_LOCKS) since 2.4.25. Children inherit it, exec preserves it, and programs do not
change it. The environment is less reliable, because programs that set their own process title, such as PostgreSQL,
overwrite it.
"""

from __future__ import annotations

from hashlib import sha256

from swarm.model.ids import TaskId


def compute_process_tag(task_id: TaskId) -> int:
    """Return a task's process tag: a nonzero 63-bit number, which every shell's `ulimit` can parse."""
    return int.from_bytes(sha256(task_id.encode()).digest()[:8], "big") >> 1 | 1
