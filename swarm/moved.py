"""Keeps released import names working after a module has moved. New code must use the current names."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


class _AliasFinder:
    """An import finder and loader that returns the current module when a released module name is requested.

    It does not inherit from `importlib.abc`, because importing that module would slow down every command.
    """

    def __init__(self) -> None:
        self._original_specs: dict[str, ModuleSpec | None] = {}

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Claim `fullname` if it is a released module name. The regular finders have already failed to find it."""
        if fullname not in MOVED_MODULES:
            return None
        return ModuleSpec(fullname, self)  # type: ignore[arg-type]  # implements `Loader` structurally

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Import and return the module under its current name."""
        module = import_module(MOVED_MODULES[spec.name])
        self._original_specs[spec.name] = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the module's own spec, which the import system has just overwritten. The module has already run."""
        assert module.__spec__ is not None
        module.__spec__ = self._original_specs.pop(module.__spec__.name)


_FINDER = _AliasFinder()


def install_module_aliases() -> None:
    """Make every name in `MOVED_MODULES` importable. Each package that contains such a name calls this."""
    if _FINDER not in sys.meta_path:
        sys.meta_path.append(_FINDER)


MOVED_MODULES = {
    "swarm.actors.leader": "swarm.actors.manager.leader",
    "swarm.executors.abilities": "swarm.executors.capabilities",
    "swarm.executors.docker.askers": "swarm.executors.docker.cluster_networks.dns_clients",
    "swarm.executors.docker.client": "swarm.executors.docker.connection.client",
    "swarm.executors.docker.cluster_networks.admitted": "swarm.executors.docker.cluster_networks.firewall_exceptions",
    "swarm.executors.docker.cluster_networks.askers": "swarm.executors.docker.cluster_networks.dns_clients",
    "swarm.executors.docker.cluster_networks.guests": "swarm.executors.docker.cluster_networks.standalone_containers",
    "swarm.executors.docker.companions": "swarm.executors.docker.sidecars",
    "swarm.executors.docker.connection.context": "swarm.executors.docker.connection.engine",
    "swarm.executors.docker.connection.refusals": "swarm.executors.docker.inspection",
    "swarm.executors.docker.container_programs": "swarm.executors.docker.container_exec",
    "swarm.executors.docker.context": "swarm.executors.docker.connection.engine",
    "swarm.executors.docker.copies": "swarm.executors.docker.listings",
    "swarm.executors.docker.engine": "swarm.executors.docker.connection.engine",
    "swarm.executors.docker.events": "swarm.executors.docker.engine_events",
    "swarm.executors.docker.images": "swarm.executors.docker.image_pulls",
    "swarm.executors.docker.inspected": "swarm.executors.docker.inspection",
    "swarm.executors.docker.logins": "swarm.executors.docker.registry_credentials",
    "swarm.executors.docker.lookalikes": "swarm.executors.docker.listings",
    "swarm.executors.docker.making": "swarm.executors.docker.creation",
    "swarm.executors.docker.neighbours": "swarm.executors.docker.foreign_writers",
    "swarm.executors.docker.network_config": "swarm.executors.docker.cluster_networks.config",
    "swarm.executors.docker.networks": "swarm.executors.docker.cluster_networks.networks",
    "swarm.executors.docker.pulls": "swarm.executors.docker.image_pulls",
    "swarm.executors.docker.refusals": "swarm.executors.docker.inspection",
    "swarm.executors.docker.streams": "swarm.executors.docker.connection.streams",
    "swarm.executors.docker.volumes": "swarm.executors.docker.task_volumes",
    "swarm.executors.first": "swarm.executors.race",
    "swarm.executors.guards": "swarm.executors.lease_guards",
    "swarm.executors.process.badge": "swarm.executors.process.process_tag",
    "swarm.executors.process.census": "swarm.executors.process.process_scan",
    "swarm.executors.process.marks": "swarm.executors.process.time_marks",
    "swarm.executors.process.members": "swarm.executors.process.task_processes",
    "swarm.executors.process.process_programs": "swarm.executors.process.process_exec",
    "swarm.executors.process.remains": "swarm.executors.process.disk_state",
    "swarm.executors.process.strays": "swarm.executors.process.executor",
    "swarm.executors.process.tending": "swarm.executors.process.log_rotation",
    "swarm.executors.process.witness": "swarm.executors.process.write_order",
    "swarm.executors.programs": "swarm.executors.exec",
    "swarm.executors.time_order": "swarm.executors.log_merge",
    "swarm.testing.bridges": "swarm.testing.doubles.bridges",
    "swarm.testing.checkers": "swarm.testing.checks.checkers",
    "swarm.testing.checks.declared": "swarm.testing.checks.convergence",
    "swarm.testing.checks.mesh": "swarm.testing.checks.published_ports",
    "swarm.testing.checks.room": "swarm.testing.checks.capacity",
    "swarm.testing.commits": "swarm.testing.checks.commits",
    "swarm.testing.containers": "swarm.testing.sim.containers",
    "swarm.testing.declared": "swarm.testing.checks.convergence",
    "swarm.testing.deterministic": "swarm.testing.sim.deterministic",
    "swarm.testing.dns_client": "swarm.testing.doubles.dns_client",
    "swarm.testing.dns_net": "swarm.testing.doubles.dns_net",
    "swarm.testing.file_rules": "swarm.testing.checks.files",
    "swarm.testing.key_keepers": "swarm.testing.unlock_keys",
    "swarm.testing.linearizable": "swarm.testing.checks.linearizable",
    "swarm.testing.local_store": "swarm.testing.doubles.local_store",
    "swarm.testing.members": "swarm.testing.checks.members",
    "swarm.testing.memory_files": "swarm.testing.doubles.memory_files",
    "swarm.testing.memory_log": "swarm.testing.doubles.memory_log",
    "swarm.testing.net": "swarm.testing.doubles.net",
    "swarm.testing.network_rules": "swarm.testing.checks.networks",
    "swarm.testing.open_calls": "swarm.testing.checks.open_calls",
    "swarm.testing.operators": "swarm.testing.sim.operators",
    "swarm.testing.probe": "swarm.testing.doubles.probe",
    "swarm.testing.programs": "swarm.testing.exec",
    "swarm.testing.room": "swarm.testing.checks.capacity",
    "swarm.testing.senders": "swarm.testing.checks.senders",
    "swarm.testing.sim.story_log": "swarm.testing.sim.daemon_logs",
    "swarm.testing.sim_dialling": "swarm.testing.sim.dialling",
    "swarm.testing.sim_disk": "swarm.testing.sim.disk",
    "swarm.testing.sim_executor": "swarm.testing.sim.executor",
    "swarm.testing.sim_machine": "swarm.testing.sim.machine",
    "swarm.testing.sim_net": "swarm.testing.sim.net",
    "swarm.testing.sim_ports": "swarm.testing.sim.ports",
    "swarm.testing.sim_streams": "swarm.testing.sim.streams",
    "swarm.testing.slot_rules": "swarm.testing.checks.slots",
    "swarm.testing.story_log": "swarm.testing.sim.daemon_logs",
    "swarm.testing.task_files": "swarm.testing.doubles.task_files",
    "swarm.testing.task_store": "swarm.testing.doubles.task_store",
    "swarm.testing.turns": "swarm.testing.sim.turns",
    "swarm.testing.update_rules": "swarm.testing.checks.updates",
    "swarm.testing.virtual_time": "swarm.testing.sim.virtual_time",
    "swarm.wire.messages.files": "swarm.wire.messages.secrets",
}
"""The current name of each released module that has moved."""
