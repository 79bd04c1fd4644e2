"""Runs the manager scope, which holds everything that a node runs as a manager, including the leader scope while it is
the leader.

The scope is opened when a manager starts or a node is promoted, and closed on demotion, removal or shutdown. Once it is
closed, everything in it has stopped. The listener is started before this member joins Raft, because the leader dials
the member before adding it. The listener stops last, so that others can still reach this manager while it transfers
leadership.
"""

from __future__ import annotations

import logging

import trio
from attrs import evolve

from swarm.actors.agent.messages import RefreshDescription
from swarm.actors.alerts.no_leader import NoLeaderNotifier
from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.control.api import ControlApi
from swarm.actors.control.audit import AuditApi
from swarm.actors.control.cluster.roots_api import RootsApi
from swarm.actors.control.cluster.tokens import TokensApi
from swarm.actors.control.credential_usage import CredentialUsageRecorder
from swarm.actors.control.secrets.api import FilesApi
from swarm.actors.control.stacks_api import StacksApi
from swarm.actors.control.user_permissions import PermissionGate
from swarm.actors.control.users import UsersApi
from swarm.actors.identity.authority import CertificateAuthorityActor
from swarm.actors.manager.admission import PeerAdmission
from swarm.actors.manager.forced_cluster import resync_backups
from swarm.actors.manager.handle import ManagerHandle
from swarm.actors.manager.leader import clean_up_leader, run_leader
from swarm.actors.manager.listener import GetBoundAddress, ListenerActor
from swarm.actors.manager.lock import DiskLock
from swarm.actors.manager.recovery import recover_member
from swarm.actors.manager.relay import NodeRelay
from swarm.actors.manager.ssh_account import SshAccountKeeper
from swarm.actors.own_address import get_advertised_host, has_advertised_address
from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.membership import RAFT_ID_MAX, MembershipActor
from swarm.actors.raft.messages import (
    NO_QUORUM_TEXT,
    GetRaftStatus,
    Leadership,
    RaftStatusView,
    TransferLeadership,
    WatchLeadership,
)
from swarm.actors.raft.start import MemberStartOptions
from swarm.actors.store.messages import ReadBarrier
from swarm.actors.store.store import StoreActor
from swarm.ca.identity import PeerRole
from swarm.model.addresses.advertised import find_ipv6_listen_address
from swarm.model.error_causes import ErrorCause
from swarm.model.features import Feature
from swarm.model.holds import describe_hold
from swarm.model.ids import NodeId, RaftId
from swarm.model.quorum_advice import NO_LEADER_ADVICE
from swarm.model.store.node_names import format_node_name
from swarm.plan.audit.records import describe_full_audit_log
from swarm.plan.nodes.roles import may_join_raft
from swarm.ports.network.net import DialError
from swarm.ports.system.memory import discard_generated_source
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Inlet, Ref
from swarm.runtime.scope import Scope
from swarm.runtime.supervise import Restart
from swarm.wire.addresses import join_address
from swarm.wire.audit_rules import AuditOperation
from swarm.wire.codec import prepare_codecs
from swarm.wire.messages.raft import JoinRaft, JoinRaftResult, RaftPeer
from swarm.wire.messages.users import SSH_ACCOUNT_ACTOR_NAME
from swarm.wire.routing.forwarding import NoLeader
from swarm.wire.routing.link import Link
from swarm.wire.signer import make_external_ca_post

log = logging.getLogger(__name__)

