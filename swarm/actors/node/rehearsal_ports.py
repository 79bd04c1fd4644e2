"""Wraps the ports of a rehearsal's node, so that nothing that the daemon does has an effect outside its machine.

The wrappers are allow-lists: a port or a restic command that is added later is refused until it is listed here.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NoReturn, cast

from swarm.actors.context import NodePorts
from swarm.executors.capabilities import ConfinesRehearsals
from swarm.executors.registry import ExecutorRegistry
from swarm.plan.alerts.delivery import WebhookResponse
from swarm.plan.alerts.payload import WebhookRequest
from swarm.plan.firewalls.facts import Denial, InboundPort
from swarm.ports.backups.restic import Restic, ResticError, ResticErrorKind
from swarm.ports.network.internet import Internet, InternetError, InternetRequest
from swarm.ports.ssh_account import SshAccount, SshAccountError
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import StateDir

REFUSAL_TEXT = "this cluster is a rehearsal, which has no effect outside its machine"

LOCAL_PORTS = frozenset({
    "clock", "entropy", "open_state", "open_local", "open_docker_socket", "open_containers_socket", "open_http",
    "dial_engine", "open_log_store", "open_task_store", "open_task_files", "check_executor", "make_volume_access",
    "make_prune_guard", "has_proxy", "hostname", "get_full_hostname", "detect_advertise_host", "get_interface_address",
    "freeze_processes", "measure_usage", "measure_disks", "measure_memory", "check_machine", "pid",
    "make_host_network", "has_address", "is_machine_stopping",
    "extend_stop_timeout", "measure_cpu_time", "load_usage", "save_usage", "open_log_files",
    # These reach only the cluster's nodes, and a rehearsal has one. The image mover also reads from registries.
    "open_net", "make_image_mover", "make_tunnel_devices", "resolve_address", "probe_connection", "probe_packet_sizes",
    "probe_gateways", "probe_service",
    # These serve containers, which the executor confines. The proxy of a rehearsal listens on loopback.
    "open_data_plane", "make_proxy",
})  # fmt: skip
"""The members of `NodePorts` that a rehearsal uses unchanged."""
READING_RESTIC_METHODS = frozenset({
    "check_installed", "read_version", "list_snapshots", "list_damaged_snapshots", "is_complete", "read_file",
    "measure_restore", "restore",
})  # fmt: skip
"""The methods of `Restic` that write nothing to a repository, not even a lock."""


def confine_ports(ports: NodePorts) -> NodePorts:
    """Return the ports for a rehearsal."""
    return cast("NodePorts", RehearsalPorts(ports))


class RehearsalPorts:
    """The `NodePorts` of a rehearsal."""

    def __init__(self, ports: NodePorts) -> None:
        self._ports = ports

    def __getattr__(self, name: str) -> Any:
        if name not in LOCAL_PORTS:
            raise AttributeError(f"the port {name} is not known to be safe in a rehearsal")
        return getattr(self._ports, name)

    async def find_firewall_denials(self, ports: Sequence[InboundPort]) -> tuple[Denial, ...]:
        """Return nothing, because no client is meant to reach a rehearsal."""
        return ()

    def executors(self, file: NodeFile, state: StateDir) -> ExecutorRegistry:
        """Open only the executors that can confine their tasks."""
        registry = self._ports.executors(file, state)
        usable, unavailable = dict(registry.usable), dict(registry.unavailable)
        for kind, executor in registry.usable.items():
            if isinstance(executor, ConfinesRehearsals):
                executor.confine_to_machine()
            else:
                del usable[kind]
                unavailable[kind] = REFUSAL_TEXT
        return ExecutorRegistry(usable, unavailable)

    def make_restic(self, state: StateDir) -> Restic:
        return cast("Restic", _ReadOnlyRestic(self._ports.make_restic(state)))

    def make_name_server(self, file: NodeFile, state: StateDir, engine_socket: str, *, forwards: bool = True) -> object:
        return self._ports.make_name_server(file, state, engine_socket, forwards=False)

    def make_ssh_account(self, state: StateDir) -> SshAccount:
        return _ClosedSshAccount()

    def make_internet(self) -> Internet:
        return _ClosedInternet()

    async def post_webhook(self, url: str, request: WebhookRequest) -> WebhookResponse:
        return WebhookResponse(error=REFUSAL_TEXT)

    async def dial_plugin(self, socket: str) -> None:
        """Return None, because a secret driver may issue or rotate credentials in the original cluster's name."""

    def make_csi_plugins(self, state: StateDir) -> None:
        """Return None, because a plugin would detach the original cluster's disks from its nodes."""


class _ReadOnlyRestic:
    def __init__(self, restic: Restic) -> None:
        self._restic = restic

    def __getattr__(self, name: str) -> Any:
        return getattr(self._restic, name) if name in READING_RESTIC_METHODS else self._refuse

    async def _refuse(self, *arguments: object, **options: object) -> NoReturn:
        raise ResticError(ResticErrorKind.OTHER, REFUSAL_TEXT)


class _ClosedSshAccount:
    async def install_keys(self, keys: object, host: str, port: int) -> NoReturn:
        raise SshAccountError(REFUSAL_TEXT)

    def remove_keys(self) -> None:
        """Do nothing, because no key was installed."""

    async def check_server(self) -> None:
        """Return None."""


class _ClosedInternet:
    async def resolve(self, host: str) -> NoReturn:
        raise InternetError(REFUSAL_TEXT)

    async def send(self, request: InternetRequest) -> NoReturn:
        raise InternetError(REFUSAL_TEXT)
