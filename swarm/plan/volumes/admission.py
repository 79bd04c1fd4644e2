"""Decides whether a task may start on the directories that its node has just scanned. Pure.

This is where "a task starts only on the newest data" is enforced. The scheduler's choice of a node is only a forecast.
"""

from __future__ import annotations

from collections.abc import Iterable

from attrs import evolve, frozen

from swarm.model.changes import Change, Group
from swarm.model.ids import Ids, Instant
from swarm.model.objects import Home, Node, Task, Volume
from swarm.model.store.node_names import node_name
from swarm.model.store.view import StoreView
from swarm.model.volumes.markers import Directory, DirectoryRole, Promotion, PromotionSource, start_generation
from swarm.model.volumes.mounts import owned_volumes, volume_names
from swarm.plan.formatting import listed
from swarm.plan.volumes.consumers import unfinished_tasks
from swarm.plan.volumes.directories import find_directory, has_reported, is_replaced, is_unmanaged, store_volume
from swarm.plan.volumes.placement import describe_transition, find_usable_homes, may_grow
from swarm.plan.volumes.readiness import check_verification, find_problem, find_unreported_nodes
from swarm.plan.volumes.reconcile import create_unlisted, reconcile, replace_directories


@frozen
class Decision:
    """The task may proceed once `changes` are committed, if it has no reason to wait and no promotion is pending."""

    changes: Group = ()
    wait_reason: str = ""
    promotions: tuple[tuple[str, Home], ...] = ()
    """Volume names, each with the home on the task's node whose promotion must be carried out first."""


def admit_task(
    view: StoreView, node: Node, task: Task, scanned: Iterable[Directory], now: Instant, ids: Ids, *, is_starting: bool
) -> Decision:
    """Apply the node's scan, record volumes that are used for the first time, and decide on the task."""
    spec = view.spec_of(task)
    if spec is None or not task.is_live or not task.is_on_node:
        return Decision(wait_reason="the managers no longer want this task")
    if not has_reported(node):
        return Decision(wait_reason=f"node {node_name(view, node.id)} has not reported its volumes yet")
    scanned, owned = list(scanned), owned_volumes(spec)
    reports: list[Change] = []
    claims: list[Change] = []
    reasons: list[str] = []
    promotions: list[tuple[str, Home]] = []
    for name, source in volume_names(spec, task.service_id, task.slot).items():
        stored = view.volumes.named(name)
        volume = replace_directories(
            stored or create_unlisted(name, now), node.id, [it for it in scanned if it.volume == name]
        )
        volume = reconcile(view, volume, now, ids)
        reports += store_volume(stored, volume)
        reason = _find_wait_reason(view, volume, node, is_owned=source in owned)
        if not reason and source in owned and node.id not in volume.nodes:
            volume = _add_home(view, volume, node, ids, is_starting=is_starting)
        claims += store_volume(stored, volume)
        reasons += filter(None, [reason])
        promotions += [(name, home) for home in volume.homes if home.node_id == node.id and home.promotion]
    if reasons:  # a task that waits for one volume must not bind its other volumes to this node
        return Decision(tuple(reports), "; ".join(reasons))
    return Decision(tuple(claims), promotions=tuple(promotions))


def _find_wait_reason(view: StoreView, volume: Volume, node: Node, *, is_owned: bool) -> str:
    if transition := describe_transition(view, volume):
        return transition
    if not volume.homes or (not is_owned and is_unmanaged(volume)):
        return _check_first_use(view, volume, node, is_owned=is_owned)
    usable = find_usable_homes(view, volume)
    home = next((home for home in usable if home.node_id == node.id), None)
    if problem := find_problem(view, volume, only_on=home):
        return "; ".join(filter(None, (problem.text, problem.remedy)))
    if home is not None:
        return _check_promotion(view, volume, home)
    if not is_owned or not may_grow(view, volume):
        return f"volume {volume.name} is on {listed([home.hostname for home in usable])}"
    if volume.move is not None:  # a move has one source, and replaces what its target has
        return f"volume {volume.name} is moving; another replica can begin its own data afterwards"
    if any(one.node_id == node.id and not one.is_set_aside for one in volume.copies.lost):
        return f"volume {volume.name} has older data on this node, which is being set aside"
    return ""


def _check_first_use(view: StoreView, volume: Volume, node: Node, *, is_owned: bool) -> str:
    if unreported := find_unreported_nodes(view):
        names = listed(sorted(node_name(view, one.id) for one in unreported))
        return (
            f"volume {volume.name} may have been created after the restored backup: waiting for a report from {names}"
        )
    directory = find_directory(volume, node.id)
    if is_owned or directory is None:
        return ""
    # The cluster does not manage this external volume, but must not hand it out if it is only a remnant.
    marker = directory.marker
    is_stale = marker.generation is not None and is_replaced(volume, marker.generation)
    has_other_data = any(one.node_id == node.id and not one.is_mounted_path for one in volume.directories)
    if (
        is_stale
        or marker.role in (DirectoryRole.SUPERSEDED, DirectoryRole.INCOMING)
        or (directory.is_empty and has_other_data)
    ):
        remedy = f"`swarm volume update {volume.name} --home NODE` names the node that has the data"
        return f"external volume {volume.name} has only old data or replicas on this node; {remedy}"
    return ""


def _check_promotion(view: StoreView, volume: Volume, home: Home) -> str:
    if is_promotion_due(view, volume, home) or home.promotion is None:
        return ""
    return f"volume {volume.name} is being replaced, and an earlier task still uses it"


def is_promotion_due(view: StoreView, volume: Volume, home: Home) -> bool:
    """Return whether the home's node should carry out a promotion now. One that swaps the data waits for tasks to stop."""
    promotion = home.promotion
    if promotion is None or check_verification(view, volume) is not None:
        return False
    if promotion.source is not PromotionSource.EMPTY and not promotion.location:
        return True
    return not any(task.node_id == home.node_id and not task.is_live for task in unfinished_tasks(view, volume.name))


def _add_home(view: StoreView, volume: Volume, node: Node, ids: Ids, *, is_starting: bool) -> Volume:
    """Record the first use of a volume on this node."""
    directory = find_directory(volume, node.id)
    role, generation = (None, None) if directory is None else (directory.marker.role, directory.marker.generation)
    # Leftovers are set aside before the container is created, so that the engine fills the volume from the image.
    if not is_starting and role in (None, DirectoryRole.UNMARKED, DirectoryRole.OPAQUE):
        return volume
    home = Home(node.id, node_name(view, node.id), is_extra=bool(volume.homes))
    # After `swarm volume rm`, data of another volume id is that of a former extra replica, or of an even earlier removal.
    is_unrelated = generation is not None and volume.removed_id not in ("", generation.volume_id)
    is_usable = generation is not None and not is_unrelated and not is_replaced(volume, generation)
    if role is DirectoryRole.PRIMARY and is_usable:
        home = evolve(home, generation=generation)
    elif role is not DirectoryRole.OPAQUE:
        source = PromotionSource.EMPTY if role is DirectoryRole.PRIMARY else PromotionSource.NEW
        home = evolve(home, generation=start_generation(ids.new()), promotion=Promotion(source))
    return evolve(volume, homes=(*volume.homes, home), is_unlisted=False, removed_id="")