LEADERSHIP_WATCH_WINDOW = 16
LEADER_DIAL_TIMEOUT_S = 5.0
JOIN_TIMEOUT_S = 30.0
JOIN_RETRY_DELAY_S = 1.0
LEADERSHIP_TRANSFER_TIMEOUT_S = 3.0
"""Seconds that another manager has to take over leadership during a graceful shutdown."""
PENDING_REPLY_CHECK_INTERVAL_S = 0.1
PENDING_REPLY_CHECKS_MAX = 10
"""The maximum number of times to check for outstanding replies after a leadership transfer."""
NO_LEADER_HINT = NO_LEADER_ADVICE
LEADER_START_RETRY_DELAY_S = 1.0
"""Seconds between a new leader's attempts to start the leader scope."""
ADDRESS_RETRY_DELAY_S = 0.5
"""Seconds between attempts to announce a changed address."""
LEADER_CHECK_INTERVAL_S = 10.0
"""Seconds between checks that the cluster has a leader. If it has none, this manager asks the other managers whether it
is still a Raft member.
"""
STATUS_TIMEOUT_S = 5.0
OLDER_MANAGERS_WAIT_S = 30.0
REMOTE_ACTOR_NAMES = (
    "raft",
    "store",
    "membership",
    "ca",
    "control",
    "files",
    "stacks",
    "roots",
    "tokens",
    "people",
    "audit",
    "log_relay",
    SSH_ACCOUNT_ACTOR_NAME,
)


async def run_manager(parent: Scope, node: NodeContext, handle: ManagerHandle) -> None:
    """Run the manager scope until `handle.end` is set. Everything in the scope has stopped when this function returns."""
    discard_generated_source()
    prepare_codecs()
    async with parent.open("manager") as scope, trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_on_shutdown, handle, nursery.cancel_scope)
        await _serve_as_manager(scope, node, handle)
    handle.context = None  # The context references the cluster state, and the caller may keep `handle` for a long time.
    node.router.exit_manager_role()
    for name in REMOTE_ACTOR_NAMES:
        node.router.unregister(name)


async def _cancel_on_shutdown(handle: ManagerHandle, scope: trio.CancelScope) -> None:
    await handle.end.wait()
    if handle.context is not None and handle.leadership is not None and not handle.leadership.removed:
        await _transfer_leadership(handle.context)
    scope.cancel()


async def _transfer_leadership(manager: ManagerContext) -> None:
    """Transfer leadership to another manager before this manager stops.

    With the transfer, clients do not have to wait for an election, and they still receive the results of their
    requests.
    """
    try:
        status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
        if status.role != "leader" or len(status.members) < 2:
            return
        await manager.raft.ask(TransferLeadership(), timeout_s=LEADERSHIP_TRANSFER_TIMEOUT_S)
        # Meanwhile the other managers learn of the new leader, which commits this manager's in-flight proposals.
        for _ in range(PENDING_REPLY_CHECKS_MAX):
            await trio.sleep(PENDING_REPLY_CHECK_INTERVAL_S)
            if not manager.node.links.has_unanswered_calls:
                return
    except SwarmError as error:
        log.warning("could not transfer leadership: %s", error.text)


