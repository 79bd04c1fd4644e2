"""Restores a backup into the state directory of a single manager, which then continues from that state.

A restore contacts no other node and starts nothing. The restored manager is a new node of the same cluster. The backup
contains the cluster's CA, which signs the manager's certificate, so workers trust it. `node.json` is written last, so
an interrupted restore leaves a directory without a node.
"""

from __future__ import annotations

from attrs import evolve

from swarm.actors.context import DEFAULT_LISTEN_ADDRESS, NodeConfig, NodePorts
from swarm.actors.identity.authority import record_certificate
from swarm.actors.raft.membership import RAFT_ID_MAX
from swarm.actors.store.snapshots import decode_snapshot, encode_snapshot
from swarm.ca.certificates import (
    KEY_RANDOM_BYTES,
    SERIAL_RANDOM_BYTES,
    create_csr,
    create_root_certificate,
    generate_key,
)
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.ca.tokens import SECRET_RANDOM_BYTES, generate_token
from swarm.classes import frozen
from swarm.model.changes import Update
from swarm.model.cluster import JoinTokens
from swarm.model.codec.plain import CodecError
from swarm.model.features import Reader
from swarm.model.gates import compute_version
from swarm.model.ids import Instant, NodeId, RaftId, Version
from swarm.model.objects import ManagerStatus, Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Role
from swarm.model.store.route_checks import get_ingress_settings
from swarm.model.store.store import Store
from swarm.model.users import User
from swarm.plan.backups.lost_cluster import RecoveryOptions
from swarm.plan.holds import record_hold
from swarm.plan.ingress.nodes import matches_ingress_constraints
from swarm.plan.rehearsals import mark_as_rehearsal, separate_volumes
from swarm.plan.restore import restore_cluster_state
from swarm.ports.entropy import Entropy
from swarm.ports.storage.node_file import REHEARSAL_FORMAT, NodeFile
from swarm.ports.storage.paths import HELD_VERSION_FILE
from swarm.ports.storage.raft_log.store import LogBatch, LogStore
from swarm.ports.storage.state_dir import StateDir
from swarm.raft.messages import HardState, Member, RaftMembership, RaftSnapshot, SnapshotMeta
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.signer import issue_certificate, make_external_ca_post

RESTORED_LOG_TERM = 1
"""The Raft term of the restored log. The log starts over without any former members, so their terms are irrelevant."""


@frozen
class RestoreResult:
    """The result of a restore."""

    node: NodeFile
    forgotten: tuple[str, ...]
    """The names of the nodes that were managers when the backup was taken, or of all nodes after a recovery."""
    services: int
    workers: int
    is_locked: bool
    """Whether the cluster has manager autolock enabled. Even if so, the restored manager does not ask for the unlock
    key yet.
    """
    users: tuple[User, ...] = ()
    """The users in the backup, sorted by name. Their logins are no longer valid."""
    webhooks: tuple[str, ...] = ()
    """The names of the webhooks to which the restored cluster will post alerts."""
    writable_targets: tuple[str, ...] = ()
    """The names of the backup targets to which the restored cluster will write."""
    ended_hold: int = 0
    """The version at which the backed-up cluster was held, if the restored one is not held. Otherwise 0."""
    unmatched_ingress_constraints: tuple[str, ...] = ()
    """The ingress constraints, if neither the new manager nor a remaining worker matches them."""


