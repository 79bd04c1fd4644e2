"""Tests the requests about backup targets, policies and backups, and what a deployer may do with them."""

from __future__ import annotations

import pytest
from attrs import evolve

from swarm.actors.control.user_permissions import authorize_message
from swarm.model.backups.operations import OperationKind
from swarm.model.backups.policy import DEFAULT_RETENTION, DEFAULT_SCHEDULE, KEEP_ALL, BackupPolicy, Retention
from swarm.model.backups.targets import TargetConnection, build_volume_repository_path
from swarm.model.changes import Update
from swarm.model.errors import ErrorCode, SwarmError
from swarm.model.features import Feature
from swarm.model.specs import ANYWHERE_VOLUME_OPTION, CsiVolumeSpec, Mount, NodeDescription
from swarm.model.states import Role
from swarm.plan.backups.operations import fail_operation, queue_operation
from swarm.plan.log_descriptions import describe_log_entry
from swarm.plan.requests import backup_policies, backup_targets, backup_views
from swarm.plan.requests.authorization import authorize_changes
from swarm.plan.requests.csi_volumes import create_csi_volume
from swarm.plan.requests.nodes import update_node
from swarm.plan.requests.transactions import check_manager_versions
from swarm.plan.requests.volumes import remove_volumes
from swarm.wire.messages.backup_jobs import FollowBackupOperation
from swarm.wire.messages.backups import (
    AddBackupTarget,
    BackUpVolume,
    ListVolumeBackups,
    RemoveBackupTarget,
    SetBackupPolicy,
    StartTargetOperations,
    UpdateBackupTarget,
)
from tests.plan.backups.world import TARGET, BackupWorld
from tests.plan.members import RAFT_MEMBER
from tests.plan.requests.deployers import ADMIN, ANNA, DEPLOYER, Cluster, build
from tests.plan.requests.world import NOW

KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "canary-key"}
ADD = AddBackupTarget(TARGET, TargetConnection("s3:https://s3.example/shop", KEYS), "canary-password")
CHECK, PRUNE, SYNC = OperationKind.CHECK, OperationKind.PRUNE, OperationKind.SYNC


def refuse(function, *args, **options) -> str:
    with pytest.raises(SwarmError) as refusal:
        function(*args, **options)
    assert "canary" not in f"{refusal.value.text} {refusal.value.details}"
    return refusal.value.text


class RequestWorld(BackupWorld):
    """A world that commits the transactions of requests. It starts with one target."""

    def __init__(self):
        super().__init__()
        self.add()

    def _commit_result(self, result):
        value, transaction = result
        self.apply(transaction)
        return value

    def add(self, **fields):
        return self._commit_result(backup_targets.add_target(self.store, evolve(ADD, **fields), self.now))

    def update(self, **fields):
        return self._commit_result(
            backup_targets.update_target(self.store, UpdateBackupTarget(TARGET, **fields), self.now)
        )

    def remove(self):
        return self._commit_result(backup_targets.remove_target(self.store, TARGET))

    def start(self, kind, *volumes):
        result = backup_targets.start_target_operations(self.store, TARGET, kind, volumes, "me", self.now, self.ids)
        return [operation.repository.partition("/")[2] for operation in self._commit_result(result)]

    def request_policy(self, *fields, name="data", **options):
        self.apply(backup_policies.set_backup_policy(self.store, SetBackupPolicy(name, *fields, **options), self.now))
        return self.volume(name).backup

    def back_up(self):
        return self._commit_result(backup_policies.back_up_volume(self.store, "data", "me", self.now, self.ids))


@pytest.fixture
def world():
    return RequestWorld()


