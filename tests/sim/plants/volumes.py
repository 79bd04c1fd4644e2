"""Defines planted bugs in volume placement and volume moves.

Most of these bugs once existed in the product. Where the product now has several independent defenses against a bug,
the plant removes all of them.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from attrs import evolve

from swarm.actors.volumes import node_volumes
from swarm.model.ids import NEVER
from swarm.model.specs import EXTERNAL_VOLUME_OPTION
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
    ties,
)
from swarm.plan.volumes import restore as volume_restore
from swarm.ports.volumes import procedures
from swarm.testing.faults import WorldAction
from tests.sim.plants import volume_stories

Patch = tuple[Any, Any, Any]


def patch_everywhere(function: Callable[..., Any], replacement: Callable[..., Any]) -> list[Patch]:
    """Return patches that replace a function in every product module that has imported it."""
    modules = [module for name, module in sys.modules.items() if name.startswith("swarm.") and ".testing" not in name]
    return [(one, function.__name__, replacement) for one in modules if vars(one).get(function.__name__) is function]


def admit_anywhere() -> list[Patch]:
    """The leader admits a task regardless of the data on its node, and does not stop a task that runs on a node without
    its data.
    """
    return [
        (admission, "_find_wait_reason", lambda *_, is_owned, is_replica: ""),
        *patch_everywhere(placement.stop_misplaced_tasks, lambda *_: []),
    ]


def ignore_markers(applies: Callable[[Any], object] = lambda volume: True) -> list[Patch]:
    """The leader trusts the store for the volumes that `applies` selects, and ignores the nodes' reports."""
    follow, find = reconcile._advance_to_newest_generation, readiness.find_volume_problem
    return [
        (
            reconcile,
            "_advance_to_newest_generation",
            lambda volume, home: home if applies(volume) else follow(volume, home),
        ),
        *patch_everywhere(find, lambda view, volume, **more: None if applies(volume) else find(view, volume, **more)),
    ]


def data_left_behind() -> list[Patch]:
    """The scheduler ignores which node has a volume."""

    def stay_of(*arguments: Any) -> Any:
        stay = placement.compute_volume_affinity(*arguments)
        # otherwise a move would stop every task immediately, forever
        return None if stay is None or stay.nodes else stay

    return [(by_volume, "compute_volume_affinity", stay_of), *admit_anywhere()]


def hostname_is_taken_for_a_disk() -> list[Patch]:
    """A new machine with the hostname of a lost one is assumed to have its volumes."""

    def node_of(view: Any, home: Any) -> Any:
        namesakes = (node for node in view.nodes() if node.description.hostname == home.hostname)
        return view.node(home.node_id) or next(namesakes, None)

    return [*patch_everywhere(directories.find_data_node, node_of), *admit_anywhere()]


def restore_trusts_the_backup() -> list[Patch]:
    """After a restore, tasks start where the backup says that their data is."""
    distrust = volume_restore._mark_unverified
    return [
        (volume_restore, "_mark_unverified", lambda view, volume: evolve(distrust(view, volume), verification=None)),
        *ignore_markers(),
    ]


def restore_repeats_a_move() -> list[Patch]:
    """A move in a restored backup runs again, from its stale source and over the newer data."""
    require = restore.mark_restored_volumes_unverified

    def keep_moves(view: Any) -> Any:
        return tuple(
            [change for change in require(view) if not getattr(view.volumes.get_by_name(_key(change)), "move", None)]
        )

    def _key(change: Any) -> str:
        return str(change.object.id if hasattr(change, "object") else "")

    decide = node_rules.choose_displaced_data_action

    def displace(old: Any, new: Any, *, is_empty: bool) -> Any:
        decision = decide(old, new, is_empty=is_empty)
        return node_rules.DisplacedDataAction.DELETE if decision is node_rules.DisplacedDataAction.REFUSE else decision

    return [
        (restore, "mark_restored_volumes_unverified", keep_moves),
        (procedures, "check_send_source", lambda *_: None),
        (node_rules, "choose_displaced_data_action", displace),
        *ignore_markers(lambda volume: volume.move),
    ]


def last_changes_are_left() -> list[Patch]:
    """The final pass of a move does not wait for the tasks to stop."""
    stop_or_copy = migration._stop_writers_or_start_final_copy

    def step(view: Any, group: Any, writers: Any) -> Any:
        return (*stop_or_copy(view, group, ()), *(stop_or_copy(view, group, writers) if group[0].move.is_whole else ()))

    return [
        (migration, "_stop_writers_or_start_final_copy", step),
        (procedures, "start_final_pass", lambda storage, volume: None),
        (procedures, "supersede", _supersede_blindly),
    ]


def _supersede_blindly(storage: Any, volume: str, token: str, successor: str) -> None:
    folder = procedures._VolumeFolder(storage, volume)
    if (stored := folder.read_marker("_data")) is not None and stored.token == token:
        marker = evolve(stored.marker, role=DirectoryRole.SUPERSEDED, successor=successor)
        folder.write_marker("_data", node_rules.StoredMarker(marker))


