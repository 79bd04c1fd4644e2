"""Plants bugs at run time in order to test the tests. Every plant must be found; a missed one reveals a gap in the
checkers.

    pytest tests/sim/plants -m stories               find every plant
    python -m tests.sim --plant double-slot --log    replay one plant

A plant is a list of (object, attribute or key, replacement) tuples. The production code is unaware of plants.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count, islice
from typing import Any

from attrs import evolve

from swarm.testing.world import SimulationResult
from tests.careless.simulated_backups import BackupsStory
from tests.careless.simulated_site import ReleasesStory, UploadsStory
from tests.sim.elections import elect_with_stale_follower, elections, kill_leader_after_commit, read_from_deposed_leader
from tests.sim.intruder import admits_anybody, believes_whoever_forwards, intruder
from tests.sim.never_twice import never_twice
from tests.sim.plants import (
    backups,
    careless_backups,
    copies,
    drivers,
    exec_processes,
    field,
    files,
    harm,
    holds,
    images,
    ingress,
    interruptions,
    late,
    leases,
    locks,
    log_loss,
    members,
    mesh,
    placement,
    raft,
    rebalancing,
    releases,
    roots,
    scaling,
    served_databases,
    sidecars,
    state,
    tasks,
    tunnels,
    workloads,
    writers,
)
from tests.sim.plants import volumes as volume_plants
from tests.sim.runner import VOLUMES, Setting
from tests.sim.storm.member_storm import MemberStorm
from tests.sim.storm.volume_storm import draw_theme
from tests.sim.test_lease_terms import partition_while_terms_change

Patch = tuple[Any, Any, Any]
SEEDS_MAX = 200
"""The maximum number of seeds to try per plant.

