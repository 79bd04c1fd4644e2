"""Tests the verdict on a starting task's databases, over the history of one slot."""

from __future__ import annotations

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from swarm.executors.base import Workload
from swarm.executors.data_mounts import describe_data_mounts
from swarm.executors.database_guard import describe_task_data
from swarm.model.labels import STACK_LABEL
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, ContainerSpec, Mount, ServiceSpec, TaskSpec
from swarm.model.states import MountType
from swarm.model.volumes.contents import DirectoryContent
from swarm.model.volumes.inventory import DataCheck, DataChoice
from swarm.model.volumes.served import list_current_databases
from swarm.plan.nodes.served_databases import (
    OPEN_TIMEOUT_S,
    SETTLE_S,
    DatabaseUse,
    Outcome,
    UsedDatabase,
    identify_database,
    judge_start,
)
from swarm.plan.volumes.ledger import DataLedger

PASSES, WAITS, FAILS = Outcome.PASSES, Outcome.WAITS, Outcome.FAILS
DATA, OTHER = Mount("/pg/data", "data"), Mount("/other", "other")


def use(*paths, age_s=1.0, is_open=True, ports=(), **more):
    """Return an observation. A path with a dot is a SQLite file."""
    kinds = {True: DirectoryContent.FILES, False: DirectoryContent.POSTGRESQL}
    used = tuple(UsedDatabase(kinds["." in path], path, is_open=is_open) for path in paths)
    return DatabaseUse(used, age_s=age_s, ports=frozenset(ports), **more)


class Slot:
    """A slot on one node, whose every task has a new revision unless it is a restart."""

    def __init__(self, node="n1"):
        self.ledger, self.node, self.revision, self.service_id, self.count = DataLedger(), node, 0, "s1", 0

    def start(self, *mounts, anonymous=None, choice=DataChoice.KEEP, is_update=True, stack="", records=(), image=""):
        self.revision += is_update
        self.image = image or f"image:{self.revision}"
        self.count += 1
        labels = {STACK_LABEL: stack} if stack else {}
        spec = ServiceSpec("db", TaskSpec(ContainerSpec(self.image, mounts=mounts)), labels=labels)
        ids = f"t{self.count}", self.service_id, self.revision, 1, self.node, "host"
        self.workload = Workload(*ids, spec, is_update=is_update, data_check=DataCheck(choice, records))
        self.volumes = anonymous or {}
        self.ledger.end_tasks(self.ledger.list_running_tasks(), (), self.count)
        for entry in describe_data_mounts(self.workload, self.volumes):
            self.ledger.record_use(entry, self.workload.task_id, self.count, is_running=True)
        return self

    @property
    def task(self):
        return describe_task_data(self.workload, self.volumes, self.ledger)

    @property
    def records(self):
        return tuple(self.ledger.list_slot_records("db", 1))

    def serve(self, *paths, **more):
        self.ledger.record_databases("db", 1, self.task, use(*paths, **more))
        return self

    def judge(self, *paths, is_healthy=None, used_by_others=(), **more):
        return judge_start(self.task, use(*paths, **more), is_healthy=is_healthy, used_by_others=used_by_others).outcome


@pytest.fixture
def slot():
    return Slot().start(DATA, OTHER).serve("/pg/data")


@pytest.mark.parametrize("path", ["/pg/data/pgdata", "/layer", "/other", "/image/18"])
def test_another_database_fails_wherever_it_is(slot, path):
    slot.start(DATA, OTHER, anonymous={"/image": "a1"})
    assert (slot.judge(path), slot.judge("/pg/data"), slot.judge("/pg/data", path)) == (FAILS, PASSES, PASSES)


def test_database_is_recognized_at_another_mount_point(slot):
    slot.start(evolve(DATA, target="/pg"), OTHER)
    assert (slot.judge("/pg"), slot.judge("/pg/data")) == (PASSES, FAILS)


def test_update_must_open_the_database_in_time_unless_its_health_check_is_still_pending(slot):
    slot.start(DATA, OTHER)
    assert slot.judge(age_s=OPEN_TIMEOUT_S - 1, is_healthy=True, ports=[80]) is WAITS
    assert slot.judge(age_s=OPEN_TIMEOUT_S, is_healthy=False) is WAITS
    assert slot.judge(age_s=OPEN_TIMEOUT_S) is FAILS


@pytest.mark.parametrize("options", [{"is_update": False}, {"choice": DataChoice.RETURN}], ids=["restart", "rollback"])
def test_restart_and_rollback_need_not_open_the_database_but_may_not_replace_it(slot, options):
    slot.start(DATA, OTHER, **options)
    assert (slot.judge(), slot.judge(age_s=OPEN_TIMEOUT_S), slot.judge(ports=[80])) == (WAITS, PASSES, PASSES)
    assert slot.judge("/pg/data/new") is FAILS