async def _serve_as_manager(scope: Scope, node: NodeContext, handle: ManagerHandle) -> None:
    listener = await scope.start("listener", lambda: ListenerActor(node.net, node.file.listen, node.links))
    _finalize_addresses(node, await listener.ask(GetBoundAddress(), timeout_s=LEADER_DIAL_TIMEOUT_S))
    await _listen_on_ipv6(scope, node)
    start = await _prepare_member_start(node, handle)
    handle.has_unrecorded_force = start.force_new_cluster
    manager = await _start_actors(scope, node, handle, start, listener)
    handle.context = manager
    async with (
        manager.raft.stream(WatchLeadership(), window=LEADERSHIP_WATCH_WINDOW) as leadership_changes,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(_announce_address, manager, handle)
        nursery.start_soon(_diagnose_missing_leader, manager, handle)
        nursery.start_soon(NoLeaderNotifier(manager, lambda: _knows_leader(handle)).run)
        nursery.start_soon(recover_member, manager, handle, lambda: _rejoin_as_new_member(manager, handle))
        await _follow_leadership(scope, manager, handle, leadership_changes)
        nursery.cancel_scope.cancel()


def _knows_leader(handle: ManagerHandle) -> bool:
    return handle.leadership is not None and handle.leadership.leader is not None


async def _listen_on_ipv6(scope: Scope, node: NodeContext) -> None:
    """Start a second listener if the first accepts only IPv4, but the advertised address is an IPv6 address."""
    host = get_advertised_host(node)
    with trio.move_on_after(LEADER_DIAL_TIMEOUT_S):
        host = await node.ports.resolve_address(host) or host
    if address := find_ipv6_listen_address(node.file.listen, host):
        try:
            await scope.start("listener_ipv6", lambda: ListenerActor(node.net, address, node.links))
        except DialError as error:  # a proxy may have the port, and forward connections to the first listener
            log.warning("other nodes may not reach this manager at %s: %s", node.file.advertise, error)


async def _announce_address(manager: ManagerContext, handle: ManagerHandle) -> None:
    """Ensure that Raft has this member's current address, which may have changed since its last run."""
    await handle.ready.wait()
    address, last_error = manager.get_advertise_address(), ""
    while True:
        try:
            status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
            registered_address = next(
                (member.address for member in status.members if member.raft_id == manager.raft_id), address
            )
            if registered_address == address:
                return
            request = JoinRaft(address, manager.raft_id, manager.node.version)
            await manager.router.local("membership").ask(request, timeout_s=JOIN_TIMEOUT_S)
            log.info("updated this manager's address to %s (was %s)", address, registered_address)
        except SwarmError as error:
            if error.text != last_error:
                log.warning("could not announce this manager's new address %s yet: %s", address, error.text)
            last_error = error.text
        await trio.sleep(ADDRESS_RETRY_DELAY_S)


async def _diagnose_missing_leader(manager: ManagerContext, handle: ManagerHandle) -> None:
    """Detect two causes of having no leader: this host's address has changed, or this member was removed during a
    partition.

    A voter learns of its removal when it requests votes. A learner sends no requests, and would wait for a leader
    forever.
    """
    while True:
        await trio.sleep(LEADER_CHECK_INTERVAL_S)
        if handle.leadership is not None and handle.leadership.leader is None and not handle.leadership.removed:
            file = manager.node.file
            if file.advertise_found and _detect_advertise_address(manager.node, file.listen) != file.advertise:
                log.warning(
                    "this host's address is no longer %s; restarting the manager with the new address", file.advertise
                )
                handle.restart_for_new_address()
                return
            membership = await _request_raft_join(manager.node, handle, manager.raft_id)
            if membership is not None and membership.raft_id != manager.raft_id:
                log.warning("this manager was removed from the Raft cluster; rejoining as a new member")
                handle.removed()
                return


async def _rejoin_as_new_member(manager: ManagerContext, handle: ManagerHandle) -> bool:
    """Ask the leader to remove this Raft member and then add the same node again under a new Raft ID. Return True on
    success.
    """
    return await _request_raft_join(manager.node, handle, RaftId(0)) is not None


def _finalize_addresses(node: NodeContext, bound_address: str) -> None:
    """Replace port 0 with the bound port, and detect the address to advertise unless the operator has set one.

    An address set by the operator is persisted only here, so the result is compared with the file on disk.
    """
    port = bound_address.rpartition(":")[2]
    typed_host, _, typed_port = node.file.advertise.rpartition(":")
    if not typed_host or node.file.advertise_found:
        node.file = evolve(node.file, advertise=_detect_advertise_address(node, bound_address), advertise_found=True)
    elif typed_port == "0":
        node.file = evolve(node.file, advertise=f"{typed_host}:{port}")
    node.file = evolve(node.file, listen=f"{node.file.listen.rpartition(':')[0]}:{port}")
    if has_advertised_address(node):
        node.file = evolve(node.file, own_host=get_advertised_host(node))
    if node.state.node() != node.file:
        node.state.save_node(node.file)


def _detect_advertise_address(node: NodeContext, bound_address: str) -> str:
    """Return the address at which other nodes are most likely to reach the listener bound to `bound_address`."""
    host, _, port = bound_address.rpartition(":")
    if host not in ("0.0.0.0", "[::]", "::", ""):
        return bound_address
    detected = node.ports.detect_advertise_host(get_advertised_host(node), node.file.managers, is_ipv6_only=":" in host)
    return join_address(detected, int(port))


async def _prepare_member_start(node: NodeContext, handle: ManagerHandle) -> MemberStartOptions:
    """Determine how this member starts: from its own log, as the first member of a new cluster, or by joining through
    the leader.
    """
    has_raft_id = bool(node.file.raft_id)
    members: tuple[RaftPeer, ...] = ()
    if has_raft_id:
        raft_id, bootstrap = node.file.raft_id, node.state.load_bootstrap() is not None
    elif node.state.load_bootstrap() is not None:
        raft_id, bootstrap = RaftId(node.entropy.integer(1, RAFT_ID_MAX)), True
    else:
        node.state.erase_raft()  # Any existing log is from an interrupted join, and that member will be removed.
        # Write the data key now, so that a full disk is detected before the leader adds a member.
        node.state.ensure_data_key(node.entropy)
        membership = await _join_raft(node, handle)
        _adopt_hold(node, membership.held_version)
        raft_id, bootstrap, members = membership.raft_id, False, membership.members
    if not members:
        node.save(evolve(node.file, raft_id=raft_id))
    me = RaftPeer(raft_id, node.node_id, node.file.advertise)
    forced = has_raft_id and node.config.force_new_cluster
    return MemberStartOptions(me, found=bootstrap, members=members, force_new_cluster=forced)


def _adopt_hold(node: NodeContext, version: int) -> None:
    """Hold a new member at the cluster's held version, if any. The upgrade would otherwise finalize itself as soon as the
    held managers had been replaced.
    """
    if 0 < version < node.version:
        node.save_hold(version)
        log.warning("like the other managers, this one is now %s", describe_hold(version))
        if (agent := node.find_actor(node.node_id, "agent")) is not None:
            agent.offer(RefreshDescription())


async def _join_raft(node: NodeContext, handle: ManagerHandle) -> JoinRaftResult:
    while True:
        membership = await _request_raft_join(node, handle, RaftId(0))
        if membership is not None:
            return membership
        await trio.sleep(JOIN_RETRY_DELAY_S)


async def _request_raft_join(node: NodeContext, handle: ManagerHandle, raft_id: RaftId) -> JoinRaftResult | None:
    """Ask each known manager once to add this node to Raft. Return the result, or None if every request fails.

    If the member `raft_id` has been removed, the reply carries a different ID.
    """
    refusals: dict[str, str] = {}
    """A mapping from each error to the first manager that returned it, so that the operator sees each error only once."""
    for address in node.file.managers:
        try:
            link = await node.links.get_or_dial(address, timeout_s=LEADER_DIAL_TIMEOUT_S)
            request = JoinRaft(node.file.advertise, raft_id, node.version, node.is_held)
            return await link.ref("membership").ask(request, timeout_s=JOIN_TIMEOUT_S)
        except (SwarmError, DialError) as error:
            refusals.setdefault(str(error), address)
    if refusals:
        reasons = "; ".join(f"through {address}: {text}" for text, address in refusals.items())
        handle.waiting(f"joining the managers {reasons}")
    return None


async def _start_actors(
    scope: Scope, node: NodeContext, handle: ManagerHandle, start_options: MemberStartOptions, listener: Ref
) -> ManagerContext:
    data_key, *older_keys = node.state.ensure_data_keys(node.entropy)
    log_store = node.ports.open_log_store(node.state, data_key, older_keys)
    # If the Raft member fails, the node exits with the reason instead of restarting it. Its log is evidence, and
    # everything else depends on that member.
    raft = await scope.start(
        "raft",
        lambda: RaftMember(start_options, log_store, node.links, node.entropy, meters=node.meters),
        restart=Restart.NEVER,
    )
    # Persist the ID only once the log is not empty. An ID without a log means that the log was lost, and is refused.
    node.state.save_raft_id(start_options.me.raft_id)
    node.save(evolve(node.file, raft_id=start_options.me.raft_id))
    stores: list[StoreActor] = []

    def make_store() -> StoreActor:
        stores[:] = [StoreActor(raft, node.entropy, node.meters, node.clock)]
        return stores[0]

    store = await scope.start("store", make_store)
    membership = await scope.start(
        "membership",
        lambda: MembershipActor(
            raft,
            node.links,
            node.entropy,
            get_node_name=lambda id: format_node_name(stores[0].view(), id),
            may_join=lambda id: may_join_raft(stores[0].view().node(id)),
            version=node.version,
            get_held_version=lambda: stores[0].view().versions.held_version,
            would_lower_level=lambda id: stores[0].view().versions.would_lower_level(stores[0].view().node(id)),
        ),
    )
    started_at = node.clock.monotonic()
    manager = ManagerContext(
        node,
        node.file.raft_id,
        store,
        raft,
        membership,
        lambda: stores[0].view(),
        lambda: stores[0].journal,
        started_at,
    )
    ask = make_external_ca_post(node.ports.make_internet(), lambda: node.credentials)
    authority = await scope.start("ca", lambda: CertificateAuthorityActor(store, node.clock, node.entropy, ask))
    await scope.start("lock", lambda: DiskLock(store, node.state, log_store, node.entropy, handle.locked))
    await scope.start("admission", lambda: PeerAdmission(store, listener, node.router, node.links))
    control = await scope.start("control", lambda: ControlApi(manager))
    files = await scope.start("files", lambda: FilesApi(manager))
    stacks = await scope.start("stacks", lambda: StacksApi(manager))
    roots = await scope.start("roots", lambda: RootsApi(manager, ask))
    tokens = await scope.start("tokens", lambda: TokensApi(manager))
    credential_usage = CredentialUsageRecorder(manager)
    users = await scope.start("people", lambda: UsersApi(manager, ask, credential_usage))
    audit = await scope.start("audit", lambda: AuditApi(manager))
    node.router.people = PermissionGate(manager.view, node.clock.now, credential_usage.record_use)
    node.router.audit.explain_full_log = lambda record: describe_full_audit_log(manager.view(), record)
    relay = await scope.start("log_relay", lambda: NodeRelay(node))
    account = node.ports.make_ssh_account(node.state)
    ssh = await scope.start(SSH_ACCOUNT_ACTOR_NAME, lambda: SshAccountKeeper(manager, account))
    for name, ref in zip(
        REMOTE_ACTOR_NAMES,
        (raft, store, membership, authority, control, files, stacks, roots, tokens, users, audit, relay, ssh),
        strict=True,
    ):
        node.router.register(name, ref)
    node.router.enter_manager_role(
        lambda: handle.leadership is not None and handle.leadership.is_leader, lambda: _connect_to_leader(node, handle)
    )
    return manager


async def _connect_to_leader(node: NodeContext, handle: ManagerHandle) -> Link:
    leadership = handle.leadership
    if leadership is None or not leadership.leader_address:
        raise NoLeader(
            f"no leader is known here: {NO_QUORUM_TEXT}, or an election is in progress",
            {"hint": NO_LEADER_HINT, **ErrorCause.NO_QUORUM.details},
        )
    if leadership.leader_node == node.node_id:
        # This happens just after an election. A link to this same node would need a handshake, and calls over it would
        # use up their single hop.
        raise SwarmError(
            ErrorCode.UNAVAILABLE, "this manager was just elected and is about to become the leader; try again"
        )
    return await node.links.get_or_dial(leadership.leader_address, timeout_s=LEADER_DIAL_TIMEOUT_S)


async def _follow_leadership(
    scope: Scope, manager: ManagerContext, handle: ManagerHandle, leadership_changes: Inlet[Leadership]
) -> None:
    """Open the leader scope when this member becomes the leader. When it loses leadership, close the scope before doing
    anything else.
    """
    async with trio.open_nursery() as nursery:
        leading: _LeaderScopeRunner | None = None
        async for leadership in leadership_changes:
            if leadership.leader is not None and (
                handle.leadership is None or handle.leadership.leader != leadership.leader
            ):
                manager.meters.leader_changes += 1
            handle.leadership = leadership
            manager.router.notify_leader_changed(leadership.leader_address)
            if leadership.removed:
                handle.removed()
            if leadership.leader is not None:
                handle.ready.set()
            if leading is not None and (not leadership.is_leader or leadership.term != leading.term):
                log.info("term %d: this manager is no longer the leader", leading.term)
                await leading.stop()
                leading = None
            if leadership.is_leader and leading is None:
                log.info("term %d: this manager is now the leader", leadership.term)
                leading = _LeaderScopeRunner(scope, manager, handle, leadership.term)
                nursery.start_soon(leading.run)


async def _report_abandoned_members(manager: ManagerContext, handle: ManagerHandle) -> None:
    """After `--force-new-cluster`, report the members whose logs could not be read."""
    status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_TIMEOUT_S)
    if status.given_up and not handle.note:
        # Wait until the log is applied, since it holds the nodes' names.
        view = await manager.store.ask(ReadBarrier(), timeout_s=STATUS_TIMEOUT_S)
        handle.abandoned_ids = tuple(map(NodeId, status.given_up))
        names = ", ".join(f"{format_node_name(view, id)} ({id})" for id in handle.abandoned_ids)
        handle.note = (
            f"this node is now the only manager and uses the state in its own Raft log; the logs of {names} could "
            "not be read, so changes recorded only in those logs are lost. Never start those nodes with their "
            "old state: remove them with `swarm node rm`, erase their state directories and join them again"
        )
        log.warning("%s", handle.note)
        handle.say(handle.note)


