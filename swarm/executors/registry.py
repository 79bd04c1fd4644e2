"""Discovers this node's executors, both built-in and registered by other packages.

An executor is registered as a name and a factory in the entry-point group `swarm.executors`. Built-in executors are
discovered the same way, or directly if the package is not installed. If a factory cannot work on this host, it reports
why, and its executor is skipped.
"""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from importlib.metadata import EntryPoint, entry_points

from swarm.classes import frozen
from swarm.executors.base import Executor, ExecutorContext, ExecutorFactory, ExecutorUnavailable

ENTRY_POINT_GROUP = "swarm.executors"
AUTO_EXECUTOR_NAME = "auto"
BUILT_IN_FACTORIES = {
    "process": "swarm.executors.process:factory",
    "docker": "swarm.executors.docker:factory",
}


@frozen
class ExecutorRegistry:
    """A node's usable executors by kind, and the reasons why the other installed executors are unavailable."""

    usable: dict[str, Executor]
    unavailable: dict[str, str]

    def find_by_kind(self, kind: str) -> Executor | None:
        """Return the executor for a runtime kind, or None if this node has none."""
        return self.usable.get(kind)


def list_installed_executors() -> dict[str, EntryPoint]:
    """Return the entry point of every installed executor, by name. A third-party package can replace a built-in
    executor by registering the same name.
    """
    executors = {name: EntryPoint(name, value, ENTRY_POINT_GROUP) for name, value in BUILT_IN_FACTORIES.items()}
    for entry_point in entry_points(group=ENTRY_POINT_GROUP):
        executors[entry_point.name.lower()] = entry_point
    return executors


def open_executors(context: ExecutorContext, names: Sequence[str] = (AUTO_EXECUTOR_NAME,)) -> ExecutorRegistry:
    """Create the executors that a node is configured with. The name `auto` selects every executor that works on this
    host. An executor that is named explicitly must be usable.

    Raises `ExecutorUnavailable` if a named executor is not installed or cannot be used, or if no executor is usable.
    """
    available = list_installed_executors()
    requested = [name.lower() for name in names]
    usable: dict[str, Executor] = {}
    unavailable: dict[str, str] = {}
    for name in available if AUTO_EXECUTOR_NAME in requested else requested:
        if name not in available:
            raise ExecutorUnavailable(
                f"unknown executor {name!r}; use {AUTO_EXECUTOR_NAME} or an installed executor: "
                f"{', '.join(sorted(available))}"
            )
        try:
            executor = _load_factory(available[name])(context)
        except ExecutorUnavailable as error:
            if name in requested:
                raise ExecutorUnavailable(f"executor {name!r} cannot be used on this machine: {error}") from None
            unavailable[name] = str(error)
        else:
            usable[executor.kind] = executor
    if not usable:
        reasons = "; ".join(f"{name}: {reason}" for name, reason in unavailable.items())
        raise ExecutorUnavailable(f"no executor can be used on this machine: {reasons}")
    return ExecutorRegistry(usable, unavailable)


def _load_factory(entry_point: EntryPoint) -> ExecutorFactory:
    module_name, _, attribute = entry_point.value.partition(":")
    try:
        factory: ExecutorFactory = getattr(import_module(module_name), attribute)
    except (ImportError, AttributeError) as error:
        raise ExecutorUnavailable(f"the executor factory {entry_point.value} cannot be imported: {error}") from None
    return factory
