"""Keeps released import names working after a module, class, function or method has been renamed.

Only the imports shown in the documentation are API. Earlier releases also offered everything public in `swarm.executors` and
`swarm.testing`, so the tables below map those names to the current ones. New code must use the current names.
The tables are frozen: do not rename or move another released name.

An alias is the same object as its target, so `isinstance` works under both names. Overriding or patching a renamed function
under its old name has no effect, because swarm itself calls the current name.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

TYPE_CHECKING = False  # importing `typing` would delay every process, including the entry point before it hides secrets
if TYPE_CHECKING:
    from typing import Any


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


class _RenamedNamesFinder:
    """An import finder that lets the other finders locate a module in `RENAMED`, and wraps its loader."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the module's spec with a wrapped loader, or None if the module has no renamed names."""
        if fullname not in RENAMED:
            return None
        for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
            if hasattr(finder, "find_spec") and (spec := finder.find_spec(fullname, path, target)):
                spec.loader = _RenamedNamesLoader(spec.loader)  # type: ignore[assignment]  # a `Loader` structurally
                return spec
        return None


class _RenamedNamesLoader:
    """A wrapper around an import loader that defines a module's released names after the module has run."""

    def __init__(self, loader: Any) -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        """Run the module, and then define the aliases that `RENAMED` lists for it."""
        from inspect import getattr_static  # slow to import, and the entry point must hide secrets first

        self._loader.exec_module(module)
        for released, current in RENAMED[module.__name__].items():
            class_name, _, name = released.rpartition(".")
            owner = getattr(module, class_name) if class_name else module
            setattr(owner, name, getattr_static(owner, current))


def install_import_hooks() -> None:
    """Make the names in `MOVED_MODULES` and `RENAMED` importable. The `swarm` package calls this once."""
    sys.meta_path.insert(0, _RenamedNamesFinder())
    sys.meta_path.append(_AliasFinder())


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