All plants need far fewer. The margin exists because every change to the product changes the scenario that a seed
generates.
"""
GENERAL_SETTING = Setting(3, 2, 1.0)
VOLUME_SETTING = Setting(1, 3, 1.0, story=VOLUMES)
OUTDATED = ("AttributeError", "NameError", "TypeError")
"""The exceptions that a plant raises when the code that it patches has changed. They do not count as finding the bug."""


PLANTS: dict[str, Callable[[], list[Patch]]] = {
    function.__name__.replace("_", "-"): function
    for function in (
        *raft.PLANTS, *tasks.PLANTS, admits_anybody, believes_whoever_forwards, *files.PLANTS, *late.PLANTS,
        *placement.PLANTS, *state.PLANTS, *field.PLANTS, *log_loss.PLANTS, *mesh.PLANTS, *roots.PLANTS, *locks.PLANTS,
        *tunnels.PLANTS, *scaling.PLANTS, *leases.PLANTS, *leases.WHILE_CUT_OFF, *leases.WITHOUT_GUARD,
        *rebalancing.PLANTS, *images.PLANTS, *ingress.PLANTS,
        *volume_plants.PLANTS, *copies.PLANTS, *backups.PLANTS, *sidecars.PLANTS, *drivers.PLANTS,
        *workloads.ORDER_PLANTS, *workloads.SCHEDULE_PLANTS, *exec_processes.PLANTS, *writers.PLANTS,
        *releases.PLANTS, *careless_backups.PLANTS, *interruptions.PLANTS, *holds.PLANTS, *harm.PLANTS,
        *served_databases.PLANTS, *members.PLANTS,
    )
}  # fmt: skip

_VOLUME_PLANTS = {bug.__name__.replace("_", "-"): it for bug, it in (volume_plants.PLANTS | copies.PLANTS).items()}
_BACKUP_PLANTS = {bug.__name__.replace("_", "-"): it for bug, it in backups.PLANTS.items()}

STORIES = {
    **{name: story for name, story in (_VOLUME_PLANTS | _BACKUP_PLANTS).items() if not isinstance(story, str)},
    **dict.fromkeys(("admits-anybody", "believes-whoever-forwards", "removed-is-admitted"), intruder),
    **dict.fromkeys(("newcomer-forgotten", "late-user-gets-old-content"), files.create_services_during_rotation),
    "rotation-forgets-a-service": files.create_services_during_rotation,
    "file-for-any-node": files.request_secret_from_every_node,
    "version-number-used-again": files.recreate_secret,
    "files-not-fetched-again": files.lose_power_before_task_start,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in images.PLANTS), images.prune_images_under_faults),
    **dict.fromkeys(("restart-history-lost", "restarted-without-delay"), late.exhaust_restarts_across_leaders),
    **dict.fromkeys(
        ("lost-tail-not-noticed", "lossy-member-votes", "comes-back-without-asking-all"), log_loss.lose_log_tail
    ),
    "leader-is-not-believed": log_loss.roll_back_manager_disk,
    "starts-without-asking-all": log_loss.restart_all_with_stale_disk,
    "way-back-forgotten": late.scale_during_bad_update,
    **dict.fromkeys(("stopped-task-keeps-its-port", "packet-tables-keep-old-places"), mesh.scale_published_service),
    **dict.fromkeys(("old-key-withdrawn-early", "tunnels-end-with-a-restart"), tunnels.rotate_tunnel_keys),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in ingress.PLANTS), ingress.restart_and_exclude_ingress_node),
    "root-dropped-too-early": roots.rotate_root_under_faults,
    **dict.fromkeys(
        (it.__name__.replace("_", "-") for it in roots.WHILE_ONE_IS_AWAY),
        roots.rotate_root_with_absent_worker,
    ),
    "only-the-guard-kills": leases.partition_without_guard,
    "orphan-kept": tasks.remove_service_while_worker_loses_records,
    "votes-twice": elections,
    **dict.fromkeys(
        (
            "data-key-forgotten-early",
            "data-key-never-replaced",
            "new-lock-not-followed",
            "demoted-keeps-its-lock",
        ),
        locks.rotate_unlock_key_under_crashes,
    ),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in sidecars.PLANTS), sidecars.behind_a_vpn),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in drivers.PLANTS), drivers.one_disk),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in writers.PLANTS), writers.start_two_servers),
    **dict.fromkeys(
        (it.__name__.replace("_", "-") for it in served_databases.PLANTS),
        served_databases.release_image_that_moves_data,
    ),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in releases.PLANTS), ReleasesStory()),
    "new-version-skips-its-trial": ReleasesStory(releases=16),  # ships every kind of version
    "failed-release-leaves-the-site-down": UploadsStory(),
    **{bug.__name__.replace("_", "-"): BackupsStory(steps=steps) for bug, steps in careless_backups.PLANTS.items()},
    **{
        bug.__name__.replace("_", "-"): story
        for bug, story in (interruptions.PLANTS | holds.PLANTS | harm.PLANTS).items()
    },
    **dict.fromkeys((it.__name__.replace("_", "-") for it in members.PLANTS), MemberStorm(3, 1, 4.0)),
    "any-controller-will-do": drivers.one_node_local_disk,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in exec_processes.PLANTS), exec_processes.exec_in_each_slot),
    "job-runs-all-at-once": placement.fail_job_task,
    "done-is-run-again": placement.drain_during_job,
    "paused-counts-as-drained": placement.pause_busy_node,
    "item-given-twice": placement.scale_service_with_named_resource,
    "host-port-given-twice": placement.scale_service_with_host_port,
    "limit-per-node-ignored": placement.scale_beyond_node_limit,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in rebalancing.PLANTS), rebalancing.rebalance_onto_late_node),
    "successor-does-not-wait": never_twice,
    "leader-ignores-terms": never_twice,
    "shorter-lease-counts-at-once": partition_while_terms_change,
    "new-leader-trusts-silence": leases.partition_leader,
    "drain-starts-first": leases.drain_holder,
    **dict.fromkeys((it.__name__.replace("_", "-") for it in leases.WHILE_CUT_OFF), leases.partition_during_prepare),
    **dict.fromkeys((it.__name__.replace("_", "-") for it in scaling.PLANTS), scaling.autoscale_under_faults),
    **dict.fromkeys(
        (it.__name__.replace("_", "-") for it in workloads.ORDER_PLANTS), workloads.start_services_in_order
    ),
    **dict.fromkeys(
        (it.__name__.replace("_", "-") for it in workloads.SCHEDULE_PLANTS), workloads.run_cron_job_under_faults
    ),
    "snapshot-leaves-the-deleted": state.remove_service_while_manager_down,
    **dict.fromkeys(("commits-an-older-term", "read-before-own-entry"), kill_leader_after_commit),
    "votes-for-old-logs": elect_with_stale_follower,
    **dict.fromkeys(("read-without-round", "read-without-barrier"), read_from_deposed_leader),
}
"""Dedicated scenarios for the plants that random scenarios trigger rarely or never."""
VOLUME_SEEDS = {name: seed for name, seed in _VOLUME_PLANTS.items() if isinstance(seed, str)}
"""The plants for the random volume scenarios, each with a seed that has found it."""
BACKUP_SEEDS = {name: seed for name, seed in _BACKUP_PLANTS.items() if isinstance(seed, str)}
"""The same for the plants that need the feature `volume-backups`."""
KNOWN_SEEDS = {
    **VOLUME_SEEDS,
    **BACKUP_SEEDS,
    "assignment-out-of-order": "3",
    "certificate-keeps-its-role": "4",
    "changes-two-members-at-once": "3",
    "comes-back-without-asking-all": "10",
    "data-left-behind": "4",
    "demoted-member-stays": "3",
    "drain-ignored": "2",
    "drain-ignores-other-members": "2",
    "exit-lost": "4",
    "failed-counts-as-done": "9",
    "failed-release-leaves-the-site-down": "3",
    "file-for-ended-task": "9",
    "freed-room-unnoticed": "1",
    "hostname-is-taken-for-a-disk": "40",
    "last-changes-are-left": "2",
    "late-user-gets-old-content": "19",
    "leader-ignores-terms": "2",
    "log-not-flushed": "2",
    "lost-node-stays-ready": "2",
    "new-version-skips-its-trial": "2",
    "newest-version-given": "1",
    "next-node-does-not-wait": "3",
    "nodes-not-awaited": "2",
    "old-key-withdrawn-early": "3",
    "old-records-are-believed": "2",
    "old-task-is-not-counted": "2",
    "open-requests-are-not-awaited": "2",
    "other-label-ignored": "9",
    "replaced-too-early": "1",
    "reservations-forgotten": "5",
    "restore-trusts-the-backup": "2",
    "restored-keeps-old-managers": "4",
    "retention-spans-lineages": "3",
    "running-is-taken-for-serving": "7",
    "slot-forgotten": "5",
    "stale-leader-writes": "4",
    "stale-write-is-taken": "3",
    "starts-without-asking-all": "6",
    "unknown-told-as-not-made": "2",
    "votes-twice": "2",
}
"""The seed that is tried first for a plant. The default is 1."""


@contextmanager
def plant_bug(name: str) -> Iterator[None]:
    """Plant the named bug for the duration of the context."""
    undo: list[Callable[[], None]] = []
    try:
        for target, key, replacement in PLANTS[name]():
            if isinstance(target, dict):
                before = target[key]
                undo.append(lambda target=target, key=key, before=before: target.__setitem__(key, before))
                target[key] = replacement
            else:
                before = target.__dict__[key]
                undo.append(lambda target=target, key=key, before=before: setattr(target, key, before))
                setattr(target, key, replacement)
        yield
    finally:
        for one in reversed(undo):
            one()


def list_seeds(name: str) -> list[str]:
    """Return the seeds to try for a plant, beginning with the known one."""
    known = KNOWN_SEEDS.get(name, "1")
    others = (seed for seed in map(str, count(1)) if seed != known)
    if name in VOLUME_SEEDS:  # most other themes lack the actions that a rare bug needs
        others = (seed for seed in others if draw_theme(seed) == draw_theme(known))
    return [known, *islice(others, SEEDS_MAX - 1)]


def get_setting(name: str) -> Setting:
    """Return the setting in which a plant is searched for."""
    if name in BACKUP_SEEDS:
        return evolve(VOLUME_SETTING, features="volume-backups")
    return VOLUME_SETTING if name in VOLUME_SEEDS else GENERAL_SETTING


def find_plant(name: str, setting: Setting, seeds: Sequence[str]) -> SimulationResult:
    """Return the outcome of the first seed that exposes a plant. Raise `AssertionError` if none does.

    Without the plant, the same seed must pass up to the same virtual time.
    """
    story = STORIES.get(name)
    for seed in seeds:
        with plant_bug(name):
            outcome = setting.run(seed, story)
        if outcome.violations:
            violation = outcome.violations[0]
            assert not any(error in violation for error in OUTDATED), f"{name} no longer fits the code: {violation}"
            others = setting.run(seed, story, until_s=outcome.virtual_s).violations
            assert not others, f"seed {seed} fails without {name}, too: {others[0]}"
            return outcome
    raise AssertionError(f"{name} was not found in {len(seeds)} seeds")
