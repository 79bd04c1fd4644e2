"""Tests that a worker imports only what it needs, because every extra module costs memory on every node."""

from __future__ import annotations

import re

import pytest

from swarm.testing import daemons
from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration

START_REALLY = daemons.run_command
"""The real `run_command`. The test suite replaces it with a fork that has all modules preloaded (`tests/warm.py`)."""
NOT_LOADED = {
    "swarm.raft.core": "consensus",
    "swarm.ports.storage.raft_log.sqlite_store": "a manager's log",
    "swarm.actors.manager.manager": "a manager's actors",
    "swarm.actors.control.api": "answers to operators",
    "swarm.actors.dispatcher.dispatcher": "a leader's sessions",
    "swarm.plan.services.replicated": "a leader's planners",
    "swarm.plan.scheduler.planner": "the scheduler",
    "swarm.plan.what_if.predict": "what would happen if",
    "swarm.plan.doctor.cluster": "what is wrong with the cluster",
    "swarm.executors.docker.executor": "containers, which this node does not run",
    "swarm.commands.compose": "Compose files",
    "swarm.commands.ui": "the page",
    "swarm.testing": "the simulator",
    "asyncio": "another event loop",
    "docker": "Docker's SDK",
    "requests": "what it needs",
    "yaml": "Compose files",
}


def test_idle_worker_imports_no_unneeded_modules(monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster() as cluster:
        cluster.start("manager")
        monkeypatch.setattr(daemons, "run_command", START_REALLY)
        monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")  # makes the log list every imported module
        cluster.start("worker")
        loaded = set(re.findall(r"^import time:.*\| +([\w.]+)$", cluster.log("worker"), re.MULTILINE))
    assert "swarm.actors.agent.agent" in loaded
    assert {name: what for name, what in NOT_LOADED.items() if name in loaded} == {}