@pytest.mark.parametrize(
    ("mounts", "paths"),
    [
        ([evolve(DATA, source="new")], []),
        ([evolve(DATA, subpath="new")], []),
        ([Mount("/pg", "new")], []),
        ([Mount("/pg/data", "/srv/db", MountType.BIND)], []),
        ([evolve(DATA, source="other")], []),
        ([Mount("/pg/data", "pool", MountType.CLUSTER)], []),
        ([DATA, Mount("/new", "new")], ["/new"]),
        ([evolve(DATA, target="/old"), evolve(DATA, source="new")], []),
    ],
)
def test_storage_that_the_user_has_named_passes(slot, mounts, paths):
    assert slot.start(*mounts).judge(*paths) is PASSES


def test_additional_volume_releases_nothing(slot):
    assert slot.start(DATA, Mount("/backups", "backups"), Mount("/pg", "parent")).judge("/pg/data/new") is FAILS


@pytest.mark.parametrize("mounts", [[], [Mount("/pg", "parent")]], ids=["alone", "nested"])
def test_image_may_not_move_away_from_its_anonymous_volume(mounts):
    slot = Slot().start(*mounts, anonymous={"/pg/data": "a1"}).serve("/pg/data")
    assert slot.start(*mounts).judge("/pg/18") is FAILS
    assert slot.judge(age_s=OPEN_TIMEOUT_S) is FAILS


def test_slot_returns_to_its_anonymous_volume():
    slot = Slot().start(anonymous={"/pg/data": "a1"}).serve("/pg/data").start(DATA).serve("/pg/data")
    assert slot.start(anonymous={"/pg/data": "a2"}).judge("/pg/data") is FAILS
    assert slot.start(anonymous={"/pg/data": "a1"}).judge("/pg/data") is PASSES


def test_database_that_is_gone_holds_nothing(slot):
    assert slot.start(DATA).judge("/pg/data/18", missing=frozenset({"/pg/data"})) is PASSES


def test_database_that_another_task_uses_is_not_left_behind(slot):
    others = list(map(identify_database, list_current_databases(slot.records, "s1")))
    assert slot.start(DATA).judge(ports=[80], used_by_others=others) is PASSES


def test_redis_need_not_reopen_the_snapshot_in_its_image_volume():
    snapshot = DatabaseUse((UsedDatabase(DirectoryContent.REDIS, "/data"),))
    slot = Slot().start(anonymous={"/data": "a1"})
    slot.ledger.record_databases("db", 1, slot.task, snapshot)
    assert slot.start(Mount("/data", type=MountType.TMPFS)).judge(age_s=OPEN_TIMEOUT_S, ports=[6379]) is PASSES


def test_cache_holds_nothing():
    cache = evolve(DATA, options=(ANYWHERE_VOLUME_OPTION,))
    assert Slot().start(cache).serve("/pg/data").start(cache).judge("/layer") is PASSES


def test_chosen_database_becomes_the_slots_and_only_a_rollback_returns_to_the_old_one(slot):
    assert slot.start(DATA, choice=DataChoice.ANY).judge("/pg/data/new") is PASSES
    slot.serve("/pg/data/new", age_s=OPEN_TIMEOUT_S)
    assert (slot.start(DATA).judge("/pg/data/new"), slot.judge("/pg/data")) == (PASSES, FAILS)
    assert slot.start(DATA, choice=DataChoice.RETURN).judge("/pg/data") is PASSES


@pytest.mark.parametrize(("age_s", "expected"), [(1, WAITS), (OPEN_TIMEOUT_S, PASSES)])
def test_choice_gives_a_database_up_only_once_the_task_has_run_without_it(slot, age_s, expected):
    slot.start(DATA, choice=DataChoice.ANY).serve(age_s=age_s)
    assert slot.start(DATA).judge() is expected


def test_database_follows_its_volume_to_another_node(slot):
    moved = Slot("n2")
    moved.revision = slot.revision
    assert moved.start(DATA, records=slot.records).judge("/pg/data/new") is FAILS
    moved.start(DATA, choice=DataChoice.ANY, records=slot.records).serve("/pg/data/new")
    slot.revision = moved.revision
    assert slot.start(DATA, records=(*slot.records, *moved.records)).judge("/pg/data/new") is PASSES


