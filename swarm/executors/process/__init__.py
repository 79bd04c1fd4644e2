"""Runs tasks as plain processes. The entry point `process` of the group `swarm.executors`."""

from swarm.executors.process.executor import KIND, ProcessExecutor, factory
from swarm.moved import keep

__all__ = ["KIND", "ProcessExecutor", "factory"]

keep(f"{__name__}.strays", f"{__name__}.executor")
