"""Checks that a daemon does not load code that it will never run. Most of an idle node's memory is loaded code."""

from __future__ import annotations

import json
import subprocess
import sys

PROGRAM = """
import json, sys
import swarm.cli, swarm.commands.local.daemon, swarm.actors.node.daemon, swarm.executors.process
print(json.dumps(list(sys.modules)))
import swarm.actors.node.manager_code
print(json.dumps(list(sys.modules)))
"""
LOADED_ON_DEMAND = ("docker", "h2", "yaml", "swarm.csi.methods", "swarm.transfer", "swarm.actors.node.transfer_agent")
"""Modules that only nodes with a Docker Engine or a CSI plugin need, or only commands."""
MANAGER_ONLY = (
    "swarm.actors.control.user_permissions",
    "swarm.actors.exec.one_off_manager",
    "swarm.actors.exec.volume_archives",
    "swarm.actors.manager.leader",
    "swarm.actors.web.backup_families",
    "swarm.model.store.store",
    "swarm.plan.backups",
    "swarm.plan.journal",
    "swarm.plan.services.orchestrator",
    "swarm.plan.volumes.replica_health",
    "swarm.raft",
    "swarm.wire.messages.stacks",
)


def find_loaded(packages: tuple[str, ...], modules: list[str]) -> list[str]:
    return [package for package in packages if package in modules]


def test_daemon_loads_only_the_code_for_its_role() -> None:
    """If this fails, `python -X importtime -c 'import swarm.actors.node.daemon'` shows the chain of imports."""
    output = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True).stdout
    worker, manager = map(json.loads, output.splitlines())
    assert find_loaded(MANAGER_ONLY, worker) == []
    assert find_loaded(MANAGER_ONLY, manager) == list(MANAGER_ONLY)
    # Functions import these late, which would mix two versions if an upgrade replaced the files in between.
    assert {"swarm.model.templates.files", "swarm.model.templates.specs"} <= set(worker)
    assert find_loaded(LOADED_ON_DEMAND, manager) == []
