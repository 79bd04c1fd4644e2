"""A worker loads only what a worker does: each module that it does not need is memory on every machine of a cluster."""

from __future__ import annotations

import re

import pytest

from swarm.testing import daemons
from swarm.testing.daemons import local_cluster

pytestmark = pytest.mark.integration

START_REALLY = daemons.run_command
"""Tests replace it by a fork that has everything loaded (`tests/warm.py`)."""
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


def test_an_idle_worker_has_not_loaded_what_others_do(monkeypatch: pytest.MonkeyPatch) -> None:
    with local_cluster() as cluster:
        cluster.start("manager")
        monkeypatch.setattr(daemons, "run_command", START_REALLY)
        monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")  # the log then names each module
        cluster.start("worker")
        loaded = set(re.findall(r"^import time:.*\| +([\w.]+)$", cluster.log("worker"), re.MULTILINE))
    assert "swarm.actors.agent.agent" in loaded
    assert {name: what for name, what in NOT_LOADED.items() if name in loaded} == {}
