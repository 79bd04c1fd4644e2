"""The manager scope: everything that a node runs while it is a manager, with the leader scope inside it while it leads.

It is opened when a manager starts and on promotion, and closed on demotion, removal and stop. Closing it means that
everything in it has ended. The listener answers before this member joins Raft, because the leader dials it before it
adds the member. It stops last, so that leadership can be handed over while others still reach this manager.
"""

from __future__ import annotations

import logging

import trio
from attrs import evolve

from swarm.actors.context import ManagerContext, NodeContext
from swarm.actors.control.api import ControlApi
from swarm.actors.control.audit import AuditApi
from swarm.actors.control.cluster.roots_api import RootsApi
from swarm.actors.control.cluster.tokens import TokensApi
from swarm.actors.control.logs.relay import LogRelay
from swarm.actors.control.secrets.api import FilesApi
from swarm.actors.control.user_permissions import Gate
from swarm.actors.control.users import PeopleApi
from swarm.actors.identity.authority import CertificateAuthority
from swarm.actors.manager.admission import Admission
from swarm.actors.manager.handle import ManagerLife
from swarm.actors.manager.leader import leave_leader, run_leader
from swarm.actors.manager.listener import GetBoundAddress, ListenerActor
from swarm.actors.manager.lock import DiskLock
from swarm.actors.manager.recovery import bring_back
from swarm.actors.raft.member import RaftMember
from swarm.actors.raft.membership import RAFT_ID_MAX, MembershipActor
from swarm.actors.raft.messages import GetRaftStatus, Leadership, RaftStatusView, TransferLeadership, WatchLeadership
from swarm.actors.raft.start import MemberStart
from swarm.actors.store.messages import ReadBarrier
from swarm.actors.store.store import StoreActor
from swarm.ca.identity import PeerRole
from swarm.model.ids import NodeId, RaftId
from swarm.model.store.node_names import node_name
from swarm.model.versions import VERSION
from swarm.plan.audit.records import explain_full_log
from swarm.plan.nodes.roles import is_wanted_as_manager
from swarm.ports.network.net import DialError
from swarm.runtime.errors import ErrorCode, SwarmError
from swarm.runtime.ref import Caller, Inlet, Ref
from swarm.runtime.scope import Scope
from swarm.runtime.supervise import Restart
from swarm.wire.codec import prepare
from swarm.wire.messages.raft import JoinedRaft, JoinRaft, RaftPeer
from swarm.wire.routing.audit_rules import Operation
from swarm.wire.routing.forwarding import NoLeader
from swarm.wire.routing.link import Link
from swarm.wire.signer import asks_as

log = logging.getLogger(__name__)

LEADERSHIP_WINDOW = 16
LEADER_DIAL_S = 5.0
JOIN_TIMEOUT_S = 30.0
JOIN_RETRY_S = 1.0
HAND_OVER_S = 3.0
"""Seconds that another manager has to take over the leadership at an orderly stop."""
LAST_ANSWERS_CHECK_S = 0.1
LAST_ANSWERS_CHECKS_MAX = 10
"""How often to check, after that, whether this manager still owes answers."""
NO_LEADER_HINT = (
    "swarm status shows which managers are missing: bring them back; if they are permanently lost, run "
    "swarm stop, then swarm up --force-new-cluster on one that is left; if managers are locked, note what swarm unlock-key "
    "shows there first"
)
LEAD_RETRY_S = 1.0
"""Seconds between attempts of a new leader to begin."""
ADDRESS_RETRY_S = 0.5
"""Seconds between attempts to announce a changed address."""
UNHEARD_S = 10.0
"""Seconds between checks for a leader. Without one, this member asks whether it still is a member."""
STATUS_S = 5.0
OLDER_MANAGERS_WAIT_S = 30.0
ON_WIRE = ("raft", "store", "membership", "ca", "control", "files", "roots", "tokens", "people", "audit", "log_relay")


async def run_manager(parent: Scope, node: NodeContext, life: ManagerLife) -> None:
    """Run the manager scope until `life.end` is set. Everything in it has ended when this returns."""
    prepare()
    async with parent.open("manager") as scope, trio.open_nursery() as nursery:
        nursery.start_soon(_cancel_at_end, life, nursery.cancel_scope)
        await _be_manager(scope, node, life)
    life.context = None  # it refers to the cluster's state, and the caller may keep `life` for long
    node.router.unmanage()
    for name in ON_WIRE:
        node.router.unregister(name)


async def _cancel_at_end(life: ManagerLife, scope: trio.CancelScope) -> None:
    await life.end.wait()
    if life.context is not None and life.leadership is not None and not life.leadership.removed:
        await _hand_over(life.context)
    scope.cancel()


