"""Runs tasks as Docker Engine containers. This is the `docker` entry point in the group `swarm.executors`.

Importing this package does not import the Docker SDK, so a node without an engine does not pay that cost.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from swarm.executors.docker.executor import DockerExecutor, factory

__all__ = ["DockerExecutor", "factory"]


def __getattr__(name: str) -> Any:
    """Import the executor lazily, since other parts of the daemon need only the label names."""
    if name not in __all__:
        raise AttributeError(name)
    from swarm.executors.docker import executor

    return getattr(executor, name)
