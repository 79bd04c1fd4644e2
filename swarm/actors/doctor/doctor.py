"""The actor `doctor`, on the leader: has all nodes examined, then the ways between them, and judges the answers.

Pure functions pick the pairs and judge (`swarm/plan/doctor`). A limited number of nodes is asked at a time, so that the
answers never keep the leader from heartbeats. A second operator waits until the first examination is done.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from itertools import chain

import trio
from attrs import frozen

import swarm
from swarm.actors.context import ManagerContext
from swarm.actors.control.requests import OperatorsActor, ending
from swarm.actors.doctor.examiner import ask_all
from swarm.actors.doctor.node_requests import NODES_AT_ONCE, ask, examine
from swarm.actors.doctor.service_probes import used_services
from swarm.actors.raft.messages import RaftStatusView
from swarm.actors.store.messages import ProposeChanges
from swarm.model.addresses.published_ports import TUNNEL_PLUGIN, has_mesh_address
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.ids import NodeId, NodeNumber
from swarm.model.objects import Node, Volume
from swarm.model.states import Role
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.csi import DriverVolume
from swarm.plan.doctor.access_findings import find_excess_privileges
from swarm.plan.doctor.cluster import MemberState, cluster_findings
from swarm.plan.doctor.connectivity import manager_findings, way_findings
from swarm.plan.doctor.facts import Answer, Check, Finding, Partner, WayFacts
from swarm.plan.doctor.node_findings import Examined, Norm, node_findings, usual_clock_s, with_locked
from swarm.plan.doctor.pairs import WHOLE_MAX, count_all, pairs
from swarm.plan.doctor.phrases import DISK_LOAD
from swarm.plan.doctor.volume_findings import volume_findings, wait_findings
from swarm.plan.networks.directory import address_of
from swarm.plan.nodes.leases import holders
from swarm.plan.requests.lookup import find_node, the_cluster
from swarm.runtime.actor import on
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.doctor import Examination, ExamineCluster, RelayWays, TryWays

WRITE_S_MAX = 10.0
WRITE_S_SLOW = 1.0
"""A change takes milliseconds."""
SLICE = 50
"""Nodes or findings that are dealt with at a time, which takes a few milliseconds."""


@frozen
class _Ways:
    """The tried ways between nodes."""

    facts: Mapping[NodeId, WayFacts]
    tried: int
    """Pairs."""
    all: int


class Doctor(OperatorsActor):
    """Serves `ExamineCluster`."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._entropy = manager.entropy
        self._turn = trio.Lock()
        """Held during an examination."""

    @on(ExamineCluster)
    def examine(self, request: ExamineCluster, turn: StreamTurn[Examination]) -> None:
        """Stream the progress, then the result."""
        scope = self._tell_in_job(turn, self._examine, request, turn.sink)
        turn.sink.on_close(scope.cancel)

    async def _examine(self, request: ExamineCluster, sink: Sink[Examination]) -> None:
        with ending(sink):
            if self._turn.locked():
                sink.offer(Examination(0, 0))
            async with self._turn:
                result = await self._result(request, sink)
            await sink.send(result)

    async def _result(self, request: ExamineCluster, sink: Sink[Examination]) -> Examination:
        """The view moves on meanwhile, so each check judges the state that is newest when its answers come."""
        view = await self._barrier()
        one = find_node(view, request.node) if request.node else None
        nodes = list(view.nodes()) if one is None else _with_others(one, view.nodes())
        examined = await self._examine_all(view, nodes, sink)
        ways = await self._try_ways(examined, one, whole=request.all_pairs)
        findings = await self._judge(view, examined, ways, is_whole=one is None)
        used = await used_services(self._manager, view, examined, self._entropy.new(), images=request.images)
        findings += used.findings
        findings += await self._judge_objects(view)
        write_s = 0.0
        if one is None:
            write_s, problems = await self._try_log()
            findings += problems
        else:
            name = node_name(view, one.id)
            findings = [finding for finding in findings if name in (finding.node, *finding.peers)]
        count = len(nodes) if one is None else 1
        return Examination(count, count, tuple(findings), True, ways.tried, ways.all, used.ports, used.names, write_s)

    async def _try_log(self) -> tuple[float, list[Finding]]:
        """How long a change that changes nothing takes to be committed, and what is wrong with that."""
        began = trio.current_time()
        try:
            await self._manager.store.ask(ProposeChanges(((),)), timeout_s=WRITE_S_MAX)
        except SwarmError as error:
            return 0.0, [Finding(Check.LOG, f"nothing can be changed: {error.text}", DISK_LOAD)]
        took_s = trio.current_time() - began
        slow = (
            f"a change takes {took_s:.1f} s to be written on most managers: a disk or the network between them is slow"
        )
        return took_s, [Finding(Check.LOG, slow, DISK_LOAD)] if took_s > WRITE_S_SLOW else []

    async def _examine_all(self, view: StoreView, nodes: Sequence[Node], sink: Sink[Examination]) -> list[Examined]:
        """The nodes with their answers, in the same order."""
        found: dict[NodeId, Examined] = {}
        needs_engine = any(service.spec.task.runtime_kind == "docker" for service in view.services())

        async def examined(node: Node) -> None:
            name = node_name(view, node.id)
            found[node.id] = Examined(node, name, await examine(self._manager, node), needs_engine=needs_engine)
            sink.offer(Examination(len(found), len(nodes)))

        await ask_all(nodes, examined, NODES_AT_ONCE)
        return with_locked([found[node.id] for node in nodes])

    async def _try_ways(self, examined: Sequence[Examined], one: Node | None, *, whole: bool) -> _Ways:
        """Have the nodes try the ways to each other. Those of one machine need none."""
        ends = {each.node.id: each for each in examined if _has_ways(each)}
        managers = [id for id, each in ends.items() if each.node.role is Role.MANAGER]
        planned = pairs(ends.keys(), managers, self._entropy.new(), whole=whole or one is not None)
        found: dict[NodeId, WayFacts] = {}
        tried: dict[NodeId, int] = {}

        async def try_from(id: NodeId) -> None:
            me = ends[id]
            others = [ends[other] for other in planned[id] if one is None or one.id in (id, other)]
            others = [other for other in others if address_of(other.node) != address_of(me.node)]
            if others:
                request = TryWays(me.node.number, tuple([_partner(me, other) for other in others]))
                with suppress(SwarmError):  # it answered a moment ago; the next examination names it if it is gone
                    found[id] = await ask(self._manager, me.node, request, RelayWays(id, request))
                    tried[id] = len(others)

        await ask_all(ends, try_from, NODES_AT_ONCE)
        count = sum(tried.values())
        machines = Counter(address_of(each.node) for each in ends.values())
        apart = count_all(len(ends)) - sum(map(count_all, machines.values()))
        return _Ways(found, count, apart if one is None else count)

    async def _judge(
        self, view: StoreView, examined: Sequence[Examined], ways: _Ways, *, is_whole: bool
    ) -> list[Finding]:
        cluster, now = the_cluster(view), self._clock.now()
        norm = Norm(swarm.__version__, now, usual_clock_s(examined), cluster.settings.autolock, holders(view))
        found: list[Finding] = []
        if is_whole:
            found += cluster_findings(examined, _members(await self._raft_status()), cluster, now)
        between = way_findings(examined, ways.facts, cluster.settings.data_path_port or VXLAN_PORT)
        for count, finding in enumerate(chain(manager_findings(examined), between), 1):
            found.append(finding)
            if count % SLICE == 0:
                await trio.lowlevel.checkpoint()
        for count, each in enumerate(examined, 1):
            found += node_findings(each, norm)
            if count % SLICE == 0:
                await trio.lowlevel.checkpoint()
        return found

    async def _judge_objects(self, view: StoreView) -> list[Finding]:
        """Return the findings about volumes, then those about services. Both may change at each checkpoint."""
        found: list[Finding] = []
        troubled: set[str] = set()
        volumes: list[Volume | DriverVolume] = [*view.volumes.all(), *view.volumes.of_drivers.all()]
        for count, volume in enumerate(volumes, 1):
            if own := volume_findings(view, volume, self._clock.now()):
                found += own
                troubled.add(volume.id)
            if count % SLICE == 0:
                await trio.lowlevel.checkpoint()
        for count, service in enumerate(list(view.services()), 1):
            found += wait_findings(view, service, troubled, self._clock.now())
            found += find_excess_privileges(view, service)
            if count % SLICE == 0:
                await trio.lowlevel.checkpoint()
        return found


def _with_others(one: Node, nodes: Collection[Node]) -> list[Node]:
    """The node, and some others to compare it with: managers first."""
    others = sorted((node for node in nodes if node.id != one.id), key=lambda node: node.role is not Role.MANAGER)
    return [one, *others[: WHOLE_MAX - 1]]


def _has_ways(examined: Examined) -> bool:
    """Whether containers or published ports of the node reach other nodes."""
    has_answered = isinstance(examined.answer, Answer) and has_mesh_address(examined.node.number)
    return has_answered and bool(
        examined.has_mesh or examined.networks or TUNNEL_PLUGIN in examined.node.description.plugins
    )


def _partner(me: Examined, other: Examined) -> Partner:
    """The other node, and by what the way to it is tried."""
    if me.has_mesh and other.has_mesh:
        return Partner(other.node.id, other.node.number)
    shared = me.networks & other.networks
    return Partner(other.node.id, other.node.number if shared else NodeNumber(0), min(shared, default=0))


def _members(raft: RaftStatusView) -> list[MemberState]:
    return [
        MemberState(one.node_id, one.reachable, one.leader, one.learner, max(0, raft.last_index - one.match_index))
        for one in raft.members
    ]
