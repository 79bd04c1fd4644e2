"""Decides who this node is at its start: it founds a cluster, joins one, or continues as the node that it was.

Options of this start replace stored values where these may change. Everything else stays as it was.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import DEFAULT_LISTEN, JoinTarget, NodeConfig, NodePorts
from swarm.actors.identity.external_ca import new_cluster_outside
from swarm.actors.identity.join import (
    AnonymousDialler,
    Made,
    NodeSettings,
    Progress,
    certificate_problem,
    join,
    new_cluster,
    renew_expired,
)
from swarm.ca.credentials import Credentials
from swarm.model.states import Role
from swarm.ports.clock import Clock
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.signer import asks_as

REPLACED = ("hostname", "generic", "refuses", "docker_socket", "docker_group", "docker_mounts", "http")
"""Options that replace the stored value of the same name, and nothing else."""


async def identify(
    config: NodeConfig,
    ports: NodePorts,
    state: StateDir,
    dialler: AnonymousDialler,
    waiting: Progress,
) -> tuple[Made, bool]:
    """The node with its credentials, and whether a cluster was founded just now."""
    known = state.node()
    if config.force_new_cluster and (known is None or not known.raft_id):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{config.state_dir} holds no manager: --force-new-cluster needs the state directory of a surviving one",
        )
    if known is None:
        state.require_new()
        settings = _settings(config, ports)
        if config.join is None and config.signers:
            ask = asks_as(lambda: Credentials(b"", b"", b""))
            outside = new_cluster_outside(
                state, settings, clock=ports.clock, entropy=ports.entropy, ask=ask, progress=waiting
            )
            return await outside, True
        if config.join is None:
            return new_cluster(state, settings, clock=ports.clock, entropy=ports.entropy), True
        return await _join(config.join, settings, ports, state, dialler, waiting), False
    if config.join is not None:
        state.require_empty()
    file = _remembered(config, known)
    # A manager's new address is stored only once it listens there, so a mistyped or occupied one is not tried again.
    kept = file if file.role is not Role.MANAGER else _addressed_as(file, known)
    if kept != known:
        state.save_node(kept)
    return Made(file, await _credentials(state, file, ports.clock, dialler, waiting)), False


async def _join(
    target: JoinTarget,
    settings: NodeSettings,
    ports: NodePorts,
    state: StateDir,
    dialler: AnonymousDialler,
    waiting: Progress,
) -> Made:
    """Join through the first manager that answers."""
    unreached: SwarmError | None = None
    for address in (target.address, *target.others):
        try:
            return await join(
                state,
                address,
                target.token,
                settings,
                dialler=dialler,
                clock=ports.clock,
                entropy=ports.entropy,
                progress=waiting,
            )
        except SwarmError as error:
            if error.code is not ErrorCode.UNAVAILABLE:
                raise
            unreached = unreached or error
    assert unreached is not None, "there is an address"
    raise unreached


async def _credentials(
    state: StateDir, file: NodeFile, clock: Clock, dialler: AnonymousDialler, waiting: Progress
) -> Credentials:
    """The node's own credentials, renewed if they have expired and a manager answers."""
    credentials = state.require_credentials()
    if certificate_problem(credentials, clock) is None:
        return credentials
    waiting("this node's certificate has expired; asking a manager to renew it")
    try:
        return await renew_expired(state, file.managers, dialler=dialler, clock=clock, progress=waiting)
    except SwarmError as error:
        if error.code is not ErrorCode.UNAVAILABLE or file.role is not Role.MANAGER:
            raise
    waiting("no other manager renews this node's certificate; its own authority will once its store is open")
    return credentials


def _settings(config: NodeConfig, ports: NodePorts) -> NodeSettings:
    return NodeSettings(
        hostname=config.hostname or ports.hostname(),
        listen=config.listen or DEFAULT_LISTEN,
        advertise=config.advertise or "",
        labels=config.labels or {},
        executors=() if config.executor in (None, "auto") else (config.executor,),
        generic=config.generic or (),
        refuses=config.refuses or (),
        availability=config.availability,
        new_cluster=config.new_cluster,
        root_certificate=config.root_certificate,
        root_key=config.root_key,
        signers=config.signers,
        docker_socket=config.docker_socket or "",
        docker_group=config.docker_group or "",
        docker_mounts=config.docker_mounts or "",
        http=config.http or "",
    )


def _addressed_as(file: NodeFile, known: NodeFile) -> NodeFile:
    return evolve(file, listen=known.listen, advertise=known.advertise, advertise_found=known.advertise_found)


def _remembered(config: NodeConfig, known: NodeFile) -> NodeFile:
    """The stored values, replaced by the options of this start. A new listen address also needs a new advertised
    address."""
    _refuse_late_options(config, known)
    file = evolve(known, **{name: value for name in REPLACED if (value := getattr(config, name)) is not None})
    if config.listen is not None and config.listen != file.listen:
        file = evolve(file, listen=config.listen, advertise="")
    if config.advertise is not None:
        file = evolve(file, advertise=config.advertise, advertise_found=False)
    if config.executor is not None:
        file = evolve(file, executors=() if config.executor == "auto" else (config.executor,))
    if config.managers:
        file = evolve(file, managers=tuple(dict.fromkeys((*config.managers, *file.managers))))
    return file


def _refuse_late_options(config: NodeConfig, file: NodeFile) -> None:
    """Options of a first start may be repeated, but not changed."""
    if config.labels is not None and config.labels != file.labels:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            "--label is for a node's first start; its labels are kept by the cluster now",
            {"hint": "swarm node update NODE --label-add NAME=VALUE"},
        )
    port = config.new_cluster.data_path_port
    for flag, is_changed, hint in (
        ("--autolock", config.new_cluster.autolock and not file.autolock, "swarm cluster update --autolock"),
        (
            "--external-ca",
            config.signers and config.signers != file.signers,
            "swarm ca rotate --cert FILE --external-ca URL",
        ),
        ("--data-path-port", port not in (0, file.data_path_port), f"swarm cluster update --data-path-port {port}"),
    ):
        if is_changed:
            text = f"{flag} is for a new cluster, and this node already belongs to one"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
