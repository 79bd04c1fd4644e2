"""Decides what happens to a volume whose only node is lost. Pure.

    its tasks have surely ended there, and one waits --the newest copy is put in place--> the node with the copy is its home
                                 |
                                 +-- the lost node comes back first: its data are newer, and its tasks go there again

"Surely" takes an operator's word that the node is off, or `--on-loss copy` and tasks that a cut-off node stops itself. A node
that comes back later keeps what it has under another name before anything else may use the volume there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime

from attrs import evolve

from swarm.model.changes import Group, Update
from swarm.model.ids import Ids, Instant, NodeId
from swarm.model.objects import Home, Node, Task, Volume
from swarm.model.states import NodeState, TaskState
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import Promotion, PromotionSource
from swarm.model.volumes.mounts import volume_names
from swarm.model.volumes.replicas import Copy, LostData, OnLoss, Recovery
from swarm.plan.nodes.fencing import is_fenced
from swarm.plan.volumes.colocation import find_colocated_names, group_of
from swarm.plan.volumes.consumers import unfinished_tasks, wanted_tasks
from swarm.plan.volumes.directories import find_snapshot, node_of, writes_markers
from swarm.plan.volumes.promotion import derive_from_choice, replace_homes
from swarm.plan.volumes.readiness import find_problem
from swarm.plan.volumes.replication import common_copies, rule_of
from swarm.plan.volumes.targets import can_keep

LOST_MAX = 5
"""So many earlier losses of a volume are remembered."""


def lost_home(view: StoreView, volume: Volume) -> Home | None:
    """The volume's only home, if that node is lost or has left."""
    if len(volume.homes) != 1:
        return None
    node = node_of(view, volume.homes[0])
    return volume.homes[0] if node is None or node.status.state is NodeState.DOWN else None


def next_recovery(view: StoreView, group: Sequence[Volume], now: Instant, ids: Ids) -> Group:
    """Return the changes that begin or cancel the failover of volumes that are used together."""
    is_lost = all(lost_home(view, volume) is not None for volume in group)
    recovery = next((volume.copies.recovery for volume in group if volume.copies.recovery is not None), None)
    if recovery is not None:
        if is_lost and can_keep(view.node(recovery.node_id)):
            return ()
        return tuple([Update(evolve(volume, copies=evolve(volume.copies, recovery=None))) for volume in group])
    if not is_lost or not all(_is_free(view, volume, rule_of(group).on_loss) for volume in group):
        return ()
    if any(find_problem(view, volume) for volume in group):
        return ()  # a node may have newer data than the primary node had
    if not any(task.status.state <= TaskState.PENDING for volume in group for task in wanted_tasks(view, volume.name)):
        return ()
    copy = newest(view, group)
    return () if copy is None or is_too_old(view, group, copy) else _start_failover(view, group, copy, now, ids)


def is_too_old(view: StoreView, group: Sequence[Volume], copy: Copy) -> bool:
    """Return whether an automatic failover to this replica would lose more than the rule allows.

    The limit does not apply once an operator has fenced or removed the node: these commands show the age first.
    """
    node = node_of(view, group[0].homes[0])
    return node is not None and not is_fenced(node) and node.status.since - copy.at > rule_of(group).effective_max_age_s


def _start_failover(view: StoreView, group: Sequence[Volume], copy: Copy, now: Instant, ids: Ids) -> Group:
    has_markers = writes_markers(view.node(copy.node_id))
    changes = list[Update]()
    for volume in group:
        recovery = Recovery(copy.node_id, copy.moment, now, successor=ids.new() if has_markers else "")
        changes.append(Update(evolve(volume, copies=evolve(volume.copies, recovery=recovery))))
    return tuple(changes)


def _is_free(view: StoreView, volume: Volume, on_loss: OnLoss) -> bool:
    """Whether nothing writes to the volume where it was."""
    home = volume.homes[0]
    node = node_of(view, home)
    is_off = home.is_given_up if node is None else is_fenced(node) or on_loss is OnLoss.COPY
    return is_off and not unfinished_tasks(view, volume.name)


def delays_automatic_failover(view: StoreView, task: Task) -> bool:
    """Return whether the task mounts a volume with `--on-loss copy`.

    The record of such a task must be kept until the task has ended: it is all that tells the failover that a node which
    is only cut off may still be writing.
    """
    spec = view.spec_of(task)
    names = find_colocated_names(view, () if spec is None else volume_names(spec, task.service_id, task.slot))
    return any(volume.copies.rule.on_loss is OnLoss.COPY for volume in filter(None, map(view.volumes.named, names)))


def newest(view: StoreView, group: Sequence[Volume]) -> Copy | None:
    """The newest copy that can take the place of these volumes now."""
    waits = {lost.node_id for volume in group for lost in volume.copies.lost if not lost.is_set_aside}
    usable = [copy for copy in common_copies(group) if copy.node_id not in waits and can_keep(view.node(copy.node_id))]
    return max(usable, key=lambda copy: copy.at, default=None)


