"""Checks the cluster as a whole: its managers, node addresses and root certificate. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from swarm.ca.roots import hash_root_key, parse_root_validity
from swarm.classes import frozen
from swarm.model.failover_delay import DELAY_LABEL, RAISED_DELAY_S
from swarm.model.holds import FINALIZE_COMMAND, describe_hold
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster
from swarm.model.states import NodeState, Role
from swarm.model.text.quantities import pluralize
from swarm.plan.conditions.phrases import DISK_LOAD_COMMAND, START_COMMAND, UNLOCK_COMMAND, quote_for_shell
from swarm.plan.doctor.facts import Check, Finding, TimedNodeFacts
from swarm.plan.doctor.node_findings import ExaminedNode
from swarm.plan.formatting import format_list
from swarm.plan.nodes.root_rotation import has_rotated_certificate

MANAGER_LAG_ENTRIES_MAX = 1000
"""The number of Raft log entries by which a manager may lag before it is reported. A healthy manager lags by only a few."""
MANAGER_SUGGESTION_NODES_MIN = 3
"""The minimum number of nodes at which the doctor suggests adding managers. A smaller cluster cannot have three managers."""
ROOT_VALIDITY_MIN_S = 90 * 86400.0
"""The minimum remaining validity of the root certificate, in seconds. The doctor reports a certificate that expires
sooner, because a root rotation may take a day and offline nodes have to rejoin.
"""


@frozen
class MemberState:
    """The state of a manager's Raft member, as seen by the leader."""

    node_id: NodeId
    is_reachable: bool = True
    is_leader: bool = False
    is_learner: bool = False
    behind: int = 0
    """The number of log entries by which the member lags behind the leader."""


def check_cluster(
    examined_nodes: Sequence[ExaminedNode], members: Sequence[MemberState], cluster: Cluster, now: Instant
) -> Iterator[Finding]:
    """Yield the cluster-wide findings. `examined_nodes` must include every node."""
    names = {examined.node.id: examined.name for examined in examined_nodes}
    yield from _check_managers(examined_nodes, [member for member in members if not member.is_learner], names)
    for member in members:
        if member.is_reachable and member.behind > MANAGER_LAG_ENTRIES_MAX:
            name = names.get(member.node_id, member.node_id)
            text = f"this manager is {member.behind:,} changes behind the leader: its disk or network is slow"
            yield Finding(Check.MANAGER_BEHIND, text, DISK_LOAD_COMMAND, name, on=name)
    yield from _check_duplicate_addresses(examined_nodes)
    yield from _check_root_certificate(examined_nodes, cluster, now)
    yield from _check_hold(examined_nodes)
    yield from _check_failover_delay(examined_nodes, cluster)


def _check_failover_delay(examined_nodes: Sequence[ExaminedNode], cluster: Cluster) -> Iterator[Finding]:
    """Yield a finding if an upgrade has raised the failover delay, and has not restored it."""
    former = next(filter(None, (it.node.spec.labels.get(DELAY_LABEL) for it in examined_nodes)), "")
    if former and cluster.settings.replace_after_s == RAISED_DELAY_S:
        text = (
            f"`swarm cluster upgrade` has not finished, so the tasks of a lost node are replaced only after "
            f"{RAISED_DELAY_S / 60:g} minutes. Run it again, or restore the delay"
        )
        yield Finding(Check.STATE, text, f"swarm cluster update --replace-after {quote_for_shell(former)}")


def _check_hold(examined_nodes: Sequence[ExaminedNode]) -> Iterator[Finding]:
    """Yield one finding for all held nodes."""
    versions = {it.name: it.node.description.version for it in examined_nodes if it.node.description.is_held}
    if not versions:
        return
    is_everywhere = len(versions) == len(examined_nodes)
    subject = "the upgrade" if is_everywhere else f"the upgrade of {format_list(sorted(versions))}"
    text = f"{subject} is {describe_hold(min(versions.values()))}"
    yield Finding(Check.HOLD, text, FINALIZE_COMMAND, is_suggestion=True)