def last_pass_has_no_deadline() -> list[Patch]:
    """A move stops its service although another container uses the volume, and then waits for that container forever."""
    build, abort = node_volumes._build_transfer_request, migration._find_move_abort_reason

    def build_order(task: Any) -> Any:
        return build(evolve(task, services=None) if hasattr(task, "services") else task)

    return [
        (node_volumes, "_build_transfer_request", build_order),
        (migration, "_find_move_abort_reason", lambda view, group, now: abort(view, group, NEVER)),
        (migration, "_compute_deadline", lambda *_: NEVER),
        (migration, "record_move_error", lambda volume, error, now: migration._update_move(volume, error=error)),
    ]


def scale_down_keeps_the_empty_volume() -> list[Patch]:
    """A service that is scaled up and then down may keep the replica that started with an empty volume."""
    return [
        *patch_everywhere(placement.find_usable_primaries, lambda view, volume: volume.homes),
        (slots, "_compute_data_claim", lambda *_: slots.OriginalDataClaim.NONE),
    ]


def external_volume_ignores_its_home() -> list[Patch]:
    """A task that mounts a volume as external starts on any node."""
    local = mounts.find_local_volumes

    def local_volumes(spec: Any) -> frozenset[str]:
        found = local(spec)
        return found and found - {
            one.source for one in spec.task.runtime.mounts if EXTERNAL_VOLUME_OPTION in one.options
        }

    return [*patch_everywhere(local, local_volumes), (ties.TieFinder, "list_ties", lambda *_, **__: [])]


def failback_starts_empty() -> list[Patch]:
    """`volume update --home` accepts a node whose data is superseded or quarantined."""
    return [
        (volume_directories, "_has_only_stale_data", lambda *_: False),
        (volume_directories, "_require_data_on_chosen_nodes", lambda *_: None),
    ]


def forgotten_volume_starts_stale() -> list[Patch]:
    """After `volume rm`, a new service adopts the stale data that a move left on its node."""
    promote = procedures._VolumeFolder.promote_fresh

    def promote_fresh(self: Any, primary: Any, date: str, *, adopt_existing: bool) -> None:
        if adopt_existing and (stored := self.read_marker("_data")) and stored.marker.role is not DirectoryRole.PRIMARY:
            self.write_marker("_data", None)
            self._delete_notes()
        promote(self, primary, date, adopt_existing=adopt_existing)

    return [(procedures._VolumeFolder, "promote_fresh", promote_fresh)]


def drain_leaves_idle_volumes() -> list[Patch]:
    """A drain moves only the volumes of tasks whose desired state is running."""
    find = migration.find_drain_moves

    def find_drain_moves(view: Any, aside: Any = ()) -> Any:
        return [
            move
            for move in find(view, aside)
            if any(consumers.find_desired_consumers(view, it.name) for it in move.volumes)
        ]

    return patch_everywhere(find, find_drain_moves)


def rebalancing_leaves_data() -> list[Patch]:
    """Anonymous volumes and bind mounts are not considered node-local state."""
    find = local_state.list_local_state
    named = (local_state.LocalStateKind.NAMED_VOLUME, local_state.LocalStateKind.EXTERNAL_VOLUME)
    return [
        *patch_everywhere(find, lambda spec, task=None: [state for state in find(spec, task) if state.kind in named]),
        (ties.TieFinder, "list_ties", lambda *_, **__: []),
    ]


def drain_kills_a_job() -> list[Patch]:
    """A drain stops a running job at once."""
    return [(jobs, "_may_finish_during_drain", lambda *_: False)]


def volume_moves_to_an_unfit_node() -> list[Patch]:
    """`volume move` does not check whether the volume's services can run on the target node."""
    return [(targets.MoveTargets, "check", lambda self, volumes, target: self._check_target_for_services((), target))]


PLANTS: dict[Callable[[], list[Patch]], str | WorldAction] = {
    data_left_behind: "2",
    hostname_is_taken_for_a_disk: "21",
    restore_trusts_the_backup: "12",
    restore_repeats_a_move: volume_stories.restore_backup_taken_during_move,
    last_changes_are_left: "2",
    last_pass_has_no_deadline: volume_stories.move_volume_in_use,
    scale_down_keeps_the_empty_volume: volume_stories.scale_down_while_original_is_away,
    external_volume_ignores_its_home: volume_stories.mount_volume_as_external,
    failback_starts_empty: volume_stories.fail_over_and_back,
    forgotten_volume_starts_stale: volume_stories.redeploy_on_former_node,
    drain_leaves_idle_volumes: volume_stories.drain_idle_volume,
    rebalancing_leaves_data: volume_stories.rebalance_bind_mounts,
    drain_kills_a_job: volume_stories.drain_beside_running_job,
    volume_moves_to_an_unfit_node: "7",
}
"""The planted bugs, each with a scripted scenario or a seed of `--story volumes` that has found it."""
