"""Runs tasks as containers of a Docker Engine. The entry point `docker` of the group `swarm.executors`.

Importing this package loads nothing of the Docker SDK, so that a node without an engine does not pay for it.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.executors.docker.executor import DockerExecutor, factory

__all__ = ["DockerExecutor", "factory"]


def __getattr__(name: str) -> Any:
    """Load the executor when it is asked for: other parts of the daemon need only the names of its labels."""
    if name not in __all__:
        raise AttributeError(name)
    from swarm.executors.docker import executor

    return getattr(executor, name)
