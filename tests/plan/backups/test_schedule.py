"""Tests the validation of schedules, and the times at which backups are due and overdue."""

from __future__ import annotations

import pytest

from swarm.model.rules.backup_policies import find_schedule_problem
from swarm.plan.backups import schedule
from swarm.plan.backups.groups import list_backup_groups
from tests.plan.backups.planner_world import DAY_S, HOUR_S, PlannerWorld, make_planner_world
from tests.plan.backups.world import TARGET


@pytest.mark.parametrize("text", ["", "H 3 * * *", "@daily", "CRON_TZ=Europe/Berlin 0 3 * * H"])
def test_valid_schedule_is_accepted(text):
    assert find_schedule_problem(text) == ""


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("daily", "has 1 fields"),
        ("0 0 30 2 *", "never fires"),
        ("TZ=Mars/Base 0 3 * * *", "not in the tz database"),
        ("0," * 300 + "0 * * * *", "longer than"),
        ("@every 6h", "neither seconds nor @every"),
        ("* 0 3 * * *", "neither seconds nor @every"),
    ],
    ids=range(6),
)
def test_invalid_schedule_is_rejected(text, error):
    assert error in find_schedule_problem(text)


def test_times_depend_on_the_zone_and_the_repository():
    assert schedule.find_next_time("CRON_TZ=Asia/Tokyo 0 12 * * *", "r", DAY_S) == DAY_S + 3 * HOUR_S
    assert len({schedule.find_next_time("H 3 * * *", f"offsite/volumes/{it}", 0) for it in "abcdef"}) > 1


def test_backup_is_overdue_an_hour_after_its_time_unless_its_first_attempt_is_running():
    world = make_planner_world("0 3 * * *")
    (group,) = list_backup_groups(world.store)
    due_at = schedule.find_group_due_time(world.store, group)
    assert schedule.find_group_overdue_time(world.store, group) == due_at + HOUR_S
    world.pass_time(due_at + 2 * HOUR_S - world.now)
    assert schedule.find_group_overdue_time(world.store, group) > world.now
    world.fail(world.find_running().id)
    assert schedule.find_group_overdue_time(world.store, group) == due_at + HOUR_S
    world.work_for(HOUR_S)
    assert schedule.find_group_overdue_time(world.store, group) == due_at + DAY_S + HOUR_S


def test_no_backup_is_expected_without_data_or_on_a_read_only_target():
    world = PlannerWorld()
    world.add_target(cluster_schedule="@hourly")
    world.set_policy()
    assert schedule.find_group_overdue_time(world.store, *list_backup_groups(world.store)) is None
    assert schedule.find_cluster_overdue_time(world.store, world.store.backups.get_target(TARGET)) == world.now + HOUR_S
    world.change_target(is_read_only=True)
    world.start_on("w1")
    assert schedule.find_group_overdue_time(world.store, *list_backup_groups(world.store)) is None
    assert schedule.find_cluster_overdue_time(world.store, world.store.backups.get_target(TARGET)) is None
