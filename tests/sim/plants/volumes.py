"""Planted bugs in where a volume's data is, and how it moves. The random stories of `--story volumes` must find them.

Most have once been in the product. Where it now has several independent defenses against one, the plant removes all of them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from attrs import evolve

from swarm.actors.volumes import node_volumes
from swarm.model.ids import NEVER
from swarm.model.specs import EXTERNAL
from swarm.model.volumes import mounts
from swarm.model.volumes.markers import DirectoryRole
from swarm.plan import restore
from swarm.plan.requests import volume_directories
from swarm.plan.scheduler import by_volume
from swarm.plan.services import jobs, slots
from swarm.plan.volumes import (
    admission,
    consumers,
    directories,
    local_state,
    migration,
    node_rules,
    placement,
    readiness,
    reconcile,
    targets,
)
from swarm.plan.volumes import restore as volume_restore
from swarm.ports.volumes import procedures

Patch = tuple[Any, Any, Any]


def everywhere(function: Callable[..., Any], replacement: Callable[..., Any]) -> list[Patch]:
    """Replace a function in all modules of the product that have imported it."""
    modules = [module for name, module in sys.modules.items() if name.startswith("swarm.") and ".testing" not in name]
    return [(one, function.__name__, replacement) for one in modules if vars(one).get(function.__name__) is function]


def admit_anywhere() -> list[Patch]:
    """The leader admits a task on whatever its node has, and does not stop one that is away from its data."""
    return [
        (admission, "_find_wait_reason", lambda *_, is_owned: ""),
        *everywhere(placement.stop_misplaced_tasks, lambda *_: []),
    ]


def ignore_markers(applies: Callable[[Any], object] = lambda volume: True) -> list[Patch]:
    """The leader believes the store about these volumes, whatever nodes report."""
    follow, find = reconcile._follow_descendant, readiness.find_problem
    return [
        (reconcile, "_follow_descendant", lambda volume, home: home if applies(volume) else follow(volume, home)),
        *everywhere(find, lambda view, volume, **more: None if applies(volume) else find(view, volume, **more)),
    ]


def data_left_behind() -> list[Patch]:
    """The scheduler does not ask where a volume is."""

    def stay_of(*arguments: Any) -> Any:
        stay = placement.stay_of(*arguments)
        return None if stay is None or stay.nodes else stay  # a move would stop each task at once, without end

    return [(by_volume, "stay_of", stay_of), *admit_anywhere()]


def hostname_is_taken_for_a_disk() -> list[Patch]:
    """A new machine with the name of a lost one counts as having its volumes."""

    def node_of(view: Any, home: Any) -> Any:
        namesakes = (node for node in view.nodes() if node.description.hostname == home.hostname)
        return view.node(home.node_id) or next(namesakes, None)

    return [*everywhere(directories.node_of, node_of), *admit_anywhere()]


def restore_trusts_the_backup() -> list[Patch]:
    """After a restore, tasks start where the backup says that their data is."""
    distrust = volume_restore._distrust
    return [
        (volume_restore, "_distrust", lambda view, volume: evolve(distrust(view, volume), verification=None)),
        *ignore_markers(),
    ]


def restore_repeats_a_move() -> list[Patch]:
    """A move in a restored backup runs again, from its stale source and over the newer data."""
    require = restore.require_verification

    def keep_moves(view: Any) -> Any:
        return tuple(
            [change for change in require(view) if not getattr(view.volumes.named(_key(change)), "move", None)]
        )

    def _key(change: Any) -> str:
        return str(change.object.id if hasattr(change, "object") else "")

    decide = node_rules.decide_displacement

    def displace(old: Any, new: Any, *, is_empty: bool) -> Any:
        decision = decide(old, new, is_empty=is_empty)
        return node_rules.Displacement.DELETE if decision is node_rules.Displacement.REFUSE else decision

    return [
        (restore, "require_verification", keep_moves),
        (procedures, "check_source", lambda *_: None),
        (node_rules, "decide_displacement", displace),
        *ignore_markers(lambda volume: volume.move),
    ]


def last_changes_are_left() -> list[Patch]:
    """The final pass of a move does not wait for the tasks to stop."""
    stop_or_copy = migration._stop_or_copy

    def step(view: Any, group: Any, writers: Any) -> Any:
        return (*stop_or_copy(view, group, ()), *(stop_or_copy(view, group, writers) if group[0].move.is_whole else ()))

    return [
        (migration, "_stop_or_copy", step),
        (procedures, "begin_last_pass", lambda storage, volume: None),
        (procedures, "supersede", _supersede_blindly),
    ]


def _supersede_blindly(storage: Any, volume: str, token: str, successor: str) -> None:
    folder = procedures._Folder(storage, volume)
    if (stored := folder.read_marker("_data")) is not None and stored.token == token:
        marker = evolve(stored.marker, role=DirectoryRole.SUPERSEDED, successor=successor)
        folder.write_marker("_data", node_rules.StoredMarker(marker))


def last_pass_has_no_deadline() -> list[Patch]:
    """A move stops its service although another container uses the volume, and then waits for that container forever."""
    build, abort = node_volumes._build_order, migration._find_reason_to_abort

    def build_order(task: Any) -> Any:
        return build(evolve(task, services=None) if hasattr(task, "services") else task)

    return [
        (node_volumes, "_build_order", build_order),
        (migration, "_find_reason_to_abort", lambda view, group, now: abort(view, group, NEVER)),
        (migration, "_compute_deadline", lambda *_: NEVER),
        (migration, "record_move_error", lambda volume, error, now: migration._with_move(volume, error=error)),
    ]


def scale_down_keeps_the_empty_volume() -> list[Patch]:
    """A service that grows and shrinks again may keep the replica that began empty."""
    return [
        *everywhere(placement.find_usable_homes, lambda view, volume: volume.homes),
        (slots, "_claim_to_data", lambda *_: slots.DataClaim.NONE),
    ]


def external_volume_ignores_its_home() -> list[Patch]:
    """A task that names a volume as external starts on any node."""
    local = mounts.local_volumes

    def local_volumes(spec: Any) -> frozenset[str]:
        found = local(spec)
        return found and found - {one.source for one in spec.task.runtime.mounts if EXTERNAL in one.options}

    return everywhere(local, local_volumes)


def failback_starts_empty() -> list[Patch]:
    """`volume update --home` accepts a node whose data is superseded or was set aside."""
    return [(volume_directories, "_has_only_old_data", lambda *_: False)]


def forgotten_volume_starts_stale() -> list[Patch]:
    """After `volume rm`, a new service adopts what a move has left on its node."""
    promote = procedures._Folder.promote_fresh

    def promote_fresh(self: Any, primary: Any, date: str, *, adopts: bool) -> None:
        if adopts and (stored := self.read_marker("_data")) and stored.marker.role is not DirectoryRole.PRIMARY:
            self.write_marker("_data", None)
            self._delete_notes()
        promote(self, primary, date, adopts=adopts)

    return [(procedures._Folder, "promote_fresh", promote_fresh)]


def drain_leaves_idle_volumes() -> list[Patch]:
    """A drain moves only the volumes of tasks that are to run."""
    find = migration.find_drain_moves

    def find_drain_moves(view: Any, aside: Any = ()) -> Any:
        return [move for move in find(view, aside) if any(consumers.wanted_tasks(view, it.name) for it in move.volumes)]

    return everywhere(find, find_drain_moves)


def rebalancing_leaves_data() -> list[Patch]:
    """Anonymous volumes and bind mounts do not count as state of the node."""
    find = local_state.local_state
    named = (local_state.StateKind.NAMED_VOLUME, local_state.StateKind.EXTERNAL_VOLUME)
    return everywhere(find, lambda spec, task=None: [state for state in find(spec, task) if state.kind in named])


def drain_kills_a_job() -> list[Patch]:
    """A drain stops a running job at once."""
    return [(jobs, "_may_finish", lambda *_: False)]


def volume_moves_to_an_unfit_node() -> list[Patch]:
    """`volume move` does not ask whether the volume's services can run on the target."""
    return [(targets.MoveTargets, "check", lambda self, volumes, target: self._check((), target))]


PLANTS: dict[Callable[[], list[Patch]], str] = {
    data_left_behind: "2",
    hostname_is_taken_for_a_disk: "21",
    restore_trusts_the_backup: "5",
    restore_repeats_a_move: "988",
    last_changes_are_left: "2",
    last_pass_has_no_deadline: "68",
    scale_down_keeps_the_empty_volume: "53",
    external_volume_ignores_its_home: "18",
    failback_starts_empty: "180",
    forgotten_volume_starts_stale: "47",
    drain_leaves_idle_volumes: "65",
    rebalancing_leaves_data: "82",
    drain_kills_a_job: "18",
    volume_moves_to_an_unfit_node: "7",
}
"""Each with a seed that has found it."""
