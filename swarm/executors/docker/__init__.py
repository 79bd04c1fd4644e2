"""Runs tasks as containers of a Docker Engine. The entry point `docker` of the group `swarm.executors`.

Importing this package loads nothing of the Docker SDK, so that a node without an engine does not pay for it.
"""

from typing import TYPE_CHECKING, Any

from swarm.moved import keep

if TYPE_CHECKING:
    from swarm.executors.docker.executor import DockerExecutor, factory

__all__ = ["DockerExecutor", "factory"]


def __getattr__(name: str) -> Any:
    """Load the executor when it is asked for: other parts of the daemon need only the names of its labels."""
    if name not in __all__:
        raise AttributeError(name)
    from swarm.executors.docker import executor

    return getattr(executor, name)


# Released module names that still work, and where each is.
_RELEASED = {
    "askers": "cluster_networks.askers",
    "network_config": "cluster_networks.config",
    "networks": "cluster_networks.networks",
    "context": "connection.engine",
    "connection.context": "connection.engine",
    "copies": "listings",
    "lookalikes": "listings",
    "refusals": "inspected",
    "connection.refusals": "inspected",
    "events": "engine_events",
    "images": "pulls",
    "volumes": "task_volumes",
    **{name: f"connection.{name}" for name in ("client", "engine", "streams")},
}
for _old, _new in _RELEASED.items():
    keep(f"{__name__}.{_old}", f"{__name__}.{_new}")
