"""Decides what is wrong with the cluster as a whole: its managers, addresses and root. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from attrs import frozen

from swarm.ca.roots import root_key_hash, root_validity
from swarm.model.ids import Instant, NodeId
from swarm.model.objects import Cluster
from swarm.model.states import NodeState, Role
from swarm.plan.doctor.facts import Answer, Check, Finding
from swarm.plan.doctor.node_findings import Examined
from swarm.plan.doctor.phrases import DISK_LOAD, UNLOCK, typed
from swarm.plan.formatting import listed
from swarm.plan.nodes.root_rotation import has_moved

BEHIND_MAX = 1000
"""Log entries. A manager that works lags by a few."""
NODES_FOR_MORE_MANAGERS = 3
"""A cluster with fewer nodes cannot have three managers."""
ROOT_S_MIN = 90 * 86400.0
"""Before the root's end. Replacing it may take a day, and machines that are away have to join again."""


@frozen
class MemberState:
    """A manager's Raft member, as the leader sees it."""

    node_id: NodeId
    is_reachable: bool = True
    is_leader: bool = False
    is_learner: bool = False
    behind: int = 0
    """Log entries that it lacks."""


def cluster_findings(
    examined: Sequence[Examined], members: Sequence[MemberState], cluster: Cluster, now: Instant
) -> Iterator[Finding]:
    """What is wrong with the cluster, whose nodes are all in `examined`."""
    names = {one.node.id: one.name for one in examined}
    yield from _managers(examined, [member for member in members if not member.is_learner], names)
    for member in members:
        if member.is_reachable and member.behind > BEHIND_MAX:
            name = names.get(member.node_id, member.node_id)
            text = f"this manager lacks the last {member.behind:,} changes: its disk or its network is slow"
            yield Finding(Check.MANAGER_BEHIND, text, DISK_LOAD, name, on=name)
    yield from _addresses(examined)
    yield from _root(examined, cluster, now)


def _managers(
    examined: Sequence[Examined], voters: Sequence[MemberState], names: Mapping[NodeId, str]
) -> Iterator[Finding]:
    # Nodes choose their names, and remedies are pasted into shells.
    ready = [one for one in examined if one.node.status.state is NodeState.READY]
    spare = [typed(one.name) for one in ready if one.node.spec.desired_role is Role.WORKER]
    lost = [names.get(member.node_id, member.node_id) for member in voters if not member.is_reachable]
    needed, answering = len(voters) // 2 + 1, len(voters) - len(lost)
    if lost and answering <= needed:
        text = (
            f"{answering} of {len(voters)} managers answer, and {needed} are needed: if another is lost, nothing can be "
            "changed"
        )
        locked = [one.name for one in examined if one.waits_for_key and one.name in lost]
        if locked:
            yield Finding(Check.MANAGERS, f"{text}. Unlock {listed(locked)}", UNLOCK, on=locked[0])
            return
        text += f". If {listed(lost)} will not come back, replace it"
        replace = [f"swarm node promote {spare[0]}"] if spare else ["swarm token manager"]
        yield Finding(Check.MANAGERS, text, "\n".join([f"swarm node rm --force {typed(lost[0])}", *replace]))
        return
    # As the operator wants them, since nodes that were just promoted are not voters yet.
    managers = [one for one in examined if one.node.spec.desired_role is Role.MANAGER]
    if not lost and managers and len(managers) % 2 == 0:
        text = f"with {len(managers)} managers, the cluster survives no more failures than with {len(managers) - 1}"
        leaders = {member.node_id for member in voters if member.is_leader}
        follower = next(one.name for one in managers if one.node.id not in leaders)
        remedy = f"swarm node promote {spare[0]}" if spare else f"swarm node demote {typed(follower)}"
        yield Finding(Check.MANAGERS, text, remedy, is_suggestion=True)
    elif len(managers) == 1 and len(ready) >= NODES_FOR_MORE_MANAGERS:
        text = (
            "there is only one manager: without it, nothing can be changed or repaired, and its disk has the only state"
        )
        yield Finding(Check.MANAGERS, text, f"swarm node promote {' '.join(spare[:2])}", is_suggestion=True)


def _addresses(examined: Sequence[Examined]) -> Iterator[Finding]:
    """Nodes of different machines that have one address."""
    boots: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for one in examined:
        if isinstance(one.answer, Answer) and one.node.status.address and one.answer.facts.machine.boot_id:
            boots[one.node.status.address].setdefault(one.answer.facts.machine.boot_id, one.name)
    for address, machines in boots.items():
        if len(machines) > 1:
            last = [*machines.values()][-1]
            text = (
                f"{listed(list(machines.values()))} are different machines with the address {address}, so networks and "
                "published ports reach only one of them"
            )
            yield Finding(Check.ADDRESS, text, "ip -brief address", last, on=last)


def _root(examined: Sequence[Examined], cluster: Cluster, now: Instant) -> Iterator[Finding]:
    if cluster.rotation is not None:
        issuer = root_key_hash(cluster.rotation.certificate)
        behind = [one.name for one in examined if not has_moved(one.node, issuer)]
        waits = f"waits for {listed(behind)}" if behind else "is about to end"
        text = f"the cluster's root certificate is being replaced, which {waits}"
        yield Finding(Check.ROOT, text, "swarm ca show", is_suggestion=True)
    elif cluster.root_certificate and (left_s := root_validity(cluster.root_certificate).not_after - now) < ROOT_S_MIN:
        text = f"the cluster's root certificate expires in {max(0.0, left_s) / 86400:.0f} days, and all connections end with it"
        yield Finding(Check.ROOT, text, "swarm ca rotate")