# --- targets -----------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"name": "s3:https://id:canary@host/b"}, "a target's name must"),
        ({"name": TARGET}, "already exists"),
        ({"password": ""}, "the password must"),
        ({"connection": TargetConnection("s3:https://s3.example/b")}, "needs --env-file"),
        ({"connection": evolve(ADD.connection, url="s3:s3.example/shop/inner")}, "offsite already writes"),
        ({"cluster_schedule": "often"}, "schedule"),
        ({"check_schedule": "often"}, "schedule"),
        ({"cluster_keep": Retention(daily=-1)}, "not a retention rule"),
    ],
    ids=range(8),
)
def test_invalid_target_is_refused(world, fields, error):
    assert error in refuse(world.add, **{"name": "other", "connection": TargetConnection("/mnt/b"), **fields})


def test_number_of_targets_is_limited(world):
    for number in range(1, backup_targets.TARGETS_MAX):
        world.add(name=f"t{number}", is_read_only=True)
    assert "at most" in refuse(world.add, name="more", password="", plan_only=True)


def test_older_manager_blocks_targets_and_policies(cluster):
    cluster.node(
        "m2",
        role=Role.MANAGER,
        manager=RAFT_MEMBER,
        description=NodeDescription(hostname="m2", version=Feature.BACKUPS - 1),
    )
    for transaction in (
        backup_targets.add_target(cluster.store, evolve(ADD, name="other", is_read_only=True), NOW)[1],
        backup_policies.set_backup_policy(cluster.store, SetBackupPolicy("data", TARGET, may_create=True), NOW),
    ):
        assert "manager m2 runs an older version" in refuse(check_manager_versions, cluster.store, transaction)


def test_dry_run_needs_no_password(world):
    assert world.add(name="other", connection=TargetConnection("/mnt/b"), password="", plan_only=True).password == ""


def test_only_one_target_of_a_location_is_writable(world):
    world.update(is_read_only=True)
    world.add(name="other")
    assert "other already writes" in refuse(world.update, is_read_only=False)


def test_location_belongs_to_the_cluster_with_the_newest_backup(world):
    target, tags = world.store.backups.get_target(TARGET), [{}, {"cluster": "new"}, {"cluster": "old"}]
    backup_targets.refuse_foreign_location(target, "new", tags)
    backup_targets.refuse_foreign_location(target, "old", [])
    backup_targets.refuse_foreign_location(evolve(target, is_read_only=True), "old", tags)
    assert "another cluster" in refuse(backup_targets.refuse_foreign_location, target, "old", tags)


def test_update_changes_only_what_it_names(world):
    before, keys = world.store.backups.get_target(TARGET), {**KEYS, "AWS_ACCESS_KEY_ID": "new"}
    assert world.update() is before
    expected = evolve(before, connection=evolve(before.connection, environment=keys), check_schedule="")
    assert world.update(environment=keys, check_schedule="") == expected
    assert "needs --env-file" in refuse(world.update, environment={})


def test_backups_in_an_added_or_claimed_location_expire_only_after_an_explicit_rule(world):
    assert world.add(name="other", connection=TargetConnection("/mnt/b")).keeps_before == world.now
    assert world.update(cluster_keep=Retention(last=1), is_read_only=True).keeps_before == 0
    assert world.update(is_read_only=False).keeps_before == 0
    world.update(is_read_only=True)
    assert world.update(is_read_only=False, force=True).keeps_before == world.now
    assert world.update(check_schedule="").keeps_before == world.now
    assert world.update(cluster_keep=Retention(last=1)).keeps_before == 0


def test_moved_target_drops_foreign_credentials_and_is_scanned(world):
    world.add_backup("aaaa", 1.0)
    assert world.update(url="/mnt/b/").connection == TargetConnection("/mnt/b")
    assert world.repository().needs_sync


def test_target_is_not_removed_while_it_is_in_use(world):
    world.request_policy(TARGET, may_create=True)
    assert "used by volume data" in refuse(world.remove)
    world.request_policy("")
    world.queue(OperationKind.RESTORE_VOLUMES)
    assert "a restore" in refuse(world.remove)


def test_name_is_not_reused_until_the_catalog_of_a_removed_target_is_gone(world):
    world.add_backup("aaaa", 1.0)
    assert world.remove().name == TARGET and not world.store.backups.list_targets()
    assert "still being removed" in refuse(world.add)


