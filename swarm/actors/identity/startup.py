"""Establishes the node's identity at startup: it bootstraps a cluster, joins one, or resumes as the existing node.

Startup options replace the stored values that are allowed to change. All other stored values are kept.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import DEFAULT_LISTEN_ADDRESS, JoinTarget, NodeConfig, NodePorts
from swarm.actors.identity.external_ca import bootstrap_with_external_ca
from swarm.actors.identity.join import (
    AnonymousDialer,
    NodeIdentity,
    NodeSettings,
    ProgressCallback,
    bootstrap_cluster,
    check_certificate_expiry,
    join,
    renew_expired,
)
from swarm.ca.credentials import Credentials
from swarm.model.states import Role
from swarm.ports.clock import Clock
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.state_dir import StateDir
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.signer import make_external_ca_post

OVERRIDABLE_OPTIONS = ("hostname", "generic", "refuses", "docker_socket", "docker_group", "docker_mounts", "http")
"""The names of the startup options that simply replace the stored setting of the same name, with no other effect."""


async def establish_identity(
    config: NodeConfig,
    ports: NodePorts,
    state: StateDir,
    dialer: AnonymousDialer,
    progress: ProgressCallback,
) -> tuple[NodeIdentity, bool]:
    """Return the node's identity, and whether a new cluster was just bootstrapped."""
    stored_file = state.node()
    if config.force_new_cluster and (stored_file is None or not stored_file.raft_id):
        raise SwarmError(
            ErrorCode.PRECONDITION,
            f"{config.state_dir} holds no manager state: --force-new-cluster requires the state directory of a "
            "surviving manager",
        )
    if stored_file is None:
        state.require_no_leftover_state()
        settings = _build_settings(config, ports)
        if config.join is None and config.signers:
            ask = make_external_ca_post(ports.make_internet(), lambda: Credentials(b"", b"", b""))
            outside = bootstrap_with_external_ca(
                state, settings, clock=ports.clock, entropy=ports.entropy, post_to_external_ca=ask, progress=progress
            )
            return await outside, True
        if config.join is None:
            return bootstrap_cluster(state, settings, clock=ports.clock, entropy=ports.entropy), True
        return await _join(config.join, settings, ports, state, dialer, progress), False
    if config.join is not None:
        state.require_empty()
    file = _apply_options(config, stored_file)
    # Persist a manager's new address only once it listens there, so that a mistyped or occupied address is not tried again.
    file_to_save = file if file.role is not Role.MANAGER else _copy_addresses(file, stored_file)
    if file_to_save != stored_file:
        state.save_node(file_to_save)
    return NodeIdentity(file, await _load_credentials(state, file, ports.clock, dialer, progress)), False


async def _join(
    target: JoinTarget,
    settings: NodeSettings,
    ports: NodePorts,
    state: StateDir,
    dialer: AnonymousDialer,
    progress: ProgressCallback,
) -> NodeIdentity:
    """Join through the first manager that responds."""
    unreached: SwarmError | None = None
    for address in (target.address, *target.others):
        try:
            return await join(
                state,
                address,
                target.token,
                settings,
                dialer=dialer,
                clock=ports.clock,
                entropy=ports.entropy,
                progress=progress,
            )
        except SwarmError as error:
            if error.code is not ErrorCode.UNAVAILABLE:
                raise
            unreached = unreached or error
    assert unreached is not None, "expected at least one manager address"
    raise unreached


async def _load_credentials(
    state: StateDir, node_file: NodeFile, clock: Clock, dialer: AnonymousDialer, progress: ProgressCallback
) -> Credentials:
    """Load the node's credentials, renewing them first if they have expired and a manager responds."""
    credentials = state.require_credentials()
    if check_certificate_expiry(credentials, clock) is None:
        return credentials
    progress("this node's certificate has expired; asking a manager to renew it")
    try:
        return await renew_expired(state, node_file.managers, dialer=dialer, clock=clock, progress=progress)
    except SwarmError as error:
        if error.code is not ErrorCode.UNAVAILABLE:
            raise
        reason = error.text
    if node_file.role is Role.MANAGER:
        progress(
            "no other manager could renew this node's certificate; "
            "this manager will renew it locally after loading the cluster state"
        )
    else:
        progress(f"{reason}; the node starts, and renews it when a manager answers")
    return credentials


def _build_settings(config: NodeConfig, ports: NodePorts) -> NodeSettings:
    return NodeSettings(
        hostname=config.hostname or ports.hostname(),
        listen=config.listen or DEFAULT_LISTEN_ADDRESS,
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


def _copy_addresses(node_file: NodeFile, stored_file: NodeFile) -> NodeFile:
    return evolve(
        node_file,
        listen=stored_file.listen,
        advertise=stored_file.advertise,
        advertise_found=stored_file.advertise_found,
    )


def _apply_options(config: NodeConfig, stored_file: NodeFile) -> NodeFile:
    """Return the stored node file with the current startup options applied. A new listen address resets the advertised
    address.
    """
    _check_first_start_options(config, stored_file)
    file = evolve(
        stored_file, **{name: value for name in OVERRIDABLE_OPTIONS if (value := getattr(config, name)) is not None}
    )
    if config.listen is not None and config.listen != file.listen:
        file = evolve(file, listen=config.listen, advertise="")
    if config.advertise is not None:
        file = evolve(file, advertise=config.advertise, advertise_found=False)
    if config.executor is not None:
        file = evolve(file, executors=() if config.executor == "auto" else (config.executor,))
    if config.managers:
        file = evolve(file, managers=tuple(dict.fromkeys((*config.managers, *file.managers))))
    return file


def _check_first_start_options(config: NodeConfig, node_file: NodeFile) -> None:
    """Raise PRECONDITION if an option that applies only to the first start has changed. Repeating the same value is
    allowed.
    """
    if config.labels is not None and config.labels != node_file.labels:
        raise SwarmError(
            ErrorCode.PRECONDITION,
            "--label applies only to a node's first start; the cluster now manages this node's labels",
            {"hint": "swarm node update NODE --label-add NAME=VALUE"},
        )
    port = config.new_cluster.data_path_port
    pools, prefix = config.new_cluster.address_pools, config.new_cluster.subnet_prefix
    for flag, is_changed, hint in (
        ("--autolock", config.new_cluster.autolock and not node_file.autolock, "swarm cluster update --autolock"),
        (
            "--external-ca",
            config.signers and config.signers != node_file.signers,
            "swarm ca rotate --cert FILE --external-ca URL",
        ),
        (
            "--data-path-port",
            port not in (0, node_file.data_path_port),
            f"swarm cluster update --data-path-port {port}",
        ),
        (
            "--default-addr-pool",
            pools and (pools, prefix) != (node_file.address_pools, node_file.subnet_prefix),
            f"swarm cluster update --default-addr-pool {','.join(pools)}"
            + (f" --default-addr-pool-mask-length {prefix}" if prefix else ""),
        ),
    ):
        if is_changed:
            text = f"{flag} applies only to a new cluster, and this node already belongs to a cluster"
            raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": hint})
