"""Runs tasks as plain processes. The entry point `process` of the group `swarm.executors`."""

from swarm.executors.process.executor import KIND, ProcessExecutor, factory

__all__ = ["KIND", "ProcessExecutor", "factory"]