def apply_failover_report(
    view: StoreView, moment: str, target: NodeId, now: Instant, error: str = "", *, is_gone: bool = False
) -> Group:
    """The changes after a node has told that its copy is in place, or why not. Nothing if it comes late or twice.

    A copy that is gone is forgotten, so that the next newest one is tried.
    """
    changes = list[Update]()
    for volume in list(view.volumes.all()):
        copies, recovery = volume.copies, volume.copies.recovery
        if recovery is None or (recovery.moment, recovery.node_id) != (moment, target):
            continue
        kept = tuple([copy for copy in copies.kept if copy.node_id != target])
        if is_gone:
            changes.append(Update(evolve(volume, copies=evolve(copies, recovery=None, kept=kept))))
            continue
        if error:
            changes.append(Update(evolve(volume, copies=evolve(copies, recovery=evolve(recovery, error=error)))))
            continue
        changes.append(Update(_complete_failover(view, volume, recovery, now)))
    return tuple(changes)


def _complete_failover(view: StoreView, volume: Volume, recovery: Recovery, now: Instant) -> Volume:
    home = Home(recovery.node_id, node_name(view, recovery.node_id))
    if recovery.successor:
        replica = find_snapshot(volume, recovery.node_id, recovery.moment)
        generation = derive_from_choice(volume, volume.homes, replica, recovery.moment, recovery.successor)
        home = evolve(
            home, generation=generation, promotion=Promotion(PromotionSource.DIRECTORY, token=recovery.successor)
        )
    name = name_lost_volume(volume.name, now)
    lost = [
        LostData(old.node_id, old.hostname, name, token=_find_marked_token(old)) for old in volume.homes if old.node_id
    ]
    after = replace_homes(volume, (home,))
    return evolve(after, copies=evolve(after.copies, lost=(*after.copies.lost, *lost)[-LOST_MAX:]))


def _find_marked_token(home: Home) -> str:
    """Return the token that the home's directory had when its node was last heard."""
    if home.generation is None:
        return ""
    return home.generation.token if home.promotion is None else home.promotion.token


def name_lost_volume(name: str, now: Instant) -> str:
    """Return the name under which a node keeps replaced data: `pgdata.lost-2026-12-24`."""
    return f"{name}.lost-{day_of(now)}"


def set_aside(view: StoreView, name: str, target: NodeId, kept_as: str, error: str = "") -> Group:
    """The changes after a node that came back has told under which name it keeps its data. Empty if it had none."""
    volume = view.volumes.named(name)
    if volume is None:
        return ()
    lost = list[LostData]()
    for one in volume.copies.lost:
        if one.is_set_aside or not is_of(view, one, target):
            lost.append(one)
        elif error:
            lost.append(evolve(one, error=error))
        elif kept_as:
            lost.append(evolve(one, name=kept_as, is_set_aside=True, error=""))
    changed = evolve(volume, copies=evolve(volume.copies, lost=tuple(lost)))
    return () if changed == volume else (Update(changed),)


def day_of(now: Instant) -> str:
    """`2026-12-24`."""
    return f"{datetime.fromtimestamp(now, UTC):%Y-%m-%d}"


def returned(view: StoreView, volume: Volume) -> Iterable[tuple[Node, LostData]]:
    """The nodes that have come back, and what each has to set aside."""
    for one in volume.copies.lost:
        node = None if one.is_set_aside else node_of(view, one)
        if node is not None and node.status.state is NodeState.READY:
            yield node, one


def only_on(view: StoreView, node: Node) -> list[Volume]:
    """The volumes whose only data are on a node."""
    homes = ((volume, node_of(view, volume.homes[0])) for volume in view.volumes.all() if len(volume.homes) == 1)
    return [volume for volume, home in homes if home is not None and home.id == node.id]


def given_up(view: StoreView, node: Node) -> Group:
    """The changes to volumes when their node is removed by force: nobody waits for it."""
    homes = [(volume, evolve(volume.homes[0], is_given_up=True)) for volume in only_on(view, node)]
    return tuple([Update(evolve(volume, homes=(home,))) for volume, home in homes])


def fail_over_to(view: StoreView, volume: Volume, target: Node, now: Instant, ids: Ids) -> Group:
    """The changes that put the copy on `target` in the place of a volume whose node has left. Empty if that cannot be."""
    group = group_of(view, volume)
    copy = next((copy for copy in common_copies(group) if copy.node_id == target.id), None)
    has_left = all(len(one.homes) == 1 and node_of(view, one.homes[0]) is None for one in group)
    if copy is None or not has_left or not can_keep(target):
        return ()
    return _start_failover(view, group, copy, now, ids)


def is_of(view: StoreView, lost: LostData, id: NodeId) -> bool:
    """Whether this node has the data. It may have joined again under its name."""
    node = node_of(view, lost)
    return id in (lost.node_id, None if node is None else node.id)