def _check_managers(
    examined_nodes: Sequence[ExaminedNode], voters: Sequence[MemberState], names: Mapping[NodeId, str]
) -> Iterator[Finding]:
    # Quote the names: nodes choose their own, and remedies are pasted into shells.
    ready = [examined for examined in examined_nodes if examined.node.status.state is NodeState.READY]
    spare = [quote_for_shell(examined.name) for examined in ready if examined.node.spec.desired_role is Role.WORKER]
    lost = [names.get(member.node_id, member.node_id) for member in voters if not member.is_reachable]
    needed, answering = len(voters) // 2 + 1, len(voters) - len(lost)
    if lost and answering <= needed:
        text = (
            f"{answering} of {len(voters)} managers are reachable, and {needed} are needed for a quorum: if "
            "another one fails, no changes can be made"
        )
        locked = [examined.name for examined in examined_nodes if examined.waits_for_key and examined.name in lost]
        if locked:
            text, remedy, on = f"{text}. Unlock {format_list(locked)}", UNLOCK_COMMAND, locked[0]
        else:
            remedy, on = f"swarm status || {START_COMMAND}", lost[0]
        yield Finding(Check.MANAGERS, text, remedy, on=on, peers=tuple(lost))
        return
    # Count by desired role, since nodes that were just promoted are not voters yet.
    managers = [examined for examined in examined_nodes if examined.node.spec.desired_role is Role.MANAGER]
    if not lost and managers and len(managers) % 2 == 0:
        text = f"with {len(managers)} managers, the cluster tolerates no more failures than with {len(managers) - 1}"
        leaders = {member.node_id for member in voters if member.is_leader}
        follower = next(manager.name for manager in managers if manager.node.id not in leaders)
        remedy = f"swarm node promote {spare[0]}" if spare else f"swarm node demote {quote_for_shell(follower)}"
        yield Finding(Check.MANAGERS, text, remedy, is_suggestion=True)
    elif len(managers) == 1 and len(ready) >= MANAGER_SUGGESTION_NODES_MIN:
        text = (
            "there is only one manager: if it fails, nothing can be changed or repaired, and its disk holds "
            "the only copy of the cluster state"
        )
        yield Finding(Check.MANAGERS, text, f"swarm node promote {' '.join(spare[:2])}", is_suggestion=True)


def _check_duplicate_addresses(examined_nodes: Sequence[ExaminedNode]) -> Iterator[Finding]:
    """Yield a finding for each address that is shared by nodes on different hosts."""
    boots: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for examined in examined_nodes:
        if (
            isinstance(examined.answer, TimedNodeFacts)
            and examined.node.status.address
            and examined.answer.facts.machine.boot_id
        ):
            boots[examined.node.status.address].setdefault(examined.answer.facts.machine.boot_id, examined.name)
    for address, machines in boots.items():
        if len(machines) > 1:
            last = [*machines.values()][-1]
            text = (
                f"{format_list(list(machines.values()))} are different hosts with the same address {address}, so networks and "
                "published ports reach only one of them"
            )
            yield Finding(Check.ADDRESS, text, "ip -brief address", last, on=last)


def _check_root_certificate(
    examined_nodes: Sequence[ExaminedNode], cluster: Cluster, now: Instant
) -> Iterator[Finding]:
    if cluster.rotation is not None:
        issuer = hash_root_key(cluster.rotation.certificate)
        behind = [examined.name for examined in examined_nodes if not has_rotated_certificate(examined.node, issuer)]
        rotation_status = f"is waiting for {format_list(behind)}" if behind else "is about to finish"
        text = f"the rotation of the cluster's root certificate {rotation_status}"
        yield Finding(Check.ROOT, text, "swarm ca show", is_suggestion=True)
    elif (
        cluster.root_certificate
        and (remaining_s := parse_root_validity(cluster.root_certificate).not_after - now) < ROOT_VALIDITY_MIN_S
    ):
        text = (
            f"the cluster's root certificate expires in {pluralize(round(max(0.0, remaining_s) / 86400), 'day')}, after "
            "which all connections will fail"
        )
        yield Finding(Check.ROOT, text, "swarm ca rotate")