def test_check_covers_the_repositories_that_have_backups(world):
    assert "no backups to check" in refuse(world.start, CHECK)
    world.add_backup("aaaa", 1.0, path="cluster")
    world.add_backup("bbbb", 1.0, "data", "wal")
    world.queue(SYNC, "empty")
    group = build_volume_repository_path(["data", "wal"])
    assert world.start(CHECK) == ["cluster", group]
    assert world.start(CHECK, "wal") == [group]
    assert "no backup of volume empty" in refuse(world.start, CHECK, "wal", "empty")
    assert len(world.store.backups.list_operations()) == 3, "the second request joined the first"


def test_prune_skips_damaged_repositories_and_those_that_keep_everything(world):
    assert "nothing to prune" in refuse(world.start, PRUNE)
    for name in ("data", "damaged", "kept", "first-upload-failed"):
        world.request_policy(TARGET, name=name, keep=KEEP_ALL if name == "kept" else None, may_create=True)
    for name in ("data", "damaged", "kept", "without-policy"):
        world.add_backup("aaaa", 1.0, name)
    for kind, name in ((CHECK, "damaged"), (OperationKind.BACK_UP_VOLUMES, "first-upload-failed")):
        operation = world.store.backups.get_operation(world.queue(kind, name))
        world.apply(fail_operation(world.store, operation, "error", world.now))
    assert world.start(PRUNE) == [build_volume_repository_path([name]) for name in ("data", "first-upload-failed")]


def test_read_only_target_can_only_be_scanned(world):
    assert world.start(OperationKind.BACK_UP_CLUSTER) == ["cluster"]
    world.update(is_read_only=True)
    for kind in (CHECK, PRUNE, OperationKind.BACK_UP_CLUSTER):
        assert "read-only" in refuse(world.start, kind)
    assert "cannot be requested" in refuse(world.start, OperationKind.FORGET)
    assert "not a valid volume name" in refuse(world.start, SYNC, "../cluster")
    (path,) = world.start(SYNC, "wal", "data", "wal")
    assert world.repository("data", "wal").volumes == ("data", "wal")
    assert world.start(SYNC) == ["cluster", path]


def test_journal_does_not_print_the_secrets_of_a_target(world):
    """`swarm log` prints these lines."""
    request = UpdateBackupTarget(TARGET, environment=dict.fromkeys(KEYS, "canary-new"))
    for plan in (
        lambda: backup_targets.update_target(world.store, request, world.now),
        lambda: backup_targets.remove_target(world.store, TARGET),
        lambda: backup_targets.add_target(world.store, ADD, world.now),
    ):
        _, events = world.store.apply([plan()[1]], world.store.version + 1)
        text = " ".join(describe_log_entry(world.store, events, world.now))
        assert TARGET in text and "canary" not in text


def test_target_view_has_the_catalog_and_no_secret(world):
    world.request_policy(TARGET, may_create=True)
    world.add_backup("aaaa", 1.0)
    world.add_backup("bbbb", 2.0)
    world.queue(path="cluster")
    view = backup_views.build_target_view(world.store, world.store.backups.get_target(TARGET))
    assert [(it.backup_count, it.latest and it.latest.snapshot) for it in view.repositories] == [(0, None), (2, "bbbb")]
    assert (view.volumes, view.variables) == (("data",), tuple(KEYS))
    assert "canary" not in repr([view, ADD, UpdateBackupTarget(TARGET, "canary", KEYS, "canary")])


# --- policies and backups ----------------------------------------------------------------------------------------------
def test_policy_is_merged_and_restarts_only_with_a_new_schedule(world):
    assert "no volume" in refuse(world.request_policy, TARGET)
    assert "has no backup target" in refuse(world.request_policy, keep=KEEP_ALL, may_create=True)
    first = world.request_policy(TARGET, may_create=True)
    assert first == BackupPolicy(TARGET, DEFAULT_SCHEDULE, DEFAULT_RETENTION, world.now, world.now)
    world.pass_time(60)
    assert world.request_policy(keep=KEEP_ALL) == evolve(first, keep=KEEP_ALL, keeps_before=0)
    assert world.request_policy(schedule="") == BackupPolicy(TARGET, "", KEEP_ALL, world.now)
    assert world.request_policy("") is None


