"""Validates a node's startup options and converts them into its configuration."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve

from swarm.classes import frozen
from swarm.commands.cluster.address_pools import apply_pool_flags
from swarm.commands.cluster.external_ca import read_external_ca
from swarm.commands.cluster.nodes import warn_about_labels
from swarm.commands.common import parse
from swarm.commands.common.context import exit_with_usage_error, parse_path_flag, report_usage_errors
from swarm.model.host_privileges import parse_refused_privileges
from swarm.ports.storage.paths import CLUSTER_MOUNTS, DOCKER_SOCKET_DISABLED, ENGINE_MOUNTS, default_state_dir

if TYPE_CHECKING:
    from swarm.actors.context import JoinTarget, NodeConfig

_HOSTNAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,252}")


@frozen
class StartOptions:
    """The options of `swarm up` or `swarm join`. An option that is None keeps its stored value, or uses the default if
    no value is stored.
    """

    state_dir: str | None
    listen: str | None
    advertise: str | None
    hostname: str | None
    labels: list[str] | None
    executor: str | None
    generic: list[str] | None
    log_level: str
    force_new_cluster: bool = False
    managers: list[str] | None = None
    data_path_port: int | None = None
    docker_socket: str | None = None
    docker_group: str | None = None
    docker_mounts: str | None = None
    standby: bool = False
    http: str | None = None
    autolock: bool = False
    cert: str | None = None
    external_ca: list[str] | None = None
    refuse: str | None = None
    address_pools: list[str] | None = None
    subnet_prefix: int | None = None

    @property
    def directory(self) -> Path:
        return parse_path_flag("--state-dir", self.state_dir) or default_state_dir()


def validate_options(options: StartOptions) -> None:
    """Exit with a usage error if an option is malformed."""
    parse_path_flag("--state-dir", options.state_dir)
    parse_path_flag("--docker-socket", options.docker_socket)
    managers = [("--manager", address) for address in options.managers or ()]
    for flag, address in (("--listen", options.listen), ("--advertise", options.advertise), *managers):
        if address is not None:
            check_address(flag, address)
    if options.executor not in (None, "auto", "process", "docker"):
        _check_executor(options.executor or "")
    if options.hostname is not None and not _HOSTNAME_PATTERN.fullmatch(options.hostname):
        exit_with_usage_error(
            f"--hostname {options.hostname!r} is not a valid node name: use letters, digits, '-', '_' and '.', "
            "starting with a letter or digit"
        )
    with report_usage_errors():
        warn_about_labels(parse.parse_pairs(options.labels or (), "--label"))
    from swarm.model.rules.validate import find_settings_problems
    from swarm.model.specs import ClusterSettings

    for problem in find_settings_problems(ClusterSettings(data_path_port=options.data_path_port or 0)):
        exit_with_usage_error(f"--data-path-port: {problem}")
    with report_usage_errors():
        pool_settings = apply_pool_flags(ClusterSettings(), options.address_pools, options.subnet_prefix)
    for problem in find_settings_problems(pool_settings):
        exit_with_usage_error(f"--default-addr-pool: {problem}")
    if options.standby and options.address_pools:
        exit_with_usage_error("--standby creates no cluster: pass --default-addr-pool to `docker swarm init` instead")
    if options.standby and options.docker_socket == DOCKER_SOCKET_DISABLED:
        exit_with_usage_error(
            "--standby needs the Docker socket, which --docker-socket none turns off: remove one of the two"
        )
    if options.standby and options.external_ca:
        exit_with_usage_error(
            "--standby cannot be used with --external-ca, which applies only when a cluster is created: "
            "remove one of the two"
        )
    read_external_ca(options.cert, options.external_ca or ())
    if options.docker_mounts not in (None, CLUSTER_MOUNTS, ENGINE_MOUNTS):
        exit_with_usage_error(
            f"--docker-mounts {options.docker_mounts!r} is not valid: use {CLUSTER_MOUNTS} or {ENGINE_MOUNTS}"
        )
    _parse_http_address(options.http)
    if options.log_level not in ("debug", "info", "warning", "error"):
        exit_with_usage_error(f"--log-level {options.log_level!r} is not valid: use debug, info, warning or error")


def _parse_http_address(text: str | None) -> str | None:
    """Return the host:port on which to serve HTTP, or "" for `none`. Exit with a usage error if it is malformed."""
    from swarm.wire.addresses import parse_web_address

    if text in (None, DOCKER_SOCKET_DISABLED):
        return None if text is None else ""
    try:
        return parse_web_address(text or "")
    except ValueError as error:
        exit_with_usage_error(f"--http {error}")


def _check_executor(name: str) -> None:
    from swarm.executors.registry import list_installed_executors

    if name not in list_installed_executors():
        exit_with_usage_error(
            f"--executor {name!r} is not installed: use auto, {', '.join(sorted(list_installed_executors()))}"
        )


def check_address(flag: str, address: str) -> None:
    """Exit with a usage error unless `address` is a valid HOST:PORT."""
    from swarm.wire.addresses import split_address

    try:
        split_address(address)
    except ValueError as error:
        exit_with_usage_error(f"{flag} {error}")


def build_node_config(options: StartOptions, join: JoinTarget | None) -> NodeConfig:
    """Build the node's configuration from its startup options."""
    from swarm.actors.context import NodeConfig
    from swarm.model.specs import NEW_CLUSTER_SETTINGS

    root, signers = read_external_ca(options.cert, options.external_ca or ())
    with report_usage_errors("--refuse"):
        refuses = None if options.refuse is None else parse_refused_privileges(options.refuse)
    settings = apply_pool_flags(NEW_CLUSTER_SETTINGS, options.address_pools, options.subnet_prefix)
    return NodeConfig(
        state_dir=options.directory,
        listen=options.listen,
        advertise=options.advertise,
        hostname=options.hostname,
        labels=None if options.labels is None else parse.parse_pairs(options.labels, "--label"),
        executor=options.executor,
        refuses=refuses,
        generic=None if options.generic is None else tuple(options.generic),
        join=join,
        force_new_cluster=options.force_new_cluster,
        managers=tuple(options.managers or ()),
        docker_socket=None if options.docker_socket is None else make_path_absolute(options.docker_socket),
        docker_group=options.docker_group,
        docker_mounts=options.docker_mounts,
        standby=options.standby,
        http=_parse_http_address(options.http),
        new_cluster=evolve(settings, data_path_port=options.data_path_port or 0, autolock=options.autolock),
        root_certificate=root,
        signers=signers,
    )


def make_path_absolute(path: str) -> str:
    """Make the value of a path option independent of the working directory. `none` is returned unchanged."""
    return path if path == DOCKER_SOCKET_DISABLED else str(Path(path).absolute())
