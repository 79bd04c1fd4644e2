"""The options with which a node starts: what is refused at once, and the config that they make."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from swarm.commands.cluster.external_ca import read_outside_root
from swarm.commands.cluster.nodes import tell_label_problems
from swarm.commands.common import parse
from swarm.commands.common.context import checking_usage, typed_path, usage
from swarm.model.host_privileges import refusals
from swarm.ports.storage.paths import CLUSTER_MOUNTS, ENGINE_MOUNTS, NO_SOCKET, default_state_dir

if TYPE_CHECKING:
    from swarm.actors.context import JoinTarget, NodeConfig

_HOSTNAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,252}")


@frozen
class StartOptions:
    """The options of `up` or `join`. None keeps the stored value, or the default."""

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

    @property
    def directory(self) -> Path:
        return typed_path("--state-dir", self.state_dir) or default_state_dir()


def check(options: StartOptions) -> None:
    """End the command if an option is malformed."""
    typed_path("--state-dir", options.state_dir)
    typed_path("--docker-socket", options.docker_socket)
    managers = [("--manager", address) for address in options.managers or ()]
    for flag, address in (("--listen", options.listen), ("--advertise", options.advertise), *managers):
        if address is not None:
            check_address(flag, address)
    if options.executor not in (None, "auto", "process", "docker"):
        _check_executor(options.executor or "")
    if options.hostname is not None and not _HOSTNAME.fullmatch(options.hostname):
        usage(
            f"--hostname {options.hostname!r} is not a name for a node: letters, digits, '-', '_' and '.', "
            "beginning with a letter or digit"
        )
    with checking_usage():
        tell_label_problems(parse.pairs(options.labels or (), "--label"))
    from swarm.model.rules.validate import settings_problems
    from swarm.model.specs import ClusterSettings

    for problem in settings_problems(ClusterSettings(data_path_port=options.data_path_port or 0)):
        usage(f"--data-path-port: {problem}")
    if options.standby and options.docker_socket == NO_SOCKET:
        usage("--standby waits at Docker's socket, which --docker-socket none turns off: leave out one of them")
    if options.standby and options.external_ca:
        usage("--standby creates no cluster, and --external-ca is for a new one: leave out one of them")
    read_outside_root(options.cert, options.external_ca or ())
    if options.docker_mounts not in (None, CLUSTER_MOUNTS, ENGINE_MOUNTS):
        usage(f"--docker-mounts {options.docker_mounts!r} is not known: {CLUSTER_MOUNTS} or {ENGINE_MOUNTS}")
    _http_address(options.http)
    if options.log_level not in ("debug", "info", "warning", "error"):
        usage(f"--log-level {options.log_level!r} is not known: debug, info, warning or error")


def _http_address(typed: str | None) -> str | None:
    """host:port to serve HTTP at; empty for `none`. A malformed one ends the command."""
    from swarm.wire.addresses import web_address

    if typed in (None, NO_SOCKET):
        return None if typed is None else ""
    try:
        return web_address(typed or "")
    except ValueError as error:
        usage(f"--http {error}")


def _check_executor(name: str) -> None:
    from swarm.executors.registry import installed

    if name not in installed():
        usage(f"--executor {name!r} is not known here: auto, {', '.join(sorted(installed()))}")


def check_address(flag: str, address: str) -> None:
    """End the command unless this is a HOST:PORT."""
    from swarm.wire.addresses import split_address

    try:
        split_address(address)
    except ValueError as error:
        usage(f"{flag} {error}")


def config_of(options: StartOptions, join: JoinTarget | None) -> NodeConfig:
    """What the node is started with."""
    from swarm.actors.context import NodeConfig
    from swarm.model.specs import NEW_CLUSTER

    root, signers = read_outside_root(options.cert, options.external_ca or ())
    with checking_usage("--refuse"):
        refuses = None if options.refuse is None else refusals(options.refuse)
    return NodeConfig(
        state_dir=options.directory,
        listen=options.listen,
        advertise=options.advertise,
        hostname=options.hostname,
        labels=None if options.labels is None else parse.pairs(options.labels, "--label"),
        executor=options.executor,
        refuses=refuses,
        generic=None if options.generic is None else tuple(options.generic),
        join=join,
        force_new_cluster=options.force_new_cluster,
        managers=tuple(options.managers or ()),
        docker_socket=None if options.docker_socket is None else absolute(options.docker_socket),
        docker_group=options.docker_group,
        docker_mounts=options.docker_mounts,
        standby=options.standby,
        http=_http_address(options.http),
        new_cluster=evolve(NEW_CLUSTER, data_path_port=options.data_path_port or 0, autolock=options.autolock),
        root_certificate=root,
        signers=signers,
    )


def absolute(path: str) -> str:
    """The value of a path option, for any working directory."""
    return path if path == NO_SOCKET else str(Path(path).absolute())
