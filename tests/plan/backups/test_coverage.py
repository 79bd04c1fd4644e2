"""Tests which volumes are backed up as services gain and lose mounts and slots."""

from __future__ import annotations

from attrs import evolve

from swarm.model.backups.policy import KEEP_ALL, BackupPolicy
from swarm.model.changes import Update
from swarm.plan.backups.groups import list_covered_volumes, preview_ended_backups, warn_about_ended_backups
from swarm.plan.requests.volumes import remove_volumes
from swarm.plan.slices import run_to_completion
from tests.plan.backups.planner_world import DAY_S, make_planner_world
from tests.plan.backups.test_health import make_service
from tests.plan.backups.test_restores import mounting
from tests.plan.backups.world import BackupWorld


def test_only_volumes_that_lose_their_cover_get_a_warning():
    world = BackupWorld()
    world.start_on("w1", mounting("data", "logs", "files"))
    assert list_covered_volumes(world.store, world.service("db")) == []
    world.add_target()
    world.set_policy()
    covered = list_covered_volumes(world.store, world.service("db"))
    change = (Update(evolve(world.service("db"), spec=mounting("data", "logs"))),)
    previewed = run_to_completion(preview_ended_backups(world.store.dump(), world.store.version, change, covered))
    assert warn_about_ended_backups(world.store, covered) == []
    world.declare(mounting("data", "logs"))
    assert warn_about_ended_backups(world.store, covered) == previewed
    assert [text.split()[1] for text in warn_about_ended_backups(world.store, covered)] == ["files"]


def test_slot_that_is_added_by_scaling_inherits_the_policy_of_its_mount():
    world = make_planner_world()
    world.remove("db")
    world.create(make_service("a{{.Task.Slot}}", "b{{.Task.Slot}}"))
    world.run()
    world.set_policy("a1", "0 3 * * *", KEEP_ALL)

    def scale(replicas):
        world.scale(replicas, "db")
        world.pass_time(600)

    now = world.now
    scale(2)
    assert (world.volume("a2").backup, world.volume("b2").backup) == (
        BackupPolicy("offsite", "0 3 * * *", KEEP_ALL, since=now, keeps_before=now),
        None,
    )
    world.work_for(DAY_S)
    assert world.store.backups.list_backups(world.repository("a2", "b2").id)

    # A volume that exists keeps its settings. A removed one is new, although its data is still on the node.
    world.commit(Update(evolve(world.volume("a2"), backup=None)))
    scale(1)
    scale(2)
    assert world.volume("a2").backup is None
    scale(1)
    world.apply(remove_volumes(world.store, ["a2", "b2"], now=world.now)[1])
    scale(2)
    assert world.volume("a2").backup.keep == KEEP_ALL