async def restore_state(
    config: NodeConfig,
    ports: NodePorts,
    body: bytes,
    index: int,
    keeps_webhooks: bool = True,
    recovery: RecoveryOptions | None = None,
    recovery_marker: str = "",
) -> RestoreResult:
    """Create a manager's state directory from a backup.

    `recovery_marker` is saved in the directory, so that `swarm recover` can resume an interrupted recovery.
    The backup of a rehearsal is always restored as a rehearsal. The new manager is held only if the directory has a hold.
    Raise EXISTS if the directory already belongs to a cluster, or INVALID if the backup cannot be read.
    """
    state = ports.open_state(config.state_dir)
    try:
        state.require_empty()
        store, now = await load_backup_state(body, index), ports.clock.now()
        held_version = store.versions.held_version
        if recovery is not None and recovery.is_rehearsal:
            assert not recovery.keeps_workers, "a rehearsal must replace all nodes"
            keeps_webhooks, recovery = False, evolve(recovery, is_read_only=True)
            _start_rehearsal(store, ports.entropy, now)
        cluster = store.cluster
        assert cluster is not None, "a loaded backup must contain a cluster object"
        node_id, raft_id = NodeId(ports.entropy.new()), RaftId(ports.entropy.integer(1, RAFT_ID_MAX))
        advertise = config.advertise or ""
        key = generate_key(ports.entropy.bytes(KEY_RANDOM_BYTES))
        serial = ports.entropy.bytes(SERIAL_RANDOM_BYTES)
        ask = make_external_ca_post(ports.make_internet(), lambda: Credentials(b"", b"", b""))
        leaf = await issue_certificate(cluster, create_csr(key), node_id, PeerRole.MANAGER, now, serial, ask)
        spec = NodeSpec(desired_role=Role.MANAGER, labels=config.labels or {})
        status = ManagerStatus(raft_id, advertise)
        manager = Node(node_id, spec, role=Role.MANAGER, manager=status, created_at=now)
        manager = evolve(manager, description=record_hold(manager.description, state.load_hold()))
        hostname = config.hostname or ports.hostname()
        forgotten = restore_cluster_state(
            store, record_certificate(manager, leaf), now, hostname, keeps_webhooks=keeps_webhooks, recovery=recovery
        )
        _check_hold(store, state)
        state.save_credentials(Credentials(leaf, key, cluster.trusted_roots))
        await _write_initial_log(
            ports.open_log_store(state, state.ensure_data_key(ports.entropy)),
            store,
            Member(raft_id, node_id, advertise),
        )
        node = NodeFile(
            node_id=node_id,
            cluster_id=cluster.id,
            role=Role.MANAGER,
            hostname=hostname,
            listen=config.listen or DEFAULT_LISTEN_ADDRESS,
            advertise=advertise,
            executors=() if config.executor in (None, "auto") else (config.executor,),
            labels=spec.labels,
            raft_id=raft_id,
            joined_at=now,
        )
        if cluster.is_rehearsal:
            node = evolve(node, is_rehearsal=True, format=REHEARSAL_FORMAT)
        state.save_recovery_marker(recovery_marker)
        state.save_node(node)
        workers = sum(1 for node in store.nodes() if node.id != node_id)
        users = tuple(sorted(cluster.people, key=lambda user: user.name))
        webhooks = tuple([webhook.name for webhook in store.alerts.list_webhooks()])
        targets = tuple([target.name for target in store.backups.list_targets() if not target.is_read_only])
        ended_hold = 0 if store.versions.held_version else held_version
        return RestoreResult(
            node,
            tuple(forgotten),
            len(store.services()),
            workers,
            bool(cluster.lock.key),
            users,
            webhooks,
            targets,
            ended_hold,
            _list_unmatched_ingress_constraints(store, manager, hostname),
        )
    finally:
        state.close()


def _list_unmatched_ingress_constraints(store: Store, manager: Node, hostname: str) -> tuple[str, ...]:
    """Return the ingress constraints if no node matches them. The new manager's address and platform are not known yet."""
    settings = get_ingress_settings(store)
    nodes = [node for node in store.nodes() if node.id != manager.id]
    nodes.append(evolve(manager, description=evolve(manager.description, hostname=hostname)))
    return () if any(matches_ingress_constraints(settings, node) for node in nodes) else settings.constraints


def _check_hold(store: Store, state: StateDir) -> None:
    """Raise PRECONDITION if the directory has a hold, but the release with that version could not read the restored state."""
    held_version = store.versions.held_version
    if held_version and compute_version(list(store.dump()), Reader.STORE) > held_version:
        text = f"{state.root} is held at protocol {held_version}, but the restored cluster needs a newer one"
        raise SwarmError(ErrorCode.PRECONDITION, text, {"hint": f"delete {state.path(HELD_VERSION_FILE)} first"})


async def load_backup_state(body: bytes, index: int) -> Store:
    """Return the cluster state in a backup. Raise INVALID if the backup cannot be read."""
    store = Store()
    try:
        store.replace(await decode_snapshot([body]), Version(index))
    except CodecError as error:
        raise SwarmError(ErrorCode.INVALID, f"the backup cannot be read: {error}") from None
    if store.cluster is None:
        raise SwarmError(ErrorCode.INVALID, "the backup does not contain a cluster object")
    return store


def _start_rehearsal(store: Store, entropy: Entropy, now: Instant) -> None:
    assert store.cluster is not None, "a loaded backup must contain a cluster object"
    key = generate_key(entropy.bytes(KEY_RANDOM_BYTES))
    root = create_root_certificate(key, entropy.bytes(SERIAL_RANDOM_BYTES), now)
    tokens = JoinTokens(*[generate_token(root, entropy.bytes(SECRET_RANDOM_BYTES)) for _ in ("worker", "manager")])
    changes = (Update(mark_as_rehearsal(store.cluster, root, key, tokens)), *separate_volumes(store, entropy))
    [refusal], _ = store.apply([changes], Version(store.version + 1))
    assert refusal is None, f"the transaction must succeed, because the store has no other writer: {refusal}"


async def _write_initial_log(log_store: LogStore, store: Store, member: Member) -> None:
    """Write the initial Raft log for a restored cluster. The log holds the state in `store`, and lists `member` as the
    only Raft member.
    """
    try:
        if not (await log_store.open()).is_empty:  # An existing log is left over from an interrupted restore.
            await log_store.erase()
            await log_store.open()
        meta = SnapshotMeta(store.version, RESTORED_LOG_TERM, RaftMembership((member,)))
        chunks = await encode_snapshot(store.dump())
        await log_store.write(
            LogBatch(HardState(term=RESTORED_LOG_TERM, commit=meta.index), RaftSnapshot(meta, chunks))
        )
    finally:
        await log_store.aclose()