async def _hand_over(manager: ManagerContext) -> None:
    """Have another manager lead before this one stops. So clients need no election, and still learn what became of
    their requests."""
    try:
        status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_S)
        if status.role != "leader" or len(status.members) < 2:
            return
        await manager.raft.ask(TransferLeadership(), timeout_s=HAND_OVER_S)
        # In the meantime the others learn of the new leader, and it commits what this one had under way.
        for _ in range(LAST_ANSWERS_CHECKS_MAX):
            await trio.sleep(LAST_ANSWERS_CHECK_S)
            if not manager.node.links.owe_answers:
                return
    except SwarmError as error:
        log.warning("leadership could not be handed over: %s", error.text)


async def _be_manager(scope: Scope, node: NodeContext, life: ManagerLife) -> None:
    listener = await scope.start("listener", lambda: ListenerActor(node.net, node.file.listen, node.links))
    _learn_address(node, await listener.ask(GetBoundAddress(), timeout_s=LEADER_DIAL_S))
    start = await _how_to_begin(node, life)
    life.has_unrecorded_force = start.force_new_cluster
    manager = await _start_actors(scope, node, life, start, listener)
    life.context = manager
    async with (
        manager.raft.stream(WatchLeadership(), window=LEADERSHIP_WINDOW) as inlet,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(_announce_address, manager, life)
        nursery.start_soon(_ask_when_unheard, manager, life)
        nursery.start_soon(bring_back, manager, life, lambda: _join_anew(manager, life))
        await _follow_leadership(scope, manager, life, inlet)
        nursery.cancel_scope.cancel()


async def _announce_address(manager: ManagerContext, life: ManagerLife) -> None:
    """Make sure that Raft has this member's present address, which may have changed since its last run."""
    await life.ready.wait()
    here, said = manager.advertised(), ""
    while True:
        try:
            status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_S)
            known = next((member.address for member in status.members if member.raft_id == manager.raft_id), here)
            if known == here:
                return
            request = JoinRaft(here, manager.raft_id, VERSION)
            await manager.router.local("membership").ask(request, timeout_s=JOIN_TIMEOUT_S)
            log.info("the managers now know this one at %s, no longer at %s", here, known)
        except SwarmError as error:
            if error.text != said:
                log.warning("the managers do not know yet that this one is at %s now: %s", here, error.text)
            said = error.text
        await trio.sleep(ADDRESS_RETRY_S)


async def _ask_when_unheard(manager: ManagerContext, life: ManagerLife) -> None:
    """Find out why there is no leader: this machine's address has changed, or this member was removed while it was cut
    off.

    A voter learns of its removal when it asks for votes. A learner asks no one, and would wait for a leader forever.
    """
    while True:
        await trio.sleep(UNHEARD_S)
        if life.leadership is not None and life.leadership.leader is None and not life.leadership.removed:
            file = manager.node.file
            if file.advertise_found and _found_address(manager.node, file.listen) != file.advertise:
                log.warning("this machine is no longer at %s; restarting its manager", file.advertise)
                life.move()
                return
            membership = await _ask_to_join(manager.node, life, manager.raft_id)
            if membership is not None and membership.raft_id != manager.raft_id:
                log.warning("this member was removed from Raft; its node joins the managers again")
                life.removed()
                return


async def _join_anew(manager: ManagerContext, life: ManagerLife) -> bool:
    """Have the leader remove this member and add its node under a new ID. Returns whether it did."""
    return await _ask_to_join(manager.node, life, RaftId(0)) is not None


def _learn_address(node: NodeContext, bound: str) -> None:
    """Replace port 0 by the port that was bound, and find the address to advertise unless the operator set one.

    An address that the operator set is stored only here, so the comparison is with the file on disk.
    """
    port = bound.rpartition(":")[2]
    typed_host, _, typed_port = node.file.advertise.rpartition(":")
    if not typed_host or node.file.advertise_found:
        node.file = evolve(node.file, advertise=_found_address(node, bound), advertise_found=True)
    elif typed_port == "0":
        node.file = evolve(node.file, advertise=f"{typed_host}:{port}")
    node.file = evolve(node.file, listen=f"{node.file.listen.rpartition(':')[0]}:{port}")
    if node.state.node() != node.file:
        node.state.save_node(node.file)


def _found_address(node: NodeContext, bound: str) -> str:
    """The address at which others most likely reach the listener bound to `bound`."""
    host, _, port = bound.rpartition(":")
    if host in ("0.0.0.0", "[::]", "::", ""):
        host = node.ports.outward_host(node.file.advertise.rpartition(":")[0], node.file.managers)
    return f"{host}:{port}"