@pytest.mark.parametrize(("stack", "expected"), [("", PASSES), ("shop", FAILS)])
def test_only_a_stack_or_a_mount_relates_a_new_service_to_its_namesake(stack, expected):
    slot = Slot().start(anonymous={"/pg/data": "a1"}, stack=stack).serve("/pg/data")
    slot.service_id, slot.revision = "s2", 1
    assert slot.start(anonymous={"/pg": "a2"}, stack=stack, is_update=False).judge("/pg/18") is expected


def test_sqlite_file_need_not_be_opened_but_may_not_be_replaced():
    slot = Slot().start(DATA).serve("/pg/data/app.db").start(DATA)
    assert (slot.judge(), slot.judge(ports=[80]), slot.judge("/pg/data/app.db")) == (WAITS, PASSES, PASSES)
    assert (slot.judge("/pg/data/v2/app.db"), slot.judge("/layer/app.db")) == (FAILS, FAILS)
    assert (slot.judge("/pg/data/new.db"), slot.judge("/pg/data/new.db", ports=[80])) == (WAITS, FAILS)
    assert slot.judge("/pg/data/new.db", "/pg/data/app.db", ports=[80]) is PASSES
    assert slot.judge("/tmp/scratch.db", ports=[80]) is PASSES


def test_unchanged_container_may_create_any_sqlite_file():
    slot = Slot().start(DATA).serve("/pg/data/1/run.db")
    assert slot.start(DATA, image=slot.image).judge("/pg/data/2/run.db") is PASSES


def test_dated_backups_are_not_the_slots_database():
    slot = Slot().start(DATA).serve("/pg/data/2027-01-02/app.db").start(DATA)
    assert slot.judge("/pg/data/2027-01-03/app.db", ports=[80]) is PASSES


@pytest.mark.parametrize("path", ["/pg/data/queue.db", "/app/db.sqlite"])
@pytest.mark.parametrize(("was_open", "expected"), [(True, FAILS), (False, PASSES)])
def test_file_with_another_name_replaces_only_one_that_was_kept_open(path, was_open, expected):
    slot = Slot().start(DATA).serve("/pg/data/app.db", is_open=was_open).start(DATA)
    assert slot.judge(path, ports=[80]) is expected


def test_open_port_does_not_end_the_check_before_the_application_has_started():
    slot = Slot().start(DATA).serve("/pg/data/app.db").start(DATA)
    assert (slot.judge(ports=[22]), slot.judge(ports=[80], is_healthy=False)) == (WAITS, WAITS)
    routed = evolve(slot.task, routed_ports=(3000,))
    outcomes = [judge_start(routed, use(ports=[port], age_s=30), is_healthy=None).outcome for port in (80, 3000)]
    assert outcomes == [WAITS, PASSES]


def test_changed_server_is_watched_until_it_listens_even_outside_an_update(slot):
    assert slot.start(DATA, OTHER, is_update=False).judge(age_s=SETTLE_S) is PASSES
    assert slot.start(DATA, OTHER, is_update=False, image="changed").judge(age_s=SETTLE_S) is WAITS


def test_tool_that_was_once_seen_in_a_database_need_not_open_it(slot):
    assert slot.serve().start(DATA, OTHER).judge(age_s=SETTLE_S) is PASSES


@pytest.mark.parametrize("cover", [{"anonymous": {"/pg/data": "a1"}}, {}], ids=["image's volume", "tmpfs"])
def test_database_that_a_mount_hides_is_not_gone(cover):
    parent, tmpfs = Mount("/pg", "parent"), [] if cover else [Mount("/pg/data", type=MountType.TMPFS)]
    slot = Slot().start(parent).serve("/pg/data").start(parent, *tmpfs, **cover)
    hidden = frozenset({"/pg/data"})
    assert (slot.judge("/pg/data", missing=hidden), slot.judge(missing=hidden, age_s=OPEN_TIMEOUT_S)) == (FAILS, FAILS)


PATHS = st.sampled_from(["/pg/data", "/pg/data/a", "/pg/data/b", "/other", "/layer", "/image"])


@given(st.lists(st.tuples(PATHS, st.booleans(), st.sampled_from([1, OPEN_TIMEOUT_S])), max_size=8))
def test_slot_keeps_exactly_the_database_that_was_chosen_last(steps):
    def start(**options):
        return slot.start(DATA, OTHER, anonymous={"/image": "a1"}, **options)

    slot = Slot()
    start().serve(chosen := "/pg/data")
    for path, says_yes, age_s in steps:
        says_yes = says_yes and path != "/layer"
        outcome = start(choice=DataChoice.ANY if says_yes else DataChoice.KEEP).judge(path)
        assert outcome is (PASSES if says_yes or path == chosen else FAILS)
        if outcome is PASSES:
            slot.serve(chosen := path, age_s=age_s)
