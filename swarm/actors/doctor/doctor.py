"""Implements the leader's `doctor` actor, which examines all nodes, probes the paths between them, and evaluates the
results.

Pure functions in `swarm/plan/doctor` select the pairs and evaluate the results. Only a limited number of nodes are
queried at a time, so that their replies never delay the leader's heartbeats. Concurrent examinations run one after
another.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from itertools import chain

import trio
from attrs import evolve

import swarm
from swarm.actors.context import ManagerContext
from swarm.actors.control.conditions import ConditionTracker
from swarm.actors.control.requests import OperatorApiActor, closing_sink
from swarm.actors.control.slices import run_in_slices
from swarm.actors.control.ssh_accounts import check_ssh_accounts
from swarm.actors.doctor.examiner import map_concurrently
from swarm.actors.doctor.node_requests import REPLY_TIMEOUT_S, examine_node
from swarm.actors.doctor.service_probes import run_service_probes
from swarm.actors.node_calls import (
    CONCURRENT_NODES_MAX,
    ask_node,
)
from swarm.actors.raft.messages import RaftStatusView
from swarm.actors.store.messages import ProposeChanges
from swarm.classes import frozen
from swarm.model.addresses.published_ports import TUNNEL_PLUGIN, has_mesh_address
from swarm.model.addresses.subnets import VXLAN_PORT
from swarm.model.features import VERSION, Feature
from swarm.model.ids import Instant, NodeId, NodeNumber, ServiceId
from swarm.model.objects import Node
from swarm.model.states import Role
from swarm.model.store.node_names import format_node_name
from swarm.model.store.view import StoreView
from swarm.plan.conditions.phrases import DISK_LOAD_COMMAND, LOG_COMMAND
from swarm.plan.doctor.address_findings import explain_missing_addresses
from swarm.plan.doctor.causes import link_findings
from swarm.plan.doctor.cluster import MemberState, check_cluster
from swarm.plan.doctor.condition_findings import convert_conditions, drop_repeated
from swarm.plan.doctor.connectivity import check_connectivity, check_manager_ports
from swarm.plan.doctor.facts import Check, ConnectivityFacts, Finding, ProbePeer, TimedNodeFacts
from swarm.plan.doctor.lingering_networks import drop_lingering_networks, drop_unused_paths
from swarm.plan.doctor.mtu_findings import check_network_mtus
from swarm.plan.doctor.node_findings import (
    ExaminedNode,
    NodeBaseline,
    check_node,
    compute_median_clock_offset_s,
    find_newest_version,
    mark_locked_managers,
)
from swarm.plan.doctor.pairs import ALL_PAIRS_NODES_MAX, count_all_pairs, select_probe_pairs
from swarm.plan.doctor.prune_findings import check_prunable_volumes
from swarm.plan.doctor.restic_findings import check_restic
from swarm.plan.doctor.route_findings import check_routes
from swarm.plan.doctor.ssh_findings import check_ssh_access
from swarm.plan.ingress.status import RouteAssessor, list_routed_services
from swarm.plan.networks.directory import get_node_address
from swarm.plan.nodes.leases import find_lease_holders
from swarm.plan.requests.lookup import find_node, require_cluster
from swarm.plan.slices import Slices
from swarm.runtime.actor import handles
from swarm.runtime.errors import SwarmError
from swarm.runtime.ref import Sink
from swarm.runtime.turn import StreamTurn
from swarm.wire.messages.doctor import ExaminationProgress, ExamineCluster, ProbeConnectivity

WRITE_TIMEOUT_S = 10.0
SLOW_COMMIT_THRESHOLD_S = 1.0
"""The commit latency, in seconds, above which the Raft log is reported as slow. A commit normally takes milliseconds."""
ITEMS_PER_CHECKPOINT = 50
"""The number of nodes or findings to process between Trio checkpoints. Processing that many takes a few milliseconds."""


@frozen
class _ConnectivityResults:
    """The results of the connectivity probes between nodes."""

    facts: Mapping[NodeId, ConnectivityFacts]
    tried: int
    """The number of node pairs that were probed."""
    all: int


class Doctor(OperatorApiActor):
    """The leader's actor that serves `ExamineCluster` requests."""

    def __init__(self, manager: ManagerContext) -> None:
        super().__init__(manager)
        self._entropy = manager.entropy
        self._examination_lock = trio.Lock()
        """The lock that serializes examinations."""

    @handles(ExamineCluster)
    def examine(self, request: ExamineCluster, turn: StreamTurn[ExaminationProgress]) -> None:
        """Stream progress updates, followed by the result."""
        scope = self._stream_in_job(turn, self._examine, request, turn.sink)
        turn.sink.on_close(scope.cancel)

    async def _examine(self, request: ExamineCluster, sink: Sink[ExaminationProgress]) -> None:
        with closing_sink(sink):
            if self._examination_lock.locked():
                sink.offer(ExaminationProgress(0, 0))
            async with self._examination_lock:
                result = await self._run_checks(request, sink)
            await sink.send(result)

    async def _run_checks(self, request: ExamineCluster, sink: Sink[ExaminationProgress]) -> ExaminationProgress:
        """Run all checks and return the result. The store view keeps changing during the examination, so each check
        uses the cluster state at the time when the nodes' replies arrive.
        """
        view = await self._read_latest_view()
        target_node = find_node(view, request.node) if request.node else None
        nodes = list(view.nodes()) if target_node is None else _select_comparison_nodes(target_node, view.nodes())
        examined = await _drop_lingering_networks(view, await self._examine_nodes(view, nodes, sink))
        connectivity = await self._probe_connectivity(examined, target_node, all_pairs=request.all_pairs)
        # A node's last task on a network may also have ended during the probes.
        examined = await _drop_lingering_networks(view, examined)
        by_id = {examined_node.node.id: examined_node for examined_node in examined}
        connectivity = evolve(
            connectivity,
            facts={id: drop_unused_paths(facts, by_id[id], by_id) for id, facts in connectivity.facts.items()},
        )
        findings = await self._evaluate_nodes(view, examined, connectivity, is_whole_cluster=target_node is None)
        used = await run_service_probes(self._manager, view, examined, self._entropy.new(), images=request.images)
        findings += used.findings
        findings += await self._evaluate_store(view, by_id)
        for it in examined:
            if isinstance(it.answer, TimedNodeFacts):
                findings += check_prunable_volumes(view, it.node.id, it.answer.facts.prunable_volumes)
        findings += check_restic(view, examined)
        if view.versions.supports(Feature.SSH_KEYS):
            silent_ids = {it.node.id for it in examined if not isinstance(it.answer, TimedNodeFacts)}
            accounts = await check_ssh_accounts(self._manager, silent_ids)
            findings += check_ssh_access({it.node: it.problem for it in accounts if it.has_answered})
        findings = [*explain_missing_addresses(findings, examined), *check_network_mtus(view, examined)]
        findings = link_findings(view, findings, examined, self._clock.now())
        write_s = 0.0
        if target_node is None:
            write_s, problems = await self._measure_commit_latency()
            findings += problems
        else:
            name = format_node_name(view, target_node.id)
            findings = [finding for finding in findings if name in (finding.node, *finding.peers)]
        count = len(nodes) if target_node is None else 1
        return ExaminationProgress(
            count, count, tuple(findings), True, connectivity.tried, connectivity.all, used.ports, used.names, write_s
        )

    async def _measure_commit_latency(self) -> tuple[float, list[Finding]]:
        """Commit an empty transaction, and return how long it took together with any findings."""
        started_at, leader = trio.current_time(), self._format_own_name()
        try:
            await self._manager.store.ask(ProposeChanges(((),)), timeout_s=WRITE_TIMEOUT_S)
        except SwarmError as error:
            return 0.0, [
                Finding(Check.LOG, f"the cluster cannot commit changes: {error.text}", DISK_LOAD_COMMAND, on=leader)
            ]
        took_s = trio.current_time() - started_at
        slow = f"committing a change takes {took_s:.1f} s: a manager's disk or the network between the managers is slow"
        return took_s, [
            Finding(Check.LOG, slow, DISK_LOAD_COMMAND, on=leader)
        ] if took_s > SLOW_COMMIT_THRESHOLD_S else []

    def _format_own_name(self) -> str:
        return format_node_name(self._local_view(), self._manager.node.node_id)

    async def _examine_nodes(
        self, view: StoreView, nodes: Sequence[Node], sink: Sink[ExaminationProgress]
    ) -> list[ExaminedNode]:
        """Examine the nodes concurrently, and return the results in the same order."""
        results: dict[NodeId, ExaminedNode] = {}
        needs_engine = any(service.spec.task.runtime_kind == "docker" for service in view.services())

        async def examine_and_record(node: Node) -> None:
            name = format_node_name(view, node.id)
            results[node.id] = ExaminedNode(
                node, name, await examine_node(self._manager, node), needs_engine=needs_engine
            )
            sink.offer(ExaminationProgress(len(results), len(nodes)))

        await map_concurrently(nodes, examine_and_record, CONCURRENT_NODES_MAX)
        return mark_locked_managers([results[node.id] for node in nodes])

    async def _probe_connectivity(
        self, examined_nodes: Sequence[ExaminedNode], target_node: Node | None, *, all_pairs: bool
    ) -> _ConnectivityResults:
        """Have the nodes probe the paths to each other, skipping pairs on the same host."""
        ends = {examined.node.id: examined for examined in examined_nodes if _can_probe_peers(examined)}
        managers = [id for id, examined in ends.items() if examined.node.role is Role.MANAGER]
        planned = select_probe_pairs(
            ends.keys(), managers, self._entropy.new(), all_pairs=all_pairs or target_node is not None
        )
        results: dict[NodeId, ConnectivityFacts] = {}
        tried: dict[NodeId, int] = {}

        async def probe_from_node(id: NodeId) -> None:
            me = ends[id]
            others = [ends[other] for other in planned[id] if target_node is None or target_node.id in (id, other)]
            others = [other for other in others if get_node_address(other.node) != get_node_address(me.node)]
            if others:
                request = ProbeConnectivity(me.node.number, tuple([_build_probe_peer(me, other) for other in others]))
                with suppress(SwarmError):  # it replied moments ago; if it is gone, the next examination reports it
                    results[id] = await ask_node(self._manager.node, id, request, timeout_s=REPLY_TIMEOUT_S)
                    tried[id] = len(others)

        await map_concurrently(ends, probe_from_node, CONCURRENT_NODES_MAX)
        count = sum(tried.values())
        machines = Counter(get_node_address(examined.node) for examined in ends.values())
        apart = count_all_pairs(len(ends)) - sum(map(count_all_pairs, machines.values()))
        return _ConnectivityResults(results, count, apart if target_node is None else count)

    async def _evaluate_nodes(
        self,
        view: StoreView,
        examined_nodes: Sequence[ExaminedNode],
        connectivity: _ConnectivityResults,
        *,
        is_whole_cluster: bool,
    ) -> list[Finding]:
        cluster, now = require_cluster(view), self._clock.now()
        norm = NodeBaseline(
            swarm.__version__,
            now,
            compute_median_clock_offset_s(examined_nodes),
            cluster.settings.autolock,
            find_lease_holders(view),
            VERSION,
        )
        norm = find_newest_version(norm, examined_nodes)
        findings: list[Finding] = []
        if is_whole_cluster:
            findings += check_cluster(
                examined_nodes, _build_member_states(await self._fetch_raft_status()), cluster, now
            )
        between = check_connectivity(examined_nodes, connectivity.facts, cluster.settings.data_path_port or VXLAN_PORT)
        for count, finding in enumerate(chain(check_manager_ports(examined_nodes), between), 1):
            findings.append(finding)
            if count % ITEMS_PER_CHECKPOINT == 0:
                await trio.lowlevel.checkpoint()
        for count, examined in enumerate(examined_nodes, 1):
            findings += check_node(examined, norm)
            if count % ITEMS_PER_CHECKPOINT == 0:
                await trio.lowlevel.checkpoint()
        return findings

    async def _evaluate_store(self, view: StoreView, examined_nodes: Mapping[NodeId, ExaminedNode]) -> list[Finding]:
        """Return the findings that need no probe. The store may change at each checkpoint."""
        now, quarantine = self._clock.now(), self._manager.aside
        findings = await run_in_slices(list_condition_findings(view, now, examined_nodes))
        for service in filter(None, (view.service(ServiceId(id)) for id in sorted(quarantine.ids))):
            text = f"service {service.spec.name}: {quarantine.describe_reason(service.id)}"
            findings.append(Finding(Check.SERVICE, text, LOG_COMMAND, on=self._format_own_name()))
        if view.routes.has_routes:
            assessor = RouteAssessor(view, now, self._manager.ingress.list_pending_nodes)
            routes = await run_in_slices(assessor.assess_services(list_routed_services(view)))
            findings += check_routes(assessor.health, routes)
        return drop_repeated(findings)  # a certificate's condition is also a problem of its routes