async def _how_to_begin(node: NodeContext, life: ManagerLife) -> MemberStart:
    """How this member begins: from its own log, as the first member of a new cluster, or by joining through the
    leader."""
    known = bool(node.file.raft_id)
    members: tuple[RaftPeer, ...] = ()
    if known:
        raft_id, found = node.file.raft_id, node.state.founding() is not None
    elif node.state.founding() is not None:
        raft_id, found = RaftId(node.entropy.integer(1, RAFT_ID_MAX)), True
    else:
        node.state.erase_raft()  # left by an interrupted join; that member will be removed
        node.state.data_key(node.entropy)  # a full disk must show before the leader adds a member
        membership = await _join_raft(node, life)
        raft_id, found, members = membership.raft_id, False, membership.members
    if not members:
        node.save(evolve(node.file, raft_id=raft_id))
    me = RaftPeer(raft_id, node.node_id, node.file.advertise)
    forced = known and node.config.force_new_cluster
    return MemberStart(me, found=found, members=members, force_new_cluster=forced)


async def _join_raft(node: NodeContext, life: ManagerLife) -> JoinedRaft:
    while True:
        membership = await _ask_to_join(node, life, RaftId(0))
        if membership is not None:
            return membership
        await trio.sleep(JOIN_RETRY_S)


async def _ask_to_join(node: NodeContext, life: ManagerLife, raft_id: RaftId) -> JoinedRaft | None:
    """Ask every known manager once. If the member `raft_id` was removed, the answer has another ID."""
    refusals: dict[str, str] = {}
    """Maps each error to the first manager that gave it, so that an operator reads it only once."""
    for address in node.file.managers:
        try:
            link = await node.links.to(address, timeout_s=LEADER_DIAL_S)
            request = JoinRaft(node.file.advertise, raft_id, VERSION)
            return await link.ref("membership").ask(request, timeout_s=JOIN_TIMEOUT_S)
        except (SwarmError, DialError) as error:
            refusals.setdefault(str(error), address)
    if refusals:
        reasons = "; ".join(f"through {address}: {text}" for text, address in refusals.items())
        life.waiting(f"joining the managers {reasons}")
    return None


async def _start_actors(
    scope: Scope, node: NodeContext, life: ManagerLife, start: MemberStart, listener: Ref
) -> ManagerContext:
    data_key, *older_keys = node.state.data_keys(node.entropy)
    log_store = node.ports.log_store(node.state, data_key, older_keys)
    # A Raft member that fails ends its node, with the reason. Its log is evidence, and everything else depends on that
    # member.
    raft = await scope.start(
        "raft",
        lambda: RaftMember(start, log_store, node.links, node.entropy, meters=node.meters),
        restart=Restart.NEVER,
    )
    # Stored only once the log holds something. An ID without a log means that the log was lost, and is refused.
    node.state.save_member(start.me.raft_id)
    node.save(evolve(node.file, raft_id=start.me.raft_id))
    stores: list[StoreActor] = []

    def new_store() -> StoreActor:
        stores[:] = [StoreActor(raft, node.entropy, node.meters, node.clock)]
        return stores[0]

    store = await scope.start("store", new_store)
    membership = await scope.start(
        "membership",
        lambda: MembershipActor(
            raft,
            node.links,
            node.entropy,
            name_of=lambda id: node_name(stores[0].view(), id),
            is_wanted=lambda id: is_wanted_as_manager(stores[0].view().node(id)),
        ),
    )
    began = node.clock.monotonic()
    manager = ManagerContext(
        node, node.file.raft_id, store, raft, membership, lambda: stores[0].view(), lambda: stores[0].journal, began
    )
    ask = asks_as(lambda: node.credentials)
    authority = await scope.start("ca", lambda: CertificateAuthority(store, node.clock, node.entropy, ask))
    await scope.start("lock", lambda: DiskLock(store, node.state, log_store, node.entropy, life.locked))
    await scope.start("admission", lambda: Admission(store, listener, node.router, node.links))
    control = await scope.start("control", lambda: ControlApi(manager))
    files = await scope.start("files", lambda: FilesApi(manager))
    roots = await scope.start("roots", lambda: RootsApi(manager, ask))
    tokens = await scope.start("tokens", lambda: TokensApi(manager))
    people = await scope.start("people", lambda: PeopleApi(manager, ask))
    audit = await scope.start("audit", lambda: AuditApi(manager))
    node.router.people = Gate(manager.view)
    node.router.audit.explain_full_log = lambda record: explain_full_log(manager.view(), record)
    relay = await scope.start("log_relay", lambda: LogRelay(manager.agent_of))
    for name, ref in zip(
        ON_WIRE, (raft, store, membership, authority, control, files, roots, tokens, people, audit, relay), strict=True
    ):
        node.router.register(name, ref)
    node.router.manage(
        lambda: life.leadership is not None and life.leadership.is_leader, lambda: _leader_link(node, life)
    )
    return manager


