"""Runs tasks as plain processes. This is the `process` entry point in the group `swarm.executors`."""

from swarm.executors.process.executor import KIND, ProcessExecutor, factory

__all__ = ["KIND", "ProcessExecutor", "factory"]