def test_policy_needs_a_writable_target_unless_it_already_names_it(world):
    assert "no backup target 'nope'" in refuse(world.request_policy, "nope", may_create=True)
    assert "with this name" in refuse(world.request_policy, "s3:id:canary@host/b", may_create=True)
    assert "not a valid volume name" in refuse(world.request_policy, TARGET, name="a b", may_create=True)
    world.request_policy(TARGET, may_create=True)
    world.update(is_read_only=True)
    world.request_policy(TARGET, "@daily")
    assert "read-only" in refuse(world.request_policy, TARGET, name="other", may_create=True)


def test_backup_joins_only_an_operation_that_has_captured_nothing(world):
    world.request_policy(may_create=True)
    assert "has no backup target" in refuse(world.back_up)
    world.request_policy(TARGET)
    assert "no data yet" in refuse(world.back_up)
    world.start_on("w1")
    (first,) = world.back_up()
    world.commit(Update(evolve(world.operation(first.id), created_at=first.created_at - 5)))
    assert [it.id for it in world.back_up()] == [first.id]
    assert world.operation(first.id).created_at == first.created_at  # a round that began in between is too early
    world.commit(Update(evolve(world.operation(first.id), node_id="w2")))
    assert world.back_up()[0].id != first.id
    world.update(is_read_only=True)
    assert "read-only" in refuse(world.back_up)


def test_removed_volume_loses_its_policy_and_keeps_the_backups_of_all_its_groups(world):
    world.request_policy(TARGET, name="shop_db", may_create=True)
    world.add_backup("aaaa", 1.0, "shop_db")
    world.add_backup("bbbb", 2.0, "blog_db", "shop_db")
    world.apply(remove_volumes(world.store, ["shop_db"], now=world.now)[1])
    assert backup_views.list_target_volumes(world.store, TARGET) == []
    for user, expected in ((None, ["bbbb", "aaaa"]), (ANNA, ["aaaa"])):
        assert [it.backup.snapshot for it in backup_views.list_volume_backups(world.store, "shop_db", user)] == expected


@pytest.fixture
def cluster():
    cluster = Cluster()
    cluster.apply(backup_targets.add_target(cluster.store, ADD, NOW)[1])
    return cluster


def set_policy(cluster, author, name, *fields, **options):
    request = SetBackupPolicy(name, *fields, **options, may_create=True)
    if author == DEPLOYER:
        authorize_message(cluster.store, ANNA, request)
    cluster.apply(
        authorize_changes(cluster.store, backup_policies.set_backup_policy(cluster.store, request, NOW), author)
    )


@pytest.mark.parametrize(
    ("name", "reason"),
    [("/srv/data", "a bind mount"), ("disk", "a CSI volume"), ("nas", "a network share"), ("cache", "on each node")],
)
def test_other_kinds_of_storage_are_refused_by_name(cluster, name, reason):
    share = Mount("/n", "nas", driver_options={"type": "nfs", "device": ":/x", "o": "addr=nas"})
    cluster.deploy(ADMIN, build(mounts=(share, Mount("/c", "cache", options=(ANYWHERE_VOLUME_OPTION,)))))
    cluster.apply(create_csi_volume(cluster.store, CsiVolumeSpec("disk", "plugin"), NOW, cluster.ids))
    text = refuse(set_policy, cluster, ADMIN, name, TARGET)
    assert name in text and reason in text