async def _leader_link(node: NodeContext, life: ManagerLife) -> Link:
    leadership = life.leadership
    if leadership is None or not leadership.leader_address:
        raise NoLeader(
            "no leader is known here: fewer than half of the managers can reach each other, or an election is under way",
            {"hint": NO_LEADER_HINT},
        )
    if leadership.leader_node == node.node_id:
        # Happens shortly after an election. A link to itself would take a handshake, and calls over it would have used
        # up their one hop.
        raise SwarmError(ErrorCode.UNAVAILABLE, "this manager was elected and is about to lead; try again")
    return await node.links.to(leadership.leader_address, timeout_s=LEADER_DIAL_S)


async def _follow_leadership(
    scope: Scope, manager: ManagerContext, life: ManagerLife, inlet: Inlet[Leadership]
) -> None:
    """Open the leader scope when this member begins to lead. When it ceases to, close the scope before doing anything
    else."""
    async with trio.open_nursery() as nursery:
        leading: _Leading | None = None
        async for news in inlet:
            if news.leader is not None and (life.leadership is None or life.leadership.leader != news.leader):
                manager.meters.leader_changes += 1
            life.leadership = news
            manager.router.leader_moved(news.leader_address)
            if news.removed:
                life.removed()
            if news.leader is not None:
                life.ready.set()
            if leading is not None and (not news.is_leader or news.term != leading.term):
                log.info("term %d: this manager no longer leads", leading.term)
                await leading.stop()
                leading = None
            if news.is_leader and leading is None:
                log.info("term %d: this manager leads", news.term)
                leading = _Leading(scope, manager, life, news.term)
                nursery.start_soon(leading.run)


async def _tell_given_up(manager: ManagerContext, life: ManagerLife) -> None:
    """After a forced new cluster, report the members whose logs could not be read."""
    status: RaftStatusView = await manager.raft.ask(GetRaftStatus(), timeout_s=STATUS_S)
    if status.given_up and not life.note:
        view = await manager.store.ask(ReadBarrier(), timeout_s=STATUS_S)  # the log has their names
        names = ", ".join(f"{node_name(view, NodeId(id))} ({id})" for id in status.given_up)
        life.note = (
            f"this manager continues alone with what its own log holds; the logs of {names} could not be read: "
            "changes that only they have are lost. Never start them with their old state: remove them with swarm node "
            "rm, erase their state directories and join them again"
        )
        log.warning("%s", life.note)
        life.say(life.note)


async def _record_forced_cluster(manager: ManagerContext, life: ManagerLife) -> None:
    """After a forced new cluster, write its audit record once."""
    if not life.has_unrecorded_force:
        return
    # Lost managers of an older release block all records until the role manager notes that they have left Raft.
    with trio.move_on_after(OLDER_MANAGERS_WAIT_S):
        while manager.view().audit.older_managers:  # noqa: ASYNC110  # rare and brief
            await trio.sleep(LEAD_RETRY_S)
    life.has_unrecorded_force = False
    operation = Operation("cluster.force-new", (f"node/{manager.node_id}",), "continues as the only manager")
    await manager.router.audit.record_first(Caller(manager.node_id, PeerRole.LOCAL.value), operation)


class _Leading:
    """One run of the leader scope."""

    def __init__(self, scope: Scope, manager: ManagerContext, life: ManagerLife, term: int) -> None:
        self.term = term
        self._scope = scope
        self._manager = manager
        self._life = life
        self._cancel = trio.CancelScope()
        self._ended = trio.Event()

    async def run(self) -> None:
        """Lead until stopped. Starting fails and is retried when leadership is being lost again, or the disk refuses
        writes."""
        try:
            with self._cancel:
                while True:
                    async with self._scope.open("leader") as leader:
                        try:
                            await _tell_given_up(self._manager, self._life)
                            await run_leader(leader, self._manager, self.term)
                        except SwarmError as error:
                            log.warning("term %d: could not start to lead, trying again: %s", self.term, error.text)
                        else:
                            await _record_forced_cluster(self._manager, self._life)
                            await trio.sleep_forever()
                    await trio.sleep(LEAD_RETRY_S)
        finally:
            leave_leader(self._manager)
            self._ended.set()

    async def stop(self) -> None:
        """Cancel everything without a grace period: late proposals are refused by their term anyway."""
        self._cancel.cancel()
        await self._ended.wait()
