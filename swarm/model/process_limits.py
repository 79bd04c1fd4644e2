"""The names under which nodes advertise the resource limits that they enforce on process tasks."""

from __future__ import annotations

PROCESS_RUNTIME_KIND = "process"
"""The runtime kind of process tasks."""
LIMIT_PLUGIN_TYPE = "limit"
"""The plugin type under which a node reports the limits that it can enforce on processes, such as (`limit`, `process/cpu`).
"""


def list_cgroup_controllers(nano_cpus: int, memory_bytes: int, pids: int) -> tuple[str, ...]:
    """Return the cgroup controllers that are needed to enforce these limits. A limit of 0 means no limit."""
    amounts = {"cpu": nano_cpus, "memory": memory_bytes, "pids": pids}
    return tuple(name for name, amount in amounts.items() if amount > 0)