# --- deployers ---------------------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    "message",
    [
        evolve(ADD, name="shop_target"),
        UpdateBackupTarget(TARGET, is_read_only=True),
        RemoveBackupTarget(TARGET),
        StartTargetOperations(TARGET, SYNC, ("shop_db",)),
        SetBackupPolicy("blog_db", ""),
        BackUpVolume("blog_db"),
        ListVolumeBackups("blog_db"),
        FollowBackupOperation("unknown"),
    ],
    ids=lambda message: type(message).__name__,
)
def test_deployer_is_denied_targets_and_other_stacks(cluster, message):
    with pytest.raises(SwarmError) as refusal:
        authorize_message(cluster.store, ANNA, message)
    assert refusal.value.code is ErrorCode.DENIED


@pytest.mark.parametrize(
    ("service", "other", "reason"),
    [("shop_agent", "blog_db", "volume blog_db of another"), ("blog_web", "shop_wal", "pauses service blog_web")],
)
def test_deployer_cannot_act_on_a_group_that_reaches_another_stack(cluster, service, other, reason):
    cluster.deploy(DEPLOYER, build(mounts=(Mount("/d", "shop_db"), Mount("/w", "shop_wal"))))
    set_policy(cluster, DEPLOYER, "shop_db", TARGET)
    authorize_message(cluster.store, ANNA, BackUpVolume("shop_db"))
    cluster.deploy(ADMIN, build(service, mounts=tuple([Mount(f"/{it}", it) for it in {"shop_wal", other}])))
    assert reason in refuse(authorize_message, cluster.store, ANNA, BackUpVolume("shop_db"))
    assert reason in refuse(set_policy, cluster, DEPLOYER, "shop_db", keep=Retention(last=1))
    assert reason in refuse(set_policy, cluster, DEPLOYER, "shop_db", "")


def test_deployer_cannot_bring_another_stacks_volume_under_their_policy(cluster):
    granted = Mount("/b", "blog_db", read_only=True)
    cluster.deploy(ADMIN, build(mounts=(granted,)))
    set_policy(cluster, DEPLOYER, "shop_db", TARGET)
    assert "blog_db" in refuse(cluster.deploy, DEPLOYER, build(mounts=(granted, Mount("/d", "shop_db"))))


def test_deployer_may_keep_but_not_set_a_frequent_schedule(cluster):
    assert "at most 4" in refuse(set_policy, cluster, DEPLOYER, "shop_db", TARGET, "CRON_TZ=UTC */10 * * * *")
    for schedule in ("H/15 * * * *", ""):
        set_policy(cluster, DEPLOYER, "shop_db", TARGET, schedule)
    set_policy(cluster, ADMIN, "shop_db", TARGET, "* * * * *")
    set_policy(cluster, DEPLOYER, "shop_db", keep=KEEP_ALL)


@pytest.mark.parametrize(
    ("volumes", "destinations", "is_allowed"),
    [
        (("shop_db",), ("shop_check",), True),
        (("blog_db", "shop_db"), (), False),
        (("shop_db",), ("blog_db",), False),
        ((), (), False),
    ],
)
def test_deployer_follows_only_operations_on_their_own_volumes(cluster, volumes, destinations, is_allowed):
    kind = OperationKind.RESTORE_VOLUMES
    cluster.apply(queue_operation(cluster.store, TARGET, "path", volumes, kind, "id", NOW, destinations=destinations))
    if is_allowed:
        authorize_message(cluster.store, ANNA, FollowBackupOperation("id"))
    else:
        assert "may follow only" in refuse(authorize_message, cluster.store, ANNA, FollowBackupOperation("id"))


def test_older_worker_is_not_promoted_while_a_target_exists():
    world = BackupWorld()
    node = world.store.node("w1")
    world.commit(Update(evolve(node, description=evolve(node.description, version=Feature.BACKUPS - 1))))

    def change(name, **fields):
        node = world.store.node(name)
        return update_node(world.store, node.id, node.version, evolve(node.spec, **fields))

    assert change("w1", desired_role=Role.MANAGER)
    world.add_target()
    assert "w1 runs an older version" in refuse(change, "w1", desired_role=Role.MANAGER)
    assert change("w1", labels={"disk": "ssd"}) and change("w2", desired_role=Role.MANAGER)