async def _audit_force_new_cluster(manager: ManagerContext, handle: ManagerHandle) -> None:
    """After `--force-new-cluster`, write its audit record once."""
    if not handle.has_unrecorded_force:
        return
    # Lost managers of an older release block all records until the role manager notes that they have left Raft.
    with trio.move_on_after(OLDER_MANAGERS_WAIT_S):
        while not manager.view().versions.supports(Feature.ACCESS_CONTROL):  # noqa: ASYNC110  # rare and brief
            await trio.sleep(LEADER_START_RETRY_DELAY_S)
    handle.has_unrecorded_force = False
    operation = AuditOperation("cluster.force-new", (f"node/{manager.node_id}",), "continues as the only manager")
    await manager.router.audit.record_first(Caller(manager.node_id, PeerRole.LOCAL.value), operation)


class _LeaderScopeRunner:
    """One run of the leader scope."""

    def __init__(self, scope: Scope, manager: ManagerContext, handle: ManagerHandle, term: int) -> None:
        self.term = term
        self._scope = scope
        self._manager = manager
        self._life = handle
        self._cancel = trio.CancelScope()
        self._ended = trio.Event()

    async def run(self) -> None:
        """Run the leader scope until it is stopped. If the scope fails to start, retry. Startup fails when this manager
        is already losing leadership or when disk writes fail.
        """
        try:
            with self._cancel:
                while True:
                    async with self._scope.open("leader") as leader:
                        try:
                            await _report_abandoned_members(self._manager, self._life)
                            if self._life.has_unrecorded_force:
                                await resync_backups(self._manager)
                            await run_leader(leader, self._manager, self.term)
                        except SwarmError as error:
                            log.warning(
                                "term %d: could not start the leader's actors, retrying: %s", self.term, error.text
                            )
                        else:
                            await _audit_force_new_cluster(self._manager, self._life)
                            await trio.sleep_forever()
                    await trio.sleep(LEADER_START_RETRY_DELAY_S)
        finally:
            clean_up_leader(self._manager)
            self._ended.set()

    async def stop(self) -> None:
        """Cancel the leader scope without a grace period, since late proposals are fenced by their term anyway."""
        self._cancel.cancel()
        await self._ended.wait()