def list_condition_findings(
    view: StoreView, now: Instant, examined_nodes: Mapping[NodeId, ExaminedNode]
) -> Slices[list[Finding]]:
    """Return the findings for the conditions of all objects, which include all firing alerts."""
    findings: list[Finding] = []
    for objects in ConditionTracker(view, now).refresh(view, now):
        for health in objects:
            findings += convert_conditions(health, examined_nodes.get(NodeId(health.id)))
        yield
    return drop_repeated(findings)  # a failed and overdue backup has two conditions with the same text


async def _drop_lingering_networks(view: StoreView, examined_nodes: Sequence[ExaminedNode]) -> list[ExaminedNode]:
    results = []
    for count, examined in enumerate(examined_nodes, 1):
        results.append(drop_lingering_networks(view, examined))
        if count % ITEMS_PER_CHECKPOINT == 0:
            await trio.lowlevel.checkpoint()
    return results


def _select_comparison_nodes(target_node: Node, nodes: Collection[Node]) -> list[Node]:
    """Return `target_node`, followed by other nodes to compare it with. Among the other nodes, managers come first."""
    others = sorted(
        (node for node in nodes if node.id != target_node.id), key=lambda node: node.role is not Role.MANAGER
    )
    return [target_node, *others[: ALL_PAIRS_NODES_MAX - 1]]


def _can_probe_peers(examined_node: ExaminedNode) -> bool:
    """Return True if the node replied and carries container or published-port traffic to other nodes."""
    has_answered = isinstance(examined_node.answer, TimedNodeFacts) and has_mesh_address(examined_node.node.number)
    return has_answered and bool(
        examined_node.has_mesh or examined_node.networks or TUNNEL_PLUGIN in examined_node.node.description.plugins
    )


def _build_probe_peer(source: ExaminedNode, other: ExaminedNode) -> ProbePeer:
    """Return the target that `source` should use to probe `other`. The probe goes over the routing mesh if both nodes
    have it. Otherwise it goes over a shared network, or else tests only the tunnel.
    """
    if source.has_mesh and other.has_mesh:
        return ProbePeer(other.node.id, other.node.number)
    shared = source.networks & other.networks
    return ProbePeer(other.node.id, other.node.number if shared else NodeNumber(0), min(shared, default=0))


def _build_member_states(raft: RaftStatusView) -> list[MemberState]:
    return [
        MemberState(
            member.node_id,
            member.reachable,
            member.leader,
            member.learner,
            max(0, raft.last_index - member.match_index),
        )
        for member in raft.members
    ]