RENAMED = {
    "swarm.actors.manager.leader": {
        "ACTORS": "LEADER_ACTORS",
        "ASK_TIMEOUT_S": "STORE_REQUEST_TIMEOUT_S",
        "LeaderActor": "LeaderActorDefinition",
        "found_cluster": "write_bootstrap_objects",
        "leave_leader": "clean_up_leader",
    },
    "swarm.executors.capabilities": {
        "Asker": "DnsClient",
        "Balancing": "LoadBalancing",
        "BroughtImage": "SharedImage",
        "KnowsAskers": "IdentifiesDnsClients",
        "Outliving": "ManagesStrayTasks",
        "RegistryLogin": "ClusterRegistryCredentials",
        "SeesAsContainers": "SupportsDiagnostics",
        "SeesGuests": "ReportsStandaloneContainers",
        "Stray": "StrayTask",
    },
    "swarm.executors.docker.api_socket": {
        "DIRECTORY": "SOCKET_MOUNT_DIR",
        "ENGINE_SOCKETS": "ENGINE_SOCKET_PATHS",
        "links_archive": "build_symlink_archive",
        "with_api_socket": "substitute_api_socket",
    },
    "swarm.executors.docker.archives": {
        "ArchiveIn": "ArchiveUpload",
        "ArchiveOut": "ArchiveDownload",
        "DIRECTORY_BIT": "GO_FILE_MODE_DIRECTORY_BIT",
        "LINKS_MAX": "SYMLINK_DEPTH_MAX",
        "file_stat": "stat_container_path",
    },
    "swarm.executors.docker.cluster_networks.balancing": {
        "Balancer": "VirtualIpBalancer",
        "VirtualIpBalancer.complete": "repair",
    },
    "swarm.executors.docker.cluster_networks.config": {
        "Fit": "NetworkMatch",
        "OPTION_BRIDGE": "BRIDGE_NAME_OPTION",
        "OWN_ADDRESSES_MAX": "HOST_ADDRESSES_MAX",
        "WIDE_ROUTE_BITS": "DEFAULT_ROUTE_PREFIX_THRESHOLD",
        "addresses_of": "list_container_addresses",
        "bridge_name": "format_bridge_name",
        "guard_rules": "build_guard_rules",
        "guard_table": "get_guard_table",
        "has_fitting_source": "has_valid_tunnel_source",
        "is_joined": "is_bridge_connected_to_tunnel",
        "is_ours": "is_cluster_network",
        "judge_fit": "compare_network",
        "network_config": "build_network_config",
        "plain_hosts": "select_remote_hosts",
        "reached_at": "find_reachable_address",
        "resolver_text": "build_resolv_conf",
        "trial_rules": "build_probe_rules",
        "tunnel_names": "get_tunnel_names",
        "tunnel_source": "choose_tunnel_source",
    },
    "swarm.executors.docker.cluster_networks.dns_clients": {
        "Askers": "DnsClientCache",
        "DnsClientCache.ended": "forget_container",
        "FIND_S": "LOOKUP_TIMEOUT_S",
        "KNOWN_MAX": "CACHE_ENTRIES_MAX",
        "KNOWN_S": "DNS_CLIENT_CACHE_TTL_S",
        "UNKNOWN_S": "NEGATIVE_CACHE_TTL_S",
        "asker_of": "parse_dns_client",
    },
    "swarm.executors.docker.cluster_networks.firewall_exceptions": {
        "AdmittedNetworks": "NetworkFirewallExceptions",
        "admissions": "build_accept_rules",
        "admissions_of": "build_accept_rule_pattern",
    },
    "swarm.executors.docker.cluster_networks.networks": {
        "DockerNetworks.get_ready": "prepare_for_container",
        "DockerNetworks.keep": "run_repair_loop",
        "DockerNetworks.resolver_file": "get_resolv_conf_path",
        "DockerNetworks.why_not": "find_unsupported_reason",
        "KEEP_PERIOD_S": "REPAIR_INTERVAL_S",
        "NEIGHBOURS": "NEIGHBOR_TABLE_THRESHOLDS",
        "Networks": "DockerNetworks",
        "OUTWARD": "EXTERNAL_PROBE_ADDRESS",
        "SETTLE_S": "RULE_REMOVAL_DEBOUNCE_S",
        "TRIAL_S_MAX": "HOST_PROBE_TIMEOUT_S",
    },
    "swarm.executors.docker.cluster_networks.standalone_containers": {
        "GUESTS_MAX": "STANDALONE_CONTAINERS_MAX",
        "Guests": "StandaloneContainerTracker",
        "NAMES_BYTES_MAX": "CONTAINER_NAMES_BYTES_MAX",
        "NAMES_MAX": "NAMES_PER_CONTAINER_MAX",
    },
    "swarm.executors.docker.config": {
        "LABEL_VOLUMES": "LABEL_INHERITED_VOLUMES",
        "NANOSECONDS": "NANOSECONDS_PER_SECOND",
        "container_config": "build_container_config",
        "host_ports": "list_host_ports",
        "stop_grace_s": "get_stop_grace_s",
        "volumes_to_make": "list_volumes_to_create",
        "with_network_mode": "replace_network_mode",
    },
    "swarm.executors.docker.connection.calls": {
        "ANSWER_S": "RESPONSE_TIMEOUT_S",
        "CLOSED": "CONNECTION_CLOSED_MESSAGE",
        "EngineCalls": "RawEngineClient",
        "HEAD_BYTES_MAX": "RESPONSE_HEADER_BYTES_MAX",
        "Hijacked": "HijackedEngineConnection",
        "HijackedEngineConnection.head": "read_head",
        "HijackedEngineConnection.header": "get_header",
        "HijackedEngineConnection.rest": "read_to_end",
        "PART_BYTES": "RECEIVE_CHUNK_BYTES",
        "refusal": "format_engine_refusal",
    },
    "swarm.executors.docker.connection.client": {
        "Client": "CredentialFreeClient",
        "OneSocket": "SharedPoolAdapter",
    },
    "swarm.executors.docker.connection.engine": {
        "BAD_REQUEST": "HTTP_BAD_REQUEST",
        "CHANGES_MAX": "WRITE_THREADS_MAX",
        "Engine.translated": "translate_errors",
        "Kind": "EngineObjectKind",
        "READS_MAX": "READ_THREADS_MAX",
        "REMOVALS_MAX": "REMOVAL_THREADS_MAX",
        "SURPRISES_MAX": "LOGGED_SDK_ERRORS_MAX",
        "address_of": "get_engine_address",
        "in_context": "apply_docker_context",
        "remedy": "suggest_remedy",
    },
    "swarm.executors.docker.connection.streams": {
        "InterruptibleStream.end": "interrupt",
        "InterruptibleStream.reading": "open_response",
        "LongAnswer": "InterruptibleStream",
    },
    "swarm.executors.docker.container_exec": {
        "ContainerExecRunner.make": "create",
        "ContainerExecRunner.output_of": "capture_output",
        "ContainerProgram": "ContainerExecProcess",
        "ContainerPrograms": "ContainerExecRunner",
        "ERRORS": "STDERR_STREAM_TYPE",
        "FRAME_BYTES": "FRAME_HEADER_BYTES",
        "KILL": "KILL_SCRIPT",
        "KILL_S": "KILL_TIMEOUT_S",
        "MARK": "EXEC_TAG_VARIABLE",
        "POLL_S_MAX": "POLL_INTERVAL_MAX_S",
        "POLL_S_MIN": "POLL_INTERVAL_MIN_S",
    },
    "swarm.executors.docker.controller": {
        "KILL_WAIT_S_MAX": "KILL_WAIT_TIMEOUT_S",
        "Observation": "ContainerObservation",
        "Services": "ControllerDependencies",
        "bound_ports": "parse_bound_ports",
        "decisive_health_output": "describe_failed_probe",
        "exit_of": "parse_exit_status",
        "first_ids": "get_container_root_ids",
        "health_of": "get_health_state",
        "health_retries": "get_health_retries",
    },
    "swarm.executors.docker.creation": {
        "FILE_MODE": "DEFAULT_FILE_MODE",
        "NO_CONTAINER": "NO_SUCH_CONTAINER_MESSAGE",
        "OwnContainer": "TaskContainer",
        "Services": "ControllerDependencies",
        "TaskContainer.hand_over_files": "set_file_permissions",
    },
    "swarm.executors.docker.demux": {
        "Demultiplexer.end": "flush",
        "ENGINE_PIECE_BYTES": "ENGINE_LINE_FRAGMENT_BYTES",
        "PIECE_BYTES": "LINE_FRAGMENT_BYTES_MAX",
        "TIME_BYTES_MAX": "TIMESTAMP_BYTES_MAX",
    },
    "swarm.executors.docker.engine_events": {
        "ACTIONS": "WATCHED_EVENT_ACTIONS",
        "Changes": "ContainerChangeNotifier",
        "ContainerChangeNotifier.next": "subscribe",
        "EventStream": "EngineEventWatcher",
        "RECONNECT_S_MAX": "RECONNECT_DELAY_MAX_S",
        "RECONNECT_S_MIN": "RECONNECT_DELAY_MIN_S",
        "RUNNING": "NOT_EXITED_STATES",
    },
    "swarm.executors.docker.executor": {
        "PLUGIN_TYPES": "ENGINE_PLUGIN_TYPES",
        "SECOND_RUN_CHECK_S": "RESTART_CHECK_DELAY_S",
        "stray_of": "parse_stray_task",
    },
    "swarm.executors.docker.foreign_writers": {
        "Found": "ContainerInfo",
        "is_strange": "is_foreign_container",
        "places": "find_writable_paths",
        "ran_beside": "ran_concurrently",
        "refuse_second_writer": "check_no_foreign_writer",
        "who": "describe_foreign_container",
    },
    "swarm.executors.docker.image_pulls": {
        "Images": "ImagePuller",
        "LOST_HINT": "LOST_IMAGE_HINT",
        "PULLS_MAX": "CONCURRENT_PULLS_MAX",
        "RegistrySilent": "RegistryTimeout",
        "credentials_for": "encode_local_credentials",
        "image_of_now": "resolve_image_digest",
        "is_denial": "is_auth_error",
        "last_error": "find_pull_error",
    },
    "swarm.executors.docker.inspection": {
        "CREATED": "CREATED_STATE",
        "ENDED": "EXITED_STATES",
        "KILLED": "SIGKILL_EXIT_CODE",
        "WITHOUT_PROCESSES": "NOT_RUNNING_STATES",
        "bound_ports": "parse_bound_ports",
        "decisive_health_output": "describe_failed_probe",
        "exit_of": "parse_exit_status",
        "first_ids": "get_container_root_ids",
        "health_of": "get_health_state",
        "health_retries": "get_health_retries",
        "hostname_of": "get_custom_hostname",
        "start_refusal": "describe_start_failure",
    },
    "swarm.executors.docker.listings": {
        "ContainerLister.of_service": "list_service_containers",
        "Listed": "ContainerList",
        "Listings": "ContainerLister",
        "containers_with": "fetch_task_containers",
        "is_copy": "has_inherited_task_labels",
    },
    "swarm.executors.docker.output": {
        "AGAIN_MAX": "RESUME_TAIL_LINES",
        "ContainerLogs": "ContainerLogReader",
        "FOLLOWERS_MAX": "FOLLOWER_THREADS_MAX",
        "LINES_MAX": "READ_AHEAD_LINES_MAX",
        "LogBuffer.end": "finish",
        "LogBuffer.room": "wait_for_space",
        "OVERLAP_S": "RESUME_OVERLAP_S",
        "Pump": "LogBuffer",
        "READERS_MAX": "READER_THREADS_MAX",
        "TAIL_EXACT_MAX": "EXACT_TAIL_LINES_MAX",
    },
    "swarm.executors.docker.registry_credentials": {
        "HELPER_PREFIX": "CREDENTIAL_HELPER_PREFIX",
        "Login": "EngineAuthConfig",
        "VARIABLE": "AUTH_CONFIG_VARIABLE",
        "login_for": "load_registry_credentials",
        "login_in": "find_credentials_in_auths",
    },
    "swarm.executors.docker.removal": {
        "REMOVE_PAUSE_S": "REMOVE_RETRY_DELAY_S",
        "insisting": "treat_refusals_as_temporary",
    },
    "swarm.executors.docker.sidecars": {
        "Companion": "SidecarTarget",
        "OF_CONTAINER": "CONTAINER_MODE_PREFIX",
        "OF_SERVICE": "SERVICE_MODE_PREFIX",
        "SidecarTarget.ended": "wait_for_exit",
        "SidecarTarget.mode": "resolve_network_mode",
        "companion_of": "make_sidecar_target",
        "of_slot": "find_newest_by_task_prefix",
    },
    "swarm.executors.docker.stats": {
        "LINE_BYTES_MAX": "STATS_LINE_BYTES_MAX",
        "Stats": "ContainerStatsCollector",
        "UNREAD_S": "STATS_STREAM_IDLE_TIMEOUT_S",
        "consumption_of": "parse_stats_line",
    },
    "swarm.executors.docker.task_volumes": {
        "WITH_SUBPATHS": "SUBPATH_API_VERSION_MIN",
        "anonymous_volumes": "list_anonymous_volumes",
        "make_volumes": "create_task_volumes",
        "other_options": "describe_option_mismatch",
        "predecessor": "find_predecessor",
        "volumes_left": "find_inherited_volumes",
        "volumes_of": "parse_inherited_volumes",
        "volumes_of_image": "fetch_image_volume_paths",
        "with_volumes": "add_inherited_volumes",
    },
    "swarm.executors.exec": {
        "Copy": "FileCopySpec",
        "Lending": "DescriptorOffer",
        "Output": "ExecOutputCallback",
        "PlainStreams": "StreamOnlyMixin",
        "Program": "ExecSpec",
        "RunningProgram": "ExecProcess",
        "RunsPrograms": "SupportsExec",
    },
    "swarm.executors.files": {
        "KEPT": "UNCHANGED_ID",
        "READABLE_BY_ALL": "WORLD_READABLE_BIT",
        "hand_over": "apply_file_permissions",
        "let_in": "grant_directory_access",
    },
    "swarm.executors.guarded": {
        "BUGS_MAX": "LOGGED_BUGS_MAX",
        "GuardedExecutor.guarded": "call_guarded",
        "RUN_AGAIN_S": "RESTART_DELAY_S",
        "end": "force_stop_task",
        "failure_of": "make_bug_error",
    },
    "swarm.executors.lease_guards": {
        "Guarding": "LeaseGuardMixin",
    },
    "swarm.executors.leased": {
        "CUT_OFF": "LEASE_EXPIRED_DETAIL",
    },
    "swarm.executors.lines": {
        "JOINED_BYTES_MAX": "JOINED_LINES_BYTES_MAX",
        "ends": "count_line_ends",
        "joined": "join_log_lines",
        "last_lines": "take_last_lines",
        "separate": "split_log_lines",
    },
    "swarm.executors.log_merge": {
        "LogMergeSource.is_live": "mark_live",
        "LogMergeSource.sent": "mark_sent",
        "LogMergeSource.turn": "wait_for_turn",
        "LogMerger.leave": "remove_source",
        "LogMerger.sent": "mark_sent",
        "LogMerger.turn": "wait_for_turn",
        "LogMerger.watch": "expire_idle_sources",
        "PATIENCE_S": "SOURCE_IDLE_TIMEOUT_S",
        "Source": "LogMergeSource",
        "TimeOrder": "LogMerger",
    },
    "swarm.executors.measuring": {
        "Consumption": "TaskResourceUsage",
    },
    "swarm.executors.process.controller": {
        "FILE_MODE": "DEFAULT_FILE_MODE",
        "POLL_S_MAX": "POLL_INTERVAL_MAX_S",
        "POLL_S_MIN": "POLL_INTERVAL_MIN_S",
    },
    "swarm.executors.process.disk_state": {
        "REMOVE_PAUSE_S": "REMOVE_RETRY_DELAY_S",
        "REMOVE_ROUNDS_MAX": "REMOVE_ATTEMPTS_MAX",
        "Remains": "TaskDiskState",
        "SHELL_END_S_MAX": "SHELL_EXIT_TIMEOUT_S",
        "TaskDiskState.consumption": "measure_usage",
        "TaskDiskState.ended": "wait_for_exit",
        "TaskDiskState.keep_to_its_memory": "enforce_memory_limit",
        "TaskDiskState.live_shell": "find_live_shell",
        "TaskDiskState.record": "read_record",
        "UNCATCHABLE": "UNCATCHABLE_SIGNALS",
    },
    "swarm.executors.process.executor": {
        "ENDED_CHECK_PERIODS": "MAINTENANCE_PASSES_PER_EXIT_CHECK",
        "TASKS_PER_BREATH": "TASKS_PER_TRIO_CHECKPOINT",
        "TEND_PERIOD_S": "MAINTENANCE_INTERVAL_S",
        "strays": "find_stray_tasks",
    },
    "swarm.executors.process.health": {
        "DEFAULT_INTERVAL_S": "DEFAULT_HEALTH_INTERVAL_S",
        "DEFAULT_TIMEOUT_S": "DEFAULT_HEALTH_TIMEOUT_S",
        "FIRST_PAUSE_S_MAX": "DEFAULT_START_INTERVAL_S",
        "HealthCheckTiming.patience_s": "startup_timeout_s",
        "HealthProbe.failure": "wait_until_unhealthy",
        "HealthProbe.first_success": "wait_until_healthy",
        "Rhythm": "HealthCheckTiming",
        "has_test": "has_health_command",
        "rhythm_of": "resolve_health_timing",
    },
    "swarm.executors.process.launch": {
        "Beside": "ExecParameters",
        "Launch": "LaunchParameters",
        "cores": "format_cores",
        "prepare_beside": "prepare_exec",
        "resource_text": "format_generic_resource",
        "stop_signal_number": "parse_stop_signal",
    },
    "swarm.executors.process.layout": {
        "Layout": "TaskLayout",
        "TaskLayout.gap": "get_gap_path",
        "TaskLayout.marks": "get_marks_path",
        "TaskLayout.output": "get_output_path",
    },
    "swarm.executors.process.log_rotation": {
        "DROPPED": "GAP_ROTATED_MESSAGE",
        "EMPTIED": "GAP_TRUNCATED_MESSAGE",
        "HOLE_BYTES": "HOLE_ALIGNMENT_BYTES",
        "MARK_APART_S": "TIMESTAMP_STEP_S",
        "OUTPUT_BYTES_KEPT": "OUTPUT_RETAINED_BYTES",
        "TURNS_BYTES_MAX": "INTERLEAVED_SCAN_BYTES_MAX",
        "gap_at_start": "read_gap_reason",
        "last_mark": "read_last_mark",
        "mark": "mark_new_output",
        "tend": "maintain_log",
    },
    "swarm.executors.process.output": {
        "CHUNK_BYTES": "READ_CHUNK_BYTES",
        "FOLLOW_POLL_S": "FOLLOW_POLL_INTERVAL_S",
        "ITEMS_PER_BREATH": "ITEMS_PER_TRIO_CHECKPOINT",
        "LOST_LINE_BYTES_MAX": "TRUNCATED_LINE_SKIP_BYTES_MAX",
        "Output": "ProcessOutput",
        "PIECE_BYTES": "LINE_FRAGMENT_BYTES_MAX",
    },
    "swarm.executors.process.process_exec": {
        "Neighbourhood": "ProcessExecRunner",
        "ProgramBeside": "HostExecProcess",
        "SCRIPT": "EXEC_SCRIPT",
        "TERMINAL_KIND": "DEFAULT_TERM_ENTRY",
    },
    "swarm.executors.process.process_scan": {
        "Census": "ProcessScanner",
        "EXEC_CHECKS_MAX": "EXEC_POLL_ATTEMPTS_MAX",
        "EXEC_PAUSE_S": "EXEC_POLL_INTERVAL_S",
        "ProcessScanner.running": "scan",
        "Seen": "ScannedProcess",
    },
    "swarm.executors.process.process_tag": {
        "badge_of": "compute_process_tag",
    },
    "swarm.executors.process.record": {
        "TaskRecord.ending": "compute_exit_status",
        "TaskRecord.names_its_shell": "has_shell_identity",
        "TaskRecord.runs_in": "get_shell_for_boot",
    },
    "swarm.executors.process.shim": {
        "JOIN_GROUPS": "JOIN_CGROUPS_SCRIPT",
        "PRIVATE_PREFIX": "PRIVATE_VARIABLE_PREFIX",
        "SCRIPT": "SUPERVISOR_SCRIPT",
        "STAGE_NAME": "SHIM_NAME",
        "SWITCH_USER": "SWITCH_USER_SCRIPT",
        "ShimParameters.arguments": "build_command_line",
        "Stage": "ShimParameters",
        "is_not_yet_the_command": "is_before_exec",
    },
    "swarm.executors.process.task_processes": {
        "KILL_ROUND_PAUSE_S_MAX": "KILL_ROUND_DELAY_MAX_S",
        "Members": "TaskProcesses",
    },
    "swarm.executors.process.time_marks": {
        "APART_S": "MARK_SPACING_MIN_S",
        "MARKS_MAX": "TIME_MARKS_MAX",
        "MARK_BYTES": "TIME_MARK_BYTES",
        "Mark": "TimeMark",
        "OutputTimeline.at": "find_time",
        "OutputTimeline.before": "find_offset_before",
        "OutputTimeline.span": "find_span",
        "Timeline": "OutputTimeline",
        "thin": "thin_marks",
    },
    "swarm.executors.process.write_order": {
        "PAUSE_S": "RECORD_INTERVAL_MIN_S",
        "SHARE": "RECORDING_DUTY_CYCLE_MAX",
        "TURNS_MAX": "PENDING_WRITES_MAX",
        "Witness": "WriteOrderWatcher",
        "WriteOrderWatcher.begin": "start_watching",
        "WriteOrderWatcher.end": "stop_watching",
        "WriteOrderWatcher.sees_more": "flush_and_check_pending",
    },
    "swarm.executors.race": {
        "first_of": "race",
    },
    "swarm.executors.registry": {
        "AUTO": "AUTO_EXECUTOR_NAME",
        "BUILT_IN": "BUILT_IN_FACTORIES",
        "ExecutorRegistry.named": "find_by_kind",
        "Executors": "ExecutorRegistry",
        "installed": "list_installed_executors",
    },
    "swarm.executors.template": {
        "check": "validate_templates",
        "expand": "expand_template",
        "values_of": "build_template_values",
    },
    "swarm.executors.template_text": {
        "expand": "expand_template",
        "known": "describe_known_names",
    },
    "swarm.model.changes": {
        "Group": "Transaction",
        "GroupResult": "TransactionResult",
    },
    "swarm.model.ids": {
        "Ids": "IdGenerator",
    },
    "swarm.model.specs": {
        "FIRST_VERSION": "FIRST_PROTOCOL_VERSION",
        "FileUse": "FileReference",
        "Mode": "ServiceMode",
        "NEWEST": "LATEST_FILE_NUMBER",
        "NetworkUse": "NetworkAttachment",
        "SECRETS_IN_CONTAINER": "CONTAINER_SECRETS_DIR",
    },
    "swarm.model.specs.autoscale": {
        "ScaleMetric.is_shared": "is_service_wide",
    },
    "swarm.model.specs.csi_volumes": {
        "Topology.holds": "contains_topology",
    },
    "swarm.model.specs.runtimes": {
        "Isolation.companion": "sidecar_target",
    },
    "swarm.model.specs.services": {
        "FileReference.place": "get_relative_path",
        "RestartPolicy.is_delay_growing": "has_backoff",
        "ServiceSpec.part": "format_task_suffix",
    },
    "swarm.testing.checks.capacity": {
        "Held": "ResourceAmounts",
        "ONE_OF_EACH": "EXCLUSIVE_RESOURCE_KINDS",
        "crowded": "exceeds_max_replicas",
        "fits": "fits_on_node",
        "meets": "meets_constraints",
        "overfull": "describe_overcommit",
    },
    "swarm.testing.checks.checkers": {
        "Checkers.compare": "compare_store",
        "Checkers.crossed": "check_peer_message",
        "Checkers.placed": "check_placed_files",
        "Checkers.proposals": "check_proposals",
        "Checkers.raft_messages": "check_raft_messages",
        "Checkers.raft_turn": "check_raft_turn",
        "Checkers.restored": "check_restore",
        "Checkers.started": "check_task_start",
        "Checkers.store_turn": "check_store_turn",
        "FAREWELL_S": "REMOVED_NODE_GRACE_S",
        "GIVEN_UP": "ABANDONED_TASK_STATES",
        "NUMBER_BYTES": "ENTRY_ID_BYTES",
        "Objects": "ObjectsByKey",
        "PROMISES": "DURABLE_REPLY_KINDS",
        "look_up": "find_store_object",
    },
    "swarm.testing.checks.commits": {
        "CommitRules.objection": "find_violation",
    },
    "swarm.testing.checks.convergence": {
        "service_problem": "find_service_problem",
        "unconverged": "find_convergence_problem",
    },
    "swarm.testing.checks.files": {
        "Due": "ExpectedFiles",
        "FileRules.objection": "find_file_mismatch",
        "FileRules.placed": "find_placement_violation",
        "FileRules.restored": "reset_after_restore",
        "FileRules.see": "check_event",
        "FileRules.unsettled": "find_memory_mismatch",
    },
    "swarm.testing.checks.linearizable": {
        "Result": "OperationResult",
        "STEPS_MAX": "SEARCH_STEPS_MAX",
        "TooHard": "SearchLimitExceeded",
        "Violation": "LinearizabilityViolation",
        "check": "find_linearizability_violation",
    },
    "swarm.testing.checks.members": {
        "MembershipRules.objection": "find_violation",
    },
    "swarm.testing.checks.networks": {
        "names_on": "compute_expected_names",
        "wrong_names": "find_network_problem",
        "wrong_places": "find_attachment_problem",
    },
    "swarm.testing.checks.open_calls": {
        "forgotten_call": "find_leaked_call",
    },
    "swarm.testing.checks.published_ports": {
        "wrong_ports": "find_misrouted_port",
    },
    "swarm.testing.checks.raft": {
        "PROMISES": "DURABLE_REPLY_KINDS",
        "RaftRules.turn": "check_turn",
    },
    "swarm.testing.checks.senders": {
        "SenderRules.objection": "find_violation",
        "SenderRules.see": "record_event",
        "Senders": "SenderRules",
    },
    "swarm.testing.checks.slots": {
        "PLANNED_S": "DECISION_LAG_S",
        "Place": "TaskSlotKey",
        "SlotRules.decided": "check_decision",
        "SlotRules.given_up": "record_abandoned_task",
        "SlotRules.is_present": "is_available",
        "SlotRules.node_changed": "record_node_change",
        "SlotRules.restored": "reset_after_restore",
        "SlotRules.started": "check_start",
    },
    "swarm.testing.checks.tunnels": {
        "MARGIN_S": "HANDSHAKE_MARGIN_S",
        "TunnelChecker.problem": "find_violation",
        "unencrypted": "find_encryption_problem",
    },
    "swarm.testing.checks.updates": {
        "SEEN_S": "NODE_RETURN_LAG_S",
        "too_many_at_once": "find_parallelism_violation",
    },
    "swarm.testing.daemons": {
        "COMMAND_S_MAX": "COMMAND_TIMEOUT_S",
        "LocalCluster.command": "build_command",
        "alive": "is_process_alive",
    },
    "swarm.testing.doubles.bridges": {
        "Bridge": "SimulatedBridge",
        "Bridges": "SimulatedBridges",
    },
    "swarm.testing.doubles.data_plane": {
        "MemoryDataPlane.accepts": "is_listening",
        "MemoryDataPlane.begin": "set_up",
        "MemoryDataPlane.change": "update_elements",
        "MemoryDataPlane.end": "tear_down",
        "MemoryDataPlane.forget": "delete_flows",
        "MemoryDataPlane.is_whole": "is_intact",
        "MemoryDataPlane.move": "update_topology",
        "MemoryDataPlane.refused": "get_unavailable_ports",
        "MemoryDataPlane.removed": "wait_for_removal",
        "MemoryDataPlane.try_out": "check_support",
    },
    "swarm.testing.doubles.dns_client": {
        "Reply": "DnsReply",
        "read_reply": "parse_reply",
    },
    "swarm.testing.doubles.dns_net": {
        "MemoryDnsNet.domains": "list_search_domains",
        "MemoryDnsNet.upstreams": "list_upstreams",
    },
    "swarm.testing.doubles.loads": {
        "Loads": "SimulatedLoads",
        "MEMORY_BYTES": "SIMULATED_TASK_MEMORY_BYTES",
    },
    "swarm.testing.doubles.local_store": {
        "LocalStoreActor.hold": "hold_proposals",
        "LocalStoreActor.refuse": "refuse_proposals",
        "LocalStoreActor.replay": "commit_external",
        "Replay": "CommitExternalTransaction",
    },
    "swarm.testing.doubles.memory_files": {
        "MemoryFiles.names": "list_names",
    },
    "swarm.testing.doubles.memory_log": {
        "MemoryLogStore.image": "clone",
        "MemoryLogStore.lacks": "record_lost_entries",
        "MemoryLogStore.landed": "wait_for_writes",
        "MemoryLogStore.lose": "lose_entries",
        "MemoryLogStore.mended": "clear_gap",
        "MemoryLogStore.under_way": "start_pending_write",
    },
    "swarm.testing.doubles.net": {
        "BACKLOG": "ACCEPT_BACKLOG_MAX",
        "FIRST_PORT": "EPHEMERAL_PORT_BASE",
        "MemoryNetwork.port": "allocate_port",
        "QUEUE_MESSAGES": "IN_TRANSIT_MESSAGES_MAX",
    },
    "swarm.testing.doubles.task_files": {
        "MemoryTaskFiles.by_task": "get_files_by_task",
        "ROOT": "TASK_FILES_ROOT",
    },
    "swarm.testing.doubles.tunnels": {
        "CHANGE_S": "DEVICE_CHANGE_DURATION_S",
        "MemoryTunnels.admit": "open_firewall",
        "MemoryTunnels.answer": "serve_echo",
        "MemoryTunnels.ask": "probe",
        "MemoryTunnels.end": "tear_down",
        "MemoryTunnels.greeted": "record_handshake",
        "MemoryTunnels.guard": "restrict_traffic",
        "MemoryTunnels.lead": "set_routes",
        "MemoryTunnels.own_addresses": "list_local_addresses",
        "MemoryTunnels.target_of": "get_key_pair",
        "MemoryTunnels.used": "get_destinations",
        "MemoryTunnels.why_not": "describe_unavailability",
        "MemoryTunnels.why_refused": "explain_rejection",
        "SESSION_S": "REKEY_INTERVAL_S",
        "SimulatedTunnelNetwork.end_of": "find_device",
        "SimulatedTunnelNetwork.shake_hands": "renew_sessions",
        "TunnelWire": "SimulatedTunnelNetwork",
    },
    "swarm.testing.executor": {
        "DEFAULT_GRACE_S": "DEFAULT_STOP_GRACE_S",
        "FIRST_PID": "FIRST_SIMULATED_PID",
        "KIND": "DEFAULT_RUNTIME_KIND",
        "Script": "TaskScript",
        "SimulatedMachine.note": "record_event",
        "SimulatedMachine.running": "list_running",
        "SimulatedOutput": "SimulatedLogStream",
        "always": "use_script",
    },
    "swarm.testing.executor_suite": {
        "Behaviour": "WorkloadBehavior",
        "CANCEL_AFTER_S": "CANCEL_DELAYS_S",
        "CASE_TIMEOUT_S": "TEST_CASE_TIMEOUT_S",
        "Case": "TaskUnderTest",
        "LONG_GRACE_S": "LONG_STOP_GRACE_S",
        "PROMPT_S": "STOP_TIMEOUT_S",
        "SHORT_GRACE_S": "SHORT_STOP_GRACE_S",
        "TaskUnderTest.adopted": "adopt",
        "WorkloadBehavior.shell_script": "to_shell_script",
        "one_task": "open_task",
        "printed": "wait_for_line",
        "read": "read_logs",
        "start": "prepare_and_start",
    },
    "swarm.testing.faults": {
        "Act": "WorldAction",
        "FORGOTTEN_S": "RECORD_LOSS_DOWNTIME_MAX_S",
        "HEAL_S": "HOST_REPLACEMENT_TIMEOUT_S",
        "REMOVAL_S": "NODE_REMOVAL_TIMEOUT_S",
        "STOP_S": "DAEMON_STOP_TIMEOUT_S",
        "anyone": "pick_victim",
        "clock_jump": "skew_clock",
        "clog": "clog_network",
        "crash": "crash_daemon",
        "cut": "cut_connections",
        "full_disk": "exhaust_disk",
        "isolate": "isolate_host",
        "leave": "leave_and_rejoin",
        "manager": "pick_manager",
        "one_way": "block_one_direction",
        "partition": "partition_network",
        "pause": "pause_daemon",
        "power": "cut_power",
        "record_lost": "lose_task_records",
        "refuse": "refuse_connections",
        "remove": "remove_lost_node",
        "replaced": "replace_host",
        "restart": "restart_daemon",
        "runtime_off": "interrupt_runtime",
    },
    "swarm.testing.files_suite": {
        "FILES": "SAMPLE_FILES",
        "USES": "SAMPLE_FILE_REFERENCES",
    },
    "swarm.testing.leader_scopes": {
        "SAMPLE_S": "LEADER_SCOPE_CHECK_INTERVAL_S",
        "STALE_LEADER_S": "STALE_LEADER_GRACE_S",
    },
    "swarm.testing.settled": {
        "settle": "wait_until_settled",
        "unsettled": "find_unsettled_reason",
    },
    "swarm.testing.sim.containers": {
        "ContainerController": "SimulatedContainerController",
        "FIRST_ADDRESS": "FIRST_ADDRESS_INDEX",
        "KIND": "CONTAINER_RUNTIME_KIND",
    },
    "swarm.testing.sim.daemon_logs": {
        "CURRENT": "CURRENT_NODE",
        "logging_of": "capture_daemon_logs",
    },
    "swarm.testing.sim.deterministic": {
        "GARBAGE": "GC_THRESHOLDS",
        "PROCESS": "CURRENT_PROCESS",
    },
    "swarm.testing.sim.disk": {
        "SimFiles.names": "list_names",
        "SimLog.lacks": "record_lost_entries",
        "SimLog.landed": "wait_for_writes",
        "SimLog.mended": "clear_gap",
        "SimTaskRecord": "SimTaskStore",
    },
    "swarm.testing.sim.images": {
        "DELETION_S": "DELETION_TIME_RANGE_S",
        "PORT": "TRANSFER_PORT",
        "SimMover": "SimImageMover",
        "TRANSFER_S": "TRANSFER_TIME_RANGE_S",
        "World": "ImageWorld",
        "build": "build_image",
        "sharing_images": "make_sharing_executors",
    },
    "swarm.testing.sim.machine": {
        "DAY_S": "SECONDS_PER_DAY",
        "EPOCH_S": "WORLD_START_TIME_S",
        "Level": "WireLevel",
        "PORT": "MANAGER_PORT",
        "SimMachine.image": "snapshot_disk",
        "SimMachine.removed": "handle_directory_removed",
        "SimMachine.set_back": "restore_disk",
        "epoch_of": "compute_world_start_time",
    },
    "swarm.testing.sim.net": {
        "BACKLOG": "LISTEN_BACKLOG",
        "FIRST_PORT": "EPHEMERAL_PORT_BASE",
        "Life": "DaemonIncarnation",
        "Pipe": "SimPipe",
        "SLOW_SHARE": "SLOW_MESSAGE_FRACTION",
        "SimNetwork.is_back": "power_on_host",
        "SimNetwork.latency": "draw_latency",
        "SimNetwork.listener_at": "find_listener",
        "SimNetwork.open_both_ways": "wait_until_unblocked",
        "SimNetwork.port": "allocate_port",
        "SimNetwork.silence": "power_off_host",
        "SimPipe.end": "close",
        "SimPipe.ring": "wake_waiters",
        "SimTransport.begin": "start_send",
        "SimTransport.finish": "finish_send",
        "WINDOW_MESSAGES": "SEND_WINDOW_MESSAGES_MAX",
        "guarded": "make_revocable_method",
    },
    "swarm.testing.sim.ports": {
        "SimPorts.address_of": "resolve_address",
        "SimPorts.answering_gateways": "probe_gateways",
        "SimPorts.data_plane": "open_data_plane",
        "SimPorts.full_hostname": "get_full_hostname",
        "SimPorts.image_mover": "make_image_mover",
        "SimPorts.interface_address": "get_interface_address",
        "SimPorts.largest_answered": "probe_packet_sizes",
        "SimPorts.log_store": "open_log_store",
        "SimPorts.name_server": "make_name_server",
        "SimPorts.outward_host": "detect_advertise_host",
        "SimPorts.stand_still": "freeze_processes",
        "SimPorts.task_files": "open_task_files",
        "SimPorts.task_store": "open_task_store",
        "SimPorts.tunnel_devices": "make_tunnel_devices",
        "SimPorts.usage": "measure_usage",
        "SimPorts.volume_drivers": "make_csi_plugins",
        "SimPorts.why_no_connection": "probe_connection",
        "SimPorts.why_not_found": "probe_service",
    },
    "swarm.testing.sim.streams": {
        "TORN_SHARE": "SPLIT_CHUNK_FRACTION",
    },
    "swarm.testing.sim.turns": {
        "AT_ONCE_MAX": "TURNS_PER_INSTANT_MAX",
        "HASHED_AT_ONCE": "TURNS_PER_HASH_BATCH",
        "Turns": "TurnRecorder",
    },
    "swarm.testing.sim.virtual_time": {
        "POLL_PASSES": "LOOP_PASSES_PER_IO_POLL",
        "loop": "run_virtual_time_loop",
    },
    "swarm.testing.sim_node": {
        "DaemonTrace.begins": "on_actor_created",
        "DaemonTrace.crashed": "on_actor_crashed",
        "DaemonTrace.ended": "on_actor_exited",
        "DaemonTrace.turn": "on_turn_finished",
        "SimNode.actor": "find_actor",
        "SimNode.begin": "prepare_run",
        "Watch": "DaemonTrace",
        "leader_of": "find_leader",
        "running_on": "map_running_tasks",
    },
    "swarm.testing.tasks": {
        "Script": "TaskScript",
        "SimulatedTask.change": "notify_changed",
        "SimulatedTask.end": "wait_for_exit",
        "SimulatedTask.end_by": "schedule_exit",
        "SimulatedTask.over_at": "exit_time",
    },
    "swarm.testing.tunnels": {
        "OTHERS": "STANDARD_FAULT_NAMES",
        "encrypt": "enable_tunnels",
        "replace_keys": "rotate_tunnel_keys",
        "tunnel_faults": "make_tunnel_faults",
    },
    "swarm.testing.unlock_keys": {
        "KeyKeepers": "UnlockKeyring",
        "TRY_AGAIN_S": "UNLOCK_RETRY_DELAY_S",
        "UnlockKeyring.open": "unlock_manager",
        "lock_problem": "find_lock_problem",
    },
    "swarm.testing.volume_pauses": {
        "FAULTS": "PAUSE_FAULTS",
    },
    "swarm.testing.world": {
        "Backup": "ClusterBackup",
        "Outcome": "SimulationResult",
        "RESTART_PAUSE_S": "DAEMON_RESTART_DELAY_S",
        "World.fault": "record_fault",
        "World.problem": "find_problem",
        "World.running": "get_running_task_ids",
    },
    "swarm.wire.messages.control": {
        "ServiceWhy": "ServiceExplanation",
        "ServiceWritten": "ServiceWriteResult",
        "SlotWhy": "SlotExplanation",
    },
}
"""For each module, the current name of every released name. `Class.method` keys use the current name of the class."""
