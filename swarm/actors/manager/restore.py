"""Turns a backup into the state directory of a single manager, which continues from it.

This contacts no machine and starts nothing. The new manager is a new node of the same cluster. The backup holds the
cluster's authority, which signs its certificate, so workers trust it. `node.json` is written last: after an interrupted
restore, the directory holds no node.
"""

from __future__ import annotations

from attrs import frozen

from swarm.actors.context import DEFAULT_LISTEN, NodeConfig, NodePorts
from swarm.actors.identity.authority import with_certificate
from swarm.actors.raft.membership import RAFT_ID_MAX
from swarm.actors.store.snapshots import chunks_of, tables_of
from swarm.ca.certificates import KEY_RANDOM_BYTES, SERIAL_RANDOM_BYTES, make_request, new_key
from swarm.ca.credentials import Credentials
from swarm.ca.identity import PeerRole
from swarm.model.codec.plain import PlainError
from swarm.model.ids import NodeId, RaftId, Version
from swarm.model.objects import ManagerStatus, Node
from swarm.model.specs import NodeSpec
from swarm.model.states import Role
from swarm.model.store.store import Store
from swarm.model.users import Person
from swarm.plan.restore import restore
from swarm.ports.storage.node_file import NodeFile
from swarm.ports.storage.raft_log.store import LogBatch, LogStore
from swarm.raft.messages import HardState, Member, RaftMembership, RaftSnapshot, SnapshotMeta
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.wire.signer import asks_as, issue

TERM = 1
"""The log starts again, without any of the former members, so their terms mean nothing here."""


@frozen
class Restored:
    """The result of a restore."""

    node: NodeFile
    forgotten: tuple[str, ...]
    """Names of the managers at the time of the backup."""
    services: int
    workers: int
    is_locked: bool
    """Its managers are locked. This one has no key to ask for yet."""
    users: tuple[Person, ...] = ()
    """The users of the backup, sorted by name. Their logins have ended."""


async def restore_state(config: NodeConfig, ports: NodePorts, body: bytes, index: int) -> Restored:
    """Create the state directory. EXISTS when it already belongs to a cluster, INVALID when the backup cannot be
    read."""
    state = ports.open_state(config.state_dir)
    try:
        state.require_empty()
        store = Store()
        try:
            store.replace(await tables_of([body]), Version(index))
        except PlainError as error:
            raise SwarmError(ErrorCode.INVALID, f"the backup cannot be read: {error}") from None
        cluster, now = store.cluster, ports.clock.now()
        if cluster is None:
            raise SwarmError(ErrorCode.INVALID, "the backup holds no cluster")
        node_id, raft_id = NodeId(ports.entropy.new()), RaftId(ports.entropy.integer(1, RAFT_ID_MAX))
        advertise = config.advertise or ""
        key = new_key(ports.entropy.bytes(KEY_RANDOM_BYTES))
        serial = ports.entropy.bytes(SERIAL_RANDOM_BYTES)
        ask = asks_as(lambda: Credentials(b"", b"", b""))
        leaf = await issue(cluster, make_request(key), node_id, PeerRole.MANAGER, now, serial, ask)
        spec, status = NodeSpec(desired_role=Role.MANAGER), ManagerStatus(raft_id, advertise)
        manager = Node(node_id, spec, role=Role.MANAGER, manager=status, created_at=now)
        hostname = config.hostname or ports.hostname()
        forgotten = restore(store, with_certificate(manager, leaf), now, hostname)
        state.save_credentials(Credentials(leaf, key, cluster.trusted_roots))
        await _begin_log(
            ports.log_store(state, state.data_key(ports.entropy)), store, Member(raft_id, node_id, advertise)
        )
        node = NodeFile(
            node_id=node_id,
            cluster_id=cluster.id,
            role=Role.MANAGER,
            hostname=hostname,
            listen=config.listen or DEFAULT_LISTEN,
            advertise=advertise,
            executors=() if config.executor in (None, "auto") else (config.executor,),
            raft_id=raft_id,
            joined_at=now,
        )
        state.save_node(node)
        workers = sum(1 for one in store.nodes() if one.id != node_id)
        users = tuple(sorted(cluster.people, key=lambda person: person.name))
        return Restored(node, tuple(forgotten), len(store.services()), workers, bool(cluster.lock.key), users)
    finally:
        state.close()


async def _begin_log(disk: LogStore, store: Store, member: Member) -> None:
    """Write the log of a cluster with this state and this single member."""
    try:
        if not (await disk.open()).is_empty:  # left by an interrupted restore
            await disk.erase()
            await disk.open()
        meta = SnapshotMeta(store.version, TERM, RaftMembership((member,)))
        chunks = await chunks_of(store.dump())
        await disk.write(LogBatch(HardState(term=TERM, commit=meta.index), RaftSnapshot(meta, chunks)))
    finally:
        await disk.aclose()
